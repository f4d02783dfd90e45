//! The state machine of a simulated server: the real tree, fed with values as the driver feeds it.

use bytes::Bytes;
use loggos_coordinator::paxos::ballot::Slot;
use loggos_coordinator::paxos::membership::ConfigHistory;
use loggos_coordinator::paxos::value::SlotValue;
use loggos_coordinator::tree::{AppliedEntry, Tree, TreeCommand, TreeEntry};
use loggos_protocol::ids::Zxid;

pub use loggos_coordinator::tree::{ConnectionFence, SessionStamp};

/// A client of the world.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u32);

/// The effect of one part of a value.
#[derive(Clone, Debug)]
pub struct Effect {
    /// The entry; `None` for a membership.
    pub command: Option<TreeCommand>,
    /// The tree's result.
    pub applied: AppliedEntry,
}

/// The tree.
#[derive(Clone, Debug)]
pub struct Replica {
    /// The real thing.
    pub tree: Tree,
    /// The memberships that have taken effect.
    configs: ConfigHistory,
}

impl Replica {
    /// The first state of a server that begins with these memberships.
    pub fn new(configs: ConfigHistory) -> Self {
        Self { tree: Tree::default(), configs }
    }

    /// Applies a slot's value, entry by entry: `each` looks at every effect with the state right after it.
    pub fn apply(
        &mut self,
        slot: Slot,
        value: &SlotValue,
        mut each: impl FnMut(&Effect, &Self),
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        let mut keep = |effect: Effect, replica: &Self| {
            each(&effect, replica);
            effects.push(effect);
        };
        match value {
            SlotValue::Noop => {}
            SlotValue::LeaderStart { ballot, time } => self.tree.lead(ballot.raw(), time.raw()),
            SlotValue::Config { config, time } if self.configs.admits(slot) => {
                self.configs.push(slot, config.clone());
                let text = |zxid: Zxid| Bytes::from(format!("{:?} {zxid}", config.voters()));
                let applied = self.tree.configure(time.raw(), text);
                keep(Effect { command: None, applied }, self);
            }
            SlotValue::Config { .. } => {}
            SlotValue::Batch(batch) => {
                for bytes in &batch.entries {
                    let command =
                        TreeCommand::decode(bytes).expect("entries are chosen as they were submitted");
                    let entry = TreeEntry { time_ms: batch.time.raw(), command };
                    let applied = self.tree.apply(&entry);
                    keep(Effect { command: Some(entry.command), applied }, self);
                }
            }
        }
        effects
    }

    /// All of it as bytes.
    pub fn snapshot(&self) -> Bytes {
        self.tree.snapshot().into()
    }

    /// Reads it back, with the memberships that stand in its head.
    pub fn restore(configs: ConfigHistory, bytes: &[u8]) -> Self {
        Self { tree: Tree::restore(bytes).expect("snapshots are verified before they are used"), configs }
    }

    /// Equal states have equal digests.
    pub fn digest(&self) -> u64 {
        let tree = &self.tree;
        tree.digest() ^ tree.epoch().rotate_left(32) ^ tree.zxid().raw().unsigned_abs()
    }
}
