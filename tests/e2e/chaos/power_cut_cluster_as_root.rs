//! Power cuts of three combined servers with a disk each: one after the other, and all at once. On the
//! defaults, acknowledged records and offsets survive. With flushing off, or on older disks, they must not,
//! or these tests could not fail.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;

use loggos_harness::cluster::segments;
use loggos_harness::combined::form;
use loggos_harness::{Server, eventually, is_root, loggos_ok};
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::{Offset, TopicPartitionList};

use crate::support::chaos_workload::{Group, Producers, Target, committed, offset_client};
use crate::support::disk_image::{Image, assert_can_lose, missing};
use crate::support::epoch_check::epochs_agree;
use crate::support::metadata_check::{MetadataCheck, in_sync_at};
use crate::support::produce_load::{Plan, ProduceLoad};
use crate::support::replica_files::{joined, same};

const TOPIC: &str = "cut";
const PARTITIONS: i32 = 6;
const RECORDS: usize = 3_000;
/// Offset commits between two power cuts.
const COMMITS: usize = 20;
const IMAGE_MIB: u64 = 256;

/// The victims of a power cut of all.
const ALL: [usize; 3] = [0, 1, 2];

/// Servers with their disks, and a topic on all of them.
struct Powered {
    servers: Vec<Server>,
    images: Vec<Image>,
}

impl Powered {
    fn form(settings: &[&str]) -> Option<Self> {
        let images: Vec<Image> = (0..3).map(|_| Image::new(IMAGE_MIB)).collect::<Option<_>>()?;
        let dirs: Vec<PathBuf> = images.iter().map(|image| image.path().join("data")).collect();
        let small = ["--set", "loggos.journal.bytes=33554432"];
        let servers = form(&dirs, &[&small, settings].concat());
        let powered = Self { servers, images };
        let all = powered.bootstrap();
        loggos_ok(&["topic", "create", TOPIC, "--partitions", "6", "--bootstrap", &all]);
        powered.wait_in_sync();
        Some(powered)
    }

    fn bootstrap(&self) -> String {
        self.servers.iter().map(Server::bootstrap).collect::<Vec<_>>().join(",")
    }

    fn target(&self) -> Target {
        Target { bootstrap: self.bootstrap(), topic: TOPIC.to_owned(), partitions: PARTITIONS }
    }

    /// Cuts the power of these servers, and restarts them on what their disks held.
    fn cut(&mut self, victims: &[usize]) -> Option<()> {
        // A kill waits for the exit, and meanwhile the other victims would fail over and flush.
        victims.iter().for_each(|&victim| self.servers[victim].pause());
        victims.iter().for_each(|&victim| self.servers[victim].kill());
        let held = self.held(victims)?;
        self.come_back(victims, held);
        Some(())
    }

    /// Copies of these disks at this instant.
    fn held(&self, victims: &[usize]) -> Option<Vec<Image>> {
        victims.iter().map(|&victim| self.images[victim].snapshot()).collect()
    }

    fn come_back(&mut self, victims: &[usize], held: Vec<Image>) {
        let logs: Vec<_> = victims
            .iter()
            .zip(held)
            .map(|(&victim, image)| {
                self.servers[victim].move_to(&image.path().join("data"));
                self.images[victim] = image;
                self.servers[victim].spawn()
            })
            .collect();
        victims.iter().zip(logs).for_each(|(&victim, log)| self.servers[victim].wait_up(log));
    }

    /// All stop cleanly, at once.
    fn stop(&mut self) {
        std::thread::scope(|scope| {
            for server in &mut self.servers {
                scope.spawn(|| assert_eq!(server.stop(), Some(0), "a clean stop"));
            }
        });
    }

    fn wait_in_sync(&self) {
        eventually("all replicas are in sync", || {
            self.servers.iter().all(|server| in_sync_at(server, TOPIC) == Some(3))
        });
    }
}

/// A group without members that commits constantly, so that every power cut closely follows an
/// acknowledgement.
struct Committer {
    over: Arc<AtomicBool>,
    /// How many have been acknowledged.
    count: Arc<AtomicUsize>,
    thread: JoinHandle<()>,
}

