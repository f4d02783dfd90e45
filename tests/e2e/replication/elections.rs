//! Elections that an administrator requests, and produce requests with too few replicas in sync: Kafka's
//! error codes, and what becomes of the records.

use loggos_harness::cluster::{Cluster, segments};
use loggos_harness::wire::{Client, name};
use loggos_harness::{Server, eventually};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

use crate::support::requests::{code, create_on, end, write, written};

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

fn elect(server: &Server, topic: &str, kind: i8) -> ErrorCode {
    let requested =
        elect_leaders_request::TopicPartitions::default().with_topic(name(topic)).with_partitions(vec![0]);
    let request = ElectLeadersRequest::default()
        .with_election_type(kind)
        .with_topic_partitions(Some(vec![requested]))
        .with_timeout_ms(30_000);
    let response = Client::connect(server).call(2, &request);
    assert_eq!(response.error_code, 0, "{response:?}");
    ErrorCode::new(response.replica_election_results[0].partition_result[0].error_code)
}

/// The leader and the ISR in the first broker's metadata.
fn state(cluster: &Cluster, topic: &str) -> (String, String) {
    let row = cluster.rows(topic).swap_remove(0);
    let mut isr: Vec<&str> = row[4].split(',').collect();
    isr.sort_unstable();
    (row[1].clone(), isr.join(","))
}

fn is(cluster: &Cluster, topic: &str, leader: &str, isr: &str) -> bool {
    state(cluster, topic) == (leader.to_owned(), isr.to_owned())
}

#[test]
fn an_unclean_election_loses_what_only_the_dead_had_and_nothing_else() {
    let mut cluster = Cluster::combined(&[]);
    create_on(cluster_first(&cluster), "unclean", &[11, 12], "1");
    eventually("both are in sync", || is(&cluster, "unclean", "11", "11,12"));
    for kind in [UNCLEAN, PREFERRED] {
        assert_eq!(elect(cluster_first(&cluster), "unclean", kind), ErrorCode::ELECTION_NOT_NEEDED);
    }
    let mut producer = Client::connect(&cluster.brokers[0]);
    for _ in 0..5 {
        written(&mut producer, "unclean", -1);
    }
    cluster.brokers[1].kill();
    eventually("one is left in sync", || is(&cluster, "unclean", "11", "11"));
    for _ in 0..3 {
        written(&mut producer, "unclean", -1);
    }
    eventually("eight are there", || end(&cluster.brokers[0], "unclean") == 8);
    cluster.brokers[0].kill();
    eventually("nobody leads", || is(&cluster, "unclean", "none", "11"));
    assert_eq!(elect(cluster_first(&cluster), "unclean", UNCLEAN), ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE);
    cluster.brokers[1].restart();
    eventually("it is there", || {
        elect(cluster_first(&cluster), "unclean", PREFERRED) == ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE
            && cluster.rows("unclean")[0][1] == "none"
    });
    let rejected = Client::connect(&cluster.brokers[1]).call(9, &write("unclean", -1));
    assert_eq!(
        code(&rejected),
        ErrorCode::NOT_LEADER_OR_FOLLOWER,
        "it has not all, and doesn't lead by itself"
    );
    eventually("it is elected", || match elect(cluster_first(&cluster), "unclean", UNCLEAN) {
        ErrorCode::NONE => true,
        // Not every broker knows yet that it is back.
        ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE => false,
        other => panic!("{other:?}"),
    });
    eventually("it leads", || is(&cluster, "unclean", "12", "12"));
    eventually("five are left", || end(&cluster.brokers[1], "unclean") == 5);
    let mut producer = Client::connect(&cluster.brokers[1]);
    written(&mut producer, "unclean", -1);
    // The replica with more records truncates them.
    cluster.brokers[0].restart();
    eventually("both are in sync", || {
        is(&cluster, "unclean", "12", "11,12") || is(&cluster, "unclean", "11", "11,12")
    });
    eventually("both have the same segments", || {
        let [a, b] = [0, 1].map(|at| segments(&cluster.brokers[at], "unclean"));
        !a.is_empty() && a.iter().map(|(_, bytes)| bytes).eq(b.iter().map(|(_, bytes)| bytes))
    });
    eventually("the preferred replica leads", || {
        let code = elect(cluster_first(&cluster), "unclean", PREFERRED);
        matches!(code, ErrorCode::NONE | ErrorCode::ELECTION_NOT_NEEDED)
            && is(&cluster, "unclean", "11", "11,12")
    });
    eventually("six are there", || end(&cluster.brokers[0], "unclean") == 6);
}

fn cluster_first(cluster: &Cluster) -> &Server {
    cluster.first.as_ref().expect("the coordinator's own")
}

#[test]
fn a_producer_gets_not_enough_replicas_before_the_append_and_after_it() {
    let mut cluster = Cluster::combined(&[]);
    create_on(cluster_first(&cluster), "few", &[11, 12], "2");
    eventually("both are in sync", || is(&cluster, "few", "11", "11,12"));
    let mut producer = Client::connect(&cluster.brokers[0]);
    written(&mut producer, "few", -1);
    // It is appended with two replicas in sync, and one is lost before it has the record. On a busy machine
    // the ISR may shrink before the record arrives.
    let late = (0..20).find_map(|_| {
        cluster.brokers[1].pause();
        let late = code(&producer.call(9, &write("few", -1)));
        if late != ErrorCode::NOT_ENOUGH_REPLICAS {
            return Some(late);
        }
        cluster.brokers[1].resume();
        eventually("both are in sync", || is(&cluster, "few", "11", "11,12"));
        None
    });
    assert_eq!(late, Some(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND));
    eventually("one is left in sync", || is(&cluster, "few", "11", "11"));
    // Not appended at all.
    assert_eq!(code(&producer.call(9, &write("few", -1))), ErrorCode::NOT_ENOUGH_REPLICAS);
    // A producer with `acks=1` is served, but nothing is committed without the follower.
    written(&mut producer, "few", 1);
    eventually("the high watermark is paused", || end(&cluster.brokers[0], "few") == 1);
    cluster.brokers[1].resume();
    eventually("both are in sync", || is(&cluster, "few", "11", "11,12"));
    eventually("both appended records are committed", || end(&cluster.brokers[0], "few") == 3);
    written(&mut producer, "few", -1);
    cluster.brokers[1].kill();
}
