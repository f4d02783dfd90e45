//! Partitions without a commit, and offsets without a record: in lag, in pauses, in resets and in deletions.

use std::time::Duration;

use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::{DEADLINE, STEADY, Server, eventually, loggos_ok};
use rdkafka::Offset;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseRecord, Producer};
use serde_json::{Value, json};

use crate::console::fixture::Api;
use crate::support::librdkafka;
use crate::support::scratch::Scratch;

struct Site {
    server: Server,
    brokers: Brokers,
    dir: Scratch,
}

impl Site {
    fn new() -> Self {
        let server = Server::start(&[&STEADY[..], &["--set", "group.initial.rebalance.delay.ms=0"]].concat());
        Self { brokers: Brokers::new(&server.bootstrap()), server, dir: Scratch::new() }
    }

    #[track_caller]
    fn run(&self, line: &str, code: i32, words: &[&str]) {
        self.dir.run(&format!("{line} -b {}", self.server.bootstrap()), code, words);
    }

    fn describe(&self, group: &str) -> Value {
        let described = loggos_ok(&["group", "describe", group, "--json", "-b", &self.server.bootstrap()]);
        serde_json::from_str(&described).expect("JSON")
    }

    fn committed(&self, group: &str) -> Value {
        let group = self.describe(group);
        group["partitions"].as_array().expect("rows").iter().map(|row| row["committed"].clone()).collect()
    }
}

/// Polls a consumer while `work` runs.
fn while_polling(consumer: &BaseConsumer, work: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        while !working.is_finished() {
            consumer.poll(Duration::from_millis(50));
        }
    });
}

