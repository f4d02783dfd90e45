//! A broker's watchdog, its demotion, and its restart once a failed disk works again.

use loggos_broker::disk_health::{self, DiskHealthMonitor, PeerDisks};
use loggos_broker::metadata::ClusterView;
use loggos_protocol::ids::BrokerId;
use loggos_registry::clock;

use crate::process::election_write;
use crate::world::World;

pub struct Watchdog {
    monitor: DiskHealthMonitor,
    /// The simulated disk never blocks, so a probe of a hung one is held here.
    is_probing: bool,
}

impl Watchdog {
    pub fn new() -> Self {
        Self { monitor: DiskHealthMonitor::new(clock::moment()), is_probing: false }
    }
}

impl World {
    /// Takes one sample of the disk, and leaves the partitions that are due.
    pub fn watch_disk(&mut self, broker: BrokerId, view: &ClusterView) {
        let reachable = self.running.iter().filter(|(other, process)| {
            **other != broker
                && process.paused_until <= self.now
                && !self.faults.broken_links.contains(&(broker, **other))
        });
        let others: Vec<_> = reachable
            .map(|(other, process)| (*other, vec![process.table.disk_health().borrow().state]))
            .collect();
        let peers = PeerDisks::of(&others);
        let is_healthy = |other: BrokerId| peers.healthy.contains(&other);
        let (is_hung, process) = (self.is_hung(broker), self.process(broker));
        let (table, watchdog) = (&process.table, &mut process.watchdog);
        let (configs, mut signs) = (table.configs(), table.dir().disk_status());
        signs.waits[2] = watchdog.is_probing.then_some(0);
        let timeout = configs.loggos_disk_timeout;
        let seen = watchdog.monitor.observe(&signs, peers.are_slow, timeout, clock::moment());
        watchdog.is_probing |= seen.wants_probe;
        if !is_hung && std::mem::take(&mut watchdog.is_probing) {
            table.dir().probe();
        }
        let state = seen.health.state;
        if table.set_disk_health(table.dir(), seen.health).state != state {
            self.trace(format_args!("the disk of broker {broker} is {state:?}"));
        }
        let Some(fault) = seen.fault else { return };
        for ((_, id), elected) in disk_health::departures(broker, fault, view, &configs, is_healthy) {
            self.count(fault.name());
            self.request(broker, Some(election_write(view, id, elected)));
        }
    }

    /// Stops a broker whose failed disk works again, and has it start anew.
    pub fn recover(&mut self, broker: BrokerId) {
        let process = self.running.get(&broker).filter(|process| process.paused_until <= self.now);
        if !self.is_hung(broker) && process.is_some_and(|process| process.table.dir().is_recoverable()) {
            self.count("recovered");
            self.shut_down(broker, 1);
        }
    }
}
