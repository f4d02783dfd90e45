//! Resolves the other brokers' host names ahead of a failover, and reports the brokers whose DNS lookups are
//! slow or fail.

use std::time::Duration;

use loggos_protocol::address::host_and_port;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::network::{NetworkProblem, NetworkProblemKind};

use crate::metadata::{ClusterView, Metadata};

const INTERVAL: Duration = Duration::from_secs(10);

loggos_metrics::declare! {
    SLOW_LOOKUPS: Gauge(Count) = "loggos_broker_slow_lookups",
        "Live brokers whose names take this broker a second or more to look up, or are not found";
}

pub(crate) async fn run(me: BrokerId, metadata: Metadata) {
    loop {
        let count = problems(me, &metadata.view()).len();
        SLOW_LOOKUPS.set(count as f64);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The other brokers whose DNS lookups are slow or fail. Starts the lookups that are due, without waiting for
/// them.
pub(crate) fn problems(me: BrokerId, view: &ClusterView) -> Vec<NetworkProblem> {
    let mut problems = Vec::new();
    for (id, broker) in view.brokers.iter().filter(|(id, _)| **id != me) {
        if let Some((host, _)) = host_and_port(&broker.replication)
            && let Some(trouble) = loggos_dial::watch(host)
        {
            problems.push(NetworkProblem {
                kind: NetworkProblemKind::SlowLookups,
                target: id.raw(),
                address: broker.replication.clone(),
                cause: trouble.to_string(),
            });
        }
    }
    problems
}
