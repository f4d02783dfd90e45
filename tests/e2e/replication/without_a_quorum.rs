//! While the coordinator is down, `acks=all` goes on as long as the ISR follows its leader, and committed
//! records stay readable.

use loggos_harness::cluster::{Cluster, brokers};
use loggos_harness::wire::Client;
use loggos_harness::{Coordinator, eventually, loggos};
use loggos_protocol::kafka::ErrorCode;

use crate::support::requests::{code, create_on, end, write, written};

const TOPIC: &str = "flowing";

#[test]
fn records_flow_without_a_coordinator_and_stay_readable_without_a_follower() {
    let mut coordinator = Coordinator::start();
    let brokers = brokers(&coordinator.address(), 3, &["--session-timeout-ms", "2000"]);
    let mut cluster = Cluster { first: None, brokers };
    eventually("all brokers are known", || {
        let request = loggos_protocol::kafka::messages::MetadataRequest::default();
        Client::connect(&cluster.brokers[0]).call(12, &request).brokers.len() == 3
    });
    create_on(&cluster.brokers[0], TOPIC, &[11, 12, 13], "2");
    let mut leader = Client::connect(&cluster.brokers[0]);
    written(&mut leader, TOPIC, -1);
    coordinator.kill();
    // Longer than any lease, and than the client library keeps its session.
    std::thread::sleep(std::time::Duration::from_secs(4));
    written(&mut leader, TOPIC, -1);
    written(&mut leader, TOPIC, 1);
    eventually("both are committed", || end(&cluster.brokers[0], TOPIC) == 3);

    cluster.brokers[2].kill();
    eventually("writes are rejected", || {
        let request = write(TOPIC, 1).with_timeout_ms(100);
        let code = code(&leader.call(9, &request));
        assert_ne!(code, ErrorCode::NONE, "a successor could lack this record");
        code == ErrorCode::NOT_LEADER_OR_FOLLOWER
    });
    let bootstrap = cluster.brokers[0].bootstrap();
    // A successor may have more records, so the leader gives no latest offset at which to stop.
    eventually("the committed records are read", || {
        let read =
            loggos(&["consume", TOPIC, "--from", "beginning", "--max", "3", "--bootstrap", &bootstrap]);
        read.status.success() && String::from_utf8_lossy(&read.stdout).lines().count() == 3
    });

    coordinator.restart();
    cluster.brokers[2].restart();
    eventually("all are in sync", || cluster.in_sync(TOPIC) == Some(3));
    eventually("writes resume", || {
        let mut leaders = cluster.brokers.iter().map(Client::connect);
        leaders.any(|mut client| code(&client.call(9, &write(TOPIC, -1))) == ErrorCode::NONE)
    });
}
