//! Our clients on ensembles unlike ours: an older ZooKeeper, a slow one, a busy one, and one whose root is
//! closed; and connect strings as people write them. A proxy in front of our server simulates each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use loggos_client::lock::{LockOptions, LockService, Mode};
use loggos_harness::{Coordinator, DEADLINE, Server, free_port, loggos_ok};
use loggos_registry::Registry;
use zookeeper_client::{Acl, AuthId, Client, Permission};

use crate::support::tree_client::{OPEN, runtime};
use crate::support::zookeeper_proxy::{Fate, Proxy};

/// The session timeout that a broker requests.
const SESSION: Duration = Duration::from_millis(600);
const MULTI_READ: i32 = 22;
const ADD_WATCH: i32 = 106;

#[test]
fn a_broker_on_zookeeper_3_5_tries_an_unimplemented_operation_once() {
    let coordinator = Coordinator::start();
    let rejected = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&rejected);
    let old = Proxy::start(coordinator.address(), Duration::ZERO, move |request| {
        if matches!(request.op, MULTI_READ | ADD_WATCH) {
            counted.fetch_add(1, Ordering::AcqRel);
            return Fate::Unknown;
        }
        Fate::Pass
    });
    let broker = Server::start(&["--coordinator", &old.address]);
    let bootstrap = broker.bootstrap();
    for topic in ["one", "two"] {
        loggos_ok(&["topic", "create", topic, "--partitions", "3", "--bootstrap", &bootstrap]);
    }
    let before = old.connections.load(Ordering::Acquire);
    // A few rounds of polling.
    std::thread::sleep(Duration::from_secs(4));
    assert!(loggos_ok(&["topic", "list", "--bootstrap", &bootstrap]).contains("two"));
    assert_eq!(rejected.load(Ordering::Acquire), 1, "of each server once, as each refusal ends a connection");
    assert_eq!(old.connections.load(Ordering::Acquire), before, "the connection stays");
}

#[test]
fn a_session_opens_on_a_slow_ensemble() {
    let coordinator = Coordinator::start();
    // Longer than two fifths of the requested session timeout, which is the client library's connect timeout.
    let slow = Proxy::start(coordinator.address(), Duration::from_millis(700), |_| Fate::Pass);
    runtime().block_on(async {
        Registry::connect(&slow.address, SESSION).await.expect("a session");
    });
}

#[test]
fn a_throttled_client_retries() {
    let coordinator = Coordinator::start();
    let request = AtomicUsize::new(0);
    let busy = Proxy::start(coordinator.address(), Duration::ZERO, move |one| {
        let each_third = one.op > 0 && one.op != 11 && request.fetch_add(1, Ordering::AcqRel) % 3 == 2;
        if each_third { Fate::Rejected(-127) } else { Fate::Pass }
    });
    runtime().block_on(async {
        let service = LockService::connect(&busy.address, LockOptions::default()).await.expect("a service");
        let lock = service.lock("/busy/lock").expect("a lock");
        for _ in 0..5 {
            lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("free").release().await;
        }
    });
}

#[test]
fn a_closed_root_is_no_obstacle_if_the_chroot_exists() {
    let coordinator = Coordinator::start();
    let address = coordinator.address();
    runtime().block_on(async {
        let admin = Client::connect(&address).await.expect("a client");
        admin.create("/kafka", b"", &OPEN).await.expect("a node");
        let reading = [Acl::new(Permission::READ, AuthId::anyone())];
        admin.set_acl("/", &reading, None).await.expect("closed");
        let registry = Registry::connect(&format!("{address}/kafka"), SESSION).await.expect("a session");
        registry.session().create_if_absent("/x", b"").await.expect("our own part is open");
        let whole = Registry::connect(&address, SESSION).await.expect("a session");
        whole.session().create_if_absent("/kafka", b"").await.expect("it is there");
        // Deleting below the root is denied, and that error proves that the session is alive.
        whole.session().prove().await.expect("a living session");
        let service = LockService::connect(&address, LockOptions::default()).await.expect("a service");
        let lock = service.lock("/kafka/locks/a").expect("a lock");
        lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("free").release().await;
    });
}

#[test]
fn connect_strings_may_have_blanks_and_empty_entries() {
    let coordinator = Coordinator::start();
    let dead = free_port();
    let list = format!("127.0.0.1:{dead}, {} ,", coordinator.address());
    runtime().block_on(async {
        Registry::connect(&list, SESSION).await.expect("the second server is there");
        let rejected = Registry::connect("zk 1:2181", SESSION).await.map(|_| ()).expect_err("no server");
        assert!(rejected.to_string().contains("blank"), "{rejected}");
    });
}

#[test]
fn announced_config_changes_are_removed_when_they_are_old() {
    let coordinator = Coordinator::start();
    // A node's ctime follows two zxids.
    let age = |stat: &mut [u8]| {
        let made = i64::from_be_bytes(*stat[16..].first_chunk().expect("a stat"));
        stat[16..24].copy_from_slice(&(made - 16 * 60 * 1000).to_be_bytes());
    };
    let aged = Proxy::start(coordinator.address(), Duration::ZERO, move |request| {
        let old =
            request.op == 3 && ["0000000000", "0000000001"].iter().any(|end| request.path().ends_with(end));
        if old { Fate::Changed(age) } else { Fate::Pass }
    });
    runtime().block_on(async {
        let registry = Registry::connect(&aged.address, SESSION).await.expect("a session");
        registry.ensure_roots("aged").await.expect("the usual nodes");
        let mut configs = BTreeMap::new();
        for round in 0..4 {
            let path = "/config/brokers/<default>";
            let (_, version) = registry.configs_at(path).await.expect("configs");
            configs.insert("log.retention.ms".to_owned(), round.to_string());
            registry.set_configs(path, &configs, version).await.expect("set");
        }
        let left = registry.session().children("/config/changes").await.expect("a list");
        assert_eq!(left, ["config_change_0000000002", "config_change_0000000003"]);
    });
}
