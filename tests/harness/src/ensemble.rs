//! An ensemble of `loggos coordinator` processes.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::path::PathBuf;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::binary::coordinator_command;
use crate::ports::free_address;
use crate::probes::{four_letter, http_get};
use crate::process::Process;
use crate::wait::eventually;

/// One server of an ensemble.
pub struct Node {
    /// Its process, while it runs.
    pub process: Option<Process>,
    /// Its data directory.
    pub dir: PathBuf,
    /// The command that wraps the binary, such as `ip netns exec`.
    wrapper: Vec<String>,
    flags: Vec<String>,
    /// `host:port` for clients.
    pub client: String,
    /// `host:port` for the other servers.
    pub peer: String,
    /// `host:port` for HTTP.
    pub http: String,
}

impl Node {
    /// A server that is not started yet, with this peer address and free ports otherwise.
    pub fn new(dir: PathBuf, extra: &[String], peer: String) -> Self {
        let [client, http, bulk] = [(); 3].map(|()| free_address().to_string());
        let flags = [&["--bulk-listen".to_owned(), bulk], extra].concat();
        Self { process: None, dir, wrapper: Vec::new(), flags, client, peer, http }
    }

    /// A server in a network namespace, on the default ports.
    fn in_namespace(dir: PathBuf, servers: &str, host: &str, namespace: &str) -> Self {
        let [client, peer, http] = [2181, 2888, 9644].map(|port| format!("{host}:{port}"));
        let flags = ["--servers", servers].map(str::to_owned).to_vec();
        let wrapper = ["ip", "netns", "exec", namespace].map(str::to_owned).to_vec();
        Self { process: None, dir, wrapper, flags, client, peer, http }
    }

    /// Starts the process without waiting.
    pub fn start(&mut self) {
        let mut command = coordinator_command(&self.wrapper, &self.dir, &self.client, &self.peer, &self.http);
        self.process = Some(Process::start_watched(command.args(&self.flags)));
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        self.process.as_ref().expect("a running server").signal(signal);
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        self.process.take().expect("a running server").kill();
    }

    /// Sends SIGTERM and waits for the exit.
    pub fn stop(&mut self) {
        self.process.take().expect("a running server").stop();
    }

    /// Its `/commands/status`, or null while it is down or starting.
    pub fn status(&self) -> serde_json::Value {
        let address = self.http.parse().expect("an address");
        if TcpStream::connect(&self.http).is_err() {
            return serde_json::Value::Null;
        }
        match http_get(address, "/commands/status") {
            (503, _) => serde_json::Value::Null,
            (_, body) => serde_json::from_str(&body).expect("JSON"),
        }
    }

    /// Deletes the data of the stopped server.
    pub fn lose_disk(&self) {
        std::fs::remove_dir_all(&self.dir).expect("a data directory");
    }

    /// The response to a four-letter word; empty if there is none.
    pub fn four_letter(&self, word: &str) -> String {
        four_letter(self.client.parse().expect("an address"), word)
    }

    /// The server's mode. One that cannot serve clients reports it only over HTTP.
    pub fn mode(&self) -> String {
        let response = self.four_letter("srvr");
        match response.lines().find_map(|line| line.strip_prefix("Mode: ")) {
            Some(mode) => mode.to_owned(),
            None if response.is_empty() => String::new(),
            None => self.status()["mode"].as_str().unwrap_or_default().to_owned(),
        }
    }

    fn is_witness(&self) -> bool {
        self.flags.iter().any(|flag| flag == "--witness")
    }
}

/// The servers of one ensemble.
pub struct Ensemble {
    /// Its servers, running or not.
    pub nodes: Vec<Node>,
    /// The parent of their data directories.
    pub dir: TempDir,
}

impl Ensemble {
    /// Starts three servers with these extra flags, and waits for a leader.
    pub fn form(extra: &[&str]) -> Self {
        let peers = [(); 3].map(|()| free_address().to_string());
        let mut flags = vec!["--servers".to_owned(), peers.join(",")];
        flags.extend(extra.iter().map(|&flag| flag.to_owned()));
        Self::start(peers.len(), |at, dir| Node::new(dir, &flags, peers[at].clone()))
    }

    /// Starts a server in each network namespace, and waits for a leader.
    pub fn form_in(hosts: &[String], namespaces: &[String]) -> Self {
        let servers = hosts.iter().map(|host| format!("{host}:2888")).collect::<Vec<_>>().join(",");
        Self::start(hosts.len(), |at, dir| Node::in_namespace(dir, &servers, &hosts[at], &namespaces[at]))
    }

    fn start(size: usize, node: impl Fn(usize, PathBuf) -> Node) -> Self {
        let dir = TempDir::with_prefix("loggos-ensemble-").expect("a temporary directory");
        let nodes = (0..size).map(|at| node(at, dir.path().join(format!("server{at}")))).collect();
        let mut ensemble = Self { nodes, dir };
        ensemble.nodes.iter_mut().for_each(Node::start);
        ensemble.wait_for_leader();
        ensemble
    }

    /// Starts another server with `--join`, and returns its index.
    pub fn join(&mut self, extra: &[&str]) -> usize {
        let at = self.nodes.len();
        let mut flags = vec!["--join".to_owned(), self.nodes[self.wait_for_leader()].peer.clone()];
        flags.extend(extra.iter().map(|&flag| flag.to_owned()));
        let peer = free_address().to_string();
        let mut node = Node::new(self.dir.path().join(format!("server{at}")), &flags, peer);
        node.start();
        self.nodes.push(node);
        at
    }

    /// The running servers that serve clients, with their indexes.
    pub fn running(&self) -> impl Iterator<Item = (usize, &Node)> {
        self.nodes.iter().enumerate().filter(|(_, node)| node.process.is_some() && !node.is_witness())
    }

    /// The index of the leader, if there is one.
    pub fn leader(&self) -> Option<usize> {
        self.running().find(|(_, node)| node.mode() == "leader").map(|(at, _)| at)
    }

    /// Waits for a leader, and returns its index.
    pub fn wait_for_leader(&self) -> usize {
        let mut leader = None;
        eventually("a leader is elected", || {
            leader = self.leader();
            leader.is_some()
        });
        leader.expect("just found")
    }

    /// The connect string: all client addresses.
    pub fn addresses(&self) -> String {
        let serving = self.nodes.iter().filter(|node| !node.is_witness());
        serving.map(|node| node.client.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Waits until the last change of members has taken effect on all of them. They list it earlier.
    pub fn wait_for_membership(&self) {
        eventually("the change of members is complete", || {
            let statuses = self.running().map(|(_, node)| node.status());
            let members: Vec<_> = statuses.filter(|status| status["mode"] != "removed").collect();
            members.iter().all(|one| one["reconfiguring"] == false && one["members"] == members[0]["members"])
        });
    }

    /// Waits until all running servers have the same tree.
    pub fn wait_for_agreement(&self) {
        eventually("all servers have the same tree", || {
            let hashes: BTreeSet<String> = self.running().map(|(_, node)| node.four_letter("hash")).collect();
            hashes.len() == 1 && !hashes.contains("")
        });
    }
}
