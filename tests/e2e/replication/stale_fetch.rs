//! A follower sends its fetch offset once, and again only when that has changed. A stale fetch from a broken
//! connection can arrive after that.

use base64::prelude::{BASE64_STANDARD, Engine};
use loggos_client::connection::Connection;
use loggos_client::{Sasl, Security};
use loggos_harness::cluster::Cluster;
use loggos_harness::wire::{Client, name};
use loggos_harness::{DEADLINE, Server, eventually, until};
use loggos_protocol::kafka::messages::*;
use loggos_protocol::kafka::{ErrorCode, PrivateTag};
use loggos_trust::sasl::scram::Hash;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::support::produce_load::{Plan, ProduceLoad};

const TOPIC: &str = "quiet";
const RECORDS: usize = 100;

/// Replaces or removes the token's digest in a broker's registration, and returns the broker's epoch.
fn set_token(runtime: &Runtime, cluster: &Cluster, broker: i32, token: Option<&str>) -> i64 {
    let coordinator = cluster.first.as_ref().and_then(|server| server.addresses().coordinator);
    let address = coordinator.expect("a combined server").to_string();
    runtime.block_on(async {
        let client = zookeeper_client::Client::connect(&address).await.expect("a session");
        let path = format!("/brokers/ids/{broker}");
        let (data, stat) = client.get_data(&path).await.expect("it is registered");

        let mut record: Value = serde_json::from_slice(&data).expect("JSON");
        record["token_digest"] =
            token.map(|token| BASE64_STANDARD.encode(Hash::Sha256.digest(token.as_bytes()))).into();
        client.set_data(&path, record.to_string().as_bytes(), None).await.expect("a response");
        stat.czxid
    })
}

/// Logs in as a broker, once the server's view has a registration with this token.
fn log_in(runtime: &Runtime, server: &Server, token: &str) -> Connection {
    let security = Security::default().with_sasl(Sasl::plain("loggos:broker", token));
    until("the token is accepted", || {
        let deadline = tokio::time::Instant::now() + DEADLINE;
        runtime
            .block_on(Connection::open_with_security(&server.bootstrap(), "broker-0", &security, deadline))
            .ok()
    })
}

/// The fetch that `follower` sent when it had one record of the partition.
fn stale_fetch(known: &MetadataResponse, follower: i32, broker_epoch: i64) -> FetchRequest {
    let partition = fetch_request::FetchPartition::default()
        .with_current_leader_epoch(-1)
        .with_fetch_offset(1)
        .with_partition_max_bytes(1);
    let topic = fetch_request::FetchTopic::default()
        .with_topic_id(known.topics[0].topic_id)
        .with_partitions(vec![partition]);
    let replica_state = fetch_request::ReplicaState::default()
        .with_replica_id(BrokerId(follower))
        .with_replica_epoch(broker_epoch);
    FetchRequest::default()
        .with_replica_state(replica_state)
        .with_session_epoch(-1)
        .with_max_bytes(1)
        .with_topics(vec![topic])
        // The header of a connection's first request: no response received, and no flags.
        .with_unknown_tagged_field(PrivateTag::Pipelining as i32, vec![0; 9].into())
}

#[test]
fn a_stale_fetch_needs_a_brokers_login_and_does_not_keep_a_follower_out_of_the_isr() {
    let cluster = Cluster::combined(&["--set", "replica.lag.time.max.ms=1000"]);
    cluster.create(TOPIC, 1);
    let load = ProduceLoad::start(Plan::on(&cluster, TOPIC, 1));
    load.wait_for(RECORDS);
    load.end();
    eventually("everybody has everything", || cluster.in_sync(TOPIC) == Some(3));
    let row = cluster.rows(TOPIC).remove(0);
    let leader = match row[1].as_str() {
        "11" => &cluster.brokers[0],
        "12" => &cluster.brokers[1],
        _ => cluster.first.as_ref().expect("it's there"),
    };
    let mut client = Client::connect(leader);
    let follower = row[3].split(',').find(|replica| *replica != row[1]).expect("another replica");
    let follower = follower.parse().expect("a number");
    let requested = metadata_request::MetadataRequestTopic::default().with_name(Some(name(TOPIC)));
    let known = client.call(12, &MetadataRequest::default().with_topics(Some(vec![requested])));

    // The leader fetches from nobody, so the test can take its token's place.
    let runtime = Runtime::new().expect("a runtime");
    let leader_id = row[1].parse().expect("a number");
    let epoch = set_token(&runtime, &cluster, follower, None);
    set_token(&runtime, &cluster, leader_id, Some("token"));
    let broker = log_in(&runtime, leader, "token");
    let send = |request: &FetchRequest| {
        let response = runtime.block_on(broker.call_at(request, 17, DEADLINE)).expect("a response");
        ErrorCode::new(response.error_code)
    };

    // The view that has the token also has the follower's registration without one, which admits nobody.
    let stale = stale_fetch(&known, follower, epoch);
    let without_header = stale.clone().with_unknown_tagged_fields(Default::default());
    for request in [&stale, &without_header] {
        assert_eq!(
            ErrorCode::new(client.call(17, request).error_code),
            ErrorCode::CLUSTER_AUTHORIZATION_FAILED
        );
    }
    assert_eq!(send(&without_header), ErrorCode::INVALID_REQUEST);

    // It may send its real fetch offset again before the test checks.
    eventually("the leader believes what it hears", || {
        assert_eq!(send(&stale), ErrorCode::NONE);
        cluster.in_sync(TOPIC) == Some(2)
    });
    eventually("the follower is in sync though nothing is written", || cluster.in_sync(TOPIC) == Some(3));
}
