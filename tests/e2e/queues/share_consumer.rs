//! The Rust `ShareConsumer`, against Loggos and against Apache Kafka.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_client::{
    AcquireMode, Acquired, Admin, Cluster, ClusterConfig, ErrorCode, ShareConfig, ShareConsumer,
};
use loggos_harness::brokers::batch_of;
use loggos_harness::kafka::Kafka;
use loggos_harness::{DEADLINE, STEADY, Server, combined, eventually, until};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use super::fixture::{PEER, Queue};

/// Its worker keeps the consumers' tasks running while a test blocks.
fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
}

/// A member that acquires `max_records` at most.
fn strict(queue: &Queue, max_records: u32) -> ShareConsumer {
    let mut config = ShareConfig::new(&queue.bootstrap, queue.name.as_str());
    (config.acquire_mode, config.max_records) = (AcquireMode::RecordLimit, max_records);
    ShareConsumer::new(config, [queue.name.as_str()])
}

async fn next(consumer: &ShareConsumer) -> Acquired {
    timeout(DEADLINE, consumer.recv()).await.expect("a record in time").expect("a record")
}

fn delivery(record: &Acquired) -> (i64, u16) {
    (record.offset().raw(), record.delivery_count())
}

#[test]
fn only_what_the_program_accepts_or_rejects_is_finished() {
    let queue = Queue::new("rust-outcomes", &[]);
    queue.produce(0..5);
    runtime().block_on(async {
        let first = strict(&queue, 5);
        next(&first).await.accept().await.expect("it is confirmed");
        next(&first).await.reject().await.expect("it is confirmed");
        next(&first).await.release().await.expect("it is confirmed");
        drop(next(&first).await);
        first.close().await.expect("a clean close");
        let second = strict(&queue, 5);
        let mut again = BTreeSet::new();
        for _ in 0..3 {
            let record = next(&second).await;
            again.insert(delivery(&record));
            record.accept();
        }
        assert_eq!(Vec::from_iter(again), [(2, 2), (3, 2), (4, 2)]);
        second.flush().await.expect("all are confirmed");
        second.close().await.expect("a clean close");
        let admin = Admin::new(Cluster::new(ClusterConfig::new(&queue.bootstrap)));
        let group = admin.describe_group(&queue.name.as_str().into()).await.expect("the group");
        assert_eq!((group.kind.as_str(), group.members.len()), ("share", 0));
    });
    // Apache Kafka reports an older start offset.
    eventually("all records are finished", || queue.progress().1 == 0);
}

#[test]
fn a_slow_job_keeps_its_lock_until_max_hold() {
    let queue = Queue::new("rust-renewal", &[("share.record.lock.duration.ms", "3000")]);
    queue.produce(0..2);
    runtime().block_on(async {
        let patient = strict(&queue, 1);
        let slow = next(&patient).await;
        let mut config = ShareConfig::new(&queue.bootstrap, queue.name.as_str());
        config.max_hold = Duration::ZERO;
        let hanging = ShareConsumer::new(config, [queue.name.as_str()]);
        let lost = next(&hanging).await;
        // The later lock expires, so the earlier one would have too.
        let taken = next(&patient).await;
        assert_eq!([&slow, &lost, &taken].map(delivery), [(0, 1), (1, 1), (1, 2)]);
        let error = lost.accept().await.expect_err("its lock is lost").to_string();
        assert!(error.contains(&ErrorCode::INVALID_RECORD_STATE.to_string()), "{error}");
        hanging.close().await.expect_err("it reports the failure too");
        slow.accept().await.expect("its lock was renewed");
        taken.accept().await.expect("it is confirmed");
    });
}

#[test]
fn closing_a_share_consumer_reports_acknowledgements_that_a_hung_broker_never_confirms() {
    let server = Server::start(&STEADY);
    let queue = Queue::on(&server.bootstrap(), "rust-close", 1, &[], &[]);
    queue.produce(0..1);
    runtime().block_on(async {
        let consumer = strict(&queue, 1);
        let record = next(&consumer).await;
        server.pause();
        let confirmation = record.accept();

        let error = consumer.close_within(Duration::from_millis(200)).await.expect_err("no response");
        assert_eq!(error.to_string(), "the last acknowledgements took longer than 200 ms");
        confirmation.await.expect_err("it fails with the consumer");
    });
    server.resume();
}

#[test]
#[ignore = "starts Kafka: make interop"]
fn apache_kafka_serves_the_rust_share_consumer() {
    let Some(kafka) = Kafka::start_with(
        "group.share.min.record.lock.duration.ms=1000\noffsets.topic.num.partitions=1\n\
         share.coordinator.state.topic.num.partitions=1\n",
    ) else {
        return;
    };
    PEER.set(Some(kafka.address.to_string()));
    only_what_the_program_accepts_or_rejects_is_finished();
    a_slow_job_keeps_its_lock_until_max_hold();
    super::tools::consume_takes_no_more_than_it_prints_and_a_reset_replays();
}

#[test]
fn a_share_consumer_follows_its_partitions_to_new_leaders() {
    let dir = TempDir::with_prefix("loggos-queues-").expect("a temporary directory");
    let mut servers = combined::cluster(&dir, &["--session-timeout-ms", "4000"]);
    let bootstrap = Vec::from_iter(servers.iter().map(|server| server.bootstrap())).join(",");
    let queue = Queue::on(&bootstrap, "rust-failover", 3, &[], &[]);
    for partition in 0..3 {
        queue.brokers.produce(
            &queue.name,
            partition,
            &batch_of((0..20).map(|at| format!("{partition}-{at}"))),
        );
    }
    runtime().block_on(async {
        let (consumer, mut confirmed) = (strict(&queue, 1), BTreeSet::new());
        let held = next(&consumer).await;
        assert!(consumer.try_recv().is_none(), "the limit holds over all brokers");
        let partition = held.partition.partition.raw() as usize;
        let leader = until("it has a leader", || queue.brokers.topic(&queue.name)?.leaders[partition]);
        servers.iter_mut().find(|server| server.addresses().kafka == leader).expect("a server").kill();
        held.accept().await.expect_err("its leader is gone");
        while confirmed.len() < 60 {
            let record = next(&consumer).await;
            let value = record.payload().to_vec();
            assert!(!confirmed.contains(&value), "a confirmed record came again: {record:?}");
            confirmed.extend(record.accept().await.is_ok().then_some(value));
        }
    });
}
