//! Turns a state into writes. A large state goes into the child `base`, and the node then holds only the
//! changes, so an acknowledgement costs a small write however many records wait.
//!
//! The *node* is the share partition's node in the registry, and a *sequence* numbers a write of it. `take`
//! assumes that its write succeeds, and nothing undoes that. This is safe because no other write follows
//! before `written`: the caller repeats the same one, or drops this writer with the whole state.

use std::collections::BTreeMap;

use loggos_protocol::ids::Offset;

use crate::Offsets;
use crate::runs::Runs;
use crate::stored::{Overlay, PendingLetters, Stored};

/// The most that a node holds, apart from pending letters.
const NODE_BYTES: usize = 1 << 10;
/// So few runs need no base.
const FEW_RUNS: usize = 32;

/// What the next write must know of a state's node.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeStat {
    pub version: i32,
    pub has_base: bool,
}

/// What a write does to the child `base`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BaseChange {
    None,
    Create(Vec<u8>),
    Set(Vec<u8>),
    Delete,
}

/// One atomic write, which must fail unless the node has `version`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub sequence: u64,
    pub version: i32,
    pub node: Vec<u8>,
    pub base: BaseChange,
    /// Whether it is a leader's first, which must also fail unless the registry names that leader.
    pub is_claim: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Written,
    /// It may be repeated.
    NotWritten,
    /// Another leader may have claimed the node, or it was reset or deleted.
    Fenced,
}

impl Write {
    pub fn bytes(&self) -> usize {
        match &self.base {
            BaseChange::Create(base) | BaseChange::Set(base) => self.node.len() + base.len(),
            BaseChange::None | BaseChange::Delete => self.node.len(),
        }
    }

    /// The outcome of this write, from the version and the data that the node has now.
    pub fn outcome(&self, node: Option<(i32, &[u8])>) -> Outcome {
        match node {
            Some((version, _)) if version == self.version => Outcome::NotWritten,
            // Another claim in this leader epoch may have written the same node over another base.
            _ if matches!(self.base, BaseChange::Create(_) | BaseChange::Set(_)) => Outcome::Fenced,
            Some(node) if node == (self.version.wrapping_add(1), &self.node) => Outcome::Written,
            _ => Outcome::Fenced,
        }
    }
}

#[derive(Debug)]
struct Base {
    sequence: u64,
    end: Offset,
    /// The ends of the ranges that have changed since, by their starts.
    changed: BTreeMap<Offset, Offset>,
}

#[derive(Debug)]
pub(crate) struct Writer {
    /// The last sequence that is durable.
    durable: u64,
    /// The last sequence that was handed out.
    taken: u64,
    is_dirty: bool,
    is_claimed: bool,
    node: NodeStat,
    base: Option<Base>,
}

impl Writer {
    pub const fn new(sequence: u64, node: NodeStat) -> Self {
        let durable = sequence;
        let taken = sequence;
        // The claim is due even without changes. A stored base isn't reused, because what has changed since
        // it was written is unknown here.
        Self { durable, taken, is_dirty: true, is_claimed: false, node, base: None }
    }

    pub const fn durable(&self) -> u64 {
        self.durable
    }

    /// The sequence that will contain all changes so far.
    pub const fn latest(&self) -> u64 {
        self.taken + self.is_dirty as u64
    }

    pub const fn can_write(&self) -> bool {
        self.is_dirty && self.taken == self.durable
    }

    /// Notes that the stored form of `offsets` has changed, and returns the sequence that will contain that.
    pub fn change(&mut self, Offsets { mut start, end }: Offsets) -> u64 {
        self.is_dirty = true;

        // Offsets from the base's end on need no note, because `take` always writes their runs.
        if let Some(base) = self.base.as_mut().filter(|base| start < end.min(base.end)) {
            let mut end = end.min(base.end);
            // Merge the changed ranges that overlap or touch this one.
            while let Some((&from, &to)) =
                base.changed.range(..=end).next_back().filter(|(_, to)| **to >= start)
            {
                base.changed.remove(&from);
                start = start.min(from);
                end = end.max(to);
            }
            base.changed.insert(start, end);
        }

        self.latest()
    }

    /// The next write, of `head` with these runs.
    pub fn take(&mut self, mut head: Stored, runs: &Runs) -> Write {
        assert!(self.can_write(), "one write is in flight at a time");
        self.taken += 1;
        self.is_dirty = false;
        head.sequence = self.taken;

        // The pending batch changes often, so it stays out of the base and doesn't count towards the node's
        // size.
        let pending = head.pending.take();
        let changes = match &self.base {
            Some(base) if runs.len() > FEW_RUNS => {
                let replaced: Vec<_> = base.changed.iter().map(|(start, end)| *start..*end).collect();
                let runs = runs.stored(replaced.iter().cloned().chain(std::iter::once(base.end..head.end)));
                let overlay = Overlay { base_sequence: base.sequence, replaced };
                Some(Stored { runs, pending: None, ..head }.encode_over(Some(&overlay)))
            }
            _ => None,
        };
        let (mut node, base) = match changes.filter(|node| node.len() <= NODE_BYTES) {
            Some(node) => (node, BaseChange::None),
            None => self.rewrite(head, runs),
        };

        node.extend(pending.iter().flat_map(PendingLetters::encode));
        Write { sequence: self.taken, version: self.node.version, node, base, is_claim: !self.is_claimed }
    }

    fn rewrite(&mut self, head: Stored, runs: &Runs) -> (Vec<u8>, BaseChange) {
        let whole =
            Stored { runs: runs.stored(std::iter::once(Offset::ZERO..head.end)), pending: None, ..head }
                .encode();
        let is_large = whole.len() > NODE_BYTES;
        self.base =
            is_large.then(|| Base { sequence: head.sequence, end: head.end, changed: BTreeMap::new() });

        let no_changes =
            || head.encode_over(Some(&Overlay { base_sequence: head.sequence, replaced: Vec::new() }));
        let had_base = std::mem::replace(&mut self.node.has_base, is_large);
        match (had_base, is_large) {
            (false, false) => (whole, BaseChange::None),
            (true, false) => (whole, BaseChange::Delete),
            (false, true) => (no_changes(), BaseChange::Create(whole)),
            (true, true) => (no_changes(), BaseChange::Set(whole)),
        }
    }

    pub fn written(&mut self, sequence: u64) {
        assert!(sequence == self.taken && sequence == self.durable + 1, "writes complete once and in order");
        self.durable = sequence;
        self.is_claimed = true;
        self.node.version = self.node.version.wrapping_add(1);
    }
}
