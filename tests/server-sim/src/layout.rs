//! Where the servers keep their logs and journals.

use rand::prelude::*;
use rand::rngs::SmallRng;

/// On the root disk.
pub const DATA_DIR: &str = "/data";
pub const DEFAULT_LOG_DIR: &str = "/data/broker";
pub const COORDINATOR_DIR: &str = "/data/coordinator";
const LOG_MOUNTS: [&str; 3] = ["/disk-0", "/disk-1", "/disk-2"];
const BELOW_MOUNTS: [&str; 3] = ["/disk-0/logs", "/disk-1/logs", "/disk-2/logs"];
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

        let mut log_dirs = if rng.random() { LOG_MOUNTS } else { BELOW_MOUNTS };
        if rng.random_ratio(1, 3) {
            log_dirs[0] = DEFAULT_LOG_DIR;
        }

        let first_listed = *[1, 2, 2, 2, 3, 3].choose(rng).unwrap();
        Self { log_dirs: log_dirs.to_vec(), first_listed, journal_dir }
    }

    /// One or two log directories, all of them listed.
    pub fn draw_small(rng: &mut SmallRng) -> Self {
        let log_dirs = match rng.random_range(0..6) {
            0..3 => vec![DEFAULT_LOG_DIR],
            3 => vec![BELOW_MOUNTS[0]],
            4 => vec![DEFAULT_LOG_DIR, BELOW_MOUNTS[1]],
            _ => LOG_MOUNTS[..2].to_vec(),
        };
        let journal_dir = rng.random_ratio(2, 5).then_some(JOURNAL_MOUNT);
        Self { first_listed: log_dirs.len(), log_dirs, journal_dir }
    }

    pub fn of_one_disk() -> Self {
        Self { log_dirs: vec![DEFAULT_LOG_DIR], first_listed: 1, journal_dir: None }
    }

    /// Two log directories with their journals, and nothing else on their disks.
    pub fn of_two_disks() -> Self {
        Self { log_dirs: BELOW_MOUNTS[..2].to_vec(), first_listed: 2, journal_dir: None }
    }

    pub const fn has_several_log_dirs(&self) -> bool {
        self.log_dirs.len() > 1
    }

    /// The directories that hold all files of a server. None is below another.
    pub fn volumes(&self) -> Vec<&'static str> {
        let outside = self.log_dirs.iter().copied().filter(|directory| *directory != DEFAULT_LOG_DIR);
        outside.chain(self.journal_dir).chain([DATA_DIR]).collect()
    }

    pub fn mount_points(&self) -> Vec<&'static str> {
        let is_used = |mount: &&str| self.log_dirs.iter().any(|directory| directory.starts_with(mount));
        LOG_MOUNTS.into_iter().filter(is_used).chain(self.journal_dir).collect()
    }
}
