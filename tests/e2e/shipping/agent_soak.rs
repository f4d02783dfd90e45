//! A soak test of `loggos agent`: logrotate in each mode and the kubelet's rotation under steady writers,
//! while the agent is killed and stopped and the clock jumps. Every line must arrive, in order, under its own
//! path; a line may come twice only if the run that sent it was killed. `LOGGOS_AGENT_SOAK_SECONDS` sets the
//! duration.
//!
//! The machine's clock is never set: libfaketime shifts the agent's, and the writers shift the times of their
//! files.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use loggos_harness::{STEADY, Server, binary, have, loggos_ok};
use rand::RngExt;
use rand::rngs::SmallRng;
use tempfile::TempDir;

use crate::support::agent::Agent;
use crate::support::faketime;
use crate::support::random::seeded;
use crate::support::scratch::consume_as_json;

const TICK: Duration = Duration::from_millis(100);
/// Rotated files that are kept of each log: far more than can be made while the agent is down.
const KEPT: usize = 20;
/// Each log's directory and its directives for logrotate. Patterns match the rotated files of the `wide` ones
/// too.
const MODES: [(&str, &str); 14] = [
    ("create", "create"),
    ("nocreate", "nocreate"),
    ("compress", "create\ncompress"),
    ("delaycompress", "create\ncompress\ndelaycompress"),
    ("dateext", "create\ndateext\ndateformat -%Y%m%d-%s\nextension .log"),
    ("addextension", "create\naddextension .txt"),
    ("olddir", "create\nolddir old\ncompress\ndelaycompress"),
    ("renamecopy", "create\nrenamecopy"),
    ("copytruncate", "copytruncate"),
    ("copytruncate-compress", "copytruncate\ncompress"),
    ("hole", "copytruncate"),
    ("wide-create", "create\ncompress\ndelaycompress"),
    ("wide-copytruncate", "copytruncate"),
    ("kubelet", ""),
];

/// A program that writes numbered lines, and the rotation of its log.
struct Log {
    mode: &'static str,
    directives: &'static str,
    path: PathBuf,
    file: File,
    written: u64,
    rotations: u64,
    rotator: Option<Child>,
    next_rotation: Instant,
    random: SmallRng,
}

fn line(mode: &str, number: u64) -> String {
    format!("{mode} {number} {}", "x".repeat((number % 97) as usize))
}

fn some_seconds(random: &mut SmallRng, range: std::ops::Range<f64>) -> Instant {
    Instant::now() + Duration::from_secs_f64(random.random_range(range))
}

fn open(path: &Path, appends: bool) -> File {
    File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .append(appends)
        .mode(0o644)
        .open(path)
        .expect("a writable file")
}

impl Log {
    fn new(root: &Path, (mode, directives): (&'static str, &'static str)) -> Self {
        let dir = root.join(mode);
        fs::create_dir_all(dir.join("old")).expect("a writable directory");
        let path = dir.join(if mode == "kubelet" { "old/0.log" } else { "app.log" });
        if mode == "kubelet" {
            std::os::unix::fs::symlink(&path, dir.join("app.log")).expect("a link");
        }
        writeln!(open(&dir.join("conf"), true), "{} {{\nrotate {KEPT}\n{directives}\n}}", path.display())
            .expect("written");
        let file = open(&path, mode != "hole");
        Self {
            mode,
            directives,
            path,
            file,
            written: 0,
            rotations: 0,
            rotator: None,
            next_rotation: Instant::now(),
            random: seeded(mode),
        }
    }

