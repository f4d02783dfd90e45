//! What only a tiered topic survives, or has to get right: an unclean election, the loss of all disks, and
//! tiering and compaction that are enabled and disabled.

use loggos_broker::partition::Partition;
use loggos_protocol::registry::record::PartitionState;
use rand::RngExt;

use crate::clients::Producer;
use crate::directories::Directory;
use crate::faults::Scenario;
use crate::registry::topic;
use crate::world::{PARTITIONS, World};

impl World {
    /// Injects one fault; returns the time until the next.
    pub fn tier_fault(&mut self) -> i64 {
        let (broker, other) = (self.any(&self.brokers()), self.any(&self.brokers()));
        let (downtime, is_power_cut) = (self.rng.random_range(20..900), self.rng.random());
        match self.rng.random_range(0..16) {
            0..2 => self.crash(broker, is_power_cut, downtime),
            2 => self.pause(broker, downtime),
            3..6 => self.faults.broken_links.extend([(broker, other)]),
            6..9 => self.heal(),
            9 | 10 => self.delete_records(broker),
            11 => self.faults.idle_until = self.now + downtime,
            12 | 13 if self.plan.scenario == Scenario::Unclean => self.elect_uncleanly(),
            _ if self.plan.scenario == Scenario::Unclean => {}
            12 => self.administer(broker),
            _ => self.reconfigure(),
        }
        self.rng.random_range(20..300)
    }

    fn reconfigure(&mut self) {
        if self.is_compacted && self.rng.random_bool(0.4) {
            let policy = self.any(&["delete", "compact", "compact,delete"]);
            self.registry.set_config("cleanup.policy", policy);
        } else if self.is_tiering_enabled() {
            self.registry.set_config("remote.storage.enable", "false");
            self.registry.set_config("remote.log.delete.on.disable", "true");
        } else {
            self.registry.set_config("remote.storage.enable", "true");
        }
        self.trace(format_args!("{:?}", topic(&self.registry.view).configs));
    }

    pub(super) fn is_tiering_enabled(&self) -> bool {
        topic(&self.registry.view).configs.get("remote.storage.enable").is_some_and(|is_on| is_on == "true")
    }

    /// Stops all brokers, and elects any replica. Or all get empty disks, as for a fork or a restore. Only
    /// what the tier has must stay.
    fn elect_uncleanly(&mut self) {
        let (brokers, loses_disks) = (self.brokers(), self.rng.random_bool(0.3));
        for &broker in &brokers {
            let (is_power_cut, downtime) = (self.rng.random(), self.rng.random_range(1..100));
            self.crash(broker, is_power_cut, downtime);
            self.registry.owner(broker).into_iter().for_each(|session| self.registry.close(session));
            if loses_disks {
                self.directories.insert(broker, Directory::of_new_broker(self.rng.random()));
                self.registry.forget_incarnations(broker);
            }
        }
        let leader = self.any(&brokers);
        self.trace(format_args!("broker {leader} is elected uncleanly; all disks are lost: {loses_disks}"));
        self.count(if loses_disks { "all disks lost" } else { "elected uncleanly" });
        let isr = if loses_disks { brokers } else { vec![leader] };
        let elected =
            |state: &PartitionState| PartitionState::new(leader, state.leader_epoch.next(), 0, isr.clone());
        self.registry.rewrite(|_, state| Some(elected(state)));
        self.tier.backup.excuse_round();
        self.producers.iter_mut().for_each(Producer::renew);
        for id in PARTITIONS {
            self.histories.get_mut(&id).unwrap().keep_only(&self.tier.head(id));
        }
    }

    /// Aborts the transactions that an unclean election has left open.
    pub(super) fn end_orphans(&self, partition: &Partition) {
        for (id, state) in partition.log().producer_store().producer_states() {
            let is_running = self.producers.iter().any(|producer| producer.id == id);
            if self.plan.scenario == Scenario::Unclean && state.transaction.is_some() && !is_running {
                let _ = partition.appender.end_orphan(id, &state, false);
            }
        }
    }
}
