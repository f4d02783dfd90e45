//! `loggos consume --share`, `loggos group`, the console and the metrics on share groups.

use loggos_harness::share::{ACCEPT, Ack, REJECT, RELEASE, ack};
use loggos_harness::{STEADY, Server, eventually, http_get, loggos, until};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordHeader, RecordView};

use super::fixture::{Queue, attempt, values};
use crate::support::doctor::Kind;

/// Runs a command that must end with exit code 1, and returns its stderr.
fn failure(queue: &Queue, line: &str) -> String {
    let output = loggos(&Vec::from_iter(line.split(' ').chain(["--bootstrap", &queue.bootstrap])));
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
pub fn consume_takes_no_more_than_it_prints_and_a_reset_replays() {
    let queue =
        Queue::new("cli", &[("share.auto.offset.reset", "latest"), ("share.delivery.count.limit", "2")]);
    queue.produce(0..6);
    for number in 0..3 {
        assert_eq!(queue.cli("consume cli --share cli --from beginning -n 1"), format!("{number}\n"));
    }
    assert_eq!(queue.cli("consume cli --share cli -e"), "3\n4\n5\n");
    assert_eq!(queue.cli("consume cli --share cli-new -e"), "");
    assert!(queue.cli("group list").lines().any(|line| line.starts_with("cli ") && line.contains("share")));
    queue.cli("group reset-offsets cli --to-offset 4 --execute");
    assert_eq!(queue.cli("consume cli --share cli -e"), "4\n5\n");
    queue.cli("group delete cli");
    assert!(failure(&queue, "group describe cli").contains("GROUP_ID_NOT_FOUND"));
}

#[test]
fn a_record_that_could_not_be_written_out_is_not_accepted() {
    let queue = Queue::new("full-output", &[]);
    queue.produce(0..3);
    let status = std::process::Command::new(loggos_harness::binary())
        .args(["consume", &queue.name, "--share", &queue.name, "--bootstrap", &queue.bootstrap])
        .stdout(std::fs::File::create("/dev/full").expect("a device"))
        .stderr(loggos_harness::child_log())
        .status();
    assert_eq!(status.expect("it runs").code(), Some(1));
    assert_eq!(queue.join().acquire(3), attempt(0..3, 2));
}

#[test]
fn a_redrive_returns_each_letter_once_to_a_live_group_and_republishes_what_is_gone() {
    let queue = Queue::new("redo", &[]);
    assert!(failure(&queue, "group redrive redo").contains("no dead-letter topic"));
    assert!(failure(&queue, "group configure redo share.delivery.count.limit=99").contains("INVALID_CONFIG"));
    assert!(failure(&queue, "group configure redo --dead-letter=no-prefix").contains("dlq."));
    eventually("its topic is gone", || queue.brokers.topic("no-prefix").is_none());
    queue.cli("group configure redo --backoff 1s --dead-letter share.delivery.count.limit=3");
    eventually("the configs are shown", || {
        let configs = Vec::from_iter(queue.cli("group configure redo").split_whitespace()).join(" ");
        configs.contains("backoff.ms 1000 group") && configs.contains("topic.name dlq.redo group")
    });
    queue.produce(0..3);
    let mut member = queue.join();
    member.acquire(3);
    member.acknowledge(&[ack(0..=0, REJECT), ack(1..=1, ACCEPT), ack(2..=2, REJECT)]);
    queue.wait_until_finished(3);
    assert_eq!(queue.cli("group redrive redo --dry-run"), "would have returned 2 records of dlq.redo\n");
    assert_eq!(queue.cli("group redrive redo"), "returned 2 records of dlq.redo\n");
    assert_eq!(member.acquire(2), [(0, 1), (2, 1)]);
    member.acknowledge(&[ack(0..=0, ACCEPT), ack(2..=2, ACCEPT)]);
    assert_eq!(queue.cli("group redrive redo"), "returned 0 records of dlq.redo\n");

    queue.produce(3..4);
    assert_eq!(member.acquire(1), [(3, 1)]);
    member.acknowledge(&[ack(3..=3, REJECT)]);
    queue.wait_until_finished(4);
    queue.brokers.delete_records("redo", 0, 4);
    assert!(failure(&queue, "group redrive redo").contains("record 3 of redo-0 no longer exists"));
    assert_eq!(queue.cli("group redrive redo --republish"), "republished 1 record of dlq.redo\n");
    let copies = member.fetch(10).records();
    assert_eq!((values(&copies), copies[0].headers.len()), (vec!["3".to_owned()], 0));

    queue.cli("topic create payments");
    let headers = [("group", "redo"), ("topic", "payments"), ("partition", "0"), ("offset", "0")].map(
        |(name, value)| RecordHeader {
            key: format!("__dlq.errors.{name}").into(),
            value: Some(value.into()),
        },
    );
    let mut forged = BatchBuilder::new(BatchOptions::default());
    forged.push(&RecordView {
        timestamp: loggos_registry::clock::now(),
        key: None,
        value: Some(b"pay"),
        headers: &headers,
    });
    queue.brokers.produce("dlq.redo", 0, &forged.build().to_bytes());
    assert!(failure(&queue, "group redrive redo --republish").contains("which the group doesn't consume"));
}

#[test]
fn a_redrive_republishes_only_on_request_and_only_what_is_gone_or_about_to_expire() {
    let queue = Queue::new("mixed", &[]);
    queue.add_dead_letter_topic(1, true);
    queue.produce(0..3);
    let mut member = queue.join();
    member.acquire(3);
    member.acknowledge(&[ack(0..=2, REJECT)]);
    queue.wait_until_finished(3);
    assert!(queue.cli("group describe mixed").contains("3 dead letters"));
    queue.brokers.delete_records("mixed", 0, 1);
    assert_eq!(
        queue.cli("group redrive mixed --republish"),
        "returned 2 records and republished 1 record of dlq.mixed\n"
    );
    assert_eq!(member.acquire(3), attempt(1..4, 1));
    member.acknowledge(&[ack(1..=2, ACCEPT), ack(3..=3, REJECT)]);
    queue.wait_until_finished(4);
    queue.cli("topic alter mixed --config retention.ms=59000");
    let refusal = failure(&queue, "group redrive mixed");
    let hold = "group configure mixed loggos.share.retention.hold.topics=mixed";
    assert!(refusal.contains(hold) && refusal.contains("--republish"), "{refusal}");
    assert_eq!(queue.cli("group redrive mixed --republish"), "republished 1 record of dlq.mixed\n");

    assert_eq!(member.acquire(1), [(4, 1)]);
    member.acknowledge(&[ack(4..=4, REJECT)]);
    queue.wait_until_finished(5);
    queue.cli(hold);
    assert_eq!(queue.cli("group redrive mixed"), "returned 1 record of dlq.mixed\n");
}

#[test]
fn a_letter_of_a_deleted_topic_reopens_nothing_in_its_successor() {
    let queue = Queue::new("successor", &[]);
    queue.add_dead_letter_topic(1, false);
    let finish = |kind| {
        queue.produce(0..1);
        let mut member = queue.join();
        member.acquire(1);
        member.acknowledge(&[ack(0..=0, kind)]);
        queue.wait_until_finished(1);
    };
    finish(REJECT);
    queue.recreate_topic();
    finish(ACCEPT);
    assert!(failure(&queue, "group redrive successor --republish").contains("skipped 1 letter"));
    assert_eq!(queue.progress(), (1, 0));
}

#[test]
fn describe_the_console_and_the_metrics_show_the_oldest_open_record_and_a_failing_target() {
    let settings = ["--set", "loggos.facts.interval.ms=1000"];
    let server = Server::start(&[&STEADY[..], &settings].concat());
    let queue =
        Queue::on(&server.bootstrap(), "open", 1, &[], &[("loggos.share.retry.backoff.ms", "600000")]);
    let target = queue.add_dead_letter_topic(1, true);
    queue.cli(&format!("topic delete {target}"));
    queue.produce(0..10);
    let mut member = queue.join();
    member.acquire(7);
    member.acknowledge(&[ack(0..=0, ACCEPT), ack(4..=5, RELEASE), ack(6..=6, REJECT)]);
    let described = until("the target fails", || {
        Some(queue.cli("group describe open")).filter(|text| text.contains("dead_letters_failing"))
    });
    let row = described.lines().find(|line| line.starts_with("open ")).expect("the partition");
    let cells = Vec::from_iter(row.split_whitespace());
    assert_eq!(cells[..9], ["open", "0", "1", "10", "9", "3", "2", "1", "1"], "{described}");
    let holder = cells[cells.len() - 1].trim_matches(['(', ')']);
    assert!(described.lines().any(|line| line.starts_with(holder)), "{described}");
    let page = http_get(server.addresses().http, "/ui/groups/open").1;
    assert!(
        page.contains("Oldest open") && page.contains(holder) && page.contains("dead letters failing"),
        "{page}"
    );
    eventually("the gauges are sampled", || {
        let metrics = http_get(server.addresses().http, "/metrics").1;
        let gauges = [("share_acquired", 3), ("share_waiting", 2), ("share_archiving", 1), ("group_lag", 9)];
        let line =
            |(name, value)| format!("loggos_{name}_records{{group=\"open\",topic=\"open\"}} {value}\n");
        gauges.into_iter().all(|gauge| metrics.contains(&line(gauge)))
    });
}

#[test]
fn the_remedies_of_a_stuck_queue_end_its_findings() {
    let configs = [("share.partition.max.record.locks", "100")];
    let server = Server::start(&[STEADY, ["--set", "log.retention.check.interval.ms=3600000"]].concat());
    let queue = Queue::on(&server.bootstrap(), "stuck", 1, &[], &configs);
    let target = queue.add_dead_letter_topic(1, true);
    queue.cli(&format!("topic delete {target}"));
    queue.produce(0..100);
    queue.produce(100..101);

    let mut member = queue.join();
    member.acquire(100);
    queue.wait_until_found(Kind::WindowFull, true);
    member.acknowledge(&[ack(0..=0, REJECT), ack(1..=99, ACCEPT)]);
    queue.wait_until_found(Kind::WindowFull, false);

    queue.wait_until_found(Kind::DeadLettersFailing, true);
    queue.add_dead_letter_topic(1, true);
    queue.wait_until_found(Kind::DeadLettersFailing, false);

    queue.wait_until_found(Kind::DeadLetters, true);
    queue.cli("group redrive stuck");
    queue.wait_until_found(Kind::DeadLetters, false);

    // The job fails again, and its letter counts for no other group of the same dead-letter topic.
    queue.cli(&format!("group configure other --dead-letter={target}"));
    queue.cli("group reset-offsets other --share --topic stuck --to-latest --execute");
    member.acquire(2);
    member.acknowledge(&[ack(0..=0, REJECT)]);
    queue.wait_until_found(Kind::DeadLetters, true);
    assert!(queue.cli("group describe other --json").replace(' ', "").contains(r#""dead_letters":0"#));
    assert!(!queue.cli("group describe stuck.redrive").contains("no_members"));

    let give_up = format!("group reset-offsets stuck.redrive --share --topic {target} --to-latest --execute");
    assert!(queue.cli("group describe stuck").contains(&give_up));
    queue.cli(&give_up);
    queue.wait_until_found(Kind::DeadLetters, false);

    queue.cli("topic alter stuck --config retention.ms=1000");
    queue.wait_until_found(Kind::RetentionNear, true);
    queue.cli("topic alter stuck --config retention.ms=7d");
    queue.wait_until_found(Kind::RetentionNear, false);
}

#[test]
fn a_queue_with_too_many_waiting_records_goes_on_once_its_member_succeeds() {
    let queue = Queue::alone("failing", &["loggos.share.state.max.bytes=4000"], &[]);
    queue.produce(0..100);
    let mut member = queue.join();
    member.acquire(100);
    member.acknowledge(&[Ack { first: 0, last: 99, types: [RELEASE, ACCEPT].repeat(50) }]);
    queue.wait_until_found(Kind::TooManyWaiting, true);

    let retried = member.acquire(50).into_iter();
    member.acknowledge(&Vec::from_iter(retried.map(|(offset, _)| ack(offset..=offset, ACCEPT))));
    queue.wait_until_found(Kind::TooManyWaiting, false);
}

#[test]
fn a_user_works_off_a_queue_over_tls_and_no_other_group() {
    let (server, dir) = (Server::secured(&[]), tempfile::tempdir().expect("a directory"));
    let run = |line: String| loggos(&Vec::from_iter(line.split(' ')));
    let (admin, config, input) =
        (server.as_server(), dir.path().join("worker.properties"), dir.path().join("jobs"));
    std::fs::write(&input, "one\ntwo\n").expect("a file");
    let (config, input) = (config.display(), input.display());
    for line in [
        format!("topic create jobs -p 1 {admin}"),
        format!("produce jobs {input} {admin}"),
        format!("user create worker --consume jobs --output {config} {admin}"),
    ] {
        let output = run(line);
        assert!(output.status.success(), "{output:?}");
    }
    let consume =
        |group| run(format!("consume jobs --share {group} --from beginning -e --client-config {config}"));
    let output =
        until("the user is known", || Some(consume("worker")).filter(|output| output.status.success()));
    assert_eq!(output.stdout, b"one\ntwo\n");
    assert!(String::from_utf8_lossy(&consume("other").stderr).contains("GROUP_AUTHORIZATION_FAILED"));
}
