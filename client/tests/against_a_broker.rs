//! The clients against an in-process stub broker: what crosses the wire, and what happens when connections
//! break.

mod coordinated;
mod members;
mod stub;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use loggos_client::admin::LATEST;
use loggos_client::group_admin::is_other_kind;
use loggos_client::{
    Acks, Admin, ClientError, Cluster, ClusterConfig, Connection, ConsumerConfig, Isolation, Message,
    OffsetSpec, Producer, ProducerConfig, Reader, SimpleConsumer,
};
use loggos_protocol::ids::{GroupId, Offset, PartitionId, TopicName, TopicPartition};
use loggos_protocol::kafka::messages::MetadataRequest;
use loggos_protocol::kafka::{ApiKey, ErrorCode};
use tokio::time::{Instant, timeout};

use crate::stub::{Stub, TOPIC};

/// Longer than anything takes here, on any machine.
const DEADLINE: Duration = Duration::from_secs(60);

fn topic() -> TopicName {
    TopicName::from(TOPIC)
}

fn cluster(stub: &Stub) -> ClusterConfig {
    let short = Duration::from_millis(1);
    ClusterConfig { retry_backoff: short, ..ClusterConfig::new(&stub.address) }
}

fn producer(stub: &Stub, config: ProducerConfig) -> Producer {
    Producer::new(ProducerConfig { cluster: cluster(stub), ..config })
}

fn consumer(stub: &Stub) -> SimpleConsumer {
    SimpleConsumer::new(ConsumerConfig { cluster: cluster(stub), ..ConsumerConfig::default() })
}

/// All values of the topic, by partition.
async fn read_all(stub: &Stub, partitions: usize, count: usize) -> Vec<Vec<u64>> {
    let mut reader =
        Reader::of_topic(consumer(stub), &topic(), OffsetSpec::Earliest).await.expect("a reader");
    let mut found = vec![Vec::new(); partitions];
    let deadline = Instant::now() + DEADLINE;
    while found.iter().map(Vec::len).sum::<usize>() < count {
        assert!(Instant::now() < deadline, "{found:?}");
        for (partition, fetched) in reader.poll(Duration::from_millis(100)).await.expect("records") {
            let values = fetched.records.iter().map(|record| {
                let value = record.value.as_ref().expect("a value");
                u64::from_be_bytes(value[..].try_into().expect("eight bytes"))
            });
            found[partition.partition.raw() as usize].extend(values);
        }
    }
    found
}

#[tokio::test]
async fn responses_match_their_requests_and_a_broken_connection_fails_them_all() {
    let stub = Stub::start(1).await;
    let connection =
        Connection::open(&stub.address, "test", Instant::now() + DEADLINE).await.expect("a connection");
    assert_eq!(connection.version_of(ApiKey::Produce), Some(12), "the last version with names");
    assert_eq!(connection.version_of(ApiKey::JoinGroup), None, "not served here");
    let metadata = MetadataRequest::default().with_topics(None);
    let pending: Vec<_> = {
        let each = (0..20).map(|_| connection.begin(&metadata, DEADLINE));
        futures::future::try_join_all(each).await.expect("sent")
    };
    for pending in pending {
        assert_eq!(pending.answer().await.expect("a response").controller_id.0, 1);
    }
    stub.faults.disconnect_before_produce.store(1, Ordering::SeqCst);
    let produce = loggos_protocol::kafka::messages::ProduceRequest::default().with_acks(1);
    let first = connection.begin(&produce, DEADLINE).await.expect("sent");
    let second = connection.begin(&metadata, DEADLINE).await;
    assert!(matches!(first.answer().await, Err(ClientError::Disconnected { .. })));
    if let Ok(second) = second {
        assert!(matches!(second.answer().await, Err(ClientError::Disconnected { .. })));
    }
    assert!(connection.is_broken());
    assert!(matches!(connection.call(&metadata, DEADLINE).await, Err(ClientError::Disconnected { .. })));
    let gone = Connection::open("127.0.0.1:1", "test", Instant::now() + DEADLINE).await;
    assert!(matches!(gone, Err(ClientError::Connect { .. })));
}

