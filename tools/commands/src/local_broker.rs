//! Finds out whether a cluster has a broker on this machine.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use loggos_client::metadata::Node;
use loggos_client::{ClientError, Cluster};
use loggos_runtime::client_config::Target;
use loggos_runtime::host_address::{is_loopback, is_this_machine};

/// A lookup past a dead name server takes 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);

/// Why no broker is known to be here.
#[derive(Debug, thiserror::Error)]
pub enum NotFound {
    #[error(transparent)]
    Metadata(#[from] ClientError),
    #[error("none of its brokers advertises an address of this machine")]
    AllRemote,
}

/// The bootstrap addresses come first, because they can be checked while the cluster is down.
pub async fn find(target: Target) -> Result<(), NotFound> {
    if is_any_local(&target.cluster.bootstrap).await {
        return Ok(());
    }

    let cluster = Cluster::with_security(target.cluster, target.security);
    let metadata = cluster.refresh(&[]).await?;

    // A remote broker that advertises loopback means its own machine.
    let routable = metadata.brokers.values().filter(|broker| !is_loopback(&broker.host));
    let addresses: Vec<_> = routable.map(Node::address).collect();
    if is_any_local(&addresses).await { Ok(()) } else { Err(NotFound::AllRemote) }
}

async fn is_any_local(servers: &[String]) -> bool {
    let lookups: FuturesUnordered<_> =
        servers.iter().map(|server| is_this_machine(server, LOOKUP_TIMEOUT)).collect();
    lookups.any(std::future::ready).await
}

#[cfg(test)]
mod tests {
    use loggos_trust::client::ClientConfigFile;

    use super::*;

    #[tokio::test]
    async fn a_local_bootstrap_address_counts_while_its_cluster_is_down() {
        let target = Target::new(&ClientConfigFile::default(), Some("remote.invalid:1,127.0.0.1:1"));
        assert!(find(target).await.is_ok());
    }
}
