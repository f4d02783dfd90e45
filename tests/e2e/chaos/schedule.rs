//! Draws a schedule of faults from a seed. `LOGGOS_CHAOS_SEED`, `LOGGOS_CHAOS_SECONDS` and
//! `LOGGOS_CHAOS_FAULTS` choose it.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::support::network::Cut;

/// How long the faults go on by default.
const SECONDS: u64 = 60;
/// The delay before the first event, by which all clients are working.
const CALM: Duration = Duration::from_secs(3);

/// The faults of every run. The first two of a list are the frequent ones.
const BASIC: [Fault; 15] = [
    Fault::Kill,
    Fault::Pause,
    Fault::Cut(Cut::Full),
    Fault::Cut(Cut::Deaf),
    Fault::Full,
    Fault::Cut(Cut::Mute),
    Fault::Stop,
    Fault::Cut(Cut::Coordinator),
    Fault::NewDisk,
    Fault::Cut(Cut::Peers),
    Fault::Drain,
    Fault::Twin,
    Fault::Backup,
    Fault::Exchange,
    Fault::KillAll,
];
const DISK: [Fault; 5] = [Fault::Corrupt, Fault::Hang, Fault::Fail, Fault::PowerCut, Fault::Full];
/// Faults that make replicas copy a log anew, or move every coordinator.
pub(super) const RECOPYING: [Fault; 7] = [
    Fault::Kill,
    Fault::Reassign,
    Fault::RollingRestart,
    Fault::Backup,
    Fault::Pause,
    Fault::NewDisk,
    Fault::Stop,
];

/// A fault of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Killed, and started again in the end.
    Kill,
    /// Stopped cleanly, and started again.
    Stop,
    Pause,
    Cut(Cut),
    /// Its disk is full.
    Full,
    /// An operator moves its leaderships away.
    Drain,
    /// Killed, and comes back on an empty disk. Nothing else happens meanwhile.
    NewDisk,
    /// Its broker's directory is replaced by a copy that is some seconds old. Nothing else happens meanwhile.
    Backup,
    /// As `Backup`, but the copy passes for the original, as a block-level snapshot does.
    Snapshot,
    /// It and its neighbour get each other's directory, and their own again. Nothing else happens meanwhile.
    Exchange,
    /// A second broker with its id is started, on an empty directory.
    Twin,
    /// All are killed, and started again. Nothing else happens meanwhile.
    KillAll,
    /// All are stopped cleanly and started again, one at a time. Nothing else happens meanwhile.
    RollingRestart,
    /// Its replicas are removed, and then assigned again as preferred leaders. The next fault may meet their
    /// first copy.
    Reassign,
    /// Its disk completes no write.
    Hang,
    /// Its disk returns EIO. It is restarted on what the disk held.
    Fail,
    /// Killed, and some of its files are corrupted. Nothing else happens until it has repaired them.
    Corrupt,
    /// All lose power at once, and its files are corrupted too. Nothing else happens until it has repaired
    /// them.
    PowerCut,
    /// The store of tiered topics fails for all servers. It leaves room for a fault of a server.
    Store,
}

/// A fault with its start, its duration and its victim.
#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    pub at: Duration,
    pub lasts: Duration,
    pub victim: usize,
    pub fault: Fault,
}

impl Event {
    pub fn end(&self) -> Duration {
        self.at + self.lasts
    }
}

