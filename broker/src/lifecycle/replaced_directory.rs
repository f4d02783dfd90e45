//! Handles a broker id on a different data directory: an empty one, an old copy or another broker's. The id's
//! in-sync data is in the old directory, so the broker leaves all ISRs before it registers and could be
//! elected. A partition whose last in-sync replica it was has no leader until the old directory returns.
//! With several log directories, this concerns only the replicas that none of them vouches for.
//!
//! A directory with corrupt logs leaves in the same way, but stays where it is the last candidate
//! (decision 0028).
//!
//! # Why this is safe
//!
//! An ISR or ELR names broker ids, but the records are in directories. If this broker were elected without
//! the records, its followers would truncate theirs. Three steps prevent that:
//!
//! 1. *Fence.* The broker raises the id's incarnation count in the registry. A leader's write that adds a
//!    replica to an ISR checks that count, so no write that is still under way can add the id again.
//! 2. *Leave.* It removes the id from each ISR and ELR. Each write is conditional on the version of the
//!    partition state, so it undoes no concurrent election. It is also conditional on the id being vacant at
//!    that count, so it never removes a broker that has registered with the right directory meanwhile.
//! 3. *Register.* The caller registers, on the condition that the count is still the same.
//!
//! Only step 3 changes the name of the id's last incarnation in the registry. After a crash before it, the
//! next start finds the directory replaced again, and repeats the steps. Nothing here deletes a record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use loggos_protocol::ids::{BrokerId, PartitionId, TopicId, TopicName};
use loggos_protocol::registry::record::PartitionState;
use loggos_registry::{BrokerNumber, NewState, Op, Registry, RegistryError, StoredTopic};

use super::custody::Custody;
use crate::controller::election;
use crate::log::{Log, LogDir};
use crate::log_dirs::PartitionKey;
use crate::metadata::View;
use crate::planted::Bug;

/// The most partition states in one write.
const STATES_MAX: usize = 400;
/// The most topics that are logged by name.
const LOGGED_MAX: usize = 20;

/// The replicas of a broker that must not be elected while there is another candidate.
#[derive(Debug, Default)]
pub struct Distrusted {
    /// Whether the whole directory is suspect, and not only the listed partitions.
    is_all: bool,
    /// The replicas that are not suspect even so, because they are in other directories.
    elsewhere: BTreeSet<(TopicId, PartitionId)>,
    partitions: BTreeMap<TopicName, BTreeSet<(TopicId, PartitionId)>>,
}

impl Distrusted {
    /// The distrusted replicas of a directory that has just been recovered.
    pub fn at_start(dir: &LogDir) -> Self {
        let mut distrusted = Self::default();
        distrusted.add_directory(dir, std::iter::empty());
        distrusted
    }

    /// Adds the distrusted replicas of `dir`, which is one of `all`.
    pub(super) fn add_directory<'a>(&mut self, dir: &LogDir, all: impl Iterator<Item = &'a LogDir>) {
        if dir.is_suspect() {
            self.is_all = true;
            self.elsewhere = all.filter(|other| !other.is_suspect()).flat_map(LogDir::partitions).collect();
        }
        for log in dir.logs().iter().filter(|log| log.integrity().is_corrupt()) {
            self.insert(log.id().topic.clone(), log.id().topic_id, log.id().partition);
        }
    }

    pub fn of<'a>(logs: impl Iterator<Item = &'a Arc<Log>>) -> Self {
        let mut partitions = BTreeMap::<_, BTreeSet<_>>::new();
        for id in logs.map(|log| log.id()) {
            partitions.entry(id.topic.clone()).or_default().insert((id.topic_id, id.partition));
        }
        Self { partitions, ..Self::default() }
    }

    pub(super) fn insert(&mut self, name: TopicName, topic: TopicId, partition: PartitionId) {
        self.partitions.entry(name).or_default().insert((topic, partition));
    }

    pub fn is_empty(&self) -> bool {
        !self.is_all && self.partitions.is_empty()
    }

    pub fn contains(&self, name: &TopicName, topic: TopicId, partition: PartitionId) -> bool {
        (self.is_all && !self.elsewhere.contains(&(topic, partition)))
            || self.partitions.get(name).is_some_and(|known| known.contains(&(topic, partition)))
    }
}

