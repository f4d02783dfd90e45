//! One seed with one application: the operator's steps, and the records that the group must and must not get.

use std::collections::BTreeSet;
use std::process::Output;
use std::thread;
use std::time::{Duration, Instant};

use loggos_client::{Admin, Cluster, ClusterConfig, GroupId};
use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::{DEADLINE, loggos};
use loggos_inspect::{Inspector, SeenCommits};
use loggos_protocol::facts::{ClientName, Probe, Query};
use loggos_protocol::ids::Offset;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tokio::runtime::Runtime;

use super::consumers::{Application, Client, Consumers, Habit, LARGE_BATCH, Policy, Position};

const PARTITIONS: i32 = 4;
/// The records in each partition that keep slow workers and loaders busy throughout a rewind.
const BACKLOG: usize = LARGE_BATCH;
/// A JVM starts slowly on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A pause, in which records arrive.
    Pause,
    /// `reset-offsets --pause`, in which records arrive.
    Rewind,
    RewindInPause,
    SkipInPause,
    AddPartitionInPause,
}

pub struct Trial<'a> {
    bootstrap: &'a str,
    brokers: Brokers,
    runtime: Runtime,
    admin: Admin,
    consumers: &'a Consumers,
    application: Application,
    policy: Policy,
    rng: SmallRng,
    /// The name of the topic and of its group.
    name: String,
    members: Vec<String>,
    /// The end of each partition.
    ends: Vec<i64>,
    /// The records that the group has yet to get.
    owed: BTreeSet<Position>,
    /// The records that it must not get: those from before its start, and the skipped ones.
    forbidden: BTreeSet<Position>,
    /// What has happened, for the message of a failure.
    story: Vec<String>,
}

impl<'a> Trial<'a> {
    pub fn new(bootstrap: &'a str, consumers: &'a Consumers, application: Application, seed: u64) -> Self {
        let Application(client, protocol, habit) = application;
        let name = format!("{client:?}-{protocol:?}-{habit:?}-{seed}");
        let mut rng = SmallRng::seed_from_u64(seed ^ (u64::from(crc32fast::hash(name.as_bytes())) << 32));

        // With the policy latest, the rebalance for a second member would lose records by itself.
        let has_own_positions = matches!(habit, Habit::Workers | Habit::Seeks | Habit::SlowLoader);
        let is_earliest = client == Client::FranzGo || has_own_positions || rng.random_bool(0.3);
        let policy = if is_earliest { Policy::Earliest } else { Policy::Latest };
        let count = match habit {
            // Partitions can change hands in a pause only among several members.
            Habit::Workers => 2,
            // Late commits of one loader would overwrite those of another at any rebalance.
            Habit::SlowLoader => 1,
            _ if is_earliest => rng.random_range(1..=2),
            _ => 1,
        };

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let admin = runtime.block_on(async { Admin::new(Cluster::new(ClusterConfig::new(bootstrap))) });
        Self {
            bootstrap,
            brokers: Brokers::new(bootstrap),
            runtime,
            admin,
            consumers,
            application,
            policy,
            rng,
            members: (0..count).map(|number| format!("{name}-{number}")).collect(),
            name,
            ends: vec![0; PARTITIONS as usize],
            owed: BTreeSet::new(),
            forbidden: BTreeSet::new(),
            story: vec![format!("{count} members with the policy {policy:?}")],
        }
    }

    pub fn run(mut self) {
        self.begin();

        let mut steps =
            [Step::Pause, Step::Rewind, Step::RewindInPause, Step::SkipInPause, Step::AddPartitionInPause];
        steps.shuffle(&mut self.rng);
        for step in steps {
            self.story.push(format!("{step:?}"));
            self.take(step);
            self.await_owed();
            if self.habit() == Habit::Seeks {
                self.wait("the consumers' commits are stored", Self::has_committed_all);
            }
        }

        // A record in each partition shows that the group reads on, and has passed all that is forbidden.
        for partition in 0..self.ends.len() as i32 {
            self.produce(partition);
        }
        self.await_owed();
    }

    /// Starts the group. Partition 0 is busy; each other one has old records, new ones, both or none.
    fn begin(&mut self) {
        self.brokers.create(&self.name, PARTITIONS, -1, &[]);
        for partition in 0..PARTITIONS {
            if self.rng.random_bool(0.3) {
                self.produce(partition);
            }
        }
        if self.policy == Policy::Latest {
            self.forbidden = std::mem::take(&mut self.owed);
        }

        for member in &self.members {
            self.consumers.start(member, &self.name, self.application, self.policy);
        }
        self.wait("each member fetches its partitions", Self::is_fetching);

        // Without a commit in each partition, the remedy for a refused rewind would take a loader's batch.
        let is_loader = self.habit() == Habit::SlowLoader;
        for partition in 0..PARTITIONS {
            if partition == 0 || is_loader || self.rng.random_bool(0.2) {
                self.produce(partition);
            }
        }
        self.await_owed();
        if is_loader {
            self.wait("the loader has committed", Self::has_committed_all);
        }
    }

