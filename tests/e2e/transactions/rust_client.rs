//! The Rust client's transactions, in both protocol versions, on our server and on Apache Kafka.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use loggos_client::{
    AnyError, ClientError, GroupConfig, GroupConsumer, GroupOffsets, Message, Offset, OffsetReset, Output,
    PartitionId, Pipeline, Received, Subscription, TopicPartition, TransactionError, TransactionalConfig,
    TransactionalConsumer, TransactionalProducer,
};
use loggos_harness::kafka::Kafka;
use loggos_harness::{DEADLINE, STEADY, Server, loggos_ok};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const POLL: Duration = Duration::from_millis(20);
const PARTITIONS: i32 = 2;

fn server() -> Server {
    Server::start(&[&STEADY[..], &["--set", "group.consumer.heartbeat.interval.ms=100"]].concat())
}

/// The topics, groups and ids of one scenario.
#[derive(Clone)]
struct Scene {
    bootstrap: String,
    prefix: String,
    is_v2: bool,
}

impl Scene {
    fn both(bootstrap: &str, name: &str) -> [Self; 2] {
        [false, true].map(|is_v2| {
            let scene = Self { bootstrap: bootstrap.to_owned(), prefix: format!("{name}-{is_v2}"), is_v2 };
            for topic in ["in", "out"] {
                loggos_ok(&[
                    "topic",
                    "create",
                    &scene.name(topic),
                    "--partitions",
                    &PARTITIONS.to_string(),
                    "--bootstrap",
                    bootstrap,
                ]);
            }
            scene
        })
    }

    fn name(&self, what: &str) -> String {
        format!("{}-{what}", self.prefix)
    }

    fn config(&self, id: &str) -> TransactionalConfig {
        let mut config = TransactionalConfig::new(&self.bootstrap, self.name(id));
        config.epoch_per_transaction = self.is_v2;
        config
    }

    async fn producer(&self, id: &str) -> TransactionalProducer {
        TransactionalProducer::init(self.config(id)).await.unwrap()
    }

    fn group(&self, group: &str) -> GroupConfig {
        GroupConfig { reset: OffsetReset::Earliest, ..GroupConfig::new(&self.bootstrap, self.name(group)) }
    }

    async fn send(
        &self,
        producer: &mut TransactionalProducer,
        topic: &str,
        value: &str,
    ) -> Result<(), TransactionError> {
        producer.send(self.name(topic), Message::of(value.to_owned()).with_key(value.to_owned())).await
    }

    async fn pipeline(&self, id: &str) -> Pipeline {
        let (consumer, input) =
            (TransactionalConsumer::new(self.group("copy")), Subscription::topics([self.name("in")]));
        let mut pipeline = Pipeline::start(consumer, input, self.producer(id).await).await.unwrap();
        pipeline.max_records = 7;
        pipeline
    }

    /// All committed output, sorted. It writes an empty record to each partition, and reads up to those.
    async fn output(&self) -> Vec<String> {
        let (mut producer, topic) = (self.producer("end").await, self.name("out").into());
        for partition in 0..PARTITIONS {
            drop(producer.queue(&topic, Some(PartitionId::new(partition)), Message::of("")).await.unwrap());
        }
        producer.commit().await.unwrap();
        let (mut consumer, mut values) =
            (TransactionalConsumer::new(self.group("reader")), Vec::<String>::new());
        consumer.subscribe(Subscription::topics([topic])).await.unwrap();
        while values.iter().filter(|value| value.is_empty()).count() < PARTITIONS as usize {
            values.extend(consumer.poll(1000, POLL).await.unwrap().iter().map(text));
        }
        values.sort();
        values.split_off(PARTITIONS as usize)
    }
}

fn text(record: &Received) -> String {
    String::from_utf8_lossy(record.payload()).into_owned()
}

async fn in_both_versions(bootstrap: &str, name: &str, scenario: impl AsyncFn(Scene)) {
    let [v1, v2] = Scene::both(bootstrap, name);
    timeout(3 * DEADLINE, async { tokio::join!(scenario(v1), scenario(v2)) })
        .await
        .expect("the scenario ends");
}

