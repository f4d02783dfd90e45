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
async fn settled(service: &LockService, path: &str, count: usize) {
    let deadline = Instant::now() + DEADLINE;
    let done = |names: &[String]| names.len() == count;
    let found = service.session().wait_children(path, deadline, done).await;
    assert!(found.is_ok(), "{path}: {:?}", service.session().children(path).await);
}

#[test]
fn who_gave_up_while_the_connection_broke_is_in_nobodys_way() {
    let coordinator = Coordinator::start();
    let wire = Proxy::start(coordinator.address(), Duration::ZERO, |_| Fate::Pass);
    runtime().block_on(async {
        let (other, mine) = (service(&coordinator.address()).await, service(&wire.address).await);
        let lock = other.lock("/doubts/lock").expect("a lock");
        let held = lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("free");
        let waiting = mine.lock("/doubts/lock").expect("a lock");
        let waiting = tokio::spawn(async move {
            waiting.acquire(Mode::Exclusive, b"", Duration::from_millis(1500)).await.map(|_| ())
        });
        settled(&other, "/doubts/lock", 2).await;
        wire.close();
        let gave_up = waiting.await.expect("no panic");
        assert!(matches!(gave_up, Err(LockError::Timeout)), "{gave_up:?}");
        // The session survives, and so would any node that it left.
        wire.open();
        settled(&other, "/doubts/lock", 1).await;
        held.release().await;
        lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("nobody has it").release().await;
        assert!(mine.session().touch().await.is_ok());
    });
}

#[test]
fn an_acquire_that_nobody_waits_for_any_more_leaves_the_queue() {
    let coordinator = Coordinator::start();
    runtime().block_on(async {
        let (other, mine) = (service(&coordinator.address()).await, service(&coordinator.address()).await);
        let held = other.lock("/doubts/dropped").expect("a lock");
        let held = held.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("free");
        let waiting = mine.lock("/doubts/dropped").expect("a lock");
        let waiting = tokio::spawn(async move { waiting.acquire(Mode::Exclusive, b"", DEADLINE).await });
        settled(&other, "/doubts/dropped", 2).await;
        waiting.abort();
        settled(&other, "/doubts/dropped", 1).await;
        held.release().await;
    });
}

#[test]
fn a_lock_that_cannot_be_given_back_at_once_is_given_back_later() {
    let coordinator = Coordinator::start();
    let wire = Proxy::start(coordinator.address(), Duration::ZERO, |_| Fate::Pass);
    runtime().block_on(async {
        let (other, mine) = (service(&coordinator.address()).await, service(&wire.address).await);
        let lock = mine.lock("/doubts/back").expect("a lock");
        let held = lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("free");
        wire.close();
        drop(held);
        tokio::time::sleep(Duration::from_secs(1)).await;
        wire.open();
        let lock = other.lock("/doubts/back").expect("a lock");
        lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("it was given back");
    });
}

#[test]
fn no_place_is_lost_when_the_answer_to_its_taking_is() {
    let coordinator = Coordinator::start();
    let lost = AtomicBool::new(false);
    let wire = Proxy::start(coordinator.address(), Duration::ZERO, move |asked| {
        let place = asked.op == CREATE2 && asked.path().starts_with("/doubts/places/");
        if place && !lost.swap(true, Ordering::AcqRel) { Fate::Unanswered } else { Fate::Pass }
    });
    runtime().block_on(async {
        let mine = service(&wire.address).await;
        let places = mine.semaphore("/doubts/places", 1).expect("a semaphore");
        let place = places.acquire(b"", DEADLINE).await.expect("it is ours: nobody else made it");
        assert_eq!(mine.session().children("/doubts/places").await.expect("a list").len(), 1);
        place.release().await.expect("given back");
        places.acquire(b"", DEADLINE).await.expect("free again").release().await.expect("given back");
    });
}
