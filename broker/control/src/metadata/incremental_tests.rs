//! Tests that a view that is updated incrementally equals a view that is read in full, and that an update
//! reads only what has changed.

use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::AtomicUsize;

use loggos_config::agreement;
use loggos_planner::BrokerState;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionId, Timestamp, TopicId};
use loggos_protocol::registry::record::{BrokerRecord, PartitionState, Record};
use loggos_registry::{Assignment, NewState, NewTopic, StoredTopic};
use loggos_seeds::{Seeds, sized};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::features::BASELINE;
use crate::registry_races::two_sessions;

const BROKERS: i32 = 4;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Each test topic's leader epochs begin at a different multiple of this number, derived from the topic's id.
/// So a partition state reveals which topic it belongs to.
const EPOCHS_PER_TOPIC: i32 = 10_000;

async fn register(registry: &Registry, id: BrokerId, retention: &str) -> BrokerEpoch {
    let published = agreement::published(&[("log.retention.ms".into(), retention.into())].into());
    let record = BrokerRecord::plaintext(&format!("host-{id}-{retention}"), 9092, None, 0);
    let record = record.with_features(BASELINE).with_topic_defaults(published);

    let lives = registry.number(id).await.expect("a count").lives;
    registry.begin_life(id, &record, ("life", lives)).await.expect("a response").expect("a vacant id")
}

async fn report_link(registry: &Registry, id: BrokerId, broker_epoch: BrokerEpoch, since: i64) {
    let running_despite = [(BrokerId::new(1), Timestamp::new(since))].into();
    let report = LinkReport { broker_epoch, unreachable: BTreeMap::new(), running_despite };
    LinkReport::write(registry, id, Some(&report)).await.expect("written");
}

/// The parts of a metadata view that are read from the registry, as text for comparing two views.
fn contents(view: &ClusterView) -> String {
    let brokers = (&view.brokers, &view.offline, &view.broker_states, &view.links, view.controller);
    let topics = (&view.topics, &view.names, &view.replica_counts, &view.deletions);
    let configs = (&view.broker_configs, &view.group_configs, &view.topic_defaults);
    format!("{:?}", (brokers, topics, configs))
}

/// Writes random changes of everything that a view holds.
struct Writer {
    registry: Registry,
    rng: SmallRng,
    topics_created: u8,
}

impl Writer {
    fn new(registry: Registry, seed: u64) -> Self {
        Self { registry, rng: SmallRng::seed_from_u64(seed), topics_created: 0 }
    }

    async fn write(&mut self) {
        match self.rng.random_range(0..10) {
            0..3 => self.change_broker().await,
            3 => self.change_cluster().await,
            _ => self.change_topic().await,
        }
    }

    fn any_broker(&mut self) -> BrokerId {
        BrokerId::new(self.rng.random_range(1..=BROKERS))
    }

    fn any_replicas(&mut self) -> Vec<BrokerId> {
        Vec::from_iter(BTreeSet::from([self.any_broker(), self.any_broker()]))
    }

    fn any_retention(&mut self) -> String {
        self.rng.random_range(1..4).to_string()
    }

    async fn set_config(&mut self, node: &str, name: &str) {
        let configs = Configs::from([(name.to_owned(), self.any_retention())]);
        let (_, version) = self.registry.configs_at(node).await.expect("its configs");
        self.registry.set_configs(node, &configs, version).await.expect("set");
    }

    async fn change_broker(&mut self) {
        let registry = self.registry.clone();
        let id = self.any_broker();
        let number = registry.number(id).await.expect("a count");
        let Some(holder) = &number.holder else {
            if self.rng.random_bool(0.2) {
                registry.fence_lives(id, &number).await.expect("fenced");
            } else {
                register(&registry, id, &self.any_retention()).await;
            }
            return;
        };

        match self.rng.random_range(0..7) {
            0 | 1 => registry.deregister_broker(id).await.expect("stopped"),
            2 | 3 => report_link(&registry, id, holder.epoch, self.rng.random_range(0..100)).await,
            4 => LinkReport::write(&registry, id, None).await.expect("removed"),
            _ => {
                let partitions = 0..self.rng.random_range(0..3);
                let offline = partitions.map(|id| (TopicId::NONE, PartitionId::new(id))).collect();
                let list = OfflineReplicas::new(holder.epoch, &offline);
                OfflineReplicas::write(&registry, id, list.as_ref()).await.expect("written");
            }
        }
    }

