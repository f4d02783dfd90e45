//! The live cluster with its consumer group, and the analysis site with its mirror and its load.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use loggos_harness::cluster::create_replicated;
use loggos_harness::{Process, Server, binary, combined, eventually, loggos_ok};

use super::audit::Row;
use super::faults::Fault;

pub const PARTITIONS: i32 = 12;
/// A killed member holds up its group for its session.
const SERVER_FLAGS: [&str; 5] = [
    "--threads=1",
    "--set=group.consumer.min.session.timeout.ms=4000",
    "--set=group.consumer.session.timeout.ms=4000",
    "--set=group.consumer.min.heartbeat.interval.ms=500",
    "--set=group.consumer.heartbeat.interval.ms=500",
];

/// A throttle lasts at most 25 s. The rest is for a busy machine.
const THROTTLE_WAIT: Duration = Duration::from_secs(30);

/// A record's partition and offset.
pub type Position = (i32, i64);

/// A command that is started again when it ends, as by systemd. It may give up in an outage.
struct Service {
    process: Option<Process>,
    line: String,
    dir: PathBuf,
    /// The stdout of each run, since a kill may end one within a line.
    outputs: Vec<BufReader<File>>,
}

impl Service {
    fn new(dir: &Path, line: String) -> Self {
        Self { process: None, line, dir: dir.to_owned(), outputs: Vec::new() }
    }

    fn keep(&mut self, is_killed: bool) {
        if is_killed {
            self.process = None;
        } else if self.process.as_mut().is_none_or(|process| process.exit_status().is_some()) {
            let name = self.line.split(' ').next().expect("a command");
            let path = self.dir.join(format!("{name}-{}.out", self.outputs.len()));
            let output = File::create(&path).expect("writable");
            self.outputs.push(BufReader::new(File::open(path).expect("readable")));

            let mut command = Command::new(binary());
            command.args(self.line.split(' ')).current_dir(&self.dir).stdin(Stdio::null()).stdout(output);
            self.process = Some(Process::start_watched(&mut command));
        }
    }
}

pub struct Sites {
    consumer: Service,
    mirror: Service,
    load: Service,
    /// The command that sets the quota to this state. It needs brokers, so it runs in the background.
    quota_change: Option<(bool, Process)>,
    /// `None` after a change that has failed.
    has_quota: Option<bool>,
    /// When the last command for the quota had ended.
    quota_changed: Instant,
    servers: Vec<Server>,
    target: Server,
    lake: PathBuf,
    /// The values that the group has printed.
    consumed: BTreeMap<Position, String>,
    /// The records that the group has printed since `take_printed`, with repetitions.
    printed: Vec<Position>,
}

fn keep_server(server: &mut Server, is_killed: bool) {
    assert_eq!(server.has_ended(), None, "a server has ended by itself: {}", server.log());
    if is_killed && server.is_started() {
        server.kill();
    } else if !is_killed && !server.is_started() {
        drop(server.spawn());
    }
}

fn bootstrap_of(servers: &[Server]) -> String {
    Vec::from_iter(servers.iter().map(Server::bootstrap)).join(",")
}

impl Sites {
    pub fn start(dir: &Path) -> Self {
        let servers = combined::form(&["a", "b", "c"].map(|name| dir.join(name)), &SERVER_FLAGS);
        let target = Server::start_in(&dir.join("analysis"), &SERVER_FLAGS);
        let from = bootstrap_of(&servers);
        let to = target.bootstrap();
        create_replicated(&from, "logs", PARTITIONS);

        let consume =
            format!("consume logs --group alerts --from beginning -f %p,%o,%s\\n --bootstrap {from}");
        let mirror = format!("mirror --from {from} --to {to} --topics logs");
        let load = format!("load logs --to lake --follow --max-seconds 3 --bootstrap {to}");
        // The load needs the copy of the topic.
        loggos_ok(&["mirror", "--from", &from, "--to", &to, "--topics", "logs", "--once"]);
        Self {
            consumer: Service::new(dir, consume),
            mirror: Service::new(dir, mirror),
            load: Service::new(dir, load),
            quota_change: None,
            has_quota: Some(false),
            quota_changed: Instant::now(),
            servers,
            target,
            lake: dir.join("lake"),
            consumed: BTreeMap::new(),
            printed: Vec::new(),
        }
    }

    pub fn bootstrap(&self) -> String {
        bootstrap_of(&self.servers)
    }

    pub fn target_bootstrap(&self) -> String {
        self.target.bootstrap()
    }

