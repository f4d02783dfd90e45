//! Kafka Streams' own system tests under `exactly_once_v2`, with processors and servers killed and stores
//! restored from compacted changelogs.

use rustix::process::Signal;

use super::jvm::{Cluster, Program, java};
use super::topic::cli;

/// What a processor prints every hundred records.
const PROGRESS: &str = "records from topic=data";

struct Application {
    cluster: Cluster,
    peer: &'static str,
    main: &'static str,
}

impl Application {
    fn new(peer: &'static str, main: &'static str, topics: &str) -> Self {
        let cluster = Cluster::start();
        for topic in topics.split(' ') {
            cli(&cluster.servers[0], &format!("topic create {topic} --partitions 2 --replication-factor 3"));
        }
        Self { cluster, peer, main }
    }

    /// Starts an instance with an empty state directory.
    fn start(&self, name: &str, command: &str) -> Program {
        let dir = self.cluster.dir.path().display();
        let settings = format!(
            "processing.guarantee=exactly_once_v2 replication.factor=3 commit.interval.ms=1000 \
             session.timeout.ms=10000 state.dir={dir}/{name}"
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
    let mut application =
        Application::new("streams-eos", "StreamsEosTest", "data echo min sum repartition max cnt");
    let mut processor = application.start("first", "process-complex");
    let mut driver = application.start("driver", "run");
    processor.wait_for(PROGRESS);
    for server in 0..3 {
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
    let topics = "data echo max min min-suppressed min-raw dif sum sws-raw sws-suppressed cnt avg tagg fk";
    let mut application = Application::new("streams", "StreamsSmokeTest", topics);
    let (first, second) = (application.start("first", "process"), application.start("second", "process"));
    first.wait_for("-> RUNNING");
    second.wait_for("-> RUNNING");
    let mut driver = application.start("driver", "run");
    driver.wait_for(" 3000 records produced");
    drop(second);
    application.cluster.servers[1].kill();
    driver.wait_for(" 6000 records produced");
    application.cluster.servers[1].restart();
    let last = application.replace(first, "third", "process");
    let verdict = driver.finish();
    assert!(verdict.contains("ALL-RECORDS-DELIVERED") && verdict.contains("\nSUCCESS"));
    assert!(!verdict.contains("PROCESSED-MORE-THAN-GENERATED") && !last.output().contains("FATAL"));
}
