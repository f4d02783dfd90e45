//! Tests of the metadata view. It must never combine a partition's state from after a reassignment with the
//! replica list from before, or the reverse. And it must not take a topic whose nodes were removed by hand
//! for a deleted topic.

use std::collections::BTreeMap;

use loggos_protocol::ids::{BrokerId, LeaderEpoch, PartitionId, TopicId};
use loggos_protocol::registry::record::PartitionState;
use loggos_registry::{Assignment, NewState, NewTopic, Op};

use super::topics::read_topic;
use super::*;
use crate::registry_races::{part_of, two_sessions};

const LEADER: BrokerId = BrokerId::new(1);
/// The first follower's broker id. Ten-digit ids make the replica lists long, so that a test reaches the size
/// limit of a topic's node with fewer partitions.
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

/// Counts the partitions whose replicas in `seen` differ from those at creation. Also asserts that each ISR
/// equals its replica list, which holds in these tests unless the two were read on different sides of a
/// reassignment.
fn count_reassigned(created: &NewTopic, seen: &TopicView) -> usize {
    for (id, partition) in &seen.partitions {
        assert_eq!(partition.isr, partition.replicas, "partition {id} of {}", seen.name);
    }
    created.replicas.iter().filter(|(id, replicas)| seen.partitions[*id].replicas != **replicas).count()
}

/// Updates `view` as if only the watch event for the state of the topic's partition 0 had arrived, and the
/// events for other changes were still on their way.
async fn read_state_event(registry: &Registry, view: &mut ClusterView, name: &TopicName) {
    let mut changes = ViewChanges::default();
    changes.add(&path::state(name, PartitionId::new(0)));
    read(registry, view, &changes).await.expect("a view");
}

#[tokio::test]
async fn the_state_of_a_recreated_topic_is_not_taken_for_one_of_its_predecessor() {
    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, reader, writer) = two_sessions(&dir).await;
    let first = create(&writer, "orders", 1, 0).await;
    let mut view = read_all(&reader, &ClusterView::default()).await.expect("a view");

    // Recreate the topic so that versions alone can't reveal it: the new topic's node gets the same version
    // as the old one, and its partition state a higher version, like an ordinary update.
    remove_by_hand(&writer, &first).await;
    let second = create(&writer, "orders", 1, 1).await;
    let partition = PartitionId::new(0);
    let elected = state(&second, partition, second.replicas[&partition].clone());
    writer.set_states(&[elected], &[]).await.expect("the first write");
    read_state_event(&reader, &mut view, &second.name).await;

    assert_eq!(view.topics[&second.name].id, second.id);
    assert_eq!(count_reassigned(&second, &view.topics[&second.name]), 0);
    coordinator.shutdown().await;
}

#[tokio::test]
async fn the_event_of_a_state_brings_the_replicas_of_its_reassignment() {
    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, reader, writer) = two_sessions(&dir).await;
    let topic = create(&writer, "orders", 1, 1).await;
    let mut view = read_all(&reader, &ClusterView::default()).await.expect("a view");

    remove_replica(&writer, &topic).await.expect("no other writer");
    read_state_event(&reader, &mut view, &topic.name).await;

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
        let mut reading = Box::pin(read_topic(&reader, &topic.name, None));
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

    let seen = read_topic(&reader, &topic.name, None).await.expect("a response").expect("the topic");
    assert_eq!(count_reassigned(&topic, &seen), 500);
    coordinator.shutdown().await;
}

#[tokio::test]
async fn a_topic_whose_node_nearly_fills_a_request_is_reassigned() {
    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, reader, writer) = two_sessions(&dir).await;
    // The topic's node takes 890 kB. The usual batch of 500 partition states in the same write would add 600
    // kB and exceed the 1 MiB request limit, so the reassignment must use smaller batches.
    let topic = create(&writer, "widest", 800, 100).await;

    remove_replica(&writer, &topic).await.expect("smaller batches fit");

    let seen = read_topic(&reader, &topic.name, None).await.expect("a response").expect("the topic");
    assert_eq!(count_reassigned(&topic, &seen), 800);
    coordinator.shutdown().await;
}

async fn view_where(metadata: &Metadata, condition: impl Fn(&ClusterView) -> bool) -> Arc<ClusterView> {
    metadata.wait_for(Duration::from_secs(60), condition).await.expect("such a view")
}

/// Removes the nodes of a topic with one partition, as somebody with a ZooKeeper client would.
async fn remove_by_hand(registry: &Registry, topic: &NewTopic) {
    let NewTopic { name, id, .. } = topic;
    let first = PartitionId::new(0);
    let paths = [
        path::state(name, first),
        path::partition(name, first),
        path::partitions(name),
        path::identity(name, *id),
        path::topic(name),
        path::topic_config(name),
    ];
    registry.session().multi(&paths.map(|path| Op::Delete { path, version: None })).await.expect("removed");
}

#[tokio::test]
async fn an_unrecorded_deletion_counts_by_its_mark_and_a_removal_by_hand_does_not() {
    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, reader, writer) = two_sessions(&dir).await;
    let metadata = Metadata::start(reader, String::new()).await.expect("a view");
    let fence = writer.current_fence().await.expect("a fence");

    for is_marked in [true, false, true, true, false] {
        let topic = create(&writer, "orders", 1, 0).await;
        view_where(&metadata, |view| view.names.contains_key(&topic.id)).await;

        if is_marked {
            writer.mark_deleted(&topic.name, Some(topic.id)).await.expect("marked");
            writer.delete_topic(&topic.name, &fence).await.expect("deleted");
        } else {
            remove_by_hand(&writer, &topic).await;
        }

        let view = view_where(&metadata, |view| view.topics.is_empty()).await;
        assert_eq!(view.deleted.get(topic.id).is_some(), is_marked);
        assert_eq!(view.deleted.has_name(&topic.name), is_marked);
    }
    coordinator.shutdown().await;
}

#[tokio::test]
async fn a_topic_keeps_its_configs_if_their_node_vanishes() {
    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, reader, writer) = two_sessions(&dir).await;
    let topic = create(&writer, "ledger", 1, 0).await;
    let node = path::topic_config(&topic.name);
    let configs = Configs::from([("retention.ms".to_owned(), "-1".to_owned())]);
    let (_, version) = writer.configs_at(&node).await.expect("its configs");
    writer.set_configs(&node, &configs, version).await.expect("set");
    let metadata = Metadata::start(reader, String::new()).await.expect("a view");

    writer.session().delete(&node).await.expect("removed");
    let later = create(&writer, "later", 1, 0).await;
    let view = view_where(&metadata, |view| view.names.contains_key(&later.id)).await;
    assert_eq!(view.topics[&topic.name].configs, configs);

    let restarted = read_all(&writer, &ClusterView::default()).await.expect("a view");
    assert_eq!(restarted.topics[&topic.name].configs["retention.ms"], "-1");
    assert!(restarted.topics[&later.name].configs.is_empty());

    writer.set_configs(&node, &Configs::new(), None).await.expect("set");
    view_where(&metadata, |view| view.topics[&topic.name].configs.is_empty()).await;
    coordinator.shutdown().await;
}
