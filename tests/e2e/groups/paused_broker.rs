//! The Rust consumer and a paused broker: it fails over to another one, however long its request timeout is.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_client::{
    ClusterConfig, GroupConfig, GroupConsumer, Message, MessageSet, OffsetReset, Producer, ProducerConfig,
    Subscription,
};
use loggos_harness::cluster::Cluster;
use loggos_harness::{DEADLINE, eventually};
use tokio::time::{Instant, timeout};

const TOPIC: &str = "paused";
const RECORDS: usize = 60;

/// A request timeout that never passes in this test.
const FOREVER: Duration = Duration::from_secs(3600);

async fn produce(bootstrap: &str, round: usize) {
    let cluster = ClusterConfig::new(bootstrap);
    let producer = Producer::new(ProducerConfig { cluster, ..ProducerConfig::default() });
    let set: MessageSet =
        (0..RECORDS).map(|number| Message::of((round * RECORDS + number).to_string())).collect();
    producer.send(TOPIC, set).await.expect("queued").await.expect("written");
    producer.close().await.expect("flushed");
}

/// Polls until everything up to a round was read.
async fn read(consumer: &mut GroupConsumer, seen: &mut BTreeSet<String>, rounds: usize) {
    let deadline = Instant::now() + DEADLINE;
    while seen.len() < rounds * RECORDS {
        assert!(Instant::now() < deadline, "{} of {}", seen.len(), rounds * RECORDS);
        let records = consumer.poll(1000, Duration::from_millis(100)).await.expect("a poll");
        seen.extend(records.iter().map(|record| String::from_utf8_lossy(record.payload()).into_owned()));
    }
}

#[test]
fn a_consumer_goes_on_while_a_leader_or_its_group_coordinator_is_paused() {
    let cluster = Cluster::combined(&[]);
    cluster.create(TOPIC, 6);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut config = GroupConfig::new(&cluster.bootstrap(), "g");
    config.fetch.cluster.request_timeout = FOREVER;
    config.reset = OffsetReset::Earliest;
    let mut consumer = runtime.block_on(async { GroupConsumer::new(config) });
    let mut seen = BTreeSet::new();
    runtime.block_on(async {
        consumer.subscribe(Subscription::topics([TOPIC])).await.expect("subscribed");
        produce(&cluster.bootstrap(), 0).await;
        read(&mut consumer, &mut seen, 1).await;
    });
    for (round, victim) in [0, 1].into_iter().enumerate() {
        cluster.brokers[victim].pause();
        runtime.block_on(async {
            produce(&cluster.bootstrap(), round + 1).await;
            read(&mut consumer, &mut seen, round + 2).await;
            timeout(DEADLINE, consumer.commit()).await.expect("in time").expect("committed");
        });
        cluster.brokers[victim].resume();
        eventually("who was paused is in sync again", || cluster.in_sync(TOPIC) == Some(3));
    }
}