impl Committer {
    fn start(target: &Target) -> Self {
        let (over, count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (target, ended, acknowledgements) = (target.clone(), Arc::clone(&over), Arc::clone(&count));
        let thread = std::thread::spawn(move || {
            let client = offset_client(&target, "marks");
            let commit = |partition, mark| {
                let mut offset = TopicPartitionList::new();
                offset
                    .add_partition_offset(&target.topic, partition, Offset::Offset(mark))
                    .expect("an offset");
                client.commit(&offset, CommitMode::Sync).is_ok()
            };
            let mut acknowledged: BTreeMap<i32, i64> = (0..target.partitions).map(|id| (id, 0)).collect();
            for &partition in acknowledged.keys() {
                eventually("a first mark", || commit(partition, 0));
            }
            let mut mark = 0;
            while !ended.load(Ordering::Acquire) {
                // One partition at a time, so that the next commit doesn't hide the loss of the last one.
                mark += 1;
                let partition = (mark % i64::from(target.partitions)) as i32;
                if commit(partition, mark) {
                    acknowledged.insert(partition, mark);
                    acknowledgements.fetch_add(1, Ordering::Relaxed);
                }
                for (partition, found) in committed(&client, &target).into_iter().flatten() {
                    let due = acknowledged[&partition];
                    assert!(found >= due, "{partition}: {due} was acknowledged, and {found} is there");
                }
            }
        });
        Self { over, count, thread }
    }

    fn wait_for(&self, more: usize) {
        let goal = self.count.load(Ordering::Relaxed) + more;
        eventually("offsets are committed", || self.count.load(Ordering::Relaxed) >= goal);
    }

    /// Stops, and panics if an acknowledged commit was lost.
    fn end(self) {
        self.over.store(true, Ordering::Release);
        self.thread.join().expect("no mark was taken back");
    }
}

fn plan(bootstrap: String) -> Plan {
    Plan { bootstrap, topic: TOPIC.to_owned(), partitions: PARTITIONS, idempotent: false, record_bytes: 300 }
}

/// Cuts the power of each set of victims in turn, while idempotent producers write and groups read. Every
/// record must be there once and in order, every group must have its offsets, and all replicas must be equal.
fn survive(cuts: &[&[usize]]) {
    let Some(mut powered) = Powered::form(&[]) else { return };
    let target = powered.target();
    let addresses: Vec<SocketAddr> = powered.servers.iter().map(|server| server.addresses().kafka).collect();
    let truth = MetadataCheck::watch(&addresses, TOPIC);
    let producers = Producers::start(&target, None);
    let groups = ["classic", "consumer"].map(|protocol| Group::start(&target, protocol, 0));
    let marks = Committer::start(&target);
    let work = || {
        let (acknowledged, stood) = (producers.acknowledged(), groups.each_ref().map(Group::committed));
        marks.wait_for(COMMITS);
        eventually("producers write and groups commit", || {
            producers.acknowledged() > acknowledged + RECORDS as u64 / 3
                && groups.iter().zip(stood).all(|(group, stood)| group.committed() > stood)
        });
    };
    for victims in cuts {
        work();
        powered.cut(victims).expect("a loop device, as before");
        powered.wait_in_sync();
        producers.assert_unharmed();
    }
    work();
    let ends = producers.end();
    groups.into_iter().for_each(|group| group.end(&ends));
    marks.end();
    truth.end();
    eventually("all replicas are the same, byte by byte", || {
        let copies: Vec<_> = powered.servers.iter().map(|server| joined(segments(server, TOPIC))).collect();
        same(&copies, PARTITIONS as usize)
    });
    powered.stop();
    let epochs = epochs_agree(&powered.servers, TOPIC, PARTITIONS as usize);
    assert!(epochs > 1, "each partition has had another leader, or its epochs prove nothing");
}

#[test]
fn a_power_cut_of_one_replica_after_the_other_loses_nothing() {
    if is_root() {
        survive(&[&[0], &[1], &[2]]);
    }
}

#[test]
fn a_power_cut_of_all_replicas_at_once_repeats_nothing_and_keeps_the_order() {
    if is_root() {
        survive(&[&ALL, &ALL]);
    }
}

#[test]
fn offsets_lost_on_older_disks_are_detected() {
    if !is_root() {
        return;
    }
    let Some(mut powered) = Powered::form(&[]) else { return };
    let marks = Committer::start(&powered.target());
    marks.wait_for(COMMITS);
    powered.servers.iter().for_each(Server::pause);
    let old = powered.held(&ALL).expect("a loop device, as before");
    powered.servers.iter().for_each(Server::resume);
    marks.wait_for(COMMITS);
    powered.servers.iter_mut().for_each(Server::kill);
    powered.come_back(&ALL, old);
    eventually("somebody misses them", || marks.thread.is_finished());
    let missed = marks.thread.join().expect_err("old offsets must be noticed, or the marks prove nothing");
    let output = missed.downcast_ref::<String>().expect("a message");
    assert!(output.contains("was acknowledged"), "{output}");
}

/// Cuts the power of all at once, under load, and returns how many acknowledged records are missing
/// afterwards.
fn lost_when_all_lose_power(settings: &[&str]) -> Option<usize> {
    let mut powered = Powered::form(settings)?;
    let load = ProduceLoad::start(plan(powered.bootstrap()));
    load.wait_for(RECORDS);
    // These acknowledgements came before the images are copied, so all of them must survive.
    let acknowledged = load.snapshot();
    powered.cut(&ALL)?;
    load.abandon();
    powered.wait_in_sync();
    Some(missing(&powered.bootstrap(), &acknowledged))
}

#[test]
fn a_power_cut_of_all_replicas_at_once_loses_nothing() {
    if !is_root() {
        return;
    }
    if let Some(lost) = lost_when_all_lose_power(&[]) {
        assert_eq!(lost, 0, "acknowledged records are missing after the cut");
    }
}

#[test]
fn the_power_cut_of_all_can_fail_when_nothing_is_flushed() {
    if !is_root() {
        return;
    }
    let never = i64::MAX.to_string();
    let unflushed = [
        "--set",
        "loggos.expose=appended",
        "--set",
        &format!("log.flush.interval.messages={never}"),
        "--set",
        &format!("log.flush.interval.ms={never}"),
    ];
    assert_can_lose(|| lost_when_all_lose_power(&unflushed));
}
