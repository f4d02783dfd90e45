//! Lookups in a manifest, the tree of index pages that lists a partition's objects in remote storage (its
//! *parts*). Each lookup reads one or two paths from the root to a leaf. Pure.

use std::ops::ControlFlow;
use std::sync::Arc;

use loggos_protocol::ids::{Offset, Timestamp};
use loggos_tier::{Entry, Head, History, Page};

/// The most remote log objects (parts) that are downloaded ahead of a reader.
pub(super) const AHEAD_PARTS_MAX: usize = 24;

/// A lookup in a manifest, the index of a partition's remote objects (parts). A cached result stays valid as
/// later uploads extend the manifest, because remote storage already has all offsets before `upto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ManifestQuery {
    /// Finds the remote object that contains this offset, and the following objects that the same index page
    /// lists.
    Parts(Offset),
    /// Finds the first remote object that has offsets in `from..upto`, and a max timestamp at or after
    /// `time`.
    Time { time: Timestamp, from: Offset, upto: Offset },
    /// Finds the candidates for the max timestamp in `from..upto`: first the index entry with the greatest
    /// timestamp among those wholly inside the range, then the objects that are partly inside.
    GreatestTime { from: Offset, upto: Offset },
    /// Finds the remote log's leader epochs with their start offsets. `upto` only distinguishes cached
    /// results.
    Epochs { upto: Offset },
}

impl ManifestQuery {
    /// Runs the lookup by visiting the entries of the remote log's index tree in offset order. `page` loads
    /// an index page. An entry of level 0 is an object with records. Any other entry is a page, which the
    /// walk descends into if the visitor returns `Continue(true)`.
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
