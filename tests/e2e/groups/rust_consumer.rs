//! The Rust client's consumer of broker-run groups (KIP-848), and the client's examples.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use loggos_client::{
    ClusterConfig, ConsumerError, GroupConfig, GroupConsumer, Message, MessageSet, OffsetReset, OffsetSpec,
    Partitioner, Producer, ProducerConfig, Received, Subscription,
};
use loggos_harness::zookeeper::ZooKeeper;
use loggos_harness::{DEADLINE, STEADY, Server, loggos, loggos_ok};
use loggos_protocol::ids::{Offset, PartitionId, TopicPartition};
use tokio::time::{Instant, timeout};

const TOPIC: &str = "shared";
const PARTITIONS: i32 = 4;

fn config(server: &Server, group: &str) -> GroupConfig {
    let config = GroupConfig::new(&server.bootstrap(), group);
    GroupConfig { reset: OffsetReset::Earliest, auto_commit: None, ..config }
}

async fn member(server: &Server, group: &str) -> GroupConsumer {
    let consumer = GroupConsumer::new(config(server, group));
    consumer.subscribe(Subscription::topics([TOPIC])).await.expect("subscribed");
    consumer
}

async fn produce(server: &Server, count: usize) {
    let cluster = ClusterConfig::new(&server.bootstrap());
    let producer = Producer::new(ProducerConfig { cluster, ..ProducerConfig::default() });
    for partition in (0..PARTITIONS).map(PartitionId::new) {
        let set: MessageSet = (0..count).map(|number| Message::of(number.to_string())).collect();
        let set = set.with_partitioner(Partitioner::Fixed(partition));
        let written = producer.send(TOPIC, set).await.expect("queued").await.expect("written");
        assert!(written.iter().all(|at| at.partition == partition));
    }
    producer.close().await.expect("flushed");
}

/// Polls all until the assignment is even, and what they read on the way.
async fn wait_for_assignment(members: &mut [GroupConsumer]) -> Vec<Received> {
    let (deadline, share) = (Instant::now() + DEADLINE, PARTITIONS as usize / members.len());
    let mut read = Vec::new();
    while members.iter().any(|member| member.assignment().len() != share) {
        assert!(
            Instant::now() < deadline,
            "{:?}",
            members.iter().map(GroupConsumer::assignment).collect::<Vec<_>>()
        );
        for member in members.iter_mut() {
            read.extend(member.poll(100, Duration::from_millis(20)).await.expect("a poll"));
            member.commit_soon().await.expect("a commit");
        }
    }
    read
}

fn position(received: &Received) -> (i32, i64) {
    (received.partition.partition.raw(), received.offset().raw())
}

mod system_tests {
    use super::*;

    #[test]
    fn members_share_partitions_seek_pause_and_leave_their_offsets_to_their_successors() {
        share_seek_pause_and_leave(&Server::start(&STEADY));
    }
}

mod with_peers {
    use super::*;

    #[test]
    fn kip_848_groups_work_on_a_real_zookeeper_as_well() {
        let Some(zookeeper) = ZooKeeper::start() else { return };
        let ensemble = format!("{}/kafka", zookeeper.address());
        share_seek_pause_and_leave(&Server::start(&["--coordinator", &ensemble, STEADY[0], STEADY[1]]));
    }
}

