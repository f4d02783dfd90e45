//! Fetches and lookups of offsets that only the tier has.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use loggos_harness::wire::{Client, name, text};
use loggos_harness::{Server, eventually, http_get};
use loggos_protocol::batch::{self, Batch, BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::Timestamp;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::messages::fetch_response::PartitionData;
use loggos_protocol::kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use loggos_protocol::kafka::messages::list_offsets_response::ListOffsetsPartitionResponse;
use loggos_protocol::kafka::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use loggos_protocol::kafka::messages::{
    BrokerId, FetchRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest,
};
use loggos_registry::clock;
use rdkafka::Message;
use rdkafka::consumer::BaseConsumer;
use rdkafka::message::BorrowedMessage;
use rdkafka::producer::{BaseRecord, Producer};
use tempfile::TempDir;

use super::fixture::{EAGER, EARLIEST, EARLIEST_LOCAL, LATEST, LATEST_TIERED, Tiered, files, metric, value};
use crate::support::faulty_disk::{Fault, FaultyDisk};
use crate::support::librdkafka;
use crate::support::scratch::Scratch;

const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_PENDING_UPLOAD: i64 = -6;
const TIMEOUT: Duration = Duration::from_secs(30);

/// A fetch of partition 0 of each topic.
fn fetch_request<'a>(positions: impl IntoIterator<Item = (&'a str, i64)>) -> FetchRequest {
    let topics = positions.into_iter().map(|(topic, offset)| {
        let partition = FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
        FetchTopic::default().with_topic(name(topic)).with_partitions(vec![partition])
    });
    FetchRequest::default().with_max_wait_ms(50).with_min_bytes(1).with_topics(topics.collect())
}

fn send(server: &Server, request: &FetchRequest) -> PartitionData {
    Client::connect(server).call(12, request).responses.remove(0).partitions.remove(0)
}

fn fetch(server: &Server, topic: &str, offset: i64) -> PartitionData {
    send(server, &fetch_request([(topic, offset)]))
}

/// The whole batches of a response.
fn batches(data: &PartitionData) -> Vec<Batch> {
    let all = batch::split(data.records.clone().unwrap_or_default()).map(|batch| batch.expect("a batch"));
    all.inspect(|batch| batch.check_crc().expect("an intact batch")).collect()
}

/// Checks the records of a response to a fetch at `offset`, and returns the offset after them.
fn advance(data: &PartitionData, mut offset: i64) -> i64 {
    for batch in batches(data) {
        for record in batch::records(&batch).expect("records").map(|record| record.expect("a record")) {
            if record.offset.raw() >= offset {
                assert_eq!(record.value.as_deref(), Some(value(offset).as_bytes()));
                offset += 1;
            }
        }
    }
    offset
}

/// Reads all topics in the same fetches, which must not fail; `each` sees every response.
fn read_together(server: &Server, topics: &[String], end: i64, mut each: impl FnMut(&[&PartitionData])) {
    let (mut client, mut offsets) = (Client::connect(server), vec![0; topics.len()]);
    eventually("all partitions are read", || {
        let request = fetch_request(topics.iter().map(String::as_str).zip(offsets.clone()));
        let response = client.call(12, &request.with_max_bytes(250_000));
        for topic in &response.responses {
            let at = topics.iter().position(|name| name == topic.topic.as_str()).expect("a requested topic");
            assert_eq!((topic.partitions[0].error_code, topic.partitions[0].log_start_offset), (0, 0));
            offsets[at] = advance(&topic.partitions[0], offsets[at]);
        }
        each(&response.responses.iter().map(|topic| &topic.partitions[0]).collect::<Vec<_>>());
        offsets.iter().all(|offset| *offset == end)
    });
}

/// Creates topics whose 300 records are evicted.
fn evicted_topics(tiered: &Tiered, count: usize) -> Vec<String> {
    let topics: Vec<_> = (0..count).map(|number| format!("t{number}")).collect();
    for topic in &topics {
        tiered.create(topic, "");
        tiered.produce(topic, 300);
    }
    topics.iter().for_each(|topic| tiered.wait_until_evicted(topic));
    topics
}

fn list(server: &Server, topic: &str, timestamp: i64) -> ListOffsetsPartitionResponse {
    let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default().with_name(name(topic)).with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
    Client::connect(server).call(11, &request).topics.remove(0).partitions.remove(0)
}

