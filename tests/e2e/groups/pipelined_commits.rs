//! Offset commits that a client sends without waiting for the responses, as `commitAsync` does.

use loggos_harness::wire::{Client, text};
use loggos_harness::{STEADY, Server, loggos_ok};
use loggos_protocol::kafka::messages::*;

use super::error_codes::{code, commit_of, committed, group, member};

/// A consumer that isn't a member.
const STANDALONE: (&str, i32) = ("", -1);

fn start() -> (Server, Client) {
    let server = Server::start(&STEADY);
    loggos_ok(&["topic", "create", "t", "--bootstrap", &server.bootstrap()]);
    let client = Client::connect(&server);
    (server, client)
}

fn send(client: &mut Client, who: (&str, i32), offset: i64) {
    client.send(9, &commit_of("g", who, (offset, ""), "t")).expect("sent");
}

fn receive(client: &mut Client, later: i32) -> i16 {
    code(&client.receive_pipelined::<OffsetCommitRequest>(9, later).expect("a response"))
}

#[test]
fn commits_keep_their_order_among_all_requests_of_a_connection() {
    let (_server, mut client) = start();
    let (id, generation) = member(&mut client, "g");
    let who = (id.as_str(), generation);
    // A rewind is held back for a moment, and so is all that follows it.
    for offset in [10, 5, 20] {
        send(&mut client, who, offset);
    }
    let leave = LeaveGroupRequest::default().with_group_id(group("g")).with_member_id(text(&id));
    client.send(2, &leave).expect("sent");
    send(&mut client, who, 30);
    assert_eq!([4, 3, 2].map(|later| receive(&mut client, later)), [0; 3]);
    assert_eq!(client.receive_pipelined::<LeaveGroupRequest>(2, 1).expect("a response").error_code, 0);
    assert_eq!(receive(&mut client, 0), 25, "the member has left");
    assert_eq!(committed(&mut client, "g"), 20);
}

#[test]
fn the_last_offset_counts_if_a_commit_names_a_partition_twice() {
    let (_server, mut client) = start();
    let mut commit = commit_of("g", STANDALONE, (7, ""), "t");
    let partitions = &mut commit.topics[0].partitions;
    partitions.push(partitions[0].clone().with_committed_offset(3));

    assert_eq!(code(&client.call(9, &commit)), 0);
    assert_eq!(committed(&mut client, "g"), 3);
}

#[test]
fn an_offset_fetch_completes_while_commits_are_always_in_flight() {
    const IN_FLIGHT: i32 = 50;
    let (server, mut client) = start();
    let mut next = 0..;
    next.by_ref().take(IN_FLIGHT as usize).for_each(|offset| send(&mut client, STANDALONE, offset));
    let mut advance = || {
        send(&mut client, STANDALONE, next.next().expect("unbounded"));
        assert_eq!(receive(&mut client, IN_FLIGHT), 0);
    };
    (0..=100).for_each(|_| advance());
    let mut other = Client::connect(&server);
    let fetch = std::thread::spawn(move || committed(&mut other, "g"));
    while !fetch.is_finished() {
        advance();
    }
    assert!(fetch.join().expect("an offset") >= 100);
}

#[test]
fn more_abandoned_commits_than_a_connection_queues_rewind_no_group() {
    let (server, mut client) = start();
    send(&mut client, STANDALONE, 1000);
    assert_eq!(receive(&mut client, 0), 0);
    let mut abandoned = Client::connect(&server);
    (0..100).for_each(|offset| send(&mut abandoned, STANDALONE, offset));
    abandoned.hang_up();
    (0..100).rev().for_each(|later| assert_eq!(receive(&mut abandoned, later), 7, "REQUEST_TIMED_OUT"));
    assert_eq!(committed(&mut client, "g"), 1000);
}