#[test]
fn partitions_without_a_commit_count_as_lag_and_stop_a_pause() {
    let site = Site::new();
    let api = Api::of(&site.server);
    site.brokers.create("old", 1, -1, &[]);
    site.brokers.create("t", 3, -1, &[]);
    site.brokers.produce("t", 1, &batch_of(["a", "b", "c"]));
    site.run("group reset-offsets g -t t:0 -t old --to-earliest --execute", 0, &[]);

    // Without a member so far, the group may be that of a job which reads only partition 0.
    let described = site.describe("g");
    assert_eq!((&described["lag"], &described["partitions"][2]["lag"]), (&json!(0), &Value::Null));

    let consumer = librdkafka::consumer(&site.server.bootstrap(), "g", "heartbeat.interval.ms=300");
    consumer.subscribe(&["t"]).expect("a subscription");
    while_polling(&consumer, || {
        api.wait("groups/g", |group| group["member_count"] == 1 && group["lag"] == 0);

        site.run("group pause g", 1, &["no valid commit in t-1,", "--topic t:1 --to-earliest --pause"]);
        site.run("group reset-offsets g -t t:0 --to-latest --pause --execute", 1, &["t-1"]);
        api.expect_status(409, "groups/g/pause", json!({}));
        api.expect_status(409, "groups/g/offsets", json!({ "to": 0, "topic": "old", "pause": true }));
        assert_eq!(site.committed("g"), json!([0, 0, null, null]));

        site.run("group delete g --topic t", 1, &["has members that may read topic 't'"]);
        site.run("group delete g --topic old --dry-run", 0, &["old,0,0", "nothing was changed"]);
        api.expect_status(400, "groups/g/delete", json!({ "topic": "", "confirm": "g" }));
        site.run("group delete g --topic old", 0, &["Took topic old out of group g"]);
        site.run("group delete g --topic old", 1, &["no offsets in topic 'old'"]);

        api.post("groups/g/pause", json!({ "allow_data_loss": true }));
        assert_eq!(site.committed("g"), json!([0, null, 0]));
        api.expect_status(409, "groups/g/delete", json!({ "topic": "t", "confirm": "g" }));
        site.run("group resume g", 0, &["warning: group 'g' has no valid commit in t-1"]);
    });

    drop(consumer);
    api.wait("groups/g", |group| group["member_count"] == 0);
    assert_eq!(site.describe("g")["lag"], 3);
    site.run("topic describe t", 0, &["g (lag 3)"]);
    site.run("group delete g --dry-run", 0, &["with latest it skips up to 3 records"]);
    assert!(api.text("/metrics/kafka").contains(r#"lag_sum{consumergroup="g",topic="t"} 3"#));

    api.post("groups/g/delete", json!({ "topic": "t", "confirm": "g" }));
    assert_eq!(site.committed("g"), json!([]));
}

#[test]
fn a_pause_gives_no_commit_to_a_service_that_never_commits() {
    let site = Site::new();
    let api = Api::of(&site.server);
    site.brokers.create("t", 2, -1, &[]);
    let settings = "heartbeat.interval.ms=300 enable.auto.commit=false";
    let consumer = librdkafka::consumer(&site.server.bootstrap(), "g", settings);
    consumer.subscribe(&["t"]).expect("a subscription");

    while_polling(&consumer, || {
        api.wait("groups/g", |group| group["members"][0]["partitions"] == 2);

        site.run("group pause g", 1, &["no commit at all", "--allow-data-loss"]);
        api.expect_status(409, "groups/g/pause", json!({}));
        site.run("group resume g", 0, &["is not paused"]);

        site.run(
            "group pause g --allow-data-loss",
            0,
            &["commits nothing in topic t", "no valid commit in t-0"],
        );
        site.run("topic alter t --partitions 3", 0, &[]);
        site.run("group resume g", 0, &[]);
        assert!(site.committed("g").as_array().expect("rows").iter().all(Value::is_null));
    });
}

#[test]
fn only_the_partitions_that_are_added_during_a_pause_get_offset_0() {
    let mut site = Site::new();
    site.brokers.create("t", 2, -1, &[]);
    site.brokers.produce("t", 1, &batch_of(["a"]));
    site.run("group reset-offsets g -t t:0 --to-earliest --execute", 0, &[]);
    site.run("group pause g --allow-data-loss", 0, &["no valid commit in t-1"]);

    // The restart rewrites the state of t-1, and the coordinator forgets when the pause began.
    site.run("topic alter t --partitions 3", 0, &[]);
    site.server.kill();
    site.server.restart();
    site.run("group pause g --for 1h", 0, &[]);
    site.run("topic alter t --partitions 4", 0, &[]);
    site.run("group resume g", 0, &[]);

    site.run("topic alter t --partitions 5", 0, &[]);
    assert_eq!(site.committed("g"), json!([0, null, 0, 0, null]));
}

#[test]
fn a_shift_passes_a_record_and_names_a_consumer_that_would_undo_it() {
    let site = Site::new();
    let bootstrap = site.server.bootstrap();
    site.brokers.create("t", 1, -1, &[]);

    // The records are at 0, 2 and 4, each before its marker. The last is aborted.
    let producer = librdkafka::transactional(&bootstrap, "writer");
    for commits in [true, true, false] {
        producer.begin_transaction().expect("a transaction");
        producer.send(BaseRecord::<(), _>::to("t").payload("x")).expect("queued");
        producer.flush(DEADLINE).expect("written");
        let ended = if commits {
            producer.commit_transaction(DEADLINE)
        } else {
            producer.abort_transaction(DEADLINE)
        };
        ended.expect("ended");
    }
    eventually("the last marker is written", || site.brokers.list_offset("t", 0, -1) == 6);

    for (from, by, to, words) in [
        (0, 1, 1, "Skips 1 record, written"),
        (1, 1, 3, "Skips 1 record, written"),
        (1, 2, 3, "Skips 1 record, written"),
        (3, 1, 5, "Skips 1 record"),
        (5, 1, 6, "No record is skipped"),
        (3, -1, 2, "Replays 1 record"),
    ] {
        site.run(&format!("group reset-offsets g -t t --to-offset {from} --execute"), 0, &[]);
        site.run(&format!("group reset-offsets g --shift-by {by} --execute"), 0, &[words]);
        assert_eq!(site.committed("g"), json!([to]), "{from} and {by}");
    }

    let consumer = librdkafka::consumer(&bootstrap, "g", "auto.commit.interval.ms=100");
    librdkafka::assign(&consumer, "t", [0], Offset::Stored);
    while_polling(&consumer, || eventually("it commits", || site.committed("g") != json!([2])));
    site.run("group reset-offsets g --to-earliest --execute", 0, &["assigns partitions itself"]);
    site.run("consume t --from 2999-01-01 --stop-at-end", 0, &["in the future"]);
}
