//! `--journal-dir`: the journal on a volume of its own.

use std::fs;

use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::{STEADY, Server, eventually};

#[test]
fn a_start_without_the_journal_volume_is_refused_and_loses_nothing() {
    let root = tempfile::tempdir().expect("a directory");
    let [volume, detached] = ["volume", "detached"].map(|name| root.path().join(name));
    fs::create_dir(&volume).expect("a mount point");
    let flag = ["--journal-dir", volume.to_str().expect("UTF-8")];
    let mut server = Server::start(&[&STEADY[..], &flag].concat());
    let brokers = Brokers::new(&server.bootstrap());
    brokers.create("kept", 1, 1, &[]);
    brokers.produce("kept", 0, &batch_of(["x"]));
    server.kill();

    fs::rename(&volume, &detached).expect("detached");
    fs::create_dir(&volume).expect("an empty mount point");
    let (log, mut status) = (server.spawn(), None);
    eventually("it exits", || {
        status = server.has_ended();
        status.is_some()
    });
    let log = log.join().expect("its log");
    assert_eq!(status.and_then(|status| status.code()), Some(1), "systemd tries again: {log}");
    assert!(log.contains("mount its volume"), "{log}");

    fs::remove_dir(&volume).expect("the mount point is still empty");
    fs::rename(&detached, &volume).expect("attached");
    server.restart();
    assert_eq!(Brokers::new(&server.bootstrap()).read("kept", 0).len(), 1);
}