    /// Kills and starts the programs, and sets the quota, as the faults say.
    pub fn follow(&mut self, faults: &[Fault]) {
        let is_outage = faults.contains(&Fault::Outage);
        for (index, server) in self.servers.iter_mut().enumerate() {
            keep_server(server, is_outage || faults.contains(&Fault::ServerKilled(index)));
        }
        keep_server(&mut self.target, faults.contains(&Fault::TargetKilled));

        self.consumer.keep(faults.contains(&Fault::ConsumerKilled));
        self.mirror.keep(faults.contains(&Fault::MirrorKilled));
        self.load.keep(faults.contains(&Fault::LoadKilled));
        self.keep_quota(faults.contains(&Fault::Quota));
    }

    fn keep_quota(&mut self, is_wanted: bool) {
        if let Some((state, process)) = &mut self.quota_change {
            let Some(status) = process.exit_status() else { return };
            self.has_quota = status.success().then_some(*state);
            self.quota_change = None;
            self.quota_changed = Instant::now();
        }

        if self.has_quota != Some(is_wanted) {
            let rate = if is_wanted { "5KB/s" } else { "none" };
            let mut command = Command::new(binary());
            command.args(["quota", "set", "--client-id", "loggos-agent", "--produce", rate]);
            command.args(["--bootstrap", &self.bootstrap()]).stdin(Stdio::null()).stdout(Stdio::null());
            self.has_quota = None;
            self.quota_change = Some((is_wanted, Process::start_watched(&mut command)));
        }
    }

    pub fn await_recovery(&mut self) {
        eventually("all servers are up, without a quota", || {
            self.follow(&[]);
            self.has_quota == Some(false) && self.servers.iter_mut().all(Server::is_up) && self.target.is_up()
        });
    }

    /// Waits until the topic can't grow any more. A broker appends a throttled request when its time is up,
    /// even if the quota and the agent have gone. The records are duplicates by then.
    pub fn await_throttled_requests(&self) {
        assert_eq!(self.has_quota, Some(false));
        std::thread::sleep(THROTTLE_WAIT.saturating_sub(self.quota_changed.elapsed()));
    }

    /// Waits until the group has printed these lines. Each new record renews the deadline, since a busy
    /// machine drains the spools slowly.
    pub fn await_consumed(&mut self, lines: &[String]) {
        let mut missing = BTreeSet::from_iter(lines.iter().cloned());
        while !missing.is_empty() {
            let before = self.consumed.len();
            let goal = format!("the group goes on towards {missing:?}");
            eventually(&goal, || {
                self.follow(&[]);
                for line in self.read_consumed() {
                    missing.remove(&line);
                }
                self.consumed.len() > before
            });
        }
    }

    /// Waits until the group has printed the records that were loaded, and asserts that it has printed no
    /// others.
    pub fn await_consumed_offsets(&mut self, rows: &[Row]) {
        eventually("the group prints each loaded record", || {
            self.consumer.keep(false);
            self.read_consumed();
            self.consumed.len() >= rows.len()
        });

        let loaded =
            BTreeMap::from_iter(rows.iter().map(|row| ((row.partition, row.offset), row.value.clone())));
        let unloaded = Vec::from_iter(self.consumed.keys().filter(|position| !loaded.contains_key(position)));
        assert!(unloaded.is_empty(), "the files lack records that were consumed: {unloaded:?}");
        assert_eq!(self.consumed.len(), rows.len(), "records that were consumed, and loaded");
        assert!(loaded == self.consumed, "the files and the group have different records");
    }

    /// Keeps the group's member running, and returns what it has printed since the last call.
    pub fn take_printed(&mut self) -> Vec<Position> {
        self.consumer.keep(false);
        self.read_consumed();
        std::mem::take(&mut self.printed)
    }

    /// Returns the values that the group has printed since the last call.
    fn read_consumed(&mut self) -> Vec<String> {
        let mut values = Vec::new();
        for output in &mut self.consumer.outputs {
            loop {
                let mut line = String::new();
                let length = output.read_line(&mut line).expect("text");
                let Some(line) = line.strip_suffix('\n') else {
                    output.seek_relative(-(length as i64)).expect("a file");
                    break;
                };

                let fields = Vec::from_iter(line.splitn(3, ','));
                let at = (fields[0].parse().expect("a partition"), fields[1].parse().expect("an offset"));
                let earlier = self.consumed.insert(at, fields[2].to_owned());
                assert!(
                    earlier.is_none_or(|earlier| earlier == fields[2]),
                    "the record at {at:?} has changed"
                );
                self.printed.push(at);
                values.push(fields[2].to_owned());
            }
        }
        values
    }

    /// Kills the mirror and the load a last time, and lets a run of each finish. Returns the directory of the
    /// files.
    pub fn finish_load(&mut self) -> PathBuf {
        self.mirror.keep(true);
        self.load.keep(true);

        let to = self.target.bootstrap();
        loggos_ok(&["mirror", "--from", &self.bootstrap(), "--to", &to, "--topics", "logs", "--once"]);
        loggos_ok(&["load", "logs", "--to", self.lake.to_str().expect("text"), "--bootstrap", &to]);
        self.lake.join("logs")
    }
}
