//! Lists the files that may be a log's. No other module looks for a log's files. Rotation may run at the same
//! time, so conclusions from a listing count only if a second one finds the same. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::log::{Log, Role};
use super::names::{Family, RotatedName, Scheme, Stamp, prefixes, split_extension};
use crate::file_identity::{Disk, FileId, FileStat, Fingerprint, uncompressed_name};
use crate::input::{Input, Selection, select};
use crate::pattern::{join, split};

/// Where a log's rotated files may be: directories, each with the name that the log has there.
type Locations = BTreeSet<(String, String)>;

#[derive(Default)]
pub struct Listing {
    /// The file at the log's path, whether or not it is the log's and can be read.
    pub id_at_path: Option<FileId>,
    /// That file with its fingerprint at its end, if it is the log's.
    pub live: Option<(FileStat, Fingerprint)>,
    /// That file, if it can't be read.
    pub denied: Option<FileStat>,
    /// Where the log's path leads, if it is a link.
    pub target: Option<Arc<str>>,
    /// Where the link led before, if it leads elsewhere now.
    pub former_target: Option<Arc<str>>,
    /// The files whose names are derived from the log's, beside the log or its target, or in `rotated-to`.
    pub siblings: Vec<Sibling>,
    /// The files that may as well be another program's. Only a fingerprint lets the log read one.
    pub distant: Vec<Sibling>,
    /// The selected files of the log's family that have no log yet, if a [`Reach`] has asked for them.
    pub unfollowed: Vec<FileStat>,
    /// The log's known files that are under other names.
    moved: Vec<FileStat>,
    /// Its known files that only a descriptor reaches. They keep their last paths.
    nameless: Vec<FileStat>,
    locations: Locations,
    reach: Option<Reach>,
    /// What a second listing must find.
    identities: BTreeSet<(Arc<str>, FileId)>,
}

/// A file that may have been at the log's path.
#[derive(Clone, Debug)]
pub struct Sibling {
    pub at: FileStat,
    pub name: RotatedName,
    pub distant: Option<DistantFile>,
    /// An input selects its path, so it becomes a log of its own unless this log claims it.
    pub is_selected: bool,
    /// Another log reads it.
    pub is_foreign: bool,
    /// It is known to be a file of this log, and could not be read so far.
    pub is_awaited: bool,
}

impl Sibling {
    pub const fn from_distant(at: FileStat, distant: DistantFile, is_foreign: bool) -> Self {
        let name = RotatedName::UNRELATED;
        Self { at, name, distant: Some(distant), is_selected: false, is_foreign, is_awaited: false }
    }

