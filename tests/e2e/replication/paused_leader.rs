//! A paused broker resumes and finds requests in its sockets: it must serve none of them as the leader or
//! group coordinator that it was.

use std::time::Duration;

use loggos_harness::cluster::Cluster;
use loggos_harness::wire::{Client, name, text};
use loggos_harness::{DEADLINE, Server, eventually, loggos};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

use crate::support::requests::{code, create_on, end, write, written};

const ROUNDS: usize = 3;
/// Requests that wait in the paused broker's socket.
const WAITING: usize = 5;
/// The last version of Fetch in which followers don't serve consumers.
const LEADER_ONLY: i16 = 10;

fn client(server: &Server) -> Client {
    Client::try_connect(server.addresses().kafka, DEADLINE).expect("it listens")
}

/// A group that broker 11 coordinates.
fn group_of(cluster: &Cluster, round: usize) -> String {
    let first = cluster.first.as_ref().expect("the coordinator's own");
    let mut requester = client(first);
    let mut names = (0..500).map(|number| format!("woken-{round}-{number}"));
    let found = names.find(|group| {
        let request = FindCoordinatorRequest::default().with_coordinator_keys(vec![text(group)]);
        requester.call(4, &request).coordinators[0].node_id.0 == 11
    });
    found.expect("one of five hundred groups is its own")
}

fn commit(group: &str, offset: i64) -> OffsetCommitRequest {
    let partition =
        offset_commit_request::OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = offset_commit_request::OffsetCommitRequestTopic::default()
        .with_name(name("woken"))
        .with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic])
}

fn committed(server: &Server, group: &str) -> Option<i64> {
    let topic = offset_fetch_request::OffsetFetchRequestTopics::default()
        .with_name(name("woken"))
        .with_partition_indexes(vec![0]);
    let requested = offset_fetch_request::OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(Some(vec![topic]));
    let response = client(server).call(8, &OffsetFetchRequest::default().with_groups(vec![requested]));
    let group = &response.groups[0];
    (group.error_code == 0).then(|| group.topics[0].partitions[0].committed_offset)
}

fn fetch(offset: i64) -> FetchRequest {
    let partition = fetch_request::FetchPartition::default()
        .with_fetch_offset(offset)
        .with_partition_max_bytes(1 << 20)
        .with_current_leader_epoch(-1);
    let topic =
        fetch_request::FetchTopic::default().with_topic(name("woken")).with_partitions(vec![partition]);
    FetchRequest::default().with_replica_id(BrokerId(-1)).with_max_bytes(1 << 20).with_topics(vec![topic])
}

#[test]
fn a_deposed_leader_acknowledges_no_request_that_queued_during_its_pause() {
    let cluster = Cluster::combined(&["--set", "auto.leader.rebalance.enable=false"]);
    let first = cluster.first.as_ref().expect("the coordinator's own");
    create_on(first, "woken", &[11, 12], "1");
    let sleeper = &cluster.brokers[0];
    let mut expected = 0;
    for round in 0..ROUNDS {
        let leads = |who: &str| cluster.rows("woken")[0][1] == who;
        eventually("both are in sync", || cluster.in_sync("woken") == Some(2));
        if !leads("11") {
            let _ = loggos(&["broker", "drain", "12", "--bootstrap", &cluster.bootstrap()]);
            eventually("it leads", || leads("11") && cluster.in_sync("woken") == Some(2));
        }
        let group = group_of(&cluster, round);
        let mut produces: Vec<(i16, Client)> =
            (0..2 * WAITING).map(|at| (if at < WAITING { -1 } else { 1 }, client(sleeper))).collect();
        let (mut commits, mut fetches) = (client(sleeper), client(sleeper));
        for (acks, client) in &mut produces {
            written(client, "woken", *acks);
            expected += 1;
        }
        assert_eq!(
            commits.call(8, &commit(&group, 5)).topics[0].partitions[0].error_code,
            0,
            "it runs the group"
        );
        let log_end = expected;
        sleeper.pause();
        for (acks, client) in &mut produces {
            client.send(9, &write("woken", *acks)).expect("the socket takes it");
        }
        commits.send(8, &commit(&group, 6)).expect("the socket takes it");
        fetches.send(LEADER_ONLY, &fetch(log_end)).expect("the socket takes it");
        eventually("another leads", || leads("12"));
        written(&mut client(&cluster.brokers[1]), "woken", -1);
        expected += 1;
        let elected = epoch(&cluster);
        eventually("another runs the group", || {
            [first, &cluster.brokers[1]].into_iter().any(|server| {
                client(server).call(8, &commit(&group, 9)).topics[0].partitions[0].error_code == 0
            })
        });
        // Long after its session has expired, so that all its state is stale.
        std::thread::sleep(Duration::from_millis(600));
        sleeper.resume();
        for (acks, client) in &mut produces {
            // It may also close the connection, which acknowledges nothing.
            let Ok(response) = client.receive::<ProduceRequest>(9) else { continue };
            if code(&response) == ErrorCode::NONE {
                // It must have been elected again, and have what the others wrote.
                assert!(epoch(&cluster) > elected, "acks={acks} in an old epoch");
                expected += 1;
            }
        }
        // If it coordinates the group again, the offset counts; otherwise it returns an error.
        let later = match commits.receive::<OffsetCommitRequest>(8) {
            Ok(response) if response.topics[0].partitions[0].error_code == 0 => 6,
            _ => 9,
        };
        if let Ok(response) = fetches.receive::<FetchRequest>(LEADER_ONLY) {
            let partition = &response.responses[0].partitions[0];
            let is_old = partition.error_code == 0 && epoch(&cluster) == elected;
            assert!(!is_old, "another leads, and may have more: {partition:?}");
        }
        eventually("all of it is where it should be", || {
            cluster.brokers.iter().any(|server| end(server, "woken") == expected)
        });
        eventually("the offset that was taken last stays", || {
            // Include the paused broker: it coordinates the group again once it has registered anew.
            let servers = [first, &cluster.brokers[1], sleeper];
            let found: Vec<i64> =
                servers.into_iter().filter_map(|server| committed(server, &group)).collect();
            assert!(
                found.iter().all(|offset| *offset == later),
                "{found:?} is committed, the response was {later}"
            );
            !found.is_empty()
        });
    }
}

/// The leader epoch of the partition.
fn epoch(cluster: &Cluster) -> i32 {
    cluster.rows("woken")[0][2].parse().expect("a number")
}