    async fn change_cluster(&mut self) {
        let registry = self.registry.clone();
        let id = self.any_broker();
        match self.rng.random_range(0..6) {
            0 => {
                let mut states = BrokerStates::read(&registry).await.expect("the states");
                let is_active = states.of(id) == BrokerState::Active;
                states.set(id, if is_active { BrokerState::Maintenance } else { BrokerState::Active });
                states.write(&registry).await.expect("written");
            }
            1 => {
                let verdict = LinkVerdict { demoted: [id].into(), ..LinkVerdict::default() };
                registry.session().create_path(links::ROOT).await.expect("a node");
                registry.session().set(links::ROOT, &verdict.to_bytes(), None).await.expect("written");
            }
            2 => {
                let node = path::broker_config(self.rng.random_bool(0.5).then_some(id));
                self.set_config(&node, "log.retention.ms").await;
            }
            3 => {
                registry.session().create_path(path::GROUP_CONFIGS).await.expect("a node");
                self.set_config(&path::group_config(&GroupId::new("group")), "any").await;
            }
            4 => {
                registry.resign().await.expect("a response");
                registry.elect(id, 0).await.expect("a response");
            }
            _ => {
                let view = read_all(&registry, &ClusterView::default()).await.expect("a view");
                view.topic_defaults.record(&registry).await.expect("recorded");
            }
        }
    }

    async fn change_topic(&mut self) {
        let registry = self.registry.clone();
        let name = TopicName::new(format!("topic-{}", self.rng.random_range(0..2)));
        let Some(topic) = registry.topic(&name).await.expect("a response") else {
            self.topics_created += 1;
            return self.create(name, TopicId::from_bytes([self.topics_created; 16])).await;
        };

        let fence = registry.current_fence().await.expect("a fence");
        let is_marked = registry.marked_deleted().await.expect("the marks").contains(&name);
        match self.rng.random_range(0..12) {
            choice if is_marked && choice < 9 => {
                complete_deletion(&registry, &name, &fence).await.expect("deleted");
                // Sometimes recreate the deleted topic with its old id, as restoring a topic does.
                if choice < 3 {
                    self.create(name, topic.id).await;
                }
            }
            0 => registry.mark_deleted(&name, None).await.expect("marked"),
            1 => self.set_config(&path::topic_config(&name), "retention.ms").await,
            2 => {
                let next = PartitionId::new(i32::try_from(topic.partitions.len()).expect("few"));
                let added = [(next, self.any_replicas())].into();
                registry.add_partitions(&name, &added, &fence).await.expect("added");
            }
            _ => self.change_partition(&name, &topic).await,
        }
    }

    async fn complete_deletions(&self) {
        let fence = self.registry.current_fence().await.expect("a fence");
        for name in self.registry.marked_deleted().await.expect("the marks") {
            complete_deletion(&self.registry, &name, &fence).await.expect("deleted");
        }
    }

    async fn create(&mut self, name: TopicName, id: TopicId) {
        let replicas = (0..3).map(|partition| (PartitionId::new(partition), self.any_replicas())).collect();
        let topic = NewTopic { name, id, replicas, configs: Configs::new() };
        let fence = self.registry.current_fence().await.expect("a fence");
        self.registry.create_topic_in(&topic, first_epoch(id), &[], &fence).await.expect("a new topic");
    }

