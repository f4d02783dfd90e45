//! Three and five combined servers, each on a host and a disk of its own, lose each other in every way: killed, paused,
//! stopped, cut off in five ways, with a full disk, with a new disk or an old one, with a twin, all at once; while idempotent producers write and
//! groups read. Nothing that was acknowledged is lost, doubled or swapped, every group stands where it should, and no
//! broker ever says of the cluster what can't be.
//!
//! The schedule of faults is drawn from `LOGGOS_CHAOS_SEED` before it begins; `LOGGOS_CHAOS_SECONDS` says for
//! how long. Needs root, for the network namespaces and the disks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use crate::support::broker_cluster::segments;
use crate::support::chaos_workload::{Group, Place, Producers};
use crate::support::disk_image::Image;
use crate::support::metadata_check::{MetadataCheck, in_sync_at, log_dirs_agree};
use crate::support::network::{Cut, Network};
use crate::support::process::{
    Addresses, Server, child_log, eventually, is_root, loggos, loggos_ok, wrapped,
};
use crate::support::replica_files::{joined, same};

const TOPIC: &str = "chaos";
pub(super) const PARTITIONS: i32 = 6;
/// How long the servers lose each other, unless `LOGGOS_CHAOS_SECONDS` says otherwise.
const SECONDS: u64 = 60;
/// Each server's disk: a small ring and the storm's records.
const IMAGE_MIB: u64 = 1_536;
/// The first event comes when everybody works.
const CALM: Duration = Duration::from_secs(3);
/// Each wait of an event for the cluster; longer than a start on a machine that has other work.
pub(super) const PATIENCE: Duration = Duration::from_secs(240);

/// A fault of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Killed, and started again in the end.
    Kill,
    /// Stopped cleanly, and started again.
    Stop,
    Pause,
    Cut(Cut),
    /// Its disk is full.
    Full,
    /// Others lead what it led, because an operator says so.
    Drain,
    /// Killed, and comes back on an empty disk. Nothing else happens meanwhile.
    NewDisk,
    /// A copy of its broker's directory takes its place, some seconds old. Nothing else happens meanwhile.
    Backup,
    /// It and its neighbour get each other's directory, and their own again. Nothing else happens meanwhile.
    Exchange,
    /// A second broker with its number is started, on an empty directory.
    Twin,
    /// All are killed, and started again. Nothing else happens meanwhile.
    KillAll,
}

/// Something that happens: when, for how long, to whom.
#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    at: Duration,
    lasts: Duration,
    victim: usize,
    fault: Fault,
}

impl Event {
    fn end(&self) -> Duration {
        self.at + self.lasts
    }
}

/// The schedule for a seed.
fn schedule(seed: u64, length: Duration, servers: usize) -> Vec<Event> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let minority = (servers - 1) / 2;
    let mut events: Vec<Event> = Vec::new();
    let (mut at, mut turn) = (CALM, 0_usize);
    while at < length {
        // Each kind comes in its turn now and then, the frequent ones also in between.
        let fault = match rng.random_range(0..3) {
            0 => rng.random_range(0..2),
            _ => {
                turn += 1;
                turn - 1
            }
        };
        let fault = match fault % 15 {
            0 => Fault::Kill,
            1 => Fault::Pause,
            2 => Fault::Cut(Cut::Full),
            3 => Fault::Cut(Cut::Deaf),
            4 => Fault::Full,
            5 => Fault::Cut(Cut::Mute),
            6 => Fault::Stop,
            7 => Fault::Cut(Cut::Coordinator),
            8 => Fault::NewDisk,
            9 => Fault::Cut(Cut::Peers),
            10 => Fault::Drain,
            11 => Fault::Twin,
            12 => Fault::Backup,
            13 => Fault::Exchange,
            _ => Fault::KillAll,
        };
        let lasts = Duration::from_millis(match fault {
            Fault::Pause => rng.random_range(50..5_000),
            Fault::Kill | Fault::Stop => rng.random_range(10..4_000),
            Fault::Drain => 0,
            _ => rng.random_range(500..6_000),
        });
        let alone = matches!(fault, Fault::NewDisk | Fault::Backup | Fault::Exchange | Fault::KillAll);
        let ends = |at: Duration| events.iter().map(Event::end).filter(move |end| *end > at);
        if alone {
            at = ends(at).max().unwrap_or(at);
        } else if ends(at).count() >= minority {
            at = ends(at).min().unwrap_or(at);
        }
        let busy = events.iter().filter(|event| event.end() > at).map(|event| event.victim);
        let busy: Vec<usize> = busy.collect();
        let free: Vec<usize> = (0..servers).filter(|server| !busy.contains(server)).collect();
        let victim = free[rng.random_range(0..free.len())];
        events.push(Event { at, lasts, victim, fault });
        let pause = if alone { lasts } else { Duration::ZERO };
        at += pause + Duration::from_millis(rng.random_range(100..2_500));
    }
    events
}