fn cache_files(server: &Server) -> Vec<PathBuf> {
    files(server.data_dir().join("broker/cache"))
}

/// A librdkafka consumer that fails if it would reset its position.
pub fn librdkafka(
    bootstrap: &str,
    topic: &str,
    partitions: Range<i32>,
    more: &[(&str, &str)],
) -> BaseConsumer {
    let mut config = librdkafka::config(
        bootstrap,
        "group.id=cold enable.auto.commit=false auto.offset.reset=error check.crcs=true",
    );
    for (key, value) in more {
        config.set(*key, *value);
    }
    let consumer = config.create().expect("a consumer");
    librdkafka::assign(&consumer, topic, partitions, rdkafka::Offset::Beginning);
    consumer
}

/// A poll can end early without a record.
pub fn next_message(consumer: &BaseConsumer) -> BorrowedMessage<'_> {
    let mut polled = None;
    eventually("a record arrives", || {
        polled = consumer.poll(Duration::from_secs(1));
        polled.is_some()
    });
    polled.expect("just polled").expect("a record")
}

/// Polls for exactly these offsets. Lost connections are no failure.
fn poll_for(consumer: &BaseConsumer, mut offsets: Range<i64>) {
    eventually("librdkafka gets the records", || {
        while !offsets.is_empty()
            && let Some(polled) = consumer.poll(Duration::from_millis(100))
        {
            match polled {
                Ok(message) => {
                    assert_eq!(message.payload(), offsets.next().map(value).as_deref().map(str::as_bytes))
                }
                Err(error) => assert!(error.to_string().contains("Broker"), "{error}"),
            }
        }
        offsets.is_empty()
    });
}

#[test]
fn all_cold_partitions_of_a_fetch_advance_and_only_one_batch_exceeds_the_limit() {
    let tiered = Tiered::lone(&[]);
    let (topics, server) = (evicted_topics(&tiered, 6), &tiered.servers[0]);
    assert!(!server.data_dir().join("broker/cache").exists());
    let request = fetch_request(topics.iter().map(|topic| (topic.as_str(), 0))).with_max_bytes(1000);
    let mut client = Client::connect(server);
    client.call(12, &request);
    eventually("one fetch has all partitions downloaded", || cache_files(server).len() >= topics.len());
    eventually("a batch is served", || {
        let response = client.call(12, &request);
        let served: usize = response.responses.iter().map(|topic| batches(&topic.partitions[0]).len()).sum();
        assert!(served <= 1);
        served == 1
    });
    read_together(server, &topics, 300, |partitions| {
        let bytes: usize =
            partitions.iter().flat_map(|data| &data.records).map(|records| records.len()).sum();
        assert!(bytes <= 250_000);
    });
    let uploaded = metric(server, "loggos_tier_uploaded_bytes_total");
    assert!((0.9 * uploaded..uploaded).contains(&metric(server, "loggos_tier_downloaded_bytes_total")));
}

#[test]
fn more_readers_than_the_cache_holds_all_advance_also_on_a_full_disk() {
    let (disk, dir) = (FaultyDisk::new(), TempDir::with_prefix("loggos-tiering-").expect("a directory"));
    let url = dir.path().join("store").display().to_string();
    let options = [&["--tier", &url, "--set", "loggos.tier.cache.bytes=700000"], &EAGER[..]].concat();
    let mut server = disk.server(&dir.path().join("server"), &[], &options);
    let log = server.spawn();
    server.wait_up(log);
    let mut tiered = Tiered { servers: vec![server], url, dir };
    let (topics, server) = (evicted_topics(&tiered, 6), &tiered.servers[0]);
    read_together(server, &topics, 300, |_| assert!(metric(server, "loggos_tier_cache_bytes") <= 700_000.0));
    assert!(
        metric(server, "loggos_tier_downloaded_bytes_total")
            < metric(server, "loggos_tier_uploaded_bytes_total")
    );
    assert!(!cache_files(server).is_empty());

    tiered.servers[0].kill();
    tiered.servers[0].restart();
    let server = &tiered.servers[0];
    assert!(cache_files(server).is_empty() && !server.data_dir().join("broker/stray").exists());
    topics.iter().for_each(|topic| assert_eq!(tiered.leader(topic), 0));
    disk.inject(Fault::Full, "/broker/cache/");
    read_together(server, &topics, 300, |_| {});
    server.logs(&["reading through memory"]);
}

