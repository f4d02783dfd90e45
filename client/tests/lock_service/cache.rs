//! Each promise of the cache, in a scripted situation.

use loggos_harness::zookeeper::ZooKeeper;
use tokio::runtime::Runtime;

use super::proxy::{Link, Proxy};
use super::{BRIEFLY, DEADLINE, SHORT_SESSION, Server, cached, connect, eventually, pausable};
use loggos_client::lock::{Cache, LockError, Mode};
use loggos_client::{Op, RegistryError};

async fn read(cache: &Cache) -> Option<String> {
    let node = cache.get(DEADLINE).await.expect("read");
    node.map(|node| String::from_utf8_lossy(&node.data).into_owned())
}

async fn fill(cache: &Cache) {
    eventually("a copy", async || cache.get(DEADLINE).await.is_ok() && cached(cache).is_some()).await;
}

async fn every_kind_of_write_is_seen(address: &str) {
    let (one, two) = (connect(address, DEADLINE).await, connect(address, DEADLINE).await);
    let (reader, writer) = (one.cache("/kinds/node"), two.cache("/kinds/node"));
    assert_eq!(read(&reader).await, None);
    assert_eq!(one.session().get("/kinds").await.expect("read"), None, "a read creates no parent");
    for _ in 0..2 {
        writer.create(b"a", DEADLINE).await.expect("created");
        assert_eq!(read(&reader).await.as_deref(), Some("a"));
        assert_eq!(writer.set(b"b", Some(0), DEADLINE).await.expect("set"), 1);
        let conflict = writer.set(b"c", Some(0), DEADLINE).await;
        assert!(matches!(conflict, Err(LockError::Registry(RegistryError::Conflict))), "{conflict:?}");
        assert_eq!(read(&reader).await.as_deref(), Some("b"));
        fill(&reader).await;
        two.session().set(reader.path(), b"plain", None).await.expect("set");
        eventually("a plain write", async || read(&reader).await.as_deref() == Some("plain")).await;
        writer.delete(None, DEADLINE).await.expect("deleted");
        assert_eq!(read(&reader).await, None);
        assert_eq!(cached(&reader), Some(None), "absence is cached");
    }
    let held = two.lock("/l").expect("a lock").acquire(Mode::Exclusive, b"", DEADLINE).await.expect("free");
    let ops = [held.sequencer().check(), Op::create(writer.path(), Vec::new())];
    std::thread::spawn(move || drop(reader)).join().expect("no panic");
    assert_eq!(writer.multi(&ops, DEADLINE).await.expect("a dropped cache delays nobody").len(), 2);
    held.release().await;
    let fenced = writer.multi(&ops, DEADLINE).await;
    assert!(matches!(fenced, Err(LockError::Registry(RegistryError::Refused { part: 0, .. }))), "{fenced:?}");
}

async fn a_writer_waits_for_a_reader_that_is_cut_off(address: &str) {
    let (proxy, service) = (Proxy::start(address).await, connect(address, DEADLINE).await);
    let (reader, writer) = (connect(&proxy.address, DEADLINE).await.cache("/w"), service.cache("/w"));
    writer.create(b"old", DEADLINE).await.expect("created");
    fill(&reader).await;
    proxy.set(Link::NoResponses);
    assert!(matches!(writer.set(b"timed out", None, BRIEFLY).await, Err(LockError::Timeout)));
    let writers = async || service.session().children("/w-__cache__").await.expect("listed");
    eventually("the writer withdraws", async || writers().await == ["readers"]).await;
    let (write, ()) = tokio::join!(writer.set(b"fenced", None, DEADLINE), async {
        eventually("the next writer", async || writers().await.len() == 2).await;
        assert_eq!(read(&reader).await.as_deref(), Some("old"), "a cached read needs no response");
        assert_eq!(read(&writer).await.as_deref(), Some("old"), "no read waits for a writer");
        assert_eq!(cached(&writer), None);
        // The end of the writer's session would do the same.
        service.session().delete(&format!("/w-__cache__/{}", writers().await[0])).await.expect("deleted");
        drop(reader);
        proxy.set(Link::Open);
    });
    assert!(matches!(write, Err(LockError::SessionLost)), "{write:?}");
    assert_eq!(read(&writer).await.as_deref(), Some("old"));
}

fn a_reader_without_a_lease_serves_nothing(awake: &Runtime, address: &str) {
    let (proxy, paused) = (awake.block_on(Proxy::start(address)), pausable());
    let writer = awake.block_on(connect(address, DEADLINE)).cache("/p");
    let reader = paused.block_on(connect(&proxy.address, SHORT_SESSION)).cache("/p");
    paused.block_on(fill(&reader));
    proxy.set(Link::NoResponses);
    awake.block_on(writer.create(b"new", DEADLINE)).expect("created at the end of the reader's session");
    assert!(matches!(paused.block_on(reader.get(BRIEFLY)), Err(LockError::Timeout)));
    proxy.set(Link::Open);
    assert_eq!(paused.block_on(read(&reader)).as_deref(), Some("new"));
    paused.block_on(fill(&reader));
}

fn check_promises(runtime: &Runtime, address: &str) {
    runtime.block_on(every_kind_of_write_is_seen(&format!("{address}/chroot")));
    runtime.block_on(a_writer_waits_for_a_reader_that_is_cut_off(address));
    a_reader_without_a_lease_serves_nothing(runtime, address);
}

#[test]
fn the_cache_keeps_its_promises() {
    let runtime = Runtime::new().expect("a runtime");
    check_promises(&runtime, &runtime.block_on(Server::start()).address);
}

mod with_peers {
    use super::*;

    #[test]
    fn the_cache_keeps_its_promises_on_zookeeper() {
        let Some(zookeeper) = ZooKeeper::start() else { return };
        let runtime = Runtime::new().expect("a runtime");
        check_promises(&runtime, &zookeeper.address());
        crate::histories::check_seeds(&runtime, &zookeeper.address());
    }
}

#[tokio::test]
async fn a_loop_of_cached_reads_does_not_starve_its_invalidation() {
    let server = Server::start().await;
    let service = connect(&server.address, DEADLINE).await;
    let (reader, writer) = (service.cache("/n"), service.cache("/n"));
    fill(&reader).await;
    let reading = tokio::spawn(async move { while read(&reader).await.is_none() {} });
    writer.create(b"", DEADLINE / 2).await.expect("created before the lease ends");
    reading.await.expect("no panic");
}

#[test]
fn a_program_that_closed_its_cache_delays_no_writer() {
    let (awake, exited) = (Runtime::new().expect("a runtime"), pausable());
    let server = awake.block_on(Server::start());
    let service = exited.block_on(connect(&server.address, DEADLINE));
    let reader = service.cache("/n");
    exited.block_on(fill(&reader));
    exited.block_on(reader.close());
    let writer = awake.block_on(connect(&server.address, DEADLINE)).cache("/n");
    awake.block_on(writer.create(b"", DEADLINE / 2)).expect("created before the session ends");
}

#[tokio::test]
async fn a_reader_that_cannot_register_reads_uncached() {
    let server = Server::start().await;
    let service = connect(&server.address, DEADLINE).await;
    service.session().create_if_absent("/n", b"value").await.expect("created");
    // An ephemeral node can't have children.
    service.session().create_passing("/n-__cache__", b"value", false).await.expect("created");
    for reader in ["/n", "/n-__cache__"].map(|path| service.cache(path)) {
        assert_eq!(read(&reader).await.as_deref(), Some("value"));
        assert_eq!(cached(&reader), None);
    }
}
