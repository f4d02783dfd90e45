//! A cell of coordination servers as processes, and a writer whose acknowledged writes are checked.

use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use zookeeper_client::{Acls, Client, CreateMode, Error};

use crate::support::process::{DEADLINE, ask, child_log, eventually, free_port, http_get, wrapped};

/// A node that stays and that anybody may change.
pub const OPEN: zookeeper_client::CreateOptions<'static> =
    CreateMode::Persistent.with_acls(Acls::anyone_all());

/// One server's process.
pub struct Node {
    pub child: Option<Child>,
    pub dir: PathBuf,
    /// The command that wraps the binary, such as `ip netns exec`.
    wrapper: Vec<String>,
    arguments: Vec<String>,
    pub client: String,
    pub peer: String,
    pub http: String,
    /// It takes no clients.
    witness: bool,
}

impl Node {
    /// A server of this directory, at this peer address.
    pub fn new(dir: PathBuf, extra: &[String], peer: String) -> Self {
        let (client, http) = (format!("127.0.0.1:{}", free_port()), format!("127.0.0.1:{}", free_port()));
        let bulk = format!("127.0.0.1:{}", free_port());
        let mut arguments: Vec<String> =
            ["coordinator", "--coordinator-listen", &client, "--peer-listen", &peer]
                .map(str::to_owned)
                .to_vec();
        arguments.extend(["--bulk-listen", &bulk, "--http-listen", &http].map(str::to_owned));
        arguments.extend_from_slice(extra);
        let witness = extra.iter().any(|argument| argument == "--witness");
        Self { child: None, dir, wrapper: Vec::new(), arguments, client, peer, http, witness }
    }

    /// A server on a host of its own, which is a network namespace, at the default ports.
    fn in_namespace(dir: PathBuf, servers: &str, host: &str, namespace: &str) -> Self {
        let at = |port: u16| format!("{host}:{port}");
        let (client, peer, http) = (at(2181), at(2888), at(9644));
        let arguments = [
            "coordinator",
            "--coordinator-listen",
            &client,
            "--peer-listen",
            &peer,
            "--http-listen",
            &http,
            "--servers",
            servers,
        ]
        .map(str::to_owned)
        .to_vec();
        let wrapper = ["ip", "netns", "exec", namespace].map(str::to_owned).to_vec();
        Self { child: None, dir, wrapper, arguments, client, peer, http, witness: false }
    }

