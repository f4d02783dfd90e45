//! Starts three servers that replicate, on free loopback ports and empty directories: three combined servers of
//! Loggos, or three nodes of Apache Kafka that are broker and controller each. Kills, pauses, stops and restarts them.

use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use loggos_protocol::kafka::messages::MetadataRequest;
use loggos_protocol::kafka::{decode_response, encode_request};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::broker::{Kind, START_DEADLINE, UNFLUSHED, formatted_kafka, free_port, loggos_binary};
use crate::kernel;

/// Servers of a cluster.
pub const SERVERS: usize = 3;
/// Nothing that a cluster should come to takes longer.
const PATIENCE: Duration = Duration::from_secs(180);
/// One question about the cluster.
const ASK: Duration = Duration::from_secs(5);
const METADATA_VERSION: i16 = 12;
/// The variable with the servers' log filter (default: warnings); `info` shows each step of a failover.
const LOG_FILTER: &str = "LOGGOS_BENCH_LOG";

/// A running cluster; server `n` is broker `n + 1`.
pub struct Cluster {
    servers: Vec<Server>,
    _dir: TempDir,
}

struct Server {
    command: Command,
    child: Option<Child>,
    address: String,
    log: std::path::PathBuf,
}

/// How a topic's partitions stand.
#[derive(Clone, Debug, Default)]
pub struct Standing {
    /// Partitions that each broker leads, by its id; 0 is nobody.
    pub led: std::collections::BTreeMap<i32, usize>,
    /// The replicas in sync of the partition with the fewest.
    pub in_sync: usize,
    /// The leader of each partition.
    pub leaders: Vec<i32>,
}

impl Standing {
    /// Whether each partition has a leader and all of its replicas in sync.
    pub fn is_whole(&self) -> bool {
        self.in_sync == SERVERS && !self.led.contains_key(&0)
    }
}

impl Cluster {
    /// Starts one. `settings` are broker configs, `peers` is where Kafka's jars are.
    pub fn start(kind: &Kind, peers: &Path, settings: &[(&str, &str)]) -> io::Result<Self> {
        Self::of_size(SERVERS, kind, peers, settings)
    }

