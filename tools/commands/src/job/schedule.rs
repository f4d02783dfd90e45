//! When a command's processes get SIGTERM and SIGKILL: at a deadline, or once its children have had their
//! time to finish. Times are in `millis`. Pure.

use super::Deadlines;

/// How long children may finish if a signal has stopped the command, such as a `tee` with its last lines.
const WAIT_AFTER_STOP_MS: i64 = 1_000;
/// A command that runs on for this long after a SIGINT has handled it, as an interactive program does.
const INTERRUPT_EFFECT_MS: i64 = 10_000;
/// The time between SIGTERM and SIGKILL, unless a deadline leaves less.
const KILL_GRACE_MS: i64 = 5_000;

/// A signal that asks the command to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum Stop {
    Interrupt,
    Terminate,
}

/// What all processes must get now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    Nothing,
    Terminate,
    Kill,
}

pub(super) struct Schedule {
    pub deadlines: Option<Deadlines>,
    children_timeout_ms: i64,
    /// An exit of the command until then is the effect of a signal.
    stopping_until: i64,
    /// Set once the command has exited: when its children get SIGTERM.
    wait_until: Option<i64>,
    /// Set with SIGTERM: the latest time for SIGKILL. A renewed lease doesn't postpone it.
    kill_at: Option<i64>,
    is_lost: bool,
}

impl Schedule {
    pub const fn new(deadlines: Option<Deadlines>, children_timeout_ms: i64) -> Self {
        Self {
            deadlines,
            children_timeout_ms,
            stopping_until: i64::MIN,
            wait_until: None,
            kill_at: None,
            is_lost: false,
        }
    }

    /// Whether a deadline has passed while a process may have been running.
    pub const fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Whether processes are expected to exit soon: the command has exited, or has got SIGTERM.
    pub const fn is_ending(&self) -> bool {
        self.wait_until.is_some() || self.kill_at.is_some()
    }

    pub fn check_deadline(&mut self, now: i64) {
        self.is_lost |= self.deadlines.is_some_and(|deadlines| deadlines.terminate_at <= now);
    }

    pub fn note_stop(&mut self, now: i64, stop: Stop) {
        let until = match stop {
            Stop::Interrupt => now + INTERRUPT_EFFECT_MS,
            Stop::Terminate => i64::MAX,
        };
        self.stopping_until = self.stopping_until.max(until);

        if let Some(wait_until) = &mut self.wait_until {
            *wait_until = (now + WAIT_AFTER_STOP_MS).min(*wait_until);
        }
    }

    /// Begins the wait for the children of a command that has exited, or that a signal has killed.
    pub fn note_exit(&mut self, now: i64, was_killed: bool) {
        let wait_ms = if was_killed || now <= self.stopping_until {
            self.children_timeout_ms.min(WAIT_AFTER_STOP_MS)
        } else {
            self.children_timeout_ms
        };
        self.wait_until = Some(now.saturating_add(wait_ms));
    }

    /// The next signal. Call it until it is no longer `Terminate`, which it is only once.
    pub fn take_due(&mut self, now: i64) -> Due {
        let Some(kill_at) = &mut self.kill_at else {
            if self.is_lost || self.wait_until.is_some_and(|until| until <= now) {
                self.kill_at = Some(now + KILL_GRACE_MS);
                return Due::Terminate;
            }
            return Due::Nothing;
        };

        if let Some(deadlines) = self.deadlines {
            *kill_at = deadlines.kill_at.min(*kill_at);
        }
        if *kill_at <= now { Due::Kill } else { Due::Nothing }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TIMEOUT_MS: i64 = 60_000;
    const STEP_MS: usize = 100;

    /// The times of SIGTERM and SIGKILL, for processes that outlast both.
    fn signal_times(mut schedule: Schedule, from: i64) -> (i64, i64) {
        let mut terminated_at = None;
        for now in (from..).step_by(STEP_MS) {
            schedule.check_deadline(now);
            let mut due = schedule.take_due(now);
            if due == Due::Terminate {
                assert_eq!(terminated_at.replace(now), None, "a second SIGTERM");
                due = schedule.take_due(now);
            }
            if due == Due::Kill {
                return (terminated_at.expect("SIGTERM comes first"), now);
            }
        }
        unreachable!("the range has no end")
    }

    #[test]
    fn children_get_the_whole_timeout_only_if_the_command_has_exited_by_itself() {
        let wait = |stop: Option<Stop>, exit_at: i64, was_killed: bool| {
            let mut schedule = Schedule::new(None, TIMEOUT_MS);
            if let Some(stop) = stop {
                schedule.note_stop(0, stop);
            }
            schedule.note_exit(exit_at, was_killed);
            signal_times(schedule, exit_at).0 - exit_at
        };

        assert_eq!(wait(None, 0, false), TIMEOUT_MS);
        assert_eq!(wait(Some(Stop::Interrupt), 20_000, false), TIMEOUT_MS, "it has handled that Ctrl-C");

        assert_eq!(wait(None, 0, true), WAIT_AFTER_STOP_MS);
        assert_eq!(wait(Some(Stop::Interrupt), 200, false), WAIT_AFTER_STOP_MS);
        assert_eq!(wait(Some(Stop::Terminate), 20_000, false), WAIT_AFTER_STOP_MS);
    }

    #[test]
    fn a_stop_ends_even_the_longest_wait() {
        let mut schedule = Schedule::new(None, i64::MAX);
        schedule.note_exit(1_000, false);
        schedule.note_stop(3_000, Stop::Interrupt);

        assert_eq!(signal_times(schedule, 3_000), (4_000, 9_000));
    }

    proptest! {
        #[test]
        fn no_wait_for_children_postpones_a_deadline(
            timeout in 0..100_i64,
            lease in 0..100_i64,
            grace in 0..10_i64,
        ) {
            let deadlines = Deadlines { terminate_at: lease * 1_000, kill_at: (lease + grace) * 1_000 };
            let mut schedule = Schedule::new(Some(deadlines), timeout * 1_000);
            schedule.note_exit(0, false);

            let (terminated_at, killed_at) = signal_times(schedule, 0);
            prop_assert_eq!(terminated_at, deadlines.terminate_at.min(timeout * 1_000));
            prop_assert_eq!(killed_at, deadlines.kill_at.min(terminated_at + KILL_GRACE_MS));
        }
    }
}