/// The servers with their hosts and disks.
pub(super) struct World {
    servers: Vec<Server>,
    network: Network,
    images: Vec<Image>,
    pub(super) bootstrap: String,
    topics: Vec<&'static str>,
    /// Why a server may end by itself.
    ended: BTreeMap<usize, String>,
    /// The servers whose disks are full.
    full: BTreeSet<usize>,
    /// Copies of directories, and directories of twins.
    shelf: TempDir,
    twins: BTreeMap<usize, Child>,
}

impl World {
    pub(super) fn make(number: u8, count: usize) -> Option<Self> {
        if !is_root() {
            return None;
        }
        let network = Network::make(number, count)?;
        let images: Vec<Image> = (0..count).map(|_| Image::new(IMAGE_MIB)).collect::<Option<_>>()?;
        let peers = network.hosts.iter().map(|host| format!("{host}:2888")).collect::<Vec<_>>().join(",");
        let mut servers: Vec<Server> = (0..count)
            .map(|at| {
                let socket = |port: u16| -> SocketAddr {
                    format!("{}:{port}", network.hosts[at]).parse().expect("an address")
                };
                let (peer, bulk) = (socket(2888).to_string(), socket(3888).to_string());
                let id = (at + 1).to_string();
                let addresses =
                    Addresses { kafka: socket(9092), coordinator: Some(socket(2181)), http: socket(9644) };
                let settings = [
                    ["--servers", &peers],
                    ["--peer-listen", &peer],
                    ["--bulk-listen", &bulk],
                    ["--broker-id", &id],
                    // Patience for a machine that runs all of them, and for the faults' sake not too much of it.
                    ["--session-timeout-ms", "1500"],
                    ["--lease-ms", "900"],
                    ["--heartbeat-ms", "150"],
                    ["--set", "loggos.journal.bytes=33554432"],
                    ["--set", "log.segment.bytes=1048576"],
                    ["--set", "leader.imbalance.check.interval.seconds=2"],
                    ["--set", "default.replication.factor=3"],
                    ["--set", "min.insync.replicas=2"],
                    // Shorter than most faults, so that followers fall out of sync, too, and not only away.
                    ["--set", "replica.lag.time.max.ms=2000"],
                ];
                let data_dir = images[at].path().join("data");
                Server::at(&data_dir, addresses, network.wrapper(at), &settings.concat())
            })
            .collect();
        let logs: Vec<_> = servers.iter_mut().map(Server::spawn).collect();
        servers.iter_mut().zip(logs).for_each(|(server, log)| server.wait_up(log));
        let bootstrap = servers.iter().map(Server::bootstrap).collect::<Vec<_>>().join(",");
        let shelf = TempDir::with_prefix("loggos-chaos-").expect("a temporary directory");
        let (ended, full, twins) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        Some(Self { servers, network, images, bootstrap, topics: Vec::new(), ended, full, shelf, twins })
    }

    /// Creates a topic that the faults must not harm.
    pub(super) fn create(&mut self, topic: &'static str) {
        let partitions = PARTITIONS.to_string();
        loggos_ok(&["topic", "create", topic, "--partitions", &partitions, "--bootstrap", &self.bootstrap]);
        self.topics.push(topic);
        self.wait_in_sync();
    }

