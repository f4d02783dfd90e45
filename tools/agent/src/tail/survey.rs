//! Lists the files at and around a log's path. Rotation may run at the same time, so conclusions from a
//! survey count only if a second one finds the same. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::census::Name;
use super::log::Log;
use super::names::{Family, RotatedName, Scheme, Stamp, prefixes, split_extension};
use crate::file_identity::{Disk, FileId, FileStat, uncompressed_name};
use crate::input::{Input, Selection, select};
use crate::pattern::{join, split};

/// Where a log's rotated files may be: directories, each with the name that the log has there.
pub type Locations = BTreeSet<(String, String)>;

/// The files that may be a log's, apart from the one at its path.
pub struct Survey {
    pub locations: Locations,
    pub siblings: Vec<Sibling>,
    /// The files in subdirectories that `rotated-to` doesn't name, and those of the family to which the log's
    /// last file went or its link led, oldest first. They may as well be another program's. Only `extend`
    /// lists them.
    pub distant: Vec<FileStat>,
    /// Where the log's path led before, if it is a link that leads elsewhere now.
    pub former_target: Option<Arc<str>>,
    /// How the log's last rotated file was named before the search.
    scheme: Option<Scheme>,
    /// Set by `extend`, to where the log's last file went, if that is known.
    extended_to: Option<Option<Arc<str>>>,
}

/// A file whose name is derived from the log's.
#[derive(Clone, Debug)]
pub struct Sibling {
    pub at: FileStat,
    pub name: RotatedName,
    /// An input selects its path, so it becomes a log of its own unless this log claims it.
    pub is_selected: bool,
    /// Another log reads it.
    pub is_foreign: bool,
    /// It is known to be a file of this log, and could not be read so far.
    pub is_awaited: bool,
}

impl Sibling {
    pub const fn census_name(&self) -> Name {
        Name::Sibling { scheme: self.name.scheme, is_selected: self.is_selected }
    }
}

impl Survey {
    /// Lists the siblings of a log. `new_target` is where its path leads now, if that is a link.
    pub fn take(log: &Log, new_target: Option<&str>, inputs: &[Arc<Input>], disk: &mut dyn Disk) -> Self {
        let locations = locations(log, new_target);
        let scheme = log.cursor.scheme;
        let siblings = siblings(&log.path, scheme, &locations, inputs, disk);
        let former_target =
            log.cursor.target.clone().filter(|old| new_target.is_some_and(|new| *new != **old));
        Self { locations, siblings, distant: Vec::new(), former_target, scheme, extended_to: None }
    }

    /// Lists the distant files of the log at `path`, whose last known file has had the path `moved_to`.
    pub fn extend(
        &mut self,
        path: &str,
        moved_to: Option<Arc<str>>,
        inputs: &[Arc<Input>],
        disk: &mut dyn Disk,
    ) {
        self.distant = distant(path, moved_to.as_deref(), &self.locations, inputs, disk);
        self.extended_to = Some(moved_to);
    }

    pub fn files(&self) -> impl Iterator<Item = &FileStat> {
        self.siblings.iter().map(|sibling| &sibling.at).chain(&self.distant)
    }

    /// Whether rotation may have given a file its name, in whichever directory.
    pub fn has_rotated_name(&self, file: &FileStat) -> bool {
        self.locations.iter().any(|(_, base)| has_rotated_name(base, split(&file.path).1))
    }

    /// Whether a second survey of the log at `path` finds the same files under the same names.
    pub fn is_confirmed(&self, path: &str, inputs: &[Arc<Input>], disk: &mut dyn Disk) -> bool {
        fn identities<'a>(files: impl Iterator<Item = &'a FileStat>) -> BTreeSet<(&'a str, FileId)> {
            files.map(|file| (&*file.path, file.id)).collect()
        }

        let siblings = siblings(path, self.scheme, &self.locations, inputs, disk);
        let distant = match &self.extended_to {
            Some(moved_to) => distant(path, moved_to.as_deref(), &self.locations, inputs, disk),
            None => Vec::new(),
        };
        identities(self.files()) == identities(siblings.iter().map(|sibling| &sibling.at).chain(&distant))
    }
}

fn locations(log: &Log, new_target: Option<&str>) -> Locations {
    let paths = [Some(&*log.path), log.cursor.target.as_deref(), new_target];
    let mut found = BTreeSet::new();
    for (directory, name) in paths.into_iter().flatten().map(split) {
        let elsewhere = log.input.iter().flat_map(|input| &input.rotated_to).map(String::as_str);
        found.extend(elsewhere.chain([directory]).map(|directory| (directory.to_owned(), name.to_owned())));
    }
    found
}

