//! Locks, semaphores and elections.

use std::time::Duration;

use super::{BRIEFLY, DEADLINE, SHORT_SESSION, Server, connect, eventually, wait_for_lease};
use loggos_client::RegistryError;
use loggos_client::lock::{Guard, Highest, LeaseState, LockError, LockOptions, LockService, Mode};

#[tokio::test]
async fn a_lock_and_a_permit_are_released_by_a_drop_in_a_plain_thread() {
    let server = Server::start().await;
    let service = connect(&server.address, DEADLINE).await;
    let (lock, semaphore) = (service.lock("/l").expect("a lock"), service.semaphore("/s", 1).expect("one"));
    for _ in 0..2 {
        let held = lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("free");
        let permit = semaphore.acquire(b"", DEADLINE).await.expect("free");
        std::thread::spawn(move || drop((held, permit))).join().expect("no panic");
    }
}

#[tokio::test]
async fn no_duration_is_too_long() {
    let (server, forever) = (Server::start().await, Duration::MAX);
    let options = LockOptions { session_timeout: forever, grace: forever, linger: forever };
    let service = LockService::connect(&server.address, options).await.expect("a service");
    let election = service.election("/e").expect("an election");
    let (leader, held) = tokio::join!(election.next_leader(None, forever), election.lead(b"me", forever));
    assert_eq!(leader.expect("a leader").path, held.expect("elected").sequencer().path());
    assert!(service.semaphore("/s", 1).expect("one").acquire(b"", forever).await.expect("free").is_held());
    service.cache("/c").create(b"", forever).await.expect("created");
    assert!(service.cache("/c").get(forever).await.expect("read").is_some());
}

#[tokio::test]
async fn a_permit_notices_its_loss_and_is_fenced() {
    let server = Server::start().await;
    let service = connect(&server.address, DEADLINE).await;
    for permits in [1, 2] {
        let semaphore = service.semaphore(&format!("/s{permits}"), permits).expect("a semaphore");
        let permit = semaphore.acquire(b"", DEADLINE).await.expect("free");
        let old = permit.sequencer();
        assert_eq!(old.to_string().parse().as_ref(), Ok(old));
        let guard = Guard::watch(&service, old.clone()).await.expect("read").expect("held");
        service.session().multi(&[old.check()]).await.expect("held");
        service.session().delete(&old.path()).await.expect("deleted");
        tokio::time::timeout(DEADLINE, permit.lost()).await.expect("lost");
        assert!(!permit.is_held());
        eventually("the guard notices", async || !guard.holds()).await;
        service.session().multi(&[old.check()]).await.expect_err("fenced");
        let mut highest = Highest::default();
        highest.admit(semaphore.acquire(b"", DEADLINE).await.expect("free").sequencer()).expect("the newest");
        assert_eq!(highest.admit(old).is_err(), permits == 1);
    }
}

#[tokio::test]
async fn a_lock_that_is_dropped_in_a_long_outage_is_released_after_it() {
    let server = Server::start().await;
    let service = connect(&server.address, SHORT_SESSION * 2).await;
    let held =
        service.lock("/l").expect("a lock").acquire(Mode::Exclusive, b"", DEADLINE).await.expect("free");
    let outage = async {
        let is_abandoned = async || matches!(service.session().sync().await, Err(RegistryError::Expired));
        eventually("the client library gives up", is_abandoned).await;
        drop(held);
        tokio::time::sleep(BRIEFLY).await;
    };
    let server = server.restart_after(outage).await;
    let lock = connect(&server.address, DEADLINE).await.lock("/l").expect("a lock");
    lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("released");
}

#[tokio::test]
async fn a_session_that_outlives_its_grace_period_becomes_safe_without_its_locks() {
    let server = Server::start().await;
    let options = LockOptions { session_timeout: SHORT_SESSION * 3, grace: BRIEFLY, linger: Duration::ZERO };
    let service = LockService::connect(&server.address, options).await.expect("a service");
    let held =
        service.lock("/l").expect("a lock").acquire(Mode::Exclusive, b"", DEADLINE).await.expect("free");
    let _server = server.restart_after(wait_for_lease(&service, LeaseState::Expired)).await;
    wait_for_lease(&service, LeaseState::Safe).await;
    assert!(!held.is_held());
}

#[tokio::test]
async fn only_container_parents_are_deleted_with_their_lock() {
    let server = Server::start().await;
    let service = connect(&server.address, DEADLINE).await;
    for (service, path) in
        [(service.clone(), "/kept/7/l"), (service.clone().with_container_parents(), "/a/7/l")]
    {
        let lock = service.lock(path).expect("a lock");
        lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("free").release().await;
    }
    service.session().wait_gone("/a", DEADLINE).await.expect("deleted");
    assert_eq!(service.session().children("/kept").await.expect("listed"), ["7"]);
}

#[tokio::test]
async fn the_wait_for_a_leader_outlasts_the_elections_empty_node() {
    let server = Server::start().await;
    let election = connect(&server.address, DEADLINE).await.election("/e").expect("an election");
    election.lead(b"", DEADLINE).await.expect("elected").release().await;
    let leader = election.next_leader(None, BRIEFLY * 5).await;
    assert!(matches!(leader, Err(LockError::Timeout)), "{leader:?}");
}
