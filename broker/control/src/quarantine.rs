//! Confines a panic to the *subject* (a group, transactional id or share partition) whose state it may have
//! damaged.
//!
//! Clients shape that state, so a panic that ended the process could be repeated on one server after another.
//! Instead, the subject's coordinator drops the state from memory, fails the waiting requests with a
//! retriable error, and loads the state again. Reloading is as safe as a failover: the registry has all that
//! was acknowledged, and gets nothing from the step that panicked.
//!
//! A subject that panics again is *quarantined*: its coordinator doesn't load it for a while. So a bug that
//! its stored state triggers can't keep the broker and the registry busy.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use futures::FutureExt;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{GroupId, TopicPartition, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use parking_lot::Mutex;

use crate::client_text::printable;
use crate::deadlines::Deadlines;

loggos_metrics::declare! {
    CONTAINED_PANICS_TOTAL: Counter(Count) = "loggos_contained_panics_total",
        "Panics after which one group, transactional id or share partition was dropped from memory";
    QUARANTINED: Gauge(Count) = "loggos_quarantined",
        "Groups, transactional ids and share partitions that are not served because they panicked repeatedly";
}

/// If the same group, transactional id or share partition panics twice within this time, it is quarantined:
/// not served for `QUARANTINE_TIME`.
const RECURRENCE_WINDOW: Duration = Duration::from_secs(3600);
/// How long a group, transactional id or share partition is not served after repeated panics. The time is
/// limited, because the client that triggered the bug may be gone by then.
const QUARANTINE_TIME: Duration = Duration::from_secs(300);
/// The most groups, transactional ids and share partitions whose last panic is remembered. Beyond that, the
/// oldest panic is forgotten.
const SUBJECTS_MAX: usize = 1000;

/// What a panic is confined to: a unit of state that is stored, loaded and dropped as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuarantineSubject {
    Group(GroupId),
    Transaction(TransactionalId),
    SharePartition(GroupId, TopicPartition),
}

impl QuarantineSubject {
    /// Whether a client may be told that this group, transactional id or share partition is quarantined.
    /// `may_describe` checks the client's Describe permission on a resource.
    pub fn is_visible(&self, may_describe: &dyn Fn(Resource<'_>) -> bool) -> bool {
        match self {
            Self::Group(group) => may_describe(Resource::group(group.as_str())),
            Self::Transaction(id) => may_describe(Resource::transactional_id(id.as_str())),
            Self::SharePartition(group, partition) => {
                may_describe(Resource::group(group.as_str()))
                    && may_describe(Resource::topic(partition.topic.as_str()))
            }
        }
    }
}

impl std::fmt::Display for QuarantineSubject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Group(group) => write!(f, "group {}", printable(group.as_str())),
            Self::Transaction(id) => write!(f, "transactional id {}", printable(id.as_str())),
            Self::SharePartition(group, partition) => {
                write!(f, "partition {partition} of share group {}", printable(group.as_str()))
            }
        }
    }
}

/// A panic was caught. The panic hook has logged its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CaughtPanic;

impl From<CaughtPanic> for ErrorCode {
    fn from(_: CaughtPanic) -> Self {
        Self::COORDINATOR_NOT_AVAILABLE
    }
}

/// A test hook: given the name of a [`Quarantine::fail_point`], returns whether the code should panic there.
pub type FailPoints = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// Catches panics in the handling of a group, transactional id or share partition, and remembers which of
/// these have panicked. The `Default` value lets panics propagate, so that a failed assertion fails a
/// simulation test.
#[derive(Default)]
pub struct Quarantine {
    catches_panics: bool,
    fail_points: Option<FailPoints>,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    panic_count: u64,
    last_panics: Deadlines<QuarantineSubject>,
    /// For each entry of `last_panics` that has panicked repeatedly, the time until which it is not served.
    /// The time may have passed.
    quarantine_ends: Deadlines<QuarantineSubject>,
}

impl History {
    fn forget(&mut self, subject: &QuarantineSubject) {
        self.last_panics.set(subject, None);
        self.quarantine_ends.set(subject, None);
    }
}

impl Quarantine {
    /// Creates a `Quarantine` that catches panics, as a real server needs. The `Default` value, for
    /// simulations, lets them propagate.
    pub fn catching(fail_points: Option<FailPoints>) -> Self {
        Self { catches_panics: true, fail_points, history: Mutex::default() }
    }

    /// Runs `work`, and catches a panic. After a panic, the caller must drop the state that `work` used
    /// before anybody else sees it, and call [`Quarantine::record_panic`].
    pub fn catch<T>(&self, work: impl FnOnce() -> T) -> Result<T, CaughtPanic> {
        self.stop_unwinding(catch_unwind(AssertUnwindSafe(work)))
    }

