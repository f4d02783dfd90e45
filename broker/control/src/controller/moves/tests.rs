//! Tests when a reassignment request pins a partition (exempts it from the balancer), and what the request
//! returns when its first attempt conflicts with another writer.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{LeaderEpoch, TopicId};
use loggos_protocol::registry::record::PartitionState;
use loggos_registry::{NewTopic, Registry};
use tokio::sync::watch;

use super::*;
use crate::metadata::Metadata;
use crate::registry_races::{broker_with, part_of, two_sessions};

const OLD: BrokerId = BrokerId::new(1);
const NEW: BrokerId = BrokerId::new(2);
const TIMEOUT: Duration = Duration::from_secs(30);

/// A broker whose view advances only when the test says so, and its one topic.
struct LaggingBroker {
    admin: Admin,
    topic: NewTopic,
    current: Metadata,
    publish: watch::Sender<Arc<ClusterView>>,
}

impl LaggingBroker {
    async fn start(registry: Registry, partitions: i32) -> Self {
        let topic = NewTopic {
            name: TopicName::new("orders"),
            id: TopicId::new(uuid::Uuid::new_v4()),
            replicas: (0..partitions).map(|id| (PartitionId::new(id), vec![OLD])).collect(),
            configs: BTreeMap::new(),
        };
        let fence = registry.current_fence().await.expect("a fence");
        registry.create_topic(&topic, &fence).await.expect("a new topic");

        let current = Metadata::start(registry.clone(), "cluster".to_owned()).await.expect("a view");
        let (publish, views) = watch::channel(Arc::default());
        Self { admin: Admin::new(OLD, registry, views.into(), BTreeMap::new()), topic, current, publish }
    }

    /// Waits until the topic's real metadata meets `condition`, and then lets the broker under test see that
    /// metadata, with both brokers shown as live.
    async fn catch_up(&self, condition: impl Fn(&TopicView) -> bool) {
        let found = self.current.wait_for(TIMEOUT, |view| condition(&view.topics[&self.topic.name])).await;
        let mut view = ClusterView::clone(&found.expect("the change arrives"));
        view.brokers = [OLD, NEW].into_iter().map(|id| (id, broker_with(&[]))).collect();
        self.publish.send_replace(Arc::new(view));
    }

    fn targets(&self, target: &ReassignmentTarget) -> BTreeMap<PartitionId, ReassignmentTarget> {
        self.topic.replicas.keys().map(|id| (*id, target.clone())).collect()
    }
}

fn both_in_sync(topic: &NewTopic, partition: PartitionId, version: i32) -> NewState {
    let state = PartitionState::new(OLD, LeaderEpoch::new(1), 1, vec![OLD, NEW]);
    NewState { topic: topic.name.clone(), topic_id: topic.id, partition, state, version }
}

/// Acts as another writer: begins to reassign all partitions from `OLD` to `NEW`, with both in sync, so that
/// only the completion is missing. Sets no throttle, and doesn't exempt the partitions from the balancer.
async fn begin_moves(registry: &Registry, topic: &NewTopic) {
    let assignment = Assignment { replicas: vec![NEW, OLD], adding: vec![NEW], removing: vec![OLD] };
    let changed = topic.replicas.keys().map(|id| (*id, assignment.clone())).collect();
    let states: Vec<NewState> = topic.replicas.keys().map(|id| both_in_sync(topic, *id, 0)).collect();

    let fence = registry.current_fence().await.expect("a fence");
    registry.reassign((&topic.name, topic.id, 1), &changed, &states, &fence).await.expect("no other writer");
}

fn all_are_moving(topic: &TopicView) -> bool {
    topic.partitions.values().all(|partition| partition.adding == [NEW])
}

