//! Finds the smallest memory limit among the coordination servers. Each holds all committed consumer offsets
//! in memory, so the default limit of those offsets is derived from that value.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_config::offsets_limit::{AvailableMemory, CoordinatorMemory};
use loggos_registry::Registry;

use crate::group::ownership::group_coordinator::GroupCoordinator;

/// The interval between queries. It is long because each query opens a few connections to every coordination
/// server.
const INTERVAL: Duration = Duration::from_secs(300);
/// While a server's memory is unknown, queries are retried after this pause, which doubles up to `INTERVAL`.
const FIRST_RETRY: Duration = Duration::from_secs(1);

/// The last reported memory limit in bytes of each coordination server that serves clients, by server id.
type MemberMemory = BTreeMap<i32, Option<u64>>;

pub(crate) async fn run(registry: Registry, groups: Arc<GroupCoordinator>) {
    let broker = loggos_budget::memory_bytes();
    let report = |coordinator| groups.set_memory(AvailableMemory { coordinator, broker });
    report(CoordinatorMemory::NotYetQueried);

    let mut members = MemberMemory::new();
    let mut retry = FIRST_RETRY;
    loop {
        if registry.session().is_external() {
            report(CoordinatorMemory::Unreported);
        } else if let Ok(ensemble) = registry.ensemble().await {
            // Skip witnesses: servers that only vote, and so have no client address and don't store the
            // registry.
            let serving = ensemble.servers.iter().filter(|server| server.address.is_some());
            let reported = serving.map(|server| (server.id, server.memory.map(|(_, limit)| limit)));
            members = updated(&members, reported);
            report(smallest(&members));
        }

        if !members.is_empty() && members.values().all(Option::is_some) {
            tokio::time::sleep(INTERVAL).await;
        } else {
            tokio::time::sleep(retry).await;
            retry = INTERVAL.min(retry * 2);
        }
    }
}

/// Returns each coordination server's memory limit from `reported`, or else from `known`, the previous
/// result. A server that is down thus keeps its last value, because it must hold the registry in memory again
/// when it returns.
fn updated(known: &MemberMemory, reported: impl Iterator<Item = (i32, Option<u64>)>) -> MemberMemory {
    reported.map(|(id, bytes)| (id, bytes.or_else(|| known.get(&id).copied().flatten()))).collect()
}

fn smallest(members: &MemberMemory) -> CoordinatorMemory {
    members
        .values()
        .flatten()
        .min()
        .map_or(CoordinatorMemory::Unreported, |bytes| CoordinatorMemory::Bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_server_counts_while_it_is_down_and_until_it_is_removed() {
        let known = MemberMemory::from([(1, Some(8)), (2, Some(2))]);
        let after = |reported: &[(i32, Option<u64>)]| smallest(&updated(&known, reported.iter().copied()));

        assert_eq!(after(&[(1, Some(8)), (2, None)]), CoordinatorMemory::Bytes(2));
        assert_eq!(after(&[(1, Some(8)), (2, Some(4))]), CoordinatorMemory::Bytes(4));
        assert_eq!(after(&[(1, Some(8))]), CoordinatorMemory::Bytes(8));
        assert_eq!(after(&[(3, None)]), CoordinatorMemory::Unreported);
    }
}