    fn take(&mut self, step: Step) {
        let commits_late = matches!(self.habit(), Habit::Workers | Habit::SlowLoader);
        if commits_late && matches!(step, Step::Rewind | Step::RewindInPause) {
            self.fill_queues();
        }

        if let Step::Rewind = step {
            let (partition, offset) = self.draw_rewind();
            let line = self.reset_line(partition, offset) + " --pause";
            // Refusals come first, so that no remedy replays a part of the records by chance.
            self.pause_with(&line.replace("--execute", "--dry-run"));
            self.expect_replay(partition, offset);
            self.pause_with(&line);

            let has_warned = self.story.last().is_some_and(|said| said.contains("no consumer has fetched"));
            self.check(
                has_warned || self.habit() != Habit::Seeks,
                "it did not warn of a consumer that seeks",
            );
            return;
        }

        self.pause_with(&format!("group pause {}", self.name));
        self.produce_somewhere();
        match step {
            Step::Pause | Step::Rewind => {}
            Step::RewindInPause => {
                let (partition, offset) = self.draw_rewind();
                self.expect_replay(partition, offset);
                self.must(&self.reset_line(partition, offset));
            }
            Step::SkipInPause => self.skip_one(),
            Step::AddPartitionInPause => self.add_partition(),
        }
        self.must(&format!("group resume {}", self.name));
    }

    /// Gives the members a backlog in each partition, and waits until it is fetched.
    fn fill_queues(&mut self) {
        for partition in 0..self.ends.len() as i32 {
            self.produce_batch(partition, BACKLOG);
        }
        self.await_owed();
    }

    /// Skips a partition's waiting records. It then stays quiet, so that old positions stay in use.
    fn skip_one(&mut self) {
        let partition = self.rng.random_range(0..PARTITIONS);
        self.produce(partition);
        self.must(&self.reset_line(partition, self.ends[partition as usize]));
        if self.habit() == Habit::Seeks {
            return;
        }

        // Only the last record has surely arrived after the members gave up their partitions.
        self.owed.retain(|position| position.0 != partition);
        let skipped = (partition, self.ends[partition as usize] - 1);

        // Several such members overwrite each other's commits at any time.
        let may_return = matches!(self.habit(), Habit::OffsetMap | Habit::Workers) && self.members.len() > 1;
        if !may_return {
            self.forbidden.insert(skipped);
        }
    }

    /// Adds a partition with a record, which the group must get whatever its policy.
    fn add_partition(&mut self) {
        let partition = self.ends.len() as i32;
        self.must(&format!("topic alter {} --partitions {}", self.name, partition + 1));
        self.ends.push(0);
        self.wait("the partition has a leader", |trial| {
            trial.brokers.try_leader(&trial.name, partition).is_some()
        });

        self.produce(partition);
    }

    fn draw_rewind(&mut self) -> Position {
        let written = Vec::from_iter((0..).zip(self.ends.clone()).filter(|(_, end)| *end > 0));
        let &(partition, end) = written.choose(&mut self.rng).expect("partition 0 has a record");
        // A reset to a record that still waits would skip those before it.
        let waiting = self.owed.iter().find(|position| position.0 == partition).map(|position| position.1);
        (partition, self.rng.random_range(0..=waiting.unwrap_or(end - 1)))
    }

    fn expect_replay(&mut self, partition: i32, from: i64) {
        if self.habit() == Habit::Seeks {
            return;
        }

        self.collect();
        for offset in from..self.ends[partition as usize] {
            self.forbidden.remove(&(partition, offset));
            self.owed.insert((partition, offset));
        }
    }

    fn reset_line(&self, partition: i32, offset: i64) -> String {
        format!("group reset-offsets {0} --topic {0}:{partition} --to-offset {offset} --execute", self.name)
    }

    /// Runs a command that pauses the group; after a refusal, the printed remedy and the command again.
    fn pause_with(&mut self, line: &str) {
        let committed = self.runtime.block_on(self.admin.group_offsets(&self.group())).expect("offsets");
        let has_commit = |partition| committed.keys().any(|id| id.partition.raw() == partition);
        let is_undecided = (0..).zip(&self.ends).any(|(partition, end)| *end > 0 && !has_commit(partition));
        let may_refuse = committed.is_empty() || is_undecided;

        let refusal = self.run_under_traffic(line);
        if refusal.status.success() {
            return;
        }

        let said = String::from_utf8_lossy(&refusal.stderr);
        self.check(may_refuse, "it failed although all partitions are committed or empty");
        let prefix = format!("for {:?}: loggos ", self.policy).to_lowercase();
        let remedy = said.lines().find_map(|line| line.trim().strip_prefix(&prefix));
        self.check(remedy.is_some(), "it printed no remedy");

        for line in [remedy.unwrap_or_default(), line] {
            let output = self.run_under_traffic(line);
            self.check(output.status.success(), "it failed");
        }
    }

