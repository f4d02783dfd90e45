//! The ensemble under test, Loggos or ZooKeeper, on free loopback ports and empty directories.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use loggos_harness::{Daemon, coordinator_command, four_letter, free_address, zookeeper};
use tempfile::TempDir;

use crate::{kernel, peer_java};

/// The system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "lower")]
pub enum Kind {
    /// `loggos coordinator`.
    Loggos,
    /// Apache ZooKeeper as `make setup` pins it, with fsync on, like Loggos.
    ZooKeeper,
}

impl Kind {
    /// The name in tables and on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Loggos => "loggos",
            Self::ZooKeeper => "zookeeper",
        }
    }
}

/// A running ensemble.
pub struct Ensemble {
    servers: Vec<Daemon>,
    addresses: Vec<Addresses>,
    dir: TempDir,
}

#[derive(Clone, Copy)]
struct Addresses {
    client: SocketAddr,
    peer: SocketAddr,
    /// ZooKeeper's election port, or Loggos' bulk port.
    second: SocketAddr,
    http: SocketAddr,
}

impl Addresses {
    fn free() -> Self {
        Self { client: free_address(), peer: free_address(), second: free_address(), http: free_address() }
    }
}

impl Ensemble {
    /// Starts `count` servers, and waits for a leader. `peers` is the directory that has `zookeeper/lib`.
    pub fn start(kind: Kind, count: usize, peers: &Path) -> io::Result<Self> {
        let dir = TempDir::with_prefix("loggos-bench-")?;
        let addresses = (0..count).map(|_| Addresses::free()).collect();
        let mut ensemble = Self { servers: Vec::with_capacity(count), addresses, dir };
        for at in 0..count {
            let own = ensemble.dir.path().join(format!("server{at}"));
            fs::create_dir_all(&own)?;
            let command = match kind {
                Kind::Loggos => loggos_command(&own, &ensemble.addresses, at),
                Kind::ZooKeeper => zookeeper_command(&own, &ensemble.addresses, at, peers)?,
            };
            ensemble.servers.push(Daemon::new(command, ensemble.addresses[at].client, &own));
            ensemble.restart(at)?;
        }
        let deadline = Instant::now() + Daemon::START_DEADLINE;
        while ensemble.leader().is_none() {
            if Instant::now() > deadline {
                return Err(io::Error::other(format!("{} elects no leader", kind.name())));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(ensemble)
    }

    /// How many servers it has, running or not.
    pub fn size(&self) -> usize {
        self.servers.len()
    }

    /// `host:port,…` of all that run.
    pub fn addresses(&self) -> String {
        let running = (0..self.servers.len()).filter(|server| self.servers[*server].pid().is_some());
        running.map(|server| self.address(server)).collect::<Vec<_>>().join(",")
    }

    /// `host:port` of one of them.
    pub fn address(&self, server: usize) -> String {
        self.servers[server].address().to_string()
    }

    fn pids(&self) -> impl Iterator<Item = u32> {
        self.servers.iter().filter_map(Daemon::pid)
    }

    /// CPU time of all that run.
    pub fn cpu_time(&self) -> Duration {
        self.pids().map(kernel::cpu_time).sum()
    }

    /// CPU time of the thread that runs a Loggos server's loop and sockets.
    pub fn loop_cpu_time(&self, server: usize) -> Duration {
        self.servers[server].pid().map(kernel::main_thread_cpu_time).unwrap_or_default()
    }

    /// Resident memory of each that runs, in MiB.
    pub fn memory_mib(&self) -> Vec<f64> {
        self.pids().map(|pid| kernel::memory_mib(pid).0).collect()
    }

    /// The leader, or the standalone server.
    pub fn leader(&self) -> Option<usize> {
        let leads = |mode: String| mode == "leader" || mode == "standalone";
        (0..self.servers.len()).find(|server| self.stat(*server, "Mode: ").is_some_and(leads))
    }

    /// Waits until all of them serve clients.
    pub fn wait_for_all(&self) -> io::Result<()> {
        let deadline = Instant::now() + Daemon::START_DEADLINE;
        while !(0..self.servers.len()).all(|server| self.stat(server, "Mode: ").is_some()) {
            if Instant::now() > deadline {
                return Err(io::Error::other("a server doesn't serve clients"));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// How many clients are connected.
    pub fn connections(&self) -> usize {
        let output = (0..self.servers.len()).filter_map(|server| self.stat(server, "Connections: "));
        output.filter_map(|count| count.parse::<usize>().ok()).sum()
    }

    /// The value after `label` in a server's status, if it runs and serves clients.
    fn stat(&self, server: usize, label: &str) -> Option<String> {
        self.servers[server].pid()?;
        let output = four_letter(self.servers[server].address(), "srvr");
        output.lines().find_map(|line| line.strip_prefix(label)).map(str::to_owned)
    }

    /// Transfers Loggos' leadership to another server, as `loggos coordinator transfer` does.
    pub fn transfer(&self) -> io::Result<()> {
        let address = self.addresses[0].http;
        match loggos_harness::http(address, "POST", "/commands/transfer", &[("Host", &address.to_string())]) {
            (200, _) => Ok(()),
            (status, body) => Err(io::Error::other(format!("no transfer: {status} {body}"))),
        }
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self, server: usize) {
        self.servers[server].kill();
    }

    /// Sends SIGTERM and waits for the exit.
    pub fn stop(&mut self, server: usize) -> io::Result<()> {
        self.servers[server].stop().map(drop)
    }

    /// Starts a server again on its directory and ports, without waiting.
    pub fn restart(&mut self, server: usize) -> io::Result<()> {
        self.servers[server].spawn()
    }
}

fn loggos_command(dir: &Path, all: &[Addresses], at: usize) -> Command {
    let Addresses { client, peer, second, http } = all[at];
    let [client, peer, bulk, http] = [client, peer, second, http].map(|address| address.to_string());
    let mut command = coordinator_command(&[], dir, &client, &peer, &http);
    command.args(["--bulk-listen", &bulk, "--log", "warn"]);
    if all.len() > 1 {
        let servers: Vec<String> = all.iter().map(|addresses| addresses.peer.to_string()).collect();
        command.args(["--servers", &servers.join(",")]);
    }
    command
}

fn zookeeper_command(dir: &Path, all: &[Addresses], at: usize, peers: &Path) -> io::Result<Command> {
    fs::create_dir_all(dir.join("data"))?;
    fs::write(dir.join("data/myid"), (at + 1).to_string())?;
    let mut settings = "tickTime=2000\ninitLimit=10\nsyncLimit=5\nextendedTypesEnabled=true\n".to_owned();
    if all.len() > 1 {
        for (Addresses { peer, second, .. }, id) in all.iter().zip(1..) {
            settings.push_str(&format!("server.{id}={peer}:{}\n", second.port()));
        }
    }
    let java = peer_java(peers, zookeeper::PEER).heap("1g").option("-Dzookeeper.admin.enableServer=false");
    zookeeper::command(&java, dir, all[at].client.port(), &settings)
}
