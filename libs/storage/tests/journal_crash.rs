//! The journal under crashes at every step, on the simulated disk: what was acknowledged is there, in order,
//! once, and nothing that was never appended, also where the disk is full now and then. A failing seed is run
//! again with `LOGGOS_SEED=n`; `LOGGOS_SEEDS=n` runs more of them.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_disk_sim::{Faults, SimDisk};
use loggos_seeds::Seeds;
use loggos_storage::disk::{Disk, OpenMode};
use loggos_storage::journal::{Done, Entry, Journal, JournalError, JournalOptions, Lsn, Replayed, Space};
use loggos_sync::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const DIR: &str = "/journal";
/// The most appends between two crashes.
const APPENDS: u64 = 40;
/// The default number of seeds.
const SEEDS: u64 = 8;
/// Crashes that one disk goes through.
const CRASHES: u64 = 3;

fn options(direct: bool) -> JournalOptions {
    JournalOptions {
        space: Space::Ring { bytes: 5 * 16384 },
        file_bytes: 16384,
        group_bytes_max: 8192,
        direct,
        inline: true,
        ..JournalOptions::default()
    }
}

/// The model of one history: the entries that may be in the journal, and those that must.
#[derive(Default)]
struct Model {
    /// Every append since the last release, by number, with the end it was acknowledged at.
    appended: Vec<(u64, Option<Lsn>)>,
    next: u64,
    from: Option<Lsn>,
}

