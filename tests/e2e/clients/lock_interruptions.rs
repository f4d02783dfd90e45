//! Locks and semaphores whose connection breaks at the worst moment, or whose caller gives up: no node may be
//! left over while the session lives, or it would block all other contenders.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use loggos_client::lock::{LockError, LockOptions, LockService, Mode};
use loggos_harness::{Coordinator, DEADLINE};

use crate::support::tree_client::runtime;
use crate::support::zookeeper_proxy::{Fate, Proxy};

const CREATE2: i32 = 15;

async fn service(address: &str) -> LockService {
    LockService::connect(address, LockOptions::default()).await.expect("a service")
}

/// Waits until a node has `count` children.
async fn wait_for_children(service: &LockService, path: &str, count: usize) {
    let deadline = Instant::now() + DEADLINE;
    let done = |names: &[String]| names.len() == count;
    let found = service.session().wait_children(path, deadline, done).await;
    assert!(found.is_ok(), "{path}: {:?}", service.session().children(path).await);
}

#[test]
fn a_contender_that_timed_out_while_disconnected_blocks_no_other() {
    let coordinator = Coordinator::start();
    let wire = Proxy::start(coordinator.address(), Duration::ZERO, |_| Fate::Pass);
    runtime().block_on(async {
        let (other, mine) = (service(&coordinator.address()).await, service(&wire.address).await);
        let lock = other.lock("/interrupted/lock").expect("a lock");
        let held = lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("free");
        let waiting = mine.lock("/interrupted/lock").expect("a lock");
        let waiting = tokio::spawn(async move {
            waiting.acquire(Mode::Exclusive, b"", Duration::from_millis(1500)).await.map(|_| ())
        });
        wait_for_children(&other, "/interrupted/lock", 2).await;
        wire.close();
        let gave_up = waiting.await.expect("no panic");
        assert!(matches!(gave_up, Err(LockError::Timeout)), "{gave_up:?}");
        // The session survives, and so would any node that it left.
        wire.open();
        wait_for_children(&other, "/interrupted/lock", 1).await;
        held.release().await;
        lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("nobody has it").release().await;
        assert!(mine.session().touch().await.is_ok());
    });
}

#[test]
fn a_cancelled_acquire_leaves_the_queue() {
    let coordinator = Coordinator::start();
    runtime().block_on(async {
        let (other, mine) = (service(&coordinator.address()).await, service(&coordinator.address()).await);
        let held = other.lock("/interrupted/dropped").expect("a lock");
        let held = held.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("free");
        let waiting = mine.lock("/interrupted/dropped").expect("a lock");
        let waiting = tokio::spawn(async move { waiting.acquire(Mode::Exclusive, b"", DEADLINE).await });
        wait_for_children(&other, "/interrupted/dropped", 2).await;
        waiting.abort();
        wait_for_children(&other, "/interrupted/dropped", 1).await;
        held.release().await;
    });
}

#[test]
fn a_lock_that_cannot_be_released_at_once_is_released_later() {
    let coordinator = Coordinator::start();
    let wire = Proxy::start(coordinator.address(), Duration::ZERO, |_| Fate::Pass);
    runtime().block_on(async {
        let (other, mine) = (service(&coordinator.address()).await, service(&wire.address).await);
        let lock = mine.lock("/interrupted/back").expect("a lock");
        let held = lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("free");
        wire.close();
        drop(held);
        tokio::time::sleep(Duration::from_secs(1)).await;
        wire.open();
        let lock = other.lock("/interrupted/back").expect("a lock");
        lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("it was given back");
    });
}

#[test]
fn a_lost_response_to_an_acquire_leaks_no_permit() {
    let coordinator = Coordinator::start();
    let lost = AtomicBool::new(false);
    let wire = Proxy::start(coordinator.address(), Duration::ZERO, move |request| {
        let permit = request.op == CREATE2 && request.path().starts_with("/interrupted/permits/");
        if permit && !lost.swap(true, Ordering::AcqRel) { Fate::ResponseLost } else { Fate::Pass }
    });
    runtime().block_on(async {
        let mine = service(&wire.address).await;
        let permits = mine.semaphore("/interrupted/permits", 1).expect("a semaphore");
        let permit = permits.acquire(b"", DEADLINE).await.expect("it is ours: nobody else made it");
        assert_eq!(mine.session().children("/interrupted/permits").await.expect("a list").len(), 1);
        permit.release().await.expect("given back");
        permits.acquire(b"", DEADLINE).await.expect("free again").release().await.expect("given back");
    });
}
