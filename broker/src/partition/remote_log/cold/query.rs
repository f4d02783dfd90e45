//! Lookups in a manifest, the tree of pages that lists a partition's parts. Each lookup reads one or two
//! paths of pages. Pure.

use std::ops::ControlFlow;
use std::sync::Arc;

use loggos_protocol::ids::{Offset, Timestamp};
use loggos_tier::{Entry, Head, History, Page};

/// The most parts that are read ahead of a reader.
pub(super) const AHEAD_PARTS_MAX: usize = 24;

/// A lookup in a manifest. The result stays valid for later heads of the same manifest, because remote
/// storage already has all offsets before `upto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ManifestQuery {
    /// The part that contains this offset, and the following parts that need no other page.
    Parts(Offset),
    /// The first part with offsets in `from..upto` and a record at or after `time`.
    Time { time: Timestamp, from: Offset, upto: Offset },
    /// The entry with the max timestamp among those within `from..upto`, then the parts that cross either
    /// bound.
    GreatestTime { from: Offset, upto: Offset },
    /// The leader epochs.
    Epochs { upto: Offset },
}

impl ManifestQuery {
    /// Runs the lookup by visiting the manifest's entries in offset order. An entry of level 0 is a part. Any
    /// other entry is a page, which `Continue(true)` descends into.
    pub(super) fn run<E>(
        self,
        head: &Head,
        page: impl Fn(&Entry) -> Result<Arc<Page>, E>,
    ) -> Result<Page, E> {
        let mut found = Page::default();
        let mut greatest = None::<Entry>;
        let entries = &mut found.entries;
        match self {
            Self::Parts(offset) => History::walk_pages(head, page, |entry| {
                if entries.len() > AHEAD_PARTS_MAX || (entry.level > 0 && !entries.is_empty()) {
                    return ControlFlow::Break(());
                }
                if entry.level == 0 && entry.end > offset {
                    entries.push(*entry);
                }
                ControlFlow::Continue(entry.end > offset)
            })?,
            Self::Time { time, from, upto } => History::walk_pages(head, page, |entry| {
                let is_match = entry.start < upto && entry.end > from && entry.max_timestamp >= time;
                if is_match && entry.level == 0 {
                    entries.push(*entry);
                    return ControlFlow::Break(());
                }
                ControlFlow::Continue(is_match)
            })?,
            Self::GreatestTime { from, upto } => History::walk_pages(head, page, |entry| {
                let is_within = entry.start >= from && entry.end <= upto;
                if is_within && greatest.is_none_or(|known| known.max_timestamp < entry.max_timestamp) {
                    greatest = Some(*entry);
                }
                let crosses = !is_within && entry.start < upto && entry.end > from;
                if crosses && entry.level == 0 {
                    entries.push(*entry);
                }
                ControlFlow::<(), _>::Continue(crosses)
            })?,
            Self::Epochs { .. } => {
                if let Some(root) = head.entry() {
                    found.epochs = page(&root)?.epochs.clone();
                }
                None
            }
        };

        found.entries.splice(..0, greatest);
        Ok(found)
    }
}
