//! Which offsets of a partition the store has lost.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{LeaderEpoch, Offset};

use crate::head::Gaps;
use crate::store::StoreError;
use crate::{Entry, Head, History, PartName, TierError};

/// The end of a loss whose partition had no leader to report it.
pub const UNKNOWN_END: Offset = Offset::new(i64::MAX);
/// By default, S3 archives no smaller object.
const ARCHIVED_BYTES_MIN: u64 = 128 << 10;
/// A partition of over so many bytes is read by so many threads.
const PARALLEL_READS: (u64, usize) = (64 << 20, 4);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub offsets: Range<Offset>,
    pub cause: String,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { offsets: Range { start, end }, cause } = self;
        if *end == UNKNOWN_END {
            write!(f, "any offsets from {start} on: {cause}")
        } else {
            write!(f, "offsets {start}-{}: {cause}", end.plus(-1))
        }
    }
}

/// The gaps of ordered losses.
pub fn gaps(losses: &[Loss]) -> Option<Gaps> {
    Gaps::of(&Vec::from_iter(losses.iter().map(|loss| loss.offsets.clone())))
}

/// The losses that a head doesn't skip; all of them, if it skips more than was accepted.
/// A head has room for only a few ranges, which can span intact parts. A new loss in one of those shows only
/// in the number of lost offsets.
pub fn unaccepted(head: &Head, losses: Vec<Loss>) -> Vec<Loss> {
    let (skipped, others): (Vec<_>, _) =
        losses.iter().cloned().partition(|loss| head.skips(loss.offsets.end));
    let found = gaps(&skipped).map(|gaps| gaps.offsets);
    let accepted = head.gaps.map(|gaps| gaps.offsets);
    if found > accepted { losses } else { others }
}

/// Batches without records that stand for lost offsets.
pub fn placeholders(offsets: Range<Offset>, epoch: LeaderEpoch) -> Vec<Batch> {
    let end = offsets.end.raw();
    let step = i64::from(i32::MAX);
    let bases = (offsets.start.raw()..end).step_by(step as usize);
    bases
        .map(|base| Batch::placeholder(Offset::new(base), (end - base).min(step) as i32 - 1, epoch))
        .collect()
}