/// The schedule for a seed.
fn schedule(seed: u64, length: Duration, servers: usize, kinds: &[Fault]) -> Vec<Event> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let minority = (servers - 1) / 2;
    let mut events: Vec<Event> = Vec::new();
    let (mut at, mut turn) = (CALM, 0_usize);
    while at < length {
        // Each kind occurs in turn, and the frequent ones also in between.
        let fault = match rng.random_range(0..3) {
            0 => rng.random_range(0..2),
            _ => {
                turn += 1;
                turn - 1
            }
        };
        let fault = kinds[fault % kinds.len()];
        let lasts = Duration::from_millis(match fault {
            Fault::Pause => rng.random_range(50..5_000),
            Fault::Kill | Fault::Stop | Fault::Corrupt | Fault::PowerCut => rng.random_range(10..4_000),
            Fault::Hang => rng.random_range(500..12_000),
            Fault::Drain | Fault::RollingRestart => 0,
            _ => rng.random_range(500..6_000),
        });
        let alone = matches!(
            fault,
            Fault::NewDisk
                | Fault::Backup
                | Fault::Snapshot
                | Fault::Exchange
                | Fault::KillAll
                | Fault::RollingRestart
                | Fault::Reassign
                | Fault::Corrupt
                | Fault::PowerCut
        );
        let waits = alone || fault == Fault::Store;
        let counted = events.iter().filter(|event| waits || event.fault != Fault::Store);
        let ends = |at: Duration| counted.clone().map(Event::end).filter(move |end| *end > at);
        if waits {
            at = ends(at).max().unwrap_or(at);
        } else if ends(at).count() >= minority {
            at = ends(at).min().unwrap_or(at);
        }
        let busy = events.iter().filter(|event| event.end() > at).map(|event| event.victim);
        let busy: Vec<usize> = busy.collect();
        let free: Vec<usize> = (0..servers).filter(|server| !busy.contains(server)).collect();
        let victim = free[rng.random_range(0..free.len())];
        events.push(Event { at, lasts, victim, fault });
        let pause = if alone { lasts } else { Duration::ZERO };
        at += pause + Duration::from_millis(rng.random_range(100..2_500));
    }
    events
}

/// Whether the environment selects more than the basic faults.
pub(super) fn has_disk_faults() -> bool {
    kinds() != BASIC
}

/// Whether the seed also draws the kinds of faults, the configs and further topics.
pub(super) fn is_drawn() -> bool {
    std::env::var("LOGGOS_CHAOS_FAULTS").is_ok_and(|faults| faults == "drawn")
}

pub(super) fn seed() -> u64 {
    loggos_seeds::number("LOGGOS_CHAOS_SEED").unwrap_or_else(loggos_seeds::base_seed)
}

fn kinds() -> Vec<Fault> {
    match std::env::var("LOGGOS_CHAOS_FAULTS").as_deref() {
        Err(_) | Ok("basic") => BASIC.to_vec(),
        Ok("disk") => DISK.to_vec(),
        // Corruption has the most variants.
        Ok("all") => {
            [&BASIC[..8], &DISK[..4], &BASIC[8..], &[Fault::Corrupt, Fault::PowerCut], &RECOPYING[1..3]]
                .concat()
        }
        Ok("drawn") => {
            // Faults mask each other, and a short round has no time for all.
            let mut rng = SmallRng::seed_from_u64(seed());
            let mut kinds = [&BASIC[..], &DISK, &RECOPYING[..3], &[Fault::Snapshot]].concat();
            kinds.shuffle(&mut rng);
            kinds.truncate(rng.random_range(3..=10));
            kinds
        }
        Ok(other) => panic!("LOGGOS_CHAOS_FAULTS is basic, disk, all or drawn, not {other}"),
    }
}

/// The seed and the schedule that the environment selects.
pub(super) fn planned_faults(servers: usize) -> (u64, Vec<Event>) {
    planned_faults_of(servers, &kinds())
}

/// The same, with failures of the store in between.
pub(super) fn planned_faults_with_store(servers: usize) -> (u64, Vec<Event>) {
    let kinds: Vec<_> = kinds().chunks(3).flat_map(|three| [three, &[Fault::Store]].concat()).collect();
    planned_faults_of(servers, &kinds)
}

/// The same, with these kinds of faults.
pub(super) fn planned_faults_of(servers: usize, kinds: &[Fault]) -> (u64, Vec<Event>) {
    let seed = seed();
    let seconds = loggos_seeds::number("LOGGOS_CHAOS_SECONDS").unwrap_or(SECONDS);
    eprintln!("chaos of {servers}: LOGGOS_CHAOS_SEED={seed} LOGGOS_CHAOS_SECONDS={seconds}");
    (seed, schedule(seed, Duration::from_secs(seconds), servers, kinds))
}