    /// Waits until all replicas are in sync, and restarts servers that have exited.
    fn wait_in_sync(&mut self) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            (0..self.servers.len()).for_each(|at| self.look_after(at));
            if self
                .servers
                .iter()
                .all(|server| self.topics.iter().all(|topic| in_sync_at(server, topic) == Some(3)))
            {
                return;
            }
            assert!(Instant::now() < deadline, "all replicas in sync: not within {PATIENCE:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// A server may end by itself only when its coordinator's disk is full, or when a twin registered before it. It is
    /// started again when that fault is over.
    fn look_after(&mut self, at: usize) {
        if self.full.contains(&at) || self.twins.contains_key(&at) {
            return;
        }
        if let Some(status) = self.servers[at].has_ended() {
            let excuse = self.ended.remove(&at);
            assert!(excuse.is_some(), "server {} ended by itself: {status}", at + 1);
            eprintln!("chaos: server {} had ended: {status}, {excuse:?}", at + 1);
            drop(self.servers[at].spawn());
        }
    }

    fn begin(&mut self, event: &Event) {
        (0..self.servers.len()).for_each(|at| self.look_after(at));
        self.ended.remove(&event.victim);
        let server = &mut self.servers[event.victim];
        match event.fault {
            Fault::Kill => server.kill(),
            Fault::Stop if server.is_up() => assert_eq!(server.stop(), Some(0), "a clean stop"),
            Fault::Stop => server.kill(),
            Fault::Pause => server.pause(),
            Fault::Cut(cut) => self.network.cut_off(event.victim, cut),
            Fault::Full => {
                self.ended.insert(event.victim, "its disk was full".to_owned());
                self.full.insert(event.victim);
                self.images[event.victim].fill();
            }
            Fault::Drain => {
                let id = (event.victim + 1).to_string();
                // It may be refused while others are gone: then nothing happens.
                let drained = loggos(&["broker", "drain", &id, "--bootstrap", &self.bootstrap]);
                eprintln!("chaos: drained: {}", drained.status.success());
            }
            Fault::NewDisk => {
                // A disk and another replica at once is more than replicas promise to survive.
                self.wait_in_sync();
                let server = &mut self.servers[event.victim];
                server.kill();
                std::fs::remove_dir_all(server.data_dir()).expect("its disk goes");
            }
            Fault::Backup => {
                self.wait_in_sync();
                let (from, to) = self.backup(event.victim);
                let _ = std::fs::remove_dir_all(&to);
                // The source is live: files may vanish before they are copied.
                let copied = Command::new("cp").arg("-a").args([&from, &to]).stderr(Stdio::null()).status();
                copied.expect("cp");
            }
            Fault::Exchange => {
                self.wait_in_sync();
                self.exchange(event.victim);
            }
            Fault::Twin => {
                if !server.is_up() {
                    self.ended.insert(event.victim, "it was still starting when its twin came".to_owned());
                }
                let twin = self.twin(event.victim);
                self.twins.insert(event.victim, twin);
            }
            Fault::KillAll => self.servers.iter_mut().for_each(Server::kill),
        }
    }

    /// A broker's directory, and where its copy is.
    fn backup(&self, at: usize) -> (PathBuf, PathBuf) {
        (self.servers[at].data_dir().join("broker"), self.shelf.path().join(format!("backup{at}")))
    }

    /// Two servers are killed and find each other's logs: each must refuse them. Then they get their own again.
    fn exchange(&mut self, at: usize) {
        let pair = [at, (at + 1) % self.servers.len()];
        pair.iter().for_each(|at| self.servers[*at].kill());
        let between = self.shelf.path().join("between");
        let places = pair.map(|at| self.backup(at).0);
        let exchange = || {
            let moves = [(&places[0], &between), (&places[1], &places[0]), (&between, &places[1])];
            for (from, to) in moves {
                let moved = Command::new("mv").args([from, to]).status().expect("mv");
                assert!(moved.success(), "{} is moved to {}", from.display(), to.display());
            }
        };
        exchange();
        pair.iter().for_each(|at| drop(self.servers[*at].spawn()));
        for at in pair {
            let server = &mut self.servers[at];
            eventually("it refuses another one's logs", || {
                assert!(!server.is_up(), "server {} serves another one's logs", at + 1);
                server.has_ended().is_some_and(|status| status.code() == Some(2))
            });
        }
        exchange();
        pair.iter().for_each(|at| drop(self.servers[*at].spawn()));
    }

    /// Starts a second broker with a server's number.
    fn twin(&self, at: usize) -> Child {
        let (host, id) = (&self.network.hosts[at], (at + 1).to_string());
        let ensemble: Vec<String> = self.network.hosts.iter().map(|host| format!("{host}:2181")).collect();
        let mut command = wrapped(&self.network.wrapper(at));
        command.args(["serve", "--listen", &format!("{host}:0"), "--http-listen", "127.0.0.1:0"]);
        command.args(["--coordinator", &ensemble.join(","), "--broker-id", &id]);
        command
            .args(["--session-timeout-ms", "1500", "--data-dir"])
            .arg(self.shelf.path().join(format!("twin{at}")));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(child_log())
            .spawn()
            .expect("the binary starts")
    }

    fn end(&mut self, event: &Event) {
        let server = &mut self.servers[event.victim];
        match event.fault {
            Fault::Kill | Fault::Stop => drop(server.spawn()),
            Fault::Pause => server.resume(),
            Fault::Cut(_) => self.network.mend_host(event.victim),
            Fault::Full => {
                self.images[event.victim].free();
                self.full.remove(&event.victim);
                self.look_after(event.victim);
            }
            Fault::Drain => {}
            Fault::NewDisk => {
                drop(server.spawn());
                self.wait_in_sync();
            }
            Fault::Backup => {
                self.wait_in_sync();
                self.servers[event.victim].kill();
                let (place, copy) = self.backup(event.victim);
                std::fs::remove_dir_all(&place).expect("its logs go");
                let moved = Command::new("mv").args([&copy, &place]).status().expect("mv");
                assert!(moved.success(), "a copy takes their place");
                drop(self.servers[event.victim].spawn());
                self.wait_in_sync();
            }
            Fault::Exchange => self.wait_in_sync(),
            Fault::Twin => {
                let mut twin = self.twins.remove(&event.victim).expect("it was started");
                match twin.try_wait().expect("a child to ask") {
                    // Other faults may have ended the true one's session first: then it has its number for a moment, or waits.
                    None => {
                        twin.kill().expect("a killable child");
                        twin.wait().expect("a killed child ends");
                    }
                    Some(status) => assert_eq!(status.code(), Some(2), "a twin is refused"),
                }
                self.look_after(event.victim);
            }
            Fault::KillAll => self.servers.iter_mut().for_each(|server| drop(server.spawn())),
        }
    }

    /// Lives through all of it, and heals. `progress` checks the workload and counts its records.
    pub(super) fn run(&mut self, events: &[Event], progress: &dyn Fn() -> u64) {
        let mut due: Vec<(Duration, bool, Event)> = events
            .iter()
            .flat_map(|event| [(event.at, true, *event), (event.end(), false, *event)])
            .collect();
        due.sort_by_key(|(at, begins, _)| (*at, *begins));
        // An event that waits for the cluster delays later ones, but keeps their order.
        let mut over = Duration::ZERO;
        for (at, begins, event) in due {
            std::thread::sleep(at.saturating_sub(over));
            let Event { victim, fault, lasts, .. } = event;
            let acknowledged = progress();
            if begins {
                let millis = lasts.as_millis();
                eprintln!(
                    "chaos: {:>6} ms {fault:?} of {} for {millis} ms, {acknowledged} acknowledged",
                    at.as_millis(),
                    victim + 1
                );
                self.begin(&event);
            } else {
                self.end(&event);
            }
            over = at;
        }
        progress();
        self.network.mend();
        self.wait_in_sync();
    }
}

/// The seed and the schedule that the environment asks for.
pub(super) fn planned_faults(servers: usize) -> (u64, Vec<Event>) {
    let variable = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seed = variable("LOGGOS_CHAOS_SEED").unwrap_or_else(|| rand::random_range(0..1_000_000));
    let seconds = variable("LOGGOS_CHAOS_SECONDS").unwrap_or(SECONDS);
    eprintln!("chaos of {servers}: LOGGOS_CHAOS_SEED={seed} LOGGOS_CHAOS_SECONDS={seconds}");
    (seed, schedule(seed, Duration::from_secs(seconds), servers))
}

fn chaos(number: u8, servers: usize) {
    let Some(mut world) = World::make(number, servers) else { return };
    let (seed, events) = planned_faults(servers);
    world.create(TOPIC);
    let place = Place { bootstrap: world.bootstrap.clone(), topic: TOPIC.to_owned(), partitions: PARTITIONS };
    let addresses: Vec<SocketAddr> = world.servers.iter().map(|server| server.addresses().kafka).collect();
    let truth = MetadataCheck::watch(&addresses, TOPIC);
    let producers = Producers::start(&place);
    let groups = ["classic", "consumer"].map(|protocol| Group::start(&place, protocol, seed));
    world.run(&events, &|| {
        producers.assert_unharmed();
        producers.acknowledged()
    });
    let ends = producers.end();
    for group in groups {
        group.end(&ends);
    }
    let answers = truth.end();
    world.wait_in_sync();
    log_dirs_agree(&world.servers, TOPIC, PARTITIONS as usize);
    let copies = || world.servers.iter().map(|server| segments(server, TOPIC)).collect::<Vec<_>>();
    eventually("all replicas are the same, byte by byte", || {
        let copies: Vec<BTreeMap<String, Vec<u8>>> = copies().into_iter().map(joined).collect();
        same(&copies, PARTITIONS as usize)
    });
    let records: i64 = ends.values().sum();
    eprintln!(
        "chaos of {servers}: {} events, {records} records, {answers} answers of brokers held true",
        events.len()
    );
}

#[test]
#[ignore = "minutes of faults: make chaos"]
fn chaos_of_three_servers_loses_nothing() {
    chaos(3, 3);
}

#[test]
#[ignore = "minutes of faults: make chaos"]
fn chaos_of_five_servers_loses_nothing() {
    chaos(4, 5);
}
