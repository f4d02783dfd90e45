//! The lock service against a coordinator in the test's process, and against ZooKeeper.

mod cache;
mod histories;
mod locks;
mod proxy;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use loggos_client::Znode;
use loggos_client::lock::{Cache, LeaseState, LockOptions, LockService};
use loggos_coordinator::{CoordinationServer, CoordinatorHandle, CoordinatorOptions};
use loggos_harness::{DEADLINE, free_address};
use tempfile::TempDir;

/// The session timeout of a client that will be paused or cut off.
const SHORT_SESSION: Duration = Duration::from_secs(1);
/// The timeout of a call that must time out.
const BRIEFLY: Duration = Duration::from_millis(200);

struct Server {
    address: String,
    coordinator: CoordinatorHandle,
    dir: TempDir,
}

impl Server {
    async fn start() -> Self {
        Self::start_in(TempDir::new().expect("a directory"), free_address()).await
    }

    async fn start_in(dir: TempDir, client_listen: SocketAddr) -> Self {
        let options = CoordinatorOptions {
            data_dir: dir.path().to_owned(),
            client_listen,
            peer_listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            unused_check: Duration::from_millis(200),
            ..CoordinatorOptions::default()
        };
        let coordinator = CoordinationServer::start(options).await.expect("a coordinator");
        Self { address: client_listen.to_string(), coordinator, dir }
    }

    /// Is down while `outage` runs. Sessions survive that.
    async fn restart_after(self, outage: impl Future<Output = ()>) -> Self {
        let address = self.coordinator.client_addr();
        self.coordinator.shutdown().await;
        outage.await;
        Self::start_in(self.dir, address).await
    }
}

async fn connect(address: &str, session_timeout: Duration) -> LockService {
    let options = LockOptions { session_timeout, ..LockOptions::default() };
    LockService::connect(address, options).await.expect("a service")
}

/// What the cache returns without waiting for a response.
fn cached(cache: &Cache) -> Option<Option<Arc<Znode>>> {
    tokio::task::unconstrained(cache.get(DEADLINE)).now_or_never()?.ok()
}

async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DEADLINE, polling).await.expect(what);
}

async fn wait_for_lease(service: &LockService, state: LeaseState) {
    eventually("the lease's state", async || service.lease().borrow().state == state).await;
}

/// A runtime whose tasks run only inside `block_on`, like those of a process that is paused in between.
fn pausable() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}
