//! Limits the number of [entries](super::entry_counts) in a request. An entry takes a few bytes on the wire
//! but up to a kilobyte while it is served, so the memory permit for the request's length doesn't cover the
//! entries.
//!
//! A request may name the cluster's own partitions for free, since the broker already spends more memory on
//! each partition. A request with far more entries, such as a large CreateTopics, first waits for memory from
//! the budget. Beyond a second limit, the request is refused.

use loggos_budget::{Budget, Lane};
use loggos_protocol::kafka::{ApiKey, Request};

use super::BrokerContext;
use super::memory_lease::MemoryLease;
use crate::security::{ClientAccess, Principal};

/// How often a request may name each partition of the cluster. A fetch can both add and forget partitions.
const ENTRIES_PER_PARTITION: usize = 2;
/// How many entries a request may have beyond the cluster's partitions without reserving memory.
/// `SPARE_ENTRIES_WITH_ROOM` applies once memory is reserved.
const SPARE_ENTRIES: usize = 2_000;
const SPARE_ENTRIES_WITH_ROOM: usize = 100_000;
/// The lower limit for Fetch, whose entries cost twice as much, and which gains nothing by naming partitions
/// that don't exist.
const SPARE_FETCH_ENTRIES_WITH_ROOM: usize = 50_000;
/// The memory for serving the costliest kind of entry, a partition of a Fetch.
const ENTRY_COST_BYTES: usize = 1 << 10;
/// The smallest size of a partition entry on the wire.
const ENTRY_WIRE_BYTES: usize = 4;

/// The error for a request that exceeds the highest limit on entries.
#[derive(Debug, thiserror::Error)]
#[error("it names more than {limit} partitions or other entries")]
pub(super) struct TooManyEntries {
    limit: usize,
}

/// The most entries that one request may have, and the memory that is reserved for them.
pub(super) enum EntryLimit {
    /// Only the decoder's own bounds apply.
    None,
    WithoutRoom(usize),
    WithRoom(usize, MemoryLease),
}

impl EntryLimit {
    #[inline]
    pub(super) fn of(broker: &BrokerContext, access: &ClientAccess, request: &Request) -> Self {
        // An entry takes at least a byte, so a small request can't exceed the limit. Servers of the cluster
        // are exempt, because they may know of new partitions before this broker does.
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

    /// Waits for memory from the budget, and raises the limit. Fails if the limit has been raised before.
    pub(super) async fn raise(&mut self, request: &Request) -> Result<(), TooManyEntries> {
        let Self::WithoutRoom(limit) = *self else { return Err(TooManyEntries { limit: self.entries() }) };

        let is_fetch = request.header.key() == ApiKey::Fetch;
        let spare = if is_fetch { SPARE_FETCH_ENTRIES_WITH_ROOM } else { SPARE_ENTRIES_WITH_ROOM };
        let entries = (request.body.len() / ENTRY_WIRE_BYTES).min(spare);
        let permit = Budget::of_process().acquire(Lane::Entries, entries * ENTRY_COST_BYTES).await;
        *self = Self::WithRoom(limit - SPARE_ENTRIES + spare, MemoryLease::of(permit));
        Ok(())
    }

    /// The memory that was reserved for the request's entries, if any.
    pub(super) fn into_room(self) -> Option<MemoryLease> {
        match self {
            Self::None | Self::WithoutRoom(_) => None,
            Self::WithRoom(_, room) => Some(room),
        }
    }
}