#[test]
fn a_bad_cache_file_is_downloaded_again_and_a_lost_part_is_reported() {
    let tiered = Tiered::lone(&[]);
    let (topics, server) = (evicted_topics(&tiered, 2), &tiered.servers[0]);
    read_together(server, &topics[..1], 300, |_| {});
    cache_files(server).iter().for_each(|file| fs::write(file, b"truncated").expect("written"));
    read_together(server, &topics[..1], 300, |_| {});
    server.logs(&["can't read a cached part"]);

    let parts: Vec<_> =
        tiered.objects("parts").into_iter().map(|part| (fs::read(&part).expect("read"), part)).collect();
    parts.iter().for_each(|(_, part)| fs::remove_file(part).expect("removed"));
    eventually("the fetch fails", || {
        let data = fetch(server, "t1", 0);
        assert!(batches(&data).is_empty() && data.error_code != ErrorCode::OFFSET_OUT_OF_RANGE.raw());
        data.error_code == ErrorCode::KAFKA_STORAGE_ERROR.raw()
    });
    server.logs(&["can't read from the tier", "is missing"]);
    assert!(metric(server, "loggos_tier_corrupt_reads_total") > 0.0);
    parts.iter().for_each(|(content, part)| fs::write(part, content).expect("restored"));
    eventually("the restored part is served", || advance(&fetch(server, "t1", 0), 0) > 0);
}

#[test]
fn lookups_by_time_are_exact_with_an_empty_local_log_and_never_below_the_log_start() {
    let mut tiered = Tiered::lone(&[]);
    tiered.create("t", "");
    let base = clock::now().raw() - 60_000;
    // The greatest timestamp is in the first part, and the second greatest in the next.
    for times in [[10, 90, 20], [30, 80, 40], [50, 60, 70]] {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for time in times {
            builder.push(&RecordView { timestamp: Timestamp::new(base + time), ..RecordView::default() });
        }
        let server = &tiered.servers[tiered.leader("t")];
        assert_eq!(Client::connect(server).produce("t", builder.build().to_bytes()), ErrorCode::NONE);
        tiered.wait_until_evicted("t");
    }
    tiered.servers[0].kill();
    tiered.servers[0].restart();
    let bounds = [EARLIEST, EARLIEST_LOCAL, LATEST_TIERED, LATEST, MAX_TIMESTAMP];
    assert_eq!(bounds.map(|bound| tiered.offset("t", bound)), [0, 9, 8, 9, 1]);
    assert_eq!([0, 11, 90, 91].map(|time| tiered.offset("t", base + time)), [0, 1, 1, -1]);
    let found = list(&tiered.servers[0], "t", MAX_TIMESTAMP);
    assert_eq!((found.timestamp, found.leader_epoch), (base + 90, 0));
    assert_eq!(list(&tiered.servers[0], "t", EARLIEST_PENDING_UPLOAD).offset, 9);

    tiered.cli("topic delete-records t --before 2 --execute");
    assert_eq!(bounds.map(|bound| tiered.offset("t", bound)), [2, 9, 8, 9, 4]);
    assert_eq!([0, 21, 31, 81].map(|time| tiered.offset("t", base + time)), [2, 3, 4, -1]);
    let data = fetch(&tiered.servers[0], "t", 1);
    assert_eq!((data.error_code, data.log_start_offset), (ErrorCode::OFFSET_OUT_OF_RANGE.raw(), 2));
}

#[test]
fn aborted_records_stay_hidden_across_parts_and_at_the_seam_after_a_restart() {
    let mut tiered = Tiered::lone(&[]);
    tiered.create("t", "local.retention.ms=1h segment.bytes=1048576");
    let producer = librdkafka::transactional(&tiered.bootstrap(), "seam");
    let aborted = "x".repeat(100_000);
    // The first part ends within the aborted transaction, and so does the evicted range.
    for (payload, count) in [("first", 1), (aborted.as_str(), 120), ("last", 1)] {
        producer.begin_transaction().expect("begun");
        for _ in 0..count {
            producer.send(BaseRecord::<(), _>::to("t").payload(payload)).expect("queued");
        }
        producer.flush(TIMEOUT).expect("flushed");
        let ended = if count == 1 {
            producer.commit_transaction(TIMEOUT)
        } else {
            producer.abort_transaction(TIMEOUT)
        };
        ended.expect("ended");
    }
    tiered.alter("t", "local.retention.bytes=2000000");
    eventually("most is evicted", || tiered.offset("t", EARLIEST_LOCAL) > 90);
    tiered.servers[0].kill();
    tiered.servers[0].restart();
    assert!(tiered.offset("t", EARLIEST_LOCAL) < 122);
    for (isolation, count) in [("read_committed", 2), ("read_uncommitted", 122)] {
        let consumer = librdkafka(&tiered.bootstrap(), "t", 0..1, &[("isolation.level", isolation)]);
        let polled = std::iter::repeat_with(|| next_message(&consumer));
        let before_last = polled.take_while(|message| message.payload() != Some(b"last")).count();
        assert_eq!(before_last + 1, count, "{isolation}");
    }
}

