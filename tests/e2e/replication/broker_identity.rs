//! No broker is mistaken for another: a duplicate of a live broker's id changes nothing, and a broker that
//! returns on an empty directory, an old copy or a backup is trusted only for what that holds. The complete
//! directory is accepted as soon as it is back.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use loggos_harness::wire::{Client, batch};
use loggos_harness::{Server, binary, eventually, loggos_ok};
use tempfile::TempDir;

use crate::support::directories::copy;
use crate::support::produce_load::{Plan, ProduceLoad, check};

const RECORDS: usize = 500;
/// Long enough for the rejected broker to take the id, if it were going to.
const TAKEOVER_TIME: Duration = Duration::from_secs(2);

/// A combined server, broker 1, and broker 2 on a directory of its own.
struct Two {
    first: Server,
    second: Server,
    dir: TempDir,
}

impl Two {
    fn start() -> Self {
        let dir = TempDir::with_prefix("loggos-twins-").expect("a temporary directory");
        let first = Server::start(&["--broker-id", "1"]);
        let second = Server::start_in(&dir.path().join("original"), &two(&first));
        Self { first, second, dir }
    }

    /// A topic of one partition on these brokers, under a produce load.
    fn load(&self, topic: &str, brokers: &str) -> (Plan, ProduceLoad) {
        let (near, factor) = (self.first.bootstrap(), brokers.split(',').count().to_string());
        let one = ["topic", "create", topic, "--partitions", "1", "--replication-factor", &factor];
        loggos_ok(&[&one[..], &["--bootstrap", &near]].concat());
        let sorted = |column: &str| {
            let mut ids: Vec<&str> = column.split(',').collect();
            ids.sort_unstable();
            ids.join(",")
        };
        if sorted(&self.row(topic)[3]) != brokers {
            loggos_ok(&["topic", "reassign", topic, "--brokers", brokers, "--bootstrap", &near]);
        }
        eventually("these brokers have it", || {
            let row = self.row(topic);
            sorted(&row[3]) == brokers && sorted(&row[4]) == brokers
        });
        let bootstrap = format!("{near},{}", self.second.bootstrap());
        let plan =
            Plan { bootstrap, topic: topic.to_owned(), partitions: 1, idempotent: true, record_bytes: 100 };
        (plan.clone(), ProduceLoad::start(plan))
    }

    /// Its partition's description: number, leader, epoch, replicas, ISR.
    fn row(&self, topic: &str) -> Vec<String> {
        let printed = loggos_ok(&["topic", "describe", topic, "--bootstrap", &self.first.bootstrap()]);
        let row = printed.lines().find(|line| line.starts_with('0')).expect("a partition");
        // An empty ISR leaves its column blank.
        row.split_whitespace().map(str::to_owned).collect()
    }

