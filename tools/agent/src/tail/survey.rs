//! Lists the files at and around a log's path. Rotation may run at the same time, so conclusions from a
//! survey count only if a second one finds the same. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::log::Log;
use super::names::{RotatedName, Scheme, Stamp, prefixes};
use crate::file_identity::{Disk, FileStat, uncompressed_name};
use crate::input::{Input, Selection, select};
use crate::pattern::{join, split};

/// A file whose name is derived from the log's.
#[derive(Clone, Debug)]
pub struct Sibling {
    pub at: FileStat,
    pub name: RotatedName,
    /// An input selects its path, so it becomes a log of its own unless this log claims it.
    pub is_selected: bool,
    /// Another log reads it.
    pub is_foreign: bool,
}

/// Where a log's rotated files may be: directories, each with the name that the log has there.
pub fn locations(log: &Log, new_target: Option<&str>) -> BTreeSet<(String, String)> {
    let paths = [Some(&*log.path), log.cursor.target.as_deref(), new_target];
    let mut found = BTreeSet::new();
    for (directory, name) in paths.into_iter().flatten().map(split) {
        let elsewhere = log.input.iter().flat_map(|input| &input.rotated_to).map(String::as_str);
        found.extend(elsewhere.chain([directory]).map(|directory| (directory.to_owned(), name.to_owned())));
    }
    found
}

/// The siblings of a log, each file once. `known_scheme` is how its last rotated file was named.
pub fn siblings(
    log: &str,
    known_scheme: Option<Scheme>,
    locations: &BTreeSet<(String, String)>,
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
                found.push(Sibling { at, name, is_selected, is_foreign: false });
            }
        }
    }
    found
}

/// Whether two surveys found the same files under the same names.
pub fn agree(first: &[Sibling], second: &[Sibling]) -> bool {
    first.len() == second.len()
        && first.iter().zip(second).all(|(a, b)| a.at.id == b.at.id && a.at.path == b.at.path)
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
