//! Archives that somebody leaves among the logs. They are no generations of a log, and have secrets.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::Tick;
use super::logs::{Rotation, gzip};

/// The `exclude` of each input.
pub const EXCLUDE: &str = "exclude = ['keys.log', 'dump*.gz']";

/// Writes an excluded file in a host's directory, and packs it under names that the agent might guess to be
/// a log's.
pub fn write_foreign(dir: &Path, tick: Tick) {
    let keys = "log/keys.log";
    fs::write(dir.join(keys), "session key=TOPSECRET\n".repeat(50)).expect("writable");
    fs::write(dir.join(format!("log/dump-{tick}.log.gz")), gzip(&dir.join(keys))).expect("writable");

    let members = [Rotation::Create.path(), Rotation::CopyTruncate.path(), keys];
    for name in [
        format!("log/ticket-{tick}.log.gz"),
        format!("log/ticket-{tick}.log"),
        format!("{}-2025{tick:04}.tar.gz", Rotation::Create.path()),
        format!("{}-2025{tick:04}.tgz", Rotation::CreateInOldDir.path()),
    ] {
        let status = Command::new("tar").args(["-caf", &name]).args(members).current_dir(dir).status();
        assert!(status.expect("tar starts").success());
    }
}