    /// The key by which files sort oldest first, if the clock is right.
    pub const fn times(&self) -> (u64, u64) {
        (self.at.mtime, self.at.id.birth)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct DistantFile {
    /// The file was written after all that the log has read or counted.
    pub is_new: bool,
    /// Its name is derived from the log's.
    pub is_named_alike: bool,
}

/// Asks for the distant files: those with rotated names in subdirectories, and a family.
#[derive(Clone, Debug)]
pub struct Reach {
    /// Files that were last written until this time are older than the log, or have been counted.
    pub seen_until: u64,
    /// Where the log's last file went or its link led. The family of this path is listed.
    pub relative: Option<Arc<str>>,
    pub seeks_successor: bool,
}

impl Listing {
    /// Completes a listing that has only the file at the log's path.
    pub fn list_near(&mut self, log: &Log, inputs: &[Arc<Input>], disk: &mut dyn Disk) {
        self.target = disk.link_target(&log.path).map(Arc::from);
        self.former_target =
            log.cursor.target.clone().filter(|old| self.target.as_ref().is_some_and(|new| new != old));
        self.locations = locations(log, self.target.as_deref());
        self.siblings = siblings(&log.path, log.cursor.scheme, &self.locations, inputs, disk);
        self.identities = self.files().map(identity).collect();

        for file in log.cursor.files.iter().filter(|file| !file.is_truncated()).map(|file| &file.at) {
            if self.live.as_ref().is_some_and(|(live, _)| live.id.is(file.id)) || self.find(file.id).is_some()
            {
                continue;
            }

            let unmoved = disk.stat(&file.path).ok().filter(|at| at.id.is(file.id));
            match unmoved
                .or_else(|| self.locations.iter().find_map(|(directory, _)| disk.find(directory, file.id)))
            {
                Some(at) => self.moved.push(at),
                None => self.nameless.extend(disk.restat(file)),
            }
        }

        // A file that was read may grow, but isn't worth a search.
        for old in log.archive.iter().filter(|old| old.role == Role::Read) {
            if !self.identities.contains(&identity(&old.at)) {
                self.moved.extend(disk.stat(&old.at.path).ok().filter(|at| at.id.is(old.at.id)));
            }
        }
    }

    /// Returns the distant files, which the caller may add.
    pub fn list_distant(
        &mut self,
        log: &Log,
        reach: Reach,
        inputs: &[Arc<Input>],
        disk: &mut dyn Disk,
    ) -> Vec<(FileStat, DistantFile)> {
        let files = distant(&log.path, reach.relative.as_deref(), &self.locations, inputs, disk);
        self.identities.extend(files.iter().map(identity));

        let sibling_paths = BTreeSet::from_iter(self.siblings.iter().map(|file| Arc::clone(&file.at.path)));
        let files = files.into_iter().map(|at| {
            let is_named_alike = sibling_paths.contains(&at.path)
                || self.locations.iter().any(|(_, base)| has_rotated_name(base, split(&at.path).1));
            let distant = DistantFile { is_new: at.mtime > reach.seen_until, is_named_alike };
            (at, distant)
        });
        let files = files.collect();
        self.reach = Some(reach);
        files
    }

    /// Adds distant files, which may have been siblings such as `app.log.web.1` so far.
    pub fn add_distant(&mut self, files: Vec<Sibling>) {
        let paths = BTreeSet::from_iter(files.iter().map(|file| Arc::clone(&file.at.path)));
        self.siblings.retain(|sibling| !paths.contains(&sibling.at.path));
        self.distant.retain(|other| !paths.contains(&other.at.path));
        self.distant.extend(files);
    }

    /// The siblings and the distant files.
    pub fn files(&self) -> impl Iterator<Item = &FileStat> {
        self.siblings.iter().chain(&self.distant).map(|sibling| &sibling.at)
    }

    /// The file with this identity, away from the log's path.
    pub fn find(&self, id: FileId) -> Option<&FileStat> {
        self.files().chain(&self.moved).chain(&self.nameless).find(|at| at.id.is(id))
    }

    /// A file as it is now, if it still has its path.
    pub fn named(&self, file: &FileStat) -> Option<&FileStat> {
        self.files().chain(&self.moved).find(|at| at.id.is(file.id) && at.path == file.path)
    }

    /// Whether an unseen file at `path` would be read for its name.
    pub fn is_near(&self, path: &str) -> bool {
        is_near(path, &self.locations)
    }

    /// Whether no listed file has been renamed, and the live file was neither replaced nor truncated.
    pub fn is_confirmed(&self, log: &Log, inputs: &[Arc<Input>], disk: &mut dyn Disk) -> bool {
        let siblings = siblings(&log.path, log.cursor.scheme, &self.locations, inputs, disk);
        let mut identities = BTreeSet::from_iter(siblings.iter().map(|sibling| identity(&sibling.at)));
        if let Some(reach) = &self.reach {
            let files = distant(&log.path, reach.relative.as_deref(), &self.locations, inputs, disk);
            identities.extend(files.iter().map(identity));
        }

        // A blank file has no fingerprint to show a truncation, so it must be unchanged.
        identities == self.identities
            && disk.stat(&log.path).ok().map(|at| at.id) == self.id_at_path
            && self.live.as_ref().is_none_or(|(at, whole)| match whole.is_blank() {
                true => disk.restat(at).is_ok_and(|now| now == *at),
                false => whole.position() == at.len && whole.matches(at, disk),
            })
    }
}

fn identity(file: &FileStat) -> (Arc<str>, FileId) {
    (Arc::clone(&file.path), file.id)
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
                found.push(Sibling {
                    at,
                    name,
                    distant: None,
                    is_selected,
                    is_foreign: false,
                    is_awaited: false,
                });
            }
        }
    }
    found
}

/// The distant files of a log that no input selects.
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
    for path in paths.iter().filter(|path| !is_near(path, locations)) {
        let is_left_out = match uncompressed_name(path) {
            // While the plain file exists, its compressed form may be incomplete.
            Some(plain) => paths.contains(plain),
            None => select(inputs, path).input().is_some(),
        };
        if !is_left_out && let Ok(file) = disk.stat(path) {
            files.push(file);
        }
    }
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

fn is_near(path: &str, locations: &Locations) -> bool {
    let (directory, name) = split(path);
    locations.iter().any(|(listed, base)| listed == directory && has_rotated_name(base, name))
}

/// Whether rotation may have given the file `base` the name `name`.
pub fn has_rotated_name(base: &str, name: &str) -> bool {
    name != base && RotatedName::parse(base, name).is_some_and(|name| name.scheme.stamp != Stamp::Other)
}

/// How a log's rotated files are numbered.
#[derive(Clone, Copy)]
pub enum Numbering {
    /// The numbers only rise or only fall. `older` is that of a file which was written before all unseen
    /// ones, and shows the direction.
    Linear { older: Option<u64> },
    /// The numbers rise with the files' times, and may begin again.
    Ring,
}

/// Sorts siblings oldest first. Names decide where they can, because the clock may have jumped.
pub fn sort_oldest_first<T>(items: &mut [T], sibling: impl Fn(&T) -> &Sibling, numbering: Numbering) {
    items.sort_by_key(|item| sibling(item).times());
    let counters: Option<Vec<u64>> = items.iter().map(|item| sibling(item).name.counter()).collect();
    if let Some(counters) = counters {
        let Numbering::Linear { older } = numbering else { return };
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
