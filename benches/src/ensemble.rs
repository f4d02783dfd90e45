//! Starts the ensemble under test, one or three servers on free loopback ports and empty directories, and ends it.

use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::broker::{START_DEADLINE, free_port, loggos_binary};
use crate::{in_workspace, kernel};

/// The system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "lower")]
pub enum Kind {
    /// `loggos coordinator`.
    Loggos,
    /// Apache ZooKeeper 3.9.5, fsync on, as both are.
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
    servers: Vec<Server>,
    _dir: TempDir,
}

struct Server {
    command: Command,
    child: Option<Child>,
    ports: Ports,
}

#[derive(Clone, Copy)]
struct Ports {
    client: u16,
    peer: u16,
    /// For elections, or to catch up.
    second: u16,
    http: u16,
}

impl Ports {
    fn free() -> io::Result<Self> {
        Ok(Self { client: free_port()?, peer: free_port()?, second: free_port()?, http: free_port()? })
    }
}

impl Ensemble {
    /// Starts `count` servers, and returns when one of them leads. `peers` is where ZooKeeper's jars are.
    pub fn start(kind: Kind, count: usize, peers: &Path) -> io::Result<Self> {
        let dir = TempDir::with_prefix("loggos-bench-")?;
        let ports = (0..count).map(|_| Ports::free()).collect::<io::Result<Vec<_>>>()?;
        let within = dir.path().to_owned();
        let mut ensemble = Self { servers: Vec::with_capacity(count), _dir: dir };
        for at in 0..count {
            let own = within.join(format!("server{at}"));
            fs::create_dir_all(&own)?;
            let mut command = match kind {
                Kind::Loggos => loggos(&own, &ports, at),
                Kind::ZooKeeper => zookeeper(&own, &ports, at, peers)?,
            };
            let log = fs::File::create(own.join("log"))?;
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            ensemble.servers.push(Server { command, child: None, ports: ports[at] });
            ensemble.restart(at)?;
        }
        let deadline = Instant::now() + START_DEADLINE;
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
        let running = (0..self.servers.len()).filter(|server| self.servers[*server].child.is_some());
        running.map(|server| self.address(server)).collect::<Vec<_>>().join(",")
    }

    /// `host:port` of one of them.
    pub fn address(&self, server: usize) -> String {
        format!("127.0.0.1:{}", self.servers[server].ports.client)
    }

    fn pids(&self) -> impl Iterator<Item = u32> {
        self.servers.iter().filter_map(|server| server.child.as_ref()).map(Child::id)
    }

    /// CPU time of all that run.
    pub fn cpu_time(&self) -> Duration {
        self.pids().map(kernel::cpu_time).sum()
    }

    /// Resident memory of each that runs, in MiB.
    pub fn memory_mib(&self) -> Vec<f64> {
        self.pids().map(|pid| kernel::memory_mib(pid).0).collect()
    }

    /// Which server leads, or stands alone.
    pub fn leader(&self) -> Option<usize> {
        let leads = |mode: String| mode == "leader" || mode == "standalone";
        (0..self.servers.len()).find(|server| self.says(*server, "Mode: ").is_some_and(leads))
    }