#[test]
fn a_reader_goes_on_when_its_leader_dies_and_the_parts_behind_it_go() {
    let mut tiered = Tiered::three(&[]);
    tiered.create("t", "");
    tiered.produce("t", 300);
    tiered.wait_until_evicted("t");
    let first_parts = tiered.objects("parts");
    tiered.produce("t", 900);
    tiered.wait_until_evicted("t");
    let slow =
        [("queued.min.messages", "1"), ("fetch.message.max.bytes", "1"), ("fetch.queue.backoff.ms", "10")];
    let consumer = librdkafka(&tiered.bootstrap(), "t", 0..1, &slow);
    poll_for(&consumer, 0..400);

    // A follower sends a consumer of its rack back, though it can't know whether the offset is in range.
    let leader = tiered.leader("t");
    let near = fetch_request([("t", 400)]).with_rack_id(text("near"));
    eventually("the follower has evicted too", || {
        let code = ErrorCode::new(send(&tiered.servers[(leader + 1) % 3], &near).error_code);
        assert_ne!(code, ErrorCode::OFFSET_OUT_OF_RANGE);
        code == ErrorCode::NOT_LEADER_OR_FOLLOWER
    });

    tiered.cli("topic delete-records t --before 300 --execute");
    first_parts.iter().for_each(|part| drop(fs::remove_file(part)));
    tiered.wait_until_in_sync("t", 3);
    tiered.servers[leader].kill();
    tiered.produce("t", 100);
    tiered.wait_until_evicted("t");
    tiered.produce("t", 100);
    tiered.wait_until_evicted("t");
    poll_for(&consumer, 400..1400);

    // The local log no longer knows the first epoch.
    let server = &tiered.servers[tiered.leader("t")];
    let partition = OffsetForLeaderPartition::default().with_leader_epoch(0);
    let topic = OffsetForLeaderTopic::default().with_topic(name("t")).with_partitions(vec![partition]);
    let response =
        Client::connect(server).call(4, &OffsetForLeaderEpochRequest::default().with_topics(vec![topic]));
    let end = &response.topics[0].partitions[0];
    assert_eq!((end.error_code, end.leader_epoch, end.end_offset), (0, 0, 1200));
    assert_eq!(list(server, "t", EARLIEST).leader_epoch, 0);
    for (offset, diverges_at) in [(500, -1), (1200, -1), (1250, 1200)] {
        let mut request = fetch_request([("t", offset)]);
        request.topics[0].partitions[0].last_fetched_epoch = 0;
        eventually("the fetch is served", || {
            let data = send(server, &request);
            assert_eq!(data.error_code, 0);
            data.diverging_epoch.end_offset == diverges_at
                && (diverges_at > 0 || advance(&data, offset) > offset)
        });
    }
}

#[cfg(feature = "cloud")]
mod with_peers {
    use super::*;