#[derive(Debug, thiserror::Error)]
enum Violation {
    #[error("a crash was taken for corruption")]
    FalseCorruption,
    #[error("found {found:?} of {possible:?}, {certain} of them acknowledged")]
    WrongEntries { found: Vec<u64>, possible: Vec<u64>, certain: usize },
    #[error(transparent)]
    Journal(#[from] JournalError),
}

/// A disk with three groups of one entry: two in the first file, and one in the second.
fn disk_with_three_groups() -> SimDisk {
    let disk = SimDisk::new(1, Faults::default());
    let journal = open(&disk, true, None).0.expect("opens");
    for number in 0..3 {
        journal.append(vec![entry(number, 100)], Box::new(|_| ())).expect("fits");
    }
    disk
}

fn entry(number: u64, len: usize) -> Entry {
    Entry { head: number.to_be_bytes().into(), body: Bytes::from(vec![number as u8; len]) }
}

/// A journal, the numbers of its entries, and how often it was found corrupt.
type Opened = (Result<Journal, JournalError>, Vec<u64>, usize);

fn open(disk: &SimDisk, direct: bool, from: Option<Lsn>) -> Opened {
    open_with(disk, options(direct), from)
}

fn open_with(disk: &SimDisk, options: JournalOptions, from: Option<Lsn>) -> Opened {
    let (mut found, mut corruptions) = (Vec::new(), 0);
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let journal = Journal::open(disk, Path::new(DIR), options, from, &mut |replayed| match replayed {
        Replayed::Group { entries, .. } => found.extend(entries.iter().map(|entry| {
            let number = u64::from_be_bytes(entry[..8].try_into().expect("eight bytes"));
            assert!(entry[8..].iter().all(|byte| *byte == number as u8), "an entry came back changed");
            number
        })),
        Replayed::Corruption { .. } => corruptions += 1,
    });
    (journal, found, corruptions)
}

/// The results of appends by their numbers, in the order of the callbacks.
type Results = Arc<Mutex<Vec<(u64, Option<Lsn>)>>>;

fn note(results: &Results, number: u64) -> Done {
    let results = Arc::clone(results);
    Box::new(move |result| results.lock().push((number, result.ok())))
}

/// The ends of the acknowledged appends, which must be those from `first` on, in order and without a gap.
fn acknowledged(results: &Results, first: u64) -> Vec<Lsn> {
    let (numbers, ends): (Vec<u64>, Vec<Lsn>) =
        results.lock().iter().filter_map(|(number, end)| Some((*number, (*end)?))).unzip();
    assert!(numbers.iter().copied().eq(first..first + ends.len() as u64) && ends.is_sorted(), "{numbers:?}");
    ends
}

/// Appends and releases until the crash or the end.
fn run(disk: &SimDisk, direct: bool, model: &mut Model, rng: &mut SmallRng) -> Result<(), Violation> {
    let (journal, found, corruptions) = open(disk, direct, model.from);
    let Ok(journal) = journal else { return Ok(()) };
    if corruptions > 0 {
        return Err(Violation::FalseCorruption);
    }
    let possible: Vec<u64> = model.appended.iter().map(|(number, _)| *number).collect();
    let certain = model.appended.iter().filter(|(_, end)| end.is_some()).count();
    if !possible.starts_with(&found) || found.len() < certain {
        return Err(Violation::WrongEntries { found, possible, certain });
    }
    model.appended.truncate(found.len());
    let known = journal.durable_end();
    for (_, end) in &mut model.appended {
        end.get_or_insert(known);
    }
    // Appends that wait together become several groups in flight.
    let together = if rng.random_bool(0.7) { 5 } else { 1 };
    if together > 1 {
        journal.defer_writes();
    }
    for _ in 0..rng.random_range(0..APPENDS / together) {
        if rng.random_bool(0.1) {
            journal.erase(|_| ());
        }
        let results = Results::default();
        let numbers = model.next..model.next + rng.random_range(1..=together);
        model.next = numbers.end;
        for number in numbers.clone() {
            journal.append(vec![entry(number, rng.random_range(0..5000))], note(&results, number))?;
        }
        // Each try may find the disk full.
        (0..20).for_each(|_| journal.write_queued(true));
        let acknowledged = acknowledged(&results, numbers.start);
        let ends = acknowledged.into_iter().map(Some).chain(std::iter::repeat(None));
        model.appended.extend(numbers.zip(ends));
        let Some(&(_, Some(end))) = model.appended.last() else { return Ok(()) };
        // The caller keeps up: the ring of five files holds at most two released ones behind.
        if rng.random_bool(0.2) || end.position() - journal.released().position() > 30_000 {
            journal.release_before(end);
            model.from = Some(end);
            model.appended.clear();
        }
    }
    Ok(())
}

fn history(seed: u64, crash_at: Option<u64>) -> Result<u64, Violation> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let direct = rng.random_bool(0.7);
    let faults = |crash_at, rng: &mut SmallRng| {
        let mut one_in = || rng.random_bool(0.3).then(|| rng.random_range(4..20));
        Faults { crash_at, full_write_in: one_in(), full_sync_in: one_in(), ..Faults::default() }
    };
    let mut disk = SimDisk::new(seed, faults(crash_at, &mut rng));
    let mut model = Model::default();
    for crash in 0..CRASHES {
        run(&disk, direct, &mut model, &mut rng)?;
        let crash_at = rng.random_bool(0.7).then(|| rng.random_range(1..60));
        let next = disk.after_crash(seed ^ crash << 32, faults(crash_at, &mut rng));
        if crash == 0 && crash_at.is_none() && !disk.has_crashed() {
            return Ok(disk.steps());
        }
        disk = next;
    }
    let quiet = disk.after_crash(seed, Faults::default());
    run(&quiet, direct, &mut model, &mut rng)?;
    Ok(disk.steps())
}

#[test]
fn a_crash_at_any_step_loses_nothing_acknowledged() {
    let seeds = Seeds::first(SEEDS);
    seeds.run(seeds.all(), |seed| {
        for crash_at in 1..=90 {
            history(seed, Some(crash_at))
                .unwrap_or_else(|problem| panic!("crash at step {crash_at}: {problem}"));
        }
    });
}

