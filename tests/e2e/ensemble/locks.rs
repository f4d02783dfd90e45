//! Locks, semaphores and elections on an ensemble that loses its leaders, and its quorum: a holder whose
//! session survives keeps what it held, is notified of jeopardy and then of safety, and no other contender
//! acquires it meanwhile.

use std::time::Duration;

use loggos_client::lock::{Highest, LeaseState, LockOptions, LockService, Mode};
use loggos_harness::{DEADLINE, Ensemble};
use loggos_registry::{Op, RegistryError};

async fn service(ensemble: &Ensemble, session_timeout: Duration) -> LockService {
    let options = LockOptions { session_timeout, ..LockOptions::default() };
    LockService::connect(&ensemble.addresses(), options).await.expect("a service")
}

async fn within<T>(what: &str, work: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, work).await.unwrap_or_else(|_| panic!("{what}: not in time"))
}

async fn until(service: &LockService, expected: LeaseState) {
    let mut lease = service.lease();
    within("the lease", lease.wait_for(|view| view.state == expected)).await.expect("a keeper");
}

/// Every state of the lease from now on, in order.
fn recorded(service: &LockService) -> tokio::task::JoinHandle<Vec<LeaseState>> {
    let mut lease = service.lease();
    tokio::spawn(async move {
        let mut states = Vec::new();
        // It ends with the service.
        while lease.changed().await.is_ok() {
            let state = lease.borrow_and_update().state;
            if states.last() != Some(&state) {
                states.push(state);
            }
        }
        states
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_held_is_kept_when_the_leader_is_killed_and_goes_on_in_order() {
    let mut ensemble = Ensemble::form(&[]);
    let timeout = Duration::from_secs(10);
    let (one, two) = (service(&ensemble, timeout).await, service(&ensemble, timeout).await);
    let states = recorded(&one);
    let (mine, theirs) = (one.lock("/locks/a").expect("a lock"), two.lock("/locks/a").expect("a lock"));
    let held = mine.acquire(Mode::Exclusive, b"one", DEADLINE).await.expect("free");
    let permit =
        one.semaphore("/permits", 1).expect("one").acquire(b"one", DEADLINE).await.expect("a permit");
    let chair = one.election("/chair").expect("one").lead(b"host-1", DEADLINE).await.expect("elected");
    let sequencer = held.sequencer().clone();
    let mut highest = Highest::default();
    highest.admit(&sequencer).expect("the first");
    let waiting = tokio::spawn(async move { theirs.acquire(Mode::Exclusive, b"two", DEADLINE * 2).await });
    for round in 0..3 {
        let leader = ensemble.wait_for_leader();
        ensemble.nodes[leader].kill();
        ensemble.wait_for_leader();
        until(&one, LeaseState::Safe).await;
        assert_eq!(one.lease().borrow().generation, 0, "round {round}: the same session");
        assert!(held.is_held() && permit.is_held(), "round {round}");
        assert!(!waiting.is_finished(), "round {round}: somebody else has it");
        // A holder's sequencer is still valid, and is checked with the write.
        let path = format!("/guarded-{round}");
        let write = [sequencer.check(), Op::Create { path, data: Vec::new(), ephemeral: false }];
        let written = async {
            // If the connection breaks, the outcome is unknown.
            while let Err(error) = one.session().multi(&write).await {
                match error.root() {
                    RegistryError::Exists => break,
                    other => {
                        assert!(other.retriable() && !matches!(other, RegistryError::Expired), "{error}")
                    }
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        within("a holder's write", written).await;
        let seen = within("the chair", async {
            loop {
                match two.election("/chair").expect("one").leader().await {
                    Ok(leader) => break leader,
                    Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        });
        assert_eq!(seen.await.expect("somebody leads").location, b"host-1");
        ensemble.nodes[leader].start();
    }
    ensemble.wait_for_leader();
    held.release().await;
    let next = within("the next holder", waiting).await.expect("no panic").expect("its turn");
    assert!(next.sequencer().generation > sequencer.generation);
    highest.admit(next.sequencer()).expect("it comes later");
    assert!(highest.admit(&sequencer).is_err(), "the old one is refused from now on");
    permit.release().await.expect("given back");
    chair.release().await;
    drop((mine, one));
    let states = within("the end of the service", states).await.expect("no panic");
    assert!(!states.contains(&LeaseState::Expired), "{states:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_there_is_jeopardy_and_then_safety() {
    let mut ensemble = Ensemble::form(&[]);
    let timeout = Duration::from_secs(2);
    let one = service(&ensemble, timeout).await;
    let two = service(&ensemble, Duration::from_secs(30)).await;
    let lock = one.lock("/locks/a").expect("a lock");
    let held = lock.acquire(Mode::Exclusive, b"one", DEADLINE).await.expect("free");
    until(&one, LeaseState::Safe).await;
    let states = recorded(&one);
    let leader = ensemble.wait_for_leader();
    let other = (leader + 1) % 3;
    ensemble.nodes[leader].kill();
    ensemble.nodes[other].kill();
    until(&one, LeaseState::Jeopardy).await;
    assert!(!held.is_held(), "nothing is sure in jeopardy");
    // Longer than the session timeout, but without a quorum no server can expire it.
    tokio::time::sleep(timeout * 2).await;
    ensemble.nodes[other].start();
    until(&one, LeaseState::Safe).await;
    assert!(held.is_held());
    assert_eq!(one.lease().borrow().generation, 0, "the same session");
    let waiting = two.lock("/locks/a").expect("a lock");
    let waiting = tokio::spawn(async move { waiting.acquire(Mode::Exclusive, b"two", DEADLINE).await });
    held.release().await;
    within("the next holder", waiting).await.expect("no panic").expect("its turn");
    drop((lock, one));
    let states = within("the end of the service", states).await.expect("no panic");
    assert_eq!(states.first(), Some(&LeaseState::Jeopardy), "{states:?}");
    assert!(states.contains(&LeaseState::Safe) && !states.contains(&LeaseState::Expired), "{states:?}");
}
