//! Divides the process's file descriptors between connections and segment files. The share of segment files
//! shrinks as connections arrive, down to a minimum. Then connections are rejected, because a log that can't
//! open a file rejects appends.

use crate::options::BrokerOptions;

/// The most open segment files, however many the system allows.
const SEGMENTS_MAX: usize = 128 << 10;
/// The most descriptors reserved for everything but client connections and segment files: journals, indexes,
/// the coordinator's files and peers, HTTP, connections of brokers, and the over-limit connections that get a
/// moment to authenticate as brokers.
const RESERVE_MAX: usize = 1024;

/// The broker's budget of file descriptors: the process's limit, less the descriptors that a
/// ZooKeeper-protocol coordinator in the same process needs for its own client connections.
#[derive(Clone, Copy)]
pub(crate) struct DescriptorBudget(usize);

impl DescriptorBudget {
    pub fn of_process(options: &BrokerOptions) -> Self {
        let limit = loggos_platform::process::descriptor_limit();
        let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        Self(limit.saturating_sub(options.local_coordinator.as_ref().map_or(0, |local| local.descriptors)))
    }

    /// How many connections may be open.
    pub fn connections(self) -> usize {
        self.shared() - self.segments_min()
    }

    /// How many segment files may be open beside this many connections.
    pub fn segments(self, connections: usize) -> usize {
        self.shared().saturating_sub(connections).clamp(self.segments_min(), (self.0 / 2).min(SEGMENTS_MAX))
    }

    fn shared(self) -> usize {
        self.0 - (self.0 / 3).min(RESERVE_MAX)
    }

    fn segments_min(self) -> usize {
        (self.0 / 8).min(SEGMENTS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_and_segments_leave_the_reserve() {
        for limit in [64, 200, 1024, 20_000, 1 << 20, usize::MAX].map(DescriptorBudget) {
            for open in [0, limit.connections() / 2, limit.connections()] {
                assert!(limit.segments(open) > 0 && open + limit.segments(open) <= limit.shared());
            }
        }
        assert_eq!(
            (DescriptorBudget(20_000).connections(), DescriptorBudget(20_000).segments(0)),
            (16_476, 10_000)
        );
    }
}
