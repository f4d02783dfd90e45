//! What goes wrong, and what must work meanwhile.
//!
//! | file | faults |
//! |---|---|
//! | this one | of processes, clocks and networks |
//! | `sick_disks` | a disk fails, hangs, is slow or is full |
//! | `mounting` | a server starts with its disks missing, swapped or added |
//! | `data_loss` | one server loses flushed records or votes |
//! | `life` | servers join, die for good, are replaced, retire, go into maintenance and upgrade |
//! | `networks` | the seeds with one long fault of a link or of lookups |
//! | `full_links` | none: the seeds in which readers fill the servers' links |
//! | `health` | the seeds that compare the health checks with what clients get |
//! | `calm` | none: tells the oracle when the promises count that a fault suspends |
//! | `mishaps` | the seeds in which an operator makes a mistake, or a disk or a server has an accident |

mod calm;
mod data_loss;
mod full_links;
mod health;
mod life;
mod mishaps;
mod mounting;
mod networks;
mod sick_disks;

use std::cell::{RefCell, RefMut};
use std::ops::Range;
use std::task::Poll;
use std::time::Duration;

use futures::future::{join, poll_fn};
use futures::lock::Mutex;
use rand::prelude::*;

use crate::cluster::Standing;
use crate::kernel::agenda::Host;
use crate::kernel::disk::DiskFaults;
use crate::kernel::hardware::{EPOCH, Hardware};
use crate::kernel::links::LinkFault;
use crate::kernel::mounts::Mounts;
use crate::plan::{Fault, REDUNDANT};
use crate::servers;
use crate::workload::checks;
use crate::world::World;

/// How long one faulty server of three or more may stop a partition, with the timeouts of its clients.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
const MONTH: Duration = Duration::from_secs(30 * 86_400);

pub struct Faults<'a> {
    world: &'a World,
    /// An earlier state of each machine's disks, as snapshots of the devices have it.
    snapshots: RefCell<Vec<Mounts>>,
    /// A server has one fault at a time.
    victims: Vec<Mutex<()>>,
}

impl<'a> Faults<'a> {
    pub fn new(world: &'a World) -> Self {
        let victims = (0..world.plan.operator_host()).map(|_| Mutex::new(())).collect();
        Self { world, snapshots: RefCell::default(), victims }
    }

    pub async fn run(&self) {
        let world = self.world;
        self.take_snapshots();
        self.note_start();

        for change in &world.plan.life {
            if world.plan.is_storm {
                join(self.live_through(*change), self.suffer(1..3)).await;
            } else {
                self.suffer(0..2).await;
                self.live_through(*change).await;
            }
            self.recover().await;
            // Earlier snapshots are of machines that were no members yet, or that are gone.
            self.take_snapshots();
        }
        self.suffer(if world.plan.life.is_empty() { 2..5 } else { 0..3 }).await;

        if !world.cluster().is_upgraded() {
            checks::await_recovery(world).await;
            self.restart_in_turn().await;
            self.recover().await;
            self.suffer(1..3).await;
        }
    }

    /// Injects one series of faults, or in a storm two that overlap.
    async fn suffer(&self, count: Range<u32>) {
        if self.world.plan.is_storm {
            join(self.series(count.clone()), self.series(count)).await;
        } else {
            self.series(count).await;
        }
    }

    /// Injects a drawn number of faults, one after another.
    async fn series(&self, count: Range<u32>) {
        let world = self.world;
        for _ in 0..world.draw(count) {
            world.pause(0..1_200).await;
            let members = world.members();
            let host = world.pick(&members);
            let mut fault = world.pick(&world.plan.faults);
            if fault.servers_min() > members.len() {
                fault = Fault::PowerCut;
            }

            let hits_all = matches!(fault, Fault::KillOfAll | Fault::PowerCutOfAll);
            let mut victims = if hits_all { members } else { vec![host] };
            let mut held = Vec::new();
            for victim in &victims {
                held.push(self.victims[*victim].lock().await);
            }
            // A machine may have been destroyed meanwhile.
            victims.retain(|victim| world.members().contains(victim));
            if !victims.contains(&host) {
                continue;
            }
            // A new machine's disk could go missing before its first use, which no server can notice.
            let is_new = world.cluster().servers[host].standing == Standing::Joining;
            if is_new && matches!(fault, Fault::MissingDirectory | Fault::MissingJournal) {
                fault = Fault::PowerCut;
            }

            world.note(format_args!("server-{host} is the next victim"));
            world.reach(format_args!("fault: {fault:?}"));
            if fault != Fault::Stop || world.plan.is_storm {
                world.oracle().note_fault();
            }
            self.inject(fault, host, victims).await;
            world.note(format_args!("fault: {fault:?} is over"));

            if !world.plan.is_storm {
                self.recover().await;
            }
            if world.one_in(3) {
                self.take_snapshots();
            }
        }
    }

