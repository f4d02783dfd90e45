//! Where the servers keep their logs and journals.

use rand::prelude::*;
use rand::rngs::SmallRng;

/// On the root disk.
pub const DATA_DIR: &str = "/data";
pub const DEFAULT_LOG_DIR: &str = "/data/broker";
pub const COORDINATOR_DIR: &str = "/data/coordinator";
const LOG_MOUNTS: [&str; 3] = ["/disk-0", "/disk-1", "/disk-2"];
const JOURNAL_MOUNT: &str = "/journal";

#[derive(Debug)]
pub struct Layout {
    /// The log directories that a server can list. No two share a disk.
    pub log_dirs: Vec<&'static str>,
    /// How many of them it lists at its first start.
    pub first_listed: usize,
    pub journal_dir: Option<&'static str>,
}

impl Layout {
    /// Most seeds have one log directory, because each further one makes a run slower.
    pub fn draw(rng: &mut SmallRng) -> Self {
        let journal_dir = rng.random_ratio(1, 4).then_some(JOURNAL_MOUNT);
        if rng.random() {
            return Self { log_dirs: vec![DEFAULT_LOG_DIR], first_listed: 1, journal_dir };
        }

        let below_mounts = ["/disk-0/logs", "/disk-1/logs", "/disk-2/logs"];
        let mut log_dirs = if rng.random() { LOG_MOUNTS } else { below_mounts };
        if rng.random_ratio(1, 3) {
            log_dirs[0] = DEFAULT_LOG_DIR;
        }

        let first_listed = *[1, 2, 2, 2, 3, 3].choose(rng).unwrap();
        Self { log_dirs: log_dirs.to_vec(), first_listed, journal_dir }
    }

    pub const fn has_several_log_dirs(&self) -> bool {
        self.log_dirs.len() > 1
    }

    pub fn mount_points(&self) -> Vec<&'static str> {
        let is_used = |mount: &&str| self.log_dirs.iter().any(|directory| directory.starts_with(mount));
        LOG_MOUNTS.into_iter().filter(is_used).chain(self.journal_dir).collect()
    }
}
