//! The coordinator as brokers see it: sessions that expire, registrations that end with them, and versioned
//! states.

use std::collections::BTreeMap;
use std::sync::Arc;

use loggos_broker::config::Configs;
use loggos_broker::controller::states::ElectionWrite;
use loggos_broker::features;
use loggos_broker::metadata::{BrokerView, ClusterView, PartitionView, TopicView};
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionId, TopicId, TopicName, Zxid};
use loggos_protocol::registry::deletion::Deletion;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::PartitionState;
use loggos_registry::{Assignment, Fate, NewState, Op, StoredState};

use crate::invariant::ensure;

pub const SESSION_MS: i64 = 300;
pub const TOPIC: &str = "t";
pub const TOPIC_ID: TopicId = TopicId::from_bytes([1; 16]);

/// A write that a broker requests.
#[derive(Clone, Debug)]
pub enum Write {
    /// A state, and the one that its leader writes instead if a check fails.
    State(ElectionWrite, Option<NewState>),
    /// An assignment at this version of the topic, and the state that goes with it.
    Reassign { id: PartitionId, assignment: Assignment, version: i32, state: Option<NewState> },
}

pub struct Registry {
    pub view: Arc<ClusterView>,
    pub states: BTreeMap<PartitionId, PartitionState>,
    /// When a partition's state or a registration changed last.
    pub changed_at: i64,
    pub deleted_topics: Vec<Deletion>,
    /// Each session's deadline.
    sessions: BTreeMap<u64, i64>,
    /// The session of each registration.
    owners: BTreeMap<BrokerId, u64>,
    /// The version of each broker's incarnations node, and their names.
    incarnations: BTreeMap<BrokerId, (i32, Vec<String>)>,
    /// Each broker's last epoch, until its incarnations node changes again.
    pub last_registrations: BTreeMap<BrokerId, BrokerEpoch>,
    leaders: BTreeMap<(PartitionId, LeaderEpoch), BrokerId>,
    zxid: i64,
}

/// The topic that the oracle follows.
pub fn topic(view: &ClusterView) -> &TopicView {
    view.topics.values().find(|topic| topic.id == TOPIC_ID).unwrap()
}

impl Registry {
    pub fn new(assignments: Vec<Vec<BrokerId>>, configs: Configs) -> Self {
        let name = TopicName::new(TOPIC);
        let replicas = (0..).map(PartitionId::new).zip(assignments);
        let partitions: BTreeMap<_, _> = replicas
            .map(|(id, replicas)| (id, PartitionView { replicas, ..PartitionView::default() }))
            .collect();
        let topic = TopicView {
            name: name.clone(),
            id: TOPIC_ID,
            configs,
            partitions: partitions.clone().into(),
            placement: Default::default(),
            version: 0,
        };
        let (names, topics) = (vec![(TOPIC_ID, name.clone())].into(), vec![(name, Arc::new(topic))].into());
        let mut registry = Self {
            view: Arc::new(ClusterView { session: Some(1), names, topics, ..ClusterView::default() }),
            states: BTreeMap::new(),
            changed_at: 0,
            deleted_topics: Vec::new(),
            sessions: BTreeMap::new(),
            owners: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            leaders: BTreeMap::new(),
            last_registrations: BTreeMap::new(),
            zxid: 0,
        };
        for (id, PartitionView { replicas, .. }) in partitions {
            registry.set_state(id, PartitionState::new(replicas[0], LeaderEpoch::new(0), 0, replicas));
        }
        registry
    }

    pub fn partition(&self, id: PartitionId) -> &PartitionView {
        &topic(&self.view).partitions[&id]
    }

    fn edit(&mut self) -> &mut ClusterView {
        self.zxid += 1;
        self.changed_at = loggos_registry::clock::now().raw();
        let view = Arc::make_mut(&mut self.view);
        view.version += 1;
        view
    }

    fn edit_topic(&mut self) -> &mut TopicView {
        Arc::make_mut(&mut self.edit().topics[&TopicName::new(TOPIC)])
    }

    pub fn set_config(&mut self, name: &str, value: &str) {
        self.edit_topic().configs.insert(name.to_owned(), value.to_owned());
    }

    /// Creates a topic with one partition on each of `brokers`, and without leaders.
    pub fn create_topic(&mut self, name: &str, id: TopicId, brokers: &[BrokerId], configs: Configs) {
        let name = TopicName::new(name);
        let partition =
            |broker: &BrokerId| PartitionView { replicas: vec![*broker], ..PartitionView::default() };
        let partitions: BTreeMap<_, _> =
            (0..).map(PartitionId::new).zip(brokers.iter().map(partition)).collect();
        let topic = TopicView {
            name: name.clone(),
            id,
            configs,
            partitions: partitions.into(),
            placement: Default::default(),
            version: 0,
        };

        let view = self.edit();
        view.names.insert(id, name.clone());
        view.topics.insert(name, Arc::new(topic));
    }

    /// Returns whether the topic existed.
    pub fn delete_topic(&mut self, name: &str) -> bool {
        let Some(topic) = self.view.topics.get(&TopicName::new(name)).cloned() else { return false };
        let deletion = Deletion::recorded_in(topic.id.to_string().as_bytes())[0];
        self.deleted_topics.push(deletion);

        let view = self.edit();
        view.names.remove(&topic.id);
        view.topics.remove(&topic.name);
        view.note_deleted(&topic.name, deletion);
        true
    }

    pub fn connect(&mut self, now: i64) -> u64 {
        self.zxid += 1;
        self.sessions.insert(self.zxid.unsigned_abs(), now + SESSION_MS);
        self.zxid.unsigned_abs()
    }

