//! `loggos load`: text columns, directories by date, late records, and topics that change while they are
//! loaded.

use std::fs;
use std::process::Command;

use loggos_client::{ClusterConfig, Message, Producer, ProducerConfig};
use loggos_harness::{STEADY, Server, eventually};
use loggos_protocol::ids::Timestamp;
use parquet::file::reader::{FileReader, SerializedFileReader};
use rustix::process::Signal;

use crate::support::load::{has_module, python, visible};
use crate::support::scratch::Scratch;

const DAY_MS: i64 = 86_400_000;

async fn send(server: &Server, messages: impl IntoIterator<Item = Message>) {
    let mut config = ProducerConfig::default();
    config.cluster.bootstrap = ClusterConfig::new(&server.bootstrap()).bootstrap;
    let (producer, mut deliveries) = (Producer::new(config), Vec::new());
    for message in messages {
        deliveries.push(producer.queue(&"t".into(), None, message).await.expect("queued"));
    }
    futures::future::try_join_all(deliveries).await.expect("written");
}

/// The sorted lines of the raw files below a directory.
fn lines(dir: &Scratch, directory: &str) -> Vec<String> {
    let text: String = visible(&dir.path(directory), "raw").iter().flat_map(fs::read_to_string).collect();
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

mod with_peers {
    use super::*;

    #[tokio::test]
    async fn text_headers_and_dates_can_be_queried_and_later_bytes_are_kept() {
        let (server, dir) = (Server::start(&STEADY), Scratch::new());
        let load = format!("load t --bootstrap {}", server.bootstrap());
        let on = |day, message: Message| message.with_timestamp(Timestamp::new(day * DAY_MS));
        let text = Message { key: Some("müller".into()), ..Message::of("Köln") };
        let tombstone = Message { value: None, ..Message::of("") };
        send(&server, [on(1, text.with_header("trace", "a").with_header("trace", "b")), on(2, tombstone)])
            .await;
        dir.ok(&format!("{load} --to auto --partition-by day"));
        dir.ok(&format!("{load} --to binary --column-type binary"));
        send(&server, [on(1, Message::of(&b"K\xf6ln"[..]).with_header("n", &b"\xff"[..]))]).await;
        dir.run(&format!("{load} --to auto --partition-by hour"), 1, &["another --partition-by"]);
        dir.run(&format!("{load} --to auto --column-type binary"), 1, &["another --column-type"]);
        dir.ok(&format!("{load} --to auto"));
        dir.ok(&format!("{load} --to text --column-type text --partition-by hour"));
        if has_module("pyarrow, duckdb") {
            let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/interop/python/load_text.py");
            let output =
                Command::new(python()).arg(script).current_dir(dir.path("")).output().expect("it runs");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
    }
}

#[tokio::test]
async fn shuffled_dates_make_a_file_a_day_and_an_interrupted_commit_is_completed() {
    let (server, dir) = (Server::start(&STEADY), Scratch::new());
    let load = format!("load t --to lake --format raw --partition-by day --bootstrap {}", server.bootstrap());
    send(
        &server,
        (10..100).map(|n| Message::of(n.to_string()).with_timestamp(Timestamp::new(n % 10 * DAY_MS))),
    )
    .await;
    // A file in the place of a directory ends the run when half of its files are visible.
    let obstacle = "lake/t/partition=0/date=1970-01-06";
    dir.ok(&load);
    fs::remove_dir_all(dir.path(obstacle)).expect("there");
    dir.write(obstacle, "");
    dir.run(&format!("{load} --rewind beginning"), 1, &["1970-01-06"]);
    assert_eq!(lines(&dir, "lake").len(), 45);
    fs::remove_file(dir.path(obstacle)).expect("there");
    dir.ok(&load);
    assert_eq!(lines(&dir, "lake"), (10..100).map(|n| n.to_string()).collect::<Vec<_>>());
    assert_eq!(visible(&dir.path("lake"), "raw").len(), 10);
    assert!(lines(&dir, obstacle).iter().all(|line| line.ends_with('5')));
}

#[test]
fn a_directory_with_manifests_of_version_1_keeps_its_columns() {
    let (server, dir) = (Server::start(&["--set", "num.partitions=2"]), Scratch::new());
    let topic = format!("t --bootstrap {}", server.bootstrap());
    fs::create_dir_all(dir.path("lake/t/partition=0")).expect("writable");
    let manifest = r#"{"version":1,"topic":"t","topic_id":"","partition":0,"format":"parquet","run":"r","turn":0,
                       "next":0,"pending_records":0,"files":0,"records":0}"#;
    dir.write("lake/t/partition=0/_manifest.json", manifest);
    dir.produce(&format!("{topic} --partition 1"), "text");
    dir.ok(&format!("load {topic} --to lake"));
    let file = fs::File::open(&visible(&dir.path("lake"), "parquet")[0]).expect("there");
    let reader = SerializedFileReader::new(file).expect("Parquet");
    let metadata = reader.metadata().file_metadata();
    assert_eq!(metadata.schema().get_fields().len(), 5);
    assert!(metadata.created_by().is_some_and(|name| name.starts_with("loggos version ")));
}

#[test]
fn added_partitions_are_loaded_whole_and_a_recreated_topic_is_rejected() {
    let (server, dir) = (Server::start(&STEADY), Scratch::new());
    let topic = format!("t --bootstrap {}", server.bootstrap());
    let load = format!("load {topic} --format raw --max-seconds 0");
    let dirs = ["alone", "group"];
    let await_lines = |expected: &[&str]| {
        eventually("they are loaded", || dirs.iter().all(|directory| lines(&dir, directory) == expected));
    };
    dir.produce(&topic, "a");
    dir.ok(&format!("{load} --to hourly --since end"));
    let followers = ["alone", "group --group g"].map(|to| dir.start(&format!("{load} --follow --to {to}")));
    await_lines(&["a"]);
    dir.ok(&format!("topic alter {topic} --partitions 2"));
    dir.produce(&format!("{topic} --partition 1"), "b");
    dir.ok(&format!("{load} --to hourly --since end"));
    assert_eq!(lines(&dir, "hourly"), ["b"]);
    await_lines(&["a", "b"]);
    followers.iter().for_each(|run| run.signal(Signal::STOP));
    dir.ok(&format!("topic delete {topic}"));
    dir.ok(&format!("topic create {topic} --partitions 2"));
    (0..2).for_each(|partition| dir.produce(&format!("{topic} --partition {partition}"), "new\nlonger"));
    for run in followers {
        run.signal(Signal::CONT);
        run.ends(1, &["deleted and made again", "another --to"]);
    }
    await_lines(&["a", "b"]);
}

#[test]
fn records_that_are_deleted_before_their_load_fail_one_run() {
    let (server, dir) = (Server::start(&STEADY), Scratch::new());
    let topic = format!("t --bootstrap {}", server.bootstrap());
    let load = format!("load {topic} --to lake --format raw");
    dir.produce(&topic, "a");
    dir.ok(&load);

    dir.produce(&topic, "b\nc");
    dir.ok(&format!("topic delete-records {topic} --before 2 --execute"));
    dir.run(&load, 1, &["1 records", "may lack records"]);
    dir.ok(&load);
    assert_eq!(lines(&dir, "lake"), ["a", "c"]);

    // No record follows this gap, so no file moves the manifest past it.
    dir.produce(&topic, "d");
    dir.ok(&format!("topic delete-records {topic} --before 4 --execute"));
    let follower = dir.start(&format!("{load} --follow"));
    eventually("the gap is reported", || follower.log().contains("deleted before they were loaded"));
    follower.signal(Signal::TERM);
    follower.ends(1, &["may lack records"]);
    dir.ok(&load);

    // A first load has missed nothing.
    dir.run(&format!("load {topic} --to first --format raw --since 0"), 0, &["begins at offset 4"]);
}

#[test]
fn a_rewind_keeps_the_files_whose_records_the_topic_no_longer_has() {
    let (server, dir) = (Server::start(&STEADY), Scratch::new());
    let topic = format!("t --bootstrap {}", server.bootstrap());
    let load = format!("load {topic} --to lake --format raw --max-records 2");
    dir.produce(&topic, "a\nb\nc\nd\ne\nf");
    dir.ok(&load);

    dir.ok(&format!("topic delete-records {topic} --before 3 --execute"));
    dir.run(&format!("{load} --rewind beginning"), 0, &["keeps the files", "2 records"]);
    assert_eq!(lines(&dir, "lake"), ["a", "b", "c", "d", "e", "f"]);
}

#[test]
fn a_rewind_loads_the_records_that_no_file_has() {
    let (server, dir) = (Server::start(&STEADY), Scratch::new());
    let topic = format!("t --bootstrap {}", server.bootstrap());
    let load = format!("load {topic} --to lake --format raw");
    dir.produce(&topic, "a\nb\nc\nd");
    dir.ok(&format!("{load} --since 3"));

    dir.ok(&format!("topic delete-records {topic} --before 1 --execute"));
    dir.ok(&format!("{load} --rewind 0"));
    assert_eq!(lines(&dir, "lake"), ["b", "c", "d"]);
}

#[tokio::test]
async fn records_that_expire_during_a_rewind_stay_in_their_old_file() {
    let (server, dir) = (Server::start(&STEADY), Scratch::new());
    let topic = format!("t --bootstrap {}", server.bootstrap());
    let load = format!("load {topic} --to lake --format raw --partition-by day --max-records 1");
    let day = |n: i64| format!("lake/t/partition=0/date=1970-01-0{n}");
    let files_of = |n| {
        let entries = fs::read_dir(dir.path(&day(n))).expect("there");
        Vec::from_iter(entries.map(|entry| entry.expect("readable").path()))
    };
    let message = |n: i64| Message::of(n.to_string()).with_timestamp(Timestamp::new((n - 1) * DAY_MS));
    send(&server, (1..=4).map(message)).await;
    dir.ok(&load);
    let third = files_of(3).remove(0);

    // A file in the place of the second day's directory interrupts the reload.
    fs::remove_dir_all(dir.path(&day(2))).expect("there");
    dir.write(&day(2), "");
    dir.run(&format!("{load} --rewind beginning"), 1, &["1970-01-02"]);
    fs::remove_file(dir.path(&day(2))).expect("there");
    assert_eq!(lines(&dir, "lake"), ["1"]);

    dir.ok(&format!("topic delete-records {topic} --before 3 --execute"));
    for _ in 0..2 {
        dir.run(&load, 1, &["1970-01-03/_", ".rewound is kept", "expired during a --rewind"]);
        assert_eq!(lines(&dir, "lake"), ["1", "4"]);
        assert_eq!([1, 3, 4].map(|n| files_of(n).len()), [1, 1, 1]);
    }

    fs::rename(&files_of(3)[0], third).expect("writable");
    dir.ok(&load);
    assert_eq!(lines(&dir, "lake"), ["1", "3", "4"]);
}
