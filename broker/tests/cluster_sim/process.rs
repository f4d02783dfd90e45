//! A broker's process: the calls that its tasks make into the production code, without their sockets and
//! timers.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use loggos_broker::config::BrokerConfig;
use loggos_broker::controller::states::{self, ElectionWrite};
use loggos_broker::controller::{election, reassignment, unclean};
use loggos_broker::lifecycle::completeness::{DirectoryContents, ReplicaInventory};
use loggos_broker::lifecycle::deferred_logs::recover_contested;
use loggos_broker::lifecycle::replaced_directory::{ReplicaWithdrawal, running_state};
use loggos_broker::log::{
    CleanerResources, JournalMode, LogDir, LogDirOptions, PrefetchedBatches, ScrubResult,
};
use loggos_broker::metadata::{BrokerLink, ClusterView, LinkFailure, LinkReport};
use loggos_broker::partition::follower_monitor::FollowerMonitor;
use loggos_broker::partition::{Partition, ReplicaManager, isr};
use loggos_clock::Agreement;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, Offset, PartitionId};
use loggos_registry::lease::Moment;
use loggos_registry::{Fate, NewState, clock};
use rand::RngExt;

use crate::disk_health::Watchdog;
use crate::faults::DiskFault;
use crate::registry::{SESSION_MS, TOPIC_ID, Write, topic};
use crate::replication::{FetchSession, Fetcher};
use crate::tier::Tasks;
use crate::world::{Address, BrokerEvent, Event, PARTITIONS, World};

pub const DATA: &str = "/data";
/// How long the probes take to find that a broker's links are bad.
const PROBE_MS: i64 = 400;

pub struct Process {
    pub address: Address,
    pub table: Arc<ReplicaManager>,
    pub session: u64,
    /// Its newest view, once it has registered.
    pub view: Option<Arc<ClusterView>>,
    pub paused_until: i64,
    /// Its connections to leaders, by their broker epochs.
    pub fetchers: BTreeMap<(BrokerId, BrokerEpoch), Fetcher>,
    /// Its followers' connections.
    pub fetch_sessions: BTreeMap<u64, FetchSession>,
    /// The direct reads that wait for a fetch at an offset.
    pub direct_reads: BTreeMap<PartitionId, (Offset, PrefetchedBatches)>,
    pub watchdog: Watchdog,
    surveyor: FollowerMonitor,
    pub agreement: Agreement,
    pub tier: Tasks,
    /// For how many ticks it has kept the log of a deleted topic.
    pub deletion_ticks: u32,
    /// Whether a transient topic was written since the last flush.
    pub has_transient_appends: bool,
    /// Whether it has a registration in `session`.
    is_registered: bool,
    /// The version of its incarnations node after it has fenced its earlier incarnations, and after it has
    /// left the ISRs.
    fenced: Option<i32>,
    withdrawn: Option<i32>,
    /// What it has to leave before its first registration.
    /// What its start has found, until it has registered.
    holding: DirectoryContents,
    is_flush_scheduled: bool,
}

impl Process {
    pub fn partition(&self, id: PartitionId) -> Option<Arc<Partition>> {
        self.table.get_by_id(TOPIC_ID, id)
    }

    pub fn partitions(&self) -> Vec<Arc<Partition>> {
        PARTITIONS.into_iter().filter_map(|id| self.partition(id)).collect()
    }
}

impl World {
    pub fn process(&mut self, broker: BrokerId) -> &mut Process {
        self.running.get_mut(&broker).expect("the broker runs")
    }

