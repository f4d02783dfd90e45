//! Reads and continues a manifest that has lost a page. Every part ends with the root of its time, so the
//! lost part's predecessor lists all others. Nothing is discarded: an object that is put back is read again.
//!
//! These rules keep a loss from spreading:
//!
//! - Nothing here writes to the store, and a page is salvaged only after `is_lost`. A timeout or a mistyped
//!   URL stays an error.
//! - A salvaged page covers all live offsets of the lost one. Those that no intact root lists get an entry
//!   that points at the lost object, so a reader fails there unless the head has accepted that gap.
//! - A continued manifest refers to the lost root itself, and `page_of` always tries the real page first.
//! - Readers get the likeliest of several predecessors. Garbage collection must not guess which parts stay,
//!   so it uses `substitute`, which gives up if there is a choice.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use loggos_protocol::ids::Offset;

use super::History;
use crate::{Entry, Head, Location, Page, PartName, TierError};

/// How every page begins.
const PAGE_PREFIX: &[u8] = br#"{"entries":["#;
/// The predecessors that are tried. If so many are unreadable, all are probably archived.
const CANDIDATES_MAX: usize = 16;

impl History {
    /// The page of one of a head's entries, or what is left of it.
    pub fn page_of(&self, head: &Head, entry: &Entry) -> Result<Arc<Page>, TierError> {
        match self.page(&entry.location) {
            Err(error) if entry.is_page() && self.is_lost(&entry.location, &error)? => {
                self.salvage(head, entry).map(Arc::new)
            }
            read => read,
        }
    }

    /// Whether `error` lies in the stored object, and didn't happen in transit.
    pub fn is_lost(&self, location: &Location, error: &TierError) -> Result<bool, TierError> {
        if !self.is_right_store.load(Ordering::Relaxed) {
            return Ok(false);
        }
        if !matches!(error, TierError::Corrupt(_)) || location.len == 0 {
            return Ok(error.is_data_loss());
        }

        // Damage in transit wouldn't give the same wrong bytes to two requests for different ranges.
        let name = location.part.to_string();
        let alone = self.store.get(&name, Some(location.range()))?;
        let longer = self.store.get(&name, Some(0..location.range().end))?;
        Ok(crc32fast::hash(&alone) != location.crc && longer.ends_with(&alone))
    }

    /// Whether a reader goes on after `error` in the part that ends at `end`.
    pub fn is_skipped(&self, head: &Head, location: &Location, end: Offset, error: &TierError) -> bool {
        head.skips(end) && matches!(self.is_lost(location, error), Ok(true))
    }

    /// The root that a head's next part continues. A lost one becomes its first page.
    pub fn root_to_continue(&self, head: &Head) -> Result<Page, TierError> {
        let Some(entry) = head.entry() else { return Ok(Page::default()) };
        match self.page(&entry.location) {
            Err(error) if self.is_lost(&entry.location, &error)? => {
                Ok(Page { entries: vec![entry], ..self.salvage(head, &entry)? })
            }
            read => Ok(Page::clone(&*read?)),
        }
    }

    /// The head and the root from which the offsets from `end` on are uploaded again.
    ///
    /// This deletes and commits nothing: `head` stays in force until the caller commits its upload. The new
    /// root covers every live offset before `end`. Entries that end by then are kept whole, and a page that
    /// crosses `end` is replaced by its children. Any other entry is kept as a reference to its part.
    pub fn truncated(&self, head: &Head, end: Offset) -> Result<(Head, Page), TierError> {
        if end <= head.start {
            return Ok((head.emptied(head.start), Page::default()));
        }

        let mut root = Page { epochs: self.root(head)?.epochs.clone(), ..Page::default() };
        root.epochs.retain(|(_, first)| *first < end);
        self.walk(&Head { gaps: None, ..*head }, |entry| {
            if entry.start >= end {
                return ControlFlow::Break(());
            }

            if entry.end <= end && entry.level != Entry::LOST {
                root.entries.push(*entry);
            } else if entry.is_page() {
                return ControlFlow::Continue(true);
            } else {
                // An empty location stands for the root at the end of its part.
                let location = Location { position: 0, len: 0, crc: 0, ..entry.location };
                root.entries.push(Entry {
                    level: Entry::ROOT,
                    location,
                    end: entry.end.min(end),
                    bytes: 1,
                    ..*entry
                });
            }
            ControlFlow::Continue(false)
        })?;

        Ok((Head { end, bytes: root.entries.iter().map(|entry| entry.bytes).sum(), ..*head }, root))
    }

    /// All that a lost page can have listed, with its own part last; `None` if that is uncertain.
    ///
    /// A page lies in the last part that it covers, and the root before that part lists all earlier ones. The
    /// result may list more parts than the page did, so it serves only to keep parts.
    pub(crate) fn substitute(&self, lost: &Entry) -> Result<Option<Page>, TierError> {
        let Some(root) = self.unrivalled_predecessor(&lost.location)? else { return Ok(None) };
        let start = root.entries.last().map_or(lost.end, |last| last.end);
        let entries = [&root.entries[..], &[Entry { level: 0, start, ..*lost }]].concat();
        Ok((start < lost.end).then(|| Page { entries, ..Page::default() }))
    }