fn share_seek_pause_and_leave(server: &Server) {
    loggos_ok(&["topic", "create", TOPIC, "--partitions", "4", "--bootstrap", &server.bootstrap()]);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let mut members = vec![member(server, "g").await];
        wait_for_assignment(&mut members).await;
        members.push(member(server, "g").await);
        wait_for_assignment(&mut members).await;
        let (left, right) = (members[0].assignment(), members[1].assignment());
        assert!(left.is_disjoint(&right), "{left:?} {right:?}");
        produce(server, 25).await;
        let mut seen = BTreeSet::new();
        let deadline = Instant::now() + DEADLINE;
        while seen.len() < 100 {
            assert!(Instant::now() < deadline, "{} of 100", seen.len());
            for member in &mut members {
                let records = member.poll(1000, Duration::from_millis(50)).await.expect("a poll");
                for record in &records {
                    assert!(member.assignment().contains(&record.partition));
                    assert!(seen.insert(position(record)), "in a group that rests, each record is read once");
                }
            }
        }
        for member in &members {
            member.commit().await.expect("committed");
        }
        let mut second = members.pop().expect("two");
        let mine = second.assignment().first().cloned().expect("a partition");
        second.seek(&mine, OffsetSpec::Exactly(Offset::new(20))).await.expect("sought");
        second.pause(&mine).expect("its own");
        assert!(
            second.poll(10, Duration::from_millis(200)).await.expect("a poll").is_empty(),
            "it is paused"
        );
        second.resume(&mine).expect("its own");
        let again = timeout(DEADLINE, second.recv()).await.expect("in time").expect("a record");
        assert_eq!(position(&again), (mine.partition.raw(), 20));
        let all: BTreeSet<TopicPartition> =
            (0..PARTITIONS).map(|number| TopicPartition::new(TOPIC, PartitionId::new(number))).collect();
        let committed = second.committed(all.clone()).await.expect("committed");
        assert!(committed.len() == 4 && committed.values().all(|offset| offset.raw() == 25), "{committed:?}");
        // Without automatic commits, closing does not commit the seek.
        second.close().await.expect("left");
        let mut next: BTreeSet<(i32, i64)> =
            wait_for_assignment(&mut members).await.iter().map(position).collect();
        produce(server, 1).await;
        let mut successor = members.pop().expect("one");
        while next.iter().filter(|(_, offset)| *offset == 25).count() < 4 {
            next.insert(position(
                &timeout(DEADLINE, successor.recv()).await.expect("in time").expect("a record"),
            ));
        }
        assert!(next.iter().all(|(_, offset)| *offset == 25), "{next:?}");
        let stranger = TopicPartition::new(TOPIC, PartitionId::new(9));
        assert!(matches!(successor.pause(&stranger), Err(ConsumerError::NotAssigned { .. })));
        successor.close().await.expect("left");
    });
}

#[test]
fn a_pattern_finds_topics_and_a_killed_broker_is_waited_for() {
    let mut server = Server::start(&[]);
    loggos_ok(&["topic", "create", TOPIC, "--partitions", "4", "--bootstrap", &server.bootstrap()]);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let consumer = GroupConsumer::new(config(&server, "pattern"));
        consumer.subscribe(Subscription::Pattern("sha.*".to_owned())).await.expect("subscribed");
        let mut members = vec![consumer];
        wait_for_assignment(&mut members).await;
        server.kill();
        server.restart();
        produce(&server, 3).await;
        let mut seen = BTreeSet::new();
        while seen.len() < 12 {
            let next = timeout(DEADLINE, members[0].recv()).await.expect("in time").expect("a record");
            seen.insert(position(&next));
        }
        members[0].commit().await.expect("committed");
    });
}

#[test]
fn a_group_on_the_command_line_goes_on_where_it_was() {
    let server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    loggos_ok(&["topic", "create", TOPIC, "--partitions", "4", "--bootstrap", &bootstrap]);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let consume = || {
        let common = ["consume", TOPIC, "--group", "cli", "--from", "beginning", "--stop-at-end"];
        loggos_ok(&[&common[..], &["--bootstrap", &bootstrap]].concat()).lines().count()
    };
    runtime.block_on(produce(&server, 10));
    assert_eq!(consume(), 40);
    runtime.block_on(produce(&server, 1));
    assert_eq!(consume(), 4);
    let output = loggos(&["consume", TOPIC, "--group", "cli", "--from", "17", "--bootstrap", &bootstrap]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}

/// Runs an example of the client, and returns its stdout.
fn example(name: &str, arguments: &[&str]) -> String {
    let path = loggos_harness::Program::ClientExample(name).build();
    let output = Command::new(path).args(arguments).output().expect("the example starts");
    assert!(output.status.success(), "{name}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// `make test` does not build the examples.
mod example_system_tests {
    use super::*;

    #[test]
    fn the_examples_of_the_client_do_what_they_say() {
        let server = Server::start(&[]);
        let (bootstrap, coordinator) =
            (server.bootstrap(), server.addresses().coordinator.expect("its own").to_string());
        for _ in 0..2 {
            example("paper_producer", &[&bootstrap]);
        }
        let read = example("paper_consumer", &[&bootstrap, &coordinator, "2"]);
        assert_eq!(read, "test message str\ntest message str\n");
        let replayed = example("rewind", &[&bootstrap, &coordinator, "2"]);
        assert_eq!(replayed.lines().filter(|line| line.starts_with("again: ")).count(), 2, "{replayed}");
        let everyday = example("everyday", &[&bootstrap]);
        assert!(everyday.contains("two pairs of sandals"), "{everyday}");
    }
}
