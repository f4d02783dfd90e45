//! What goes wrong, and what must work meanwhile.

use std::cell::{RefCell, RefMut};
use std::task::Poll;
use std::time::Duration;

use futures::future::{join, poll_fn};
use futures::lock::Mutex;

use crate::kernel::Kernel;
use crate::kernel::agenda::Host;
use crate::kernel::disk::{Disk, DiskFaults};
use crate::kernel::hardware::{EPOCH, Hardware};
use crate::plan::{Fault, TopicPlan};
use crate::servers::{self, BROKER_DIRECTORY};
use crate::workload::{admin, checks};
use crate::world::{LIVENESS_TIMEOUT, World};

/// How long one faulty server of three may stop a partition, with the timeouts of its clients.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
const MONTH: Duration = Duration::from_secs(30 * 86_400);

pub struct Faults<'a> {
    world: &'a World,
    /// An earlier state of each disk, as a snapshot of the device has it.
    snapshots: RefCell<Vec<Disk>>,
    /// A server has one fault at a time.
    victims: Vec<Mutex<()>>,
}

impl<'a> Faults<'a> {
    pub fn new(world: &'a World) -> Self {
        let victims = (0..world.plan.servers).map(|_| Mutex::new(())).collect();
        Self { world, snapshots: RefCell::default(), victims }
    }

    pub async fn run(&self) {
        self.take_snapshots();
        if self.world.plan.is_storm {
            join(self.series(), self.series()).await;
        } else {
            self.world.oracle().quiet_since = Some(self.world.now());
            self.series().await;
        }
    }

    async fn series(&self) {
        let world = self.world;
        for _ in 0..world.draw(2..5) {
            world.pause(0..1_200).await;
            let fault = world.pick(&world.plan.faults);
            let host = world.draw(self.all());

            let mut held = Vec::new();
            for victim in self.all() {
                if victim == host || matches!(fault, Fault::KillOfAll | Fault::PowerCutOfAll) {
                    held.push(self.victims[victim].lock().await);
                }
            }

            world.note(format_args!("server-{host} is the next victim"));
            world.reach(format_args!("fault: {fault:?}"));
            world.oracle().quiet_since = None;
            self.inject(fault, host).await;
            world.note(format_args!("fault: {fault:?} is over"));

            if !world.plan.is_storm {
                checks::await_recovery(world).await;
                world.oracle().quiet_since = Some(world.now());
            }
            if world.one_in(3) {
                self.take_snapshots();
            }
        }
    }

    async fn inject(&self, fault: Fault, host: Host) {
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
                for host in self.all() {
                    self.crash(host, fault == Fault::PowerCutOfAll);
                }
                for later in self.all() {
                    world.pause(0..world.pick(&[10, 1_500])).await;
                    self.restart((host + later) % world.plan.servers).await;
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
                let others = self.all().filter(|other| *other != host);
                let links = others.flat_map(|other| [(host, other), (other, host)]).collect();
                self.cut(links, self.endure()).await;
            }
            Fault::CutLink => {
                let other = (host + world.draw(1..world.plan.servers)) % world.plan.servers;
                self.cut(vec![(host, other)], world.pause(200..5_000)).await;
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
            Fault::EmptyDisk | Fault::CopiedDirectory | Fault::RestoredSnapshot => {
                self.replace_disk(fault, host).await
            }
            Fault::StoreOutage => {
                let is_hung = world.one_in(2);
                world.kernel().shared_disk.faults = DiskFaults { is_hung, is_failed: !is_hung, ..healthy };
                self.endure().await;
                world.kernel().shared_disk.faults = healthy;
            }
            Fault::FlippedBit => self.flip_bit(host).await,
        }
    }

    const fn all(&self) -> std::ops::Range<Host> {
        0..self.world.plan.servers
    }