/// The siblings of a log, each file once. `known_scheme` is how its last rotated file was named.
fn siblings(
    log: &str,
    known_scheme: Option<Scheme>,
    locations: &Locations,
    inputs: &[Arc<Input>],
    disk: &mut dyn Disk,
) -> Vec<Sibling> {
    let mut found = Vec::new();
    let mut ids = BTreeSet::new();
    for (directory, base) in locations {
        let names: BTreeSet<String> =
            disk.names(directory, &prefixes(base).collect::<Vec<_>>()).into_iter().collect();
        for text in &names {
            let path = join(directory, text);
            let plain = uncompressed_name(text);
            // While the plain file exists, its compressed form may be incomplete.
            if path == log || plain.is_some_and(|plain| plain != base && names.contains(plain)) {
                continue;
            }

            let Some(name) = RotatedName::parse(base, text) else { continue };
            let is_selected = plain.is_none() && matches!(select(inputs, &path), Selection::By(_));

            // `app-1.log` may be a rotated `app.log`, or the live log of another instance. It counts as the
            // latter until this log is seen to rotate that way. It is left out only if an input selects it,
            // so it is still followed, as a log of its own.
            let may_be_other_instance =
                name.scheme.stamp == Stamp::Instance && known_scheme != Some(name.scheme);
            if is_selected && may_be_other_instance {
                continue;
            }

            if let Ok(at) = disk.stat(&path.into())
                && ids.insert(at.id)
            {
                found.push(Sibling { at, name, is_selected, is_foreign: false, is_awaited: false });
            }
        }
    }
    found
}

/// The distant files of a log that no input selects, oldest first.
fn distant(
    log: &str,
    moved_to: Option<&str>,
    locations: &Locations,
    inputs: &[Arc<Input>],
    disk: &mut dyn Disk,
) -> Vec<FileStat> {
    let mut paths = BTreeSet::new();
    for (directory, base) in locations {
        for path in disk.paths_below(directory, &Vec::from_iter(prefixes(base))) {
            // The rotated files in a subdirectory with a file of the log's own name are of that one.
            let (subdirectory, name) = split(&path);
            if has_rotated_name(base, name) && disk.stat(&join(subdirectory, base).into()).is_err() {
                paths.insert(path);
            }
        }
    }
    if let Some(moved_to) = moved_to {
        paths.extend(family_of(moved_to, split(log).1, disk));
    }

    let mut files = Vec::new();
    for path in paths.iter().filter(|path| !is_surveyed(path, locations)) {
        let is_left_out = match uncompressed_name(path) {
            // While the plain file exists, its compressed form may be incomplete.
            Some(plain) => paths.contains(plain),
            None => select(inputs, path).input().is_some(),
        };
        if !is_left_out && let Ok(file) = disk.stat(path) {
            files.push(file);
        }
    }
    files.sort_by_key(|file| (file.mtime, file.id.birth));
    files
}

/// The paths of the family of `rotated`. `log_name` is the name of its log, whose own numbers must stay.
pub fn family_of(rotated: &str, log_name: &str, disk: &mut dyn Disk) -> Vec<Arc<str>> {
    let (directory, name) = split(uncompressed_name(rotated).unwrap_or(rotated));
    let stem = split_extension(log_name).0;
    let kept = if name.starts_with(stem) { stem.len() } else { 0 };
    let first_digit = name[kept..].find(|c: char| c.is_ascii_digit()).map_or(name.len(), |at| kept + at);
    let prefix = &name[..first_digit];

    // The log `web1` must not take the files of `web12`.
    let ends_in_number = prefix.ends_with(|c: char| c.is_ascii_digit());
    let mut names = disk.names(directory, &[prefix.to_owned()]);
    names
        .retain(|other| !(ends_in_number && other[prefix.len()..].starts_with(|c: char| c.is_ascii_digit())));

    let family = Family::of(rotated);
    let paths = names.iter().map(|name| join(directory, name));
    paths.filter(|path| Family::of(path) == family).map(Arc::from).collect()
}

/// Whether a search would queue an unseen file that has such a path.
pub fn is_surveyed(path: &str, locations: &Locations) -> bool {
    let (directory, name) = split(path);
    locations.iter().any(|(listed, base)| listed == directory && has_rotated_name(base, name))
}

/// Whether rotation may have given the file `base` the name `name`.
pub fn has_rotated_name(base: &str, name: &str) -> bool {
    name != base && RotatedName::parse(base, name).is_some_and(|name| name.scheme.stamp != Stamp::Other)
}

/// Sorts siblings oldest first. Names decide where they can, because the clock may have jumped. `older` is
/// the counter of a file that was written before all of them, which shows the direction of counting.
pub fn sort_oldest_first<T>(items: &mut [T], sibling: impl Fn(&T) -> &Sibling, older: Option<u64>) {
    items.sort_by_key(|item| (sibling(item).at.mtime, sibling(item).at.id.birth));
    let counters: Option<Vec<u64>> = items.iter().map(|item| sibling(item).name.counter()).collect();
    if let Some(counters) = counters {
        let counts_up = match older {
            Some(older) => counters.iter().all(|counter| *counter > older),
            // logrotate counts down; Log4j, which writes `app-1.log`, counts up.
            None => {
                counters.is_sorted()
                    && items.iter().all(|item| sibling(item).name.scheme.stamp == Stamp::Instance)
            }
        };
        items.sort_by_key(|item| sibling(item).name.counter());
        if !counts_up {
            items.reverse();
        }
    } else if items.iter().all(|item| sibling(item).name.sorts_by_time) {
        items.sort_by(|a, b| sibling(a).name.numbers.cmp(&sibling(b).name.numbers));
    }
}
