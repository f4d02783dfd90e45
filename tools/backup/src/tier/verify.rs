//! `loggos tier verify`: checks the objects that a snapshot reaches. It needs no cluster and no secret.
//!
//! A snapshot has a *head* and a *tail* for each partition. The head leads through a tree of *pages* to the
//! *parts*, the objects with the uploaded batches. The tail has the later records, in further parts and in
//! *packs*, which partitions share. Objects never change, so a later pass skips an object if all the ranges
//! that it needs of it were found intact.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::ops::ControlFlow;

use clap::Args;
use loggos_inspect::model::humanize::{self, count};
use loggos_runtime::exit::Failure;
use loggos_runtime::options::Bootstrap;
use loggos_runtime::terminal;
use loggos_tier::pack::PACKS;
use loggos_tier::snapshot::{self, PartitionSnapshot, PinCause, SnapshotError, Summary};
use loggos_tier::store::{self, Store, StoreError};
use loggos_tier::{Entry, History, Location, PARTS, TierError};
use parking_lot::Mutex;

/// The requests at once.
const THREADS: usize = 16;
/// A running cluster may collect a snapshot while it is checked; then the next pass takes the newest.
const PASSES_MAX: usize = 5;

#[derive(Args)]
pub struct Options {
    /// The object store, as given to --tier [default: the cluster's, if that is a directory]
    #[arg(value_name = "URL")]
    pub url: Option<String>,

    /// Read only the manifests, and look the other objects up in a listing
    #[arg(long)]
    quick: bool,

    /// Check all kept snapshots, and not only the last and the last exact one
    #[arg(long)]
    all: bool,

    #[command(flatten)]
    pub bootstrap: Bootstrap,
}

/// Bytes of an object that a snapshot needs: their position, their end and their CRC-32.
type Piece = (u64, u64, u32);

/// The state of one pass.
#[derive(Default)]
struct Survey {
    /// The objects that are reached, each with its pieces and a partition that needs it.
    reached: BTreeMap<String, (BTreeSet<Piece>, String)>,
    /// The missing and corrupt ones, each with its message.
    lost: BTreeMap<String, String>,
}

pub(super) fn run(url: &str, options: &Options) -> Result<(), Failure> {
    let history = History::new(store::open(url).map_err(Failure::usage)?).retrying();
    let url = store::redacted(url);
    let (snapshots, survey) = verify(&history, options.all, options.quick).map_err(Failure::failed)?;
    if !survey.lost.is_empty() {
        let message = format!("{url} has {}", count(survey.lost.len(), "missing or corrupt object"));
        return Err(Failure::Listed(message, survey.lost.into_values().collect()));
    } else if snapshots.is_empty() {
        return Err(Failure::Failed(format!("{url} has no snapshot")));
    }

    let mut out = terminal::stdout();
    for Summary { number, time, is_exact, pin, .. } in snapshots {
        let kind = if is_exact { "exact" } else { "inexact" };
        let pin = pin.map_or("", |pin| match pin.cause {
            PinCause::Shutdown => ", before a shutdown",
            PinCause::RecordDeletion => ", before a deletion of records",
            PinCause::TopicDeletion => ", before the deletion of a topic",
            PinCause::Restore => ", before a restore",
        });
        writeln!(out, "snapshot {number} of {}, {kind}{pin}", humanize::time(time, "%F %T UTC"))?;
    }

    let pieces = survey.reached.values().flat_map(|(pieces, _)| pieces);
    let bytes =
        humanize::bytes(pieces.map(|(start, end, _)| (end - start) as f64).fold(0.0, |sum, one| sum + one));
    let verdict = if options.quick { "none is missing" } else { "none is missing or corrupt" };
    Ok(writeln!(out, "{} with {bytes}: {verdict}", count(survey.reached.len(), "object"))?)
}

