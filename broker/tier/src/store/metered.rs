//! Counts a store's requests and errors.

use std::ops::Range;

use bytes::Bytes;

use super::{Object, Sink, Store, StoreError};

loggos_metrics::declare! {
    TIER_REQUESTS_TOTAL: Counter(Count) = "loggos_tier_requests_total",
        "Requests to the object store, by operation";
    TIER_REQUEST_ERRORS_TOTAL: Counter(Count) = "loggos_tier_request_errors_total",
        "Failed requests to the object store, by operation and cause";
}

#[derive(Debug)]
pub(super) struct Metered<S>(pub S);

fn counted(operation: &'static str, outcome: Result<(), StoreError>) -> Result<(), StoreError> {
    TIER_REQUESTS_TOTAL.with([("operation", operation)]).increment(1);
    outcome.inspect_err(|error| {
        let cause = match error {
            StoreError::NotFound(_) => "not_found",
            StoreError::Exists(_) => "exists",
            StoreError::Throttled(_) => "throttled",
            StoreError::Unavailable(_) | StoreError::Full(_) => "unavailable",
            StoreError::Denied(_) => "denied",
            StoreError::Archived(_) => "archived",
            StoreError::Rejected(_) => "rejected",
            StoreError::NoBucket(_) | StoreError::Unconditional(_) | StoreError::InvalidUrl { .. } => {
                "config"
            }
        };
        TIER_REQUEST_ERRORS_TOTAL.with([("operation", operation), ("cause", cause)]).increment(1);
    })
}

impl<S: Store> Store for Metered<S> {
    fn has_timeouts(&self) -> bool {
        self.0.has_timeouts()
    }

    fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        counted("put", self.0.put(name, content))
    }

    fn create(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        counted("create", self.0.create(name, content))
    }

    fn read(&self, name: &str, range: Option<Range<u64>>, sink: Sink<'_>) -> Result<(), StoreError> {
        match self.0.read(name, range, sink) {
            // These objects are polled, and usually absent.
            absent @ Err(StoreError::NotFound(_)) if name.starts_with(super::LIVENESS) => {
                counted("get", Ok(())).and(absent)
            }
            outcome => counted("get", outcome),
        }
    }

    fn list(&self, directory: &str, visit: &mut dyn FnMut(Object)) -> Result<(), StoreError> {
        counted("list", self.0.list(directory, visit))
    }

    fn delete(&self, names: &[String]) -> Result<(), StoreError> {
        counted("delete", self.0.delete(names))
    }
}
