//! Helpers for tests of races, which interleave the requests of two ZooKeeper sessions on a real coordination
//! server.

use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use loggos_coordinator::{CoordinationServer, CoordinatorHandle, CoordinatorOptions};
use loggos_protocol::ids::BrokerEpoch;
use loggos_registry::Registry;

use crate::metadata::BrokerView;

const SESSION: Duration = Duration::from_secs(30);

/// Runs `work` past `waits` await points, and leaves it suspended at the next, so that a test can do
/// something in between. Returns `None` then, or the result if `work` finishes first.
pub async fn part_of<T>(work: &mut (impl Future<Output = T> + Unpin), mut waits: usize) -> Option<T> {
    std::future::poll_fn(|context| match Pin::new(&mut *work).poll(context) {
        Poll::Ready(end) => Poll::Ready(Some(end)),
        Poll::Pending if waits == 0 => Poll::Ready(None),
        Poll::Pending => {
            waits -= 1;
            Poll::Pending
        }
    })
    .await
}

/// Starts a ZooKeeper-protocol coordination server with an empty cluster, and opens two sessions with it.
pub async fn two_sessions(dir: &tempfile::TempDir) -> (CoordinatorHandle, Registry, Registry) {
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let options = CoordinatorOptions {
        data_dir: dir.path().to_owned(),
        client_listen: any_port,
        peer_listen: any_port,
        ..CoordinatorOptions::default()
    };
    let coordinator = CoordinationServer::start(options).await.expect("a server starts");
    let address = coordinator.client_addr().to_string();
    let slow = Registry::connect(&address, SESSION).await.expect("a session");
    let fast = Registry::connect(&address, SESSION).await.expect("a session");
    fast.ensure_roots("cluster").await.expect("a new tree");
    (coordinator, slow, fast)
}

/// A live broker for a view that a test publishes itself.
pub fn broker_with(features: &[&str]) -> BrokerView {
    let (host, port, replication, endpoints, rack, incarnation_count, incarnations) = Default::default();
    let features = features.iter().map(ToString::to_string).collect();
    let epoch = BrokerEpoch::new(1);
    BrokerView {
        host,
        port,
        replication,
        endpoints,
        rack,
        features,
        epoch,
        continues: None,
        incarnation_count,
        incarnations,
    }
}
