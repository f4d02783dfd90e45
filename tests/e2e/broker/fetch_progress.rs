//! A consumer that keeps fetching in its session gets every record, without another append.

use std::collections::BTreeMap;

use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::wire::{Client, name};
use loggos_harness::{STEADY, Server, eventually};
use loggos_protocol::batch::split;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::messages::fetch_response::PartitionData;
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;
use loggos_protocol::kafka::messages::{ApiVersionsRequest, FetchRequest, FetchResponse, MetadataRequest};
use rand::RngExt;
use rand::rngs::SmallRng;

use crate::partition_transactions::producer::{Producer, TOPIC, await_stable_offset};
use crate::support::random::seeded;
use crate::tiering::fixture::{EAGER, Tiered};

const PLAIN: [&str; 4] = ["a", "b", "c", "d"];
const TIERED: [&str; 2] = ["cold", "colder"];
const CASES: usize = 40;

type Offsets = BTreeMap<String, i64>;

/// A fetch session on partition 0 of each topic. Like Java's, it names only the offsets that have changed.
struct Consumer {
    client: Client,
    request: FetchRequest,
    partition_max_bytes: i32,
    offsets: Offsets,
    changed: Vec<String>,
}

impl Consumer {
    fn new(server: &Server, offsets: Offsets, request: FetchRequest, partition_max_bytes: i32) -> Self {
        let (client, changed) = (Client::connect(server), offsets.keys().cloned().collect());
        Self { client, request: request.with_session_epoch(0), partition_max_bytes, offsets, changed }
    }

    fn fetch(&mut self) -> FetchResponse {
        let topics = self.changed.drain(..).map(|topic| {
            let partition = FetchPartition::default()
                .with_fetch_offset(self.offsets[&topic])
                .with_partition_max_bytes(self.partition_max_bytes);
            FetchTopic::default().with_topic(name(&topic)).with_partitions(vec![partition])
        });
        self.request.topics = topics.collect();
        let response = self.client.call(12, &self.request);
        assert_eq!(response.error_code, 0);
        self.request.session_id = response.session_id;
        self.request.session_epoch += 1;
        response
    }

    /// Fetches, and advances past the whole batches. Returns whether there were any.
    fn poll(&mut self) -> bool {
        for mut topic in self.fetch().responses {
            let records = topic.partitions.remove(0).records.unwrap_or_default();
            let offset = self.offsets.get_mut(topic.topic.as_str()).expect("a requested topic");
            let before = *offset;
            for batch in split(records).map_while(Result::ok) {
                assert_eq!(batch.header.base_offset.raw(), *offset, "{topic:?}");
                *offset = batch.header.next_offset().raw();
            }
            self.changed.extend((*offset > before).then(|| topic.topic.to_string()));
        }
        !self.changed.is_empty()
    }
}

/// From 1 byte to 64 KiB, with each magnitude as likely.
fn size(random: &mut SmallRng) -> i32 {
    let magnitude = 1 << random.random_range(0..16);
    random.random_range(magnitude..magnitude * 2)
}

