//! A rollback: a server exits on a data directory that a newer version has written, and keeps it as it is.

use std::fs;

use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::{STEADY, Server, eventually};

#[test]
fn a_newer_format_ends_the_start_and_a_corrupt_record_of_it_does_not() {
    let mut server = Server::start(&STEADY);
    let brokers = Brokers::new(&server.bootstrap());
    brokers.create("kept", 1, 1, &[]);
    brokers.produce("kept", 0, &batch_of(["x"]));
    assert_eq!(server.stop(), Some(0));
    for (file, line, words) in [
        ("format", r#"{"format":99,"oldest_version":"7.1.0","more":1}"#, "needs Loggos 7.1.0 or later"),
        (
            "broker/checkpoint",
            r#"{"version":3,"logs":"different"}"#,
            "checkpoint was written by a newer version",
        ),
    ] {
        let (path, line) = (server.data_dir().join(file), format!("{line}\n"));
        let original = fs::read(&path).expect("the server has written it");
        let newer = format!("{line}{:08x}\n", crc32fast::hash(line.as_bytes()));
        fs::write(&path, &newer).expect("written");
        let (log, mut status) = (server.spawn(), None);
        eventually("it exits", || {
            status = server.has_ended();
            status.is_some()
        });
        let log = log.join().expect("its log");
        assert!(
            status.and_then(|status| status.code()) == Some(2) && log.contains(words),
            "{status:?}: {log}"
        );
        assert_eq!(fs::read_to_string(&path).expect("it is kept"), newer);
        assert!(!server.data_dir().join("broker/suspect").exists());
        fs::write(&path, original).expect("written");
    }
    let path = server.data_dir().join("format");
    let original = fs::read_to_string(&path).expect("a record");
    fs::write(&path, original.replacen(':', ":9", 1)).expect("written");
    server.restart();
    assert_eq!(fs::read_to_string(&path).expect("a record"), original);
    assert_eq!(Brokers::new(&server.bootstrap()).read("kept", 0).len(), 1);
}