    /// The root of the part just before a lost page's, unless a failed upload has the same sequence number.
    fn unrivalled_predecessor(&self, lost: &Location) -> Result<Option<Arc<Page>>, TierError> {
        if let Some(known) = self.unrivalled.lock().get(lost) {
            return Ok(Some(known));
        }

        let part = lost.part;
        let mut listed: BTreeMap<_, Vec<PartName>> = BTreeMap::new();
        self.store.list(&part.directory(), &mut |object| {
            if let Some(other) = PartName::parse(&object.name)
                && other.lineage() == part.lineage()
            {
                listed.entry(other.stamp.sequence).or_default().push(other);
            }
        })?;
        let numbered = |sequence| listed.get(&sequence).map_or(&[][..], Vec::as_slice);

        let Some([only]) = part.stamp.sequence.checked_sub(1).map(numbered) else { return Ok(None) };
        let Some(root) = self.trailer(only)? else { return Ok(None) };

        // If the true predecessor is lost too, this root may be a failed upload's. It then lists that
        // upload's earlier parts in place of the committed ones, which would pass for garbage.
        let has_rival = |own: PartName| {
            own.lineage() == part.lineage() && numbered(own.stamp.sequence).iter().any(|other| *other != own)
        };
        let lists_rival = root.entries.iter().any(|entry| has_rival(entry.location.part));
        // Its pages may hide further parts. Giving up costs only space, until the lost page expires.
        let may_hide_rival = listed.range(..only.stamp.sequence).any(|(_, rivals)| rivals.len() > 1);
        if lists_rival || may_hide_rival {
            return Ok(None);
        }

        let root = Arc::new(root);
        self.unrivalled.lock().insert(*lost, Arc::clone(&root));
        Ok(Some(root))
    }

    /// Rebuilds a lost page from an intact root, with an entry for the offsets that it lacks at either end.
    fn salvage(&self, head: &Head, lost: &Entry) -> Result<Page, TierError> {
        let own = if lost.location.len == 0 { self.trailer(&lost.location.part)? } else { None };
        let mut page = match own {
            Some(own) => own,
            None => self.predecessor(head, lost)?,
        };

        let start = lost.start.max(head.start);
        page.entries.retain(|entry| entry.start < lost.end && entry.end > start);
        let first = page.entries.first().map_or(start, |first| first.start);
        let end = page.entries.last().map_or(start, |last| last.end);

        // An accepted gap looks like a lost part, which readers skip.
        let gap = |start, end| {
            let level = if head.skips(end) { 0 } else { Entry::LOST };
            (start < end).then_some(Entry { level, start, end, bytes: 1, ..*lost })
        };
        page.entries.splice(..0, gap(start, first));
        page.entries.extend(gap(end, lost.end));

        if page.epochs.last().is_none_or(|(epoch, first)| *epoch < head.last_epoch && *first < end) {
            page.epochs.push((head.last_epoch, end));
        }
        Ok(Page { producers: None, ..page })
    }

    /// The last intact root before a lost page; an empty one if there is none.
    fn predecessor(&self, head: &Head, lost: &Entry) -> Result<Page, TierError> {
        if let Some(known) = self.salvaged.lock().get(&lost.location) {
            return Ok(Page::clone(&known));
        }

        let part = lost.location.part;
        let mut listed = BTreeSet::new();
        self.store.list(&part.directory(), &mut |object| listed.extend(PartName::parse(&object.name)))?;
        let is_earlier = |other: &&PartName| {
            other.lineage() == part.lineage()
                && other.stamp < part.stamp
                && other.stamp.sequence < part.stamp.sequence
        };
        let candidates = Vec::from_iter(listed.iter().rev().filter(is_earlier).take(CANDIDATES_MAX));

        let end = |root: &Page| root.entries.last().map(|last| last.end);
        // A failed upload has the stamp of its retry, and may list parts that never arrived.
        let absent = |root: &Page| {
            let live = root.entries.iter().filter(|entry| entry.end > head.start);
            live.filter(|entry| !listed.contains(&entry.location.part)).count()
        };

        for rivals in candidates.chunk_by(|one, other| one.stamp == other.stamp) {
            let roots = rivals.iter().map(|rival| self.trailer(rival)).collect::<Result<Vec<_>, _>>()?;
            let likeliest = roots.into_iter().flatten().max_by_key(|root| (Reverse(absent(root)), end(root)));
            if let Some(root) = likeliest {
                if lost.location.len > 0 {
                    self.salvaged.lock().insert(lost.location, Arc::new(root.clone()));
                }
                return Ok(root);
            }
        }

        let Some(origin) = lost.origin else { return Ok(Page::default()) };
        Ok(self.trailer(&origin)?.unwrap_or_default())
    }

    /// The root at the end of a part. It has no checksum, but each of its entries has one.
    fn trailer(&self, part: &PartName) -> Result<Option<Page>, TierError> {
        let content = match self.store.get(&part.to_string(), None).map_err(TierError::from) {
            Err(error) if error.is_data_loss() => return Ok(None),
            content => content?,
        };

        let position = content.windows(PAGE_PREFIX.len()).rposition(|window| window == PAGE_PREFIX);
        let Some(root) = position.and_then(|position| Page::decode(&content[position..])) else {
            return Ok(None);
        };

        let ends_with_part = root.entries.last().is_some_and(|last| last.location.part == *part);
        let is_contiguous = root.entries.windows(2).all(|pair| pair[0].end == pair[1].start);
        Ok((ends_with_part && is_contiguous).then_some(root))
    }
}