    #[test]
    fn a_slow_store_is_read_once_and_an_outage_resets_no_consumer() {
        use loggos_harness::{Minio, StoreFault, StoreProxy};

        let Some(minio) = Minio::start() else { return };
        let proxy = StoreProxy::start(minio.address());
        let tiered = Tiered::start(1, Some(&proxy.url("cold")), &[]);
        let (topics, server) = (evicted_topics(&tiered, 2), &tiered.servers[0]);
        tiered.create("local", "local.retention.ms=1h");
        tiered.produce("local", 100);

        proxy.set_for("/parts/", StoreFault::Delay(Duration::from_millis(1200)));
        let before = proxy.count("GET", "/parts/");
        assert!(batches(&fetch(server, "t0", 0)).is_empty());
        eventually("a later fetch is served", || {
            let data = fetch(server, "t0", 0);
            assert_eq!(data.error_code, 0);
            !batches(&data).is_empty()
        });
        read_together(server, &topics[..1], 300, |_| {});
        let cached = cache_files(server).len();
        assert_eq!(proxy.count("GET", "/parts/") - before, cached);

        proxy.set(StoreFault::Throttle);
        let response = Client::connect(server).call(12, &fetch_request([("local", 0), ("t1", 0)]));
        let [local, cold] = [0, 1].map(|at| &response.responses[at].partitions[0]);
        assert_eq!((advance(local, 0), advance(cold, 0), cold.error_code), (100, 0, 0));
        assert_eq!([EARLIEST, LATEST].map(|bound| list(server, "t1", bound).offset), [0, 300]);
        let consumer = librdkafka(&tiered.bootstrap(), "t1", 0..1, &[]);
        assert_eq!(list(server, "t1", 0).error_code, ErrorCode::KAFKA_STORAGE_ERROR.raw());
        proxy.set(StoreFault::None);
        poll_for(&consumer, 0..300);
        assert_eq!(tiered.offset("t1", 0), 0);
    }
}

#[cfg(feature = "cloud")]
#[test]
#[ignore = "waits for over 30 s; make interop runs it"]
fn interop_a_store_that_hangs_gives_a_storage_error_that_librdkafka_outlasts() {
    use loggos_harness::{Minio, StoreFault, StoreProxy};

    let Some(minio) = Minio::start() else { return };
    let proxy = StoreProxy::start(minio.address());
    let tiered = Tiered::start(1, Some(&proxy.url("cold")), &[]);
    evicted_topics(&tiered, 1);
    proxy.set_for("/parts/", StoreFault::Hang);
    let (server, consumer) = (&tiered.servers[0], librdkafka(&tiered.bootstrap(), "t0", 0..1, &[]));
    assert_eq!(fetch(server, "t0", 0).error_code, 0);
    eventually("the fetch fails", || fetch(server, "t0", 0).error_code != 0);
    assert_eq!(fetch(server, "t0", 0).error_code, ErrorCode::KAFKA_STORAGE_ERROR.raw());
    server.logs(&["the object store", "retry"]);
    proxy.set(StoreFault::None);
    poll_for(&consumer, 0..300);
}

#[test]
fn the_tools_and_the_console_read_history() {
    let (tiered, target, scratch) = (Tiered::lone(&[]), Server::start(&[]), Scratch::new());
    let (from, to) = (tiered.bootstrap(), target.bootstrap());
    // Each is the first reader of its topic.
    evicted_topics(&tiered, 4);
    assert_eq!(tiered.cli("consume t0 --last 2").lines().collect::<Vec<_>>(), [value(298), value(299)]);
    let (status, page) = http_get(tiered.servers[0].addresses().http, "/ui/topics/t1/records/0/7");
    assert!(status == 200 && page.contains(&value(7)), "{page}");
    scratch.ok(&format!("load t2 --to out --format raw --bootstrap {from}"));
    let loaded = files(scratch.path("out/t2/partition=0")).into_iter().flat_map(fs::read_to_string);
    assert_eq!(
        loaded.map(|text| text.lines().filter(|line| line.starts_with("000")).count()).sum::<usize>(),
        300
    );
    scratch.ok(&format!("mirror --once --from {from} --to {to} --topics t3"));
    read_together(&target, &["t3".to_owned()], 300, |_| {});
}

#[test]
fn history_is_read_through_tls() {
    let (server, scratch) = (Server::secured(&[]), Scratch::new());
    let login = server.as_server();
    scratch.ok(&format!("topic create t --partitions 1 {} {login}", super::fixture::EVICTING));
    let lines: String = (0..2000).map(|offset| value(offset) + "\n").collect();
    scratch.produce(&format!("t {login}"), &lines);
    eventually("all records are evicted", || {
        !files(server.data_dir().join("tier/parts")).is_empty()
            && super::fixture::local_bytes(&server, "t") == 0
    });
    let line = format!("consume t --from beginning --stop-at-end {login}");
    assert!(loggos_harness::loggos_ok(&line.split(' ').collect::<Vec<_>>()) == lines);
    assert!(!cache_files(&server).is_empty());
}
