//! Many files with few descriptors.

use super::Site;

#[test]
fn more_files_than_descriptors_are_read_rotated_and_resumed() {
    let mut site = Site::with("[[files]]\npaths = ['*.log']", &["prlimit", "--nofile=64:64"]);
    let (is_ok, log) = site.sh("for n in {0..1499}; do echo 1 >$n.log; done").try_once();
    assert!(is_ok && log.lines().count() < 10, "{log}");
    (0..1_500).for_each(|n| _ = site.add(&format!("{n}.log"), [1]));
    let checkpoints = site.dir.path().join("state/files.checkpoints");
    let before = std::fs::read(&checkpoints).unwrap();
    site.sh("echo 2 >>999.log").once().add("999.log", [2]);
    let after = std::fs::read(&checkpoints).unwrap();
    assert!(
        after.starts_with(&before) && after.len() < before.len() + 2_000,
        "only what has changed is saved"
    );
    site.start().sh("for n in {0..99}; do echo 2 >>$n.log; mv $n.log $n.log.1; echo 3 >$n.log; done");
    (1..100).for_each(|n| _ = site.add(&format!("{n}.log"), 2..=3));
    site.gets("0.log", 2..=3).until("files_lost", 0);
}

#[test]
fn a_deleted_file_is_read_to_its_end_and_closed() {
    let mut site = Site::with("rotated-wait-ms = 100\n[[files]]\npaths = ['*.log']", &[]);
    site.sh("echo 1 >a.log").start().gets("a.log", [1]).sh("echo 2 >>a.log; rm a.log").gets("a.log", [2]);
    site.until("open_files", 0).until("files_lost", 0);
}

#[test]
fn a_large_file_does_not_hold_up_a_small_one() {
    let mut site = Site::new("*.log");
    site.sh("printf '%01000d\n' {1..500} >a.log; echo small >b.log").once();
    assert!(site.records(&site.topic).iter().take(250).any(|record| record["value"] == "small"));
}

#[test]
fn a_write_that_inotify_does_not_report_is_found() {
    let mut site = Site::new("*.log");
    site.sh("echo 1 >a.log; ln a.log ../other")
        .start()
        .gets("a.log", [1])
        .sh("echo 2 >>../other")
        .gets("a.log", [2]);
}