/// Sends the values from 0, checks that all are acknowledged, and returns their offsets.
async fn send_all(producer: &Producer, count: u64) -> Vec<(PartitionId, Offset)> {
    let mut deliveries = Vec::new();
    for value in 0..count {
        let message = Message::of(value.to_be_bytes().to_vec());
        deliveries.push(producer.queue(&topic(), None, message).await.expect("queued"));
    }
    timeout(DEADLINE, producer.flush()).await.expect("in time").expect("flushed");
    let mut positions = Vec::new();
    for delivery in deliveries {
        let meta = delivery.await.expect("written");
        positions.push((meta.partition, meta.offset));
    }
    positions
}

#[tokio::test]
async fn idempotent_records_survive_disconnects_and_lost_leaders_once_and_in_order() {
    let stub = Stub::start(3).await;
    stub.faults.unknown_topic.store(2, Ordering::SeqCst);
    let config = ProducerConfig { batch_bytes: 200, max_request_bytes: 1_000, ..ProducerConfig::default() };
    let producer = producer(&stub, config);
    let faults = Arc::clone(&stub);
    let positions = {
        let first = send_all(&producer, 50).await;
        faults.faults.disconnect_before_produce.store(2, Ordering::SeqCst);
        faults.faults.disconnect_after_produce.store(3, Ordering::SeqCst);
        faults.faults.not_leader.store(4, Ordering::SeqCst);
        assert_eq!(first.len(), 50);
        send_all(&producer, 2_000).await
    };
    assert_eq!(positions.iter().collect::<BTreeSet<_>>().len(), 2_000, "each record has its own offset");
    let found = read_all(&stub, 3, 2_050).await;
    assert_eq!(found.iter().map(Vec::len).sum::<usize>(), 2_050, "none twice");
    for (value, (partition, offset)) in positions.iter().enumerate() {
        assert_eq!(found[partition.raw() as usize][offset.raw() as usize], value as u64);
    }
    assert!(found.iter().all(|values| !values.is_empty()), "all partitions take part");
    producer.close().await.expect("closed");
    let late = producer.queue(&topic(), None, Message::of("x")).await;
    assert!(matches!(late, Err(ClientError::Closed)));
}

#[tokio::test]
async fn clones_share_a_producer_and_each_may_have_its_partitioner() {
    let stub = Stub::start(3).await;
    let plain = producer(&stub, ProducerConfig::default());
    let custom = plain.clone().with_partitioner(|_, message, count| {
        Some(PartitionId::new(count - i32::from(*message.value.as_ref()?.first()?)))
    });
    let keyed = |value: &'static [u8]| Message::of(value).with_key("k");
    let by_key = plain.send_one(TOPIC, keyed(&[0])).await.expect("written").partition.raw();
    drop(plain);
    for (value, partition) in [(&[1u8][..], 2), (&[3], 0), (&[], by_key)] {
        assert_eq!(custom.send_one(TOPIC, keyed(value)).await.expect("written").partition.raw(), partition);
    }
    assert!(matches!(custom.send_one(TOPIC, keyed(&[0])).await, Err(ClientError::UnknownPartition { .. })));
    let metrics = custom.metrics();
    assert_eq!((metrics.records_written, metrics.records_pending(), metrics.buffered_bytes), (4, 0, 0));
    let unsent = custom.queue(&topic(), None, keyed(&[1])).await.expect("queued");
    drop(custom);
    assert_eq!(unsent.await, Err(ClientError::Closed));
}

/// Every duration is `Duration::MAX`.
fn endless(stub: &Stub) -> ProducerConfig {
    let mut config = ProducerConfig::new(&stub.address);
    let ClusterConfig { connect_timeout, request_timeout, retry_backoff_max, metadata_max_age, .. } =
        &mut config.cluster;
    [*connect_timeout, *request_timeout, *retry_backoff_max, *metadata_max_age] = [Duration::MAX; 4];
    [config.linger, config.max_block, config.delivery_timeout] = [Duration::MAX; 3];
    config
}

