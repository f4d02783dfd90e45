//! Virtual time, and what is due in it.

use std::collections::BTreeMap;
use std::task::Waker;
use std::time::Duration;

/// The index of a machine. Clients have one too, for the network.
pub type Host = usize;
/// Unique among all processes of a run.
pub type ThreadId = u64;
pub type SocketId = usize;
/// Identifies a scheduled event. Events of one instant keep their order.
pub type Ticket = (Duration, u64);

pub enum Event {
    /// A thread attempts its pending system call.
    Turn(Host, ThreadId),
    /// A socket's packets may arrive at its peer.
    Delivery(SocketId),
    /// A task of the workload has slept enough.
    Alarm(Waker),
}

#[derive(Default)]
pub struct Agenda {
    now: Duration,
    last_id: u64,
    events: BTreeMap<Ticket, Event>,
}

impl Agenda {
    pub const fn now(&self) -> Duration {
        self.now
    }

    pub const fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn schedule(&mut self, at: Duration, event: Event) -> Ticket {
        let ticket = (at.max(self.now), self.new_id());
        self.events.insert(ticket, event);
        ticket
    }

    pub fn cancel(&mut self, ticket: Ticket) {
        self.events.remove(&ticket);
    }

    /// Jumps to the next event.
    pub fn advance(&mut self) -> Event {
        let ((at, _), event) = self.events.pop_first().expect("each wait of the workload has a timeout");
        self.now = at;
        event
    }
}
