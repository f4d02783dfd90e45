//! Withdraws a broker's incomplete replicas from the partition states, according to their
//! [completeness](super::completeness::ReplicaCompleteness), before the broker registers and could be
//! elected.
//!
//! | Completeness | The replica |
//! |---|---|
//! | Absent | Leaves the ISR and the ELR. Without another leader, the partition awaits its directory |
//! | Unconfirmed | Leaves the ISR, the ELR and the awaited replicas, unless it is the last candidate (decision 0028) |
//! | Complete | Stays |
//!
//! # Why this is safe
//!
//! An ISR or ELR names broker ids, but the records are in directories. If this broker were elected without
//! the records, its followers would truncate their copies. Three steps prevent that:
//!
//! 1. *Fence.* The broker raises the id's incarnation count in the registry. A leader's write that adds a
//!    replica to an ISR checks that count, so no write that is still under way can add the id again.
//! 2. *Leave.* The broker removes its id from each ISR and ELR. Each write is conditional on the version of
//!    the partition state, and so undoes no concurrent election. Each write also requires the id to be vacant
//!    at that count, and so never removes a broker that has registered with the right directory meanwhile.
//! 3. *Register.* The caller registers, on the condition that the count is still the same.
//!
//! Only step 3 changes the name of the id's last incarnation in the registry. After a crash before step 3,
//! the next start finds the directory replaced again, and repeats the steps. Nothing here deletes a record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use loggos_protocol::ids::{BrokerId, LeaderEpoch, PartitionId, TopicName};
use loggos_protocol::registry::record::PartitionState;
use loggos_registry::{BrokerNumber, NewState, Op, Registry, RegistryError};

use super::completeness::{ReplicaCompleteness, ReplicaInventory};
use super::incarnations;
use crate::controller::election;
use crate::log::{EPOCH_GAP, Log};
use crate::log_dirs::ReplicaKey;
use crate::metadata::ClusterView;
use crate::planted::Bug;

/// The most partition states in one write.
const STATES_MAX: usize = 400;
/// The most topics that are logged by name.
const LOGGED_MAX: usize = 20;

/// The changes that a starting broker must make to partition states before it registers: it leaves the ISRs
/// of the replicas that may lack acknowledged records.
pub struct ReplicaWithdrawal<'a> {
    me: BrokerId,
    last_incarnation: &'a str,
    inventory: &'a ReplicaInventory,
    /// The topics that may have incomplete replicas; `None` for all topics.
    topics: Option<BTreeSet<TopicName>>,
}

impl<'a> ReplicaWithdrawal<'a> {
    /// Returns the withdrawal from ISRs that the broker `me` must make before registering. `None` if
    /// the `inventory` of its logs shows that each replica has all the records from
    /// `last_incarnation`, the broker's last registered run.
    pub fn due(me: BrokerId, last_incarnation: &'a str, inventory: &'a ReplicaInventory) -> Option<Self> {
        let topics = inventory.unconfirmed_topics(last_incarnation);
        let is_due = topics.as_ref().is_none_or(|topics| !topics.is_empty());
        is_due.then_some(Self { me, last_incarnation, inventory, topics })
    }

    /// The state of the partition `key` after this broker has withdrawn its replica, if that may lack
    /// acknowledged records. If the registry was rolled back, the leader epoch is also raised above the local
    /// log's. `None` if the state stays unchanged.
    pub fn next_state(
        &self,
        key: ReplicaKey,
        state: &PartitionState,
        is_alive: &dyn Fn(BrokerId) -> bool,
    ) -> Option<PartitionState> {
        let needed = state.awaited.get(&self.me).map_or(self.last_incarnation, String::as_str);
        let next = match self.inventory.verdict(needed, key) {
            ReplicaCompleteness::Absent if !Bug::TrustsAnyDirectory.is_planted() => {
                self.without_replica(state, needed, is_alive)
            }
            ReplicaCompleteness::Unconfirmed if !Bug::TrustsCorruptLogs.is_planted() => {
                election::distrust(state, self.me, is_alive)
            }
            _ => None,
        };

        if !self.inventory.is_registry_behind {
            return next;
        }

        let Some(own_epoch) = self.inventory.latest_epoch(key) else { return next };
        let mut next = next.unwrap_or_else(|| state.clone());
        next.leader_epoch =
            LeaderEpoch::new(own_epoch.max(next.leader_epoch).raw().saturating_add(EPOCH_GAP));
        Some(next)
    }

