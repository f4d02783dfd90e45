//! Combined servers, each on a host and a disk of its own, and the faults of a `schedule` done to them. A
//! failed test keeps their logs and data. Needs root, for the network namespaces and the disks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use loggos_harness::{
    Addresses, Process, Server, binary, eventually, http_get, is_root, loggos, loggos_ok, released_binary,
    wrapped,
};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tempfile::TempDir;

use super::assignment::Assignment;
use super::corrupt_files::{Corruption, corrupt};
use super::drawn_configs;
use super::log_dirs::{Layout, has_offline_log_dir};
use super::schedule::{self, Event, Fault};
use crate::support::client_log::time_of_day;
use crate::support::disk_image::Image;
use crate::support::metadata_check::in_sync_at;
use crate::support::network::Network;

pub(super) const PARTITIONS: i32 = 6;
/// Each server's disk: a small ring and the load's records.
const IMAGE_MIB: u64 = 1_536;
const STORE: &str = "store";
/// The file that the servers see as /etc/hosts.
const HOSTS: &str = "hosts";
/// The longest that an event waits for the cluster; longer than a start on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(240);

/// The servers with their hosts and disks.
pub(super) struct World {
    pub(super) servers: Vec<Server>,
    /// Each server's flags, without the directories and configs that are drawn.
    flags: Vec<Vec<String>>,
    /// One for all servers, so that each finds the logs of another after an exchange.
    layout: Layout,
    /// `None` if the configs are fixed.
    config_rng: Option<SmallRng>,
    network: Network,
    images: Vec<Image>,
    pub(super) bootstrap: String,
    topics: Vec<&'static str>,
    /// Why a server may exit by itself.
    ended: BTreeMap<usize, String>,
    /// The servers whose disks are full or have failed.
    sick: BTreeSet<usize>,
    /// The ids of the brokers whose disks have been full, failed, hung or corrupt.
    pub(super) harmed_disks: BTreeSet<i32>,
    /// The faults that have begun and not ended.
    active: Vec<Event>,
    /// What was done to the files of the latest corrupted server.
    corruptions: Vec<Corruption>,
    /// The assignments to restore when a `Reassign` ends.
    assignments: Vec<Assignment>,
    /// The logs of servers and clients.
    logs: TempDir,
    /// Copies of directories, directories of twins, and the store.
    shelf: TempDir,
    twins: BTreeMap<usize, Process>,
}

impl World {
    pub(super) fn make(count: usize) -> Option<Self> {
        Self::start(&binary(), count, false)
    }

    /// The same, with servers of the last release.
    pub(super) fn released(count: usize) -> Option<Self> {
        Self::start(&released_binary()?, count, false)
    }

    /// The same, with a directory store. Topics are tiered, and keep a second of records locally.
    pub(super) fn tiered(count: usize) -> Option<Self> {
        Self::start(&binary(), count, true)
    }

