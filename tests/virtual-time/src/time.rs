//! The part of `tokio::time` that the client uses.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{Add, AddAssign, Sub};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
pub use std::time::Duration;

use tokio::sync::Notify;

const FOREVER: Duration = Duration::from_secs(30 * 365 * 86_400);

struct Clock {
    now: Instant,
    timers: BTreeMap<(Instant, u64), Waker>,
    last_timer: u64,
}

thread_local! {
    static CLOCK: RefCell<Option<Clock>> = const { RefCell::new(None) };
}

/// Runs `main` and its tasks on this thread. Whenever all of them wait, the clock jumps to the next timer.
pub fn simulate<T>(main: impl Future<Output = T>) -> T {
    let fired = Arc::new(Notify::new());
    let ticks = Arc::clone(&fired);
    let fire_next_timer = move || {
        let waker = CLOCK.with_borrow_mut(|clock| {
            let clock = clock.as_mut()?;
            let ((at, _), waker) = clock.timers.pop_first()?;
            clock.now = at;
            Some(waker)
        });
        waker.expect("a deadlock: all tasks wait, and none for a timer").wake();
        fired.notify_one();
    };
    CLOCK.set(Some(Clock { now: Instant::now(), timers: BTreeMap::new(), last_timer: 0 }));
    let runtime = tokio::runtime::Builder::new_current_thread().on_thread_park(fire_next_timer).build();
    let output = runtime.expect("a runtime").block_on(async {
        // A timer may wake no task, and the thread would then sleep for real.
        tokio::spawn(async move {
            loop {
                ticks.notified().await;
            }
        });
        main.await
    });
    CLOCK.take();
    output
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(std::time::Instant);

impl Instant {
    pub fn now() -> Self {
        CLOCK.with_borrow(|clock| {
            clock.as_ref().map_or_else(|| Self(std::time::Instant::now()), |clock| clock.now)
        })
    }

    pub const fn from_std(instant: std::time::Instant) -> Self {
        Self(instant)
    }

    pub const fn into_std(self) -> std::time::Instant {
        self.0
    }

    pub fn elapsed(&self) -> Duration {
        Self::now() - *self
    }

    pub fn duration_since(&self, earlier: Self) -> Duration {
        *self - earlier
    }

    pub fn saturating_duration_since(&self, earlier: Self) -> Duration {
        *self - earlier
    }

    pub fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }
}

impl From<std::time::Instant> for Instant {
    fn from(instant: std::time::Instant) -> Self {
        Self(instant)
    }
}

impl From<Instant> for std::time::Instant {
    fn from(instant: Instant) -> Self {
        instant.0
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

#[derive(Debug)]
pub enum Sleep {
    Real(Pin<Box<tokio::time::Sleep>>),
    /// Timers of one instant fire in the order of their creation.
    Virtual((Instant, u64)),
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match self.get_mut() {
            Self::Real(sleep) => sleep.as_mut().poll(context),
            Self::Virtual((at, _)) if *at <= Instant::now() => Poll::Ready(()),
            Self::Virtual(key) => {
                CLOCK.with_borrow_mut(|clock| clock.as_mut()?.timers.insert(*key, context.waker().clone()));
                Poll::Pending
            }
        }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Self::Virtual(key) = self {
            CLOCK.with_borrow_mut(|clock| clock.as_mut()?.timers.remove(key));
        }
    }
}

pub fn sleep_until(deadline: Instant) -> Sleep {
    CLOCK.with_borrow_mut(|clock| match clock {
        Some(clock) => {
            clock.last_timer += 1;
            Sleep::Virtual((deadline, clock.last_timer))
        }
        None => Sleep::Real(Box::pin(tokio::time::sleep_until(deadline.0.into()))),
    })
}

pub fn sleep(duration: Duration) -> Sleep {
    sleep_until(Instant::now() + duration.min(FOREVER))
}

pub mod error {
    #[derive(Debug, PartialEq, Eq)]
    pub struct Elapsed;
}

#[derive(Debug)]
pub struct Timeout<F>(Pin<Box<F>>, Sleep);

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, error::Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.0.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => Pin::new(&mut self.1).poll(context).map(|()| Err(error::Elapsed)),
        }
    }
}

pub fn timeout_at<F: IntoFuture>(deadline: Instant, work: F) -> Timeout<F::IntoFuture> {
    Timeout(Box::pin(work.into_future()), sleep_until(deadline))
}

pub fn timeout<F: IntoFuture>(duration: Duration, work: F) -> Timeout<F::IntoFuture> {
    Timeout(Box::pin(work.into_future()), sleep(duration))
}
