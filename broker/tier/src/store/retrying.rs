//! A store that repeats failed requests, for all callers but the uploader and the cache, which adapt their
//! concurrency to failures.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{Object, Sink, Store, StoreError};

/// The pauses of so many retries add up to about 13 s.
pub(super) const RETRIES: u32 = 7;
const FIRST_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub struct Retrying {
    store: Arc<dyn Store>,
    retries: u32,
}

pub(super) fn backoff(failures: u32) -> Duration {
    (FIRST_PAUSE * (1 << failures)).mul_f64(rand::random_range(0.5..1.5))
}

impl Retrying {
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self { store, retries: RETRIES }
    }

    /// Pauses for less than a second in all, for periodic work that has to report an outage.
    pub fn briefly(store: Arc<dyn Store>) -> Self {
        Self { store, retries: 2 }
    }

    fn retry<T>(&self, request: impl FnMut() -> Result<T, StoreError>) -> Result<T, StoreError> {
        retry(self.retries, request)
    }
}

/// Repeats a request up to `retries` times while its failure may pass.
pub fn retry<T>(retries: u32, mut request: impl FnMut() -> Result<T, StoreError>) -> Result<T, StoreError> {
    for failures in 0..retries {
        match request() {
            Err(error) if error.is_transient() => std::thread::sleep(backoff(failures)),
            done => return done,
        }
    }
    request()
}

impl Store for Retrying {
    fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        self.retry(|| self.store.put(name, content.clone()))
    }

    fn create(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        self.retry(|| self.store.create(name, content.clone()))
    }

    /// Resumes after the bytes that `sink` has got.
    fn read(&self, name: &str, mut range: Option<Range<u64>>, sink: Sink<'_>) -> Result<(), StoreError> {
        self.retry(|| {
            self.store.read(name, range.clone(), &mut |chunk| {
                range.get_or_insert(0..u64::MAX).start += chunk.len() as u64;
                sink(chunk)
            })
        })
    }

    /// Repeats only the first page, so that no object is visited twice. A bucket retries the others itself.
    fn list(&self, directory: &str, visit: &mut dyn FnMut(Object)) -> Result<(), StoreError> {
        self.retry(|| {
            let mut has_begun = false;
            let listed = self.store.list(directory, &mut |object| {
                has_begun = true;
                visit(object);
            });
            // Only the outer result is retried.
            if has_begun { Ok(listed) } else { listed.map(Ok) }
        })?
    }

    fn delete(&self, names: &[String]) -> Result<(), StoreError> {
        self.retry(|| self.store.delete(names))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_connection_and_throttling_are_retried_and_a_missing_object_is_not() {
        let missing = Err(StoreError::NotFound(String::new()));
        let transient =
            [StoreError::Unavailable, StoreError::Throttled].map(|error| Err(error(String::new())));
        let mut responses = transient.into_iter().chain([missing.clone(), Ok(())]);
        let store = Retrying::new(Arc::new(crate::store_sim::MemoryStore::default()));
        assert_eq!(store.retry(|| responses.next().expect("a response")), missing);
    }
}
