//! The security files across restarts, crashes, operators' copies and versions.

use std::cell::Cell;
use std::path::Path;
use std::{fs, io};

use tempfile::TempDir;

use super::*;

thread_local! {
    /// How many more files may be replaced. The disk fails from then on.
    static WRITES_LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
}

fn replace(path: &Path, bytes: &[u8], _permissions: u32) -> io::Result<()> {
    let left = WRITES_LEFT.get().checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
    WRITES_LEFT.set(left);
    fs::write(path, bytes)
}

/// Each write is atomic, so this leaves the files as a crash after `writes` of them does.
fn failing_after<T>(writes: usize, run: impl FnOnce() -> T) -> T {
    WRITES_LEFT.set(writes);
    let outcome = run();
    WRITES_LEFT.set(usize::MAX);
    outcome
}

fn start(dir: &TempDir) -> Trust {
    let files = Some(SecurityFiles::new(dir.path().to_owned(), replace));
    Trust::open(TrustOptions { files, ..TrustOptions::default() }).unwrap()
}

fn read(dir: &TempDir, name: &str) -> String {
    fs::read_to_string(dir.path().join(name)).unwrap()
}

fn write(dir: &TempDir, name: &str, text: &str) {
    fs::write(dir.path().join(name), text).unwrap();
}

/// The state file of a secured server, as versions up to 0.4.0 write it.
fn released_state(epoch: u64) -> String {
    format!(r#"{{"epoch":{epoch},"mode":"required","peer_tls":"required","origin":"received"}}"#)
}

/// That file as this version writes it. Older versions ignore the further field.
fn current_state(epoch: u64) -> String {
    released_state(epoch).replace('}', r#","was_opened":false}"#)
}

/// The policy of an open cluster, and the two that secure it.
fn policies() -> [Policy; 3] {
    let open = Policy { epoch: 1, mode: Mode::Open, was_opened: false, secret: ClusterSecret::generate() };
    let first_step = Policy {
        epoch: 2,
        mode: Mode::Required,
        was_opened: false,
        secret: open.secret.replacing([].into()),
    };
    let second_step = Policy {
        epoch: 3,
        mode: Mode::Required,
        was_opened: false,
        secret: first_step.secret.supersede_previous(),
    };
    [open, first_step, second_step]
}

#[test]
fn a_crash_at_any_write_leaves_the_secret_with_its_epoch_and_mode() {
    let [open, first_step, second_step] = policies();
    let changes = [(None, &first_step), (Some(&open), &first_step), (Some(&first_step), &second_step)];
    let crashes = (0..=4).flat_map(|in_change| (0..=2).map(move |in_start| (in_change, in_start)));

    for (old, new) in changes {
        for (in_change, in_start) in crashes.clone() {
            let dir = TempDir::new().unwrap();
            let trust = start(&dir);
            if let Some(old) = old {
                trust.apply(old).unwrap();
            }

            let applied = failing_after(in_change, || trust.apply(new));
            assert_eq!(applied.is_ok(), in_change > 0, "the first write is the commit");

            let expected = if in_change == 0 { old } else { Some(new) };
            let crash = format!("after {in_change} writes of the change, and {in_start} of the start");
            assert_eq!(failing_after(in_start, || start(&dir)).policy().as_ref(), expected, "{crash}");
            assert_eq!(start(&dir).policy().as_ref(), expected, "{crash}");

            if in_change > 0 {
                assert_eq!(read(&dir, "security.json"), current_state(new.epoch), "{crash}");
                assert_eq!(read(&dir, SECRET_FILE), *new.secret.to_text(), "{crash}");
            }
        }
    }
}

#[test]
fn a_server_goes_on_with_a_secret_whose_move_has_failed() {
    let [open, first_step, _] = policies();
    for writes in 1..=2 {
        let dir = TempDir::new().unwrap();
        let trust = start(&dir);
        trust.apply(&open).unwrap();
        failing_after(writes, || trust.apply(&first_step)).unwrap();
        assert_eq!(trust.policy().as_ref(), Some(&first_step));

        let opened =
            Policy { epoch: 3, mode: Mode::Open, was_opened: false, secret: first_step.secret.clone() };
        trust.apply(&opened).unwrap();
        assert_eq!(start(&dir).policy(), Some(opened));
    }
}

#[test]
fn a_change_after_a_start_on_a_full_disk_keeps_the_new_secret() {
    let [open, first_step, _] = policies();
    let dir = TempDir::new().unwrap();
    let trust = start(&dir);
    trust.apply(&open).unwrap();
    failing_after(1, || trust.apply(&first_step)).unwrap();

    let opened = Policy { epoch: 3, mode: Mode::Open, ..first_step };
    failing_after(0, || start(&dir)).apply(&opened).unwrap();
    assert_eq!(read(&dir, SECRET_FILE), *opened.secret.to_text());
    assert_eq!(start(&dir).policy(), Some(opened));
}

#[test]
fn a_secret_that_the_operator_writes_wins_over_an_interrupted_change() {
    let [open, first_step, _] = policies();
    for writes in 1..=3 {
        let dir = TempDir::new().unwrap();
        let trust = start(&dir);
        trust.apply(&open).unwrap();
        let _ = failing_after(writes, || trust.apply(&first_step));

        let secret = ClusterSecret::generate();
        write(&dir, SECRET_FILE, &secret.to_text());
        assert_eq!(
            start(&dir).policy(),
            Some(Policy { epoch: 2, mode: Mode::Required, was_opened: false, secret })
        );
        assert_eq!(read(&dir, "security.json"), current_state(2));
    }
}

#[test]
fn a_released_directory_opens_also_after_a_crash_between_its_two_writes() {
    let [open, first_step, _] = policies();
    for secret in [None, Some(&open.secret), Some(&first_step.secret)] {
        let dir = TempDir::new().unwrap();
        write(&dir, "security.json", &released_state(2));
        if let Some(secret) = secret {
            write(&dir, SECRET_FILE, &secret.to_text());
        }

        let trust = start(&dir);
        assert_eq!(trust.mode(), Mode::Required);
        assert_eq!(trust.policy().map(|policy| policy.secret).as_ref(), secret);

        trust.apply(&first_step).unwrap();
        trust.apply(&open).unwrap();
        assert_eq!(start(&dir).policy().as_ref(), Some(&first_step), "the older policy is ignored");
    }
}

#[test]
fn the_authority_file_changes_with_the_secret_only() {
    let dir = TempDir::new().unwrap();
    start(&dir).generate_secret().unwrap();
    let first = read(&dir, AUTHORITY_FILE);
    let policy = start(&dir).policy().unwrap();
    assert_eq!(read(&dir, AUTHORITY_FILE), first);

    write(&dir, AUTHORITY_FILE, &first[..first.len() / 2]);
    start(&dir).apply(&policy).unwrap();
    assert!(read(&dir, AUTHORITY_FILE).trim_end().ends_with("-----"), "a truncated file is written again");

    start(&dir).apply(&Policy { secret: policy.secret.rotated(), ..policy }).unwrap();
    assert_eq!(read(&dir, AUTHORITY_FILE).matches("BEGIN").count(), 2);
}
