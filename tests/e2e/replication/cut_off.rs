//! A broker with neither a lease nor followers, which can't tell whether it is the last survivor.

use loggos_harness::cluster::Cluster;
use loggos_harness::wire::Client;
use loggos_harness::{eventually, loggos_ok};
use loggos_protocol::kafka::messages::MetadataRequest;

use crate::support::requests::{create_on, list_offset, written};

const TOPIC: &str = "alone";
const LATEST: i64 = -1;

#[test]
fn a_last_survivor_sends_clients_away_in_turns_and_is_read_but_gives_no_latest_offset() {
    // A session that a busy machine keeps, and whose lease ends soon.
    let mut cluster = Cluster::combined(&["--session-timeout-ms", "3000"]);
    let first = cluster.first.as_mut().expect("the coordinator's own");
    let metadata = MetadataRequest::default().with_topics(None);
    eventually("all brokers are known", || Client::connect(first).call(9, &metadata).brokers.len() == 3);
    create_on(first, TOPIC, &[11, 12], "2");
    written(&mut Client::connect(&cluster.brokers[0]), TOPIC, -1);
    first.kill();
    cluster.brokers[1].kill();

    let survivor = &cluster.brokers[0];
    let leader = |client: &mut Client| {
        let response = client.try_call(9, &metadata).ok()?;
        let topic = response.topics.iter().find(|topic| !topic.is_internal)?;
        Some(topic.partitions[0].leader_id.0)
    };
    eventually("it names no leader, and then closes the connection", || {
        let mut client = Client::connect(survivor);
        leader(&mut client) == Some(-1) && leader(&mut client).is_none()
    });
    eventually("it leads in the next turn", || leader(&mut Client::connect(survivor)) == Some(11));
    assert_eq!(list_offset(survivor, TOPIC, LATEST), None);

    let bootstrap = survivor.bootstrap();
    let read = loggos_ok(&["consume", TOPIC, "--from", "beginning", "--max", "1", "--bootstrap", &bootstrap]);
    assert_eq!(read.lines().count(), 1);
}