#[tokio::test]
async fn a_producer_works_without_any_timeout_and_without_blocking() {
    let stub = Stub::start(1).await;
    stub.faults.disconnect_after_produce.store(1, Ordering::SeqCst);
    send_all(&Producer::new(endless(&stub)), 3).await;
    assert_eq!(stub.end(0), 3);
    let stub = Stub::start(1).await;
    stub.faults.late_ms.store(20, Ordering::SeqCst);
    let hasty = producer(&stub, ProducerConfig { max_block: Duration::ZERO, ..ProducerConfig::default() });
    let deadline = Instant::now() + DEADLINE;
    while let Err(error) = hasty.send_one(TOPIC, Message::of("x")).await {
        assert!(!error.outcome_unknown() && Instant::now() < deadline, "{error}");
    }
    assert_eq!(stub.end(0), 1);
}

#[tokio::test]
async fn only_the_delivery_timeout_is_needed_to_end_a_send_to_a_stalled_broker() {
    let stub = Stub::start(1).await;
    let delivery_timeout = Duration::from_millis(300);
    let producer =
        Producer::new(ProducerConfig { delivery_timeout, linger: Duration::ZERO, ..endless(&stub) });
    let send =
        async || timeout(DEADLINE, producer.send_one(TOPIC, Message::of("x"))).await.expect("an outcome");
    let connected = async { while send().await.is_err() {} };
    timeout(DEADLINE, connected).await.expect("a first record");
    stub.faults.late_ms.store(3_600_000, Ordering::SeqCst);
    let outcome = send().await;
    assert!(
        matches!(outcome, Err(ClientError::OutcomeUnknown { .. } | ClientError::Undelivered { .. })),
        "{outcome:?}"
    );
    producer.close().await.expect("nothing is pending");
}

#[tokio::test]
async fn a_small_buffer_pushes_back_and_without_acks_nothing_is_waited_for() {
    let stub = Stub::start(2).await;
    let config =
        ProducerConfig { acks: Acks::None, buffer_bytes: 500, linger: DEADLINE, ..ProducerConfig::default() };
    let producer = producer(&stub, config);
    let positions = timeout(DEADLINE, send_all(&producer, 300)).await.expect("in time");
    assert!(positions.iter().all(|(_, offset)| *offset == Offset::new(-1)));
    let found = read_all(&stub, 2, 300).await;
    assert_eq!(found.iter().flatten().collect::<BTreeSet<_>>().len(), 300);
}

#[tokio::test]
async fn fetches_start_at_their_offset_and_report_offsets_out_of_range() {
    let stub = Stub::start(1).await;
    let producer = producer(&stub, ProducerConfig { batch_bytes: 150, ..ProducerConfig::default() });
    send_all(&producer, 100).await;
    let (consumer, partition) = (consumer(&stub), TopicPartition::new(TOPIC, PartitionId::new(0)));
    let fetched = consumer.fetch(&partition, Offset::new(37), 1_000, Duration::ZERO).await.expect("records");
    assert_eq!(fetched.records[0].offset, Offset::new(37), "in the middle of a batch");
    assert_eq!(fetched.high_watermark, Offset::new(100));
    assert_eq!(fetched.next, fetched.records.last().expect("records").offset.next());
    stub.truncate_front(0, 50);
    let gone = consumer.fetch(&partition, Offset::new(3), 1_000, Duration::ZERO).await;
    let Err(ClientError::OffsetOutOfRange { log_start, end, .. }) = gone else { panic!("{gone:?}") };
    assert_eq!((log_start, end), (Offset::new(50), Offset::new(100)));
    let mut reader = Reader::new(consumer.clone(), [(partition.clone(), Offset::new(3))]);
    let error = loop {
        match reader.poll(Duration::from_millis(50)).await {
            Ok(found) => assert!(found.is_empty()),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, ClientError::OffsetOutOfRange { .. }));
    for start in [90, 60] {
        reader.seek(partition.clone(), Offset::new(start));
        let mut offsets = Vec::new();
        while offsets.last() != Some(&99) {
            for (_, fetched) in reader.poll(Duration::from_millis(50)).await.expect("records") {
                offsets.extend(fetched.records.iter().map(|record| record.offset.raw()));
            }
        }
        assert_eq!(offsets, (start..100).collect::<Vec<_>>(), "forwards and rewound");
    }
    let unknown = consumer.offset(&TopicPartition::new(TOPIC, PartitionId::new(9)), OffsetSpec::Latest).await;
    assert!(matches!(unknown, Err(ClientError::UnknownPartition { .. })));
}

