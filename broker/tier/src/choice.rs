//! Which snapshot a restore takes, and what that lacks of the chosen topics.

use std::fmt;

use loggos_protocol::ids::{Timestamp, TopicName, TopicPartition};
use loggos_trust::ClusterSecret;

use crate::decisions;
use crate::loss::Loss;
use crate::snapshot::{self, Inexact, Nodes, Snapshot, SnapshotError, Summary};
use crate::store::Store;

/// A restore goes back so far for whole transactions, without being told to.
const SETBACK_MAX_MS: i64 = 300_000;

/// Something that a restore can't bring back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Missing {
    Records(TopicPartition, Loss),
    /// A later snapshot is unreadable, for this reason.
    Snapshot(String),
    /// Transactions may be incomplete, for this reason.
    Transactions(String),
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Records(partition, loss) => write!(f, "{partition}, {loss}"),
            Self::Snapshot(why) => write!(f, "what a later snapshot had: {why}"),
            Self::Transactions(why) => write!(f, "maybe parts of transactions: {why}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The newest in which all transactions are whole.
    Consistent,
    UpTo(Timestamp),
    Number(u64),
}

#[derive(Debug, thiserror::Error)]
pub enum ChoiceError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("no kept snapshot fits")]
    NoSnapshot,
    #[error("the last consistent snapshot is much older than the newest: {reason}")]
    Setback { consistent: Timestamp, reason: String },
}

#[derive(Debug)]
pub struct Choice {
    pub summary: Summary,
    /// The snapshot, with the chosen topics only.
    pub snapshot: Snapshot,
    pub nodes: Nodes,
    pub skipped: Vec<TopicName>,
    pub missing: Vec<Missing>,
    /// The records that `remote.log.copy.disable` has kept out of the store.
    pub paused: Vec<Missing>,
}

/// Chooses among `kept` for the topics that `selects` accepts.
pub fn choose(
    store: &dyn Store,
    kept: &[Summary],
    wanted: Wanted,
    selects: &dyn Fn(&TopicName) -> bool,
    secret: Option<&ClusterSecret>,
) -> Result<Choice, ChoiceError> {
    let fits = |summary: &&Summary| match wanted {
        Wanted::Consistent => true,
        Wanted::UpTo(time) => summary.time <= time,
        Wanted::Number(number) => summary.number == number,
    };

    let mut unreadable = Vec::new();
    // The newest snapshot that may split transactions, and why. It is taken if none is consistent.
    let mut newest_inconsistent = None::<(Choice, String)>;
    for summary in kept.iter().rev().filter(fits) {
        let mut choice = match Choice::load(store, *summary, selects, secret) {
            Err(SnapshotError::Tier(error)) if error.is_data_loss() => {
                unreadable.push(error);
                continue;
            }
            loaded => loaded?,
        };
        choice.missing.extend(unreadable.iter().map(|error| Missing::Snapshot(error.to_string())));

        if wanted == Wanted::Consistent
            && let Some(reason) = choice.inconsistency()
        {
            if newest_inconsistent.is_none() {
                newest_inconsistent = Some((choice, reason));
            }
            continue;
        }

        if let Some((newest, reason)) = newest_inconsistent {
            if newest.summary.time.raw().saturating_sub(summary.time.raw()) > SETBACK_MAX_MS {
                return Err(ChoiceError::Setback { consistent: summary.time, reason });
            }
            choice.note_setback(newest);
        }
        return Ok(choice);
    }

    let error = unreadable.pop().map_or(ChoiceError::NoSnapshot, |error| SnapshotError::Tier(error).into());
    newest_inconsistent.map(|(choice, _)| choice).ok_or(error)
}

impl Choice {
    fn load(
        store: &dyn Store,
        summary: Summary,
        selects: &dyn Fn(&TopicName) -> bool,
        secret: Option<&ClusterSecret>,
    ) -> Result<Self, SnapshotError> {
        let mut snapshot = snapshot::load(store, summary.number)?;
        let nodes = snapshot::load_nodes(store, summary.number, secret)?;
        let skipped = snapshot.topics.keys().filter(|name| !selects(name)).cloned().collect();
        snapshot.topics.retain(|name, _| selects(name));
        snapshot.inexact.retain(|one| one.partition.as_ref().is_none_or(|(topic, _)| selects(topic)));

        let mut missing = Vec::new();
        let mut paused = Vec::new();
        for inexact in &snapshot.inexact {
            if let Some((topic, id)) = inexact.partition.clone()
                && let Some(loss) = snapshot.shortfall(inexact)
            {
                let list = if inexact.is_paused() { &mut paused } else { &mut missing };
                list.push(Missing::Records(TopicPartition::new(topic, id), loss));
            }
        }

        let mut choice = Self { summary, snapshot, nodes, skipped, missing, paused };
        choice.missing.extend(choice.inconsistency().map(Missing::Transactions));
        Ok(choice)
    }

    /// Why the snapshot may have only a part of a transaction.
    fn inconsistency(&self) -> Option<String> {
        let has_ids = decisions::has_ids(&self.nodes);
        // With `rest`, the round has found that transactions may be involved. Without it, only a
        // transactional id in the snapshot suggests that.
        let splits = |one: &&Inexact| one.may_split_transactions() && (has_ids || one.rest.is_some());
        self.snapshot.inexact.iter().find(splits).map(ToString::to_string)
    }

    /// Adds what only `newest` has or knows of.
    fn note_setback(&mut self, newest: Self) {
        let own = self.snapshot.by_key();
        for (name, topic) in &newest.snapshot.topics {
            for (id, later) in &topic.partitions {
                let start = own.get(&(topic.id, *id)).map_or(later.head.start, |own| own.tail.end);
                if start < later.tail.end {
                    let cause = "their snapshot may split transactions; `--at now` takes it".to_owned();
                    let loss = Loss { offsets: start..later.tail.end, cause };
                    self.missing.push(Missing::Records(TopicPartition::new(name.clone(), *id), loss));
                }
            }
        }

        self.missing.extend(newest.missing.into_iter().filter(|one| matches!(one, Missing::Records(..))));
        self.paused.extend(newest.paused);
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{Offset, PartitionId};

    use super::*;
    use crate::snapshot::{Header, PAUSED, Rest};
    use crate::store_sim::MemoryStore;

    #[test]
    fn a_long_setback_needs_a_choice_and_a_lost_snapshot_is_listed() {
        let store = MemoryStore::default();
        let rest = Some(Rest { end: Offset::new(1), has_transactions: true });
        let short =
            Inexact { partition: Some(("a".into(), PartitionId::new(0))), reason: PAUSED.into(), rest };
        let kept = [(1, Vec::new()), (2, vec![short])].map(|(number, inexact)| {
            let snapshot =
                Snapshot { header: Header { number, ..Header::default() }, inexact, ..Snapshot::default() };
            store.put(&snapshot::name(number), snapshot.encode(&Nodes::new(), None)).unwrap();
            Summary { number, time: Timestamp::new(number as i64 * 2 * SETBACK_MAX_MS), ..Summary::default() }
        });
        let chosen = |is_selected: bool| choose(&store, &kept, Wanted::Consistent, &|_| is_selected, None);
        assert!(matches!(chosen(true), Err(ChoiceError::Setback { .. })));
        assert_eq!(chosen(false).unwrap().summary, kept[1]);
        store.delete(&[snapshot::name(2)]).unwrap();
        assert!(matches!(chosen(true).unwrap().missing[..], [Missing::Snapshot(_)]));
    }
}
