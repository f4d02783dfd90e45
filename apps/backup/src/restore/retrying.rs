//! A store that repeats failed requests. A restore makes thousands, and some meet throttling or a closed
//! connection.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_tier::store::{Object, Store, StoreError};

const RETRIES: u32 = 7;
/// It doubles, so the pauses add up to about 13 s.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub struct Retrying(pub Arc<dyn Store>);

fn retry<T>(mut request: impl FnMut() -> Result<T, StoreError>) -> Result<T, StoreError> {
    for failures in 0..RETRIES {
        match request() {
            Err(StoreError::Throttled(_) | StoreError::Unavailable(_)) => {
                std::thread::sleep((FIRST_PAUSE * (1 << failures)).mul_f64(rand::random_range(0.5..1.5)));
            }
            done => return done,
        }
    }
    request()
}

/// Reads and listings are buffered, so that the caller sees nothing twice.
impl Store for Retrying {
    fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        retry(|| self.0.put(name, content.clone()))
    }

    fn create(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        retry(|| self.0.create(name, content.clone()))
    }

    fn read(
        &self,
        name: &str,
        range: Option<Range<u64>>,
        sink: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let _ = sink(&retry(|| self.0.get(name, range.clone()))?);
        Ok(())
    }

    fn list(&self, directory: &str, visit: &mut dyn FnMut(Object)) -> Result<(), StoreError> {
        let objects = retry(|| {
            let mut objects = Vec::new();
            self.0.list(directory, &mut |object| objects.push(object))?;
            Ok(objects)
        })?;
        objects.into_iter().for_each(visit);
        Ok(())
    }

    fn delete(&self, names: &[String]) -> Result<(), StoreError> {
        retry(|| self.0.delete(names))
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
        assert_eq!(retry(|| responses.next().expect("a response")), missing);
    }
}