    /// Changes a partition's ISR, its replicas, or both.
    async fn change_partition(&mut self, name: &TopicName, topic: &StoredTopic) {
        let index = self.rng.random_range(0..topic.partitions.len());
        let (&partition, stored) = topic.partitions.iter().nth(index).expect("a partition");
        let current = stored.state.as_ref().expect("a state");
        let state = |isr: Vec<BrokerId>, epoch: LeaderEpoch| NewState {
            topic: name.clone(),
            topic_id: topic.id,
            partition,
            state: PartitionState::new(isr[0], epoch, 1, isr),
            version: current.version,
        };

        let epoch = current.state.leader_epoch;
        let target = self.any_replicas();
        let (assignment, states) = match self.rng.random_range(0..3) {
            0 => {
                let states = [state(stored.replicas.clone(), epoch)];
                return self.registry.set_states(&states, &[]).await.expect("written");
            }
            1 => {
                let adding = Vec::from_iter(target.into_iter().filter(|id| !stored.replicas.contains(id)));
                let replicas = [stored.replicas.clone(), adding.clone()].concat();
                (Assignment { replicas, adding, removing: Vec::new() }, Vec::new())
            }
            _ => {
                let elected = state(target.clone(), epoch.next().max(first_epoch(topic.id)));
                (Assignment { replicas: target, ..Assignment::default() }, vec![elected])
            }
        };

        let fence = self.registry.current_fence().await.expect("a fence");
        let changed = [(partition, assignment)].into();
        let unchanged = (name, topic.id, topic.version);
        self.registry.reassign(unchanged, &changed, &states, &fence).await.expect("reassigned");
    }
}

fn first_epoch(id: TopicId) -> LeaderEpoch {
    LeaderEpoch::new(i32::from(id.to_bytes()[0]) * EPOCHS_PER_TOPIC)
}

/// Asserts that no partition state in `view` was combined with the wrong topic or replica list: each ISR is a
/// subset of the replicas, and each leader epoch is in its topic's range. This must hold however late the
/// watch events are.
fn assert_states_fit(view: &ClusterView) {
    for topic in view.topics.values().filter(|topic| !view.deletions.contains(&topic.name)) {
        for partition in topic.partitions.values() {
            assert!(partition.isr.iter().all(|id| partition.replicas.contains(id)), "{topic:?}");

            // A leader epoch must be in its topic's own range, or in the lowest range: a partition that was
            // added to the topic later starts at epoch 0.
            let epochs = [0, first_epoch(topic.id).raw() / EPOCHS_PER_TOPIC];
            assert!(epochs.contains(&(partition.leader_epoch.raw() / EPOCHS_PER_TOPIC)), "{topic:?}");
        }
    }
}

async fn follow_random_changes(seed: u64) {
    const MARKER: &str = "/marker";

    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, reader, writer) = two_sessions(&dir).await;
    writer.session().create_path(MARKER).await.expect("a node");
    let mut watch = reader.session().watch_tree("/").await.expect("a watch");
    let mut view = read_all(&reader, &ClusterView::default()).await.expect("a view");
    let mut writer = Writer::new(writer, seed);

    let mut events = VecDeque::new();
    let mut comparisons = 0;
    for _ in 0..40 {
        for _ in 0..writer.rng.random_range(1..8) {
            writer.write().await;
        }

        // Collect the watch events of the writes above. Write `MARKER` last, and read events until its event
        // arrives, which ZooKeeper delivers after all earlier ones.
        writer.registry.session().set(MARKER, b"", None).await.expect("written");
        while let Some(path) = watch.changed().await.filter(|path| path != MARKER) {
            events.push_back(path);
        }

        // Half of the time, hold back the last `late` events until a later iteration. The view's reads then
        // see writes whose watch events haven't been handled yet.
        let late = if writer.rng.random_bool(0.5) { writer.rng.random_range(0..=events.len()) } else { 0 };
        while events.len() > late {
            let count = writer.rng.random_range(1..=events.len() - late);
            let mut changes = ViewChanges::default();
            events.drain(..count).for_each(|path| changes.add(&path));
            read(&reader, &mut view, &changes).await.expect("a view");
            assert_states_fit(&view);
        }

        // Compare with a full read only if all events are handled and no topic is being deleted. An
        // incrementally updated view doesn't reread a topic until its deletion is complete.
        if events.is_empty() && view.deletions.is_empty() {
            comparisons += 1;
            let whole = read_all(&reader, &view).await.expect("a view");
            assert_eq!(contents(&view), contents(&whole));
        }
    }

    assert!(comparisons > 0, "the view was never current");
    coordinator.shutdown().await;
}

