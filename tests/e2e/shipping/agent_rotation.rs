//! `loggos agent`: each mode of logrotate under a constant writer, kills of the agent, and unreachable
//! brokers. `agent_inputs` covers its other inputs.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use loggos_harness::{DEADLINE, Server, eventually, have, loggos_ok};
use rand::RngExt;
use tempfile::TempDir;

use crate::support::agent::{Agent, shipped};
use crate::support::random::seeded;

/// The writer's pause after twenty lines. Twelve agents must keep up with their writers on a busy machine.
const WRITER_PAUSE: Duration = Duration::from_millis(25);

/// Writes numbered lines to a file until stopped, and reopens the file when its inode changes.
struct Writer {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    fn start(path: PathBuf, reopens: bool) -> Self {
        use std::os::unix::fs::MetadataExt;
        let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (stopped, count) = (Arc::clone(&stop), Arc::clone(&written));
        let thread = std::thread::spawn(move || {
            let open = || OpenOptions::new().create(true).append(true).open(&path).expect("a writable file");
            let mut file = open();
            while !stopped.load(Ordering::Acquire) {
                let number = count.load(Ordering::Acquire);
                // Sometimes write a line in two halves, as programs do; but not where `copytruncate` could
                // come between them.
                let line =
                    format!("{number:08} a line of the writer {}\n", "x".repeat((number % 61) as usize));
                let (front, back) =
                    line.split_at(if reopens && number % 7 == 0 { line.len() / 2 } else { 0 });
                file.write_all(front.as_bytes()).expect("writable");
                file.write_all(back.as_bytes()).expect("writable");
                count.store(number + 1, Ordering::Release);
                if number % 20 == 0 {
                    std::thread::sleep(WRITER_PAUSE);
                    let ours = file.metadata().expect("open").ino();
                    if reopens && fs::metadata(&path).map_or(0, |metadata| metadata.ino()) != ours {
                        file = open();
                    }
                }
            }
        });
        Self { stop, written, thread: Some(thread) }
    }

    fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    fn end(&mut self) -> u64 {
        self.stop.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the writer is well");
        }
        self.written()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.end();
    }
}

