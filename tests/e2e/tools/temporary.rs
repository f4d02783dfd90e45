//! `loggos serve --temporary`: a server that stays alone, has outages on request, and leaves nothing.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};

use loggos_client::{Message, Producer, ProducerConfig};
use loggos_harness::{Process, Server, binary, eventually, loggos_ok, until};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::tree_client::runtime;

fn command(parent: &TempDir, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(["serve", "--temporary"]).args(arguments).env("TMPDIR", parent.path());
    command.current_dir(parent).stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}

struct Temporary {
    process: Process,
    stdout: BufReader<ChildStdout>,
    started: Value,
}

impl Temporary {
    fn start(command: &mut Command) -> Self {
        let mut process = Process::start_watched(command);
        let stdout = BufReader::new(process.stdout.take().expect("a pipe"));
        let mut server = Self { process, stdout, started: Value::Null };
        server.started = server.read_line();
        server
    }

    fn read_line(&mut self) -> Value {
        let mut line = String::new();
        self.stdout.read_line(&mut line).expect("text");
        serde_json::from_str(&line).expect("a line of JSON")
    }

    fn request(&mut self, line: &str) -> Value {
        writeln!(self.process.stdin.as_mut().expect("a pipe"), "{line}").expect("the server reads");
        self.read_line()
    }

    fn address(&self, name: &str) -> &str {
        self.started[name].as_str().expect("an address")
    }

    fn dir(&self) -> PathBuf {
        self.started["data_dir"].as_str().expect("a path").into()
    }

    fn exit_code(&mut self) -> Option<i32> {
        until("it exits", || self.process.exit_status()).code()
    }
}

fn is_empty(dir: &TempDir) -> bool {
    dir.path().read_dir().expect("a directory").next().is_none()
}

fn disk_bytes(path: &Path) -> u64 {
    let own = path.metadata().map_or(0, |found| found.len().max(found.blocks() * 512));
    let entries = path.read_dir().into_iter().flatten().flatten();
    own + entries.map(|entry| disk_bytes(&entry.path())).sum::<u64>()
}

#[test]
fn it_is_small_ignores_the_environment_and_ends_with_its_stdin() {
    let real = Server::start(&[]);
    let coordinator = real.addresses().coordinator.unwrap().to_string();
    let parent = TempDir::new().unwrap();
    let mut command = command(&parent, &[]);
    let service = TempDir::new().unwrap();
    let notifications = UnixDatagram::bind(service.path().join("notify")).unwrap();
    command.env("NOTIFY_SOCKET", service.path().join("notify"));
    command.env("LOGGOS_DATA_DIR", real.data_dir()).envs([
        ("LOGGOS_COORDINATOR", coordinator.as_str()),
        ("KAFKA_ZOOKEEPER_CONNECT", coordinator.as_str()),
        ("KAFKA_NUM_PARTITIONS", "many"),
        ("LOGGOS_CONFIG", "absent.toml"),
        ("LOGGOS_SECURE", "true"),
        ("LOGGOS_THREADS", "many"),
    ]);
    let mut server = Temporary::start(&mut command);

    loggos_ok(&["topic", "create", "orders", "--bootstrap", server.address("kafka")]);
    assert!(!loggos_ok(&["topic", "list", "--bootstrap", &real.bootstrap()]).contains("orders"));
    assert_eq!(loggos_ok(&["registry", "ls", "/brokers/ids", "--coordinator", &coordinator]), "1001\n");

    assert_eq!(server.dir().parent(), Some(parent.path()));
    assert!(disk_bytes(&server.dir()) < 10_000_000, "{}", disk_bytes(&server.dir()));

    drop(server.process.stdin.take());
    assert_eq!(server.exit_code(), Some(0));
    assert!(is_empty(&parent));

    notifications.set_nonblocking(true).unwrap();
    assert!(notifications.recv(&mut [0; 64]).is_err(), "systemd was notified");
}

#[test]
fn options_that_name_anything_real_are_refused_and_a_failed_start_leaves_nothing() {
    let parent = TempDir::new().unwrap();
    for flag in ["--data-dir", "--log-dirs", "--journal-dir", "--tier", "--config", "--apply", "--set"] {
        let output = command(&parent, &[flag, "real"]).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(flag), "{output:?}");
    }

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    for flag in ["--servers", "--join", "--coordinator"] {
        let output = command(&parent, &[flag, &address]).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
    }

    let output = command(&parent, &["--listen", &address, "--", "touch", "ran"]).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(is_empty(&parent));
}

