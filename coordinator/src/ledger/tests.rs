//! The ledger on a faulty disk: acknowledged writes survive a crash at any step, nothing appears that was
//! never written, and lost votes are detected.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use loggos_disk_sim::{Faults, SimDisk};
use loggos_protocol::ids::Timestamp;
use loggos_seeds::Seeds;
use loggos_storage::disk::{DirEntry, Disk, OpenMode};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::{Ledger, LedgerState};
use crate::error::LedgerError;
use crate::paxos::ballot::{Ballot, ServerId, Slot};
use crate::paxos::event::{LedgerRecord, LedgerWriteId, PaxosWrite};
use crate::paxos::value::SlotValue;

const DIR: &str = "/ledger";
/// Small journal files, so that even short histories span several files.
const FILE_BYTES: u64 = 256 << 10;

fn open(disk: &SimDisk) -> Result<(Arc<Ledger>, LedgerState), LedgerError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Ledger::open_with(disk, Path::new(DIR), 0, true, FILE_BYTES)
        .map(|(ledger, memory)| (Arc::new(ledger), memory))
}

/// The writes that a random test run has issued to the ledger, and how many of them were acknowledged as
/// durable.
#[derive(Default)]
struct Model {
    issued: Vec<PaxosWrite>,
    durable: usize,
    released: Slot,
    snapshot: Slot,
}

impl Model {
    fn persist(&mut self, ledger: &Arc<Ledger>, mut write: PaxosWrite) -> bool {
        write.ticket = LedgerWriteId(self.issued.len() as u64 + 1);
        self.issued.push(write.clone());
        let outcome = Arc::new(Mutex::new(None));
        let theirs = Arc::clone(&outcome);
        ledger.persist(write, Arc::new(move |result| *theirs.lock() = Some(result.is_ok())));
        let durable = outcome.lock().expect("an inline ledger has called back");
        if durable {
            self.durable = self.issued.len();
        }
        durable
    }

    /// Checks the recovered state against the writes that must and that may have survived.
    fn check(&self, memory: &LedgerState, context: &str) {
        let promise =
            |writes: &[PaxosWrite]| writes.iter().filter_map(|write| write.promise).max().unwrap_or_default();
        let least = promise(&self.issued[..self.durable]);
        let most = promise(&self.issued);
        assert!(
            memory.promised >= least && memory.promised <= most,
            "{context}: promise {}",
            memory.promised
        );
        let above = |writes: &[PaxosWrite], slot: Slot| -> Vec<LedgerRecord> {
            let all = writes.iter().flat_map(|write| write.records.iter().cloned());
            all.filter(|record| record.slot() > slot).collect()
        };
        let covered = memory.snapshot.as_ref().map_or(Slot::ZERO, |snapshot| snapshot.meta.slot);
        assert!(covered >= self.snapshot, "{context}: the snapshot is gone");
        let must = above(&self.issued[..self.durable], covered);
        let may = above(&self.issued, covered);
        assert!(memory.records.len() >= must.len(), "{context}: acknowledged records are gone");
        assert_eq!(memory.records, may[..memory.records.len()], "{context}: other records, or another order");
        assert_eq!(memory.uncertain_above, None, "{context}: nothing is corrupt");
    }
}

fn random_write(rng: &mut SmallRng, at: &mut u64) -> PaxosWrite {
    let promise = rng.random_bool(0.2).then(|| Ballot::of(*at + 1, ServerId::new(1)));
    let count = rng.random_range(0..3);
    let mut record = || {
        *at += 1;
        let entry = Bytes::from(vec![*at as u8; rng.random_range(0..3000)]);
        let value = SlotValue::batch(Timestamp::new(*at as i64), vec![entry]);
        let ballot = Ballot::of(*at, ServerId::new(1));
        let slot = Slot::new(*at);
        match rng.random_bool(0.5) {
            true => LedgerRecord::Accepted { ballot, slot, value },
            false => LedgerRecord::Learned { slot, value },
        }
    };
    let records = (0..count).map(|_| record()).collect();
    PaxosWrite {
        ticket: LedgerWriteId(0),
        promise,
        records,
        chosen_upto: Slot::new(at.saturating_sub(3)),
        uncertain: false,
    }
}

