//! Transactions through restarts and changes of leader.

use loggos_harness::wire::Client;
use loggos_harness::{STEADY, Server, eventually};
use loggos_protocol::kafka::ErrorCode;

use super::producer::*;
use crate::support::requests::end;

#[test]
fn open_and_aborted_transactions_survive_a_kill_and_a_stop() {
    let mut server = server_with_topic();
    mixed_history(&server);
    Producer::new(&server, "p").send("open");
    server.kill();
    server.restart();
    await_stable_offset(&server, 14);
    server.stop();
    server.restart();
    await_stable_offset(&server, 14);
    Producer::new(&server, "p");
    await_stable_offset(&server, 16);
    assert_eq!(read_committed(&server, TOPIC), COMMITTED);
}

#[test]
fn a_follower_takes_over_open_and_aborted_transactions() {
    let (follower, mut leader) = Server::pair(&STEADY);
    Client::connect(&leader).create(TOPIC, &[2, 1], &[("min.insync.replicas", "1")]);
    mixed_history(&leader);
    let mut producer = Producer::new(&leader, "p");
    producer.send("open").leader = Client::connect(&follower);
    assert_eq!(producer.mark(1, producer.epoch, 1), ErrorCode::NOT_LEADER_OR_FOLLOWER);
    leader.stop();
    await_stable_offset(&follower, 14);
    producer.send("still open");
    Producer::new(&follower, "p");
    await_stable_offset(&follower, 17);
    assert_eq!(read_committed(&follower, TOPIC), COMMITTED);
}

#[test]
fn a_marker_counts_once_it_is_replicated() {
    let (leader, follower) = Server::pair(&STEADY);
    Client::connect(&leader).create(TOPIC, &[1, 2], &[]);
    let mut producer = Producer::new(&leader, "p");
    producer.send("open");
    follower.pause();
    for _ in 0..2 {
        assert_eq!(producer.mark(1, producer.epoch, 1), ErrorCode::REQUEST_TIMED_OUT);
    }
    assert_eq!(committed_offset(&leader, -1), 0);
    follower.resume();
    assert_eq!(retried(|| producer.mark(1, producer.epoch, 1)), ErrorCode::NONE);
    assert_eq!(committed_offset(&leader, -1), 2);
}

#[test]
fn a_transaction_whose_marker_an_unclean_election_lost_ends_by_itself() {
    let settings = [&STEADY[..], &["--set", "transaction.max.timeout.ms=3000"]].concat();
    let (first, mut leader) = Server::pair(&settings);
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let mut stale =
        Server::start(&[&settings[..], &["--broker-id", "3", "--coordinator", &coordinator]].concat());
    let configs = [("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")];
    Client::connect(&leader).create(TOPIC, &[2, 3], &configs);
    Producer::with_timeout(&leader, "p", 3000).send("aborted");
    stale.stop();
    Producer::with_timeout(&leader, "p", 3000);
    await_stable_offset(&leader, 2);
    leader.stop();
    stale.restart();
    eventually("the stale replica leads", || end(&stale, TOPIC) > 0);
    // On a very slow machine the transaction timed out while the replica was still in sync.
    if end(&stale, TOPIC) == 1 {
        stale.logs(&["ended an orphaned transaction"]);
    }
    await_stable_offset(&stale, 2);
    assert!(read_committed(&stale, TOPIC).is_empty());
}
