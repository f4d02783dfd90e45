//! Our own commands on a topic with markers, aborted records and an open transaction.

use loggos_harness::{STEADY, Server, eventually};

use super::producer::*;
use crate::support::load::visible;
use crate::support::scratch::Scratch;

fn server_with_history() -> Server {
    let server = server_with_topic();
    mixed_history(&server);
    Producer::new(&server, "p").send("open");
    server
}

#[test]
fn consume_obeys_the_isolation_level_and_dump_log_names_markers() {
    let (mut server, dir) = (server_with_history(), Scratch::new());
    assert_eq!(consume(&server, TOPIC).join(" "), "a aborted aborted b c aborted last aborted open");
    assert_eq!(read_committed(&server, TOPIC), COMMITTED);
    assert_eq!(consume(&server, "in --group g --isolation-level READ-COMMITTED"), COMMITTED);
    assert_eq!(consume(&server, "in --group g"), ["open"], "the commit lies behind the last marker");
    dir.run(
        &format!("consume in --isolation-level all --bootstrap {}", server.bootstrap()),
        2,
        &["read_committed"],
    );

    // A clean stop writes the segment's write buffer.
    server.stop();
    let segment = server.data_dir().join("broker/in-0/00000000000000000000.log");
    dir.run(&format!("dump-log {}", segment.display()), 0, &["control COMMIT", "control ABORT"]);
}

#[test]
fn a_copy_by_json_revives_no_aborted_record_and_the_last_records_are_no_markers() {
    let (server, dir) = (server_with_history(), Scratch::new());
    let at = format!("--bootstrap {}", server.bootstrap());
    for (copy, member) in [("plain", ""), ("grouped", " --group g")] {
        dir.write(copy, consume(&server, &format!("in --json{member}")).join("\n"));
        dir.run(
            &format!("produce {copy} --json {copy} {at}"),
            0,
            &["4 records of aborted", "1 record of open"],
        );
        assert_eq!(consume(&server, copy), COMMITTED);
    }
    dir.run(&format!("consume in --read-committed --last 2 -f <%s> {at}"), 0, &["<c><last>"]);
    dir.run(&format!("consume in --read-committed -e {at}"), 0, &["in-0 has an open transaction at offset"]);
}

mod system_tests {
    use super::*;

    #[test]
    fn mirror_and_load_copy_committed_records_and_resume_after_a_marker() {
        let (source, target, dir) = (server_with_history(), Server::start(&STEADY), Scratch::new());
        let once = format!("mirror --once --from {} --to {}", source.bootstrap(), target.bootstrap());
        let load = |expected: &[&str]| {
            dir.ok(&format!("load in --to lake --format jsonl --bootstrap {}", source.bootstrap()));
            let files = visible(&dir.path("lake"), "jsonl");
            let loaded: String =
                files.iter().map(|file| std::fs::read_to_string(file).expect("text")).collect();
            assert!(loaded.lines().count() == expected.len() && !loaded.contains("aborted"), "{loaded}");
        };
        let copy = |expected: &[&str]| {
            dir.ok(&once);
            assert_eq!(consume(&target, TOPIC), expected);
            load(expected);
        };
        let held = dir.start(&once);
        eventually("the mirror waits", || held.log().contains("open transaction"));
        held.signal(rustix::process::Signal::TERM);
        held.ends(1, &["stopped before the end"]);
        load(&COMMITTED);
        let mut producer = Producer::new(&source, "p");
        await_stable_offset(&source, 16);
        copy(&COMMITTED);
        producer.send("more").end(true);
        await_stable_offset(&source, 18);
        copy(&[&COMMITTED[..], &["more"]].concat());
    }

    #[test]
    fn an_expired_marker_is_no_loss_after_the_kill_of_an_idle_load() {
        let (server, dir) = (server_with_topic(), Scratch::new());
        let topic = format!("{TOPIC} --bootstrap {}", server.bootstrap());
        let load = format!("load {topic} --to lake --format raw");
        Producer::new(&server, "p").send("only").end(true);
        await_stable_offset(&server, 2);

        let follower = dir.start(&format!("{load} --follow --max-seconds 1"));
        let stored_offset = || {
            let manifest = std::fs::read(dir.path("lake/in/partition=0/_manifest.json")).ok()?;
            serde_json::from_slice::<serde_json::Value>(&manifest).ok()?["next"].as_i64()
        };
        eventually("the manifest passes the marker", || stored_offset() == Some(2));
        drop(follower);

        dir.ok(&format!("topic delete-records {topic} --before 2 --execute"));
        dir.ok(&load);
    }
}