#[test]
fn corruption_before_the_end_is_reported_and_what_follows_is_replayed() {
    let disk = disk_with_three_groups();
    // Each group is one page: the second one's entry.
    disk.rot(&Path::new(DIR).join("000000000000.journal"), 4096 + 100);
    let (_journal, found, corruptions) = open(&disk, true, None);
    assert_eq!((found, corruptions), (vec![0, 2], 1));
    // At the end of the journal it is corruption too, because all its sectors were written. The third group
    // went into the second file, as that was prepared by then.
    disk.rot(&Path::new(DIR).join("000000000001.journal"), 100);
    let (_journal, found, corruptions) = open(&disk, true, None);
    assert_eq!((found, corruptions), (vec![0], 1));
}

/// Entries 0 to 3 were written one at a time, 4 to 6 in flight together, then `later` more. The group of
/// entry 4 is lost.
fn disk_without_an_overtaken_group(later: u64) -> SimDisk {
    let disk = SimDisk::new(1, Faults::default());
    let journal = open(&disk, true, None).0.expect("opens");
    journal.defer_writes();
    let results = Results::default();
    for number in 0..7 + later {
        journal.append(vec![entry(number, 100)], note(&results, number)).expect("fits");
        if !(4..6).contains(&number) {
            journal.write_queued(true);
        }
    }
    let start = acknowledged(&results, 0)[4].position() - 4096;
    let path = Path::new(DIR).join(format!("{:012}.journal", start / 16384));
    let file = disk.open(&path, OpenMode::default()).expect("a file");
    file.write_all_at(&[IoSlice::new(&[0; 4096])], start % 16384).expect("written");
    disk
}

#[test]
fn groups_that_overtook_a_torn_one_are_dropped_for_good() {
    let disk = disk_without_an_overtaken_group(0);
    let (journal, found, corruptions) = open(&disk, true, None);
    assert_eq!((found, corruptions), (vec![0, 1, 2, 3], 0));
    let journal = journal.expect("opens");
    journal.append(vec![entry(9, 100)], Box::new(|end| assert!(end.is_ok()))).expect("fits");
    let (_journal, found, corruptions) = open(&disk, true, None);
    assert_eq!((found, corruptions), (vec![0, 1, 2, 3, 9], 0));
}

#[test]
fn a_lost_group_is_corruption_if_a_later_one_began_after_its_acknowledgement() {
    let (_journal, found, corruptions) = open(&disk_without_an_overtaken_group(1), true, None);
    assert_eq!((found, corruptions), (vec![0, 1, 2, 3, 5, 6, 7], 1));
}

mod erasure {
    use super::*;

    /// The next file is prepared once a file has more than four groups.
    const FILE_BYTES: u64 = 16 * 4096;

    fn empty_journal(disk: &SimDisk) -> Journal {
        let options = JournalOptions {
            space: Space::Ring { bytes: 8 * FILE_BYTES },
            file_bytes: FILE_BYTES,
            ..options(true)
        };
        open_with(disk, options, None).0.expect("opens")
    }

    /// Writes `count` groups of one page, whose entries are filled with `byte`.
    fn write_groups(journal: &Journal, count: usize, byte: u8) {
        for _ in 0..count {
            let done: Done = Box::new(|end| assert!(end.is_ok()));
            journal.append(vec![entry(u64::from(byte), 100)], done).expect("fits");
        }
    }

    fn erase(journal: &Journal) {
        journal.erase(|moved| assert!(moved.is_some()));
    }

    /// The contents of the journal's files.
    fn contents(disk: &SimDisk) -> Vec<Vec<u8>> {
        let mut contents = Vec::new();
        for listed in disk.list(Path::new(DIR)).expect("listed") {
            let file = disk.open(&Path::new(DIR).join(&listed.name), OpenMode::default()).expect("opens");
            let mut bytes = vec![0; listed.len as usize];
            file.read_exact_at(&mut bytes, 0).expect("read");
            contents.push(bytes);
        }
        contents
    }

    /// A plain file is longer than a prepared one.
    fn prepared_files(disk: &SimDisk) -> usize {
        contents(disk).iter().filter(|bytes| bytes.len() as u64 == FILE_BYTES).count()
    }