/// Runs a random history of ledger operations, until it ends or the disk crashes.
fn run_history(ledger: &Arc<Ledger>, rng: &mut SmallRng, model: &mut Model, at: &mut u64) -> Result<(), ()> {
    for _ in 0..12 {
        match rng.random_range(0..8) {
            0 => {
                let slot = Slot::new(*at);
                let kept = ledger.write_snapshot(slot, b"head", &vec![*at as u8; 4000]).map_err(drop)?;
                assert_eq!(kept.slot, slot);
                model.snapshot = slot;
            }
            1 => {
                model.released = model.snapshot;
                ledger.release(model.released).map_err(drop)?;
            }
            _ => {
                let write = random_write(rng, at);
                if !model.persist(ledger, write) {
                    return Err(());
                }
            }
        }
    }
    Ok(())
}

#[test]
fn what_was_acknowledged_survives_a_crash_at_every_step() {
    let seeds = Seeds::first(4);
    seeds.run(seeds.all(), |seed| {
        let healthy = SimDisk::new(seed, Faults::default());
        let (ledger, _) = open(&healthy).expect("a healthy disk");
        let mut rng = SmallRng::seed_from_u64(seed);
        run_history(&ledger, &mut rng, &mut Model::default(), &mut 0).expect("a healthy disk");
        for crash_at in 1..=healthy.steps() {
            let context = format!("seed {seed}, step {crash_at}");
            let disk = SimDisk::new(seed, Faults { crash_at: Some(crash_at), ..Faults::default() });
            let mut model = Model::default();
            let mut at = 0;
            let mut rng = SmallRng::seed_from_u64(seed);
            if let Ok((ledger, memory)) = open(&disk) {
                model.check(&memory, &context);
                let _ = run_history(&ledger, &mut rng, &mut model, &mut at);
            }
            let after = disk.after_crash(seed ^ crash_at, Faults::default());
            let (ledger, memory) = open(&after).unwrap_or_else(|error| panic!("{context}: {error}"));
            model.check(&memory, &context);
            // Check that the ledger, reopened after the crash, takes further writes and keeps the recovered
            // state.
            let promised = memory.promised;
            let kept = memory.records.len();
            let mut second = Model { snapshot: model.snapshot, ..Model::default() };
            second.issued.push(PaxosWrite {
                ticket: LedgerWriteId(1),
                promise: Some(promised),
                records: memory.records,
                chosen_upto: Slot::ZERO,
                uncertain: false,
            });
            second.durable = 1;
            run_history(&ledger, &mut rng, &mut second, &mut at).expect("a healthy disk");
            drop(ledger);
            let (_, memory) = open(&after).unwrap_or_else(|error| panic!("{context}: {error}"));
            assert!(memory.records.len() + memory.snapshot.map_or(0, |s| s.meta.slot.raw() as usize) >= kept);
            assert!(memory.promised >= promised);
        }
    });
}

fn accepted(slot: u64) -> PaxosWrite {
    let value = SlotValue::batch(Timestamp::new(0), vec![Bytes::from(vec![slot as u8; 2000])]);
    let record =
        LedgerRecord::Accepted { ballot: Ballot::of(1, ServerId::new(1)), slot: Slot::new(slot), value };
    PaxosWrite {
        ticket: LedgerWriteId(0),
        promise: None,
        records: vec![record],
        chosen_upto: Slot::new(slot - 1),
        uncertain: false,
    }
}

fn journal_files(disk: &SimDisk) -> Vec<DirEntry> {
    let all = disk.list(&Path::new(DIR).join("votes")).expect("a list");
    all.into_iter().filter(|entry| entry.name.ends_with(".journal")).collect()
}