    /// Runs a command, and produces records once the group is seen to be paused.
    fn run_under_traffic(&mut self, line: &str) -> Output {
        let bootstrap = self.bootstrap;
        let output = thread::scope(|scope| {
            let command = scope.spawn(|| run(bootstrap, line));
            while !command.is_finished() {
                let status = self.runtime.block_on(self.admin.group_pause(&self.group())).expect("a status");
                if status.until.is_some() {
                    self.produce_somewhere();
                    break;
                }
                thread::sleep(POLL_INTERVAL);
            }
            command.join().expect("it ran")
        });
        self.note_command(line, &output);
        output
    }

    fn must(&mut self, line: &str) {
        let output = run(self.bootstrap, line);
        self.note_command(line, &output);
        self.check(output.status.success(), "it failed");
    }

    fn note_command(&mut self, line: &str, output: &Output) {
        self.story.push(format!("loggos {line}: {}", String::from_utf8_lossy(&output.stderr).trim_end()));
    }

    fn produce_somewhere(&mut self) {
        for partition in 0..self.ends.len() as i32 {
            if self.rng.random_bool(0.5) {
                self.produce(partition);
            }
        }
    }

    fn produce(&mut self, partition: i32) {
        self.produce_batch(partition, 1);
    }

    fn produce_batch(&mut self, partition: i32, count: usize) {
        let first = self.brokers.produce(&self.name, partition, &batch_of(vec!["record"; count]));
        let end = first + count as i64;
        self.ends[partition as usize] = end;
        self.owed.extend((first..end).map(|offset| (partition, offset)));
        self.story.push(format!("produced {:?} in partition {partition}", first..end));
    }

    fn has_committed_all(&mut self) -> bool {
        let committed = self.runtime.block_on(self.admin.group_offsets(&self.group())).expect("offsets");
        committed.values().map(|offset| offset.raw()).eq(self.ends.iter().copied())
    }

    /// Whether all members have partitions, and have found their positions in them.
    fn is_fetching(&mut self) -> bool {
        self.runtime.block_on(async {
            let Ok(group) = self.admin.describe_group(&self.group()).await else { return false };
            let mut probes = Vec::new();
            for member in &group.members {
                let client = Some(ClientName::new(&member.client_id, &member.host));
                for partition in member.partitions.iter().cloned() {
                    probes.push(Probe { partition, offset: Offset::ZERO, client: client.clone() });
                }
            }

            let busy = group.members.iter().filter(|member| !member.partitions.is_empty()).count();
            if group.state != "Stable" || busy < self.members.len() || probes.len() < self.ends.len() {
                return false;
            }

            let inspector = Inspector::begin(self.admin.cluster(), DEADLINE, SeenCommits::default()).await;
            let query = Query { probes, ..Query::default() };
            let facts = inspector.expect("the broker responds").facts(group.broker, &query).await;
            facts.is_some_and(|facts| facts.probes.iter().all(|result| !result.fetchers.is_empty()))
        })
    }

    fn await_owed(&mut self) {
        self.wait("the group gets what it is owed", |trial| trial.owed.is_empty());
    }

    fn wait(&mut self, what: &str, condition: impl Fn(&mut Self) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            self.collect();
            if condition(self) {
                return;
            }
            self.check(
                Instant::now() < deadline,
                &format!("{what}: not in time; it is owed {:?}", self.owed),
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Judges what the members have reported.
    fn collect(&mut self) {
        for member in &self.members {
            let report = self.consumers.take_report(member);
            self.check(report.death.is_none(), &format!("{member} has died: {:?}", report.death));

            let unwanted = Vec::from_iter(report.records.intersection(&self.forbidden));
            self.check(unwanted.is_empty(), &format!("{member} got {unwanted:?}, which nobody asked for"));
            self.owed.retain(|position| !report.records.contains(position));
        }
    }

    #[track_caller]
    fn check(&self, holds: bool, failure: &str) {
        assert!(holds, "{}: {failure}, after:\n  {}", self.name, self.story.join("\n  "));
    }

    fn habit(&self) -> Habit {
        self.application.2
    }

    fn group(&self) -> GroupId {
        GroupId::new(self.name.as_str())
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        for member in &self.members {
            self.consumers.stop(member, self.application.0);
        }
    }
}

fn run(bootstrap: &str, line: &str) -> Output {
    loggos(&Vec::from_iter(line.split(' ').chain(["--bootstrap", bootstrap])))
}