    /// Recovers the logs, unless the broker runs already.
    pub fn start(&mut self, broker: BrokerId) {
        if self.running.contains_key(&broker) {
            return;
        }
        let options = LogDirOptions {
            journal: if self.plan.one_in(10) { JournalMode::None } else { JournalMode::Journal },
            journal_bytes: self.plan.vary(&[512, 128, 256, 1024]) << 10,
            bypass_bytes: self.rng.random_bool(0.3).then_some(self.plan.vary(&[200, 0, 1_000])),
            open_files: self.rng.random_range(2..40),
            defer_from: self.plan.vary(&[0, usize::MAX]),
            inline: true,
            ..LogDirOptions::default()
        };
        let address = Address { broker, incarnation: self.next_serial() };
        let directory = self.directories.get_mut(&broker).unwrap();
        let opened = LogDir::open(Arc::new(directory.disk.clone()), Path::new(DATA), options, clock::now);
        let dir =
            match opened.and_then(|dir| recover_contested(&dir, &self.registry.view, broker).map(|()| dir)) {
                Ok(dir) => dir,
                Err(error) => {
                    self.trace(format_args!("broker {broker} does not start: {error}"));
                    return self.start_failed(broker, &error);
                }
            };
        directory.begin_incarnation(address.incarnation);
        let holding = DirectoryContents::recovered(directory.incarnations.clone(), &dir);
        self.trace(format_args!("broker {broker} starts with {:?}", dir.logs()));
        dir.step_journal();
        let tier = Tasks::new(&self.tier, &dir);
        // A queue with order by key waits out its locks, so they must be short.
        let short_locks = ("group.share.min.record.lock.duration.ms".to_owned(), "1".to_owned());
        let configs = BrokerConfig::from_startup([short_locks].into()).unwrap();
        let table = Arc::new(ReplicaManager::new(broker, Arc::new(dir), configs, BrokerEpoch::new(-1)));
        let process = Process {
            address,
            holding,
            tier,
            surveyor: FollowerMonitor::new(&table),
            table,
            session: 0,
            view: None,
            paused_until: 0,
            fetchers: BTreeMap::new(),
            fetch_sessions: BTreeMap::new(),
            direct_reads: BTreeMap::new(),
            watchdog: Watchdog::new(),
            agreement: Agreement::default(),
            deletion_ticks: 0,
            has_transient_appends: false,
            is_registered: false,
            fenced: None,
            withdrawn: None,
            is_flush_scheduled: false,
        };
        self.running.insert(broker, process);
        self.after(1, Event::Broker(address, BrokerEvent::Tick));
    }

    pub fn at_broker(&mut self, broker: BrokerId, event: BrokerEvent) {
        match event {
            BrokerEvent::Tick => self.tick(broker),
            BrokerEvent::Flush => self.flush(broker),
            // Before it has registered a broker has no roles.
            BrokerEvent::View(view) if self.process(broker).view.is_some() => self.apply(broker, view),
            BrokerEvent::View(_) => {}
            BrokerEvent::Probed { session, .. } if session != self.process(broker).session => {}
            BrokerEvent::Probed { sent, is_live, .. } => self.probed(broker, sent, is_live),
            BrokerEvent::Written(write, fate) => match (*write, fate) {
                (Write::State(due, Some(_)), Fate::Written) => self.process(broker).table.learn(&[due.state]),
                (Write::State(_, Some(state)), Fate::Unfit) => {
                    self.request(
                        broker,
                        Some(Write::State(ElectionWrite { state, checks: Vec::new() }, None)),
                    );
                }
                _ => {}
            },
            BrokerEvent::Head(request, stored) => self.take_head(broker, &request, *stored),
            BrokerEvent::Fetch { from, connection, request } => {
                self.take_fetch(broker, (from, connection), *request)
            }
            BrokerEvent::FetchTimeout { connection, turn } => self.serve(broker, connection, Some(turn)),
            BrokerEvent::Fetched { connection, turn, response } => {
                self.take_response(broker, (connection, turn), *response)
            }
        }
        self.run_due_work(broker);
    }

    /// Does what the broker's last step has made due.
    pub fn run_due_work(&mut self, broker: BrokerId) {
        let Some(process) = self.running.get_mut(&broker) else { return };
        let (address, partitions) = (process.address, process.partitions());
        let is_unflushed = process.has_transient_appends
            || partitions.iter().any(|partition| partition.log().flushed_end() < partition.log().log_end());
        if is_unflushed && !std::mem::replace(&mut process.is_flush_scheduled, true) {
            let is_slow =
                self.faults.disk_faults.get(&broker).is_some_and(|disk_fault| *disk_fault != DiskFault::Full);
            let delay = self.rng.random_range(if is_slow { 40..120 } else { 1..8 });
            self.after(delay, Event::Broker(address, BrokerEvent::Flush));
        }
        for partition in partitions {
            self.histories
                .get_mut(&partition.id())
                .unwrap()
                .note_flushed(broker, partition.log().flushed_end());
        }
        self.collect_acknowledgements(broker);
    }