    /// Removes this broker, whose log for the partition is missing, from the ISR and the ELR in `state`. If
    /// no other live broker leads, the state also records that the partition waits for `needed`, the run of
    /// this broker that had the records. The broker is then elected when it returns with that run's log
    /// directory.
    fn without_replica(
        &self,
        state: &PartitionState,
        needed: &str,
        is_alive: &dyn Fn(BrokerId) -> bool,
    ) -> Option<PartitionState> {
        if !self.inventory.is_registry_behind {
            return election::disown(state, self.me, needed, is_alive);
        }

        // The registry was rolled back, and the broker may have deleted the replica since the run `needed`.
        // Wait for a marked form of that run's name, which no registration lists. With the plain name, the
        // controller would elect this broker just for having that run's directories.
        let awaited = incarnations::without_replica(needed);
        if state.awaited.get(&self.me).is_none_or(|known| *known == awaited) {
            return election::disown(state, self.me, &awaited, is_alive);
        }

        let mut next = state.clone();
        next.awaited.insert(self.me, awaited);
        next.leader_epoch = state.leader_epoch.next();
        Some(next)
    }
}

/// Removes the broker's incomplete replicas from the partition states, provided that no broker is registered
/// with its id. Returns the id's registration count, on which the caller must make its registration
/// conditional. Returns `None` if another registration came first, and the caller must start again.
pub(super) async fn withdraw(
    registry: &Registry,
    number: &BrokerNumber,
    withdrawal: &ReplicaWithdrawal<'_>,
) -> Result<Option<i32>, RegistryError> {
    debug_assert!(number.holder.is_none(), "a registered broker is disowned");
    let ReplicaWithdrawal { me, last_incarnation, inventory, topics } = withdrawal;

    // First raise the id's registration count, which a leader's write checks when it adds this broker to an
    // ISR. Otherwise a write that is still under way from the broker's previous run could add the broker
    // again after the writes below.
    let Some(count) = registry.fence_lives(*me, number).await? else { return Ok(None) };
    let vacant = Registry::check_vacant(*me, count);

    let names = match topics {
        Some(topics) => topics.clone(),
        None => registry.topic_names().await?.into_iter().collect(),
    };
    let is_absent = |awaited: &str, key| inventory.verdict(awaited, key) == ReplicaCompleteness::Absent;
    let rewriting = rewrite(registry, *me, names, &vacant, is_absent, |key, state, is_alive| {
        withdrawal.next_state(key, state, is_alive)
    });
    let Some(departures) = rewriting.await? else { return Ok(None) };

    let is_replaced = inventory.is_registry_behind || !inventory.is_whole(last_incarnation);
    departures.log(*me, is_replaced);
    Ok(Some(count))
}

/// Makes this broker electable for leaderless partitions that wait for its replica from an earlier
/// incarnation (run), if that replica is back but other log directories of that run are still missing. Such a
/// partition is changed to wait for the current `incarnation`, and so the controller elects this broker.
///
/// That is safe because the replica's directory has the awaited records, and now belongs to the current
/// incarnation too. A partition waits for a replica that may lack records only if it has no other candidate.
pub(super) async fn reclaim(
    registry: &Registry,
    view: &ClusterView,
    me: BrokerId,
    incarnation: &str,
    inventory: &ReplicaInventory,
) -> Result<(), RegistryError> {
    let is_back = |awaited: Option<&String>, key| {
        awaited.is_some_and(|awaited| {
            !inventory.is_whole(awaited) && inventory.verdict(awaited, key) != ReplicaCompleteness::Absent
        })
    };

    for known in view.topics.values() {
        if !known
            .partitions
            .iter()
            .any(|(id, partition)| is_back(partition.awaited.get(&me), (known.id, *id)))
        {
            continue;
        }

        // If a partition state has changed since it was read, read the topic again. Repeat until the write
        // succeeds or the topic is deleted.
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
            if !matches!(write(registry, &states, &[]).await?, StateWriteResult::Conflict) {
                break;
            }
        }
    }
    Ok(())
}

/// Removes the `corrupt` replicas of a registered broker from their ISRs. The broker keeps leading a
/// partition that has no live successor.
pub(crate) async fn distrust_running(
    registry: &Registry,
    me: BrokerId,
    corrupt: &[Arc<Log>],
) -> Result<(), RegistryError> {
    let names = corrupt.iter().map(|log| log.id().topic.clone()).collect();
    let keys: BTreeSet<_> = corrupt.iter().map(|log| (log.id().topic_id, log.id().partition)).collect();
    let rewriting = rewrite(
        registry,
        me,
        names,
        &[],
        |_, _| false,
        |key, state, is_alive| {
            if keys.contains(&key) { running_state(state, me, is_alive) } else { None }
        },
    );

    if let Some(departures) = rewriting.await? {
        departures.log(me, false);
    }
    Ok(())
}

/// The partition state that a registered broker writes for a corrupt replica; `None` if unchanged.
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

    // This replica is outside the ISR, but the leader may be adding it right now. Raise the leader epoch, so
    // that the leader's ISR change fails.
    let mut next = state.clone();
    next.leader_epoch = state.leader_epoch.next();
    Some(next)
}

/// What has changed when the broker removed its incomplete replicas from their ISRs. Used only for logging.
#[derive(Default)]
struct WithdrawalSummary {
    /// The number of partitions in which the broker can no longer be elected.
    left: usize,
    /// The partitions that have no electable replica, and await the broker's previous directory.
    awaited: BTreeMap<TopicName, Vec<PartitionId>>,
}

