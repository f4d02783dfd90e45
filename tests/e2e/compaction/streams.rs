//! Kafka Streams' own system tests under `exactly_once_v2`, with processors and servers killed and stores
//! restored from compacted changelogs. Each runs with a classic group and with a streams group (KIP-1071).

use loggos_harness::brokers::Brokers;
use loggos_harness::wire::{Client, text};
use loggos_harness::{Server, root, until};
use loggos_protocol::kafka::messages::ListGroupsRequest;
use rustix::process::Signal;

use super::jvm::{Cluster, Program, java};
use super::topic::cli;

/// What a processor prints every hundred records.
const PROGRESS: &str = "records from topic=data";

struct Application {
    cluster: Cluster,
    peer: &'static str,
    main: &'static str,
    /// The value of `group.protocol`.
    protocol: &'static str,
}

impl Application {
    fn new(peer: &'static str, main: &'static str, protocol: &'static str, topics: &str) -> Self {
        let cluster = Cluster::start();
        for topic in topics.split(' ') {
            cli(&cluster.servers[0], &format!("topic create {topic} --partitions 2 --replication-factor 3"));
        }
        Self { cluster, peer, main, protocol }
    }

    /// Gives a streams group a standby, and a session timeout like that of the classic members.
    fn configure(&self, group: &str) {
        let configs = [("streams.session.timeout.ms", "15000"), ("streams.num.standby.replicas", "1")];
        Brokers::new(&self.cluster.bootstrap()).configure_group(group, &configs);
    }

    /// The index of the server that coordinates a group.
    fn coordinator(&self, group: &str) -> usize {
        let request = ListGroupsRequest::default().with_types_filter(vec![text(self.protocol)]);
        let is_it = |server: &Server| {
            let listed = Client::connect(server).call(5, &request).groups;
            listed.iter().any(|one| one.group_id.as_str() == group)
        };
        until("a server lists the group", || self.cluster.servers.iter().position(is_it))
    }

    /// Starts an instance with an empty state directory.
    fn start(&self, name: &str, command: &str) -> Program {
        let dir = self.cluster.dir.path().display();
        let group = match self.protocol {
            "streams" => "group.protocol=streams",
            _ => "session.timeout.ms=10000",
        };
        let settings = format!(
            "processing.guarantee=exactly_once_v2 replication.factor=3 commit.interval.ms=1000 {group} \
             state.dir={dir}/{name}"
        );
        let (main, properties) = (
            format!("org.apache.kafka.streams.tests.{}", self.main),
            self.cluster.properties(name, &settings),
        );
        Program::start(java(self.peer).args([
            &format!("-Djava.io.tmpdir={dir}"),
            &main,
            &properties,
            command,
        ]))
    }

    /// Kills `processor` once the changelogs are compacted, and starts another, which must restore from them.
    fn replace(&self, processor: Program, name: &str, command: &str) -> Program {
        let topics = cli(&self.cluster.servers[0], "topic list");
        let changelog = topics.split_whitespace().find(|topic| topic.ends_with("-changelog"));
        self.cluster.wait_until_compacted(changelog.expect("a changelog"));
        assert!(!processor.output().contains("CLIENT-EXCEPTION"));
        drop(processor);
        let successor = self.start(name, command);
        successor.wait_for(PROGRESS);
        let has_restored =
            |line: &str| line.contains("Finished restoring") && !line.contains("number of 0 records");
        assert!(successor.output().lines().any(has_restored));
        successor
    }
}

#[test]
#[ignore = "needs Kafka Streams: make interop"]
fn apache_kafka_streams_eos_test_passes_under_kills() {
    eos_test("classic");
}

#[test]
#[ignore = "needs Kafka Streams: make interop"]
fn apache_kafka_streams_eos_test_passes_in_a_streams_group() {
    eos_test("streams");
}

fn eos_test(protocol: &'static str) {
    let mut application =
        Application::new("streams-eos", "StreamsEosTest", protocol, "data echo min sum repartition max cnt");
    application.configure("EosTest");
    let mut processor = application.start("first", "process-complex");
    let mut driver = application.start("driver", "run");
    processor.wait_for(PROGRESS);
    let coordinator = application.coordinator("EosTest");
    for server in (0..3).map(|turn| (coordinator + turn) % 3) {
        application.cluster.servers[server].kill();
        processor.wait_for_next(PROGRESS);
        application.cluster.servers[server].restart();
        processor = application.replace(processor, &format!("successor{server}"), "process-complex");
    }
    processor.wait_for_next("records from topic=repartition");
    for program in [&mut driver, &mut processor] {
        program.signal(Signal::TERM);
        program.finish();
    }
    assert!(processor.output().contains("EOS-TEST-CLIENT-CLOSED"));
    let mut verifier = application.start("verifier", "verify-complex");
    assert!(verifier.finish().contains("ALL-RECORDS-DELIVERED"));
}

#[test]
#[ignore = "needs Kafka Streams: make interop"]
fn apache_kafka_streams_smoke_test_passes_under_kills() {
    smoke_test("classic");
}

#[test]
#[ignore = "needs Kafka Streams: make interop"]
fn apache_kafka_streams_smoke_test_passes_in_a_streams_group() {
    smoke_test("streams");
}

fn smoke_test(protocol: &'static str) {
    let topics = "data echo max min min-suppressed min-raw dif sum sws-raw sws-suppressed cnt avg tagg fk";
    let mut application = Application::new("streams", "StreamsSmokeTest", protocol, topics);
    application.configure("SmokeTest");
    let (first, second) = (application.start("first", "process"), application.start("second", "process"));
    first.wait_for("-> RUNNING");
    second.wait_for("-> RUNNING");
    let source = root().join("tests/interop/streams/SmokeDriver.java");
    let mut driver = Program::start(java("streams").arg(source).arg(application.cluster.bootstrap()));
    driver.wait_for(" 3000 records produced");
    let coordinator = application.coordinator("SmokeTest");
    drop(second);
    application.cluster.servers[coordinator].kill();
    driver.wait_for(" 6000 records produced");
    application.cluster.servers[coordinator].restart();
    let last = application.replace(first, "third", "process");
    let verdict = driver.finish();
    assert!(verdict.contains("ALL-RECORDS-DELIVERED") && verdict.contains("\nSUCCESS"));
    assert!(!verdict.contains("PROCESSED-MORE-THAN-GENERATED") && !last.output().contains("FATAL"));
}