#[test]
fn every_record_arrives_with_any_limits_isolation_level_quota_rack_and_tier() {
    let mut random = seeded("fetch progress");
    let tiered = Tiered::lone(&["--rack", "here", "--set", "quota.window.num=1"]);
    let (server, brokers) = (&tiered.servers[0], Brokers::new(&tiered.bootstrap()));
    let mut ends = Offsets::new();
    for topic in PLAIN.into_iter().chain(TIERED).chain([TOPIC]) {
        if TIERED.contains(&topic) {
            tiered.create(topic, "");
        } else {
            brokers.create(topic, 1, 1, &[]);
        }
        for _ in 0..6 {
            let batch = batch_of([vec![7; size(&mut random) as usize]]);
            ends.insert(topic.to_owned(), brokers.produce(topic, 0, &batch) + 1);
        }
    }
    Producer::new(server, "open").send("aborted").end(false).send("committed").end(true).send("open");
    let high_watermark = brokers.list_offset(TOPIC, 0, -1);
    await_stable_offset(server, high_watermark - 1);
    TIERED.into_iter().for_each(|topic| tiered.wait_until_evicted(topic));

    for case in 0..CASES {
        if case == CASES * 3 / 4 {
            tiered.cli("quota set * --consume 400KB/s");
        }
        let request = FetchRequest::default()
            .with_max_bytes(size(&mut random))
            .with_min_bytes(size(&mut random) - 1)
            .with_max_wait_ms(random.random_range(0..3))
            .with_isolation_level(random.random_range(0..2))
            .with_rack_id(["", "here", "there"][random.random_range(0..3)].into());
        ends.insert(TOPIC.to_owned(), high_watermark - i64::from(request.isolation_level));
        let starts = ends.iter().map(|(topic, end)| (topic.clone(), random.random_range(0..=*end))).collect();
        let mut consumer = Consumer::new(server, starts, request, size(&mut random));
        eventually(&format!("case {case} reads all: {:?}", consumer.request), || {
            while consumer.poll() {}
            consumer.offsets == ends
        });
    }
}

/// The fetches would wait for longer than the client does.
#[test]
fn another_kind_of_request_ends_the_waits_of_the_fetches_before_it() {
    let server = Server::start(&[]);
    let brokers = Brokers::new(&server.bootstrap());
    brokers.create("t", 1, 1, &[]);
    let partition = FetchPartition::default().with_partition_max_bytes(1000);
    let topic = FetchTopic::default().with_topic(name("t")).with_partitions(vec![partition]);
    let fetch = FetchRequest::default().with_max_wait_ms(120_000).with_min_bytes(1).with_topics(vec![topic]);

    let mut client = Client::connect(&server);
    let receive_records = |client: &mut Client, later| {
        let mut response = client.receive_pipelined::<FetchRequest>(12, later).expect("a response");
        let partition = response.responses.remove(0).partitions.remove(0);
        assert_eq!(partition.error_code, 0);
        partition.records.unwrap_or_default()
    };
    client.send(12, &fetch).expect("sent");
    client.send(12, &fetch).expect("sent");
    client.send(0, &ApiVersionsRequest::default()).expect("sent");
    client.send(12, &fetch).expect("sent");

    assert!(receive_records(&mut client, 3).is_empty());
    assert!(receive_records(&mut client, 2).is_empty());
    client.receive_pipelined::<ApiVersionsRequest>(0, 1).expect("a response");
    brokers.produce("t", 0, &batch_of(["record"]));
    assert!(!receive_records(&mut client, 0).is_empty(), "the later fetch has waited");
}

/// A leader in the rack "far", which is also the coordinator, and its follower in "near", with one record.
fn leader_and_follower() -> (Server, Server) {
    let leader = Server::start(&[&EAGER[..], &["--broker-id", "1", "--rack", "far"]].concat());
    let coordinator = leader.addresses().coordinator.expect("a combined server").to_string();
    let follower = Server::start(
        &[&EAGER[..], &["--coordinator", &coordinator, "--broker-id", "2", "--rack", "near"]].concat(),
    );
    Client::connect(&leader).create("t", &[1, 2], &[("min.insync.replicas", "1")]);
    Brokers::new(&leader.bootstrap()).produce("t", 0, &batch_of(["record"]));
    (leader, follower)
}

/// A fetch from the rack "near", without a session.
fn fetch_from_near(client: &mut Client, leader_epoch: i32) -> PartitionData {
    let partition =
        FetchPartition::default().with_current_leader_epoch(leader_epoch).with_partition_max_bytes(1000);
    let topic = FetchTopic::default().with_topic(name("t")).with_partitions(vec![partition]);
    let request = FetchRequest::default().with_rack_id("near".into()).with_topics(vec![topic]);
    client.call(12, &request).responses.remove(0).partitions.remove(0)
}

