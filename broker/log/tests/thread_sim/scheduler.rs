//! Runs real threads one at a time, in an order and a virtual time that a seed decides.
//!
//! A thread may lose its turn before each lock, and so before each call to the simulated disk. Time jumps to
//! the next timeout when all threads wait. The threads of a failed run stay parked: unwinding would wait for
//! the others.

use std::fmt::Write;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::Location;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use loggos_sync::scheduled::{Address, Caller, ScheduledThread, run_as};
use rand::prelude::*;
use rand::rngs::SmallRng;

/// A run that takes longer, in virtual time, is stuck although its timers still fire.
const TIME_LIMIT: Duration = Duration::from_secs(120);
/// The virtual time between two locks, so that a thread that never waits can't stop the clock.
const STEP: Duration = Duration::from_micros(2);
const STALL_MAX: Duration = Duration::from_millis(50);

/// The journal has process-wide locks, through which two runs would disturb each other.
static ONE_RUN: Mutex<()> = Mutex::new(());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Every thread waits, and none has a timeout.
    Deadlock,
    TimeLimit,
    Panic,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{cause:?}\n{threads}")]
pub struct Failure {
    pub cause: Cause,
    /// Where each thread is.
    threads: String,
}

/// A hash of every step: its thread, its line and its time.
#[derive(Debug, PartialEq, Eq)]
pub struct Trace(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Ready,
    /// It found a lock taken, or the like, and tries again after a later step of any thread.
    Blocked {
        at_step: u64,
    },
    Parked {
        condvar: Option<Address>,
        deadline: Option<Duration>,
    },
    Ended,
}

struct Slot {
    name: String,
    scope: Option<Address>,
    status: Status,
    caller: Caller,
    /// One in so many of its steps stalls it. Some threads are much slower than the others.
    stalls_one_in: u32,
    turn: Arc<Condvar>,
}

struct State {
    rng: SmallRng,
    switches_one_in: u32,
    now: Duration,
    steps: u64,
    slots: Vec<Slot>,
    running: Option<usize>,
    trace: DefaultHasher,
    outcome: Option<Result<Trace, Failure>>,
}

impl State {
    fn step(&mut self, thread: usize, caller: Caller) {
        self.steps += 1;
        self.now += STEP;
        self.slots[thread].caller = caller;
        (thread, caller.line(), self.now).hash(&mut self.trace);
    }

    fn threads_where(&self, holds: impl Fn(Status) -> bool) -> Vec<usize> {
        (0..self.slots.len()).filter(|thread| holds(self.slots[*thread].status)).collect()
    }

    /// The thread whose turn is next; `None` when all have ended.
    fn choose(&mut self) -> Result<Option<usize>, Cause> {
        while self.now < TIME_LIMIT {
            let runnable = self.threads_where(|status| match status {
                Status::Ready => true,
                Status::Blocked { at_step } => at_step < self.steps,
                Status::Parked { deadline, .. } => deadline.is_some_and(|deadline| deadline <= self.now),
                Status::Ended => false,
            });
            if let Some(next) = runnable.choose(&mut self.rng) {
                return Ok(Some(*next));
            }
            if self.slots.iter().all(|slot| slot.status == Status::Ended) {
                return Ok(None);
            }

            let deadlines = self.slots.iter().filter_map(|slot| match slot.status {
                Status::Parked { deadline, .. } => deadline,
                _ => None,
            });
            self.now = deadlines.min().ok_or(Cause::Deadlock)?;
        }
        Err(Cause::TimeLimit)
    }

    fn failure(&self, cause: Cause) -> Failure {
        let mut threads = String::new();
        for slot in self.slots.iter().filter(|slot| slot.status != Status::Ended) {
            writeln!(threads, "  {} at {}: {:?}", slot.name, slot.caller, slot.status).unwrap();
        }
        Failure { cause, threads }
    }
}

struct Scheduler {
    state: Mutex<State>,
    finished: Condvar,
    began: Instant,
}

impl Scheduler {
    fn add_thread(self: &Arc<Self>, name: &str, scope: Option<Address>) -> Arc<dyn ScheduledThread> {
        let mut state = self.state.lock().unwrap();
        let slot = Slot {
            name: name.to_owned(),
            scope,
            status: Status::Ready,
            caller: Location::caller(),
            stalls_one_in: *[200, 2_000, u32::MAX].choose(&mut state.rng).unwrap(),
            turn: Arc::default(),
        };
        state.slots.push(slot);
        Arc::new(Thread { scheduler: Arc::clone(self), index: state.slots.len() - 1 })
    }

