//! A machine with its logs and its agent. Each agent runs in its host's directory, so all follow the same
//! paths.

use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use loggos_harness::{Process, eventually, http_get, wrapped};
use rustix::process::Signal;
use serde_json::Value;

use super::Tick;
use super::archives::{EXCLUDE, write_foreign};
use super::faults::Fault;
use super::logs::{Log, Rotation, secret_name};
use crate::support::agent::Addresses;

/// A running agent has this long to read a rotated file: ten times its `spool.after-ms`.
pub const READ_TICKS: Tick = 30;
/// It has this long to save that it has seen a new file: ten times its `commit-ms`.
const CHECKPOINT_TICKS: Tick = 10;
/// The words of the agent's log for each file that is lost.
pub const LOST_FILE: &str = "a file of this log has gone";
/// Its words for each file that it finds only after the rotation, and doesn't read.
pub const SKIPPED_FILE: &str = "a rotated file of this log was skipped";
/// Its words before the number of bytes that a stop leaves behind.
const LEFT_BEHIND: &str = "the stop has left ";
/// The random bytes of an ordinary line. No codec makes the line shorter than that.
const LINE_BYTES: usize = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spool {
    /// The default size, which takes all that the host writes.
    Ample,
    /// The smallest size, with this `when-full`. The host fills it in each outage.
    Small(&'static str),
}

pub struct Host {
    /// Declared before the rest, so that it ends first.
    agent: Option<Process>,
    pub name: String,
    pub spool: Spool,
    pub logs: [Log; Rotation::ALL.len()],
    /// The ticks at which the agent was down.
    pub downtimes: Vec<Range<Tick>>,
    /// The ticks of the reloads that came while the agent may have waited for a file missing since its start.
    pub early_reloads: Vec<Tick>,
    /// The ticks at which the agent was killed, or lost its power.
    pub kills: Vec<Tick>,
    /// Whether `files_lost` of its last run agreed with its log in the end.
    pub has_counted_reports: bool,
    /// The stops after which its disk was gone: the tick, and the most lines that the agent's report covers.
    pub final_stops: Vec<(Tick, usize)>,
    index: usize,
    dir: PathBuf,
    bootstrap: String,
    config: String,
    started: Tick,
    is_stopping: bool,
    /// Whether its programs have ended for good, and those of the next machine have not begun.
    is_replaced: bool,
    /// Whether the agent had had its time for all files when it went down.
    had_caught_up: bool,
    /// The length of its log at its last start.
    earlier_log_bytes: usize,
}

/// The config's section for a pattern.
pub fn input(pattern: &str) -> String {
    let name = secret_name(pattern);
    format!("[[files]]\npaths = ['{pattern}']\n{EXCLUDE}\nmask = ['{name}=(?<secret>\\S+)']\n")
}

impl Host {
    pub fn start(root: &Path, index: usize, bootstrap: &str) -> Self {
        let name = format!("app{index}");
        let dir = root.join(&name);
        let spool = match index % 10 {
            2 => Spool::Small("block"),
            3 => Spool::Small("drop-oldest"),
            _ => Spool::Ample,
        };

        let mut host = Self {
            agent: None,
            logs: Rotation::ALL.map(|rotation| Log::create(&dir, &name, rotation)),
            name,
            spool,
            downtimes: Vec::new(),
            early_reloads: Vec::new(),
            kills: Vec::new(),
            has_counted_reports: false,
            final_stops: Vec::new(),
            index,
            dir,
            bootstrap: bootstrap.to_owned(),
            config: String::new(),
            started: 0,
            is_stopping: false,
            is_replaced: false,
            had_caught_up: false,
            earlier_log_bytes: 0,
        };
        host.configure(&[]);
        host.launch();
        host
    }

    /// Kills, stops, starts or reloads the agent, as the faults say.
    pub fn follow(&mut self, faults: &[Fault], tick: Tick) {
        let has_no_power = faults.contains(&Fault::PowerCut(self.index));
        let is_to_be_replaced = faults.contains(&Fault::MachineReplaced(self.index));
        let is_killed = has_no_power || faults.contains(&Fault::AgentKilled(self.index));
        let is_stopped = is_to_be_replaced || faults.contains(&Fault::AgentStopped(self.index));
        let has_new_config = self.configure(faults);

        if has_no_power && !self.is_stopping {
            // An agent that responds has noted on disk that it runs.
            self.status();
            self.take_down(true, tick);
            self.logs.iter_mut().for_each(Log::cut);
        } else if is_to_be_replaced && !self.is_stopping {
            self.logs.iter_mut().for_each(|log| log.write(1, LINE_BYTES));
            self.is_replaced = true;
        }

        if let Some(agent) = &mut self.agent {
            if let Some(status) = agent.exit_status() {
                assert!(self.is_stopping && status.success(), "{} ended with {status}", self.name);
                self.agent = None;
                if self.is_replaced {
                    self.replace_disk(tick);
                }
            } else if is_killed || (is_stopped && !self.is_stopping) {
                self.take_down(is_killed, tick);
            } else if has_new_config && !self.is_stopping {
                agent.signal(Signal::HUP);
                self.note_reload(tick);
            }
        }

        if self.agent.is_none() && !is_killed && !is_stopped {
            self.launch();
            self.started = tick;
            self.downtimes.last_mut().expect("it has been down").end = tick;
        }
    }

    fn note_reload(&mut self, tick: Tick) {
        let waits_since = self.started.max(self.early_reloads.last().copied().unwrap_or(0));
        if tick < waits_since + READ_TICKS {
            self.early_reloads.push(tick);
        }
    }

    fn replace_disk(&mut self, tick: Tick) {
        self.note_final_stop(tick);
        fs::remove_dir_all(self.dir.join("state")).expect("deleted");
        self.logs.iter_mut().for_each(|log| log.wipe(tick));
    }

    /// Notes what the agent, which has just ended, says that it has left behind.
    fn note_final_stop(&mut self, tick: Tick) {
        let log = self.agent_log().split_off(self.earlier_log_bytes);
        let lines = match log.split_once(LEFT_BEHIND) {
            None => 0,
            Some((_, report)) if report.contains("unread_inputs") => usize::MAX,
            Some((_, report)) => {
                let bytes: usize =
                    report.split(' ').next().and_then(|bytes| bytes.parse().ok()).expect("a size");
                bytes.div_ceil(LINE_BYTES)
            }
        };
        self.final_stops.push((tick, lines));
    }

    fn take_down(&mut self, is_killed: bool, tick: Tick) {
        if !self.is_stopping {
            let newest =
                self.logs.iter().filter_map(|log| log.generations.last()).map(|file| file.created).max();
            self.had_caught_up =
                tick >= self.started + READ_TICKS && tick >= newest.unwrap_or(0) + CHECKPOINT_TICKS;
            self.downtimes.push(tick..Tick::MAX);
        }

        self.is_stopping = true;
        if is_killed {
            self.kills.push(tick);
            self.agent = None;
        } else if let Some(agent) = &self.agent {
            agent.signal(Signal::TERM);
        }
    }

    /// Writes, rotates and deletes for one tick.
    ///
    /// A file is deleted only once the agent has had its time for it, so that the audit needs no exemption
    /// for a slow machine. While the agent is down, that is the time to know which files it will miss. An
    /// early reload can use that time up, which the audit allows for.
    pub fn write(&mut self, faults: &[Fault], tick: Tick) {
        if faults.contains(&Fault::ForeignArchives(self.index)) {
            write_foreign(&self.dir, tick);
        }
        if self.is_replaced || faults.contains(&Fault::PowerCut(self.index)) {
            return;
        }

        let settled_by = if self.is_stopping {
            self.had_caught_up.then_some(tick)
        } else {
            tick.checked_sub(READ_TICKS).filter(|earlier| *earlier >= self.started)
        };
        let is_doomed = faults.contains(&Fault::AgentDoomed(self.index));
        let fills_spool = self.spool != Spool::Ample && faults.contains(&Fault::Outage);

        for log in &mut self.logs {
            if !is_doomed {
                log.rotate_if_due(tick);
            }
            if let Some(settled_by) = settled_by {
                log.delete_old(settled_by, tick);
            }
            log.write(3, if fills_spool { 2_700 } else { LINE_BYTES });
        }
    }

    /// Waits for a response of the agent, if it runs.
    pub fn poll(&self) {
        if !self.is_stopping {
            self.status();
        }
    }

    /// Waits until the agent runs and is acknowledged again.
    pub fn await_brokers(&mut self, tick: Tick) {
        eventually("the agent ships again", || {
            self.follow(&[], tick);
            !self.is_stopping && self.status()["brokers_away"] == 0
        });
    }

    pub fn write_last_lines(&mut self, tick: Tick) -> Vec<String> {
        self.logs.iter_mut().for_each(|log| log.settle_all(tick));
        self.logs.iter_mut().for_each(|log| log.write(1, 0));
        self.logs.iter().filter_map(|log| log.lines.last().cloned()).collect()
    }

    /// Stops the agent for good once no record is in flight, right after a last line in each log.
    pub fn finish(&mut self, tick: Tick) {
        eventually("no file is failing", || self.status()["files_failing"] == 0);
        eventually("no record is in flight", || self.status()["in_flight_records"] == 0);

        let log = self.agent_log().split_off(self.earlier_log_bytes);
        let reported = log.matches(LOST_FILE).count() + log.matches(SKIPPED_FILE).count();
        self.has_counted_reports = self.status()["files_lost"] == reported;

        self.logs.iter_mut().for_each(|log| log.write(1, LINE_BYTES));
        assert!(self.agent.take().expect("a running agent").stop().success());
        self.note_final_stop(tick);
    }

    /// The spans of ticks in which the agent ran.
    pub fn uptimes(&self, end: Tick) -> impl Iterator<Item = Range<Tick>> {
        let starts = [0].into_iter().chain(self.downtimes.iter().map(|down| down.end));
        let ends = self.downtimes.iter().map(|down| down.start).chain([end]);
        starts.zip(ends).map(|(start, end)| start..end)
    }

    /// The log of all its runs.
    pub fn agent_log(&self) -> String {
        fs::read_to_string(self.dir.join("agent.err")).unwrap_or_default()
    }

    /// Writes the config for these faults. Returns whether it has changed.
    fn configure(&mut self, faults: &[Fault]) -> bool {
        // One pattern is for a program that runs on other machines.
        let mut inputs = ["log/*.log", "containers/elsewhere-*.log", "containers/*.log"];
        let mut compression = "gzip";
        if faults.contains(&Fault::Reconfigured(self.index)) {
            inputs.reverse();
            compression = "zstd";
        }
        let rate_limit = if faults.contains(&Fault::RateLimited(self.index)) { 5 } else { 0 };

        // The waits and the window are small, like the logs and the time between their rotations.
        let mut config = format!(
            "bootstrap = '{}'\nhost = '{}'\nstate-dir = 'state'\nhttp-listen = '127.0.0.1:0'\n\
             compression = '{compression}'\nrate-limit = {rate_limit}\n\
             poll-ms = 100\ncommit-ms = 100\nwindow-bytes = 65536\n[spool]\nafter-ms = 300\n",
            self.bootstrap, self.name
        );
        if let Spool::Small(when_full) = self.spool {
            config += &format!("max-bytes = 1048576\nwhen-full = '{when_full}'\n");
        }
        for pattern in inputs {
            config += &input(pattern);
        }

        if config == self.config {
            return false;
        }
        fs::write(self.dir.join("agent.new"), &config).expect("writable");
        fs::rename(self.dir.join("agent.new"), self.dir.join("agent.toml")).expect("renamed");
        self.config = config;
        true
    }

    fn launch(&mut self) {
        let addresses = self.dir.join("state/addresses.json");
        let _ = fs::remove_file(&addresses);
        self.earlier_log_bytes = self.agent_log().len();
        let path = self.dir.join("agent.err");
        let log = File::options().create(true).append(true).open(&path).expect("writable");

        // Without these capabilities, a file's mode keeps out root too.
        let unprivileged = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"].map(String::from);
        let mut command = wrapped(if rustix::process::geteuid().is_root() { &unprivileged } else { &[] });
        command
            .args(["agent", "--config", "agent.toml"])
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stderr(log);
        self.agent = Some(Process::start(&mut command).watching(File::open(path).expect("readable")));
        self.is_stopping = false;
        self.is_replaced = false;
        eventually("the agent is up", || addresses.exists());
    }

    fn status(&self) -> Value {
        let addresses = fs::read(self.dir.join("state/addresses.json")).expect("written at the start");
        let Addresses { http, .. } = serde_json::from_slice(&addresses).expect("JSON");
        serde_json::from_str(&http_get(http, "/status").1).expect("JSON")
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{} was down at {:?}, and logged:\n{}", self.name, self.downtimes, self.agent_log());
        }
    }
}