/// Passes each partition state of the topics `names` to `decide`, and writes the states that `decide`
/// returns. Each write is atomic with `checks`, and the result is `None` if one of those fails. `is_absent`
/// only serves the summary: it tells whether the broker lacks a replica from the named run.
async fn rewrite(
    registry: &Registry,
    me: BrokerId,
    names: BTreeSet<TopicName>,
    checks: &[Op],
    is_absent: impl Fn(&str, ReplicaKey) -> bool,
    decide: impl Fn(ReplicaKey, &PartitionState, &dyn Fn(BrokerId) -> bool) -> Option<PartitionState>,
) -> Result<Option<WithdrawalSummary>, RegistryError> {
    let is_candidate = |state: &PartitionState| state.isr.contains(&me) || state.elr.replicas.contains(&me);
    let mut departures = WithdrawalSummary::default();
    for name in names {
        // If a partition state has changed since it was read, read the topic again. Repeat until the write
        // succeeds or the topic is deleted.
        while let Some(topic) = registry.topic(&name).await? {
            let stored = topic.partitions.iter().filter_map(|(id, one)| Some((*id, one.state.as_ref()?)));
            // Read the live brokers after the partition states. A leader that these states name and that is
            // missing from `live` has then really gone, and hasn't just registered between the two reads.
            let live = registry.brokers().await?;

            let mut states = Vec::new();
            let mut left = 0;
            let mut awaited = Vec::new();
            for (partition, stored) in stored {
                let next = decide((topic.id, partition), &stored.state, &|broker| live.contains_key(&broker));
                let after = next.as_ref().unwrap_or(&stored.state);
                left += usize::from(is_candidate(&stored.state) && !is_candidate(after));

                let has_candidate = !after.isr.is_empty() || !after.elr.is_empty();
                if !has_candidate
                    && after.awaited.get(&me).is_some_and(|name| is_absent(name, (topic.id, partition)))
                {
                    awaited.push(partition);
                }

                let Some(state) = next else { continue };
                debug_assert!(
                    state.leader_epoch > stored.state.leader_epoch,
                    "a replica leaves in a new epoch"
                );
                let version = stored.version;
                states.push(NewState { topic: name.clone(), topic_id: topic.id, partition, state, version });
            }

            match write(registry, &states, checks).await? {
                StateWriteResult::All => {}
                StateWriteResult::Conflict => continue,
                StateWriteResult::IdInUse => return Ok(None),
            }

            departures.left += left;
            if !awaited.is_empty() {
                departures.awaited.insert(name.clone(), awaited);
            }
            break;
        }
    }
    Ok(Some(departures))
}

/// The result of writing partition states to the registry.
enum StateWriteResult {
    All,
    /// One of the states has changed meanwhile.
    Conflict,
    /// Another broker has registered with this id.
    IdInUse,
}

/// Writes `states` in chunks. Each chunk is one transaction with the operations `vacant`, which check that no
/// broker is registered with this id. If a chunk is refused, the earlier chunks remain written.
async fn write(
    registry: &Registry,
    states: &[NewState],
    vacant: &[Op],
) -> Result<StateWriteResult, RegistryError> {
    for chunk in states.chunks(STATES_MAX) {
        match registry.set_states(chunk, vacant).await {
            Ok(()) => {}
            // `part` is the index of the refused operation, and the states precede the checks.
            Err(RegistryError::Refused { part, .. }) if part < chunk.len() => {
                return Ok(StateWriteResult::Conflict);
            }
            Err(RegistryError::Refused { .. }) => return Ok(StateWriteResult::IdInUse),
            Err(error) => return Err(error),
        }
    }
    Ok(StateWriteResult::All)
}

impl WithdrawalSummary {
    /// Logs the summary. `is_replaced` means that the broker lacks replicas, rather than only having corrupt
    /// replicas.
    fn log(&self, me: BrokerId, is_replaced: bool) {
        if self.left > 0 && is_replaced {
            tracing::warn!(
                broker = %me,
                partitions = self.left,
                "this data directory isn't the one that this broker used last: it leaves the replicas in sync, and is refilled from the others"
            );
        } else if self.left > 0 {
            tracing::warn!(broker = %me, partitions = self.left, "logs are corrupt: they leave the replicas in sync until they are repaired");
        }

        for (topic, partitions) in self.awaited.iter().take(LOGGED_MAX) {
            let partitions: Vec<i32> = partitions.iter().map(|partition| partition.raw()).collect();
            tracing::error!(
                broker = %me, %topic, ?partitions,
                "no leader: the only replica in sync is in the data directory that this broker used last; start the broker with that one, or, once all other brokers run, accept the loss of the records that they lack: loggos topic elect-leaders --unclean {topic}"
            );
        }
        if self.awaited.len() > LOGGED_MAX {
            tracing::error!(
                topics = self.awaited.len() - LOGGED_MAX,
                "more topics have no leader until the previous data directory is back"
            );
        }
    }
}
