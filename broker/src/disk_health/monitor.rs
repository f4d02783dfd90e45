//! Derives the health of a log directory's disk from periodic samples. No I/O.
//!
//! With `timeout` standing for `loggos.disk.timeout.ms`, the wait of a disk operation is judged like this:
//!
//! | wait | means |
//! |---|---|
//! | `timeout` / 4 | the disk is slow |
//! | `timeout` / 2 | a faulty disk has not recovered yet |
//! | `timeout` | the disk hangs, unless the other brokers' disks are slow too |
//! | 5 × `timeout` | the disk hangs in any case |

use std::time::Duration;

use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState};
use loggos_registry::lease::Moment;
use loggos_storage::journal::Lsn;

use crate::log::DiskStatus;

/// The interval between test writes (probes) to an idle or faulty disk.
const PROBE_EVERY_MS: i64 = 1000;
/// The shorter interval between test writes while appends wait for space in the journal (the write-ahead
/// log). Only a test write shows whether the disk is full, or just the journal.
const PROBE_STARVING_MS: i64 = 200;
/// A write that takes this many times the timeout means a hung disk, however slow the other brokers' disks
/// are.
const TIMEOUTS_MAX: u32 = 5;
const PAUSE: loggos_limits::Backoff = loggos_limits::Backoff::from_millis(1_000, 60_000);
/// If a disk has a fault within this time of its previous fault, it must then work twice as long as last time
/// before it is used again.
const RELAPSE_WITHIN: Duration = Duration::from_secs(600);

/// Computes how long a disk must work after a fault before it is used again. The time doubles with each fault
/// that follows within `RELAPSE_WITHIN`.
#[derive(Debug, Default)]
pub struct DiskFaultBackoff(Option<(Moment, Duration)>);

impl DiskFaultBackoff {
    /// Records a fault that begins `now`, and returns how long the disk must then work before it is used
    /// again.
    pub fn after_fault(&mut self, now: Moment) -> Duration {
        let last = self.0.filter(|(at, _)| now < at.plus(RELAPSE_WITHIN));
        let pause = last.map_or(PAUSE.first, |(_, pause)| PAUSE.after(pause));
        self.0 = Some((now, pause));
        pause
    }
}

/// What the monitor concludes from one sample of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskDiagnosis {
    /// The health to pass to
    /// [`ReplicaManager::set_disk_health`](crate::partition::ReplicaManager::set_disk_health). The state
    /// stays faulty for a while after a fault has ended.
    pub health: DiskHealth,
    /// The fault that the disk has right now. While there is a fault, the broker should leave its partitions'
    /// ISRs.
    pub fault: Option<DiskState>,
    /// Whether the caller should now make a test write to the disk, with
    /// [`LogDir::probe`](crate::log::LogDir::probe).
    pub wants_probe: bool,
}

/// Tracks the health of one disk. Call [`DiskHealthMonitor::observe`] several times a second.
#[derive(Debug)]
pub struct DiskHealthMonitor {
    health: DiskHealth,
    sampled: Moment,
    /// Each disk operation in flight from [`DiskStatus::waits`], and how long that operation has lasted.
    waits: [(Option<u64>, Duration); 3],
    slow_until: Moment,
    /// When the disk last had a fault, or an operation that took half the disk timeout. After a fault, the
    /// disk is used again only once `probation` has passed since this time.
    symptom_at: Moment,
    probation: Duration,
    backoff: DiskFaultBackoff,
    /// When the disk was last written to, by the journal or a probe.
    written_at: Moment,
    journal_end: Lsn,
}

impl DiskHealthMonitor {
    /// A monitor that starts in the healthy state, for a disk whose logs have just been recovered.
    pub fn new(now: Moment) -> Self {
        Self {
            health: DiskHealth::default(),
            sampled: now,
            waits: Default::default(),
            slow_until: now,
            symptom_at: now,
            probation: Duration::ZERO,
            backoff: DiskFaultBackoff::default(),
            written_at: now,
            journal_end: Lsn::default(),
        }
    }