#[test]
fn reading_the_changes_in_any_batches_equals_reading_everything() {
    let seeds = Seeds::first(sized(3, 100));
    seeds.run(seeds.all(), |seed| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(follow_random_changes(seed));
    });
}

/// A TCP proxy between ZooKeeper clients and the coordination server. It counts the bytes that it forwards,
/// and can cut the connections.
struct Relay {
    address: String,
    bytes: Arc<AtomicUsize>,
    is_open: watch::Sender<bool>,
}

impl Relay {
    async fn to(coordinator: SocketAddr) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let (is_open, openings) = watch::channel(true);
        let relay = Self { address, bytes: Arc::default(), is_open };

        let bytes = Arc::clone(&relay.bytes);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(Self::serve(client, coordinator, openings.clone(), Arc::clone(&bytes)));
            }
        });
        relay
    }

    async fn serve(
        client: TcpStream,
        coordinator: SocketAddr,
        mut is_open: watch::Receiver<bool>,
        bytes: Arc<AtomicUsize>,
    ) {
        let Ok(server) = loggos_dial::connect(&coordinator.to_string(), TIMEOUT).await else { return };
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        tokio::select! {
            biased;
            _ = is_open.wait_for(|is_open| !is_open) => {}
            () = Self::forward(from_client, to_server, &bytes) => {}
            () = Self::forward(from_server, to_client, &bytes) => {}
        }
    }

    async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, bytes: &AtomicUsize) {
        let _ = to.as_ref().set_nodelay(true);
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            bytes.fetch_add(length, Ordering::Relaxed);
            if to.write_all(&buffer[..length]).await.is_err() {
                return;
            }
        }
    }

    async fn connect(&self, session_timeout: Duration) -> Registry {
        Registry::connect(&self.address, session_timeout).await.expect("a session")
    }

    /// The bytes in both directions since the last call.
    fn take_bytes(&self) -> usize {
        self.bytes.swap(0, Ordering::Relaxed)
    }
}

async fn wait_until(metadata: &Metadata, condition: impl Fn(&ClusterView) -> bool) {
    metadata.wait_for(TIMEOUT, condition).await.expect("such a view");
}

/// Waits until the incrementally updated view in `metadata` equals a full read of the registry. Nothing may
/// write to the registry meanwhile.
async fn wait_until_current(metadata: &Metadata, registry: &Registry) {
    let mut views = metadata.changes();
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let whole = read_all(registry, &view).await.expect("a view");
        if contents(&view) == contents(&whole) {
            return;
        }
        tokio::time::timeout(TIMEOUT, views.changed()).await.expect("a further view").expect("a watcher");
    }
}

#[tokio::test]
async fn a_view_catches_up_after_lost_events_and_an_expired_session() {
    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, _, writer) = two_sessions(&dir).await;
    let relay = Relay::to(coordinator.client_addr()).await;
    let reader = relay.connect(Duration::from_secs(5)).await;
    let witness = BrokerId::new(BROKERS + 1);
    register(&reader, witness, "1").await;
    let first_session = reader.session().id();
    let metadata = Metadata::start(reader, String::new()).await.expect("a view");
    let mut writer = Writer::new(writer, loggos_seeds::data_seed("lost events"));

    for (is_cut, expires) in [(false, false), (true, false), (false, false), (true, true), (false, false)] {
        relay.is_open.send_replace(!is_cut);
        for _ in 0..30 {
            writer.write().await;
        }
        writer.complete_deletions().await;
        if expires {
            writer.registry.wait_vacant(witness, TIMEOUT).await.expect("the session expires");
        }

        relay.is_open.send_replace(true);
        wait_until_current(&metadata, &writer.registry).await;
    }

    assert_ne!(metadata.view().session, Some(first_session));
    coordinator.shutdown().await;
}