    pub fn is_hung(&self, broker: BrokerId) -> bool {
        self.faults.disk_faults.get(&broker) == Some(&DiskFault::Hung)
    }

    fn flush(&mut self, broker: BrokerId) {
        self.process(broker).is_flush_scheduled = false;
        if !self.is_hung(broker) {
            self.process(broker).has_transient_appends = false;
            let dir = self.process(broker).table.dir();
            dir.step_sync();
            dir.step_journal();
            self.fetch(broker);
        }
    }

    fn tick(&mut self, broker: BrokerId) {
        let (address, delay) = (self.process(broker).address, self.rng.random_range(20..50));
        self.after(delay, Event::Broker(address, BrokerEvent::Tick));
        if !self.process(broker).is_registered {
            self.register(broker);
        }
        let Some(view) = self.process(broker).view.clone() else { return };
        let table = &self.process(broker).table;
        if let Some(&next) = table.dir().deferred().first() {
            // After an error, the next tick tries again.
            let _ = table.dir().recover(&[next]).and_then(|()| table.add_recovered(table.dir(), &[next]));
        }
        self.request(broker, None);
        self.watch_disk(broker, &view);
        self.survey_clocks(broker, &view);
        self.fetch(broker);
        self.change_isr(broker, &view);
        // Every broker acts as a controller here, each with a view of its own age.
        if self.rng.random_bool(0.5) {
            self.control(broker, &view);
        }
        if view.version < self.registry.view.version {
            self.send_view(broker);
        } else if self.process(broker).table.applied().borrow().lt(&view.version) {
            self.apply(broker, view);
        }
        if !self.is_hung(broker) {
            self.maintain(broker);
        }
        if self.tier.is_used {
            self.run_tier_tasks(broker);
        }
    }

    fn probed(&mut self, broker: BrokerId, sent: i64, is_live: bool) {
        let process = self.process(broker);
        if !is_live {
            process.table.lease().end();
            process.is_registered = false;
        } else if process.is_registered {
            let timeout = Duration::from_millis(SESSION_MS.unsigned_abs());
            process.table.fencing().renew_lease(Moment::new(sent), timeout);
        }
    }

    fn apply(&mut self, broker: BrokerId, view: Arc<ClusterView>) {
        let process = self.process(broker);
        if process.view.as_ref().is_none_or(|known| known.version <= view.version) {
            let applied = process.table.apply(&view);
            process.view = Some(view);
            if let Err(error) = applied {
                self.trace(format_args!("broker {broker} can't apply a view: {error}"));
            }
            self.fetch(broker);
        }
    }

    /// Makes the next write of a broker's registration.
    fn register(&mut self, broker: BrokerId) {
        if !self.reaches_coordinator(broker) {
            return;
        }
        let process = self.running.get_mut(&broker).unwrap();
        if !self.registry.touch(process.session, self.now) {
            process.session = self.registry.connect(self.now);
        }
        if self.registry.owner(broker).is_some() {
            return;
        }

        let mut inventory =
            ReplicaInventory { holdings: vec![process.holding.clone()], ..ReplicaInventory::default() };
        if !self.write_withdrawal(broker, &inventory) {
            return;
        }

        let continues = self.continued_epoch(broker, &inventory);
        let process = self.running.get_mut(&broker).unwrap();
        let epoch =
            self.registry.register(broker, process.session, inventory.whole_incarnations(), continues);
        inventory.settle();
        (process.is_registered, process.holding) = (true, inventory.holdings.remove(0));
        let _ = process.table.dir().clear_suspicion();
        process.table.set_epoch(epoch);
        let view = process.view.clone().unwrap_or_else(|| Arc::clone(&self.registry.view));
        self.apply(broker, view);
    }

