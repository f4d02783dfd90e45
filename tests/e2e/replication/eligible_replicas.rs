//! Eligible leader replicas (KIP-966): below `min.insync.replicas` the high watermark does not advance, and
//! the replicas that left the ISR last can lead.

use loggos_harness::cluster::brokers;
use loggos_harness::wire::Client;
use loggos_harness::{Coordinator, Server, eventually};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::DescribeTopicPartitionsRequest;

use crate::support::requests::{code, create_on, end, write, written};

const TOPIC: &str = "eligible";

/// The leader, the ISR and the eligible replicas.
fn state(server: &Server) -> (i32, Vec<i32>, Vec<i32>) {
    let response = Client::connect(server).call(0, &DescribeTopicPartitionsRequest::default());
    let topic = response.topics.iter().find(|topic| !topic.is_internal);
    let Some(partition) = topic.and_then(|topic| topic.partitions.first()) else {
        return Default::default();
    };
    let eligible = partition.eligible_leader_replicas.iter().flatten().map(|broker| broker.0).collect();
    (partition.leader_id.0, partition.isr_nodes.iter().map(|broker| broker.0).collect(), eligible)
}

#[test]
fn the_last_follower_to_leave_leads_with_every_committed_record() {
    let coordinator = Coordinator::start();
    let mut brokers = brokers(&coordinator.address(), 3, &["--session-timeout-ms", "2000"]);
    eventually("all brokers are known", || {
        let request = loggos_protocol::kafka::messages::MetadataRequest::default();
        Client::connect(&brokers[0]).call(12, &request).brokers.len() == 3
    });
    create_on(&brokers[0], TOPIC, &[11, 12, 13], "2");
    written(&mut Client::connect(&brokers[0]), TOPIC, -1);
    brokers[2].kill();
    eventually("two are in sync", || state(&brokers[0]) == (11, vec![11, 12], vec![]));
    written(&mut Client::connect(&brokers[0]), TOPIC, -1);
    brokers[1].kill();
    eventually("one is eligible", || state(&brokers[0]) == (11, vec![11], vec![12]));

    written(&mut Client::connect(&brokers[0]), TOPIC, 1);
    eventually("acks=all is rejected", || {
        code(&Client::connect(&brokers[0]).call(9, &write(TOPIC, -1))) == ErrorCode::NOT_ENOUGH_REPLICAS
    });
    eventually("only the committed records are visible", || end(&brokers[0], TOPIC) == 2);
    brokers[0].kill();
    brokers[0].restart();
    eventually("also after a restart", || end(&brokers[0], TOPIC) == 2);

    brokers[0].kill();
    brokers[2].restart();
    eventually("a replica that lacks a record does not lead", || {
        state(&brokers[2]) == (-1, vec![], vec![12, 11])
    });
    brokers[1].restart();
    eventually("the eligible one does", || state(&brokers[1]) == (12, vec![12, 13], vec![]));
    eventually("it has the committed records", || end(&brokers[1], TOPIC) == 2);
}
