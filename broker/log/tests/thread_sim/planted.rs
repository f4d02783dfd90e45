//! Small programs with deliberate bugs. The scheduler must find each, and only in some of its orders.

use std::time::Duration;

use loggos_sync::{Condvar, Mutex, RwLock, thread};

use crate::scheduler::{self, Cause};

fn side_by_side(first: impl FnOnce() + Send, second: impl FnOnce()) {
    thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, first).unwrap();
        second();
    });
}

#[track_caller]
fn assert_found(cause: Cause, program: fn()) {
    let failure = (0..2_000).find_map(|seed| scheduler::run(seed, program).err());
    assert_eq!(failure.map(|failure| failure.cause), Some(cause));
    assert!((0..100).any(|seed| scheduler::run(seed, program).is_ok()), "every order fails");
}

#[test]
fn locks_in_opposite_orders_deadlock() {
    assert_found(Cause::Deadlock, || {
        let [a, b] = [Mutex::new(()), Mutex::new(())];
        side_by_side(|| drop((a.lock(), b.lock())), || drop((b.lock(), a.lock())));
    });
}

#[test]
fn a_second_read_behind_a_waiting_writer_deadlocks() {
    assert_found(Cause::Deadlock, || {
        let lock = RwLock::new(());
        side_by_side(|| drop(lock.write()), || drop((lock.read(), lock.read())));
    });
}

#[test]
fn a_lost_notification_is_found_although_timers_fire() {
    assert_found(Cause::TimeLimit, || {
        let lock = Mutex::new(());
        let condvar = Condvar::new();
        let wait = || while condvar.wait_for(&mut lock.lock(), Duration::from_secs(1)).timed_out() {};
        side_by_side(|| condvar.notify_one(), wait);
    });
}

#[test]
fn a_panic_in_another_thread_fails_the_run() {
    assert_found(Cause::Panic, || {
        let is_set = Mutex::new(false);
        side_by_side(|| assert!(*is_set.lock()), || *is_set.lock() = true);
    });
}