    /// Waits until all of them serve clients.
    pub fn wait_for_all(&self) -> io::Result<()> {
        let deadline = Instant::now() + START_DEADLINE;
        while !(0..self.servers.len()).all(|server| self.says(server, "Mode: ").is_some()) {
            if Instant::now() > deadline {
                return Err(io::Error::other("a server doesn't serve clients"));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// How many clients are connected.
    pub fn connections(&self) -> usize {
        let said = (0..self.servers.len()).filter_map(|server| self.says(server, "Connections: "));
        said.filter_map(|count| count.parse::<usize>().ok()).sum()
    }

    /// The value after `label` in a server's status, if it runs and serves clients.
    fn says(&self, server: usize, label: &str) -> Option<String> {
        let Server { child: Some(_), ports, .. } = &self.servers[server] else { return None };
        let said = ask(ports.client, "srvr");
        said.lines().find_map(|line| line.strip_prefix(label)).map(str::to_owned)
    }

    /// Has the leader of ours give its place to another server, as `loggos coordinator transfer` does.
    pub fn transfer(&self) -> io::Result<()> {
        let wish = "POST /commands/transfer HTTP/1.0\r\nContent-Length: 0\r\n\r\n";
        let said = ask(self.servers[0].ports.http, wish);
        if said.contains(" 200 ") { Ok(()) } else { Err(io::Error::other(format!("no transfer: {said}"))) }
    }

    /// SIGKILL.
    pub fn kill(&mut self, server: usize) -> io::Result<()> {
        if let Some(mut child) = self.servers[server].child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// SIGTERM, and waits for the end.
    pub fn stop(&mut self, server: usize) -> io::Result<()> {
        if let Some(mut child) = self.servers[server].child.take() {
            kill_process(Pid::from_child(&child), Signal::TERM)?;
            child.wait()?;
        }
        Ok(())
    }

    /// Starts a server again on its directory and ports; doesn't wait for it.
    pub fn restart(&mut self, server: usize) -> io::Result<()> {
        let Server { command, child, .. } = &mut self.servers[server];
        *child = Some(command.spawn()?);
        Ok(())
    }
}

impl Drop for Ensemble {
    fn drop(&mut self) {
        for server in 0..self.servers.len() {
            // It has ended already, if it can't be killed.
            let _ = self.kill(server);
        }
    }
}

fn ask(port: u16, word: &str) -> String {
    let Ok(mut socket) = TcpStream::connect(("127.0.0.1", port)) else { return String::new() };
    let mut answer = String::new();
    let _ = socket.set_read_timeout(Some(Duration::from_secs(1)));
    let _ = socket.write_all(word.as_bytes()).and_then(|()| socket.read_to_string(&mut answer));
    answer
}

fn loggos(dir: &Path, ports: &[Ports], at: usize) -> Command {
    let here = |port: u16| format!("127.0.0.1:{port}");
    let Ports { client, peer, second, http } = ports[at];
    let servers: Vec<String> = ports.iter().map(|ports| here(ports.peer)).collect();
    let mut command = Command::new(loggos_binary());
    command.args(["coordinator", "--http-listen", &here(http), "--log", "warn", "--data-dir"]).arg(dir);
    command.args(["--coordinator-listen", &here(client)]);
    command.args(["--peer-listen", &here(peer), "--bulk-listen", &here(second)]);
    if ports.len() > 1 {
        command.args(["--servers", &servers.join(",")]);
    }
    command
}

fn zookeeper(dir: &Path, ports: &[Ports], at: usize, peers: &Path) -> io::Result<Command> {
    let data = dir.join("data");
    fs::create_dir_all(&data)?;
    fs::write(data.join("myid"), (at + 1).to_string())?;
    let mut text = format!(
        "tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={}\nclientPort={}\nclientPortAddress=127.0.0.1\n\
         maxClientCnxns=0\nadmin.enableServer=false\n4lw.commands.whitelist=*\nextendedTypesEnabled=true\n",
        data.display(),
        ports[at].client
    );
    if ports.len() > 1 {
        for (number, Ports { peer, second, .. }) in ports.iter().enumerate() {
            text.push_str(&format!("server.{}=127.0.0.1:{peer}:{second}\n", number + 1));
        }
    }
    let config = dir.join("zoo.cfg");
    fs::write(&config, text)?;
    let classpath = format!("{}/*", in_workspace(&peers.join("zookeeper/lib")).display());
    let mut command = Command::new("java");
    command.args(["-Xmx1g", "-Dzookeeper.admin.enableServer=false", "-cp", &classpath]);
    command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(config);
    Ok(command)
}
