//! The background checks of a running server: scrubbing its disk, and comparing its state with its peers'.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_coordinator::ledger::{IdentityFile, Ledger};
use loggos_coordinator::paxos::codec::encode_history;
use loggos_coordinator::paxos::membership::ConfigHistory;
use loggos_coordinator::tree::Tree;
use loggos_coordinator::{CoordinationServer, CoordinatorHandle, CoordinatorOptions};
use loggos_storage::disk::{Disk, FsDisk};
use zookeeper_client::Client;

use crate::support::ensemble::Ensemble;
use crate::support::{OPEN, within};

/// Longer than anything takes on a busy machine.
const LONG: Duration = Duration::from_secs(60);

fn options(dir: &Path, scrub_every: Duration) -> CoordinatorOptions {
    let any = "127.0.0.1:0".parse().expect("an address");
    CoordinatorOptions {
        data_dir: dir.to_owned(),
        client_listen: any,
        peer_listen: any,
        scrub_every,
        ..CoordinatorOptions::default()
    }
}

async fn write(handle: &CoordinatorHandle, parent: &str, count: usize) {
    let client = within(Client::connect(&handle.client_addr().to_string())).await.expect("a client connects");
    within(client.create(parent, b"", &OPEN)).await.expect("a parent node");
    for number in 0..count {
        let path = format!("{parent}/{number:04}");
        within(client.create(&path, &[7; 600], &OPEN)).await.expect("a new node");
    }
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), &target).expect("a copy");
        }
    }
}

/// Flips a bit among the first votes.
fn corrupt(dir: &Path) {
    use std::os::unix::fs::FileExt;
    let mut files: Vec<PathBuf> = std::fs::read_dir(dir.join("votes"))
        .expect("votes")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "journal"))
        .collect();
    files.sort();
    let file = std::fs::OpenOptions::new().read(true).write(true).open(&files[0]).expect("a journal file");
    let position = 20 * 4096 + 300;
    let mut byte = [0];
    file.read_exact_at(&mut byte, position).expect("enough was written");
    file.write_all_at(&[byte[0] ^ 0x40], position).expect("a corrupt byte");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_votes_are_written_again_while_the_server_runs() {
    let dir = tempfile::tempdir().expect("a directory");
    let (own, copied) = (dir.path().join("own"), dir.path().join("copied"));
    let handle = CoordinationServer::start(options(&own, LONG * 60)).await.expect("a server starts");
    write(&handle, "/first", 100).await;
    handle.shutdown().await;
    // If no scrub finds it, the corruption prevents a start, because no other server has the lost votes.
    copy(&own, &copied);
    corrupt(&copied);
    let error = CoordinationServer::start(options(&copied, LONG * 60)).await.expect_err("entries are lost");
    assert!(error.to_string().contains("can't be read"), "{error}");

    let handle =
        CoordinationServer::start(options(&own, Duration::from_millis(300))).await.expect("a server starts");
    write(&handle, "/second", 100).await;
    let released = || std::fs::read(own.join("released")).expect("a release mark");
    let before = released();
    corrupt(&own);
    let deadline = Instant::now() + LONG;
    // The repair takes a snapshot and releases the votes, long before that is due.
    while released() == before {
        assert!(Instant::now() < deadline, "the corruption isn't found and repaired");
        write(&handle, &format!("/more-{}", unique()), 1).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    write(&handle, "/third", 20).await;
    let crashed = dir.path().join("crashed");
    copy(&own, &crashed);
    handle.shutdown().await;
    for left in [own, crashed] {
        let handle =
            CoordinationServer::start(options(&left, LONG * 60)).await.expect("nothing is missing any more");
        let client = within(Client::connect(&handle.client_addr().to_string())).await.expect("a client");
        for (parent, count) in [("/first", 100), ("/second", 100), ("/third", 20)] {
            let children = within(client.list_children(parent)).await.expect("the parent node");
            assert_eq!(children.len(), count, "{parent}");
        }
        drop(client);
        handle.shutdown().await;
    }
}

/// Another number at each call.
fn unique() -> u32 {
    use std::sync::atomic::{AtomicU32, Ordering};
    static CALLS: AtomicU32 = AtomicU32::new(0);
    CALLS.fetch_add(1, Ordering::Relaxed)
}

/// Replaces a stopped server's state by a wrong one with valid checksums.
fn falsify(dir: &Path) {
    let disk: Arc<dyn Disk> = Arc::new(FsDisk);
    let (ledger, memory) =
        Ledger::open(Arc::clone(&disk), dir, 4096, false).expect("a stopped server's ledger");
    let identity = IdentityFile::open(&disk, dir, 1).expect("its identity");
    let history = ConfigHistory::founding(identity.get().entry.clone(), 64);
    let slot = memory.chosen_upto;
    ledger
        .write_snapshot(slot, &encode_history(&history), &Tree::default().snapshot())
        .expect("a healthy disk");
    ledger.close();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_whose_state_differs_from_the_majoritys_stops() {
    let mut ensemble = Ensemble::form(|options| options.digest_slots = 16).await;
    let leader = ensemble.leader().await;
    write(ensemble.handles[leader].as_ref().expect("it runs"), "/before", 50).await;
    let wrong = (leader + 1) % 3;
    ensemble.stop(wrong).await;
    falsify(ensemble.data_dir(wrong));
    ensemble.start(wrong).await;
    let leader = ensemble.leader().await;
    let sound = if leader == wrong { (wrong + 1) % 3 } else { leader };
    let mut handle = ensemble.handles[wrong].take().expect("it runs");
    let running = ensemble.handles[sound].as_ref().expect("it runs");
    let deadline = Instant::now() + LONG;
    let error = loop {
        write(running, &format!("/after-{}", unique()), 10).await;
        if let Ok(error) = tokio::time::timeout(Duration::from_millis(100), handle.failed()).await {
            break error;
        }
        assert!(Instant::now() < deadline, "it stops by itself");
    };
    assert!(error.to_string().contains("differs from the majority"), "{error}");
    // The others keep serving.
    write(ensemble.handles[sound].as_ref().expect("it runs"), "/on", 50).await;
    for (at, other) in ensemble.handles.iter_mut().enumerate().filter(|(at, _)| *at != wrong) {
        let status = other.as_ref().expect("it runs").operator().status().await;
        assert!(status.is_some(), "server {at} goes on");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_snapshots_are_gone_joins_anew() {
    let mut ensemble = Ensemble::form(|_| {}).await;
    write(ensemble.handles[0].as_ref().expect("it runs"), "/before", 5).await;
    ensemble.stop(0).await;
    falsify(ensemble.data_dir(0));
    std::fs::remove_dir_all(ensemble.data_dir(0).join("snapshots")).expect("it has a snapshot");

    ensemble.start(0).await;
    assert_eq!(ensemble.server_id(0).await, 4);
    write(ensemble.handles[0].as_ref().expect("it runs"), "/before/after", 5).await;
}
