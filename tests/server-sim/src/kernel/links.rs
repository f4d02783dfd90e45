//! How a link from one host to another can fail.

use std::time::Duration;

/// The most bytes that a packet carries.
pub const SEGMENT_BYTES: usize = 1_400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// No packet passes.
    Cut,
    /// No packet passes, in either direction, of the connections that the first host opens.
    Firewall,
    /// A packet of more than [`SEGMENT_BYTES`] is always lost, and holds back the rest of its stream.
    DropsLargePackets,
    /// The connections take turns, each with one packet.
    Slow { bytes_per_second: u32 },
}

pub struct FaultyLink {
    pub fault: LinkFault,
    /// When a slow link has carried all packets that wait for it.
    busy_until: Duration,
}

impl FaultyLink {
    pub const fn new(fault: LinkFault) -> Self {
        Self { fault, busy_until: Duration::ZERO }
    }

    /// Queues a packet on a slow link, and returns the time of its arrival. Other links have no queue.
    pub fn enqueue(&mut self, now: Duration, bytes: usize) -> Option<Duration> {
        let LinkFault::Slow { bytes_per_second } = self.fault else { return None };

        self.busy_until = self.busy_until.max(now) + Duration::from_secs(bytes as u64) / bytes_per_second;
        Some(self.busy_until)
    }
}
