//! Which log directories an import writes, and which of them gets each replica.

use std::path::{Path, PathBuf};

use loggos_log::import::KafkaPartition;
use loggos_platform::file::mount_id;
use loggos_storage::disk::FsDisk;

use super::error::Error;
use super::parts;
use crate::staging::resolve;

/// The log directory in a data directory, and in each of Kafka's `log.dirs`.
pub const LOG_DIR: &str = "broker";

/// All paths are absolute, and have no symbolic links.
pub struct Layout {
    pub data_dir: PathBuf,
    /// At least one.
    pub log_dirs: Vec<PathBuf>,
}

impl Layout {
    /// `requested` is `--log-dirs`, `kafkas` are this broker's `log.dirs`, and `originals` are all
    /// directories that are read. Writes nothing.
    pub fn new(
        data_dir: &Path,
        requested: &[PathBuf],
        kafkas: &[PathBuf],
        originals: &[PathBuf],
    ) -> Result<Self, Error> {
        let data_dir = resolve(data_dir).map_err(Error::io(data_dir))?;
        let default = data_dir.join(LOG_DIR);
        let in_place = Vec::from_iter(resolve_all(kafkas)?.iter().map(|dir| dir.join(LOG_DIR)));
        let log_dirs = if !requested.is_empty() {
            resolve_all(requested)?
        } else if in_place.contains(&default) {
            in_place.clone()
        } else {
            vec![default.clone()]
        };

        let originals = resolve_all(originals)?;
        for (index, dir) in log_dirs.iter().enumerate() {
            let overlaps = |other: &Path| dir.starts_with(other) || other.starts_with(dir);
            if let Some(other) = log_dirs[..index].iter().find(|other| overlaps(other)) {
                return Err(Error::Overlap(dir.clone(), other.clone()));
            }
            if *dir == default {
                continue;
            }

            if !in_place.contains(dir) {
                if let Some(original) = originals.iter().find(|original| overlaps(original)) {
                    return Err(Error::LogDirInOriginal(dir.clone(), original.clone()));
                }
                if overlaps(&data_dir) {
                    return Err(Error::Overlap(dir.clone(), data_dir));
                }
            }
            parts::check_replaceable(&FsDisk, dir, &data_dir)?;
        }
        Ok(Self { data_dir, log_dirs })
    }

    /// Whether a server finds the logs without `--log-dirs`.
    pub fn is_default(&self) -> bool {
        self.log_dirs == [self.data_dir.join(LOG_DIR)]
    }

    /// The index of each partition's log directory: the one in its own directory, or else one on its mount,
    /// where its segments can be linked. Among equals, it is the one with the fewest replicas.
    pub fn place<'a>(&self, partitions: impl Iterator<Item = &'a KafkaPartition>) -> Vec<usize> {
        let mounts = Vec::from_iter(self.log_dirs.iter().map(|dir| mount_id(existing_ancestor(dir))));
        let mut counts = vec![0_usize; self.log_dirs.len()];

        let mut homes = Vec::new();
        for partition in partitions {
            let mount = mount_id(&partition.dir);
            let in_place = resolve(&partition.dir.with_file_name(LOG_DIR)).ok();
            let rank = |index: &usize| {
                let is_in_place = in_place.as_ref() == Some(&self.log_dirs[*index]);
                (mounts[*index] != mount, !is_in_place, counts[*index])
            };

            let home = (0..self.log_dirs.len()).min_by_key(rank).expect("a layout has a log directory");
            counts[home] += 1;
            homes.push(home);
        }
        homes
    }
}

/// The directory on whose file system `path` is, or would be created.
pub fn existing_ancestor(path: &Path) -> &Path {
    path.ancestors().find(|dir| dir.exists()).unwrap_or(path)
}

fn resolve_all(paths: &[PathBuf]) -> Result<Vec<PathBuf>, Error> {
    paths.iter().map(|path| resolve(path).map_err(Error::io(path))).collect()
}