    fn tick(&mut self, behind: Duration) {
        if let Some(status) = self.rotator.as_mut().and_then(|child| child.try_wait().expect("our child")) {
            assert!(status.success(), "the rotation of {} failed", self.mode);
            (self.rotator, self.next_rotation) = (None, some_seconds(&mut self.random, 1.5..15.0));
        }
        // In these modes logrotate itself loses what is written while it runs.
        let is_lossy = self.directives.contains("copy") || self.mode == "compress";
        if !is_lossy {
            self.write(behind);
        }
        if self.rotator.is_some() {
            return;
        }
        if fs::metadata(&self.path).map(|file| file.ino()).ok()
            != self.file.metadata().map(|file| file.ino()).ok()
        {
            self.file = open(&self.path, true);
        }
        self.write(behind);
        if Instant::now() >= self.next_rotation {
            self.rotate();
        }
    }

    fn write(&mut self, behind: Duration) {
        for _ in 0..self.random.random_range(0..4) {
            let line = line(self.mode, self.written) + "\n";
            let (front, back) = line.split_at(line.len() / 2);
            let time = "2025-06-01T10:00:00Z stdout";
            let parts = match self.mode {
                "kubelet" => [format!("{time} P {front}\n"), format!("{time} F {back}")],
                _ => [front.to_owned(), back.to_owned()],
            };
            parts.iter().for_each(|part| self.file.write_all(part.as_bytes()).expect("written"));
            self.file.set_modified(SystemTime::now() - behind).expect("our file");
            self.written += 1;
        }
    }

    fn rotate(&mut self) {
        let script = match self.mode {
            "kubelet" => format!(
                "ls -r | grep gz$ | tail -n +{KEPT} | xargs rm -f
                 for f in $(ls | grep '[0-9]$'); do gzip <$f >$f.tmp; mv $f.tmp $f.gz; rm $f; done
                 mv 0.log 0.log.$(date -u +%Y%m%d-%H%M%S)"
            ),
            _ => "exec logrotate -f -s state conf".to_owned(),
        };
        let child =
            Command::new("sh").args(["-ec", &script]).current_dir(self.path.with_file_name("")).spawn();
        (self.rotator, self.rotations) = (Some(child.expect("sh starts")), self.rotations + 1);
    }
}

/// Checks the topic against what was written. Returns how many lines came twice.
fn check(bootstrap: &str, logs: &[Log], was_killed: &[bool]) -> u64 {
    #[derive(serde::Deserialize)]
    struct Record {
        value: String,
        headers: Vec<(String, String)>,
    }
    let options = consume_as_json(bootstrap, "logs");
    let mut consumer =
        Command::new(binary()).args(options).stdout(Stdio::piped()).spawn().expect("it starts");
    // For each line of each log, the run that has sent it last.
    let (mut senders, mut twice) = (BTreeMap::<String, Vec<usize>>::new(), 0);
    for json in BufReader::new(consumer.stdout.take().expect("piped")).lines() {
        let Record { value, headers } = serde_json::from_str(&json.expect("text")).expect("a record of text");
        let headers = BTreeMap::from_iter(headers);
        let (mode, run): (_, usize) = (
            headers["path"].rsplit('/').nth(1).expect("a directory"),
            headers["host"].parse().expect("a run"),
        );
        let number: usize = value.split(' ').nth(1).and_then(|number| number.parse().ok()).unwrap_or(0);
        assert!(
            value == line(mode, number as u64) && headers["path"].ends_with("/app.log"),
            "{value:?} {headers:?}"
        );
        let sent = senders.entry(mode.to_owned()).or_default();
        if let Some(before) = sent.get_mut(number) {
            // A record from the spool bears the run that read it, and the next run has sent it.
            let has_cause = if *before == run {
                !was_killed[run] && was_killed[run + 1]
            } else {
                was_killed[run.min(*before)]
            };
            assert!(has_cause, "{value:?} came in run {before} and in run {run}");
            (*before, twice) = (run, twice + 1);
        } else {
            assert_eq!(number, sent.len(), "lines of {mode} are missing or out of order in run {run}");
            sent.push(run);
        }
    }
    assert!(consumer.wait().expect("it ends").success());
    logs.iter()
        .for_each(|log| assert_eq!(senders[log.mode].len() as u64, log.written, "lines of {}", log.mode));
    twice
}