#[tokio::test]
async fn a_range_skips_deleted_records_and_ends_with_the_range_or_the_partition() {
    let stub = members::broker(1, 100, &[]).await;
    stub.truncate_front(0, 50);
    for (requested, expected) in [(3..77, 50..77), (61..i64::MAX, 61..100), (0..20, 0..0), (100..101, 0..0)] {
        let offsets = Offset::new(requested.start)..Offset::new(requested.end);
        let (mut range, mut found) =
            (consumer(&stub).range(&members::partition(0), offsets, 200), Vec::new());
        while let Some(records) = range.read().await.expect("records") {
            found.extend(records.iter().map(|record| record.offset.raw()));
        }
        assert_eq!(found, Vec::from_iter(expected));
    }
}

#[tokio::test]
async fn readers_ask_for_less_while_a_quota_discards_their_responses() {
    let stub = Stub::start(1).await;
    let value = 7u64.to_be_bytes().to_vec();
    producer(&stub, ProducerConfig::default()).send_one(TOPIC, Message::of(value)).await.expect("written");
    stub.faults.fetch_quota.store(10_000, Ordering::SeqCst);

    assert_eq!(read_all(&stub, 1, 1).await, [[7]]);

    let consumer = consumer(&stub);
    let partition = members::partition(0);
    let fetched = timeout(DEADLINE, consumer.fetch(&partition, Offset::ZERO, 1 << 20, Duration::ZERO)).await;
    assert_eq!(fetched.expect("in time").expect("records").records.len(), 1);
}

#[tokio::test]
async fn a_reader_decompresses_a_response_over_several_polls() {
    let (stub, compression) = (Stub::start(1).await, loggos_client::Compression::Zstd);
    let producer = producer(&stub, ProducerConfig { compression, ..ProducerConfig::default() });
    for _ in 0..20 {
        producer.send_one(TOPIC, Message::of(vec![0; 512 << 10])).await.expect("written");
    }
    let mut reader = Reader::new(consumer(&stub), [(members::partition(0), Offset::ZERO)]);
    for expected in [(16, 16), (4, 20)] {
        let (_, fetched) = reader.poll(DEADLINE).await.expect("records").remove(0);
        assert_eq!((fetched.records.len(), fetched.next.raw()), expected);
    }
}

#[tokio::test]
async fn a_range_decompresses_a_response_over_several_reads() {
    let stub = Stub::start(1).await;
    let compression = loggos_client::Compression::Zstd;
    let producer = producer(&stub, ProducerConfig { compression, ..ProducerConfig::default() });
    for _ in 0..10 {
        producer.send_one(TOPIC, Message::of(vec![0; 256 << 10])).await.expect("written");
    }

    let partition = members::partition(0);
    let fetch_bytes = 64 << 10;
    let (fetched, _) =
        consumer(&stub).fetch_available(&partition, Offset::ZERO, fetch_bytes).await.expect("records");
    assert_eq!((fetched.records.len(), fetched.next.raw()), (4, 4));

    // The two kinds of read may alternate.
    let mut range = consumer(&stub).range(&partition, Offset::ZERO..Offset::new(i64::MAX), fetch_bytes);
    let first = range.read().await.expect("records").expect("a part");
    let (second, _) = range.read_marked().await.expect("records").expect("a part");
    let third = range.read().await.expect("records").expect("a part");
    let offsets = [first, second, third].map(|part| Vec::from_iter(part.iter().map(|one| one.offset.raw())));
    assert_eq!(offsets, [vec![0, 1, 2, 3], vec![4, 5, 6, 7], vec![8, 9]]);
    assert!(range.read().await.expect("the end").is_none());
}