    pub fn is_live(&self, session: u64) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Extends a session; false if it has expired.
    pub fn touch(&mut self, session: u64, now: i64) -> bool {
        self.sessions.get_mut(&session).map(|deadline| *deadline = now + SESSION_MS).is_some()
    }

    /// Gives every session its whole timeout, as a new leader of the ensemble does.
    pub fn touch_all(&mut self, now: i64) {
        self.sessions.values_mut().for_each(|deadline| *deadline = now + SESSION_MS);
    }

    pub fn expire(&mut self, now: i64) {
        while let Some((&session, _)) = self.sessions.iter().find(|(_, deadline)| **deadline <= now) {
            self.close(session);
        }
    }

    pub fn close(&mut self, session: u64) {
        self.sessions.remove(&session);
        if let Some((&broker, _)) = self.owners.iter().find(|(_, owner)| **owner == session) {
            self.owners.remove(&broker);
            self.edit().brokers.remove(&broker);
        }
    }

    /// The session in which a broker is registered.
    pub fn owner(&self, broker: BrokerId) -> Option<u64> {
        self.owners.get(&broker).copied()
    }

    /// The version of a broker's incarnations node, and the name of its last one.
    pub fn last_incarnation(&self, broker: BrokerId) -> (i32, String) {
        let incarnations = self.incarnations.get(&broker);
        incarnations.map_or_else(Default::default, |(version, names)| {
            (*version, names.last().cloned().unwrap_or_default())
        })
    }

    /// Raises the version of a broker's incarnations node, and returns it.
    pub fn fence_incarnations(&mut self, broker: BrokerId) -> i32 {
        self.last_registrations.remove(&broker);
        let (version, _) = self.incarnations.entry(broker).or_default();
        *version += 1;
        *version
    }

    /// Makes a broker's id as new.
    pub fn forget_incarnations(&mut self, broker: BrokerId) {
        self.incarnations.entry(broker).or_default().1.clear();
    }

    /// Registers a broker whose directory holds the incarnations `held`.
    pub fn register(
        &mut self,
        broker: BrokerId,
        session: u64,
        held: Vec<String>,
        continues: Option<BrokerEpoch>,
    ) -> BrokerEpoch {
        let count = self.fence_incarnations(broker);
        let (_, names) = self.incarnations.get_mut(&broker).unwrap();
        names.extend(held.last().cloned());
        assert!(self.owners.insert(broker, session).is_none(), "broker {broker} is registered twice");
        let epoch = BrokerEpoch::new(self.zxid + 1);
        let registration = BrokerView {
            host: String::new(),
            port: 0,
            replication: String::new(),
            endpoints: Default::default(),
            rack: None,
            features: features::BASELINE.iter().map(|(name, _)| (*name).to_owned()).collect(),
            epoch,
            continues,
            incarnation_count: count,
            incarnations: held,
        };
        self.edit().brokers.insert(broker, registration);
        self.last_registrations.insert(broker, epoch);
        epoch
    }

    /// Rewrites the states for which `change` has a new one, as a broker does before it registers.
    pub fn rewrite(&mut self, change: impl Fn(PartitionId, &PartitionState) -> Option<PartitionState>) {
        for (id, state) in self.states.clone() {
            if let Some(state) = change(id, &state) {
                self.set_state(id, state);
            }
        }
    }

    /// Whether the check of a partition's state passes. The version -1 matches any.
    pub fn passes(&self, id: PartitionId, check: &Op) -> bool {
        let Op::Check { path: checked, version } = check else { panic!("{check:?} is no check") };
        assert_eq!(*checked, path::state(&TopicName::new(TOPIC), id));
        *version == -1 || self.partition(id).state_version == Some(*version)
    }

    pub fn write(&mut self, write: &Write) -> Fate {
        let is_current = |new: &NewState| self.partition(new.partition).state_version == Some(new.version);
        match write {
            Write::State(ElectionWrite { state, checks }, _) => {
                let holding = || {
                    self.incarnations
                        .iter()
                        .map(|(id, (count, _))| loggos_registry::Registry::check_life(*id, *count))
                };
                if !is_current(state) {
                    return Fate::Overtaken;
                }
                if !checks.iter().all(|check| holding().any(|holds| holds == *check)) {
                    return Fate::Unfit;
                }
                self.set_state(state.partition, state.state.clone());
            }
            Write::Reassign { id, assignment, version, state } => {
                if topic(&self.view).version != *version || !state.as_ref().is_none_or(is_current) {
                    return Fate::Overtaken;
                }
                let topic = self.edit_topic();
                topic.version += 1;
                let partition = topic.partitions.get_mut(id).unwrap();
                let Assignment { replicas, adding, removing } = assignment.clone();
                (partition.replicas, partition.adding, partition.removing) = (replicas, adding, removing);
                if let Some(new) = state {
                    self.set_state(*id, new.state.clone());
                }
            }
        }
        Fate::Written
    }

    fn set_state(&mut self, id: PartitionId, state: PartitionState) {
        if state.leader != BrokerId::NONE {
            let leader = self.leaders.entry((id, state.leader_epoch)).or_insert(state.leader);
            ensure!(
                OneLeaderPerEpoch,
                *leader == state.leader,
                "{leader} led epoch {}: {state:?}",
                state.leader_epoch
            );
            assert!(state.isr.contains(leader), "the leader is not in sync: {state:?}");
        }
        assert!(
            !state.isr.iter().any(|broker| state.elr.replicas.contains(broker)),
            "in both sets: {state:?}"
        );
        self.states.insert(id, state.clone());
        let written = Zxid::new(self.zxid + 1);
        let partition = self.edit_topic().partitions.get_mut(&id).unwrap();
        let version = partition.state_version.map_or(0, |version| version + 1);
        partition.set_state(StoredState { state, version, written });
    }
}
