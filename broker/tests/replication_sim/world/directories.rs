//! Brokers that come back with another data directory: an empty one, an old copy, another broker's records, or the one that
//! they had before; and the operator who brings back the directory that is awaited.

use loggos_broker::lives::Lives;
use loggos_protocol::ids::BrokerId;
use rand::RngExt;

use super::super::disk::{Disk, NEVER};
use super::super::replica::Mutant;
use super::{At, Event, World};

/// Directories of one broker that lie about.
const SHELF: usize = 8;

impl World {
    /// Copies a broker's directory, in whatever state it is.
    pub(super) fn back_up(&mut self, broker: BrokerId) {
        // After a clean stop a copy is as good as the original.
        let disk = &self.disks[&broker];
        let copy =
            if self.running.contains_key(&broker) || !disk.lives.clone().copied().hold(disk.lives.last()) {
                disk.backup()
            } else {
                disk.copied()
            };
        self.shelve(broker, copy);
    }

    fn shelve(&mut self, broker: BrokerId, disk: Disk) {
        let own = self.shelf.iter().filter(|(owner, old)| *owner == broker && old.used == NEVER);
        // Originals are never thrown away: they may be all that there is of something.
        if own.count() >= SHELF
            && let Some(at) = self.shelf.iter().position(|(owner, old)| *owner == broker && old.used == NEVER)
        {
            self.shelf.remove(at);
        }
        self.shelf.push((broker, disk));
    }

    /// Starts a broker on another directory than the one that it had, which is kept.
    pub(super) fn change_directory(&mut self, broker: BrokerId) {
        if !self.running.contains_key(&broker) {
            return;
        }
        let (power, what) = (self.rng.random_bool(0.5), self.rng.random_range(0..4));
        let other = self.any_broker();
        let old = self.shelf.iter().position(|(owner, _)| *owner == broker);
        let next = match what {
            0 => Disk::new(Lives::none(), NEVER),
            1 => self.disks[&other].backup().without_lives(),
            _ => match old {
                Some(at) => self.shelf.remove(at).1,
                None => return self.back_up(broker),
            },
        };
        self.exchange(broker, next, power);
    }

    fn exchange(&mut self, broker: BrokerId, next: Disk, power: bool) {
        self.crash(broker, power);
        let before = self.disks.insert(broker, next).expect("every broker has a disk");
        self.shelve(broker, before);
        self.done.exchanged += 1;
        self.note_lost();
    }

    /// Plays the operator, who reads why there is no leader and brings back the complete directory.
    pub(super) fn operate(&mut self) {
        let partition = &self.registry.now.partition;
        let is_led = partition.isr.iter().any(|broker| self.running.contains_key(broker));
        if is_led || self.registry.now.brokers.contains_key(&partition.leader) {
            return;
        }
        let awaited: Vec<(BrokerId, String)> =
            partition.awaited.iter().map(|(broker, life)| (*broker, life.clone())).collect();
        let holds = |disk: &Disk, life: &str| {
            let lives = disk.lives.clone();
            if disk.is_copy { lives.copied().hold(life) } else { lives.hold(life) }
        };
        if awaited.iter().any(|(broker, life)| holds(&self.disks[broker], life)) {
            return;
        }
        for (broker, life) in awaited {
            let found = self.shelf.iter().position(|(owner, disk)| *owner == broker && holds(disk, &life));
            if let Some(at) = found.filter(|_| self.running.contains_key(&broker)) {
                let (_, disk) = self.shelf.remove(at);
                self.done.returned += 1;
                return self.exchange(broker, disk, false);
            }
        }
    }

    /// Records the replicas that the registry has in sync although their directory is absent.
    pub(super) fn note_lost(&mut self) {
        let in_sync = self.registry.now.partition.isr.iter().copied();
        let is_there =
            |broker: &BrokerId| self.disks[broker].used == self.used.get(broker).copied().unwrap_or_default();
        self.ledger.lost = in_sync.filter(|broker| !is_there(broker)).collect();
    }

    /// As `Registration::try_to_register`, a step at a time; whether the number may be taken now.
    pub(super) fn may_take_number(&mut self, broker: BrokerId) -> bool {
        let (count, last) = self.registry.number(broker);
        let process = self.running.get_mut(&broker).expect("it was looked up");
        let here = At::Process(broker, process.incarnation);
        if self.disks[&broker].lives.hold(&last)
            || self.mutant == Some(Mutant::BelievesAnyDirectory)
            || process.disowned == Some(count)
        {
            return true;
        }
        if process.fenced == Some(count) {
            process.disowned = Some(count);
            if self.registry.disown(broker, |registry, other| registry.now.brokers.contains_key(&other)) {
                self.publish();
            }
        } else {
            process.fenced = Some(self.registry.fence_lives(broker));
        }
        let delay = self.rng.random_range(1..20);
        self.at(delay, here, Event::Register);
        false
    }
}