    #[test]
    fn a_busy_journal_continues_in_a_prepared_file() {
        let disk = SimDisk::new(1, Faults::default());
        let journal = empty_journal(&disk);
        write_groups(&journal, 6, 1);
        erase(&journal);
        write_groups(&journal, 1, 2);

        let number = journal.durable_end().position() / FILE_BYTES;
        let path = Path::new(DIR).join(format!("{number:012}.journal"));
        let file = disk.open(&path, OpenMode::default()).expect("opens");
        assert_eq!(file.len().expect("a length"), FILE_BYTES, "a plain file is longer");
    }

    #[test]
    fn a_journal_that_has_become_idle_prepares_no_file() {
        let disk = SimDisk::new(1, Faults::default());
        let journal = empty_journal(&disk);
        write_groups(&journal, 6, 1);
        erase(&journal);
        write_groups(&journal, 1, 2);

        erase(&journal);
        journal.release_before(journal.durable_end());
        write_groups(&journal, 1, 3);
        assert_eq!(prepared_files(&disk), 0);
    }

    #[test]
    fn a_file_that_was_released_before_is_not_reused() {
        let disk = SimDisk::new(1, Faults::default());
        let journal = empty_journal(&disk);
        let has_old_entries = || contents(&disk).concat().windows(50).any(|bytes| bytes == [0xAB; 50]);
        write_groups(&journal, 40, 0xAB);
        // The first file is plain, and would be filled with zeros. This reuses it.
        journal.release_before(journal.durable_end());
        write_groups(&journal, 16, 0xAB);
        assert!(has_old_entries());

        erase(&journal);
        journal.release_before(journal.durable_end());
        write_groups(&journal, 1, 2);
        assert!(!has_old_entries());
    }
}

mod system_tests {
    use super::*;

    #[test]
    fn threads_whose_writes_overtake_each_other_lose_nothing_acknowledged() {
        let options =
            JournalOptions { space: Space::Chain, file_bytes: 256 << 10, inline: false, ..options(true) };
        for seed in 0..SEEDS {
            let faults = Faults {
                write_delay: Some(Duration::from_millis(3)),
                crash_at: Some(250 + seed * 37),
                full_write_in: (seed % 4 == 0).then_some(200),
                ..Faults::default()
            };
            let (disk, results) = (SimDisk::new(seed, faults), Results::default());
            let journal = open_with(&disk, options, None).0.expect("opens");
            for number in 0..1500 {
                journal.append(vec![entry(number, 3000)], note(&results, number)).expect("fits");
            }
            // A close would fail the groups that wait for space.
            while results.lock().len() < 1500 {
                std::thread::sleep(Duration::from_millis(5));
            }
            assert!(journal.failure().is_some() && journal.waits_at().is_none(), "seed {seed}");
            journal.close();
            let (_journal, found, corruptions) =
                open_with(&disk.after_crash(seed, Faults::default()), options, None);
            assert!(found.iter().copied().eq(0..found.len() as u64), "seed {seed}: {found:?}");
            assert!(found.len() >= acknowledged(&results, 0).len() && corruptions == 0, "seed {seed}");
        }
    }
}

#[test]
fn an_unreadable_group_is_reported_at_any_position() {
    // Without a checkpoint, the predecessor of a ring's first group is unknown.
    for broken in 1..3u64 {
        let disk = disk_with_three_groups();
        let path = Path::new(DIR).join(format!("{:012}.journal", broken / 2));
        disk.break_sector(&path, (broken % 2 * 4096) as usize + 700);
        let (journal, found, corruptions) = open(&disk, true, None);
        let expected: Vec<u64> = (0..3).filter(|number| *number != broken).collect();
        assert_eq!((found, corruptions), (expected, 1), "group {broken}");
        journal
            .expect("it goes on")
            .append(vec![entry(3, 100)], Box::new(|end| assert!(end.is_ok())))
            .expect("fits");
    }
}

#[test]
fn a_journal_whose_id_is_lost_has_it_in_its_files() {
    let disk = SimDisk::new(1, Faults::default());
    let (journal, ..) = open(&disk, true, None);
    journal.expect("opens").append(vec![entry(0, 100)], Box::new(|_| ())).expect("fits");
    disk.break_sector(&Path::new(DIR).join("journal.id"), 0);
    for _ in 0..2 {
        assert_eq!(open(&disk, true, None).1, [0]);
    }
}