#[test]
fn corrupt_votes_make_the_server_uncertain_until_a_write_clears_that() {
    let disk = SimDisk::new(3, Faults::default());
    let (ledger, _) = open(&disk).expect("a healthy disk");
    let mut model = Model::default();
    (1..=9).for_each(|slot| assert!(model.persist(&ledger, accepted(slot))));
    drop(ledger);
    let file = Path::new(DIR).join("votes").join(&journal_files(&disk)[0].name);
    // Each group commit takes a page, so this corrupts the fifth write.
    disk.rot(&file, 4 * 4096 + 2000);
    let (ledger, memory) = open(&disk).expect("corrupt votes do not lose the promise");
    assert_eq!(memory.uncertain_above, Some(Slot::new(3)), "the fourth write said that three were chosen");
    let slots: Vec<u64> = memory.records.iter().map(|record| record.slot().raw()).collect();
    assert_eq!(slots, [1, 2, 3, 4, 6, 7, 8, 9]);
    assert!(model.persist(&ledger, PaxosWrite { uncertain: true, ..accepted(10) }));
    drop(ledger);
    let (ledger, memory) = open(&disk).expect("again");
    assert_eq!(memory.uncertain_above, Some(Slot::new(3)));
    // A snapshot that covers the corrupt votes lets their file be deleted. The ledger still reports
    // `uncertain_above`, until it gets writes without the `uncertain` flag.
    ledger.write_snapshot(Slot::new(10), b"", b"").expect("a healthy disk");
    ledger.release(Slot::new(10)).expect("a healthy disk");
    drop(ledger);
    let (ledger, memory) = open(&disk).expect("again");
    assert_eq!(memory.uncertain_above, Some(Slot::new(3)));
    assert!(model.persist(&ledger, accepted(11)));
    assert!(model.persist(&ledger, accepted(12)));
    drop(ledger);
    assert_eq!(open(&disk).expect("again").1.uncertain_above, None);
}

#[test]
fn an_unreadable_sector_makes_the_server_uncertain_and_it_still_starts() {
    for (file, position) in [("votes", 2 * 4096 + 700), ("votes", 3 * 4096), ("promise", 0), ("released", 0)]
    {
        let disk = SimDisk::new(5, Faults::default());
        let (ledger, _) = open(&disk).expect("a healthy disk");
        let mut model = Model::default();
        let promise = Some(Ballot::of(7, ServerId::new(1)));
        assert!(model.persist(&ledger, PaxosWrite { promise, ..accepted(1) }));
        ledger.write_snapshot(Slot::new(1), b"", b"").expect("a healthy disk");
        ledger.release(Slot::new(1)).expect("a healthy disk");
        (2..=4).for_each(|slot| assert!(model.persist(&ledger, accepted(slot))));
        drop(ledger);
        let path = match file {
            "votes" => Path::new(DIR).join("votes").join(&journal_files(&disk)[0].name),
            other => Path::new(DIR).join(other),
        };
        disk.break_sector(&path, position);
        let (_, memory) = open(&disk).unwrap_or_else(|error| panic!("{file}: {error}"));
        assert_eq!(Some(memory.promised), promise, "{file}");
        assert_eq!(memory.uncertain_above.is_some(), file == "votes", "{file} at {position}");
    }
}

#[test]
fn the_uncertainty_marker_stays_until_the_lost_votes_are_durably_replaced() {
    let disk = SimDisk::new(7, Faults::default());
    let (ledger, _) = open(&disk).expect("a healthy disk");
    let mut model = Model::default();
    (1..=3).for_each(|slot| assert!(model.persist(&ledger, accepted(slot))));
    drop(ledger);
    // Corrupt the journal's last group commit. The next append overwrites that group, after which only the
    // marker in the file `promise` records that votes were lost.
    disk.rot(&Path::new(DIR).join("votes").join(&journal_files(&disk)[0].name), 2 * 4096 + 2000);
    let mut marked = 0;
    for crash_at in 1.. {
        let corrupt = disk.after_crash(crash_at, Faults { crash_at: Some(crash_at), ..Faults::default() });
        let mut model = Model::default();
        let done = open(&corrupt).is_ok_and(|(ledger, memory)| {
            assert_eq!(memory.uncertain_above, Some(Slot::new(1)));
            // Write the votes that the corruption has destroyed again, without the `uncertain` flag, so that
            // the ledger stops reporting a loss.
            model.persist(&ledger, accepted(3)) && model.persist(&ledger, accepted(4))
        });
        let (_, memory) = open(&corrupt.after_crash(crash_at, Faults::default())).expect("it starts");
        let again = memory.records.iter().any(|record| record.slot() == Slot::new(3));
        assert!(again || memory.uncertain_above.is_some(), "step {crash_at}: a lost vote goes unnoticed");
        marked += usize::from(memory.uncertain_above.is_some());
        if done {
            assert_eq!(memory.uncertain_above, None);
            break;
        }
    }
    assert!(marked > 0);
}

