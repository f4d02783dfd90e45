//! `loggos import kafka` on the directories of Apache Kafka. Clients read the same from both, a transaction
//! spans the move, and Kafka starts on its files again. Only `make interop` runs these.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use loggos_harness::{
    ANY_PORT, Addresses, Java, Process, Server, child_log, free_address, free_port, kafka, loggos_ok, python,
    root, zookeeper,
};

use super::import_kafka::contents;
use crate::support::scratch::Scratch;

/// Enough for three JVMs on a small machine.
const TIMEOUT: Duration = Duration::from_secs(240);
const STANDARD_AUTHORIZER: &str =
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
/// What both Kafka and Loggos are started with.
const SHARED: [&str; 4] = [
    "sasl.enabled.mechanisms=SCRAM-SHA-512",
    "listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config=\
     org.apache.kafka.common.security.scram.ScramLoginModule required;",
    "allow.everyone.if.no.acl.found=true",
    "auto.create.topics.enable=false",
];
/// The checkpoint keeps a killed Kafka from forgetting its log starts.
const SMALL_AND_QUICK: &str = "log.initial.task.delay.ms=0\nlog.flush.start.offset.checkpoint.interval.ms=500\n\
    offsets.topic.num.partitions=5\ntransaction.state.log.num.partitions=5\n\
    group.initial.rebalance.delay.ms=0\nlog.cleaner.backoff.ms=500\nlog.cleaner.dedupe.buffer.size=4000000\n";
/// With an authorizer, the controllers must log in to each other.
const CONTROLLER_LOGIN: &str = "super.users=User:kafka\nsasl.mechanism.controller.protocol=PLAIN\n\
    listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT\n\
    listener.name.controller.sasl.enabled.mechanisms=PLAIN\n\
    listener.name.controller.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule \
    required username=\"kafka\" password=\"k\" user_kafka=\"k\";\n";

/// A stopped Kafka, whose directories and addresses are the brokers' in order.
struct Source {
    scratch: Scratch,
    /// The plaintext and the SASL listener.
    addresses: Vec<[SocketAddr; 2]>,
    /// In the order of their shutdown, so ZooKeeper comes last.
    commands: Vec<Command>,
    /// What each machine gives to the import.
    dirs: Vec<String>,
    group_protocol: &'static str,
}

impl Source {
    fn new(brokers: usize, group_protocol: &'static str) -> Self {
        let addresses = (0..brokers).map(|_| [free_address(), free_address()]).collect();
        Self { scratch: Scratch::new(), addresses, commands: Vec::new(), dirs: Vec::new(), group_protocol }
    }

    fn listeners(&self, broker: usize) -> String {
        let [plain, sasl] = self.addresses[broker];
        format!("PLAINTEXT://{plain},SASL_PLAINTEXT://{sasl}")
    }

    fn start(&mut self) -> Vec<Process> {
        let start = |command: &mut Command| Process::start(command.stdout(child_log()).stderr(child_log()));
        let (processes, deadline) = (self.commands.iter_mut().map(start).collect(), Instant::now() + TIMEOUT);
        while self.addresses.iter().flatten().any(|address| TcpStream::connect(address).is_err()) {
            assert!(Instant::now() < deadline, "Kafka isn't up within {TIMEOUT:?}");
            std::thread::sleep(Duration::from_millis(200));
        }
        processes
    }

    fn bootstrap(&self, listener: usize) -> String {
        self.addresses.iter().map(|both| both[listener].to_string()).collect::<Vec<_>>().join(",")
    }

    fn client(&self, step: &str) -> Command {
        let mut command = Command::new(python().expect("checked by the test"));
        command.arg(root().join("tests/interop/python/import_kafka.py"));
        command
            .args([step, &self.bootstrap(0), &self.bootstrap(1)])
            .env("GROUP_PROTOCOL", self.group_protocol);
        command
    }

    /// All that clients can read.
    fn dump(&self) -> Vec<String> {
        let output = self.client("dump").stderr(Stdio::inherit()).output().expect("Python starts");
        assert!(output.status.success());
        let quotas = loggos_ok(&["quota", "list", "--json", "--bootstrap", &self.bootstrap(0)]);
        String::from_utf8_lossy(&output.stdout).lines().chain(quotas.lines()).map(str::to_owned).collect()
    }

    fn assert_reads(&self, expected: &[String], from: &str) {
        let found = self.dump();
        let differs = (0..expected.len().max(found.len())).find(|at| expected.get(*at) != found.get(*at));
        let around =
            |lines: &[String], at: usize| lines[at.saturating_sub(12)..lines.len().min(at + 4)].join("\n");
        if let Some(at) = differs {
            panic!("expected\n{}\nbut {from} has\n{}", around(expected, at), around(&found, at));
        }
    }