/// The ISRs and ELRs that a broker has to leave before it registers.
pub struct Withdrawal<'a> {
    me: BrokerId,
    last_incarnation: &'a str,
    /// The broker's directories, if one of the last incarnation's is gone.
    remaining: Option<&'a Custody>,
    corrupt: &'a Distrusted,
}

impl<'a> Withdrawal<'a> {
    /// `None` if the broker has all directories of the id's `last_incarnation`, and no `corrupt` replica.
    pub fn due(
        me: BrokerId,
        last_incarnation: &'a str,
        custody: &'a Custody,
        corrupt: &'a Distrusted,
    ) -> Option<Self> {
        let is_replaced = !custody.is_whole(last_incarnation) && !Bug::TrustsAnyDirectory.is_planted();
        let is_corrupt = !corrupt.is_empty() && !Bug::TrustsCorruptLogs.is_planted();
        let remaining = is_replaced.then_some(custody);
        (is_replaced || is_corrupt).then_some(Self { me, last_incarnation, remaining, corrupt })
    }

    /// A partition's next state if the replica's directory may be gone; `None` if the state stays. Without
    /// another live leader it notes the last incarnation, whose directory can be elected if it returns.
    pub fn disowned(
        &self,
        key: PartitionKey,
        state: &PartitionState,
        is_alive: &dyn Fn(BrokerId) -> bool,
    ) -> Option<PartitionState> {
        if self.remaining?.vouches(self.last_incarnation, key) {
            return None;
        }

        let next = election::disown(state, self.me, self.last_incarnation, is_alive)?;
        debug_assert!(
            !next.isr.contains(&self.me) && !next.elr.replicas.contains(&self.me),
            "a replaced directory stays electable"
        );
        Some(next)
    }

    /// A partition's next state if the replica is corrupt; `None` if the state stays.
    pub fn distrusted(
        &self,
        name: &TopicName,
        (topic, partition): PartitionKey,
        state: &PartitionState,
        is_alive: &dyn Fn(BrokerId) -> bool,
    ) -> Option<PartitionState> {
        if !self.corrupt.contains(name, topic, partition) {
            return None;
        }
        election::distrust(state, self.me, is_alive)
    }
}

/// Writes a withdrawal while the id is vacant. Returns the incarnation count, or `None` if another
/// registration came first and the caller must start again.
pub(super) async fn withdraw(
    registry: &Registry,
    number: &BrokerNumber,
    withdrawal: &Withdrawal<'_>,
) -> Result<Option<i32>, RegistryError> {
    debug_assert!(number.holder.is_none(), "a registered broker is disowned");
    let me = withdrawal.me;

    // Fence first: an ISR change that a leader requested for the previous incarnation must not apply after
    // these writes.
    let Some(count) = registry.fence_lives(me, number).await? else { return Ok(None) };
    let vacant = Registry::check_vacant(me, count);

    if withdrawal.remaining.is_some() && !disown(registry, withdrawal, &vacant).await? {
        return Ok(None);
    }
    let is_done = leave(registry, me, withdrawal.corrupt, &vacant, |name, key, state, is_alive| {
        withdrawal.distrusted(name, key, state, is_alive)
    })
    .await?;
    Ok(is_done.then_some(count))
}

/// Lets partitions await the registered `incarnation` in place of an earlier one that isn't whole, if their
/// own directory is back. The controller then elects them.
///
/// That is safe because the directory has the awaited records, and knows the new incarnation too.
pub(super) async fn reclaim(
    registry: &Registry,
    view: &View,
    me: BrokerId,
    incarnation: &str,
    custody: &Custody,
) -> Result<(), RegistryError> {
    let is_back = |awaited: Option<&String>, key| {
        awaited.is_some_and(|awaited| !custody.is_whole(awaited) && custody.vouches(awaited, key))
    };

    for known in view.topics.values() {
        if !known
            .partitions
            .iter()
            .any(|(id, partition)| is_back(partition.awaited.get(&me), (known.id, *id)))
        {
            continue;
        }

        // After a conflict the topic is read again, until it is written or deleted.
        while let Some(topic) = registry.topic(&known.name).await? {
            let mut states = Vec::new();
            for (&partition, stored) in &topic.partitions {
                if let Some(stored) = &stored.state
                    && stored.state.leader == BrokerId::NONE
                    && is_back(stored.state.awaited.get(&me), (topic.id, partition))
                {
                    let mut state = stored.state.clone();
                    state.awaited.insert(me, incarnation.to_owned());
                    state.leader_epoch = state.leader_epoch.next();
                    states.push(NewState {
                        topic: known.name.clone(),
                        topic_id: topic.id,
                        partition,
                        state,
                        version: stored.version,
                    });
                }
            }
            if !matches!(write(registry, &states, &[]).await?, Written::Conflict) {
                break;
            }
        }
    }
    Ok(())
}

