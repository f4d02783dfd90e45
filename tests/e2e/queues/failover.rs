//! What a queue keeps when its leader is killed or moved, on our coordinator and on ZooKeeper.

use loggos_harness::share::{ACCEPT, Ack, REJECT, RELEASE, ack};
use loggos_harness::zookeeper::ZooKeeper;
use loggos_harness::{Server, combined, eventually, until};
use loggos_protocol::kafka::ErrorCode;
use tempfile::TempDir;

use super::fixture::{Queue, attempt, letter_header, values};
use crate::support::metadata_check::in_sync_at;

const SESSION: [&str; 2] = ["--session-timeout-ms", "4000"];

/// Leaves work of each kind unfinished on `bootstrap`, and checks it after `crash`, which gets the topics.
fn survives(bootstrap: &str, crash: impl FnOnce(&[&Queue])) {
    let queue = |name, configs: &[(&str, &str)]| Queue::on(bootstrap, name, 1, &[], configs);

    let partly = queue("partly-finished", &[]);
    partly.produce(0..10);
    let mut holder = partly.join();
    holder.acquire(8);
    holder.acknowledge(&[ack(0..=1, ACCEPT), ack(3..=3, RELEASE), ack(4..=4, REJECT), ack(6..=6, ACCEPT)]);

    // More holes than fit into a node without its base, and then a change on top of the base.
    let holes = queue("holes", &[("share.partition.max.record.locks", "4000")]);
    holes.produce(0..4000);
    let mut puncher = holes.join();
    puncher.acquire(4000);
    puncher
        .acknowledge(&(0..2000).map(|half| ack(2 * half + 1..=2 * half + 1, ACCEPT)).collect::<Vec<Ack>>());
    puncher.acknowledge(&[ack(2..=2, ACCEPT)]);

    let waiting = queue("backing-off", &[("loggos.share.retry.backoff.ms", "600000")]);
    waiting.produce(0..2);
    let mut retrier = waiting.join();
    retrier.acquire(1);
    retrier.acknowledge(&[ack(0..=0, RELEASE)]);

    let archiving = queue("archiving", &[("share.delivery.count.limit", "2")]);
    let target = archiving.add_dead_letter_topic(1, true);
    archiving.cli(&format!("topic delete {target}"));
    eventually("the target is gone", || archiving.brokers.topic(&target).is_none());
    archiving.produce(0..2);
    let mut rejecter = archiving.join();
    for kind in [RELEASE, REJECT] {
        rejecter.acquire(2);
        rejecter.acknowledge(&[ack(0..=0, RELEASE), ack(1..=1, kind)]);
    }

    crash(&[&partly, &holes, &waiting, &archiving]);

    // The attempt that held a lock is not counted.
    assert_eq!(holder.acquire(6), [(2, 1), (3, 2), (5, 1), (7, 1), (8, 1), (9, 1)]);
    assert_eq!(holder.poll(10).acquired, []);
    let open = (0..4000).step_by(2).filter(|offset| *offset != 2);
    assert!(puncher.acquire(1999) == attempt(open, 1));
    assert_eq!((puncher.poll(10).acquired, holes.progress()), (vec![], (0, 1999)));
    assert_eq!(retrier.fetch(10).deliveries(), [(1, 1)]);

    assert_eq!(rejecter.poll(10).acquired, []);
    archiving.add_dead_letter_topic(1, true);
    archiving.wait_until_finished(2);
    let letters = archiving.brokers.read(&target, 0);
    assert_eq!(values(&letters), ["0", "1"]);
    assert!(letter_header(&letters[0], "message").contains("count"), "{letters:?}");
    assert!(letter_header(&letters[1], "message").contains("reject"), "{letters:?}");
}

pub fn leader(servers: &[Server], queue: &Queue) -> usize {
    until("a leader is up", || {
        let leader = queue.brokers.topic(&queue.name)?.leaders[0]?;
        servers.iter().position(|server| server.is_started() && server.addresses().kafka == leader)
    })
}

pub fn bootstrap(servers: &[Server]) -> String {
    servers.iter().map(Server::bootstrap).collect::<Vec<_>>().join(",")
}

#[test]
fn a_new_leader_resumes_exactly_the_unfinished_records() {
    let dir = TempDir::with_prefix("loggos-queues-").expect("a temporary directory");
    let mut servers = combined::cluster(&dir, &SESSION);
    survives(&bootstrap(&servers), |queues| {
        let mut victims: Vec<usize> = queues.iter().map(|queue| leader(&servers, queue)).collect();
        victims.sort_unstable();
        victims.dedup();
        for victim in victims {
            let is_in_sync = |queue: &&Queue| in_sync_at(&servers[victim], &queue.name) == Some(3);
            eventually("all replicas are in sync", || queues.iter().all(is_in_sync));
            servers[victim].kill();
            queues.iter().for_each(|queue| assert_ne!(leader(&servers, queue), victim));
            servers[victim].restart();
        }
    });
}

mod with_peers {
    use super::*;

    #[test]
    fn a_broker_on_zookeeper_resumes_them_after_a_restart() {
        let Some(zookeeper) = ZooKeeper::start() else { return };
        let ensemble = format!("{}/queues", zookeeper.address);
        let mut server = Server::start(&[&["--coordinator", &ensemble], &SESSION[..]].concat());
        survives(&server.bootstrap(), |_| {
            server.kill();
            server.restart();
        });
    }
}

#[test]
fn a_replaced_leader_confirms_nothing() {
    let dir = TempDir::with_prefix("loggos-queues-").expect("a temporary directory");
    let servers = combined::cluster(&dir, &["--session-timeout-ms", "2000"]);
    let queue = Queue::on(&bootstrap(&servers), "replaced", 1, &[], &[]);
    queue.produce(0..4);
    let (mut stale, mut fresh) = (queue.join(), queue.join());
    stale.acquire(4);
    let old = leader(&servers, &queue);
    servers[old].pause();
    let others: Vec<String> = (0..3).filter(|at| *at != old).map(|at| servers[at].bootstrap()).collect();
    let others = loggos_harness::brokers::Brokers::new(&others.join(","));
    eventually("another broker leads", || {
        let leader = others.topic(&queue.name).and_then(|topic| topic.leaders[0]);
        leader.is_some_and(|leader| leader != servers[old].addresses().kafka)
    });
    fresh.membership.brokers = others;
    fresh.reconnect();
    assert_eq!(fresh.acquire(4), attempt(0..4, 1));
    fresh.acknowledge(&[ack(0..=1, ACCEPT), ack(2..=3, RELEASE)]);
    stale.session.client.send(2, &stale.acknowledge_request(&[ack(0..=3, ACCEPT)])).expect("it is sent");
    servers[old].resume();
    // The broker may also close the connection.
    if let Ok(response) =
        stale.session.client.receive::<loggos_protocol::kafka::messages::ShareAcknowledgeRequest>(2)
    {
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let mut codes = partitions.map(|partition| partition.error_code).chain([response.error_code]);
        assert!(codes.any(|code| ErrorCode::new(code).retriable()), "{response:?}");
    }
    assert_eq!((queue.progress(), fresh.acquire(2)), ((2, 2), attempt(2..4, 2)));
}
