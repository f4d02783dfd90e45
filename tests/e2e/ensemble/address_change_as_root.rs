//! Machines are known by their host names. One disappears and comes back at another address. The other
//! coordinators find it again, and so do the brokers, including one whose connect string has only that name.
//! No other server is restarted.
//!
//! Each machine is a network namespace; all read one file in place of /etc/hosts. Needs root.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use loggos_harness::wire::Client;
use loggos_harness::{Addresses, Server, eventually};
use tempfile::TempDir;

use crate::support::metadata_check::in_sync_at;
use crate::support::network::{Cut, Network};
use crate::support::requests::{create_on, written};

const TOPIC: &str = "moved";
/// Three combined servers, and one that is only a broker.
const NAMES: [&str; 4] = ["anna", "bert", "cleo", "dora"];
/// The index in `NAMES` of the machine that moves.
const MOVES: usize = 2;
/// The index of the broker whose connect string has only that name.
const ALONE: usize = 3;
/// The index of the spare host.
const ELSEWHERE: usize = 4;

/// Hosts that share one hosts file.
struct NamedHosts {
    network: Network,
    names: PathBuf,
}

impl NamedHosts {
    /// Maps the names to hosts.
    fn name(&self, hosts: [usize; 4]) {
        let line = |(name, host): (&str, usize)| format!("{} {name}\n", self.network.hosts[host]);
        let text: String = NAMES.into_iter().zip(hosts).map(line).collect();
        let file = File::options().create(true).truncate(false).write(true).open(&self.names);
        // Overwrite text of the same length, so that no lookup meanwhile misses a name.
        file.and_then(|file| file.write_all_at(text.as_bytes(), 0)).expect("names are written");
    }

    /// A machine that isn't started yet.
    fn machine(&self, name: usize, host: usize, data_dir: &Path) -> Server {
        let at = |port: u16| SocketAddr::new(self.network.hosts[host].parse().expect("an address"), port);
        let anywhere = |port: u16| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        let addresses = Addresses { kafka: at(9092), coordinator: Some(anywhere(2181)), http: at(9644) };
        let wrapper = self.network.wrapper_with_names(host, &self.names);
        let (id, advertise) = ((name + 1).to_string(), format!("{}:9092", NAMES[name]));
        let common = ["--broker-id", &id, "--advertise", &advertise, "--session-timeout-ms", "3000"];
        let ensemble = format!("{}:2181", NAMES[MOVES]);
        let servers = NAMES[..ALONE].iter().map(|name| format!("{name}:2888")).collect::<Vec<_>>().join(",");
        let own = if name == ALONE {
            vec!["--coordinator", &ensemble]
        } else {
            // So little traffic that no socket buffer fills up during the test.
            let timeout = ["--lease-ms", "1800", "--heartbeat-ms", "600"];
            [&["--servers", &servers, "--peer-listen", "0.0.0.0:2888"], &timeout[..]].concat()
        };
        Server::at(data_dir, addresses, wrapper, &[&common, own.as_slice()].concat())
    }
}

#[test]
fn a_machine_that_comes_back_at_another_address_is_found_by_its_name() {
    let Some(network) = Network::make(5) else { return };
    let dir = TempDir::with_prefix("loggos-names-").expect("a temporary directory");
    let town = NamedHosts { network, names: dir.path().join("hosts") };
    town.name([0, 1, MOVES, ALONE]);
    let mut machines: Vec<Server> =
        (0..NAMES.len()).map(|at| town.machine(at, at, &dir.path().join(NAMES[at]))).collect();
    let logs: Vec<_> = machines.iter_mut().map(Server::spawn).collect();
    machines.iter_mut().zip(logs).for_each(|(machine, log)| machine.wait_up(log));
    create_on(&machines[0], TOPIC, &[1, 2, 3, 4], "1");
    eventually("all are in sync", || in_sync_at(&machines[0], TOPIC) == Some(4));

    town.network.isolate(MOVES, Cut::Full);
    machines[MOVES].kill();
    // That broker has learned the other members.
    eventually("only one is lost", || in_sync_at(&machines[ALONE], TOPIC) == Some(3));
    town.name([0, 1, ELSEWHERE, ALONE]);
    machines[MOVES] = town.machine(MOVES, ELSEWHERE, &dir.path().join(NAMES[MOVES]));
    let log = machines[MOVES].spawn();
    machines[MOVES].wait_up(log);
    eventually("all are in sync again", || in_sync_at(&machines[ALONE], TOPIC) == Some(4));
    written(&mut Client::connect(&machines[0]), TOPIC, -1);
}