/// Measures the ZooKeeper traffic of one broker's metadata watcher in a cluster of `brokers`. Returns the
/// bytes caused by another broker's restart, and the total once that broker has also written a report on its
/// network links.
async fn bytes_of_restart_and_report(brokers: i32) -> [usize; 2] {
    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, _, writer) = two_sessions(&dir).await;
    for id in (1..=brokers).map(BrokerId::new) {
        let epoch = register(&writer, id, "1").await;
        report_link(&writer, id, epoch, 0).await;
    }
    let relay = Relay::to(coordinator.client_addr()).await;
    let metadata = Metadata::start(relay.connect(TIMEOUT).await, String::new()).await.expect("a view");
    relay.take_bytes();

    let id = BrokerId::new(2);
    writer.deregister_broker(id).await.expect("stopped");
    wait_until(&metadata, |view| !view.brokers.contains_key(&id)).await;
    let epoch = register(&writer, id, "1").await;
    wait_until(&metadata, |view| view.brokers.contains_key(&id)).await;
    let of_restart = relay.take_bytes();

    report_link(&writer, id, epoch, 0).await;
    wait_until(&metadata, |view| view.links.reports.contains_key(&id)).await;
    let with_report = of_restart + relay.take_bytes();

    coordinator.shutdown().await;
    [of_restart, with_report]
}

#[tokio::test]
async fn a_restart_and_a_link_report_cost_no_more_among_more_brokers() {
    let among_5 = bytes_of_restart_and_report(5).await;
    let among_20 = bytes_of_restart_and_report(20).await;
    println!("{among_5:?} bytes among 5 brokers, and {among_20:?} among 20");
    assert!(among_5.iter().zip(among_20).all(|(few, many)| many <= 2 * few));
}

#[tokio::test]
async fn moving_one_partition_of_3000_costs_four_brokers_under_a_megabyte() {
    let dir = tempfile::tempdir().expect("a directory");
    let (coordinator, _, registry) = two_sessions(&dir).await;
    let [one, two, three, four] = [1, 2, 3, 4].map(BrokerId::new);
    let topic = NewTopic {
        name: TopicName::new("wide"),
        id: TopicId::from_bytes([1; 16]),
        replicas: (0..3000).map(|id| (PartitionId::new(id), vec![one, two, three])).collect(),
        configs: Configs::new(),
    };
    let fence = registry.current_fence().await.expect("a fence");
    registry.create_topic(&topic, &fence).await.expect("a new topic");

    let reads = Relay::to(coordinator.client_addr()).await;
    let writes = Relay::to(coordinator.client_addr()).await;
    let metadata = Metadata::start(reads.connect(TIMEOUT).await, String::new()).await.expect("a view");
    let writer = writes.connect(TIMEOUT).await;
    reads.take_bytes();

    let partition = PartitionId::new(7);
    let state = |isr: &[BrokerId], epoch: i32, version: i32| {
        let state = PartitionState::new(one, LeaderEpoch::new(epoch), 1, isr.to_vec());
        [NewState { topic: topic.name.clone(), topic_id: topic.id, partition, state, version }]
    };
    let seen = |view: &ClusterView| view.topics[&topic.name].partitions[&partition].clone();

    let all = vec![one, two, four, three];
    let begun =
        [(partition, Assignment { replicas: all.clone(), adding: vec![four], removing: vec![three] })];
    writer.reassign((&topic.name, topic.id, 1), &begun.into(), &[], &fence).await.expect("begun");
    wait_until(&metadata, |view| seen(view).is_reassigning()).await;

    writer.set_states(&state(&all, 0, 0), &[]).await.expect("in sync");
    wait_until(&metadata, |view| seen(view).isr == all).await;

    let target = vec![one, two, four];
    let completed = [(partition, Assignment { replicas: target.clone(), ..Assignment::default() })].into();
    let states = state(&target, 1, 1);
    writer.reassign((&topic.name, topic.id, 2), &completed, &states, &fence).await.expect("completed");
    wait_until(&metadata, |view| seen(view).isr == target).await;

    let bytes = 4 * reads.take_bytes() + writes.take_bytes();
    println!("{bytes} bytes");
    assert!(bytes < 1_000_000, "{bytes} bytes");
    coordinator.shutdown().await;
}