#[test]
fn the_very_first_votes_are_missed_too() {
    let disk = SimDisk::new(3, Faults::default());
    let (ledger, _) = open(&disk).expect("a healthy disk");
    let mut model = Model::default();
    (1..=3).for_each(|slot| assert!(model.persist(&ledger, accepted(slot))));
    drop(ledger);
    disk.rot(&Path::new(DIR).join("votes").join(&journal_files(&disk)[0].name), 700);
    let (_, memory) = open(&disk).expect("corrupt votes do not lose the promise");
    assert_eq!(memory.uncertain_above, Some(Slot::ZERO));
    assert_eq!(memory.records.len(), 2);
}

#[test]
fn a_corrupt_snapshot_costs_an_older_one_and_the_hint() {
    let disk = SimDisk::new(4, Faults::default());
    let (ledger, _) = open(&disk).expect("a healthy disk");
    let mut model = Model::default();
    for slot in 1..=4 {
        assert!(model.persist(&ledger, accepted(slot)));
        ledger.write_snapshot(Slot::new(slot), b"head", &[slot as u8; 3000]).expect("a healthy disk");
        ledger.release(Slot::new(slot)).expect("a healthy disk");
    }
    drop(ledger);
    disk.rot(&Path::new(DIR).join("snapshots/snapshot-0000000000000004"), 1000);
    let (ledger, memory) = open(&disk).expect("two older ones are there");
    let snapshot = memory.snapshot.expect("an older one");
    assert_eq!((snapshot.meta.slot, &snapshot.head[..]), (Slot::new(3), &b"head"[..]));
    assert_eq!(memory.chosen_upto, Slot::ZERO);
    assert_eq!(memory.records.len(), 1, "the fourth vote is still there");
    assert!(ledger.scrub().is_empty(), "what is kept can be read");
}

#[test]
fn a_deleted_snapshot_costs_the_hint_and_the_last_one_the_start() {
    for is_upgraded in [false, true] {
        let disk = SimDisk::new(4, Faults::default());
        let remove = |name: &str| disk.remove_file(&Path::new(DIR).join(name)).expect("a file");
        let ledger = open(&disk).expect("a healthy disk").0;
        let mut model = Model::default();
        for slot in 1..=2 {
            assert!(model.persist(&ledger, accepted(slot)));
            ledger.write_snapshot(Slot::new(slot), b"head", b"state").expect("a healthy disk");
        }
        drop(ledger);
        if is_upgraded {
            remove("covered-0000000000000002");
        }
        assert_ne!(open(&disk).expect("nothing is lost").1.chosen_upto, Slot::ZERO);
        remove("snapshots/snapshot-0000000000000002");
        assert_eq!(open(&disk).expect("an older one is left").1.chosen_upto, Slot::ZERO);
        remove("snapshots/snapshot-0000000000000001");
        assert!(matches!(open(&disk), Err(LedgerError::SnapshotLost { .. })));
    }
}

/// A ledger with a promise, and a vote of 64 KB in each of `slots` slots.
fn voted(disk: &SimDisk, slots: u64) -> Arc<Ledger> {
    let ledger = open(disk).expect("a healthy disk").0;
    let ballot = Ballot::of(1, ServerId::new(1));
    let value = SlotValue::batch(Timestamp::new(0), vec![Bytes::from(vec![7; 64_000])]);
    for slot in 1..=slots {
        let records = vec![LedgerRecord::Accepted { ballot, slot: Slot::new(slot), value: value.clone() }];
        assert!(
            Model::default()
                .persist(&ledger, PaxosWrite { promise: Some(ballot), records, ..accepted(slot) })
        );
    }
    ledger
}

#[test]
fn small_votes_are_released_and_then_an_older_snapshot_is_rejected() {
    let disk = SimDisk::new(4, Faults::default());
    let snapshots = Path::new(DIR).join("snapshots");
    let ledger = voted(&disk, 50);
    let old = snapshots.join("snapshot-0000000000000001");
    let backup = Path::new(DIR).join("backup");
    ledger.write_snapshot(Slot::new(1), b"", b"").expect("a healthy disk");
    ledger.write_snapshot(Slot::new(0x28), b"", b"").expect("a healthy disk");
    drop(ledger);
    disk.rename(&old, &backup).expect("a file");
    open(&disk).expect("the newest is there").0.release(Slot::new(0x28)).expect("a healthy disk");
    let (_, all) =
        Ledger::open_with(Arc::new(disk.clone()), Path::new(DIR), 50, true, FILE_BYTES).expect("again");
    assert!((10..=26).contains(&all.records.len()), "{} are left", all.records.len());
    disk.rename(&backup, &old).expect("a file");
    disk.remove_file(&snapshots.join("snapshot-0000000000000028")).expect("a file");
    assert!(matches!(open(&disk), Err(LedgerError::SnapshotLost { .. })));
}