    fn start(binary: &Path, count: usize, is_tiered: bool) -> Option<Self> {
        if !is_root() {
            return None;
        }
        let network = Network::make(count)?;
        let images: Vec<Image> = (0..count).map(|_| Image::new(IMAGE_MIB)).collect::<Option<_>>()?;
        let logs =
            TempDir::with_prefix_in("chaos-", env!("CARGO_TARGET_TMPDIR")).expect("a directory for logs");
        let shelf = TempDir::with_prefix("loggos-chaos-").expect("a temporary directory");
        let store = shelf.path().join(STORE).display().to_string();
        let tiering = [
            "--tier",
            &store,
            "--set",
            "log.local.retention.ms=1000",
            "--set",
            "loggos.tier.snapshot.interval.ms=2000",
        ];
        let tiering = if is_tiered { &tiering[..] } else { &[] };

        // Servers know each other by name. The clients in this process can't see those names.
        let hosts_file = shelf.path().join(HOSTS);
        let names: Vec<String> = (1..=count).map(|id| format!("server{id}")).collect();
        let entries = network.hosts.iter().zip(&names).map(|(address, name)| format!("{address} {name}\n"));
        std::fs::write(&hosts_file, entries.collect::<Vec<_>>().concat()).expect("a hosts file");
        let names = if schedule::is_drawn() { &names } else { &network.hosts };
        let peers = names.iter().map(|name| format!("{name}:2888")).collect::<Vec<_>>().join(",");

        let servers: Vec<Server> = (0..count)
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
                    // Long enough for a machine that runs all servers, short enough for the faults to expire
                    // sessions.
                    ["--session-timeout-ms", "1500"],
                    ["--lease-ms", "900"],
                    ["--heartbeat-ms", "150"],
                    ["--set", "leader.imbalance.check.interval.seconds=2"],
                    // Tests wait for every preferred leader, also the last tenth.
                    ["--set", "leader.imbalance.per.broker.percentage=0"],
                    ["--set", "log.cleaner.backoff.ms=500"],
                    ["--set", "group.share.min.record.lock.duration.ms=1000"],
                    ["--set", "default.replication.factor=3"],
                    ["--set", "min.insync.replicas=2"],
                    // Shorter than most faults, so that followers also leave the ISR by lag.
                    ["--set", "replica.lag.time.max.ms=2000"],
                ];
                let data_dir = images[at].path().join("data");
                let for_clients = addresses.kafka.to_string();
                let for_brokers = format!("{}:9092", names[at]);
                let mut options = [settings.as_flattened(), tiering].concat();
                if schedule::is_drawn() {
                    options.extend(["--advertise", &for_clients, "--replication-advertise", &for_brokers]);
                }
                let mut server =
                    Server::at(&data_dir, addresses, network.wrapper_with_names(at, &hosts_file), &options);
                binary.clone_into(&mut server.binary);
                server.log_file = Some(logs.path().join(format!("server-{id}.log")));
                server
            })
            .collect();
        let bootstrap = servers.iter().map(Server::bootstrap).collect::<Vec<_>>().join(",");
        let (ended, sick, twins, topics, active, corruptions, assignments) = Default::default();
        let mut config_rng = schedule::is_drawn().then(|| SmallRng::seed_from_u64(schedule::seed()));
        let mut world = Self {
            flags: servers.iter().map(Server::arguments).collect(),
            layout: config_rng.as_mut().map_or(Layout::DEFAULT, Layout::draw),
            config_rng,
            servers,
            network,
            images,
            bootstrap,
            topics,
            ended,
            sick,
            harmed_disks: BTreeSet::new(),
            active,
            corruptions,
            assignments,
            logs,
            shelf,
            twins,
        };

        world.choose_configs();
        let starts: Vec<_> = world.servers.iter_mut().map(Server::spawn).collect();
        world.servers.iter_mut().zip(starts).for_each(|(server, log)| server.wait_up(log));
        Some(world)
    }

    /// Sets the directories and configs of each server's next start.
    fn choose_configs(&mut self) {
        for (server, flags) in self.servers.iter_mut().zip(&self.flags) {
            let configs = self.config_rng.as_mut().map_or_else(drawn_configs::fixed, drawn_configs::draw);
            server.set_arguments([flags.clone(), self.layout.flags(server.data_dir()), configs].concat());
        }
    }

    pub(super) fn log_dirs(&self, at: usize) -> Vec<PathBuf> {
        self.layout.log_dirs(self.servers[at].data_dir())
    }

    pub(super) fn is_tiered(&self) -> bool {
        self.shelf.path().join(STORE).exists()
    }

    /// The directory that is kept if the test fails.
    pub(super) fn logs(&self) -> &Path {
        self.logs.path()
    }

    /// Reports a step, also in the log of events, where it has the time of day that the other logs have.
    fn note(&self, step: &str) {
        eprintln!("chaos: {step}");
        let mut log =
            File::options().create(true).append(true).open(self.logs().join("events.log")).expect("a file");
        writeln!(log, "{} {step}", time_of_day()).expect("space for logs");
    }

    /// Creates a topic that the faults must not harm.
    pub(super) fn create(&mut self, topic: &'static str) {
        self.create_with(topic, &[]);
    }

    /// The same, with these configs.
    pub(super) fn create_with(&mut self, topic: &'static str, configs: &[&str]) {
        let partitions = PARTITIONS.to_string();
        let mut line =
            vec!["topic", "create", topic, "--partitions", &partitions, "--bootstrap", &self.bootstrap];
        line.extend(configs.iter().flat_map(|config| ["--config", config]));
        loggos_ok(&line);
        self.topics.push(topic);
        self.wait_in_sync();
    }

    /// Waits until all replicas are in sync, and restarts servers that have exited.
    pub(super) fn wait_in_sync(&mut self) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            (0..self.servers.len()).for_each(|at| self.look_after(at));
            if self
                .servers
                .iter()
                .all(|server| self.topics.iter().all(|topic| in_sync_at(server, topic) == Some(3)))
            {
                return;
            }
            assert!(Instant::now() < deadline, "all replicas in sync: not within {TIMEOUT:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// A server may exit by itself only if its coordinator's disk is full or has failed, or if a twin
    /// registered before it. It is restarted when that fault ends.
    fn look_after(&mut self, at: usize) {
        if self.sick.contains(&at) || self.twins.contains_key(&at) {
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
        if matches!(event.fault, Fault::Full | Fault::Fail | Fault::Hang | Fault::Corrupt | Fault::PowerCut) {
            self.harmed_disks.insert(event.victim as i32 + 1);
        }

        let server = &mut self.servers[event.victim];
        match event.fault {
            Fault::Kill => server.kill(),
            Fault::Stop if server.is_up() => assert_eq!(server.stop(), Some(0), "a clean stop"),
            Fault::Stop => server.kill(),
            Fault::Pause => server.pause(),
            Fault::Cut(cut) => self.network.isolate(event.victim, cut),
            Fault::Full => {
                self.ended.insert(event.victim, "its disk was full".to_owned());
                self.sick.insert(event.victim);
                self.images[event.victim].fill();
            }
            Fault::Drain => {
                let id = (event.victim + 1).to_string();
                // It may be rejected while other servers are down, and then has no effect.
                let drained = loggos(&["broker", "drain", &id, "--bootstrap", &self.bootstrap]);
                eprintln!("chaos: drained: {}", drained.status.success());
            }
            Fault::NewDisk => {
                // Losing a disk and another replica at once is more than replication guarantees to survive.
                self.wait_in_sync();
                let server = &mut self.servers[event.victim];
                server.kill();
                std::fs::remove_dir_all(server.data_dir()).expect("its disk goes");
            }
            Fault::Backup => {
                self.wait_in_sync();
                self.copy_logs(event.victim);
            }
            Fault::Snapshot => {
                self.wait_in_sync();
                self.servers[event.victim].pause();
                self.copy_logs(event.victim);
                self.servers[event.victim].resume();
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
            Fault::RollingRestart => {
                for at in 0..self.servers.len() {
                    self.wait_in_sync();
                    assert_eq!(self.servers[at].stop(), Some(0), "a clean stop");
                    self.start_stopped();
                }
            }
            Fault::Reassign => {
                self.wait_in_sync();
                let broker = event.victim as i32 + 1;
                for topic in &self.topics {
                    let assignment = Assignment::read(&self.servers, topic).after_moves();
                    assignment.clone().without(broker).start(&self.servers);
                    self.assignments.push(assignment.preferring(broker));
                }
            }
            Fault::Store => {
                let store = self.shelf.path().join(STORE);
                std::fs::rename(&store, store.with_extension("away")).expect("a store");
                // A request that is under way may have made the directory again.
                while File::create(&store).is_err() {
                    let _ = std::fs::remove_dir_all(&store);
                }
            }
            Fault::Hang => self.images[event.victim].freeze(),
            Fault::Fail => {
                self.sick.insert(event.victim);
                self.images[event.victim].fail();
            }
            Fault::Corrupt | Fault::PowerCut => {
                self.wait_in_sync();
                if event.fault == Fault::PowerCut {
                    self.servers.iter_mut().for_each(Server::kill);
                    self.images.iter().for_each(Image::fail);
                    (0..self.servers.len()).for_each(|at| self.remount(at));
                } else {
                    self.servers[event.victim].kill();
                }
                let mut rng = SmallRng::seed_from_u64(event.end().as_millis() as u64);
                self.corruptions = corrupt(self.servers[event.victim].data_dir(), &mut rng);
                self.corruptions.iter().for_each(|corruption| self.note(&corruption.to_string()));
            }
        }
    }

    /// Restores a stopped server's data from its failed disk.
    fn remount(&mut self, at: usize) {
        self.images[at] = self.images[at].snapshot().expect("a loop device, as before");
        self.servers[at].move_to(&self.images[at].path().join("data"));
        // The flags name the previous mount point.
        self.choose_configs();
    }

    fn start_stopped(&mut self) {
        self.servers.iter_mut().filter(|server| !server.is_started()).for_each(|server| drop(server.spawn()));
    }

    /// Starts a corrupted server and waits for its repair. If it won't start, it gets an empty disk.
    fn recover(&mut self, at: usize) {
        self.start_stopped();
        let (server, mut ended) = (&mut self.servers[at], None);
        let deadline = Instant::now() + TIMEOUT;
        while !server.is_up() && ended.is_none() {
            assert!(Instant::now() < deadline, "server {} neither starts nor refuses to", at + 1);
            std::thread::sleep(Duration::from_millis(20));
            ended = server.has_ended();
        }

        let is_excused = self.corruptions.iter().any(Corruption::may_prevent_a_start);
        if let Some(status) = ended {
            assert!(
                is_excused && matches!(status.code(), Some(1 | 2)),
                "server {} did not start: {status}",
                at + 1
            );
        } else if is_excused && self.layout != Layout::DEFAULT && has_offline_log_dir(server) {
            // Of several log directories, it refuses only the corrupted one.
            server.kill();
        }
        if !server.is_started() {
            std::fs::remove_dir_all(server.data_dir()).expect("its disk goes");
            drop(server.spawn());
            self.note("it refused to start, and got an empty disk");
        }
        // A corrupt segment may be found only by the scrubber, long after the start.
        while let Some(left) =
            self.corruptions.iter().find(|corruption| !corruption.is_repaired(self.is_tiered()))
        {
            assert!(Instant::now() < deadline, "not repaired within {TIMEOUT:?}: {left}");
            std::thread::sleep(Duration::from_millis(500));
        }
        self.wait_for_vote(at);
    }

    /// Waits until a server that has lost data votes again, or the next such fault would cost the quorum.
    fn wait_for_vote(&mut self, at: usize) {
        self.wait_in_sync();
        let server = &mut self.servers[at];
        eventually("it votes again", || {
            let status = server.is_up().then(|| http_get(server.addresses().http, "/commands/status").1);
            let status: serde_json::Value = status.and_then(|text| text.parse().ok()).unwrap_or_default();
            status["uncertain"] == false
                && status["reconfiguring"] != true
                && (status["mode"] == "follower" || status["mode"] == "leader")
        });
    }

    /// A broker's directory, and where its copy is.
    fn backup(&self, at: usize) -> (PathBuf, PathBuf) {
        (self.servers[at].data_dir().join("broker"), self.shelf.path().join(format!("backup{at}")))
    }

    fn copy_logs(&self, at: usize) {
        let (from, to) = self.backup(at);
        let _ = std::fs::remove_dir_all(&to);
        // The source is live: files may vanish before they are copied.
        let copied = Command::new("cp").arg("-a").args([&from, &to]).stderr(Stdio::null()).status();
        copied.expect("cp");
    }

    fn restore_logs(&self, at: usize, is_snapshot: bool) {
        // A broker recognises a copy by these files, so a snapshot gets the originals back.
        let identities: Vec<_> = self.log_dirs(at).iter().map(|dir| dir.join("broker.json")).collect();
        let kept = |number: usize| self.images[at].path().join(format!("identity-{number}"));
        for (number, identity) in identities.iter().enumerate() {
            move_durably(identity, &kept(number));
        }

        let (original, copy) = self.backup(at);
        std::fs::remove_dir_all(&original).expect("its logs go");
        move_durably(&copy, &original);

        if is_snapshot {
            for (number, identity) in identities.iter().enumerate() {
                move_durably(&kept(number), identity);
            }
        }
    }

    /// Two servers are killed and get each other's logs, which each must reject. Then they get their own
    /// again.
    fn exchange(&mut self, at: usize) {
        let pair = [at, (at + 1) % self.servers.len()];
        pair.iter().for_each(|at| self.servers[*at].kill());
        let dirs = pair.map(|at| self.backup(at).0);
        // A directory stays on its own disk: it would come back as a copy, and two untrusted replicas can be
        // the whole ISR.
        let kept = pair.map(|at| self.images[at].path().join("own"));
        for (dir, kept) in dirs.iter().zip(&kept) {
            move_durably(dir, kept);
        }
        for (other, dir) in kept.iter().rev().zip(&dirs) {
            let copied = Command::new("cp").arg("-a").args([other, dir]).status().expect("cp");
            assert!(copied.success(), "{} is copied to {}", other.display(), dir.display());
        }
        pair.iter().for_each(|at| drop(self.servers[*at].spawn()));
        for at in pair {
            let server = &mut self.servers[at];
            eventually("it rejects another one's logs", || {
                assert!(!server.is_up(), "server {} serves another one's logs", at + 1);
                server.has_ended().is_some_and(|status| status.code() == Some(2))
            });
        }
        for (dir, kept) in dirs.iter().zip(&kept) {
            std::fs::remove_dir_all(dir).expect("the other one's logs go");
            move_durably(kept, dir);
        }
        pair.iter().for_each(|at| drop(self.servers[*at].spawn()));
    }

    /// Starts a second broker with a server's id.
    fn twin(&self, at: usize) -> Process {
        let (host, id) = (&self.network.hosts[at], (at + 1).to_string());
        let ensemble: Vec<String> = self.network.hosts.iter().map(|host| format!("{host}:2181")).collect();
        let mut command = wrapped(&self.servers[at].wrapper);
        command.args(["serve", "--listen", &format!("{host}:0"), "--http-listen", "127.0.0.1:0"]);
        command.args(["--coordinator", &ensemble.join(","), "--broker-id", &id]);
        command
            .args(["--session-timeout-ms", "1500", "--data-dir"])
            .arg(self.shelf.path().join(format!("twin{at}")));
        Process::start_watched(command.stdin(Stdio::null()).stdout(Stdio::null()))
    }

    fn end(&mut self, event: &Event) {
        let server = &mut self.servers[event.victim];
        match event.fault {
            Fault::Kill | Fault::Stop => drop(server.spawn()),
            Fault::Pause => server.resume(),
            Fault::Cut(_) => self.network.heal_host(event.victim),
            Fault::Full => {
                self.images[event.victim].free();
                self.sick.remove(&event.victim);
                self.look_after(event.victim);
            }
            Fault::Drain => {}
            Fault::NewDisk => {
                drop(server.spawn());
                self.wait_for_vote(event.victim);
            }
            Fault::Backup | Fault::Snapshot => {
                self.wait_in_sync();
                self.servers[event.victim].kill();
                self.restore_logs(event.victim, event.fault == Fault::Snapshot);
                drop(self.servers[event.victim].spawn());
                self.wait_in_sync();
            }
            Fault::Exchange | Fault::RollingRestart => self.wait_in_sync(),
            Fault::Reassign => {
                self.assignments.drain(..).for_each(|assignment| assignment.start(&self.servers))
            }
            Fault::Twin => {
                let mut twin = self.twins.remove(&event.victim).expect("it was started");
                match twin.try_wait().expect("our own child") {
                    // Other faults may have expired the real broker's session first: then the twin has its id
                    // for a moment, or waits.
                    None => twin.kill(),
                    Some(status) => assert_eq!(status.code(), Some(2), "a twin is refused"),
                }
                self.look_after(event.victim);
            }
            Fault::KillAll => self.start_stopped(),
            Fault::Store => {
                let store = self.shelf.path().join(STORE);
                std::fs::remove_file(&store).expect("the file in its place");
                // It fails while the name is taken by a directory that a request has made again.
                while std::fs::rename(store.with_extension("away"), &store).is_err() {
                    std::fs::remove_dir_all(&store).expect("a directory");
                }
            }
            Fault::Hang => self.images[event.victim].thaw(),
            Fault::Fail => {
                server.kill();
                self.remount(event.victim);
                self.sick.remove(&event.victim);
                drop(self.servers[event.victim].spawn());
            }
            Fault::Corrupt | Fault::PowerCut => self.recover(event.victim),
        }
    }

    /// Runs the whole schedule, and heals the cluster. `progress` checks the workload and counts its records.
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
                let (at, id) = (at.as_millis(), victim + 1);
                self.note(&format!(
                    "{at:>6} ms {fault:?} of {id} for {millis} ms, {acknowledged} acknowledged"
                ));
                loggos_seeds::reached(format_args!("{fault:?}"), 1);
                self.choose_configs();
                self.begin(&event);
                self.active.push(event);
            } else {
                self.active.retain(|active| active.victim != victim);
                self.end(&event);
            }
            over = at;
        }
        progress();
        self.heal();
    }

    /// Ends the faults that a failed run has left, so that everything can be read back.
    pub(super) fn heal(&mut self) {
        while let Some(event) = self.active.pop() {
            self.end(&event);
        }
        self.network.heal();
        self.start_stopped();
        self.wait_in_sync();
    }
}

impl Drop for World {
    fn drop(&mut self) {
        // A process cannot be killed while its disk hangs.
        self.images.iter().for_each(Image::thaw);
        self.servers.iter_mut().filter(|server| server.is_started()).for_each(Server::kill);
        for twin in self.twins.values_mut() {
            twin.kill();
        }
        if std::thread::panicking() {
            for (id, server) in (1..).zip(&self.servers) {
                let copy = self.logs().join(format!("data-{id}"));
                let _ = Command::new("cp").arg("-a").arg(server.data_dir()).arg(copy).status();
            }
            self.logs.disable_cleanup(true);
            eprintln!("chaos: the logs and the data are kept in {}", self.logs().display());
        }
    }
}

/// Moves a directory and syncs it: between file systems `mv` copies, and a later power cut would empty the
/// copies.
fn move_durably(from: &Path, to: &Path) {
    let moved = Command::new("mv").args([from, to]).status().expect("mv");
    assert!(moved.success(), "{} is moved to {}", from.display(), to.display());
    let synced = Command::new("sync").arg("--file-system").arg(to).status().expect("sync");
    assert!(synced.success(), "{} is synced", to.display());
}
