//! Followers that keep their sessions and make no progress delay `acks=1`, and never move their leader.

use loggos_harness::cluster::{Cluster, brokers};
use loggos_harness::wire::Client;
use loggos_harness::{Server, eventually, http_get};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::MetadataRequest;

use crate::support::doctor::{Doctor, Kind};
use crate::support::requests::{code, create_on, write, written};

const TOPIC: &str = "watched";

/// A cluster whose topic is on these brokers, needs two for `acks=all`, and has one committed record.
fn start(replicas: &[i32], setting: &str) -> Cluster {
    let settings = ["--session-timeout-ms", "3000", "--set", setting];
    let combined = Server::start(&settings);
    let coordinator = combined.addresses().coordinator.expect("a combined server").to_string();
    let cluster =
        Cluster { first: Some(combined), brokers: brokers(&coordinator, replicas.len(), &settings) };
    eventually("all brokers are known", || {
        let metadata = Client::connect(first(&cluster)).call(9, &MetadataRequest::default());
        metadata.brokers.len() == 1 + replicas.len()
    });

    create_on(first(&cluster), TOPIC, replicas, "2");
    written(&mut Client::connect(&cluster.brokers[0]), TOPIC, -1);
    cluster
}

fn first(cluster: &Cluster) -> &Server {
    cluster.first.as_ref().expect("the coordinator's own")
}

/// The leader's session sets the time after which a follower is silent. The follower's has to outlast that.
fn lengthen_session_of_12(cluster: &mut Cluster) {
    let coordinator = first(cluster).addresses().coordinator.expect("a combined server").to_string();
    let follower = &mut cluster.brokers[1];
    follower.stop();
    follower.restart_with(&[
        "--coordinator",
        &coordinator,
        "--broker-id",
        "12",
        "--session-timeout-ms",
        "40000",
    ]);
    eventually("both are in sync", || cluster.in_sync(TOPIC) == Some(2));
}

#[test]
fn a_leader_may_not_stop_while_its_silent_follower_lacks_an_acknowledged_record() {
    let mut cluster = start(&[11, 12], "replica.lag.time.max.ms=40000");
    lengthen_session_of_12(&mut cluster);
    let can_stop = || http_get(cluster.brokers[0].addresses().http, "/readyz/can-stop?accept-outage=true");
    eventually("the stop costs only an outage", || can_stop().0 == 200);

    cluster.brokers[1].pause();
    written(&mut Client::connect(&cluster.brokers[0]), TOPIC, 1);
    eventually("the stop would lose the record", || {
        let (status, reason) = can_stop();
        status == 503 && reason.contains("would lose acknowledged records") && reason.contains("watched-0")
    });

    cluster.brokers[1].resume();
    eventually("the follower has the record", || can_stop().0 == 200);
}

#[test]
fn acks_one_waits_for_a_silent_follower_and_succeeds_when_that_leaves_the_isr() {
    // With two replicas, no election could take the partition away, and `acks=1` would not wait.
    let mut cluster = start(&[11, 12, 13], "replica.lag.time.max.ms=15000");
    cluster.brokers[2].stop();
    eventually("the third replica has left the ISR", || cluster.in_sync(TOPIC) == Some(2));

    lengthen_session_of_12(&mut cluster);
    cluster.brokers[1].pause();
    let mut producer = Client::connect(&cluster.brokers[0]);
    eventually("acks=1 waits", || {
        code(&producer.call(9, &write(TOPIC, 1).with_timeout_ms(1000))) == ErrorCode::REQUEST_TIMED_OUT
    });

    let response = producer.call(9, &write(TOPIC, 1).with_timeout_ms(60_000));
    assert_eq!(code(&response), ErrorCode::NONE, "although too few are in sync for acks=all");
    eventually("the leader is alone", || cluster.rows(TOPIC)[0][4] == "11");
    cluster.brokers[1].kill();
}

#[test]
fn doctor_reports_what_a_restarted_leader_had_acknowledged_alone() {
    let mut cluster = start(&[11, 12], "loggos.checkpoint.interval.ms=3600000");
    cluster.brokers[1].kill();
    eventually("the follower is only eligible", || cluster.rows(TOPIC)[0][4] == "11");

    written(&mut Client::connect(&cluster.brokers[0]), TOPIC, 1);
    let checkpoint = cluster.brokers[0].data_dir().join("broker/checkpoint");
    eventually("a checkpoint knows of it", || {
        std::fs::read(&checkpoint)
            .is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains("acks_one_epoch"))
    });
    cluster.brokers[0].kill();
    cluster.brokers[1].restart();
    let mut producer = Client::connect(&cluster.brokers[1]);
    eventually("the follower leads", || code(&producer.call(9, &write(TOPIC, 1))) == ErrorCode::NONE);
    cluster.brokers[0].restart();

    let truncated = Doctor::of(first(&cluster)).finds(Kind::StrayTruncated);
    assert!(truncated.finding.contains("aside/watched-0/1-2-"), "{}", truncated.finding);
}