#[tokio::test]
async fn a_move_that_another_writer_began_first_still_gets_its_pin_and_throttle() {
    for terms in [
        ReassignmentOptions::default(),
        ReassignmentOptions { pin: Some(Pin::Keep), throttle: Some(1 << 20), sets_factor: false },
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let (coordinator, ours, theirs) = two_sessions(&dir).await;
        let broker = LaggingBroker::start(ours, 1).await;
        broker.catch_up(|_| true).await;
        begin_moves(&theirs, &broker.topic).await;

        let name = &broker.topic.name;
        let targets = broker.targets(&Some(vec![NEW]));
        let mut request =
            std::pin::pin!(broker.admin.reassign(name, &targets, terms, Instant::now() + TIMEOUT));
        assert_eq!(part_of(&mut request, 0).await, None, "the first attempt uses the stale view");
        broker.catch_up(all_are_moving).await;

        let partition = PartitionId::new(0);
        assert_eq!(request.await[&partition], Ok(()));
        let (_, notes) = theirs.topic_with_notes(name).await.expect("a response").expect("the topic");
        assert_eq!(notes.pinned.contains(partition), terms.pin.is_none());
        assert_eq!(notes.throttle, terms.throttle);
        coordinator.shutdown().await;
    }
}

#[tokio::test]
async fn a_request_for_the_present_replicas_pins_only_if_it_says_so() {
    for pin in [None, Some(Pin::Set)] {
        let dir = tempfile::tempdir().expect("a directory");
        let (coordinator, ours, theirs) = two_sessions(&dir).await;
        let broker = LaggingBroker::start(ours, 1).await;
        broker.catch_up(|_| true).await;

        let name = &broker.topic.name;
        let targets = broker.targets(&Some(vec![OLD]));
        let terms = ReassignmentOptions { pin, ..ReassignmentOptions::default() };
        let results = broker.admin.reassign(name, &targets, terms, Instant::now() + TIMEOUT).await;

        let partition = PartitionId::new(0);
        assert_eq!(results[&partition], Ok(()));
        let (_, notes) = theirs.topic_with_notes(name).await.expect("a response").expect("the topic");
        assert_eq!(notes.pinned.contains(partition), pin.is_some());
        coordinator.shutdown().await;
    }
}

#[test]
fn only_the_brokers_that_a_reassignment_adds_must_be_live() {
    let view = ClusterView { brokers: [(NEW, broker_with(&[]))].into(), ..ClusterView::default() };
    let partition = PartitionView { replicas: vec![OLD], ..PartitionView::default() };

    assert_eq!(check_target(&view, &partition, &[OLD, NEW]), Ok(()));
    assert!(check_target(&view, &partition, &[NEW, BrokerId::new(3)]).is_err());
}

#[tokio::test]
async fn a_wide_cancellation_that_conflicts_midway_succeeds_for_every_partition() {
    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, ours, theirs) = two_sessions(&dir).await;
    let broker = LaggingBroker::start(ours, 600).await;
    begin_moves(&theirs, &broker.topic).await;
    broker.catch_up(all_are_moving).await;

    // The cancellation of 600 partitions is written in two batches. Changing the last partition's state makes
    // the second batch fail. The retry then finds no reassignment in the first batch's partitions, and must
    // still report success for them.
    let concurrent = both_in_sync(&broker.topic, PartitionId::new(599), 1);
    theirs.set_states(&[concurrent], &[]).await.expect("no other writer");

    let name = &broker.topic.name;
    let targets = broker.targets(&None);
    let request =
        broker.admin.reassign(name, &targets, ReassignmentOptions::default(), Instant::now() + TIMEOUT);
    let (results, ()) = tokio::join!(request, broker.catch_up(|topic| !all_are_moving(topic)));

    assert_eq!(results, targets.keys().map(|id| (*id, Ok(()))).collect());
    let stored = theirs.topic(name).await.expect("a response").expect("the topic");
    assert!(stored.partitions.values().all(|partition| partition.replicas == [OLD]));
    coordinator.shutdown().await;
}
