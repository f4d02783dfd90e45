//! Whether a store's owner still runs. A restore writes a random request, and the owner copies it. That needs
//! no clock, no route between the clusters, and no write from an idle owner.

use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_protocol::ids::Timestamp;

use crate::TierError;
use crate::snapshot::{self, Header};
use crate::store::{Store, StoreError};

const REQUEST: &str = "liveness/request";
const RESPONSE: &str = "liveness/response";
/// The longest pause between two of an owner's polls.
pub const POLL_MAX: Duration = Duration::from_secs(10);
/// For the owner's requests, and a change of its controller.
const MARGIN: Duration = Duration::from_secs(5);
/// An owner of release 0.2.0 shows only by its next snapshot, within this time by default.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(70);
const RESPONSE_POLL: Duration = Duration::from_millis(500);

fn read(store: &dyn Store, name: &str) -> Result<Option<Bytes>, StoreError> {
    match store.get(name, None) {
        Err(StoreError::NotFound(_) | StoreError::Archived(_)) => Ok(None),
        read => read.map(Some),
    }
}

/// The owner's poll. Returns the request, which is the `last` of the next call.
pub fn respond(store: &dyn Store, last: Option<&Bytes>) -> Result<Option<Bytes>, TierError> {
    let request = read(store, REQUEST)?;
    if let Some(request) = &request
        && Some(request) != last
    {
        store.put(RESPONSE, request.clone())?;
    }
    Ok(request)
}

/// How long the writer of `newest` may take to show that it runs.
pub fn timeout(newest: &Header, now: Timestamp) -> Duration {
    match newest.owner {
        Some(owner) => POLL_MAX.min(Duration::from_millis(owner.poll_ms.into())) + MARGIN,
        None => SNAPSHOT_WAIT.saturating_sub(Duration::from_millis(now.raw().abs_diff(newest.time.raw()))),
    }
}

/// The owner's last response and snapshot before a request. Any change counts, since another restore may
/// replace the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe(Option<Bytes>, Option<u64>);

impl Probe {
    fn observe(store: &dyn Store) -> Result<Self, TierError> {
        Ok(Self(read(store, RESPONSE)?, snapshot::numbers(store)?.pop()))
    }

    pub fn send(store: &dyn Store) -> Result<Self, TierError> {
        // Observed before the request, or a quick response would pass for the old one and the owner for dead.
        let before = Self::observe(store)?;
        store.put(REQUEST, format!("{:032x}", rand::random::<u128>()).into())?;
        Ok(before)
    }

    /// Whether the owner has responded or written a snapshot since, or does so within `timeout`.
    pub fn is_alive(&self, store: &dyn Store, timeout: Duration) -> Result<bool, TierError> {
        let began = Instant::now();
        while Self::observe(store)? == *self {
            if began.elapsed() >= timeout {
                return Ok(false);
            }
            std::thread::sleep(RESPONSE_POLL);
        }
        Ok(true)
    }
}