#[tokio::test]
async fn a_stalled_broker_does_not_hide_the_offsets_of_others() {
    let stub = Stub::start(3).await;
    let producer = producer(&stub, ProducerConfig::default());
    for partition in [0, 2] {
        let target = Some(PartitionId::new(partition));
        producer.send_and_wait(&topic(), target, Message::of("x")).await.expect("written");
    }
    // It accepts connections, and never responds.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = i32::from(silent.local_addr().expect("an address").port());
    *stub.elsewhere.lock() = (BTreeSet::from([1]), port);
    let partitions = (0..3).map(|number| TopicPartition::new(TOPIC, PartitionId::new(number)));
    let max_wait = Duration::from_millis(500);
    let found = consumer(&stub).offsets_of(partitions, OffsetSpec::Latest, max_wait).await;
    let found: Vec<Option<i64>> = found.into_values().map(|offset| offset.ok().map(Offset::raw)).collect();
    assert_eq!(found, [Some(1), None, Some(1)]);
}

/// Queues a record for partition 1, which `stub` then reports to be missing under another topic id.
async fn queue_for_missing_partition(stub: &Stub, producer: &Producer) -> loggos_client::Delivery {
    stub.faults.not_leader.store(usize::MAX, Ordering::SeqCst);
    let delivery = producer.queue(&topic(), Some(PartitionId::new(1)), Message::of("x")).await;
    stub.faults.other_topic_id.store(true, Ordering::SeqCst);
    delivery.expect("queued")
}

#[tokio::test]
async fn a_record_fails_if_its_topic_has_returned_without_its_partition() {
    let stub = Stub::start(2).await;
    let producer = producer(&stub, ProducerConfig::default());
    let delivery = queue_for_missing_partition(&stub, &producer).await;

    // The error's kind depends on whether the record has been sent by then, but its text names the cause.
    let error = timeout(DEADLINE, delivery).await.expect("in time").expect_err("a failure");
    assert!(error.to_string().contains("there is no partition t-1"), "{error}");
}

