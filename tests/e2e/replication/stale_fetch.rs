//! A follower sends its fetch offset once, and again only when that has changed. A stale fetch from a broken
//! connection can arrive after that.

use loggos_harness::cluster::Cluster;
use loggos_harness::eventually;
use loggos_harness::wire::{Client, name};
use loggos_protocol::kafka::messages::*;

use crate::support::produce_load::{Plan, ProduceLoad};

const TOPIC: &str = "quiet";
const RECORDS: usize = 100;

/// Makes a registration look like that of a version without tokens, whose fetches need no proof. Returns its
/// epoch.
fn downgrade(cluster: &Cluster, broker: i32) -> i64 {
    let coordinator = cluster.first.as_ref().and_then(|server| server.addresses().coordinator);
    let address = coordinator.expect("a combined server").to_string();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let client = zookeeper_client::Client::connect(&address).await.expect("a session");
        let path = format!("/brokers/ids/{broker}");
        let record =
            String::from_utf8(client.get_data(&path).await.expect("it is registered").0).expect("JSON");
        client
            .set_data(&path, record.replace("token_digest", "unknown").as_bytes(), None)
            .await
            .expect("a response")
            .czxid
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
}

#[test]
fn a_stale_fetch_does_not_keep_a_follower_out_of_the_isr() {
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
    assert_eq!(client.call(17, &stale_fetch(&known, follower, -1)).error_code, 31, "a client is no replica");
    let question = stale_fetch(&known, follower, downgrade(&cluster, follower));
    // It may send its real fetch offset again before the test checks.
    eventually("the leader believes what it hears", || {
        client.call(17, &question);
        cluster.in_sync(TOPIC) == Some(2)
    });
    eventually("the follower is in sync though nothing is written", || cluster.in_sync(TOPIC) == Some(3));
}