/// The snapshots that were checked, and the result.
fn verify(history: &History, is_all: bool, is_quick: bool) -> Result<(Vec<Summary>, Survey), TierError> {
    let store = history.store().as_ref();
    let mut intact: BTreeMap<String, BTreeSet<Piece>> = BTreeMap::new();
    let mut passes = 0;
    loop {
        let highest = snapshot::highest_number(store)?;
        let kept = snapshot::list(store)?;
        let last = kept.last().copied();
        let exact = kept.iter().rfind(|one| one.is_exact).copied();
        let chosen =
            Vec::from_iter(kept.into_iter().filter(|one| is_all || [last, exact].contains(&Some(*one))));

        let survey = Mutex::new(Survey::default());
        // The list is that of the newest intact header, so it doesn't name a lost one after it.
        if let Some(number) = highest {
            note(&survey, &snapshot::name(number), snapshot::load_header(store, number))?;
        }
        for summary in &chosen {
            reach_snapshot(history, summary.number, &survey)?;
        }

        let reached = std::mem::take(&mut survey.lock().reached);
        let unchecked = reached
            .iter()
            .filter(|(name, (pieces, _))| intact.get(*name).is_none_or(|checked| !pieces.is_subset(checked)));
        let lengths = if is_quick { Some(lengths(store)?) } else { None };
        in_parallel(unchecked, |(name, (pieces, _))| {
            let checked = match &lengths {
                Some(lengths) => check_length(name, pieces, lengths.get(name)),
                None => check_content(store, name, pieces),
            };
            note(&survey, name, checked).map(drop)
        })?;

        let mut lost = survey.into_inner().lost;
        for (name, message) in &mut lost {
            message.extend(reached.get(name).map(|(_, partition)| format!(" ({partition})")));
        }

        passes += 1;
        // An object counts as lost only if the checked snapshots are still kept. Otherwise the cluster may
        // have collected it rightly, and the next pass checks the newer ones.
        let kept = if lost.is_empty() { chosen.clone() } else { snapshot::list(store)? };
        if passes == PASSES_MAX
            || chosen.iter().all(|one| kept.iter().any(|other| other.number == one.number))
        {
            return Ok((chosen, Survey { reached, lost }));
        }

        for (name, (pieces, _)) in reached {
            if !lost.contains_key(&name) {
                intact.entry(name).or_default().extend(pieces);
            }
        }
    }
}

/// Notes a missing or corrupt object, and passes other errors on.
fn note<T>(survey: &Mutex<Survey>, name: &str, read: Result<T, TierError>) -> Result<Option<T>, TierError> {
    match read {
        Err(error) if error.is_data_loss() => {
            survey.lock().lost.insert(name.to_owned(), error.to_string());
            Ok(None)
        }
        read => read.map(Some),
    }
}

fn reach_snapshot(history: &History, number: u64, survey: &Mutex<Survey>) -> Result<(), TierError> {
    let store = history.store().as_ref();
    let name = snapshot::name(number);
    // The checksum of sealed nodes is checked before they are opened.
    if let Err(SnapshotError::Tier(error)) = snapshot::load_nodes(store, number, None) {
        note::<()>(survey, &name, Err(error))?;
    }

    let Some(snapshot) = note(survey, &name, snapshot::load(store, number))? else { return Ok(()) };
    let partitions = snapshot.topics.iter().flat_map(|(topic, known)| {
        known.partitions.iter().map(move |(id, partition)| (format!("{topic}-{id}"), partition))
    });
    in_parallel(partitions, |(label, partition)| reach_partition(history, &label, partition, survey))
}

fn reach_partition(
    history: &History,
    label: &str,
    partition: &PartitionSnapshot,
    survey: &Mutex<Survey>,
) -> Result<(), TierError> {
    let reach = |name: String, position: u64, len: u64, crc: u32| {
        let mut survey = survey.lock();
        let (pieces, _) = survey.reached.entry(name).or_insert_with(|| (BTreeSet::new(), label.to_owned()));
        pieces.insert((position, position.saturating_add(len), crc));
    };
    let reach_part = |at: &Location| reach(at.part.to_string(), at.position, at.len, at.crc);

    for range in &partition.tail.packs {
        reach(range.pack.to_string(), range.position, range.len, range.crc);
    }
    for head in [Some(partition.head), partition.tail.parts].into_iter().flatten() {
        head.root.iter().chain(&history.root(&head)?.producers).for_each(reach_part);
        // `page_of` salvages a lost page, so that the walk goes on but the loss is hidden. It is noted first.
        let page = |entry: &Entry| {
            if entry.location.len > 0 {
                note(survey, &entry.location.part.to_string(), history.page(&entry.location))?;
            }
            history.page_of(&head, entry)
        };
        History::walk_pages::<(), _>(&head, page, |entry| {
            reach_part(&entry.location);
            ControlFlow::Continue(entry.is_page())
        })?;
    }
    Ok(())
}

fn lengths(store: &dyn Store) -> Result<BTreeMap<String, u64>, StoreError> {
    let mut lengths = BTreeMap::new();
    for directory in [PARTS, PACKS] {
        store.list(directory, &mut |object| _ = lengths.insert(object.name, object.len))?;
    }
    Ok(lengths)
}

fn check_length(name: &str, pieces: &BTreeSet<Piece>, len: Option<&u64>) -> Result<(), TierError> {
    let len = len.ok_or_else(|| StoreError::NotFound(name.to_owned()))?;
    if pieces.iter().all(|(_, end, _)| end <= len) {
        Ok(())
    } else {
        Err(TierError::Corrupt(name.to_owned()))
    }
}