    /// `victims` has `host`, and all other members if the fault hits all.
    async fn inject(&self, fault: Fault, host: Host, mut victims: Vec<Host>) {
        let world = self.world;
        let healthy = DiskFaults::default();

        match fault {
            Fault::Stop => {
                servers::stop(world, host).await;
                self.endure().await;
                self.restart(host).await;
            }
            Fault::Kill | Fault::PowerCut => {
                self.await_crash_point(host).await;
                self.crash(host, fault == Fault::PowerCut);
                self.endure().await;
                self.restart(host).await;
            }
            Fault::KillOfAll | Fault::PowerCutOfAll => {
                self.await_crash_point(host).await;
                for victim in &victims {
                    self.crash(*victim, fault == Fault::PowerCutOfAll);
                }

                victims.shuffle(&mut world.kernel().rng);
                for victim in victims {
                    world.pause(0..world.pick(&[10, 1_500])).await;
                    self.restart(victim).await;
                }
            }
            Fault::Pause => {
                self.hardware(host).is_paused = true;
                self.endure().await;
                self.hardware(host).is_paused = false;
            }
            Fault::WrongClock => {
                self.hardware(host).epoch = world.pick(&[EPOCH - MONTH, EPOCH + MONTH]);
                self.endure().await;
                self.hardware(host).epoch = EPOCH;
            }
            Fault::Isolation => {
                let others = (0..world.plan.operator_host()).filter(|other| *other != host);
                let links = others.flat_map(|other| [(host, other), (other, host)]).collect();
                self.cut(links, self.endure()).await;
            }
            Fault::CutLink => {
                let links = Vec::from_iter(self.pick_other(host).map(|other| (host, other)));
                if world.plan.tests_health_checks {
                    self.cut(links, self.endure()).await;
                } else {
                    self.cut(links, world.pause(200..5_000)).await;
                }
            }
            Fault::ResetConnections => world.kernel().network.reset_connections(host),
            Fault::FullDisk => self.fill_disk(host).await,
            Fault::FailedDisk => {
                self.lose_cache_during(self.sicken(host, DiskFaults { is_failed: true, ..healthy })).await;
            }
            Fault::HungDisk => self.sicken(host, DiskFaults { is_hung: true, ..healthy }).await,
            Fault::SlowDisk => {
                self.sicken(
                    host,
                    DiskFaults { delay: Duration::from_millis(world.draw(20..150)), ..healthy },
                )
                .await;
            }
            Fault::EmptyDisk | Fault::EmptyDirectory | Fault::CopiedDirectory | Fault::RestoredSnapshot => {
                self.replace_disk(fault, host).await
            }
            Fault::RemovedDirectory => {
                self.replace_disk(fault, host).await;
                if world.one_in(2) {
                    self.add_log_dir(host).await;
                }
            }
            Fault::AddedDirectory => self.add_log_dir(host).await,
            Fault::MissingDirectory => self.start_without_log_dir(host).await,
            Fault::MissingJournal => self.start_without_journal(host).await,
            Fault::MovedJournal => self.move_journals(host).await,
            Fault::SwappedDisks => self.swap_disks(host).await,
            Fault::StoreOutage => {
                let is_hung = world.one_in(2);
                world.kernel().shared_disk.faults = DiskFaults { is_hung, is_failed: !is_hung, ..healthy };
                self.endure().await;
                world.kernel().shared_disk.faults = healthy;
            }
            Fault::UnusableCoordinator => self.spoil_coordinator(host).await,
            Fault::FlippedBit => self.flip_bit(host).await,
        }
    }

    fn pick_other(&self, host: Host) -> Option<Host> {
        let others = self.world.members().into_iter().filter(|other| *other != host);
        others.choose(&mut self.world.kernel().rng)
    }

    fn hardware(&self, host: Host) -> RefMut<'_, Hardware> {
        RefMut::map(self.world.kernel(), |kernel| &mut kernel.machines[host].hardware)
    }

    /// Lets a fault last. If it is a cluster's only one, it sometimes lasts until the others take writes.
    async fn endure(&self) {
        let world = self.world;
        if world.plan.tests_health_checks {
            // The box keeps this large future out of each fault's own.
            Box::pin(self.endure_under_checks()).await;
            return;
        }

        world.pause(0..world.pick(&[100, 1_500, 3_000])).await;

        if world.members().len() >= REDUNDANT && !world.plan.is_storm && world.one_in(2) {
            self.require_writes().await;
        }
    }

    async fn require_writes(&self) {
        let written = checks::write_everywhere(self.world);
        self.world.require("writes beside one faulty server", FAILOVER_TIMEOUT, written).await;
        self.world.reach("writes during a fault");
    }

    /// Often waits for the middle of a change on the disk, which a moment drawn in time would seldom hit.
    async fn await_crash_point(&self, host: Host) {
        let world = self.world;
        let calls = world.draw(0..world.pick(&[1, 10, 60 * world.log_dirs(host).len() as u32]));
        let tripped = poll_fn(|context| {
            let tripwire = &mut world.kernel().machines[host].tripwire;
            let (left, _) = tripwire.get_or_insert_with(|| (calls, context.waker().clone()));
            if *left == 0 { Poll::Ready(()) } else { Poll::Pending }
        });

        world.within(Duration::from_secs(1), tripped).await;
        world.kernel().machines[host].tripwire = None;
    }

    fn crash(&self, host: Host, loses_power: bool) {
        self.world.note(format_args!("server-{host} crashes; loses power: {loses_power}"));
        // A lone server has nobody to hand a partition to. It may crash on its way to a second one.
        if !self.world.oracle().is_lone {
            self.world.oracle().note_fault();
        }

        if loses_power {
            self.world.oracle().note_lost_cache();
            self.world.kernel().cut_power(host);
        } else {
            self.world.kernel().kill(host);
        }
    }

    async fn restart(&self, host: Host) {
        if self.world.one_in(3) {
            servers::upgrade(self.world, host);
        }
        servers::start(self.world, host);
        if self.world.one_in(4) {
            self.interrupt_start(host).await;
        }

        // A signal before the server has set its handlers would end it.
        self.world.pause(200..300).await;
    }

    async fn interrupt_start(&self, host: Host) {
        self.await_crash_point(host).await;
        self.world.reach("fault: a crash during a start");
        self.crash(host, self.world.one_in(2));
        servers::start(self.world, host);
    }

    async fn cut(&self, links: Vec<(Host, Host)>, meanwhile: impl Future<Output = ()>) {
        self.world.kernel().network.break_links(&links, LinkFault::Cut);
        meanwhile.await;
        self.world.kernel().network.repair_links(&links);
    }
}