    fn hardware(&self, host: Host) -> RefMut<'_, Hardware> {
        RefMut::map(self.world.kernel(), |kernel| &mut kernel.machines[host].hardware)
    }

    /// Lets a fault last. If it is a cluster's only one, it sometimes lasts until the others take writes.
    async fn endure(&self) {
        let world = self.world;
        world.pause(0..world.pick(&[100, 1_500, 3_000])).await;

        if world.plan.servers > 1 && !world.plan.is_storm && world.one_in(2) {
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
        let calls = world.draw(0..world.pick(&[1, 10, 60]));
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
        if loses_power {
            self.world.oracle().note_lost_cache();
            self.world.kernel().cut_power(host);
        } else {
            self.world.kernel().kill(host);
        }
    }

    async fn restart(&self, host: Host) {
        servers::start(self.world, host);

        if self.world.one_in(4) {
            self.await_crash_point(host).await;
            self.world.reach("fault: a crash during a start");
            self.crash(host, self.world.one_in(2));
            servers::start(self.world, host);
        }
        // A signal before the server has set its handlers would end it.
        self.world.pause(200..300).await;
    }

    async fn cut(&self, links: Vec<(Host, Host)>, meanwhile: impl Future<Output = ()>) {
        self.world.kernel().network.cut_links.extend(&links);
        meanwhile.await;
        self.world.kernel().network.cut_links.retain(|link| !links.contains(link));
    }

    async fn sicken(&self, host: Host, faults: DiskFaults) {
        self.hardware(host).disk.faults = faults;
        self.endure().await;
        self.hardware(host).disk.faults = DiskFaults::default();
    }

    async fn lose_cache_during(&self, fault: impl Future<Output = ()>) {
        self.world.oracle().note_lost_cache();
        fault.await;
        self.world.oracle().note_lost_cache();
    }

    /// Another program takes nearly all free space. A restart and a deletion must work nevertheless.
    async fn fill_disk(&self, host: Host) {
        let world = self.world;
        let doomed = TopicPlan { name: "doomed".to_owned(), ..world.plan.topics[0].clone() };
        let deletes = !world.plan.is_storm && world.one_in(2);
        if deletes {
            world.require("a new topic", LIVENESS_TIMEOUT, admin::create_topic(world, &doomed)).await;
            checks::await_recovery(world).await;
        }

        let free = world.pick(&[0, 0, 20_000, 2 << 20]);
        let capacity = self.hardware(host).disk.used() + free;
        self.hardware(host).disk.faults.capacity = Some(capacity);
        self.endure().await;

        if world.one_in(3) {
            self.crash(host, false);
            self.restart(host).await;
        }
        if deletes {
            let deleted = world.retry(async || {
                admin::delete_topic(world, &doomed).await?;
                let paths = self.hardware(host).disk.below(BROKER_DIRECTORY);
                let is_left = paths.iter().any(|(path, _)| {
                    path.contains("/doomed-") && !path.contains("/stray/") && !path.contains("/aside/")
                });
                if is_left { None } else { Some(()) }
            });
            world.require("a deletion on a full disk", FAILOVER_TIMEOUT, deleted).await;
            world.reach("a deletion on a full disk");
        }
        self.hardware(host).disk.faults = DiskFaults::default();
    }

    fn take_snapshots(&self) {
        let Kernel { machines, rng, .. } = &mut *self.world.kernel();
        let snapshots = machines.iter().map(|machine| {
            let mut disk = machine.hardware.disk.clone();
            disk.cut_power(rng);
            disk
        });
        self.snapshots.replace(snapshots.collect());
    }

    /// One server returns without its latest records, alone or after a power cut of all.
    async fn replace_disk(&self, fault: Fault, host: Host) {
        let world = self.world;
        checks::await_recovery(world).await;

        // The worst case: only one other server has all records, and it returns last. A snapshot of the
        // device passes for the original, so the manual promises nothing for it then.
        let laggard = (host + world.draw(1..world.plan.servers)) % world.plan.servers;
        let is_worst_case = fault != Fault::RestoredSnapshot && world.one_in(2);
        if is_worst_case {
            self.crash(laggard, false);
            self.require_writes().await;
        }

        let crashed = if is_worst_case || !world.one_in(3) { self.all() } else { host..host + 1 };
        for host in crashed {
            self.crash(host, true);
        }
        self.restore(fault, host);

        servers::start(world, host);
        servers::start(world, laggard);
        if is_worst_case {
            world.pause(2_000..8_000).await;
        }
        for host in self.all() {
            servers::start(world, host);
        }
        checks::await_recovery(world).await;
    }

    fn restore(&self, fault: Fault, host: Host) {
        let Kernel { machines, agenda, .. } = &mut *self.world.kernel();
        let disk = &mut machines[host].hardware.disk;
        let snapshot = &self.snapshots.borrow()[host];

        match fault {
            Fault::RestoredSnapshot => disk.restore(BROKER_DIRECTORY, snapshot, |inode| inode),
            Fault::CopiedDirectory => disk.restore(BROKER_DIRECTORY, snapshot, |_| agenda.new_id()),
            _ => *disk = Disk::formatted(),
        }
    }

    /// Corrupts a segment of a stopped server. Reading everything then makes its broker find and repair that.
    async fn flip_bit(&self, host: Host) {
        let world = self.world;
        checks::await_recovery(world).await;
        servers::stop(world, host).await;

        let mut segments = self.hardware(host).disk.below(BROKER_DIRECTORY);
        segments.retain(|(path, inode)| {
            path.ends_with(".log") && self.hardware(host).disk.inode(*inode).len() > 0
        });
        if !segments.is_empty() {
            let (path, inode) = world.pick(&segments);
            let len = self.hardware(host).disk.inode(inode).len();
            let position = world.draw(0..len);

            world.note(format_args!("a bit flips at byte {position} of {path}"));
            world.oracle().expects_corruption = true;
            self.hardware(host).disk.inode(inode).flip_bit(position);
        }

        servers::start(world, host);
        checks::await_recovery(world).await;
        checks::read_everything(world).await;
    }
}
