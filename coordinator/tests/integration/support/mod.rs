//! A server to test against: ours in this process, or the HOST:PORT in `LOGGOS_ZOOKEEPER`, with a subtree for
//! each test.

pub mod ensemble;
pub mod hand;
pub mod raw;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use loggos_coordinator::{CoordinationServer, CoordinatorHandle, CoordinatorOptions};
use loggos_harness::free_address;
use tempfile::TempDir;
use zookeeper_client::{Acls, Client, CreateMode, CreateOptions};

/// Longer than anything takes on a busy machine.
pub const DEADLINE: Duration = Duration::from_secs(20);

/// A persistent node that anyone may do anything to.
pub const OPEN: CreateOptions<'static> = CreateMode::Persistent.with_acls(Acls::anyone_all());
/// An ephemeral node that anyone may do anything to.
pub const EPHEMERAL: CreateOptions<'static> = CreateMode::Ephemeral.with_acls(Acls::anyone_all());

/// One test's server.
pub struct Server {
    own: Option<(CoordinatorHandle, TempDir)>,
    address: String,
    subtree: String,
}

impl Server {
    /// Starts ours, or takes the one that is named.
    pub async fn start() -> Self {
        static TESTS: AtomicU32 = AtomicU32::new(0);
        let test = TESTS.fetch_add(1, Ordering::Relaxed);
        let subtree = format!("/conformance-{}-{test}", std::process::id());
        if let Ok(address) = std::env::var("LOGGOS_ZOOKEEPER") {
            return Self { own: None, address, subtree };
        }
        Self { subtree, ..Self::start_of_our_own(|_| {}).await }
    }

    /// Starts ours, with the default options as `change` modifies them.
    pub async fn start_of_our_own(change: impl FnOnce(&mut CoordinatorOptions)) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut options = options(&dir, free_address());
        change(&mut options);
        let handle = CoordinationServer::start(options).await.expect("a server starts");
        let address = handle.client_addr().to_string();
        Self { own: Some((handle, dir)), address, subtree: "/own".to_owned() }
    }

    /// Where clients connect.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The test's own subtree; created by [`Server::client`].
    pub fn subtree(&self) -> &str {
        &self.subtree
    }

    /// Whether the server is in this process.
    pub const fn is_ours(&self) -> bool {
        self.own.is_some()
    }

    /// A client whose root is the test's subtree.
    pub async fn client(&self) -> Client {
        let client = within(Client::connect(&self.address)).await.expect("a client connects");
        match within(client.create(&self.subtree, b"", &OPEN)).await {
            Ok(_) | Err(zookeeper_client::Error::NodeExists) => {}
            Err(error) => panic!("{error}"),
        }
        client.chroot(self.subtree.clone()).expect("an absolute path")
    }

    /// Another server on a copy of what this one has on its disk now, as a crash of the machine would leave
    /// it.
    pub async fn crashed_copy(&self) -> Self {
        let (_, dir) = self.own.as_ref().expect("a server of this process");
        let copy = tempfile::tempdir().expect("a directory");
        copy_dir(dir.path(), copy.path());
        let handle = start(&copy, free_address()).await;
        let address = handle.client_addr().to_string();
        Self { own: Some((handle, copy)), address, subtree: self.subtree.clone() }
    }

    /// Stops the server and starts it on what it has kept, at the same address.
    pub async fn restart(self) -> Self {
        let (handle, dir) = self.own.expect("a server of this process");
        let address = handle.client_addr();
        within(handle.shutdown()).await;
        let handle = start(&dir, address).await;
        Self { own: Some((handle, dir)), ..self }
    }
}

fn copy_dir(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).expect("a directory").map(|entry| entry.expect("an entry")) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            std::fs::create_dir(&target).expect("a new directory");
            copy_dir(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), &target).expect("a copy");
        }
    }
}

fn options(dir: &TempDir, client_listen: SocketAddr) -> CoordinatorOptions {
    CoordinatorOptions {
        data_dir: dir.path().to_owned(),
        client_listen,
        peer_listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        ..CoordinatorOptions::default()
    }
}

async fn start(dir: &TempDir, client_listen: SocketAddr) -> CoordinatorHandle {
    CoordinationServer::start(options(dir, client_listen)).await.expect("a server starts")
}

/// Fails when `future` takes too long.
pub async fn within<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(DEADLINE, future).await.expect("it ends in time")
}