    /// The broker epoch that a registration continues, if its directory has a clean stop.
    fn continued_epoch(&mut self, broker: BrokerId, inventory: &ReplicaInventory) -> Option<BrokerEpoch> {
        let (stop, stopped) = self.directories.get_mut(&broker).unwrap().clean_stop.take()?;

        // For the oracle, this process and the one that has stopped cleanly are one leader.
        let started = self.process(broker).address.incarnation;
        let acknowledgers =
            self.histories.values_mut().flat_map(|history| history.acknowledgers.values_mut());
        for acknowledger in acknowledgers.filter(|acknowledger| **acknowledger == stopped) {
            *acknowledger = started;
        }

        let (_, incarnation) = self.registry.last_incarnation(broker);
        if ReplicaWithdrawal::due(broker, &incarnation, inventory).is_some() {
            return None;
        }

        let epoch = stop.continued_epoch(*self.registry.last_registrations.get(&broker)?)?;
        self.count("leader epochs kept");
        Some(epoch)
    }

    /// Makes the next write of a broker's withdrawal; true once there is none.
    fn write_withdrawal(&mut self, broker: BrokerId, inventory: &ReplicaInventory) -> bool {
        let (version, incarnation) = self.registry.last_incarnation(broker);
        let process = self.running.get_mut(&broker).unwrap();
        let Some(withdrawal) = ReplicaWithdrawal::due(broker, &incarnation, inventory) else {
            return true;
        };
        if process.withdrawn == Some(version) {
            return true;
        }

        if process.fenced == Some(version) {
            process.withdrawn = Some(version);
            let view = Arc::clone(&self.registry.view);
            let is_alive = |other: BrokerId| view.brokers.contains_key(&other);
            self.registry.rewrite(|id, state| withdrawal.next_state((TOPIC_ID, id), state, &is_alive));
        } else {
            process.fenced = Some(self.registry.fence_incarnations(broker));
        }
        false
    }

    fn change_isr(&mut self, broker: BrokerId, view: &ClusterView) {
        let timeouts = self.plan.timeouts();
        let process = self.process(broker);
        let verdicts = process.surveyor.survey(&process.table, view, timeouts).now_or_never().unwrap();
        if verdicts.are_all_silent {
            self.count("all followers silent");
        } else if !verdicts.silent.is_empty() {
            self.count("one follower silent");
        }

        for partition in self.process(broker).partitions() {
            if let Some(isr::IsrWrite { state, unchanged, checks, .. }) =
                isr::due(view, &partition, timeouts.lag_ms, &verdicts)
            {
                self.request(broker, Some(Write::State(ElectionWrite { state, checks }, Some(unchanged))));
            }
        }
    }

    /// Adds what the probes find, as far as it replaces a leader: a broker that no other reaches is
    /// demoted.
    fn judge_links(&self, view: &mut ClusterView) {
        let others = |broker: BrokerId| self.brokers().into_iter().filter(move |other| *other != broker);
        let is_unreachable = |broker: &BrokerId| {
            others(*broker).all(|other| self.faults.broken_links.contains(&(other, *broker)))
        };
        let Some(unreachable) = self.brokers().into_iter().find(is_unreachable) else { return };
        if self.now - self.faults.changed_at < PROBE_MS {
            return;
        }

        // An election looks only at who reports whom.
        let epoch = BrokerEpoch::new(0);
        let failure = LinkFailure { peer_epoch: epoch, since: clock::now(), passes_small_requests: true };
        for reporter in others(unreachable) {
            let report = LinkReport {
                broker_epoch: epoch,
                unreachable: [(unreachable, failure)].into(),
                running_despite: BTreeMap::new(),
            };
            view.links.reports.insert(reporter, report);
            view.links.verdict.links.insert(BrokerLink::between(reporter, unreachable));
            view.links.verdict.demoted.insert(unreachable);
        }
    }

    fn control(&mut self, broker: BrokerId, view: &ClusterView) {
        let mut judged = view.clone();
        self.judge_links(&mut judged);
        let mut elections = states::due_elections(&judged, topic(view), 0);

        // Only a planted bug allows these, so no log ends are requested.
        for contest in unclean::due(view, topic(view), &BrokerConfig::default()) {
            elections.extend(contest.elect(contest.winner(|_| None), 0));
        }

        for due in elections {
            self.request(broker, Some(Write::State(due, None)));
        }
        for (id, step) in states::due_completions(view, topic(view)) {
            self.request(broker, Some(reassignment_write(view, id, step)));
        }
    }