    fn import_and_start(&self) -> Vec<Server> {
        let brokers = 0..self.dirs.len();
        let summaries: Vec<String> = brokers.clone().map(|at| format!("{at}.summary")).collect();
        for (dirs, summary) in self.dirs.iter().zip(&summaries) {
            self.scratch.ok(&format!("import kafka {dirs} --summarize {summary}"));
        }
        let peers: Vec<String> = brokers.map(|_| free_address().to_string()).collect();
        let start = |(at, dirs): (usize, &String)| {
            let line = format!("import kafka {dirs} {} --data-dir loggos{at}", summaries.join(" "));
            self.scratch.run(&line, 0, &["(1 unfinished)"]);
            let (listeners, servers) = (format!("listeners={}", self.listeners(at)), peers.join(","));
            let mut flags =
                vec!["--servers", &servers, "--peer-listen", &peers[at], "--bulk-listen", ANY_PORT];
            flags.extend(
                SHARED
                    .into_iter()
                    .chain([listeners.as_str(), STANDARD_AUTHORIZER])
                    .flat_map(|pair| ["--set", pair]),
            );
            let addresses = Addresses { kafka: self.addresses[at][0], ..Addresses::free() };
            Server::at(&self.scratch.path(&format!("loggos{at}")), addresses, Vec::new(), &flags)
        };
        let mut servers: Vec<Server> = self.dirs.iter().enumerate().map(start).collect();
        let logs: Vec<_> = servers.iter_mut().map(Server::spawn).collect();
        servers.iter_mut().zip(logs).for_each(|(server, log)| server.wait_up(log));
        servers
    }

    /// The first `clean` processes shut down, and the others are killed.
    fn move_and_return(mut self, clean: usize) {
        let mut processes = self.start();
        let mut filling = Process::start(self.client("fill").stdin(Stdio::piped()).stdout(Stdio::piped()));
        let mut line = String::new();
        BufReader::new(filling.stdout.take().expect("piped")).read_line(&mut line).expect("a line");
        assert_eq!(line, "filled\n");
        loggos_ok(&["quota", "set", "alice", "--produce", "10MB/s", "--bootstrap", &self.bootstrap(0)]);
        let expected = self.dump();
        self.scratch.run(
            &format!("import kafka {} --data-dir early", self.dirs[0]),
            1,
            &["Kafka is running"],
        );
        for process in &mut processes[..clean] {
            process.stop();
        }
        drop(processes);
        let dirs = self.dirs.iter().flat_map(|dirs| dirs.split(' '));
        let originals: Vec<PathBuf> = dirs.map(|dir| self.scratch.path(dir)).collect();
        let before = contents(&originals);

        let servers = self.import_and_start();
        self.assert_reads(&expected, "Loggos");
        writeln!(filling.stdin.take().expect("piped")).expect("the producer is alive");
        assert!(filling.wait().expect("it ends").success(), "the open transaction commits");
        assert!(self.client("resume").status().expect("Python starts").success());
        drop(servers);

        assert!(contents(&originals) == before, "Kafka's files have changed");
        let _processes = self.start();
        self.assert_reads(&expected, "the restarted Kafka");
    }
}

#[test]
#[ignore = "starts three JVMs twice"]
fn apache_kafka_in_kraft_mode_is_imported() {
    let Some((java, _)) = Java::fetched(kafka::PEER).zip(python()) else { return };
    let (java, mut source) = (java.heap("300m").lean(), Source::new(3, "consumer"));
    let controllers = [free_port(), free_port(), free_port()];
    for index in 0..3 {
        let dir = source.scratch.path(&index.to_string());
        fs::create_dir(&dir).expect("a directory");
        let properties = format!(
            "{}\n{SMALL_AND_QUICK}{CONTROLLER_LOGIN}{STANDARD_AUTHORIZER}\nlog.dirs={1}/a,{1}/b\n\
             metadata.log.dir={1}/m\nmetadata.log.max.record.bytes.between.snapshots=4096\n",
            SHARED.join("\n"),
            dir.display()
        );
        let config = kafka::Config {
            dir: &dir,
            controllers: &controllers,
            index,
            listeners: &source.listeners(index),
            // So that no machine has all of the coordinators' partitions.
            replication_factor: 2,
            properties: &properties,
            format_flags: &[],
        };
        source.commands.push(config.format(&java).expect("Kafka's storage is formatted"));
        source.dirs.push(format!("{index}/a {index}/b {index}/m"));
    }
    source.move_and_return(1);
}

#[test]
#[ignore = "starts two JVMs twice"]
fn apache_kafka_in_zookeeper_mode_is_imported() {
    let both = Java::fetched("kafka-on-zookeeper").zip(Java::fetched(zookeeper::PEER));
    let Some(((java, zookeeper_java), _)) = both.zip(python()) else { return };
    let (mut source, port) = (Source::new(1, "classic"), free_port());
    let text = format!(
        "{}\n{SMALL_AND_QUICK}broker.id=1\nlisteners={}\nlog.dirs={}\nzookeeper.connect=127.0.0.1:{port}/kafka\n\
         zookeeper.connection.timeout.ms=120000\nauthorizer.class.name=kafka.security.authorizer.AclAuthorizer\n\
         offsets.topic.replication.factor=1\ntransaction.state.log.replication.factor=1\n\
         transaction.state.log.min.isr=1\n",
        SHARED.join("\n"),
        source.listeners(0),
        source.scratch.path("logs").display()
    );
    source.scratch.write("server.properties", text);
    let mut broker = java.heap("300m").lean().command();
    broker.arg("kafka.Kafka").arg(source.scratch.path("server.properties"));
    let server = zookeeper::command(&zookeeper_java.heap("200m").lean(), &source.scratch.path(""), port, "");
    source.commands = vec![broker, server.expect("zoo.cfg is written")];
    source.dirs.push("logs data".to_owned());
    source.move_and_return(2);
}