    /// Processes a sample. `others_are_slow` means that other brokers have reported on their disks, and none
    /// of those is healthy.
    pub fn observe(
        &mut self,
        signs: &DiskStatus,
        others_are_slow: bool,
        timeout: Duration,
        now: Moment,
    ) -> DiskDiagnosis {
        let stall = self.longest_wait(signs, timeout, now);
        if stall >= timeout / 4 {
            // Keep reporting the disk as slow for a while after the operation. If all brokers' disks stall
            // together, a broker whose operation takes longer must still see this disk as slow. Otherwise it
            // would conclude that only its own disk hangs.
            self.slow_until = self.slow_until.max(now.plus(stall.clamp(timeout, timeout * TIMEOUTS_MAX)));
        }

        let own_stall =
            if others_are_slow && stall < timeout * TIMEOUTS_MAX { Duration::ZERO } else { stall };
        let fault = match &signs.failure {
            Some(error) => Some((DiskState::Failed, error.to_string())),
            None if signs.is_full => Some((DiskState::Full, "no space is left".to_owned())),
            None => (own_stall >= timeout).then(|| (DiskState::Hung, took_over(timeout))),
        };

        let was_sick = self.health.state.is_sick();
        if fault.is_some() || own_stall >= timeout / 2 {
            self.symptom_at = now;
        }

        let fault_now = fault.as_ref().map(|(state, _)| *state);
        match fault {
            Some((state, cause)) => {
                if !was_sick {
                    self.probation = self.backoff.after_fault(now).max(timeout);
                }
                self.health = DiskHealth { state, cause };
            }
            None if was_sick && now < self.symptom_at.plus(self.probation) => {}
            None if now < self.slow_until => {
                self.health = DiskHealth { state: DiskState::Slow, cause: took_over(timeout / 4) };
            }
            None => self.health = DiskHealth::default(),
        }

        DiskDiagnosis {
            health: self.health.clone(),
            fault: fault_now,
            wants_probe: self.is_probe_due(signs, now),
        }
    }

    fn longest_wait(&mut self, signs: &DiskStatus, timeout: Duration, now: Moment) -> Duration {
        // Cap the time between samples, because a pause of this process says nothing about the disk.
        let elapsed_ms = now.since(self.sampled).max(0).unsigned_abs();
        self.sampled = now;
        let elapsed = Duration::from_millis(elapsed_ms).min(timeout / 5);

        for ((known, waited), seen) in self.waits.iter_mut().zip(signs.waits) {
            *waited = if seen.is_some() && seen == *known { *waited + elapsed } else { Duration::ZERO };
            *known = seen;
        }
        self.waits.iter().map(|(_, waited)| *waited).max().unwrap_or_default()
    }

    fn is_probe_due(&mut self, signs: &DiskStatus, now: Moment) -> bool {
        let has_written = self.journal_end != signs.journal_end;
        self.journal_end = signs.journal_end;
        // A write to the journal shows that the disk works, and so postpones the next test write. That
        // doesn't hold for a full disk: the journal overwrites existing files, so only a test write shows
        // that space is free again.
        if has_written && !signs.is_full {
            self.written_at = now;
        }

        let pause = if signs.waits_for_space { PROBE_STARVING_MS } else { PROBE_EVERY_MS };
        let is_due = now.since(self.written_at) >= pause;
        if is_due {
            self.written_at = now;
        }
        is_due && signs.failure.is_none()
    }
}