#[test]
fn no_consumer_is_redirected_to_a_follower_that_has_just_stopped() {
    let (leader, follower) = leader_and_follower();
    let mut client = Client::connect(&leader);
    eventually("the follower is named", || fetch_from_near(&mut client, -1).preferred_read_replica.0 == 2);

    follower.pause();
    assert_eq!(fetch_from_near(&mut client, -1).preferred_read_replica.0, -1);
    follower.resume();
}

#[test]
fn a_follower_without_a_lease_redirects_only_to_the_leader_that_the_consumer_knows() {
    let (leader, follower) = leader_and_follower();
    let mut client = Client::connect(&follower);
    eventually("the follower serves", || fetch_from_near(&mut client, -1).error_code == 0);

    leader.pause();
    eventually("its lease ends", || fetch_from_near(&mut client, -1).error_code != 0);
    let without_epoch = fetch_from_near(&mut client, -1);
    let with_epoch = fetch_from_near(&mut client, without_epoch.current_leader.leader_epoch);
    leader.resume();

    let rejected = ErrorCode::NOT_LEADER_OR_FOLLOWER.raw();
    assert_eq!((without_epoch.error_code, without_epoch.preferred_read_replica.0), (rejected, -1));
    assert_eq!((with_epoch.error_code, with_epoch.preferred_read_replica.0), (rejected, 1));
}

#[test]
fn librdkafka_is_told_of_a_dead_follower_unless_it_consumes_in_a_rack() {
    let (leader, mut follower) = leader_and_follower();
    let software = ApiVersionsRequest::default()
        .with_client_software_name("librdkafka".into())
        .with_client_software_version("1".into());
    let [mut producer, mut consumer] = [(); 2].map(|()| Client::connect(&leader));
    producer.call(3, &software);
    consumer.call(3, &software);
    fetch_from_near(&mut consumer, -1);

    let topic = MetadataRequestTopic::default().with_name(Some(name("t")));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    follower.kill();
    eventually("the follower is omitted", || consumer.call(12, &request).brokers.len() == 1);
    eventually("it stays listed for others", || producer.call(12, &request).brokers.len() == 2);
}

#[test]
fn a_redirect_is_repeated_until_the_leader_serves_the_records_itself() {
    let (leader, follower) = leader_and_follower();
    let request = FetchRequest::default().with_rack_id("near".into());
    let mut consumer = Consumer::new(&leader, [("t".to_owned(), 0)].into(), request, 1000);
    for _ in 0..3 {
        eventually("the follower is named", || {
            consumer.fetch().responses.iter().any(|topic| topic.partitions[0].preferred_read_replica.0 == 2)
        });
    }
    drop(follower);
    eventually("the leader serves", || consumer.poll());
}

#[test]
fn a_session_goes_on_over_other_connections_until_it_is_closed_or_abandoned() {
    let server = Server::start(&STEADY);
    let [mut consumer, mut abandoned] =
        [(); 2].map(|()| Consumer::new(&server, [("t".to_owned(), 0)].into(), FetchRequest::default(), 1000));
    let is_gone = |request: &FetchRequest| {
        Client::connect(&server).call(12, request).error_code == ErrorCode::FETCH_SESSION_ID_NOT_FOUND.raw()
    };
    let id = consumer.fetch().session_id;
    for _ in 0..10 {
        consumer.client.hang_up();
        consumer.client = Client::connect(&server);
        assert_eq!(consumer.fetch().session_id, id);
    }
    consumer.client.call(12, &consumer.request.clone().with_session_epoch(-1));
    assert!(is_gone(&consumer.request));

    abandoned.fetch();
    drop(abandoned.client);
    eventually("the session ends", || {
        // A request that finds the session makes it linger again.
        std::thread::sleep(std::time::Duration::from_secs(4));
        is_gone(&abandoned.request)
    });
}
