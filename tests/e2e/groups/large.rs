//! Groups whose members or ids are too large for one request to the registry.

use bytes::Bytes;
use loggos_harness::wire::{Client, text};
use loggos_harness::zookeeper::ZooKeeper;
use loggos_harness::{STEADY, Server, loggos_ok};
use loggos_protocol::kafka::messages::*;

use super::error_codes::{committed, group, join};

/// Joins alone, and returns the request that assigns itself so many bytes.
fn joined(client: &mut Client, id: &str, subscription: usize, assignment: usize) -> SyncGroupRequest {
    let bytes = |len: usize| Bytes::from(b"01234".repeat(len / 5));
    let mut request = join(id, "", "default").with_protocol_type(text("connect"));
    (request.session_timeout_ms, request.rebalance_timeout_ms) = (300_000, 300_000);
    request.protocols[0].metadata = bytes(subscription);
    let response = client.call(3, &request);
    assert_eq!(response.error_code, 0);
    let own = sync_group_request::SyncGroupRequestAssignment::default()
        .with_member_id(response.member_id.clone())
        .with_assignment(bytes(assignment));
    SyncGroupRequest::default()
        .with_group_id(group(id))
        .with_member_id(response.member_id)
        .with_generation_id(response.generation_id)
        .with_assignments(vec![own])
}

fn stores_large_groups(mut server: Server) {
    loggos_ok(&["topic", "create", "shared", "--partitions", "20", "--bootstrap", &server.bootstrap()]);
    let mut client = Client::connect(&server);
    // In base64, the second just fits into a request, and the third just doesn't.
    let sizes = [(1_000_000, 900_000), (0, 785_000), (0, 786_200)];
    let syncs = sizes.map(|(subscription, assignment)| {
        let sync = joined(&mut client, &assignment.to_string(), subscription, assignment);
        assert_eq!(client.call(3, &sync).error_code, 0, "{assignment} bytes");
        sync
    });
    // Percent-encoding makes each of its paths 96 kB long.
    let long = "/".repeat(32_000);
    assert_eq!(client.commit(&long, &Vec::from_iter(0..20)), [0; 20]);
    assert_eq!(committed(&mut client, &long), 5);
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![group(&long)]);
    assert_eq!(client.call(2, &delete).results[0].error_code, 0);
    assert!(!server.log().contains("coordinator broke"));

    server.stop();
    server.restart();
    let mut client = Client::connect(&server);
    for mut sync in syncs {
        let assigned = sync.assignments.remove(0).assignment;
        assert!(client.call(3, &sync).assignment == assigned, "{} bytes are read again", assigned.len());
    }
}

#[test]
fn large_subscriptions_assignments_and_ids_are_stored() {
    stores_large_groups(Server::start(&STEADY));
}

mod with_peers {
    use super::*;

    #[test]
    fn they_are_stored_on_a_real_zookeeper() {
        let Some(zookeeper) = ZooKeeper::start() else { return };
        let ensemble = format!("{}/kafka", zookeeper.address());
        stores_large_groups(Server::start(&[&STEADY[..], &["--coordinator", &ensemble]].concat()));
    }
}

#[test]
fn a_member_beyond_the_limit_gets_a_final_error_and_its_size_is_logged() {
    let server = Server::start(&STEADY);
    let mut client = Client::connect(&server);
    let sync = joined(&mut client, "huge", 0, 12_600_000);
    assert_eq!(client.call(3, &sync).error_code, -1);
    server.logs(&["huge", "a member of 16800", "exceeds the limit"]);
}
