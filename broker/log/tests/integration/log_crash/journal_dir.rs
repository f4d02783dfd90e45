//! A journal outside its log directory: moves, and volumes that are missing, stale, copied or lost.

use std::io::IoSlice;

use loggos_storage::disk::{FsDisk, OpenMode};

use super::*;

const A: Option<&str> = Some("/a");
const B: Option<&str> = Some("/b");

fn open_at(disk: &SimDisk, dir: &str, journal_dir: Option<&str>) -> Result<LogDir, LogError> {
    let options = LogDirOptions { journal_bytes: 256 << 10, open_files: 100, ..options() };
    let disk = Arc::new(disk.clone());
    LogDir::open_with_journal(disk, Path::new(dir), journal_dir.map(Path::new), options, || NOW)
}

/// Appends one record, whose value is its offset.
fn append(dir: &LogDir) {
    let log = find(dir, 0).unwrap_or_else(|| create_log(dir, 0));
    let end = log.log_end().raw() as u64;
    let batch = batch_of(end as i64, end..end + 1, 0);
    log.append_as_leader(batch, LeaderEpoch::new(0), NOW).expect("appended");
}

/// A disk after a power cut, with two records. Only the journal is sure to have the second.
fn crashed(journal_dir: Option<&str>) -> SimDisk {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open_at(&disk, DIR, journal_dir).expect("opens");
    append(&dir);
    dir.checkpoint().expect("a checkpoint");
    append(&dir);
    disk.after_crash(1, Faults::default())
}

#[track_caller]
fn assert_complete(opened: Result<LogDir, LogError>) -> LogDir {
    let dir = opened.expect("opens");
    assert_eq!(contents(&find(&dir, 0).expect("there")), [0, 1]);
    assert!(!dir.is_suspect());
    dir
}

fn journals(disk: &SimDisk) -> usize {
    disk.files().iter().filter(|(path, _)| path.ends_with("journal.id")).count()
}

fn rename(disk: &SimDisk, from: &str, to: &str) {
    disk.rename(Path::new(from), Path::new(to)).expect("renamed");
}

fn copy(disk: &SimDisk, from: &str, to: &str) {
    for (path, len) in disk.files() {
        let Ok(rest) = path.strip_prefix(from) else { continue };
        let mut bytes = vec![0; len];
        disk.open(&path, OpenMode::default())
            .expect("the disk works")
            .read_exact_at(&mut bytes, 0)
            .expect("the disk works");

        let path = Path::new(to).join(rest);
        disk.create_dir_all(path.parent().expect("the disk works")).expect("the disk works");
        let file =
            disk.open(&path, OpenMode { create: true, ..OpenMode::default() }).expect("the disk works");
        if len > 0 {
            file.write_all_at(&[IoSlice::new(&bytes)], 0).expect("the disk works");
        }
    }
}

#[test]
fn a_crash_at_any_step_of_a_move_loses_nothing_and_leaves_one_journal() {
    for (from, to) in [(None, A), (A, B), (A, None)] {
        let before = crashed(from);
        for step in 1.. {
            let disk = before.after_crash(step, Faults { crash_at: Some(step), ..Faults::default() });
            let _opened = open_at(&disk, DIR, to);
            if !disk.has_crashed() {
                break;
            }

            for next in [from, to] {
                for disk in [disk.after_kill(), disk.after_crash(step, Faults::default())] {
                    assert_complete(open_at(&disk, DIR, next));
                    assert_eq!(journals(&disk), 1, "{from:?} to {to:?}, step {step}, then {next:?}");
                }
            }
        }
    }
}

#[test]
fn a_start_without_the_volume_is_refused_and_changes_nothing() {
    let disk = crashed(A);
    rename(&disk, "/a", "/elsewhere");
    disk.create_dir_all(Path::new("/a")).expect("an empty mount point");
    drop(open_at(&disk, "/other", B).expect("another directory's journal"));

    let steps = disk.steps();
    for journal_dir in [A, B, None] {
        assert!(matches!(open_at(&disk, DIR, journal_dir), Err(LogError::JournalMissing { .. })));
    }
    assert!(disk.steps() - steps <= 3, "each start only syncs the log directory's name");
    assert!(!LogDir::is_blank(&disk, Path::new(DIR)));
    assert_complete(open_at(&disk, DIR, Some("/elsewhere")));
}