#[tokio::test]
async fn a_lagging_broker_fails_no_record_with_a_topic_id_that_is_new_to_the_producer() {
    let lagging = Stub::start(2).await;
    let current = Stub::start(2).await;
    let address: std::net::SocketAddr = current.address.parse().expect("an address");
    *lagging.elsewhere.lock() = (BTreeSet::new(), i32::from(address.port()));
    let producer = producer(&lagging, ProducerConfig::default());
    let delivery = queue_for_missing_partition(&lagging, &producer).await;

    // The producer has acted on the first response of `current` before it sends the second request.
    let metadata_requests = || current.requests.lock().get(&(ApiKey::Metadata as i16)).copied().unwrap_or(0);
    let deadline = Instant::now() + DEADLINE;
    while metadata_requests() < 2 && producer.metrics().records_pending() > 0 {
        assert!(Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    lagging.faults.other_topic_id.store(false, Ordering::SeqCst);
    lagging.faults.not_leader.store(0, Ordering::SeqCst);
    timeout(DEADLINE, delivery).await.expect("in time").expect("written");
}

#[tokio::test]
async fn a_topic_that_grows_is_written_to_as_a_whole() {
    let stub = Stub::start(1).await;
    let cluster = ClusterConfig { metadata_max_age: Duration::from_millis(50), ..cluster(&stub) };
    let producer = Producer::new(ProducerConfig { cluster, ..ProducerConfig::default() });
    send_all(&producer, 1).await;
    stub.grow();
    let deadline = Instant::now() + DEADLINE;
    while stub.end(1) == 0 {
        assert!(Instant::now() < deadline, "the new partition gets nothing");
        for key in 0..8u8 {
            let message = Message::of("x").with_key(vec![key]);
            producer.send_and_wait(&topic(), None, message).await.expect("written");
        }
    }
}

#[tokio::test]
async fn a_batch_that_is_too_large_for_its_topic_is_sent_in_parts() {
    let stub = Stub::start(1).await;
    stub.faults.batch_limit.store(300, Ordering::SeqCst);
    let producer = producer(&stub, ProducerConfig { batch_bytes: 5_000, ..ProducerConfig::default() });
    let positions = send_all(&producer, 1_000).await;
    let found = read_all(&stub, 1, 1_000).await;
    assert_eq!(found[0], (0..1_000).collect::<Vec<u64>>(), "once, and in order");
    assert!(positions.iter().enumerate().all(|(value, (_, offset))| offset.raw() == value as i64));
    let large = producer.send_and_wait(&topic(), None, Message::of(vec![0; 400])).await;
    assert_eq!(large.expect_err("no part of it fits").code(), Some(ErrorCode::MESSAGE_TOO_LARGE));
    producer.send_and_wait(&topic(), None, Message::of("x")).await.expect("the next one does");
}

mod system_tests {
    use super::*;

    #[tokio::test]
    async fn a_broker_that_is_far_away_is_waited_for() {
        let stub = Stub::start(1).await;
        stub.faults.late_ms.store(600, Ordering::SeqCst);
        let admin = Admin::new(Cluster::new(cluster(&stub)));
        for _ in 0..2 {
            assert_eq!(admin.list_topics().await.expect("a list").len(), 1);
        }
    }
}

#[tokio::test]
async fn groups_are_described_where_the_newer_protocol_is_switched_off() {
    let stub = Stub::start(1).await;
    let admin = Admin::new(Cluster::new(cluster(&stub)));
    let group = admin.describe_group(&GroupId::new("g")).await.expect("described");
    assert_eq!((group.kind.as_str(), group.state.as_str()), ("classic", "Empty"));
}

#[tokio::test]
async fn batched_calls_have_a_result_per_broker_and_per_item() {
    let stub = Stub::start(2).await;
    send_all(&producer(&stub, ProducerConfig::default()), 3).await;
    // Broker 2 closes every connection.
    let broken = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    *stub.elsewhere.lock() = (BTreeSet::new(), i32::from(broken.local_addr().expect("an address").port()));
    tokio::spawn(async move { while broken.accept().await.is_ok() {} });
    let admin = Admin::new(Cluster::new(cluster(&stub)));

    let ids = [0, 1].map(|index| TopicPartition::new(TOPIC, PartitionId::new(index)));
    let listed = admin.each_broker(|broker| broker.list_offsets(&ids, LATEST, Isolation::ReadUncommitted));
    let mut by_broker = listed.await.expect("metadata").into_values();
    let ends = by_broker.next().expect("broker 1").expect("a response").into_values();
    assert_eq!(
        ends.map(|end| end.expect("an offset").0.raw()).collect::<Vec<_>>(),
        [stub.end(0), stub.end(1)]
    );
    assert!(matches!(by_broker.next(), Some(Err(ClientError::Connect { .. }))));

    let groups = ["a", "b"].map(GroupId::new);
    let coordinator = admin.group_coordinator(&groups[0]).await.expect("a coordinator");
    let described = coordinator.describe_consumer_groups(&groups).await.expect("a response");
    assert!(groups.iter().all(|id| described[id].as_ref().is_err_and(is_other_kind)));
}

#[tokio::test]
async fn an_unreachable_cluster_is_reported_with_its_address() {
    let config = ClusterConfig {
        retry_backoff: Duration::from_millis(1),
        request_timeout: Duration::from_millis(200),
        ..ClusterConfig::new("127.0.0.1:1")
    };
    let consumer = SimpleConsumer::new(ConsumerConfig { cluster: config, ..ConsumerConfig::default() });
    let outcome = consumer.offsets(&topic(), OffsetSpec::Latest).await;
    assert!(
        matches!(&outcome, Err(ClientError::Unreachable { last }) if last.to_string().contains("127.0.0.1:1")),
        "{outcome:?}"
    );
    assert_ne!(outcome.expect_err("no broker").code(), Some(ErrorCode::NONE));
}