/// Removes the `corrupt` replicas of a registered broker from their ISRs. The broker keeps leading where no
/// successor is alive.
pub(crate) async fn distrust_running(
    registry: &Registry,
    me: BrokerId,
    corrupt: &Distrusted,
) -> Result<(), RegistryError> {
    let left = leave(registry, me, corrupt, &[], |name, (topic, partition), state, is_alive| {
        if corrupt.contains(name, topic, partition) { running_state(state, me, is_alive) } else { None }
    });
    left.await.map(drop)
}

/// The state that a registered broker writes for a corrupt replica; `None` if the state stays.
pub fn running_state(
    state: &PartitionState,
    me: BrokerId,
    is_alive: &dyn Fn(BrokerId) -> bool,
) -> Option<PartitionState> {
    if let Some(next) = election::distrust(state, me, is_alive) {
        let lacks_successor = state.leader == me && next.leader == BrokerId::NONE;
        return if lacks_successor { None } else { Some(next) };
    }

    if state.leader == me || !is_alive(state.leader) {
        return None;
    }

    // A new leader epoch fences the ISR change with which the leader may be adding this replica.
    let mut next = state.clone();
    next.leader_epoch = state.leader_epoch.next();
    Some(next)
}

/// Writes the states that `decide` gives in the `corrupt` topics; false if one of the `checks` has failed.
async fn leave(
    registry: &Registry,
    me: BrokerId,
    corrupt: &Distrusted,
    checks: &[Op],
    decide: impl Fn(
        &TopicName,
        PartitionKey,
        &PartitionState,
        &dyn Fn(BrokerId) -> bool,
    ) -> Option<PartitionState>,
) -> Result<bool, RegistryError> {
    let names: Vec<TopicName> = if corrupt.is_all {
        registry.topic_names().await?.into_iter().collect()
    } else {
        corrupt.partitions.keys().cloned().collect()
    };

    let mut left = 0;
    for name in names {
        // After a conflict the topic is read again, until it is written or deleted.
        while let Some(topic) = registry.topic(&name).await? {
            let live = registry.brokers().await?;
            let due = topic.partitions.iter().filter_map(|(&partition, stored)| {
                let stored = stored.state.as_ref()?;
                let key = (topic.id, partition);
                let state = decide(&name, key, &stored.state, &|broker| live.contains_key(&broker))?;
                debug_assert!(
                    state.leader_epoch == stored.state.leader_epoch.next(),
                    "a corrupt replica leaves without a new leader epoch"
                );
                Some(NewState {
                    topic: name.clone(),
                    topic_id: topic.id,
                    partition,
                    state,
                    version: stored.version,
                })
            });
            let states: Vec<_> = due.collect();

            match write(registry, &states, checks).await? {
                Written::All => left += states.len(),
                Written::Conflict => continue,
                Written::IdInUse => return Ok(false),
            }
            break;
        }
    }

    if left > 0 {
        tracing::warn!(broker = %me, partitions = left, "logs are corrupt: they leave the replicas in sync until they are repaired");
    }
    Ok(true)
}