#[test]
fn an_operators_backup_of_the_journal_is_not_taken_for_part_of_a_move() {
    for journal_dir in [None, A] {
        for backup in ["/data/journal.old", "/data/journal.new"] {
            let disk = crashed(journal_dir);
            copy(&disk, DIR, "/backup");
            rename(&disk, "/backup/journal", backup);

            assert_complete(open_at(&disk, DIR, journal_dir));
            assert!(disk.exists(Path::new(backup)).expect("looked for"), "{backup}, {journal_dir:?}");
        }
    }
}

#[test]
fn a_move_to_a_full_volume_is_refused() {
    let disk = crashed(None);
    disk.set_faults(Faults { capacity: Some(disk.used_bytes() + 4096), ..Faults::default() });
    assert!(open_at(&disk, DIR, A).is_err_and(|error| error.to_string().contains("no space left; free")));

    disk.set_faults(Faults::default());
    assert_complete(open_at(&disk, DIR, None));
}

#[test]
fn a_move_does_not_hide_an_unreadable_sector() {
    let disk = crashed(None);
    disk.break_sector(Path::new("/data/journal/000000000000.journal"), 8192);
    assert!(open_at(&disk, DIR, A).expect("opens").is_suspect());
}

#[test]
fn a_copy_leaves_the_journal_to_its_original_and_a_renamed_directory_keeps_it() {
    for journal_dir in [A, None] {
        let disk = crashed(A);
        copy(&disk, DIR, "/copy");
        append(&assert_complete(open_at(&disk, "/copy", journal_dir)));

        rename(&disk, DIR, "/renamed");
        let _running = assert_complete(open_at(&disk, "/renamed", A));
        assert_eq!(journals(&disk), 2);

        copy(&disk, "/renamed", "/late");
        assert!(matches!(open_at(&disk, "/late", journal_dir), Err(LogError::Io { what: "lock", .. })));
    }
}

#[test]
fn a_stale_snapshot_of_either_volume_is_suspect() {
    // The checkpoint comes to lie at each position of a journal file.
    for records in 1..=9 {
        for volume in [DIR, "/a"] {
            let disk = crashed(A);
            let dir = assert_complete(open_at(&disk, DIR, A));
            copy(&disk, volume, "/snapshot");
            (0..records).for_each(|_| append(&dir));
            dir.checkpoint().expect("a checkpoint");
            append(&dir);

            let disk = disk.after_kill();
            disk.remove_dir_all(Path::new(volume)).expect("removed");
            rename(&disk, "/snapshot", volume);
            let dir = open_at(&disk, DIR, A).expect("opens");
            assert!(dir.is_suspect(), "{volume} after {records}");
            assert!(find(&dir, 0).expect("there").integrity().needs_repair(), "{volume} after {records}");
        }
    }
}

#[test]
fn a_wiped_directory_does_not_replay_its_former_journal() {
    let disk = crashed(A);
    disk.remove_dir_all(Path::new(DIR)).expect("removed");
    assert!(LogDir::is_blank(&disk, Path::new(DIR)));
    assert!(open_at(&disk, DIR, A).expect("opens").logs().is_empty());
}

#[test]
fn a_directory_that_gives_up_its_journal_is_suspect_and_keeps_its_segments() {
    let disk = crashed(A);
    disk.remove_dir_all(Path::new("/a")).expect("removed");
    rename(&disk, "/data/journal", "/data/suspect");

    let dir = open_at(&disk, DIR, A).expect("opens");
    assert!(dir.is_suspect());
    assert_eq!(contents(&find(&dir, 0).expect("there"))[0], 0);
    dir.clear_suspicion().expect("cleared");
    drop(dir);
    assert!(!open_at(&disk, DIR, A).expect("opens").is_suspect());
}

#[test]
fn a_directory_is_offline_for_as_long_as_its_journal_volume_is() {
    let disk = crashed(A);
    let dir = assert_complete(open_at(&disk, DIR, A));
    rename(&disk, "/a", "/detached");
    dir.probe();
    assert!(dir.failure().is_some() && !dir.is_recoverable());

    rename(&disk, "/detached", "/a");
    assert!(dir.is_recoverable());
}

#[test]
fn an_earlier_version_cannot_list_the_journal() {
    let root = tempfile::tempdir().expect("a directory");
    let [dir, journal_dir] = ["logs", "journals"].map(|name| root.path().join(name));
    LogDir::open_with_journal(Arc::new(FsDisk), &dir, Some(&journal_dir), options(), || NOW).expect("opens");

    // It would go on only after `NotFound`.
    let error = FsDisk.list(&dir.join("journal")).expect_err("a file");
    assert_eq!(error.kind(), std::io::ErrorKind::NotADirectory);
}