fn rotate(dir: &Path, directives: &str) {
    let (config, state) = (dir.join("logrotate.conf"), dir.join("logrotate.state"));
    let text = format!("{}/log/app.log {{\nrotate 100\n{directives}\n}}\n", dir.display());
    fs::write(&config, text).expect("writable");
    let mut permissions = fs::metadata(&config).expect("there").permissions();
    std::os::unix::fs::PermissionsExt::set_mode(&mut permissions, 0o644);
    fs::set_permissions(&config, permissions).expect("ours");
    let output =
        Command::new("logrotate").arg("-f").arg("-s").arg(&state).arg(&config).output().expect("it starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// The number of a line, if the line is whole.
fn whole(line: &str) -> Option<u64> {
    let (number, rest) = line.split_once(' ')?;
    let number: u64 = number.parse().ok()?;
    (rest == format!("a line of the writer {}", "x".repeat((number % 61) as usize))).then_some(number)
}

fn number(line: &str) -> u64 {
    whole(line).unwrap_or_else(|| panic!("a truncated line: {line:?}"))
}

/// All whole lines that files of the directory hold now, the compressed ones too. The copy of `copytruncate`
/// can end within a line.
fn on_disk(dir: &Path) -> BTreeSet<u64> {
    let mut numbers = BTreeSet::new();
    for entry in fs::read_dir(dir).expect("there") {
        let path = entry.expect("an entry").path();
        let bytes = if path.extension().is_some_and(|extension| extension == "gz") {
            Command::new("zcat").arg(&path).output().expect("zcat runs").stdout
        } else {
            fs::read(&path).expect("readable")
        };
        numbers.extend(String::from_utf8(bytes).expect("text").lines().filter_map(whole));
    }
    numbers
}

/// Checks what arrived against what was written; how many arrived twice.
fn check(lines: &[String], expected: &BTreeSet<u64>, mode: &str) -> usize {
    let mut seen = BTreeSet::new();
    let mut firsts = Vec::new();
    for line in lines {
        let number = number(line);
        if seen.insert(number) {
            firsts.push(number);
        }
    }
    let missing: Vec<&u64> = expected.difference(&seen).take(5).collect();
    let count = expected.difference(&seen).count();
    assert!(missing.is_empty(), "{count} lines are missing, {missing:?} ({mode:?})");
    let steps_back: Vec<_> = firsts.windows(2).filter(|pair| pair[0] > pair[1]).take(5).collect();
    assert!(steps_back.is_empty(), "lines are out of order at {steps_back:?} ({mode:?})");
    lines.len() - firsts.len()
}

/// Rotates under a writer, in several rounds; `meddle` does the rest.
fn rotation(directives: &str, reopens: bool, mut meddle: impl FnMut(u64, &mut Agent, &mut Server)) -> usize {
    let dir = TempDir::with_prefix("loggos-agent-").expect("a directory");
    fs::create_dir(dir.path().join("log")).expect("writable");
    let log = dir.path().join("log/app.log");
    let mut server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    loggos_ok(&["topic", "create", "logs", "--partitions", "1", "--bootstrap", &bootstrap]);
    let mut writer = Writer::start(log.clone(), reopens);
    eventually("the writer writes", || writer.written() > 100);
    let more = format!(
        "rotated-wait-ms = 2000\n[spool]\nafter-ms = 500\n[[files]]\npaths = ['{}']\n",
        log.display()
    );
    let mut agent = Agent::start(dir.path(), &bootstrap, &more);
    eventually("the first lines arrive", || agent.status()["records_acknowledged"] > 100);
    for round in 0..6 {
        let before = writer.written();
        eventually("the writer goes on", || writer.written() > before + 200);
        meddle(round, &mut agent, &mut server);
        if directives.contains("dateext") {
            // Rotated files are named by the second.
            std::thread::sleep(Duration::from_millis(1_100));
        }
        rotate(dir.path(), directives);
    }
    let before = writer.written();
    eventually("the writer goes on", || writer.written() > before + 200);
    let written = writer.end();
    // Lines that logrotate loses between copy and truncation are in no file; their number depends on the
    // machine.
    let expected = on_disk(&dir.path().join("log"));
    if directives.contains("copytruncate") {
        assert!(expected.len() as u64 > written / 4);
    } else {
        assert!(expected.len() as u64 > written * 9 / 10);
    }

    let lines = shipped_lines(&bootstrap, &expected, directives);
    let twice = check(&lines, &expected, directives);
    agent.stop();
    twice
}

/// The topic's lines, once all that are expected have arrived, or no more arrive.
fn shipped_lines(bootstrap: &str, expected: &BTreeSet<u64>, directives: &str) -> Vec<String> {
    let mut count = 0;
    let mut last_arrival = Instant::now();
    loop {
        let mut lines = shipped(bootstrap);
        if directives.contains("copytruncate") {
            // A read can end within a line that the truncation then destroys. Each copied line must still
            // arrive whole.
            lines.retain(|line| whole(line).is_some());
        }
        if lines.len() > count {
            count = lines.len();
            last_arrival = Instant::now();
        }

        let found: BTreeSet<u64> = lines.iter().map(|line| number(line)).collect();
        if expected.is_subset(&found) || last_arrival.elapsed() > DEADLINE {
            return lines;
        }
        // Each round reads the whole topic, and takes the processor from the agents.
        std::thread::sleep(Duration::from_secs(1));
    }
}

/// Logrotate's directives, and whether the writer reopens the file.
const MODES: [(&str, bool); 6] = [
    ("create", true),
    ("nocreate\ncompress", true),
    ("create\ncompress\ndelaycompress", true),
    ("create\ndateext\ndateformat -%Y%m%d-%s\nextension .log", true),
    ("copytruncate", false),
    ("copytruncate\ncompress", false),
];

/// Runs `check` in each mode at the same time.
fn in_each_mode(check: impl Fn(&str, bool) + Sync) {
    std::thread::scope(|scope| {
        for (directives, reopens) in MODES {
            let check = &check;
            scope.spawn(move || check(directives, reopens));
        }
    });
}

mod with_peers {
    use super::*;

    #[test]
    fn every_line_arrives_once_in_each_mode_of_logrotate() {
        if !have("logrotate") {
            return;
        }
        in_each_mode(|directives, reopens| {
            let twice = rotation(directives, reopens, |_, agent, _| {
                // If two copies are made between its polls, the agent cannot know which was truncated first.
                for _ in 0..2 {
                    let read = agent.status()["records_read"];
                    eventually("the agent reads on", || agent.status()["records_read"] > read);
                }
            });
            assert_eq!(twice, 0, "no line twice without a crash ({directives})");
        });
    }

    #[test]
    fn an_agent_that_is_killed_at_random_loses_no_line_in_any_mode_of_logrotate() {
        if !have("logrotate") {
            return;
        }
        in_each_mode(|directives, reopens| {
            let mut random = seeded(directives);
            let twice = rotation(directives, reopens, |_, agent, _| {
                agent.kill();
                std::thread::sleep(Duration::from_millis(random.random_range(0..150)));
                agent.launch();
                std::thread::sleep(Duration::from_millis(random.random_range(0..150)));
            });
            eprintln!("{directives:?}: {twice} lines twice after kills of the agent");
        });
    }

    #[test]
    fn a_killed_agent_and_absent_brokers_lose_no_line() {
        if !have("logrotate") {
            return;
        }
        for (directives, reopens) in [MODES[1], MODES[4]] {
            rotation(directives, reopens, |round, agent, server| {
                if round % 2 == 0 {
                    server.kill();
                    eventually("the agent notices", || agent.status()["brokers_away"] == 1);
                }
                agent.kill();
                agent.launch();
                if round % 2 == 0 {
                    server.restart();
                }
            });
        }
    }
}

#[test]
fn unreachable_brokers_fill_the_spool_and_get_everything_later() {
    let dir = TempDir::with_prefix("loggos-agent-").expect("a directory");
    let mut server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    loggos_ok(&["topic", "create", "logs", "--partitions", "1", "--bootstrap", &bootstrap]);
    let log = dir.path().join("app.log");
    fs::write(&log, "").expect("writable");
    let more = format!(
        "[spool]\nafter-ms = 200\n[[files]]\npaths = ['{}']\n[[lines]]\nlisten = 'tcp:127.0.0.1:0'\nkey = 'none'\n",
        log.display()
    );
    let mut agent = Agent::start(dir.path(), &bootstrap, &more);
    let address = agent.addresses().listeners[0].strip_prefix("tcp:").expect("a TCP listener").to_owned();
    server.kill();
    let mut expected = BTreeSet::new();
    let mut file = OpenOptions::new().append(true).open(&log).expect("there");
    let mut socket = TcpStream::connect(address).expect("the agent listens");
    for n in 0..20_000 {
        writeln!(file, "file {n:06} while nobody was there").expect("writable");
        expected.insert(format!("file {n:06} while nobody was there"));
        if n % 10 == 0 {
            writeln!(socket, "socket {n:06}").expect("the agent reads");
            expected.insert(format!("socket {n:06}"));
        }
    }
    drop(socket);
    eventually("all of it is read", || agent.status()["records_read"] == 22_000);
    eventually("brokers are away", || agent.status()["brokers_away"] == 1);
    // Records taken from the socket survive a kill of the agent, and so do those that rotation removes.
    eventually("the spool has it", || agent.status()["records_spooled"] >= 22_000);
    agent.kill();
    server.restart();
    agent.launch();
    eventually("everything arrives", || {
        let found: BTreeSet<String> = shipped(&bootstrap).into_iter().collect();
        expected.is_subset(&found)
    });
    assert_eq!(agent.status()["unclean_start"], 1);
    agent.stop();
}