#[test]
fn the_writer_thread_groups_waiting_appends_and_acknowledges_in_order() {
    let dir = tempfile::tempdir().expect("a directory");
    let disk: Arc<dyn Disk> = Arc::new(loggos_storage::disk::FsDisk);
    let options = JournalOptions { file_bytes: 1 << 20, ..JournalOptions::default() };
    let acknowledged = Arc::new(Mutex::new(Vec::new()));
    let journal = Journal::open(Arc::clone(&disk), dir.path(), options, None, &mut |_| ()).expect("opens");
    for number in 0..2000 {
        let acknowledged = Arc::clone(&acknowledged);
        let done = Box::new(move |result: Result<Lsn, JournalError>| {
            acknowledged.lock().push((number, result.expect("written")));
        });
        journal.append(vec![entry(number, 1500)], done).expect("fits");
    }
    journal.close();
    let acknowledged = acknowledged.lock();
    assert!(acknowledged.is_sorted() && acknowledged.len() == 2000);
    let groups = acknowledged.iter().map(|(_, end)| end).collect::<std::collections::BTreeSet<_>>().len();
    assert!(groups < 2000, "what waits during a write goes together");
    let mut found = Vec::new();
    Journal::open(disk, dir.path(), options, None, &mut |replayed| {
        let Replayed::Group { entries, .. } = replayed else { panic!("corruption") };
        found.extend(entries.iter().map(|entry| u64::from_be_bytes(entry[..8].try_into().expect("eight"))));
    })
    .expect("opens");
    assert_eq!(found, (0..2000).collect::<Vec<u64>>());
}

#[test]
fn a_write_is_reported_as_full_only_if_an_append_did_not_fit() {
    let disk = SimDisk::new(1, Faults::default());
    let journal = open_with(&disk, JournalOptions { inline: false, ..options(true) }, None).0.expect("opens");
    let (report, reports) = std::sync::mpsc::channel();
    journal.observe(Box::new(move |write| report.send((write.entries, write.is_full)).expect("is received")));

    // The first callback holds the journal's thread until three more appends wait, of which two fit.
    let gate = Arc::new(std::sync::Barrier::new(2));
    let held = Arc::clone(&gate);
    let hold = Box::new(move |_| {
        held.wait();
        held.wait();
    });
    journal.append(vec![entry(0, 100)], hold).expect("fits");
    gate.wait();
    for number in 1..4 {
        journal.append(vec![entry(number, 3000)], Box::new(|_| ())).expect("fits");
    }
    gate.wait();

    journal.close();
    assert_eq!(reports.try_iter().collect::<Vec<_>>(), [(1, false), (2, true), (1, false)]);
}

#[test]
fn a_group_that_is_replayed_from_the_page_cache_survives_a_power_cut() {
    let disk = SimDisk::new(1, Faults::default());
    let journal = open(&disk, false, None).0.expect("opens");
    journal.append(vec![entry(0, 100)], Box::new(|_| ())).expect("fits");

    let mut replayed_from_cache = 0;
    for step in 1..20 {
        let disk = disk.copy();
        let journal = open(&disk, false, None).0.expect("opens");
        let results = Results::default();
        disk.set_faults(Faults { fail_sync_at: Some(disk.steps() + step), ..Faults::default() });
        let _ = journal.append(vec![entry(1, 100)], note(&results, 1));

        let restarted = disk.after_kill();
        let (_journal, replayed, _) = open(&restarted, false, None);
        if replayed == [0, 1] && acknowledged(&results, 1).is_empty() {
            replayed_from_cache += 1;
        }

        let (_journal, found, corruptions) =
            open(&restarted.after_crash(step, Faults::default()), false, None);
        assert_eq!((found, corruptions), (replayed, 0), "step {step}");
    }
    assert!(replayed_from_cache > 0);
}
