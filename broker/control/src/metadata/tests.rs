//! No view pairs a partition's state with the replicas from the other side of a reassignment.

use loggos_protocol::ids::{LeaderEpoch, TopicId};
use loggos_protocol::registry::record::PartitionState;
use loggos_registry::{Assignment, NewState, NewTopic};

use super::*;
use crate::registry_races::{part_of, two_sessions};

const LEADER: BrokerId = BrokerId::new(1);
/// Ids of ten digits fill a topic's node with fewer partitions.
const FIRST_FOLLOWER: i32 = 1_000_000_000;

async fn create(registry: &Registry, name: &str, partitions: i32, followers: i32) -> NewTopic {
    let followers = (FIRST_FOLLOWER..FIRST_FOLLOWER + followers).map(BrokerId::new);
    let replicas: Vec<BrokerId> = [LEADER].into_iter().chain(followers).collect();
    let topic = NewTopic {
        name: TopicName::new(name),
        id: TopicId::new(uuid::Uuid::new_v4()),
        replicas: (0..partitions).map(|id| (PartitionId::new(id), replicas.clone())).collect(),
        configs: BTreeMap::new(),
    };

    let fence = registry.current_fence().await.expect("a fence");
    registry.create_topic(&topic, &fence).await.expect("a new topic");
    topic
}

fn state(topic: &NewTopic, partition: PartitionId, isr: Vec<BrokerId>) -> NewState {
    let state = PartitionState::new(LEADER, LeaderEpoch::new(1), 1, isr);
    NewState { topic: topic.name.clone(), topic_id: topic.id, partition, state, version: 0 }
}

/// Removes the last replica from each partition of a new topic.
async fn remove_replica(registry: &Registry, topic: &NewTopic) -> Result<(), RegistryError> {
    let mut changed = BTreeMap::new();
    let mut states = Vec::new();
    for (id, mut replicas) in topic.replicas.clone() {
        replicas.pop();
        states.push(state(topic, id, replicas.clone()));
        changed.insert(id, Assignment { replicas, ..Assignment::default() });
    }

    let fence = registry.current_fence().await?;
    registry.reassign((&topic.name, topic.id, 1), &changed, &states, &fence).await
}

/// Counts the reassigned partitions. All replicas are in sync, both before the reassignment and after it.
fn count_reassigned(created: &NewTopic, seen: &TopicView) -> usize {
    for (id, partition) in &seen.partitions {
        assert_eq!(partition.isr, partition.replicas, "partition {id} of {}", seen.name);
    }
    created.replicas.iter().filter(|(id, replicas)| seen.partitions[*id].replicas != **replicas).count()
}

#[tokio::test]
async fn the_event_of_a_state_brings_the_replicas_of_its_reassignment() {
    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, reader, writer) = two_sessions(&dir).await;
    let topic = create(&writer, "orders", 1, 1).await;
    let mut view = read_all(&reader, &View::default()).await.expect("a view");

    remove_replica(&writer, &topic).await.expect("no other writer");
    let event = Subject::State(topic.name.clone(), PartitionId::new(0));
    read(&reader, &mut view, BTreeSet::from([event])).await.expect("a view");

    assert_eq!(count_reassigned(&topic, &view.topics[&topic.name]), 1);
    coordinator.shutdown().await;
}

#[tokio::test]
async fn a_reassignment_may_come_between_any_two_reads_of_a_topic() {
    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, reader, writer) = two_sessions(&dir).await;

    let mut seen_reassigned = 0;
    for waits in 0.. {
        let topic = create(&writer, &format!("after-{waits}-waits"), 1, 1).await;
        let mut reading = Box::pin(read_topic(&reader, &topic.name));
        if part_of(&mut reading, waits).await.is_some() {
            break;
        }

        remove_replica(&writer, &topic).await.expect("no other writer");
        let seen = reading.await.expect("a response").expect("the topic");
        seen_reassigned += count_reassigned(&topic, &seen);
    }

    assert!(seen_reassigned > 0, "no read was interrupted");
    coordinator.shutdown().await;
}

#[tokio::test]
async fn a_wide_reassignment_that_fails_midway_leaves_each_partition_whole() {
    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, reader, writer) = two_sessions(&dir).await;
    let topic = create(&writer, "wide", 600, 1).await;

    let last = PartitionId::new(599);
    let concurrent = state(&topic, last, topic.replicas[&last].clone());
    writer.set_states(&[concurrent], &[]).await.expect("the first write");
    remove_replica(&writer, &topic).await.expect_err("the last state has changed");

    let seen = read_topic(&reader, &topic.name).await.expect("a response").expect("the topic");
    assert_eq!(count_reassigned(&topic, &seen), 500);
    coordinator.shutdown().await;
}

#[tokio::test]
async fn a_topic_whose_node_nearly_fills_a_request_is_reassigned() {
    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, reader, writer) = two_sessions(&dir).await;
    // 890 kB of replicas, beside which 500 states would take 600 kB.
    let topic = create(&writer, "widest", 800, 100).await;

    remove_replica(&writer, &topic).await.expect("smaller batches fit");

    let seen = read_topic(&reader, &topic.name).await.expect("a response").expect("the topic");
    assert_eq!(count_reassigned(&topic, &seen), 800);
    coordinator.shutdown().await;
}