/// Writes the states of [`Withdrawal::disowned`]; false if the id is no longer `vacant`.
async fn disown(
    registry: &Registry,
    withdrawal: &Withdrawal<'_>,
    vacant: &[Op],
) -> Result<bool, RegistryError> {
    let me = withdrawal.me;
    let mut left = 0;
    let mut awaited = BTreeMap::new();
    for name in registry.topic_names().await? {
        // After a conflict the topic is read again, until it is written or deleted.
        loop {
            let Some(topic) = registry.topic(&name).await? else { break };
            let states = disowned_states(registry, withdrawal, &name, &topic).await?;
            match write(registry, &states, vacant).await? {
                Written::All => {}
                Written::Conflict => continue,
                Written::IdInUse => return Ok(false),
            }

            left += states.len();
            let leaderless = awaiting_directory(me, &topic, &states);
            if !leaderless.is_empty() {
                awaited.insert(name.clone(), leaderless);
            }
            break;
        }
    }

    log_departures(me, left, &awaited);
    Ok(true)
}

/// The states of [`Withdrawal::disowned`] in one topic.
async fn disowned_states(
    registry: &Registry,
    withdrawal: &Withdrawal<'_>,
    name: &TopicName,
    topic: &StoredTopic,
) -> Result<Vec<NewState>, RegistryError> {
    let me = withdrawal.me;
    let mut affected = topic.partitions.iter().filter_map(|(id, partition)| {
        let stored = partition.state.as_ref()?;
        let is_candidate = stored.state.isr.contains(&me) || stored.state.elr.replicas.contains(&me);
        is_candidate.then_some((*id, stored))
    });
    let Some(first) = affected.next() else { return Ok(Vec::new()) };

    // Read after the states: a broker that isn't registered now has led in none of them since.
    let live = registry.brokers().await?;
    let states = std::iter::once(first).chain(affected).filter_map(|(partition, stored)| {
        let state = withdrawal
            .disowned((topic.id, partition), &stored.state, &|broker| live.contains_key(&broker))?;
        Some(NewState { topic: name.clone(), topic_id: topic.id, partition, state, version: stored.version })
    });
    Ok(states.collect())
}

enum Written {
    All,
    /// One of the states has changed meanwhile.
    Conflict,
    /// Another broker has registered with this id.
    IdInUse,
}

/// Writes `states` in chunks, each atomically with the `vacant` checks. Chunks before a refused one stay.
async fn write(registry: &Registry, states: &[NewState], vacant: &[Op]) -> Result<Written, RegistryError> {
    for chunk in states.chunks(STATES_MAX) {
        match registry.set_states(chunk, vacant).await {
            Ok(()) => {}
            // `part` is the index of the refused operation, and the states precede the checks.
            Err(RegistryError::Refused { part, .. }) if part < chunk.len() => return Ok(Written::Conflict),
            Err(RegistryError::Refused { .. }) => return Ok(Written::IdInUse),
            Err(error) => return Err(error),
        }
    }
    Ok(Written::All)
}

/// The partitions that have no electable replica after `states`, and await the previous directory of `me`.
fn awaiting_directory(me: BrokerId, topic: &StoredTopic, states: &[NewState]) -> Vec<PartitionId> {
    let lost = topic.partitions.iter().filter_map(|(id, partition)| {
        let written = states.iter().find(|new| new.partition == *id).map(|new| &new.state);
        let state = written.or_else(|| partition.state.as_ref().map(|stored| &stored.state))?;
        (state.isr.is_empty() && state.elr.is_empty() && state.awaited.contains_key(&me)).then_some(*id)
    });
    lost.collect()
}

fn log_departures(me: BrokerId, left: usize, awaited: &BTreeMap<TopicName, Vec<PartitionId>>) {
    if left > 0 {
        tracing::warn!(
            broker = %me,
            partitions = left,
            "this data directory isn't the one that this broker used last: it leaves the replicas in sync, and is refilled from the others"
        );
    }

    for (topic, partitions) in awaited.iter().take(LOGGED_MAX) {
        let partitions: Vec<i32> = partitions.iter().map(|partition| partition.raw()).collect();
        tracing::error!(
            broker = %me, %topic, ?partitions,
            "no leader: the only replica in sync is in the data directory that this broker used last; start the broker with that one, or accept that its records are lost: loggos topic alter {topic} --config unclean.leader.election.enable=true"
        );
    }
    if awaited.len() > LOGGED_MAX {
        tracing::error!(
            topics = awaited.len() - LOGGED_MAX,
            "more topics have no leader until the previous data directory is back"
        );
    }
}