    /// Starts the process, and waits for nothing.
    pub fn start(&mut self) {
        let mut command = wrapped(&self.wrapper);
        let child = command
            .args(&self.arguments)
            .arg("--data-dir")
            .arg(&self.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(child_log())
            .spawn()
            .expect("the binary starts");
        self.child = Some(child);
    }

    pub fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("a running server");
        kill_process(Pid::from_child(child), signal).expect("a signal to our own child");
    }

    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("a running server");
        child.kill().expect("a killable child");
        child.wait().expect("a killed child ends");
    }

    /// How it and its cell are, as its HTTP port tells; nothing if it doesn't answer.
    pub fn status(&self) -> serde_json::Value {
        let address = self.http.parse().expect("an address");
        if std::net::TcpStream::connect(&self.http).is_err() {
            return serde_json::Value::Null;
        }
        match http_get(address, "/commands/status") {
            // It is still starting.
            (503, _) => serde_json::Value::Null,
            (_, body) => serde_json::from_str(&body).expect("JSON"),
        }
    }

    /// Loses what the stopped process kept.
    pub fn lose_disk(&self) {
        std::fs::remove_dir_all(&self.dir).expect("a directory to lose");
    }

    pub fn stop(&mut self) {
        self.signal(Signal::TERM);
        let mut child = self.child.take().expect("a running server");
        let deadline = Instant::now() + DEADLINE;
        while child.try_wait().expect("a child to ask").is_none() {
            assert!(Instant::now() < deadline, "the server didn't stop within {DEADLINE:?}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// The output of a four-letter command; empty if the server doesn't answer.
    pub fn ask(&self, word: &str) -> String {
        ask(self.client.parse().expect("an address"), word)
    }

    /// The server's mode; one that can't serve reports it over HTTP only.
    pub fn mode(&self) -> String {
        let answer = self.ask("srvr");
        match answer.lines().find_map(|line| line.strip_prefix("Mode: ")) {
            Some(mode) => mode.to_owned(),
            None if answer.is_empty() => String::new(),
            None => self.status()["mode"].as_str().unwrap_or_default().to_owned(),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// The servers of one cell.
pub struct Cell {
    pub nodes: Vec<Node>,
    pub dir: TempDir,
}

impl Cell {
    /// Three servers that form a cell.
    pub fn form(extra: &[&str]) -> Self {
        let dir = TempDir::with_prefix("loggos-cell-").expect("a temporary directory");
        let peers: Vec<String> = (0..3).map(|_| format!("127.0.0.1:{}", free_port())).collect();
        let mut arguments = vec!["--servers".to_owned(), peers.join(",")];
        arguments.extend(extra.iter().map(|&argument| argument.to_owned()));
        let nodes = peers
            .iter()
            .enumerate()
            .map(|(at, peer)| Node::new(dir.path().join(format!("server{at}")), &arguments, peer.clone()));
        let mut cell = Self { nodes: nodes.collect(), dir };
        cell.nodes.iter_mut().for_each(Node::start);
        cell.wait_for_leader();
        cell
    }

    /// Three servers on hosts of their own, one namespace each.
    pub fn form_in(hosts: &[String], namespaces: &[String]) -> Self {
        let dir = TempDir::with_prefix("loggos-cell-").expect("a temporary directory");
        let servers = hosts.iter().map(|host| format!("{host}:2888")).collect::<Vec<_>>().join(",");
        let node = |(at, (host, namespace)): (usize, (&String, &String))| {
            Node::in_namespace(dir.path().join(format!("server{at}")), &servers, host, namespace)
        };
        let nodes = hosts.iter().zip(namespaces).enumerate().map(node).collect();
        let mut cell = Self { nodes, dir };
        cell.nodes.iter_mut().for_each(Node::start);
        cell.wait_for_leader();
        cell
    }

    /// Another server, which asks to be let in: it stands by, or votes when it is time.
    pub fn join(&mut self, extra: &[&str]) -> usize {
        let at = self.nodes.len();
        let mut arguments = vec!["--join".to_owned(), self.nodes[self.wait_for_leader()].peer.clone()];
        arguments.extend(extra.iter().map(|&argument| argument.to_owned()));
        let peer = format!("127.0.0.1:{}", free_port());
        let mut node = Node::new(self.dir.path().join(format!("server{at}")), &arguments, peer);
        node.start();
        self.nodes.push(node);
        at
    }

    /// Those that run and take clients.
    fn running(&self) -> impl Iterator<Item = (usize, &Node)> {
        self.nodes.iter().enumerate().filter(|(_, node)| node.child.is_some() && !node.witness)
    }

    pub fn leader(&self) -> Option<usize> {
        self.running().find(|(_, node)| node.mode() == "leader").map(|(at, _)| at)
    }

    pub fn wait_for_leader(&self) -> usize {
        let mut leader = None;
        eventually("a leader is there", || {
            leader = self.leader();
            leader.is_some()
        });
        leader.expect("just found")
    }

    /// All client addresses.
    pub fn addresses(&self) -> String {
        let full = self.nodes.iter().filter(|node| !node.witness);
        full.map(|node| node.client.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Waits until all running servers show the same tree.
    pub fn wait_for_agreement(&self) {
        eventually("all servers hold the same", || {
            let hashes: std::collections::BTreeSet<String> =
                self.running().map(|(_, node)| node.ask("hash")).collect();
            hashes.len() == 1 && !hashes.contains("")
        });
    }
}

/// A client with a session.
pub async fn connect(addresses: &str) -> Client {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let connector = Client::connector().with_session_timeout(Duration::from_secs(6)).connect(addresses);
        match connector.await {
            Ok(client) => return client,
            Err(error) => assert!(Instant::now() < deadline, "no session within {DEADLINE:?}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Writes numbered nodes without a pause, and remembers which were acknowledged.
pub struct Writer {
    stop: tokio::sync::watch::Sender<bool>,
    task: tokio::task::JoinHandle<(Client, Written)>,
    count: std::sync::Arc<std::sync::atomic::AtomicUsize>,
}

/// A writer's results.
pub struct Written {
    pub acknowledged: Vec<String>,
    /// The longest time between two acknowledgements.
    pub gap: Duration,
}

impl Writer {
    /// Begins to write.
    pub fn start(client: Client, folder: &'static str) -> Self {
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let count = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let counted = count.clone();
        let task = tokio::spawn(async move {
            while !matches!(client.create(folder, b"", &OPEN).await, Ok(_) | Err(Error::NodeExists)) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            let mut written = Written { acknowledged: Vec::new(), gap: Duration::ZERO };
            let (mut number, mut last) = (0u64, Instant::now());
            while !*stopped.borrow() {
                number += 1;
                let path = format!("{folder}/{number:08}");
                match client.create(&path, path.as_bytes(), &OPEN).await {
                    Ok(_) | Err(Error::NodeExists) => {
                        written.gap = written.gap.max(last.elapsed());
                        last = Instant::now();
                        written.acknowledged.push(path);
                        counted.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    }
                    Err(error @ (Error::SessionExpired | Error::NoAuth | Error::NoNode)) => panic!("{error}"),
                    // It may have taken effect, or not: the next number tells nothing about this one.
                    Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
                }
            }
            (client, written)
        });
        Self { stop, task, count }
    }

    /// Waits until so many more are acknowledged.
    pub async fn wait_for(&self, more: usize) {
        let wanted = self.count.load(std::sync::atomic::Ordering::Relaxed) + more;
        let deadline = Instant::now() + DEADLINE;
        while self.count.load(std::sync::atomic::Ordering::Relaxed) < wanted {
            assert!(!self.task.is_finished(), "the writer has ended");
            assert!(Instant::now() < deadline, "writes don't go on within {DEADLINE:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Stops writing.
    pub async fn end(self) -> (Client, Written) {
        self.stop.send(true).expect("a writer");
        self.task.await.expect("it ends well")
    }
}

/// Every acknowledged node is there, on each server.
pub async fn check(cell: &Cell, folder: &str, written: &Written) {
    for (at, node) in cell.running() {
        let client = connect(&node.client).await;
        client.sync("/").await.expect("a barrier");
        let (names, _) = client.get_children(folder).await.expect("the folder");
        let names: std::collections::BTreeSet<String> = names.into_iter().collect();
        for path in &written.acknowledged {
            let name = path.rsplit('/').next().expect("a name");
            assert!(names.contains(name), "server {at} has lost {path}, which was acknowledged");
        }
    }
}