/// Compares a head's parts with a listing. It finds a new corrupt body only if it `reads_all`.
pub fn find(history: &History, head: &Head, reads_all: bool) -> Result<Vec<Loss>, TierError> {
    let leaves = history.leaves(head, head.start)?;
    let store = history.store();
    let mut lengths = BTreeMap::new();
    for directory in BTreeSet::from_iter(leaves.iter().map(|leaf| leaf.location.part.directory())) {
        store.list(&directory, &mut |object| {
            if let Some(part) = PartName::parse(&object.name) {
                lengths.insert(part, object.len);
            }
        })?;
    }

    if reads_all && head.bytes > PARALLEL_READS.0 {
        // The loop below reads only the parts that have failed here.
        std::thread::scope(|scope| {
            for share in leaves.chunks(leaves.len() / PARALLEL_READS.1 + 1) {
                let is_outage =
                    |leaf: &Entry| history.check(&leaf.location).is_err_and(|error| !error.is_data_loss());
                // If no thread starts, the loop below reads this share too.
                let _ = std::thread::Builder::new().spawn_scoped(scope, move || share.iter().any(is_outage));
            }
        });
    }

    // A listing doesn't show the storage class, but lifecycle rules archive the oldest objects first.
    let mut losses = Vec::new();
    // So probing ends at the first readable part that is large enough to have been archived.
    let mut readable_len = 0;
    for leaf in leaves {
        let name = leaf.location.part.to_string();
        let probe = || store.get(&name, Some(0..1)).map(drop).map_err(TierError::from);
        let checked = match lengths.get(&leaf.location.part) {
            None => Err(StoreError::NotFound(name).into()),
            Some(len) if *len < leaf.location.range().end || leaf.level == Entry::LOST => {
                // The probe lets an outage or an archived object be reported as such, and not as corruption.
                probe().and(Err(TierError::Corrupt(name)))
            }
            Some(_) if reads_all || head.skips(leaf.end) => history.check(&leaf.location),
            Some(&len)
                if readable_len == 0 || (readable_len < ARCHIVED_BYTES_MIN && len >= ARCHIVED_BYTES_MIN) =>
            {
                let probed = probe();
                if probed.is_ok() {
                    readable_len = len;
                }
                probed
            }
            Some(_) => Ok(()),
        };

        // An outage fails the search, so that no intact part is accepted as lost.
        match checked {
            Err(error) if error.is_data_loss() => {
                losses.push(Loss { offsets: leaf.start.max(head.start)..leaf.end, cause: error.to_string() });
            }
            checked => checked?,
        }
    }
    Ok(losses)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::history::tests::{builder, upload};
    use crate::store::Store;
    use crate::store_sim::MemoryStore;

    #[test]
    fn readers_skip_no_part_between_accepted_losses() {
        let skipped = |lost: &[i64]| {
            let loss =
                |at: &i64| Loss { offsets: Offset::new(at - 1)..Offset::new(*at), cause: String::new() };
            let head = Head { gaps: gaps(&Vec::from_iter(lost.iter().map(loss))), ..Head::default() };
            Vec::from_iter((0..100).filter(|end| head.skips(Offset::new(*end))))
        };
        for lost in [&[][..], &[7], &[1, 90], &[1, 2, 3, 20, 21, 40, 90, 91]] {
            assert_eq!(skipped(lost), lost);
        }
        assert_eq!(skipped(&[1, 20, 22, 40, 90]), [1, 20, 21, 22, 40, 90]);
    }

    #[test]
    fn any_lost_part_costs_only_its_offsets_until_it_is_uploaded_again_or_put_back() {
        for lost in 0..11 {
            let store = Arc::new(MemoryStore::default());
            let mut builder = builder();
            (0..11).for_each(|_| drop(upload(&mut builder, &store, 2)));
            let history = || History::new(store.clone());
            let found = |head: &Head| {
                Vec::from_iter(
                    find(&history(), head, true)
                        .unwrap()
                        .into_iter()
                        .map(|loss| (loss.offsets.start, loss.offsets.end)),
                )
            };
            let part = history().parts_from(&builder.head, Offset::new(2 * lost), 1).unwrap()[0];
            let (name, content) = store.objects.lock().remove_entry(&part.location.part.to_string()).unwrap();
            builder.root = history().root_to_continue(&builder.head).unwrap();
            upload(&mut builder, &store, 2);
            let continued = builder.head;
            assert_eq!(found(&continued), [(part.start, part.end)]);

            // The disk has the second half of the part.
            (builder.head, builder.root) = history().truncated(&continued, part.start.next()).unwrap();
            upload(&mut builder, &store, 30);
            assert_eq!(found(&builder.head), [(part.start, part.start.next())]);
            store.put(&name, content).unwrap();
            assert_eq!([found(&continued), found(&builder.head)].concat(), []);
        }
    }

    #[test]
    fn nothing_is_salvaged_from_a_store_that_may_be_the_wrong_one() {
        let mut builder = builder();
        upload(&mut builder, &Arc::new(MemoryStore::default()), 2);
        let elsewhere = History::new(Arc::new(MemoryStore::default()));

        elsewhere.set_right_store(false);
        assert!(elsewhere.root(&builder.head).is_err());
        elsewhere.set_right_store(true);
        assert!(elsewhere.root(&builder.head).is_ok(), "a lost root has a substitute");
    }

    #[test]
    fn a_failed_upload_is_no_substitute_for_lost_parts() {
        let store = Arc::new(MemoryStore::default());
        let mut committed = builder();
        upload(&mut committed, &store, 2);

        let mut failed = builder();
        failed.head = committed.head;
        failed.root = committed.root.clone();
        upload(&mut failed, &store, 2);
        upload(&mut failed, &store, 2);

        // The next leader commits three parts, and the store loses the last two.
        committed.writer.1 = loggos_protocol::ids::LeaderEpoch::new(3);
        upload(&mut committed, &store, 2);
        upload(&mut committed, &MemoryStore::default(), 2);
        upload(&mut committed, &MemoryStore::default(), 2);

        assert!(History::new(store).substitute(&committed.head.entry().unwrap()).unwrap().is_none());
    }
}