    /// Gives the turn to the next thread, or ends the run.
    fn pass_turn(&self, state: &mut State) {
        let next = if std::thread::panicking() { Err(Cause::Panic) } else { state.choose() };
        state.running = next.unwrap_or(None);

        state.outcome = match next {
            Ok(Some(next)) => return state.slots[next].turn.notify_one(),
            Ok(None) => Some(Ok(Trace(state.trace.finish()))),
            Err(cause) => Some(Err(state.failure(cause))),
        };
        self.finished.notify_one();
    }
}

struct Thread {
    scheduler: Arc<Scheduler>,
    index: usize,
}

impl Thread {
    fn state(&self) -> MutexGuard<'_, State> {
        self.scheduler.state.lock().unwrap()
    }

    /// Returns the status in which the thread got its turn.
    fn await_turn(&self, state: MutexGuard<'_, State>) -> Status {
        let turn = Arc::clone(&state.slots[self.index].turn);
        let mut state = turn.wait_while(state, |state| state.running != Some(self.index)).unwrap();
        std::mem::replace(&mut state.slots[self.index].status, Status::Ready)
    }

    fn switch(&self, mut state: MutexGuard<'_, State>, status: Status) -> Status {
        assert_eq!(state.running, Some(self.index), "one thread runs at a time");
        state.slots[self.index].status = status;
        self.scheduler.pass_turn(&mut state);
        self.await_turn(state)
    }

    fn maybe_preempt(&self, caller: Caller) {
        let mut state = self.state();
        state.step(self.index, caller);

        let draw: u32 = state.rng.random();
        if draw % state.slots[self.index].stalls_one_in == 1 {
            let deadline = Some(state.now + STALL_MAX.mul_f64(state.rng.random()));
            self.switch(state, Status::Parked { condvar: None, deadline });
        } else if draw.is_multiple_of(state.switches_one_in) || std::thread::panicking() {
            self.switch(state, Status::Ready);
        }
    }
}

impl ScheduledThread for Thread {
    fn now(&self) -> Instant {
        self.scheduler.began + self.state().now
    }

    fn wait_until(&self, is_ready: &mut dyn FnMut() -> bool, caller: Caller) {
        self.maybe_preempt(caller);
        while !is_ready() {
            let at_step = self.state().steps;
            self.switch(self.state(), Status::Blocked { at_step });
        }
    }

    fn park(&self, condvar: Option<Address>, timeout: Option<Duration>, caller: Caller) -> bool {
        let mut state = self.state();
        state.step(self.index, caller);
        let deadline = timeout.map(|timeout| state.now.saturating_add(timeout));
        self.switch(state, Status::Parked { condvar, deadline }) != Status::Ready
    }

    fn notify(&self, notified: Address, count: usize) {
        let mut state = self.state();
        let mut waiting = state.threads_where(
            |status| matches!(status, Status::Parked { condvar, .. } if condvar == Some(notified)),
        );
        waiting.shuffle(&mut state.rng);
        for thread in waiting.into_iter().take(count) {
            state.slots[thread].status = Status::Ready;
        }
    }

    fn add_thread(&self, name: &str, scope: Option<Address>) -> Arc<dyn ScheduledThread> {
        self.scheduler.add_thread(name, scope)
    }

    fn begin(&self) {
        self.await_turn(self.state());
    }

    fn end(&self) {
        let mut state = self.state();
        state.step(self.index, Location::caller());
        state.slots[self.index].status = Status::Ended;
        self.scheduler.pass_turn(&mut state);
    }

    fn has_ended(&self) -> bool {
        self.state().slots[self.index].status == Status::Ended
    }

    fn has_scope_ended(&self, scope: Address) -> bool {
        self.state().slots.iter().all(|slot| slot.scope != Some(scope) || slot.status == Status::Ended)
    }
}

/// Runs `main`, and all threads that it starts, to their ends.
pub fn run(seed: u64, main: impl FnOnce() + Send + 'static) -> Result<Trace, Failure> {
    let _one_run = ONE_RUN.lock().unwrap();
    let mut rng = SmallRng::seed_from_u64(seed);
    let state = State {
        switches_one_in: *[4, 20, 100, 500].choose(&mut rng).unwrap(),
        rng,
        now: Duration::ZERO,
        steps: 0,
        slots: Vec::new(),
        running: Some(0),
        trace: DefaultHasher::new(),
        outcome: None,
    };
    let scheduler =
        Arc::new(Scheduler { state: Mutex::new(state), finished: Condvar::new(), began: Instant::now() });

    let first = scheduler.add_thread("main", None);
    std::thread::spawn(move || run_as(Some(first), main));

    let state = scheduler.state.lock().unwrap();
    let mut state = scheduler.finished.wait_while(state, |state| state.outcome.is_none()).unwrap();
    state.outcome.take().unwrap()
}
