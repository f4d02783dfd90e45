//! Limits the number of [entries](super::entry_counts) in a request: the partitions, topics or other items
//! that it names. An entry takes a few bytes on the wire but up to a kilobyte while it is served, so the
//! memory that was reserved for the request's bytes doesn't cover the entries.
//!
//! A request may have about as many entries as the cluster has partitions without reserving more, since the
//! broker already spends more memory than that on each partition. A request with far more entries, such as a
//! large CreateTopics, first reserves memory for them in the broker's memory budget for requests. Beyond a
//! second, higher limit, the request is refused.

use loggos_budget::{Budget, Lane};
use loggos_protocol::kafka::{ApiKey, Request};

use super::BrokerContext;
use super::memory_lease::MemoryLease;
use crate::security::{ClientAccess, Principal};

/// How many entries a request may have for each partition of the cluster. This is 2 because a Fetch can name
/// a partition both among its added and among its forgotten partitions.
const ENTRIES_PER_PARTITION: usize = 2;
/// How many entries (partitions or other items) a request may have beyond the allowance for the cluster's
/// partitions, without reserving memory for them. `SPARE_ENTRIES_WITH_ROOM` applies instead once memory is
/// reserved.
const SPARE_ENTRIES: usize = 2_000;
const SPARE_ENTRIES_WITH_ROOM: usize = 100_000;
/// Replaces `SPARE_ENTRIES_WITH_ROOM` for Fetch. The limit is lower because a Fetch's partitions take twice
/// as much memory as other entries, and a Fetch has no reason to name partitions that don't exist.
const SPARE_FETCH_ENTRIES_WITH_ROOM: usize = 50_000;
/// The memory for serving the costliest kind of entry, a partition of a Fetch.
const ENTRY_COST_BYTES: usize = 1 << 10;
/// The smallest size of a partition entry on the wire.
const ENTRY_WIRE_BYTES: usize = 4;

/// The error for a request that names more partitions or other items than even the raised limit allows.
#[derive(Debug, thiserror::Error)]
#[error("it names more than {limit} partitions or other entries")]
pub(super) struct TooManyEntries {
    limit: usize,
}

/// The most entries (partitions or other items) that one request may name. `WithRoom` is the raised limit,
/// together with the memory that is reserved for the additional entries.
pub(super) enum EntryLimit {
    /// Only the decoder's own bounds apply.
    None,
    WithoutRoom(usize),
    WithRoom(usize, MemoryLease),
}

impl EntryLimit {
    #[inline]
    pub(super) fn of(broker: &BrokerContext, access: &ClientAccess, request: &Request) -> Self {
        // No limit is needed for a small request: each partition or other item takes at least a byte, so
        // there can't be too many. The cluster's own servers are exempt too, because they may know of new
        // partitions before this broker does.
        if request.body.len() <= SPARE_ENTRIES || *access.principal() == Principal::Server {
            return Self::None;
        }

        // Each partition has exactly one preferred replica, so this sum counts the partitions.
        let partitions: usize = broker.metadata.view().replica_counts.values().map(|one| one.preferred).sum();
        Self::WithoutRoom(ENTRIES_PER_PARTITION * partitions + SPARE_ENTRIES)
    }

    pub(super) const fn entries(&self) -> usize {
        match self {
            Self::None => usize::MAX,
            Self::WithoutRoom(limit) | Self::WithRoom(limit, _) => *limit,
        }
    }

    /// Reserves memory for the request's partitions or other items, waiting for it if necessary, and raises
    /// the limit on their number. Fails if the limit has been raised before.
    pub(super) async fn raise(&mut self, request: &Request) -> Result<(), TooManyEntries> {
        let Self::WithoutRoom(limit) = *self else { return Err(TooManyEntries { limit: self.entries() }) };

        let is_fetch = request.header.key() == ApiKey::Fetch;
        let spare = if is_fetch { SPARE_FETCH_ENTRIES_WITH_ROOM } else { SPARE_ENTRIES_WITH_ROOM };
        let entries = (request.body.len() / ENTRY_WIRE_BYTES).min(spare);
        let permit = Budget::of_process().acquire(Lane::Entries, entries * ENTRY_COST_BYTES).await;
        *self = Self::WithRoom(limit - SPARE_ENTRIES + spare, MemoryLease::of(permit));
        Ok(())
    }

    /// The memory that was reserved for serving the request's partitions or other items, if any.
    pub(super) fn into_room(self) -> Option<MemoryLease> {
        match self {
            Self::None | Self::WithoutRoom(_) => None,
            Self::WithRoom(_, room) => Some(room),
        }
    }
}