    /// As [`Quarantine::catch`], for a future.
    pub fn catch_async<F: Future>(&self, work: F) -> impl Future<Output = Result<F::Output, CaughtPanic>> {
        AssertUnwindSafe(work).catch_unwind().map(|outcome| self.stop_unwinding(outcome))
    }

    fn stop_unwinding<T>(&self, outcome: std::thread::Result<T>) -> Result<T, CaughtPanic> {
        match outcome {
            Ok(value) => Ok(value),
            Err(_) if self.catches_panics => Err(CaughtPanic),
            Err(panic) => resume_unwind(panic),
        }
    }

    /// Logs and counts a caught panic, after the caller has dropped the in-memory state of `subject`. If the
    /// subject has already panicked within `RECURRENCE_WINDOW`, it is quarantined: not loaded again for
    /// `QUARANTINE_TIME`.
    pub fn record_panic(&self, subject: &QuarantineSubject, now: Instant) {
        let mut history = self.history.lock();
        history.panic_count += 1;

        let has_recurred = history.last_panics.get(subject).is_some_and(|at| now < at + RECURRENCE_WINDOW);
        history.last_panics.set(subject, Some(now));
        if has_recurred {
            history.quarantine_ends.set(subject, Some(now + QUARANTINE_TIME));
        }

        let excess = history.last_panics.iter().nth_back(SUBJECTS_MAX).cloned();
        if let Some((_, oldest)) = excess {
            history.forget(&oldest);
        }
        drop(history);

        if has_recurred {
            tracing::error!(
                seconds = QUARANTINE_TIME.as_secs(),
                "{subject} is quarantined after repeated panics, so its requests fail; please report this bug, and see loggos doctor"
            );
        } else {
            tracing::error!("{subject} is reloaded from the registry after a panic; please report this bug");
        }
    }

    /// When the quarantine of a group, transactional id or share partition ends, so that it may be loaded
    /// again; `None` if it isn't quarantined now.
    pub fn until(&self, subject: &QuarantineSubject, now: Instant) -> Option<Instant> {
        self.history.lock().quarantine_ends.get(subject).filter(|end| now < *end)
    }

    pub fn contains(&self, subject: &QuarantineSubject, now: Instant) -> bool {
        self.until(subject, now).is_some()
    }

    /// Forgets the panics of a group, transactional id or share partition, and ends its quarantine. Called
    /// when its stored state has been deleted.
    pub fn release(&self, subject: &QuarantineSubject) {
        self.history.lock().forget(subject);
    }

    /// The groups, transactional ids and share partitions that are not served now, because they have panicked
    /// repeatedly.
    pub fn subjects(&self, now: Instant) -> Vec<QuarantineSubject> {
        let history = self.history.lock();
        let current = history.quarantine_ends.iter().filter(|(end, _)| now < *end);
        current.map(|(_, subject)| subject.clone()).collect()
    }

    pub fn panic_count(&self) -> u64 {
        self.history.lock().panic_count
    }

    pub fn set_metrics(&self, now: Instant) {
        CONTAINED_PANICS_TOTAL.set(self.panic_count());
        QUARANTINED.set(self.subjects(now).len() as f64);
    }

    /// Panics if a test has armed the fail point `name`.
    pub fn fail_point(&self, name: &str) {
        if self.fail_points.as_ref().is_some_and(|is_armed| is_armed(name)) {
            panic!("planted at {name}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(number: usize) -> QuarantineSubject {
        QuarantineSubject::Group(GroupId::new(number.to_string()))
    }

    #[test]
    fn only_a_recurring_panic_begins_a_quarantine_and_that_ends_by_itself() {
        let quarantine = Quarantine::catching(None);
        let mut now = Instant::now();
        quarantine.record_panic(&group(0), now);
        now += RECURRENCE_WINDOW;
        quarantine.record_panic(&group(0), now);
        quarantine.record_panic(&group(1), now);
        assert_eq!(quarantine.subjects(now), []);

        for _ in 0..2 {
            quarantine.record_panic(&group(0), now);
            assert_eq!(quarantine.subjects(now), [group(0)]);

            now += QUARANTINE_TIME;
            assert!(!quarantine.contains(&group(0), now));
        }
    }

    #[test]
    fn the_history_is_bounded() {
        let quarantine = Quarantine::catching(None);
        let mut now = Instant::now();
        for number in 0..=SUBJECTS_MAX {
            now += Duration::from_millis(1);
            quarantine.record_panic(&group(number), now);
            quarantine.record_panic(&group(number), now);
        }

        assert_eq!(quarantine.subjects(now).len(), SUBJECTS_MAX);
        assert!(!quarantine.contains(&group(0), now));
    }

    #[test]
    #[should_panic(expected = "an invariant")]
    fn a_simulation_sees_its_panics() {
        let _ = Quarantine::default().catch(|| -> u8 { panic!("an invariant") });
    }
}
