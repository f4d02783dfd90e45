//! The value of a slot. Paxos interprets only the no-op, `LeaderStart` and the membership; the rest are
//! batches of opaque entries.

use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::ids::Timestamp;

use super::ballot::Ballot;
use super::membership::EnsembleConfig;

/// The value of a slot. Cloning is cheap: payloads are shared.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SlotValue {
    /// Fills a gap in the log, or one of the `alpha` slots that must pass between the choice of a membership
    /// and its taking effect.
    Noop,
    /// The first new value of each leadership. The ballot of the latest applied `LeaderStart` is the tree's
    /// epoch.
    LeaderStart {
        ballot: Ballot,
        /// The leader's time.
        time: Timestamp,
    },
    /// A new membership, which takes effect `PaxosOptions::alpha` slots after the slot in which it is chosen.
    Config {
        config: Arc<EnsembleConfig>,
        /// The leader's time.
        time: Timestamp,
    },
    /// Clients' entries, in order.
    Batch(Arc<EntryBatch>),
}

/// A batch of opaque entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EntryBatch {
    /// The leader's time.
    pub time: Timestamp,
    /// The entries, which only the state machine interprets.
    pub entries: Vec<Bytes>,
}

impl SlotValue {
    pub fn batch(time: Timestamp, entries: Vec<Bytes>) -> Self {
        Self::Batch(Arc::new(EntryBatch { time, entries }))
    }

    pub fn config(&self) -> Option<&Arc<EnsembleConfig>> {
        match self {
            Self::Config { config, .. } => Some(config),
            _ => None,
        }
    }

    /// The approximate bytes that the value takes in memory, on the wire and on disk.
    pub fn weight(&self) -> usize {
        match self {
            Self::Noop | Self::LeaderStart { .. } => 32,
            Self::Config { config, .. } => 64 + 128 * config.members.len(),
            Self::Batch(batch) => 32 + batch.entries.iter().map(|entry| entry.len() + 8).sum::<usize>(),
        }
    }

    /// How many entries the value counts as, towards the snapshot threshold.
    pub fn entry_count(&self) -> u64 {
        match self {
            Self::Batch(batch) => batch.entries.len() as u64,
            _ => 1,
        }
    }
}
