//! Fails new calls at once while a store hangs. A directory has no timeouts, so each call to a hung one would
//! keep a thread, of those that the whole broker shares, until the directory returns.

use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Object, Sink, Store, StoreError};

/// A call is overdue after so long without progress, which is also the default timeout of a bucket.
const OVERDUE: Duration = Duration::from_secs(30);
/// A long deletion shows its progress after so many objects.
const DELETE_BATCH: usize = 100;

/// The rule. Pure.
#[derive(Debug, Default)]
struct Progress {
    /// Since when a call runs, without any call having ended or made progress.
    stalled_since: Option<Instant>,
}

impl Progress {
    /// Notes that a call begins, unless another is overdue. The error is how long that one has waited.
    fn begin(&mut self, now: Instant) -> Result<(), Duration> {
        let waited = now.saturating_duration_since(*self.stalled_since.get_or_insert(now));
        if waited < OVERDUE { Ok(()) } else { Err(waited) }
    }

    /// Notes that a running call has got a chunk or an entry.
    const fn advance(&mut self, now: Instant) {
        self.stalled_since = Some(now);
    }

    /// Notes that a call has ended. Calls that began before it no longer count, since the store responds.
    const fn end(&mut self) {
        self.stalled_since = None;
    }
}

#[derive(Debug)]
pub(super) struct Watchdog<S> {
    store: S,
    /// The store's name in errors.
    name: String,
    progress: Mutex<Progress>,
}

/// A running call, until it returns or panics.
struct Call<'a>(&'a Mutex<Progress>);

impl Call<'_> {
    fn advance(&self) {
        self.0.lock().advance(Instant::now());
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.lock().end();
    }
}

impl<S> Watchdog<S> {
    pub(super) fn new(store: S, name: String) -> Self {
        Self { store, name, progress: Mutex::default() }
    }

    fn begin(&self) -> Result<Call<'_>, StoreError> {
        let begun = self.progress.lock().begin(Instant::now());
        match begun {
            Ok(()) => Ok(Call(&self.progress)),
            Err(waited) => Err(StoreError::Unavailable(format!(
                "{} hangs: no call has returned for {} s",
                self.name,
                waited.as_secs()
            ))),
        }
    }
}

impl<S: Store> Store for Watchdog<S> {
    fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        let _call = self.begin()?;
        self.store.put(name, content)
    }

    fn create(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        let _call = self.begin()?;
        self.store.create(name, content)
    }

    fn read(&self, name: &str, range: Option<Range<u64>>, sink: Sink<'_>) -> Result<(), StoreError> {
        let call = self.begin()?;
        self.store.read(name, range, &mut |chunk| {
            call.advance();
            sink(chunk)
        })
    }

    fn list(&self, directory: &str, visit: &mut dyn FnMut(Object)) -> Result<(), StoreError> {
        let call = self.begin()?;
        self.store.list(directory, &mut |object| {
            call.advance();
            visit(object);
        })
    }

    fn delete(&self, names: &[String]) -> Result<(), StoreError> {
        let call = self.begin()?;
        for batch in names.chunks(DELETE_BATCH) {
            self.store.delete(batch)?;
            call.advance();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_fail_only_while_one_is_overdue_and_none_has_ended_since_it_began() {
        let start = Instant::now();
        let mut progress = Progress::default();
        assert_eq!(progress.begin(start), Ok(()));
        assert_eq!(progress.begin(start + OVERDUE / 2), Ok(()));
        assert_eq!(progress.begin(start + OVERDUE), Err(OVERDUE));
        assert_eq!(progress.begin(start + 9 * OVERDUE), Err(9 * OVERDUE));

        // The first call still hangs, but the second has returned.
        progress.end();
        assert_eq!(progress.begin(start + 10 * OVERDUE), Ok(()));

        progress.advance(start + 11 * OVERDUE);
        assert_eq!(progress.begin(start + 11 * OVERDUE), Ok(()));
    }
}