#[test]
#[ignore = "a soak test, run by `make chaos`"]
fn every_line_survives_rotations_kills_and_clock_jumps() {
    assert!(have("logrotate") && have("faketime"), "`make setup` installs logrotate and faketime");
    let seconds = loggos_seeds::number("LOGGOS_AGENT_SOAK_SECONDS").unwrap_or(60);
    let (dir, server) = (TempDir::with_prefix("loggos-soak-").unwrap(), Server::start(&STEADY));
    let (root, bootstrap) = (dir.path().display(), server.bootstrap());
    loggos_ok(&["topic", "create", "logs", "--partitions", "1", "--bootstrap", &bootstrap]);
    let mut logs = MODES.map(|mode| Log::new(dir.path(), mode));
    let set_clock = |behind: Duration| {
        fs::write(dir.path().join("clock.new"), format!("-{}\n", behind.as_secs())).unwrap();
        fs::rename(dir.path().join("clock.new"), dir.path().join("clock")).unwrap();
        behind
    };
    let mut behind = set_clock(Duration::ZERO);
    let configure = |run: usize| {
        let config = format!(
            "[spool]\nafter-ms = 600000\n[[files]]\npaths = ['{root}/olddir/app.log']\nrotated-to = ['{root}/olddir/old']\n\
             [[files]]\npaths = ['{root}/*/app.log', '{root}/wide-*/app.log*']"
        );
        let wrapper = faketime::wrapper(dir.path());
        let agent =
            Agent::configure(dir.path(), &bootstrap, &config, &wrapper.each_ref().map(String::as_str));
        // The `host` header tells the checker which run has read a record.
        let file = dir.path().join("agent.toml");
        fs::write(&file, fs::read_to_string(&file).unwrap().replace("'here'", &format!("'{run}'"))).unwrap();
        agent
    };
    let once = |run| assert!(configure(run).command().arg("--once").status().unwrap().success());
    once(0);
    let (mut agent, mut was_killed, mut jumps, mut lost) = (None::<Agent>, vec![false], 0, 0);
    let (end, mut next_change) = (Instant::now() + Duration::from_secs(seconds), Instant::now());
    let mut random = seeded("faults");
    while Instant::now() < end || agent.is_some() {
        std::thread::sleep(TICK);
        logs.iter_mut().for_each(|log| log.tick(behind));
        if random.random_ratio(1, 150) {
            (behind, jumps) = (set_clock(Duration::from_secs(random.random_range(0..2 * 86_400))), jumps + 1);
        }
        if Instant::now() < next_change {
            continue;
        }
        if let Some(mut agent) = agent.take() {
            lost += agent.status()["files_lost"];
            let kills = random.random();
            if kills {
                agent.kill()
            } else {
                agent.stop()
            }
            was_killed.push(kills);
            let longest = if random.random_ratio(1, 3) { 20.0 } else { 1.0 };
            next_change = some_seconds(&mut random, 0.0..longest);
        } else {
            agent.insert(configure(was_killed.len())).launch();
            next_change = some_seconds(&mut random, 0.5..25.0);
        }
    }
    logs.iter_mut()
        .filter_map(|log| log.rotator.take())
        .for_each(|mut child| assert!(child.wait().unwrap().success()));
    once(was_killed.len());
    let kills = was_killed.iter().filter(|killed| **killed).count();
    let stops = was_killed.len() - 1 - kills;
    was_killed.extend([false; 2]);
    let twice = check(&bootstrap, &logs, &was_killed);
    let (lines, rotations) =
        logs.iter().fold((0, 0), |sum, log| (sum.0 + log.written, sum.1 + log.rotations));
    println!(
        "{seconds} s: {lines} lines, {rotations} rotations, {kills} kills, {stops} stops, {jumps} clock jumps; \
         none missing or out of order, {twice} twice after a kill, files_lost {lost}"
    );
}