#[test]
fn deleted_or_emptied_votes_make_the_server_uncertain() {
    // The first journal file is created on demand, and the second is prepared in advance.
    for (slots, suffix, empties) in
        [(1, "", false), (1, "0.journal", false), (1, "0.journal", true), (3, "1.journal", false)]
    {
        let disk = SimDisk::new(4, Faults::default());
        let dir = Path::new(DIR).join("votes");
        drop(voted(&disk, slots));
        for file in disk.list(&dir).expect("a list").iter().filter(|file| file.name.ends_with(suffix)) {
            let path = dir.join(&file.name);
            let mode = OpenMode { truncate: true, ..OpenMode::default() };
            let empty = || disk.open(&path, mode)?.sync_data();
            if empties { empty() } else { disk.remove_file(&path) }.expect("a file");
        }
        disk.sync_dir(&dir).expect("a directory");
        for crash_at in 1.. {
            let disk = disk.after_crash(0, Faults { crash_at: Some(crash_at), ..Faults::default() });
            let is_done = open(&disk).is_ok();
            let (_, state) = open(&disk.after_crash(crash_at, Faults::default())).expect("a ledger");
            assert!(state.uncertain_above.is_some(), "*{suffix}, step {crash_at}");
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn votes_that_were_lost_and_replaced_are_not_missed_again() {
    let disk = SimDisk::new(4, Faults::default());
    let dir = Path::new(DIR);
    let ledger = voted(&disk, 20);
    ledger.write_snapshot(Slot::new(20), b"", b"").expect("a healthy disk");
    ledger.release(Slot::new(20)).expect("a healthy disk");
    drop(ledger);
    for file in journal_files(&disk) {
        disk.remove_file(&dir.join("votes").join(file.name)).expect("a file");
    }
    let (ledger, state) = open(&disk).expect("a ledger");
    assert!(state.uncertain_above.is_some());
    (21..=22).for_each(|slot| assert!(Model::default().persist(&ledger, accepted(slot))));
    disk.rot(&dir.join("released"), 3);
    assert!(ledger.scrub().is_empty(), "it rewrites the release mark");
    drop(ledger);
    let (_, state) = open(&disk).expect("again");
    assert_eq!((state.uncertain_above, state.records.len()), (None, 2));
}

#[test]
fn a_snapshot_goes_to_a_peer_in_pieces() {
    let from = SimDisk::new(5, Faults::default());
    let to = SimDisk::new(6, Faults::default());
    let sender = open(&from).expect("new").0;
    let receiver = open(&to).expect("new").0;
    let state: Vec<u8> = (0..3_000_000u32).map(|n| n as u8).collect();
    let mark = sender.write_snapshot(Slot::new(7), b"head", &state).expect("a healthy disk");
    let mut offset = 0;
    let mut rounds = 0;
    let whole = loop {
        let (total, bytes) = sender.snapshot_chunk(mark.slot, offset).expect("it is there").expect("kept");
        assert_eq!(total, mark.bytes);
        rounds += 1;
        match receiver.receive_chunk(mark.slot, offset, total, &bytes).expect("a healthy disk") {
            super::SnapshotDownloadProgress::Partial(next) => offset = next,
            super::SnapshotDownloadProgress::Complete(snapshot) => break snapshot,
        }
        assert!(rounds < 100);
    };
    assert_eq!((&whole.head[..], &whole.state[..]), (&b"head"[..], &state[..]));
    let (total, mut bytes) = sender.snapshot_chunk(mark.slot, 0).map(|c| c.expect("kept")).expect("there");
    let corrupt = bytes.split_to(100);
    let broken = receiver.receive_chunk(Slot::new(9), 0, total.min(100), &corrupt);
    assert!(matches!(broken, Err(LedgerError::Corrupt { .. })), "half a snapshot is none");
    drop(receiver);
    assert_eq!(open(&to).expect("again").1.snapshot, Some(whole));
}

#[test]
fn a_snapshot_that_finds_no_space_takes_none() {
    let disk = SimDisk::new(9, Faults::default());
    let (ledger, _) = open(&disk).expect("a healthy disk");
    let files = || disk.list(&Path::new(DIR).join("snapshots")).expect("a directory").len();
    let piece = |slot, offset| ledger.receive_chunk(Slot::new(slot), offset, 9_000, &[0; 1_000]);
    piece(5, 0).expect("a healthy disk");
    assert_eq!(files(), 1);
    disk.set_faults(Faults { capacity: Some(0), ..Faults::default() });
    assert!(ledger.write_snapshot(Slot::new(3), b"head", &[1; 10_000]).is_err());
    assert!(piece(5, 0).is_err());
    assert_eq!(files(), 0, "what can't become whole is gone");
    disk.set_faults(Faults::default());
    piece(5, 0).expect("there is space again");
    piece(6, 0).expect("a newer one");
    assert_eq!(files(), 1, "one is received at a time");
    ledger.write_snapshot(Slot::new(3), b"head", &[1; 10_000]).expect("there is space again");
}

#[test]
fn a_witness_knows_after_a_crash_which_votes_it_released() {
    let disk = SimDisk::new(7, Faults::default());
    let (ledger, _) = open(&disk).expect("a healthy disk");
    let mut model = Model::default();
    for slot in 1..=4 {
        assert!(model.persist(&ledger, accepted(slot)));
    }
    ledger.release_as_witness(Slot::new(3)).expect("a healthy disk");
    ledger.release_as_witness(Slot::new(4)).expect("a healthy disk");
    drop(ledger);
    let (_, memory) = open(&disk).expect("a healthy disk");
    assert_eq!(memory.chosen_upto, Slot::new(4));
}

#[test]
fn a_witness_knows_after_a_repair_which_votes_it_deleted() {
    let disk = SimDisk::new(7, Faults::default());
    let (ledger, _) = open(&disk).expect("a healthy disk");
    assert!(Model::default().persist(&ledger, accepted(4)));

    ledger.delete_before_as_witness(ledger.durable_end(), Slot::new(4)).expect("a healthy disk");
    drop(ledger);
    assert_eq!(open(&disk).expect("a healthy disk").1.chosen_upto, Slot::new(4));
}

mod system_tests {
    use super::*;

    #[test]
    fn a_write_longer_than_a_journal_file_is_kept_and_its_hint_is_trusted_only_with_all_of_it() {
        const RECORDS: u64 = 10;
        let open = |disk: &SimDisk| {
            Ledger::open(Arc::new(disk.clone()), Path::new(DIR), 0, true)
                .map(|(ledger, state)| (Arc::new(ledger), state))
        };
        let record = |slot: u64| {
            let value = SlotValue::batch(Timestamp::new(0), vec![Bytes::from(vec![slot as u8; 1_800_000])]);
            LedgerRecord::Accepted { ballot: Ballot::of(1, ServerId::new(1)), slot: Slot::new(slot), value }
        };
        let records: Vec<LedgerRecord> = (1..=RECORDS).map(record).collect();
        let write = PaxosWrite { records, chosen_upto: Slot::new(RECORDS), ..accepted(1) };
        let healthy = SimDisk::new(8, Faults::default());
        let (ledger, _) = open(&healthy).expect("a healthy disk");
        let before = healthy.steps();
        let mut model = Model::default();
        assert!(model.persist(&ledger, write.clone()), "it is no failure of the disk");
        drop(ledger);
        // Crash after three quarters of the write's disk operations, so in the middle of the write. Most of
        // those operations prepare journal files: one file before the first append, and another before the
        // last.
        let crash_at = before + (healthy.steps() - before) * 3 / 4;
        let (_, memory) = open(&healthy).expect("again");
        model.check(&memory, "a healthy disk");
        assert_eq!(memory.chosen_upto, write.chosen_upto);

        let disk = SimDisk::new(8, Faults { crash_at: Some(crash_at), ..Faults::default() });
        let (ledger, _) = open(&disk).expect("it crashes later");
        let mut model = Model::default();
        assert!(!model.persist(&ledger, write), "it isn't acknowledged");
        let (_, memory) = open(&disk.after_crash(8, Faults::default())).expect("it starts");
        model.check(&memory, "after a crash");
        assert!((1..RECORDS as usize).contains(&memory.records.len()), "the crash came between two appends");
        assert_eq!(memory.chosen_upto, Slot::ZERO, "nothing is taken for chosen while records are missing");
    }
}