/// Streams the object once, since a pack has a piece for each partition.
fn check_content(store: &dyn Store, name: &str, pieces: &BTreeSet<Piece>) -> Result<(), TierError> {
    let mut hashers = vec![crc32fast::Hasher::new(); pieces.len()];
    let mut len = 0;
    store.read(name, None, &mut |chunk| {
        let within = |position: u64| position.saturating_sub(len).min(chunk.len() as u64) as usize;
        for ((start, end, _), hasher) in pieces.iter().zip(&mut hashers) {
            hasher.update(&chunk[within(*start)..within(*end)]);
        }
        len += chunk.len() as u64;
        ControlFlow::Continue(())
    })?;

    check_length(name, pieces, Some(&len))?;
    let is_intact = pieces.iter().zip(hashers).all(|((_, _, crc), hasher)| hasher.finalize() == *crc);
    if is_intact { Ok(()) } else { Err(TierError::Corrupt(name.to_owned())) }
}

/// Ends at the first error.
fn in_parallel<T>(
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> Result<(), TierError> + Sync,
) -> Result<(), TierError> {
    let items = Mutex::new(items);
    let outcome = Mutex::new(Ok(()));
    let next = || if outcome.lock().is_ok() { items.lock().next() } else { None };
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                if let Err(error) = std::iter::from_fn(next).try_for_each(&work) {
                    *outcome.lock() = Err(error);
                }
            });
        }
    });
    outcome.into_inner()
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::Arc;

    use bytes::Bytes;
    use loggos_protocol::ids::{BrokerId, Offset, PartitionId};
    use loggos_store_sim::MemoryStore;
    use loggos_tier::pack::{PackName, PackRange};
    use loggos_tier::snapshot::{Header, Nodes, Snapshot, TopicSnapshot};
    use loggos_tier::store::{Object, Sink};

    use super::*;

    /// A store in which snapshot 2 supersedes snapshot 1 as soon as a pack is read.
    #[derive(Debug)]
    struct AdvancingStore {
        inner: MemoryStore,
        second_snapshot: Bytes,
    }

    impl Store for AdvancingStore {
        fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
            self.inner.put(name, content)
        }

        fn create(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
            self.inner.create(name, content)
        }

        fn read(&self, name: &str, range: Option<Range<u64>>, sink: Sink<'_>) -> Result<(), StoreError> {
            if name.starts_with(PACKS) {
                self.put(&snapshot::name(2), self.second_snapshot.clone())?;
            }
            self.inner.read(name, range, sink)
        }

        fn list(&self, directory: &str, visit: &mut dyn FnMut(Object)) -> Result<(), StoreError> {
            self.inner.list(directory, visit)
        }

        fn delete(&self, names: &[String]) -> Result<(), StoreError> {
            self.inner.delete(names)
        }
    }

    /// A snapshot that keeps only itself, and expects the bytes `good` at these positions of packs.
    fn snapshot_of(number: u64, ranges: &[(PackName, u64)]) -> Bytes {
        let crc = crc32fast::hash(b"good");
        let (start, end) = (Offset::new(0), Offset::new(1));
        let mut partition = PartitionSnapshot::default();
        for &(pack, position) in ranges {
            partition.tail.packs.push(PackRange { pack, position, len: 4, crc, start, end });
        }

        let partitions = [(PartitionId::new(0), partition)].into();
        let topics = [("a".into(), TopicSnapshot { partitions, ..TopicSnapshot::default() })].into();
        let kept = vec![Summary { number, ..Summary::default() }];
        let header = Header { number, kept, ..Header::default() };
        Snapshot { header, topics, ..Snapshot::default() }.encode(&Nodes::new(), None)
    }

    #[test]
    fn a_later_pass_checks_a_new_range_of_an_object_that_was_intact() {
        let [shared, collected] =
            [1, 2].map(|random| PackName { number: 1, broker: BrokerId::new(1), random });
        for (content, is_lost) in [("goodgood", false), ("goodbad!", true)] {
            let second_snapshot = snapshot_of(2, &[(shared, 0), (shared, 4)]);
            let store = AdvancingStore { inner: MemoryStore::default(), second_snapshot };
            store.put(&snapshot::name(1), snapshot_of(1, &[(shared, 0), (collected, 0)])).unwrap();
            store.put(&shared.to_string(), content.into()).unwrap();

            let (checked, survey) = verify(&History::new(Arc::new(store)), false, false).unwrap();

            assert_eq!(checked[0].number, 2);
            assert_eq!(survey.lost.contains_key(&shared.to_string()), is_lost, "{content}");
        }
    }
}