    fn path_of(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts broker 2 on that directory.
    fn second_on(&mut self, dir: &Path) {
        self.second.move_to(dir);
        self.second.restart();
    }

    /// Runs a duplicate of broker 2 on that directory to its end.
    fn twin(&self, dir: &Path) -> Output {
        self.twin_command(dir).output().expect("the binary starts")
    }

    fn twin_command(&self, dir: &Path) -> Command {
        let mut twin = Command::new(binary());
        let any = ["serve", "--listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0"];
        twin.args(any).args(two(&self.first)).arg("--data-dir").arg(dir);
        twin.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        twin
    }
}

fn two(first: &Server) -> [&'static str; 4] {
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    // Leaked, because it must outlive the test as a command-line argument.
    ["--broker-id", "2", "--coordinator", Box::leak(coordinator.into_boxed_str())]
}

#[test]
fn a_duplicate_of_a_live_broker_s_id_changes_nothing() {
    let two = Two::start();
    let (plan, load) = two.load("shared", "1,2");
    load.wait_for(RECORDS);
    let before = two.row("shared")[..5].to_vec();
    let copied = two.path_of("copied");
    copy(two.second.data_dir(), &copied);
    for dir in [two.path_of("empty"), two.path_of("empty"), copied] {
        let rejected = two.twin(&dir);
        let printed = String::from_utf8_lossy(&rejected.stderr);
        assert_eq!(rejected.status.code(), Some(2), "{printed}");
        assert!(
            printed.contains("another broker is registered as 2")
                && printed.contains(&two.second.bootstrap()),
            "{printed}"
        );
    }
    assert_eq!(two.row("shared")[..5], before);
    load.wait_for(RECORDS);
    check(&plan, &load.end());
}

#[test]
fn a_rejected_duplicate_does_not_take_the_id_while_its_owner_restarts() {
    let mut two = Two::start();
    let (plan, load) = two.load("only", "2");
    load.wait_for(RECORDS);
    let acknowledged = load.end();
    let path_of = two.path_of("twin");
    assert_eq!(two.twin(&path_of).status.code(), Some(2));
    two.second.kill();
    // A supervisor starts it again, just while the other one is restarted.
    let twin = two.twin_command(&path_of).spawn().expect("the binary starts");
    std::thread::sleep(TAKEOVER_TIME);
    two.second.restart();
    check(&plan, &acknowledged);
    assert_eq!(twin.wait_with_output().expect("it ends").status.code(), Some(2));
    check(&plan, &acknowledged);
}

#[test]
fn the_only_copy_is_awaited_and_taken_when_it_is_back() {
    let mut two = Two::start();
    let (plan, load) = two.load("only", "2");
    load.wait_for(RECORDS);
    let (acknowledged, original) = (load.end(), two.second.data_dir().to_owned());
    let backup = two.path_of("backup");
    copy(&original, &backup);
    let plan = Plan { idempotent: false, ..plan };
    let load = ProduceLoad::start(plan.clone());
    load.wait_for(RECORDS);
    load.end();
    let end = range(&two.first);
    two.second.kill();
    for path_of in [two.path_of("empty"), backup] {
        two.second_on(&path_of);
        eventually("nobody leads", || two.row("only")[1] == "none");
        two.second.kill();
    }
    two.second_on(&original);
    eventually("its leader is back, with everything", || range(&two.first) == end);
    check(&plan, &acknowledged);
    // A copy of a cleanly stopped directory is as good as the original, and from then on the newer one.
    assert_eq!(two.second.stop(), Some(0));
    let moved = two.path_of("moved");
    copy(&original, &moved);
    two.second_on(&moved);
    eventually("the copy is taken", || range(&two.first) == end);
    two.second.kill();
    two.second_on(&original);
    eventually("the original is the older one", || two.row("only")[1] == "none");
    // An operator may choose to go on with the remaining data.
    let near = two.first.bootstrap();
    let accept = ["--config", "unclean.leader.election.enable=true", "--bootstrap", &near];
    loggos_ok(&[&["topic", "alter", "only"], &accept[..]].concat());
    eventually("the loss is accepted", || two.row("only")[1] == "2");
}

/// Where the topic `only` begins and ends, as its leader says.
fn range(first: &Server) -> Vec<String> {
    let printed = loggos_ok(&["topic", "describe", "only", "--bootstrap", &first.bootstrap()]);
    let row = printed.lines().find(|line| line.starts_with('0')).expect("a partition");
    row.split_whitespace().rev().take(2).map(str::to_owned).collect()
}

#[test]
fn records_that_a_shorter_leader_lacks_are_set_aside() {
    let mut two = Two::start();
    let coordinator = two.first.addresses().coordinator.expect("a combined server").to_string();
    let mut third = Server::start(&["--broker-id", "3", "--coordinator", &coordinator]);
    let (_, load) = two.load("cut", "2,3");
    load.wait_for(RECORDS);
    third.kill();
    eventually("broker 2 goes on alone", || two.row("cut")[4] == "2");
    load.wait_for(RECORDS);
    load.abandon();
    two.second.kill();
    third.restart();
    let near = two.first.bootstrap();
    let accept = ["--config", "unclean.leader.election.enable=true", "--bootstrap", &near];
    loggos_ok(&[&["topic", "alter", "cut"], &accept[..]].concat());
    eventually("broker 3 leads with what it has", || two.row("cut")[1] == "3");
    two.second.restart();
    eventually("broker 2 follows", || two.row("cut")[4].contains('2'));
    let aside = two.second.data_dir().join("broker/aside/cut-0");
    let truncated: Vec<_> = std::fs::read_dir(aside).expect("what it had is put aside").flatten().collect();
    assert_eq!(truncated.len(), 1);
    let mut files = std::fs::read_dir(truncated[0].path()).expect("a directory").flatten();
    let file = files.find(|file| file.path().extension().is_some_and(|own| own == "log")).expect("a segment");
    let dumped = loggos_ok(&["dump-log", file.path().to_str().expect("text")]);
    assert!(dumped.lines().count() > 1, "{dumped}");
}

/// Creates a topic that only this broker keeps, with one record.
fn one_record(server: &Server, id: i32) {
    let mut client = Client::connect(server);
    client.create("only", &[id], &[]);
    eventually("the record is taken", || client.produce("only", batch().to_bytes()).is_none());
}

#[test]
fn a_copy_of_a_killed_server_that_is_the_whole_cluster_is_served() {
    let mut server = Server::start(&["--broker-id", "1"]);
    one_record(&server, 1);
    let before = range(&server);
    server.kill();
    let moved = server.data_dir().with_file_name("moved");
    copy(server.data_dir(), &moved);
    server.move_to(&moved);
    server.restart();
    eventually("it has its record", || range(&server) == before);
}

#[test]
fn an_identity_file_without_the_logs_vouches_for_nothing() {
    let mut two = Two::start();
    one_record(&two.second, 2);
    two.second.stop();
    for name in ["only-0", "journal", "checkpoint"] {
        std::fs::rename(two.second.data_dir().join("broker").join(name), two.path_of(name))
            .expect("moved away");
    }
    two.second.restart();
    two.second.logs(&["no leader", "elect-leaders --unclean only"]);
    eventually("nobody leads", || two.row("only")[1] == "none");
}
