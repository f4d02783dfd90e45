//! Chooses among the connections to one broker for one purpose.
//!
//! An application's cluster has one such connection. A server that acts for many callers leases a connection
//! to each of their requests, because a broker responds in order: whatever it makes one request wait for
//! would delay the requests behind that one.

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::connection::{Connection, Lease};

/// The most connections to one broker for one purpose.
const CONNECTIONS_MAX: usize = 256;
/// The most connections that one address holds. Its further requests share those.
const ADDRESS_SHARE: usize = CONNECTIONS_MAX / 4;
/// So many connections are kept for addresses that hold none.
const RESERVED: usize = CONNECTIONS_MAX / 2;

/// A request that a server makes for a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CallerRequest {
    pub address: IpAddr,
    pub number: u64,
}

/// One connection, and the state of the attempts to open it.
#[derive(Debug)]
pub(super) struct Slot {
    /// One attempt at a time.
    pub connecting: Semaphore,
    pub state: Mutex<SlotState>,
}

#[derive(Debug, Default)]
pub(super) struct SlotState {
    pub connection: Option<Arc<Connection>>,
    pub failures: u32,
    pub not_before: Option<Instant>,
}

impl Default for Slot {
    fn default() -> Self {
        Self { connecting: Semaphore::new(1), state: Mutex::default() }
    }
}

impl Slot {
    pub fn open_connection(&self) -> Option<Arc<Connection>> {
        self.state.lock().connection.clone().filter(|connection| !connection.is_broken())
    }
}

/// The slot that a request uses, with the lease that keeps other callers off that slot.
pub(super) struct ChosenSlot {
    pub slot: Arc<Slot>,
    pub lease: Option<Lease>,
}

#[derive(Debug, Default)]
struct LeasedSlot {
    slot: Arc<Slot>,
    /// The request that has leased the slot last.
    holder: Option<CallerRequest>,
    lease: Weak<OwnedSemaphorePermit>,
}

impl LeasedSlot {
    fn was_last_held_by(&self, address: IpAddr) -> bool {
        self.holder.is_some_and(|holder| holder.address == address)
    }

    fn chosen(&self, lease: Option<Lease>) -> ChosenSlot {
        ChosenSlot { slot: Arc::clone(&self.slot), lease }
    }
}

/// The connections to one broker for one purpose.
#[derive(Debug)]
pub(super) struct LaneSlots {
    slots: Vec<LeasedSlot>,
    /// Each lease holds one permit.
    permits: Arc<Semaphore>,
}

impl Default for LaneSlots {
    fn default() -> Self {
        Self { slots: vec![LeasedSlot::default()], permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)) }
    }
}

impl LaneSlots {
    /// The one slot of an application's cluster.
    pub fn first(&self) -> ChosenSlot {
        self.slots[0].chosen(None)
    }

    /// The permits to wait for if [`lease`](Self::lease) has no slot.
    pub fn permits(&self) -> Arc<Semaphore> {
        Arc::clone(&self.permits)
    }

    /// A slot that no other address is using. `None` if other addresses hold all, which can't be if the
    /// caller brings a `permit`.
    pub fn lease(
        &mut self,
        request: CallerRequest,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Option<ChosenSlot> {
        if let Some(held) = self.held_slot(request) {
            return Some(held);
        }

        let Some(permit) = permit.or_else(|| self.permits().try_acquire_owned().ok()) else {
            // A cancelled request keeps its lease until a look at its connection finds the response overdue.
            self.slots.iter().for_each(|leased| drop(leased.slot.open_connection()));
            return None;
        };

        let lease = Arc::new(permit);
        let index = self.idle_slot(request.address);
        let leased = &mut self.slots[index];
        leased.holder = Some(request);
        leased.lease = Arc::downgrade(&lease);
        Some(leased.chosen(Some(lease)))
    }

    /// The slot that the request holds. Else the least loaded slot of its address, if that has its share.
    fn held_slot(&self, request: CallerRequest) -> Option<ChosenSlot> {
        let mut held = Vec::new();
        for leased in self.slots.iter().filter(|leased| leased.was_last_held_by(request.address)) {
            let Some(lease) = leased.lease.upgrade() else { continue };
            if leased.holder == Some(request) {
                return Some(leased.chosen(Some(lease)));
            }
            held.push((leased, lease));
        }

        if held.len() < ADDRESS_SHARE && self.permits.available_permits() > RESERVED {
            return None;
        }
        let (leased, lease) = held.into_iter().min_by_key(|(_, lease)| Arc::strong_count(lease))?;
        Some(leased.chosen(Some(lease)))
    }

    /// The index of a slot without a lease, which may be new.
    ///
    /// An address returns to its own connection, where it waits out its throttle time. Other addresses avoid
    /// a throttled connection, because Apache Kafka reads no request from it.
    fn idle_slot(&mut self, address: IpAddr) -> usize {
        let find = |suits: &dyn Fn(&LeasedSlot) -> bool| {
            self.slots.iter().position(|leased| leased.lease.strong_count() == 0 && suits(leased))
        };
        let suitable = find(&|idle| idle.was_last_held_by(address) && idle.slot.open_connection().is_some())
            .or_else(|| find(&|idle| idle.slot.open_connection().is_some_and(|open| !open.is_throttled())))
            .or_else(|| find(&|idle| idle.slot.open_connection().is_none()));
        if let Some(index) = suitable {
            return index;
        }
        if self.slots.len() == CONNECTIONS_MAX {
            return find(&|_| true).expect("there is a slot for each permit");
        }

        self.slots.push(LeasedSlot::default());
        self.slots.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::Ipv4Addr;

    use super::*;

    fn lease(slots: &mut LaneSlots, address: u32, number: usize) -> Option<ChosenSlot> {
        let request = CallerRequest { address: Ipv4Addr::from_bits(address).into(), number: number as u64 };
        slots.lease(request, None)
    }

    fn distinct<'a>(chosen: impl IntoIterator<Item = &'a ChosenSlot>) -> usize {
        BTreeSet::from_iter(chosen.into_iter().map(|one| Arc::as_ptr(&one.slot))).len()
    }

    #[test]
    fn a_request_keeps_one_connection_and_leaves_it_to_the_next() {
        let mut slots = LaneSlots::default();
        for address in 0..300 {
            let partitions = [(); 3].map(|()| lease(&mut slots, address, 0).expect("a slot"));
            assert_eq!(distinct(&partitions), 1);
        }
        assert_eq!(slots.slots.len(), 1);
    }

    #[test]
    fn an_address_gets_its_share_and_never_another_addresses_connection() {
        let mut slots = LaneSlots::default();
        let mut flood = |address| {
            Vec::from_iter((0..CONNECTIONS_MAX).map_while(|number| lease(&mut slots, address, number)))
        };

        let mut floods = Vec::from_iter((0..2 + RESERVED as u32).map(&mut flood));
        assert!(floods.iter().all(|requests| requests.len() == CONNECTIONS_MAX));
        assert_eq!([0, 1, 2].map(|address| distinct(&floods[address])), [ADDRESS_SHARE, ADDRESS_SHARE, 1]);
        assert_eq!(floods.iter().map(distinct).sum::<usize>(), CONNECTIONS_MAX);
        assert_eq!(distinct(floods.iter().flatten()), CONNECTIONS_MAX);

        assert!(flood(1000).is_empty());
        floods.pop();
        assert_eq!(distinct(&flood(1000)), 1);
    }
}