async fn commits_aborts_and_fences(scene: Scene) {
    let mut producer = scene.producer("p").await;
    assert_eq!((producer.commit().await, producer.abort().await), (Ok(()), Ok(())), "without a transaction");
    let input = TopicPartition::new(scene.name("in"), PartitionId::new(0));
    for (value, offset) in [("first", 1), ("aborted", 9), ("second", 2), ("third", 3), ("aborted", 9)] {
        let delivery = producer.queue(&scene.name("out").into(), None, Message::of(value)).await.unwrap();
        delivery.await.unwrap();
        producer
            .send_offsets(&GroupOffsets::new(scene.name("g"), [(input.clone(), Offset::new(offset))].into()))
            .await
            .unwrap();
        if value == "aborted" { producer.abort().await } else { producer.commit().await }.unwrap();
    }
    // The client rejects the first, and the broker the second.
    let mut config = scene.config("p");
    config.producer.max_request_bytes = 3 << 20;
    let (mut zombie, mut producer) = (producer, TransactionalProducer::init(config).await.unwrap());
    for size in [4 << 20, 2 << 20] {
        scene.send(&mut producer, "out", "beside a failed record").await.unwrap();
        drop(producer.send(scene.name("out"), Message::of(vec![0; size])).await);
        assert!(matches!(producer.commit().await, Err(TransactionError::Abort(_))));
        assert!(matches!(
            scene.send(&mut producer, "out", "before the abort").await,
            Err(TransactionError::Abort(_))
        ));
        producer.abort().await.unwrap();
    }
    let fenced = async { scene.send(&mut zombie, "out", "fenced").await.and(zombie.commit().await) }.await;
    assert!(matches!(fenced, Err(TransactionError::Fatal(_))), "{fenced:?}");
    scene.send(&mut producer, "out", "last").await.and(producer.commit().await).unwrap();
    assert_eq!(scene.output().await, ["first", "last", "second", "third"]);
    let committed =
        loggos_client::Admin::new(producer.cluster().clone()).group_offsets(&scene.name("g").into()).await;
    assert_eq!(committed.unwrap(), BTreeMap::from([(input, Offset::new(3))]));
}

/// Members come and go, transformations fail, and calls are cancelled.
async fn copies_exactly_once(scene: Scene) {
    let inputs: Vec<String> = (100..400).map(|number| number.to_string()).collect();
    let mut feeder = scene.producer("feeder").await;
    for chunk in inputs.chunks(100) {
        for value in chunk {
            scene.send(&mut feeder, "in", value).await.unwrap();
        }
        feeder.commit().await.unwrap();
        drop(feeder.queue(&scene.name("in").into(), None, Message::of("aborted")).await.unwrap().await);
        feeder.abort().await.unwrap();
    }
    let (calls, mut members) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
    for (id, batches) in [("brief", 3), ("steady", usize::MAX)] {
        let (scene, calls) = (scene.clone(), Arc::clone(&calls));
        members.spawn(async move {
            let (mut pipeline, mut done) = (scene.pipeline(id).await, 0);
            while done < batches {
                let stalled = Notify::new();
                let transform = |record: Received| {
                    let (call, topic, stalled) = (calls.fetch_add(1, SeqCst), scene.name("out"), &stalled);
                    async move {
                        if call % 100 == 70 {
                            stalled.notify_one();
                            std::future::pending::<()>().await;
                        }
                        let output = Output::new(topic, Message::of(text(&record)));
                        if call % 100 == 30 { Err(AnyError::from(ClientError::Closed)) } else { Ok([output]) }
                    }
                };
                tokio::select! {
                    result = pipeline.process(transform) => match result {
                        Ok(count) => done += usize::from(count > 0),
                        Err(error) => assert!(matches!(error, AnyError::Client(ClientError::Closed)), "{error}"),
                    },
                    () = stalled.notified() => {}
                }
            }
            pipeline.close().await.unwrap();
        });
    }
    // The input's records, and a marker for each transaction that wrote to a partition.
    let (admin, reader) = (
        loggos_client::Admin::new(feeder.cluster().clone()),
        loggos_client::SimpleConsumer::new(scene.group("").fetch),
    );
    for partition in
        (0..PARTITIONS).map(|number| TopicPartition::new(scene.name("in"), PartitionId::new(number)))
    {
        loop {
            let end = reader.offset(&partition, loggos_client::OffsetSpec::Latest).await.unwrap();
            if admin
                .group_offsets(&scene.name("copy").into())
                .await
                .is_ok_and(|offsets| offsets.get(&partition) == Some(&end))
            {
                break;
            }
            members.try_join_next().transpose().expect("no member fails");
            sleep(5 * POLL).await;
        }
    }
    assert_eq!(scene.output().await, inputs);
}

#[tokio::test]
async fn a_producer_commits_aborts_and_is_fenced() {
    in_both_versions(&server().bootstrap(), "producer", commits_aborts_and_fences).await;
}

#[tokio::test]
async fn a_pipeline_copies_exactly_once() {
    in_both_versions(&server().bootstrap(), "pipeline", copies_exactly_once).await;
}

#[tokio::test]
#[ignore = "needs Apache Kafka: make interop"]
async fn apache_kafka_serves_the_same_transactions() {
    let Some(kafka) = Kafka::start() else { return };
    in_both_versions(&kafka.address.to_string(), "producer", commits_aborts_and_fences).await;
    in_both_versions(&kafka.address.to_string(), "pipeline", copies_exactly_once).await;
}

