//! A follower sends its fetch offset once, and again only when that has changed. A stale fetch from a broken
//! connection can arrive after that.

use loggos_harness::cluster::Cluster;
use loggos_harness::eventually;
use loggos_harness::wire::{Client, name};
use loggos_protocol::kafka::messages::*;

use crate::support::produce_load::{Plan, ProduceLoad};

const TOPIC: &str = "quiet";
const RECORDS: usize = 100;

/// Makes a registration look like that of a version without tokens, whose fetches need no proof. Gives its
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
            .expect("an answer")
            .czxid
    })
}

/// The fetch that `follower` sent when it had one record of the partition.
fn late_question(known: &MetadataResponse, follower: i32, life: i64) -> FetchRequest {
    let partition = fetch_request::FetchPartition::default()
        .with_current_leader_epoch(-1)
        .with_fetch_offset(1)
        .with_partition_max_bytes(1);
    let topic = fetch_request::FetchTopic::default()
        .with_topic_id(known.topics[0].topic_id)
        .with_partitions(vec![partition]);
    let asker =
        fetch_request::ReplicaState::default().with_replica_id(BrokerId(follower)).with_replica_epoch(life);
    FetchRequest::default()
        .with_replica_state(asker)
        .with_session_epoch(-1)
        .with_max_bytes(1)
        .with_topics(vec![topic])
}

#[test]
fn a_follower_is_in_sync_again_whatever_arrives_late_of_it() {
    let cluster = Cluster::combined(&["--set", "replica.lag.time.max.ms=1000"]);
    cluster.create(TOPIC, 1);
    let storm = ProduceLoad::start(Plan::on(&cluster, TOPIC, 1));
    storm.wait_for(RECORDS);
    storm.end();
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
    let asked = metadata_request::MetadataRequestTopic::default().with_name(Some(name(TOPIC)));
    let known = client.call(12, &MetadataRequest::default().with_topics(Some(vec![asked])));
    assert_eq!(
        client.call(17, &late_question(&known, follower, -1)).error_code,
        31,
        "a client is no replica"
    );
    let question = late_question(&known, follower, downgrade(&cluster, follower));
    // It may send its real fetch offset again before the test checks.
    eventually("the leader believes what it hears", || {
        client.call(17, &question);
        cluster.in_sync(TOPIC) == Some(2)
    });
    eventually("the follower is in sync though nothing is written", || cluster.in_sync(TOPIC) == Some(3));
}
