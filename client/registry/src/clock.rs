//! The two clocks of brokers and clients. Pure modules get the time as an argument.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::SystemTime;

use loggos_clock::{Reading, Reference};
use loggos_protocol::ids::Timestamp;

use crate::lease::Moment;

static REFERENCE: AtomicI64 = AtomicI64::new(Reference::Unchecked.to_bits());

thread_local! {
    /// The milliseconds that both clocks show on this thread, once a simulation has set them.
    pub static VIRTUAL_MS: Cell<Option<i64>> = const { Cell::new(None) };
    /// The milliseconds by which the simulated wall clock is ahead, and its reference.
    #[doc(hidden)]
    pub static VIRTUAL_WALL: Cell<(i64, Reference)> = const { Cell::new((0, Reference::Unchecked)) };
}

/// The wall-clock time, for timestamps. In a broker whose clock is wrong it is the majority's.
pub fn now() -> Timestamp {
    match reference() {
        Reference::Unchecked => local(),
        _ => now_and_moment().0,
    }
}

/// [`now`] and [`moment`], for which each clock is read once.
#[doc(hidden)]
pub fn now_and_moment() -> (Timestamp, Moment) {
    let virtual_ms = VIRTUAL_MS.get();
    let reading = reading_at(virtual_ms);
    (Timestamp::new(reference_at(virtual_ms).timestamp(reading)), Moment::new(reading.monotonic))
}

/// The wall-clock time, for expiry. `None` in a broker whose clock no majority confirms: nothing may be
/// deleted for its age then.
pub fn confirmed() -> Option<Timestamp> {
    reference().confirmed(reading()).map(Timestamp::new)
}

/// This machine's wall clock, even if it is wrong.
pub fn local() -> Timestamp {
    local_at(VIRTUAL_MS.get())
}

#[inline]
fn local_at(virtual_ms: Option<i64>) -> Timestamp {
    match virtual_ms {
        Some(ms) => Timestamp::new(ms + VIRTUAL_WALL.get().0),
        None => Timestamp::from_system(SystemTime::now()),
    }
}

#[doc(hidden)]
pub fn reading() -> Reading {
    reading_at(VIRTUAL_MS.get())
}

#[inline]
fn reading_at(virtual_ms: Option<i64>) -> Reading {
    Reading { wall: local_at(virtual_ms).raw(), monotonic: moment_at(virtual_ms).since(Moment::new(0)) }
}

#[doc(hidden)]
pub fn reference() -> Reference {
    reference_at(VIRTUAL_MS.get())
}

#[inline]
fn reference_at(virtual_ms: Option<i64>) -> Reference {
    match virtual_ms {
        Some(_) => VIRTUAL_WALL.get().1,
        None => Reference::from_bits(REFERENCE.load(Ordering::Relaxed)),
    }
}

/// Sets what the whole process checks its wall clock against.
#[doc(hidden)]
pub fn set_reference(reference: Reference) {
    REFERENCE.store(reference.to_bits(), Ordering::Relaxed);
}

/// The monotonic time, suspension included.
pub fn moment() -> Moment {
    moment_at(VIRTUAL_MS.get())
}

#[inline]
fn moment_at(virtual_ms: Option<i64>) -> Moment {
    virtual_ms.map_or_else(boot_time, Moment::new)
}

/// `Instant` stands still during suspension, on Linux and on macOS, so a lock would seem held after waking.
#[inline]
fn boot_time() -> Moment {
    #[cfg(target_os = "linux")]
    let clock = rustix::time::ClockId::Boottime;
    // On macOS this one counts sleep.
    #[cfg(not(target_os = "linux"))]
    let clock = rustix::time::ClockId::Monotonic;

    let time = rustix::time::clock_gettime(clock);
    Moment::new(time.tv_sec.saturating_mul(1000).saturating_add(time.tv_nsec / 1_000_000))
}
