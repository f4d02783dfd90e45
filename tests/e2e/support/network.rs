//! A host for each server: network namespaces on one bridge that this process can reach, with packet filters
//! that partition them. Without root, the test is skipped.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};

use loggos_harness::{have, is_root, skip};

/// The ports of the coordinator: its clients, its peers' frames, and their bulk.
const COORDINATOR: &str = "2181,2888,3888";
/// The port of the broker.
const KAFKA: &str = "9092";

/// Distinguishes the networks of this process, whose tests may run side by side.
static NEXT_NUMBER: AtomicU8 = AtomicU8::new(0);

/// Namespaces on a bridge; gone when it is dropped.
pub struct Network {
    bridge: String,
    /// Their addresses.
    pub hosts: Vec<String>,
    /// Their names.
    pub namespaces: Vec<String>,
}

/// How a host is isolated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// From all hosts, including clients.
    Full,
    /// Its incoming packets are dropped.
    Deaf,
    /// Its outgoing packets are dropped.
    Mute,
    /// From the other coordinators: its broker still replicates, and clients reach it.
    Coordinator,
    /// From the other brokers: it still reaches the coordinators.
    Peers,
}

fn ip(arguments: &str) -> bool {
    run("ip", arguments)
}

fn run(program: &str, arguments: &str) -> bool {
    let status = Command::new(program)
        .args(arguments.split(' '))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    status.is_ok_and(|status| status.success())
}

impl Network {
    /// Creates `count` hosts, if this machine allows it.
    pub fn make(count: usize) -> Option<Self> {
        if !is_root() || !have("ip") || !have("iptables") {
            return None;
        }

        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let id = std::process::id();
        let tag = format!("{id}-{number}");
        // Another run may have the subnet that the process id suggests.
        let taken = Command::new("ip").args(["-4", "addr"]).output().expect("ip starts").stdout;
        let mut nets = (id..id + 200).map(|id| format!("10.{}.{}", 90 + number, id % 200 + 20));
        let net = nets
            .find(|net| !String::from_utf8_lossy(&taken).contains(&format!(" {net}.")))
            .expect("a free subnet");
        let network = Self {
            bridge: format!("lgb{tag}"),
            hosts: (1..=count).map(|at| format!("{net}.{at}")).collect(),
            namespaces: (1..=count).map(|at| format!("loggos-{tag}-{at}")).collect(),
        };
        let bridge = &network.bridge;
        let mut made = ip(&format!("link add {bridge} type bridge"))
            && ip(&format!("addr add {net}.254/24 dev {bridge}"))
            && ip(&format!("link set {bridge} up"));
        for (at, (host, namespace)) in network.hosts.iter().zip(&network.namespaces).enumerate() {
            let (outside, inside) = (format!("lgo{tag}{at}"), format!("lgi{tag}{at}"));
            made = made
                && ip(&format!("netns add {namespace}"))
                && ip(&format!("link add {outside} type veth peer name {inside}"))
                && ip(&format!("link set {inside} netns {namespace}"))
                && ip(&format!("link set {outside} master {bridge} up"))
                && ip(&format!("-n {namespace} addr add {host}/24 dev {inside}"))
                && ip(&format!("-n {namespace} link set {inside} up"))
                && ip(&format!("-n {namespace} link set lo up"));
        }
        let filters = made && network.filter(0, "-L");
        if !filters {
            skip!("this machine makes no network namespaces with packet filters");
            return None;
        }
        Some(network)
    }

    /// The command prefix that runs a program on a host.
    pub fn wrapper(&self, at: usize) -> Vec<String> {
        ["ip", "netns", "exec", &self.namespaces[at]].map(str::to_owned).to_vec()
    }

    /// The command prefix that runs a program on a host, with the file `names` in place of /etc/hosts.
    pub fn wrapper_with_names(&self, at: usize, names: &Path) -> Vec<String> {
        // `ip netns exec` gives the program a mount namespace of its own.
        let script = format!("mount --bind {} /etc/hosts && exec \"$0\" \"$@\"", names.display());
        [self.wrapper(at), vec!["sh".into(), "-c".into(), script]].concat()
    }

    fn filter(&self, at: usize, rule: &str) -> bool {
        run("ip", &format!("netns exec {} iptables -w {rule}", self.namespaces[at]))
    }

    fn add(&self, at: usize, rule: &str) {
        assert!(self.filter(at, &format!("-A {rule} -j DROP")), "a packet filter: {rule}");
    }

    /// Drops the packets from `speaker` to `deaf`.
    pub fn cut(&self, speaker: usize, deaf: usize) {
        self.add(deaf, &format!("INPUT -s {}", self.hosts[speaker]));
    }

    /// Isolates a host. The servers on it still reach one another.
    pub fn isolate(&self, at: usize, cut: Cut) {
        match cut {
            Cut::Full => {
                self.add(at, "INPUT ! -i lo");
                self.add(at, "OUTPUT ! -o lo");
            }
            Cut::Deaf => self.add(at, "INPUT ! -i lo"),
            Cut::Mute => self.add(at, "OUTPUT ! -o lo"),
            Cut::Coordinator => {
                self.add(at, &format!("INPUT ! -i lo -p tcp -m multiport --ports {COORDINATOR}"));
                self.add(at, &format!("OUTPUT ! -o lo -p tcp -m multiport --ports {COORDINATOR}"));
            }
            Cut::Peers => {
                for other in (0..self.hosts.len()).filter(|other| *other != at) {
                    let host = &self.hosts[other];
                    self.add(at, &format!("INPUT -s {host} -p tcp -m multiport --ports {KAFKA}"));
                    self.add(at, &format!("OUTPUT -d {host} -p tcp -m multiport --ports {KAFKA}"));
                }
            }
        }
    }

    /// Removes a host's filters.
    pub fn heal_host(&self, at: usize) {
        assert!(self.filter(at, "-F INPUT") && self.filter(at, "-F OUTPUT"), "a packet filter");
    }

    /// Removes all filters.
    pub fn heal(&self) {
        (0..self.hosts.len()).for_each(|at| self.heal_host(at));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for namespace in &self.namespaces {
            ip(&format!("netns del {namespace}"));
        }
        ip(&format!("link del {}", self.bridge));
    }
}