fn took_over(limit: Duration) -> String {
    format!("a write or sync has taken more than {} ms", limit.as_millis())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::LogError;

    const TIMEOUT: Duration = Duration::from_secs(2);

    struct Run {
        monitor: DiskHealthMonitor,
        now: i64,
        others_are_slow: bool,
        probes: usize,
        /// Each change of the state, with its time.
        states: Vec<(i64, DiskState)>,
    }

    impl Run {
        fn new() -> Self {
            let states = vec![(0, DiskState::Healthy)];
            Self {
                monitor: DiskHealthMonitor::new(Moment::new(0)),
                now: 0,
                others_are_slow: false,
                probes: 0,
                states,
            }
        }

        /// Feeds the same disk status to the monitor ten times a second for `ms`. Returns the last fault.
        fn pass(&mut self, ms: i64, signs: &DiskStatus) -> Option<DiskState> {
            let mut fault = None;
            for _ in 0..ms / 100 {
                self.now += 100;
                let seen = self.monitor.observe(signs, self.others_are_slow, TIMEOUT, Moment::new(self.now));
                if self.states.last().is_some_and(|(_, state)| *state != seen.health.state) {
                    self.states.push((self.now, seen.health.state));
                }
                self.probes += usize::from(seen.wants_probe);
                fault = seen.fault;
            }
            fault
        }

        fn write(&mut self, ms: i64) -> Option<DiskState> {
            let waits = [Some(self.now.unsigned_abs()), None, None];
            self.pass(ms, &DiskStatus { waits, ..DiskStatus::default() })
        }

        fn idle(&mut self, ms: i64) -> Option<DiskState> {
            self.pass(ms, &DiskStatus::default())
        }

        fn states(&self) -> Vec<DiskState> {
            self.states[1..].iter().map(|(_, state)| *state).collect()
        }
    }

    #[test]
    fn a_write_that_does_not_return_is_slow_and_then_hung_until_the_disk_has_worked_for_a_while() {
        let mut run = Run::new();
        assert_eq!(run.write(3000), Some(DiskState::Hung));
        assert_eq!(run.idle(100), None, "nothing more is left once it has returned");
        run.idle(10_000);
        use DiskState::{Healthy, Hung, Slow};
        assert_eq!(run.states[1..], [(600, Slow), (2100, Hung), (5000, Slow), (5900, Healthy)]);
    }

    #[test]
    fn a_disk_that_stays_slow_stays_demoted_and_one_among_slow_ones_stays_in() {
        for (others_are_slow, last) in [(false, DiskState::Hung), (true, DiskState::Slow)] {
            let mut run = Run { others_are_slow, ..Run::new() };
            for _ in 0..50 {
                run.write(3000);
                run.idle(900);
            }
            assert_eq!(run.states().last(), Some(&last));
            assert!(run.states().len() <= 2, "it flaps: {:?}", run.states);
            assert_eq!(run.write(10_100), Some(DiskState::Hung));
        }
    }

    #[test]
    fn each_relapse_doubles_the_demotion_up_to_a_minute_until_it_is_forgotten() {
        let mut run = Run::new();
        let mut demoted_after = |quiet_ms| {
            run.idle(quiet_ms);
            run.pass(100, &DiskStatus { is_full: true, ..DiskStatus::default() });
            run.idle(61_000);
            let [.., (from, _), (to, _)] = run.states[..] else { panic!("it never left") };
            (to - from) / 1000
        };
        assert_eq!(
            [0, 0, 0, 0, 0, 0, 0, 0, 600_000].map(&mut demoted_after),
            [2, 2, 4, 8, 16, 32, 60, 60, 2]
        );
    }

    #[test]
    fn a_paused_process_does_not_blame_its_disk() {
        let mut run = Run::new();
        let signs = DiskStatus { waits: [Some(1), None, None], ..DiskStatus::default() };
        run.pass(100, &signs);
        run.now += 60_000;
        run.pass(100, &signs);
        assert_eq!(run.states(), []);
    }

    #[test]
    fn an_idle_disk_is_probed_and_a_failed_one_is_left_to_recovery() {
        let mut run = Run::new();
        run.idle(5000);
        let failed = DiskStatus { failure: Some(LogError::Closed), ..DiskStatus::default() };
        assert_eq!(run.pass(5000, &failed), Some(DiskState::Failed));
        assert_eq!(run.probes, 5);
    }
}