    /// Checkpoints, compaction, scrubbing and repair, each now and then.
    fn maintain(&mut self, broker: BrokerId) {
        let table = Arc::clone(&self.process(broker).table);
        let partitions = self.process(broker).partitions();
        table.retry(table.dir());
        if self.plan.has_transient_topics {
            self.tend_transient_logs(broker);
        }
        if self.wrong_clock.is_some() && !self.is_healing && self.rng.random_bool(0.1) {
            self.check_retention(broker);
        }
        if table.dir().failure().is_none() && (self.rng.random_bool(0.04) || table.dir().journal_used() > 0.5)
        {
            let _ = table.dir().checkpoint();
            if self.rng.random_bool(0.2) {
                let _ = table.dir().erase_journal();
            }
        }
        for partition in partitions {
            if self.is_compacted && self.rng.random_bool(0.06) {
                self.compact(&table, &partition);
            }
            if partition.remote.partly_deleted_segment().is_some() && self.rng.random_bool(0.05) {
                let _ = partition.log().cleaner().erase_deleted(&mut |_| {});
            }
            if self.faults.corrupted == Some(broker) && self.rng.random_bool(0.05) {
                scrub(&partition);
            }
            self.repair(broker, &partition);
        }
    }

    fn compact(&mut self, table: &ReplicaManager, partition: &Partition) {
        if partition.cleaner.prepare(None).is_none() || table.dir().checkpoint().is_err() {
            return;
        }
        let size = partition.log().size();
        let offset_map_bytes = if self.rng.random_bool(0.3) { 200 } else { 4096 };
        partition.cleaner.clean(CleanerResources {
            offset_map_bytes,
            hash_secret: [7; 16],
            throttle: &mut |_| {},
        });
        if partition.log().size() < size {
            self.count("compacted");
        }
    }

    /// Delivers the write and the fetches of a replica's repair, if one is due.
    fn repair(&mut self, broker: BrokerId, partition: &Arc<Partition>) {
        let (id, log, table) = (partition.id(), partition.log(), Arc::clone(&self.process(broker).table));
        if !table.awaiting_repair(table.dir()).iter().any(|due| Arc::ptr_eq(due, partition)) {
            return;
        }
        let _ = log.repairer().survey();
        let view = Arc::clone(&self.registry.view);
        if partition.must_leave()
            && let Some(state) =
                running_state(&self.registry.states[&id], broker, &|other| view.brokers.contains_key(&other))
        {
            let (name, version) =
                (topic(&view).name.clone(), self.registry.partition(id).state_version.unwrap());
            let state = NewState { topic: name, topic_id: TOPIC_ID, partition: id, state, version };
            self.request(broker, Some(Write::State(ElectionWrite { state, checks: Vec::new() }, None)));
        }
        let holes = log.integrity().holes();
        let repaired = partition
            .repair(broker, table.dir(), &mut |source, offset| self.supply((broker, source), id, offset));
        self.trace(format_args!("broker {broker} repairs {log:?}, holes {holes:?}: {repaired:?}"));
        if repaired.is_ok_and(|has_changed| has_changed) {
            self.count("repaired");
        }
        table.notify_all();
    }

    /// The write with which a broker that stops leaves a partition's ISR.
    pub fn departure(&self, broker: BrokerId, id: PartitionId) -> Option<Write> {
        let view = self.running[&broker].view.as_ref()?;
        states::departure(view, topic(view), id, broker).map(|elected| election_write(view, id, elected))
    }
}

fn scrub(partition: &Partition) {
    let mut from = partition.log().log_start();
    loop {
        match partition.log().repairer().scrub(from, 1 << 20) {
            Ok(ScrubResult::Intact { next, .. }) if next > from => from = next,
            _ => return,
        }
    }
}

pub fn election_write(view: &ClusterView, id: PartitionId, elected: election::LeaderAndIsr) -> Write {
    let state = states::new_state(view, topic(view), id, elected, 0).unwrap();
    Write::State(ElectionWrite { state, checks: Vec::new() }, None)
}

pub fn reassignment_write(
    view: &ClusterView,
    id: PartitionId,
    step: reassignment::ReassignmentStep,
) -> Write {
    let state = step.state.and_then(|elected| states::new_state(view, topic(view), id, elected, 0));
    Write::Reassign { id, assignment: step.assignment, version: topic(view).version, state }
}