#[test]
fn a_producer_outlasts_an_outage_which_keeps_the_ports_and_the_data() {
    let parent = TempDir::new().unwrap();
    let mut server = Temporary::start(&mut command(&parent, &["--api-listen", "127.0.0.1:0"]));
    let runtime = runtime();
    let _entered = runtime.enter();
    let producer = Producer::new(ProducerConfig::new(server.address("kafka")));
    runtime.block_on(producer.send_one("orders", Message::of("before"))).unwrap();

    for _ in 0..2 {
        assert_eq!(server.request("stop")["state"], "stopped");
    }
    for port in ["kafka", "coordinator", "http", "api"] {
        eventually("the port refuses connections", || TcpStream::connect(server.address(port)).is_err());
    }
    let sending = runtime.spawn(async move { producer.send_one("orders", Message::of("during")).await });

    // Another server's start must not take the stopped one for abandoned.
    assert!(command(&parent, &["--", "true"]).status().unwrap().success());
    assert!(server.request("pause")["error"].is_string());

    for _ in 0..2 {
        assert_eq!(server.request("start"), server.started);
    }
    runtime.block_on(sending).unwrap().unwrap();
    for port in ["coordinator", "http", "api"] {
        TcpStream::connect(server.address(port)).unwrap();
    }
    let consume = ["consume", "orders", "--from", "beginning", "-e", "--bootstrap", server.address("kafka")];
    let records = loggos_ok(&consume);
    assert_eq!(records, "before\nduring\n");

    server.request("stop");
    drop(server.process.stdin.take());
    assert_eq!(server.exit_code(), Some(0));
    assert!(is_empty(&parent));
}

#[test]
fn named_listeners_keep_their_free_ports_too() {
    let parent = TempDir::new().unwrap();
    let arguments = [
        "--set=listeners=ONE://127.0.0.1:0,TWO://127.0.0.1:0",
        "--set=listener.security.protocol.map=ONE:PLAINTEXT,TWO:PLAINTEXT",
        "--set=inter.broker.listener.name=ONE",
    ];
    let mut server = Temporary::start(&mut command(&parent, &arguments));

    server.request("stop");
    server.request("start");
    loggos_ok(&["topic", "list", "--bootstrap", server.started["listeners"]["TWO"].as_str().unwrap()]);
}

#[test]
fn without_a_pipe_it_serves_until_a_signal_and_the_next_start_removes_what_a_kill_leaves() {
    let parent = TempDir::new().unwrap();
    let start = || Temporary::start(command(&parent, &[]).stdin(Stdio::null()));
    let mut killed = start();
    killed.process.kill();
    assert!(killed.dir().exists());

    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        let mut server = start();
        loggos_ok(&["topic", "list", "--bootstrap", server.address("kafka")]);
        server.process.signal(signal);
        assert_eq!(server.exit_code(), Some(0));
        assert!(is_empty(&parent));
    }
}

#[test]
fn an_abandoned_directory_is_kept_once_an_offline_tool_has_run_on_it() {
    let parent = TempDir::new().unwrap();
    let mut killed = Temporary::start(command(&parent, &[]).stdin(Stdio::null()));
    killed.process.kill();
    loggos_ok(&["coordinator", "recover", "--data-dir", killed.dir().to_str().unwrap(), "--yes"]);

    assert!(command(&parent, &["--", "true"]).status().unwrap().success());
    assert!(killed.dir().join("coordinator").is_dir());
}

#[test]
fn it_cleans_up_after_a_runner_that_is_killed_with_its_process_group() {
    let parent = TempDir::new().unwrap();
    let mut runner = Process::start(Command::new("sleep").arg("600").stdout(Stdio::piped()).process_group(0));
    let group = Pid::from_child(&runner);
    let mut command = command(&parent, &[]);
    command.stdin(runner.stdout.take().unwrap()).process_group(group.as_raw_pid());
    let mut server = Temporary::start(&mut command);

    kill_process_group(group, Signal::KILL).unwrap();
    assert_eq!(server.exit_code(), Some(0));
    assert!(is_empty(&parent));
}

#[test]
fn a_command_reaches_only_this_secured_server_and_gives_its_exit_code() {
    let parent = TempDir::new().unwrap();
    let files = TempDir::new().unwrap();
    let declared = files.path().join("cluster.toml");
    fs::write(&declared, "[topics.orders]\npartitions = 1\n").unwrap();

    let script = r#"set -e
        [ -n "$LOGGOS_BOOTSTRAP" ] && [ -s "$LOGGOS_DATA_DIR/ca.pem" ] && [ -z "$LOGGOS_AGENT_CONFIG" ]
        "$0" topic describe orders > /dev/null
        echo book | "$0" produce orders
        "$0" lock /locks/orders -- "$0" consume orders --from beginning -e
        sleep 600 &
        exit 7"#;
    let mut command = command(&parent, &["--secure", "--apply", declared.to_str().unwrap()]);
    command.args(["--", "sh", "-c", script]).arg(binary()).stdin(Stdio::null());
    command.env("LOGGOS_CLIENT_CONFIG", "absent").env("LOGGOS_REGISTRY_CONFIG", "absent");
    command.env("LOGGOS_AGENT_CONFIG", "absent");

    // The output ends only when `sleep` is gone.
    let output = command.output().unwrap();
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(7), &b"book\n"[..]), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("its children were ended"), "{output:?}");
    assert!(is_empty(&parent));
}

#[test]
fn a_signal_reaches_the_command_and_the_server_outlasts_it() {
    let parent = TempDir::new().unwrap();
    let script = r#"trap '"$0" topic list; exit $(($? + 3))' TERM; echo {}; while :; do sleep 1; done"#;
    let mut server = Temporary::start(command(&parent, &["--", "sh", "-c", script]).arg(binary()));

    server.process.signal(Signal::TERM);
    assert_eq!(server.exit_code(), Some(3));
    assert!(is_empty(&parent));
}
