//! Groups of real clients under traffic: one member, then three, then one again. Every acknowledged record is
//! read, in order, and a partition's next owner doesn't reread committed ones. `make setup` fetches the
//! clients.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use loggos_harness::{DEADLINE, Java, Process, Server, child_log, fetched, have, loggos_ok, peer_path, root};
use loggos_seeds::sized;
use rdkafka::producer::{BaseRecord, Producer};
use rustix::process::Pid;

use crate::support::librdkafka;

const PARTITIONS: i32 = 6;
const TOPIC: &str = "shared";
/// Records between two checks of who reads.
const WINDOW: usize = 20 * PARTITIONS as usize;
/// Clients of every language rebalance slowly on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(240);

/// A record as a member printed it.
type Report = (i32, i64, u32);

/// A member in its own process; it leaves when its input ends.
pub struct Member {
    child: Process,
    input: Option<ChildStdin>,
    reports: Arc<Mutex<Vec<Report>>>,
}

impl Member {
    pub fn start(command: &mut Command) -> Self {
        let mut child =
            Process::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(child_log()));
        let reports = Arc::new(Mutex::new(Vec::new()));
        let (mine, pipe) = (Arc::clone(&reports), child.stdout.take().expect("a pipe"));
        std::thread::spawn(move || {
            for line in BufReader::new(pipe).lines().map_while(Result::ok) {
                let mut words = line.split_whitespace();
                let mut next = || words.next().and_then(|word| word.parse::<i64>().ok());
                let (Some(partition), Some(offset), Some(value)) = (next(), next(), next()) else { continue };
                let partition = i32::try_from(partition).expect("a partition");
                let value = u32::try_from(value).expect("a number");
                mine.lock().expect("unharmed").push((partition, offset, value));
            }
        });
        Self { input: child.stdin.take(), child, reports }
    }

    pub fn count(&self) -> usize {
        self.reports.lock().expect("unharmed").len()
    }

    /// The partitions of what it has read after the first `skip` records.
    fn partitions_after(&self, skip: usize) -> BTreeSet<i32> {
        self.reports.lock().expect("unharmed").iter().skip(skip).map(|(partition, ..)| *partition).collect()
    }

    /// The partitions and offsets of what it has read after the first `skip` records.
    pub fn positions_after(&self, skip: usize) -> Vec<(i32, i64)> {
        let reports = self.reports.lock().expect("unharmed");
        reports.iter().skip(skip).map(|(partition, offset, _)| (*partition, *offset)).collect()
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Leaves the group and ends.
    pub fn leave(&mut self) {
        drop(self.input.take());
        let deadline = Instant::now() + DEADLINE;
        while self.child.exit_status().is_none() {
            assert!(Instant::now() < deadline, "a member doesn't leave");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Produces consecutive numbers until stopped, and counts the acknowledged ones.
struct Traffic {
    over: Arc<AtomicBool>,
    thread: std::thread::JoinHandle<u32>,
}

impl Traffic {
    fn start(bootstrap: &str) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let ended = Arc::clone(&over);
        // With the default of 5 ms, each record costs a produce request and a fetch.
        let linger_ms = sized(200, 5);
        let pause = Duration::from_millis(sized(8, 2));
        let producer =
            librdkafka::producer(bootstrap, &format!("enable.idempotence=true linger.ms={linger_ms}"));
        let thread = std::thread::spawn(move || {
            let mut next = 0u32;
            while !ended.load(Ordering::Relaxed) {
                let text = next.to_string();
                let partition = i32::try_from(next).expect("small") % PARTITIONS;
                let record = BaseRecord::<str, str>::to(TOPIC).payload(&text).partition(partition);
                producer.send(record).map_err(|(error, _)| error).expect("queued");
                producer.poll(Duration::ZERO);
                next += 1;
                std::thread::sleep(pause);
            }
            producer.flush(DEADLINE).expect("acknowledged");
            next
        });
        Self { over, thread }
    }

    fn end(self) -> u32 {
        self.over.store(true, Ordering::Relaxed);
        self.thread.join().expect("unharmed")
    }
}

/// One member, three, one again.
fn one_three_one(server: &Server, member: impl Fn(&str) -> Command) {
    let bootstrap = server.bootstrap();
    loggos_ok(&["topic", "create", TOPIC, "--partitions", "6", "--bootstrap", &bootstrap]);
    let traffic = Traffic::start(&bootstrap);
    let start = || Member::start(&mut member(&bootstrap));
    let mut members = vec![start()];
    eventually("one reads everything", || members[0].partitions_after(0).len() == 6);
    members.extend([start(), start()]);
    eventually("three read", || members.iter().all(|member| member.count() > 0));
    // Watch the members' reads from here on, until together they cover all partitions without overlap.
    eventually("three share the partitions", || {
        let marks: Vec<usize> = members.iter().map(Member::count).collect();
        let enough = marks.iter().sum::<usize>() + WINDOW;
        let deadline = Instant::now() + Duration::from_secs(5);
        while members.iter().map(Member::count).sum::<usize>() < enough && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(20));
        }
        let read: Vec<BTreeSet<i32>> =
            members.iter().zip(marks).map(|(member, mark)| member.partitions_after(mark)).collect();
        read.iter().all(|read| read.len() == 2)
    });
    let mark = members[0].count();
    for member in &mut members[1..] {
        member.leave();
    }
    eventually("the one that stays reads everything", || members[0].partitions_after(mark).len() == 6);
    let count = traffic.end();
    let reports = |members: &[Member]| -> Vec<Vec<Report>> {
        members.iter().map(|member| member.reports.lock().expect("unharmed").clone()).collect()
    };
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let seen: BTreeSet<u32> =
            reports(&members).into_iter().flatten().map(|(_, _, value)| value).collect();
        if seen.len() == count as usize {
            break;
        }
        let missing: Vec<u32> = (0..count).filter(|number| !seen.contains(number)).collect();
        assert!(Instant::now() < deadline, "of {count} are missing {missing:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
    members[0].leave();
    check(&reports(&members), count);
}

/// Waits until `condition` holds.
pub fn eventually(what: &str, condition: impl FnMut() -> bool) {
    loggos_harness::eventually_within(TIMEOUT, what, condition);
}

/// Nothing is missing, every partition's order is kept, and little is read twice: what a member had read and
/// not yet committed when it lost a partition.
fn check(reports: &[Vec<Report>], count: u32) {
    let mut positions: BTreeMap<(i32, i64), u32> = BTreeMap::new();
    let mut times = 0;
    for reports in reports {
        let mut last: BTreeMap<i32, i64> = BTreeMap::new();
        for (partition, offset, value) in reports {
            times += 1;
            let before = positions.insert((*partition, *offset), *value);
            assert!(before.is_none_or(|before| before == *value), "{partition} {offset} is one record");
            assert_eq!(i64::from(*value), offset * i64::from(PARTITIONS) + i64::from(*partition), "in order");
            last.insert(*partition, *offset);
        }
    }
    assert_eq!(positions.len(), count as usize, "every record once");
    let twice = times - positions.len();
    assert!(twice * 4 < count as usize, "{twice} of {count} were read twice");
}

/// Settings under which members notice a rebalance soon.
const QUICK: [&str; 2] = ["--set", "group.consumer.heartbeat.interval.ms=300"];

/// Runs members with this command line, in which `BOOTSTRAP` stands for the address.
fn run(program: impl AsRef<OsStr>, arguments: &[&str]) {
    let server = Server::start(&QUICK);
    one_three_one(&server, |bootstrap| {
        let mut command = Command::new(&program);
        command.args(arguments.iter().map(|argument| argument.replace("BOOTSTRAP", bootstrap)));
        command.env("NODE_PATH", peer_path("node/node_modules"));
        command
    });
}

fn python(client: &str) {
    let Some(interpreter) = loggos_harness::python() else { return };
    let script = root().join("tests/interop/python/member.py").display().to_string();
    run(interpreter, &[&script, client, "BOOTSTRAP", "members", TOPIC]);
}

fn java(protocol: &str) {
    let Some(java) = Java::fetched("java") else { return };
    let words = java.heap("128m").words();
    let options: Vec<&str> = words[1..].iter().map(String::as_str).collect();
    run(&words[0], &[&options[..], &["loggos.Member", protocol, "BOOTSTRAP", "members", TOPIC]].concat());
}

fn go(client: &str) {
    let Some(program) = fetched("go/interop") else { return };
    run(program, &[client, "BOOTSTRAP", "members", TOPIC]);
}

#[test]
fn confluent_kafka_members_come_and_go() {
    python("confluent");
}

#[test]
fn kafka_python_members_come_and_go() {
    python("kafka-python");
}

#[test]
fn aiokafka_members_come_and_go() {
    python("aiokafka");
}

#[test]
fn java_members_come_and_go_by_the_classic_protocol() {
    java("classic");
}

#[test]
fn java_members_come_and_go_by_kip_848() {
    java("consumer");
}

#[test]
fn franz_go_members_come_and_go() {
    go("franz");
}

#[test]
fn sarama_members_come_and_go() {
    go("sarama");
}

#[test]
fn kafkajs_members_come_and_go() {
    let Some(_) = fetched("node/node_modules") else { return };
    let script = root().join("tests/interop/node/member.js").display().to_string();
    run("/usr/bin/node", &[&script, "BOOTSTRAP", "members", TOPIC]);
}

#[test]
fn kcat_members_come_and_go() {
    if !have("kcat") {
        return;
    }
    let settings = ["-X", "auto.offset.reset=earliest", "-X", "session.timeout.ms=6000"];
    let commits = ["-X", "auto.commit.interval.ms=100", "-f", "%p %o %s\\n", "-u"];
    let server = Server::start(&[]);
    // On a clean stop, kcat commits one record more than it prints. So these members are killed instead, and
    // leave only when their sessions expire. A shell turns the end of stdin into the signal.
    one_three_one(&server, |bootstrap| {
        let mut command = Command::new("sh");
        let script = "kcat \"$@\" & read _; kill -KILL $!; wait $!";
        command
            .args(["-c", script, "sh", "-b", bootstrap, "-G", "members"])
            .args(settings)
            .args(commits)
            .arg(TOPIC);
        command
    });
}

#[test]
fn java_groups_rewind_come_back_are_administered_and_upgraded() {
    let Some(java) = Java::fetched("java").map(|java| java.heap("256m")) else { return };
    let server = Server::start(&QUICK);
    let bootstrap = server.bootstrap();
    let output = java.command().args(["loggos.GroupRound", &bootstrap]).output().expect("java starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.trim_end().ends_with("ok"), "{printed}\n{}", String::from_utf8_lossy(&output.stderr));
    // Kafka's own tool for lags.
    let tool = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand";
    let lags = java
        .command()
        .args([tool, "--bootstrap-server", &bootstrap])
        .args(["--describe", "--group", "rewind-classic"])
        .output()
        .expect("java starts");
    let lags = String::from_utf8_lossy(&lags.stdout).into_owned();
    let row = lags.lines().find(|line| line.starts_with("rewind-classic  grouped") && line.contains(" 0 "));
    assert!(row.is_some(), "{lags}");
    let lag: Vec<&str> = lags
        .lines()
        .filter(|line| line.starts_with("rewind-classic"))
        .filter_map(|line| line.split_whitespace().nth(5))
        .collect();
    assert_eq!(lag.iter().filter(|lag| **lag == "0").count(), 3, "{lags}");
    assert!(lag.contains(&"3"), "{lags}");
}