    /// Starts one of `size` servers.
    pub fn of_size(size: usize, kind: &Kind, peers: &Path, settings: &[(&str, &str)]) -> io::Result<Self> {
        let dir = TempDir::with_prefix("loggos-bench-")?;
        let ports: Vec<[u16; 3]> =
            (0..size).map(|_| Ok([free_port()?, free_port()?, free_port()?])).collect::<io::Result<_>>()?;
        let mut servers = Vec::with_capacity(size);
        for at in 0..size {
            let own = dir.path().join(format!("server{at}"));
            fs::create_dir_all(&own)?;
            let mut command = match kind {
                Kind::Loggos => loggos(&own, &ports, at, settings, &[]),
                Kind::LoggosUnflushed => loggos(&own, &ports, at, settings, &UNFLUSHED),
                Kind::Kafka => kafka(&own, &ports, at, settings, peers)?,
                Kind::KafkaFlushed => {
                    let flushed = [settings, &[("log.flush.interval.messages", "1")]].concat();
                    kafka(&own, &ports, at, &flushed, peers)?
                }
            };
            command.stdin(Stdio::null());
            let address = format!("127.0.0.1:{}", ports[at][0]);
            servers.push(Server { command, child: None, address, log: own.join("log") });
        }
        let mut cluster = Self { servers, _dir: dir };
        for server in &mut cluster.servers {
            server.spawn()?;
        }
        for server in &mut cluster.servers {
            server.accepts()?;
        }
        let deadline = Instant::now() + START_DEADLINE;
        while !cluster.knows_all() {
            if Instant::now() > deadline {
                return Err(io::Error::other(format!("{}: the brokers don't know each other", kind.name())));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(cluster)
    }

    /// Whether each server knows of all.
    fn knows_all(&self) -> bool {
        self.servers.iter().all(|server| {
            let consumer: Result<BaseConsumer, _> =
                ClientConfig::new().set("bootstrap.servers", &server.address).create();
            let found = consumer.and_then(|consumer| consumer.fetch_metadata(None, ASK));
            found.is_ok_and(|found| found.brokers().len() == self.servers.len())
        })
    }

    /// Copies what the servers have said so far into `dir`, a file for each.
    pub fn keep_logs(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)?;
        for (at, server) in self.servers.iter().enumerate() {
            fs::copy(&server.log, dir.join(format!("server{}.log", at + 1)))?;
        }
        Ok(())
    }

    /// `host:port,…` of all.
    pub fn bootstrap(&self) -> String {
        self.servers.iter().map(|server| server.address.clone()).collect::<Vec<_>>().join(",")
    }

    /// A server's log directory.
    pub fn log_dir(&self, server: usize) -> std::path::PathBuf {
        self.servers[server].log.with_file_name("data").join("broker")
    }

    /// The processes that run.
    pub fn pids(&self) -> Vec<u32> {
        self.servers.iter().filter_map(|server| server.child.as_ref()).map(Child::id).collect()
    }

    /// CPU time of all that run.
    pub fn cpu_time(&self) -> Duration {
        self.pids().into_iter().map(kernel::cpu_time).sum()
    }

    /// Resident memory of all that run, in MiB.
    pub fn memory_mib(&self) -> f64 {
        self.pids().into_iter().map(|pid| kernel::memory_mib(pid).0).sum()
    }

    /// The most resident memory that any of them has had, in MiB.
    pub fn peak_memory_mib(&self) -> f64 {
        self.pids().into_iter().map(|pid| kernel::memory_mib(pid).1).fold(0.0, f64::max)
    }

    /// SIGKILL.
    pub fn kill(&mut self, server: usize) -> io::Result<()> {
        if let Some(mut child) = self.servers[server].child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// SIGTERM, and waits for the end; how long that took.
    pub fn stop(&mut self, server: usize) -> io::Result<Duration> {
        let began = Instant::now();
        self.signal(server, Signal::TERM)?;
        if let Some(mut child) = self.servers[server].child.take() {
            child.wait()?;
        }
        Ok(began.elapsed())
    }

    /// SIGSTOP: it stands still, its connections open.
    pub fn pause(&self, server: usize) -> io::Result<()> {
        self.signal(server, Signal::STOP)
    }

    /// SIGCONT.
    pub fn resume(&self, server: usize) -> io::Result<()> {
        self.signal(server, Signal::CONT)
    }

    fn signal(&self, server: usize, signal: Signal) -> io::Result<()> {
        if let Some(child) = &self.servers[server].child {
            kill_process(Pid::from_child(child), signal)?;
        }
        Ok(())
    }

    /// Starts a server again on its directory and ports; the time until it accepts connections.
    pub fn restart(&mut self, server: usize) -> io::Result<Duration> {
        let began = Instant::now();
        self.servers[server].spawn()?;
        self.servers[server].accepts()?;
        Ok(began.elapsed())
    }

    /// How the partitions of `topic` stand, as `server` sees it.
    pub fn standing(&self, server: usize, topic: &str) -> Result<Standing, String> {
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", &self.servers[server].address)
            .create()
            .map_err(|error| error.to_string())?;
        let found = consumer.fetch_metadata(Some(topic), ASK).map_err(|error| error.to_string())?;
        let topic = found.topics().first().ok_or("no such topic")?;
        let mut standing = Standing { in_sync: usize::MAX, ..Standing::default() };
        standing.leaders = vec![0; topic.partitions().len()];
        for partition in topic.partitions() {
            let leader = partition.leader().max(0);
            *standing.led.entry(leader).or_default() += 1;
            standing.in_sync = standing.in_sync.min(partition.isr().len());
            if let Some(known) = standing.leaders.get_mut(partition.id() as usize) {
                *known = leader;
            }
        }
        Ok(standing)
    }

    /// The id of the broker that is the controller, as `server` says; Loggos alone says so truly.
    pub fn controller(&self, server: usize) -> io::Result<usize> {
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        let frame = encode_request(METADATA_VERSION, 1, Some("bench"), &request).map_err(io::Error::other)?;
        let mut socket = TcpStream::connect(&self.servers[server].address)?;
        socket.set_read_timeout(Some(ASK))?;
        socket.write_all(&frame)?;
        let mut length = [0; 4];
        socket.read_exact(&mut length)?;
        let mut answer = vec![0; u32::from_be_bytes(length) as usize];
        socket.read_exact(&mut answer)?;
        let (_, answer) =
            decode_response::<MetadataRequest>(answer.into(), METADATA_VERSION).map_err(io::Error::other)?;
        usize::try_from(answer.controller_id.0).map_err(io::Error::other)
    }

    /// Waits until `topic` stands as `wanted`, asking `server`; the time that took.
    pub fn wait(
        &self,
        server: usize,
        topic: &str,
        what: &str,
        wanted: impl Fn(&Standing) -> bool,
    ) -> Result<Duration, String> {
        let began = Instant::now();
        let mut last = String::new();
        while began.elapsed() < PATIENCE {
            let asked = Instant::now();
            match self.standing(server, topic) {
                Ok(standing) if wanted(&standing) => return Ok(began.elapsed()),
                Ok(standing) => last = format!("led {:?}, in sync {}", standing.led, standing.in_sync),
                Err(error) => last = error,
            }
            // Asking about a large topic takes CPU time from the servers.
            std::thread::sleep(asked.elapsed().clamp(Duration::from_millis(20), Duration::from_millis(200)));
        }
        Err(format!("{what}: not within {PATIENCE:?}: {last}"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for server in 0..self.servers.len() {
            // It has ended already, if it can't be killed.
            let _ = self.kill(server);
        }
    }
}

impl Server {
    fn spawn(&mut self) -> io::Result<()> {
        let log = fs::File::options().create(true).append(true).open(&self.log)?;
        self.child = Some(self.command.stdout(log.try_clone()?).stderr(log).spawn()?);
        Ok(())
    }

    fn accepts(&mut self) -> io::Result<()> {
        let deadline = Instant::now() + START_DEADLINE;
        while TcpStream::connect(&self.address).is_err() {
            let ended = self.child.as_mut().map(Child::try_wait).transpose()?.flatten();
            if ended.is_some() || Instant::now() > deadline {
                let said = fs::read_to_string(&self.log).unwrap_or_default();
                return Err(io::Error::other(format!("{} didn't start: {said}", self.address)));
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}

fn loggos(dir: &Path, ports: &[[u16; 3]], at: usize, settings: &[(&str, &str)], more: &[&str]) -> Command {
    let [listen, coordinator, peer] = ports[at].map(|port| format!("127.0.0.1:{port}"));
    let peers: Vec<String> = ports.iter().map(|ports| format!("127.0.0.1:{}", ports[2])).collect();
    let mut command = Command::new(loggos_binary());
    command.args(["serve", "--listen", &listen, "--coordinator-listen", &coordinator, "--data-dir"]);
    command.arg(dir.join("data")).args(["--broker-id", &(at + 1).to_string()]);
    command.args(["--peer-listen", &peer, "--bulk-listen", "127.0.0.1:0", "--servers", &peers.join(",")]);
    let filter = std::env::var(LOG_FILTER).unwrap_or_else(|_| "warn".to_owned());
    command.args(["--http-listen", "127.0.0.1:0", "--log", &filter]).args(more);
    for (name, value) in settings {
        command.args(["--set", &format!("{name}={value}")]);
    }
    command
}

fn kafka(
    dir: &Path,
    ports: &[[u16; 3]],
    at: usize,
    settings: &[(&str, &str)],
    peers: &Path,
) -> io::Result<Command> {
    let voters: Vec<String> =
        ports.iter().enumerate().map(|(n, ports)| format!("{}@127.0.0.1:{}", n + 1, ports[1])).collect();
    let [port, controller, _] = ports[at];
    let mut text = format!(
        "process.roles=broker,controller\nnode.id={}\n\
         listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n\
         advertised.listeners=PLAINTEXT://127.0.0.1:{port}\ncontroller.listener.names=CONTROLLER\n\
         controller.quorum.voters={}\nlog.dirs={}\n\
         offsets.topic.replication.factor=3\ntransaction.state.log.replication.factor=3\n\
         transaction.state.log.min.isr=2\nshare.coordinator.state.topic.replication.factor=3\n\
         share.coordinator.state.topic.min.isr=2\ngroup.initial.rebalance.delay.ms=0\n",
        at + 1,
        voters.join(","),
        dir.join("data").display()
    );
    for (name, value) in settings {
        text.push_str(&format!("{name}={value}\n"));
    }
    let properties = dir.join("server.properties");
    fs::write(&properties, text)?;
    formatted_kafka(peers, &properties)
}