#[tokio::test]
async fn a_producer_goes_on_after_its_transaction_timed_out() {
    in_both_versions(&server().bootstrap(), "timeout", async |scene| {
        let mut config = scene.config("p");
        config.timeout = Duration::from_secs(2);
        let mut producer = TransactionalProducer::init(config).await.unwrap();
        producer.queue(&scene.name("out").into(), None, Message::of("slow")).await.unwrap().await.unwrap();
        let admin = loggos_client::Admin::new(producer.cluster().clone());
        while admin.describe_transaction(&scene.name("p").into()).await.unwrap().listing.state
            != "CompleteAbort"
        {
            sleep(5 * POLL).await;
        }
        assert!(matches!(producer.commit().await, Err(TransactionError::Abort(_))));
        while producer
            .abort()
            .await
            .and(scene.send(&mut producer, "out", "next").await)
            .and(producer.commit().await)
            .is_err()
        {}
        assert_eq!(scene.output().await, ["next"]);
    })
    .await;
}

#[tokio::test]
async fn a_commit_without_a_response_can_only_be_retried() {
    let mut server = server();
    for scene in Scene::both(&server.bootstrap(), "outage") {
        let mut config = scene.config("p");
        config.producer.max_block = Duration::from_secs(3);
        let mut producer = TransactionalProducer::init(config).await.unwrap();
        producer.queue(&scene.name("out").into(), None, Message::of("once")).await.unwrap().await.unwrap();
        server.kill();
        assert!(matches!(producer.commit().await, Err(TransactionError::Retry(_))));
        let others = (producer.abort().await, scene.send(&mut producer, "out", "other").await);
        assert_eq!(others, (Err(TransactionError::CommitPending), Err(TransactionError::CommitPending)));
        server.restart();
        while let Err(error) = producer.commit().await {
            assert!(matches!(error, TransactionError::Retry(_)), "{error}");
        }
        assert_eq!(scene.output().await, ["once"]);
    }
}

#[tokio::test]
async fn a_partition_moves_only_after_the_revoke_hook_which_can_wait_for_a_commit() {
    let server = server();
    let [_, scene] = Scene::both(&server.bootstrap(), "hook");
    let scenario = async {
        let member = || GroupConsumer::new(GroupConfig { auto_commit: None, ..scene.group("g") });
        let (old, new, (report, mut revocations), release) =
            (member(), member(), mpsc::unbounded_channel(), Arc::new(Notify::new()));
        let released = Arc::clone(&release);
        let hook = move |revocation| {
            report.send(revocation).unwrap();
            Arc::clone(&released).notified_owned()
        };
        old.on_revoke(hook).await.unwrap();
        old.subscribe(Subscription::topics([scene.name("in")])).await.unwrap();
        while old.assignment().len() < 2 {
            sleep(POLL).await;
        }
        new.subscribe(Subscription::topics([scene.name("in")])).await.unwrap();
        let revocation = revocations.recv().await.unwrap();
        let moved = revocation.partitions.first().unwrap().clone();
        sleep(25 * POLL).await;
        assert!(!revocation.is_lost && new.assignment().is_empty());
        old.commit_offsets([(moved.clone(), Offset::ZERO)].into()).await.unwrap();
        release.notify_one();
        while new.assignment() != revocation.partitions {
            sleep(POLL).await;
        }
        release.notify_one();
        old.close().await.unwrap();
        let last = revocations.recv().await.unwrap();
        assert!(!last.is_lost && last.partitions.len() == 1 && !last.partitions.contains(&moved));
    };
    timeout(DEADLINE, scenario).await.expect("the scenario ends");
}

#[tokio::test]
async fn records_of_a_revoked_partition_yield_no_offsets() {
    let server = server();
    let [_, scene] = Scene::both(&server.bootstrap(), "revoked");
    let scenario = async {
        let mut producer = scene.producer("p").await;
        scene.send(&mut producer, "in", "a").await.and(producer.commit().await).unwrap();
        let mut consumer = TransactionalConsumer::new(scene.group("g"));
        for topic in ["in", "out", "in"] {
            consumer.subscribe(Subscription::topics([scene.name(topic)])).await.unwrap();
            while consumer
                .assignment()
                .first()
                .is_none_or(|partition| partition.topic.as_str() != scene.name(topic))
            {
                // The partition of a delivered record moves only after the next poll.
                match topic {
                    "out" => assert_eq!(consumer.poll(1, POLL).await.unwrap(), []),
                    _ => sleep(POLL).await,
                }
            }
            while topic == "in" && consumer.poll(1, POLL).await.unwrap().is_empty() {}
        }
        assert!(
            consumer.take_offsets().await.is_err(),
            "another member may have processed the first delivery"
        );
        consumer.rewind().await.unwrap();
        while consumer.poll(1, POLL).await.unwrap().is_empty() {}
        assert!(!consumer.take_offsets().await.unwrap().offsets.is_empty());
        consumer.close().await.unwrap();
        let committed = loggos_client::Admin::new(producer.cluster().clone())
            .group_offsets(&scene.name("g").into())
            .await;
        assert_eq!(committed.unwrap(), BTreeMap::new(), "it never commits by itself");
    };
    timeout(DEADLINE, scenario).await.expect("the scenario ends");
}
