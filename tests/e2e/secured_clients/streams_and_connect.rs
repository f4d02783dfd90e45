//! Kafka Streams and Kafka Connect, exactly once, with nothing but the files and ACLs of `loggos user
//! create`.

use loggos_harness::{free_port, loggos_ok};
use serde_json::json;

use super::fixture::Fixture;
use crate::compaction::jvm::{Program, eventually_slow, java};
use crate::support::scratch::Scratch;

/// Adds the words of `settings` to the file of the user `app`, and returns its path.
fn properties(site: &Fixture, settings: &str) -> String {
    site.dir.write("app.properties", site.read("app.properties") + &settings.replace(' ', "\n"));
    site.dir.path("app.properties").display().to_string()
}

fn as_server(site: &Fixture, line: &str) -> String {
    loggos_ok(&format!("{line} {}", site.server.as_server()).split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn assert_nothing_was_denied(site: &Fixture) {
    let audit = as_server(site, "consume __loggos_audit --from beginning --stop-at-end");
    assert!(audit.contains("User:app") && !audit.contains("denied"), "{audit}");
}

#[test]
#[ignore = "needs Kafka Streams: make interop"]
fn apache_kafka_streams_is_denied_nothing() {
    run_streams("classic");
}

#[test]
#[ignore = "needs Kafka Streams: make interop"]
fn apache_kafka_streams_group_is_denied_nothing_and_kafkas_tool_manages_it() {
    let (site, mut processor) = run_streams("streams");
    site.dir.ok("user create operator --admin");
    let (config, bootstrap) =
        (site.dir.path("operator.properties").display().to_string(), site.server.bootstrap());
    let shows = |line: &str, expected: &str| {
        let main = "org.apache.kafka.tools.streams.StreamsGroupCommand";
        let common = [main, "--bootstrap-server", &bootstrap, "--command-config", &config];
        let output =
            Program::start(java(loggos_harness::kafka::PEER).args(common).args(line.split(' '))).finish();
        assert!(output.contains(expected) && !output.contains("Error"), "{line}: {output}");
    };
    shows("--list --state", "Stable");
    shows("--describe --group SmokeTest --members --verbose", "TARGET-ACTIVE");
    shows("--describe --group SmokeTest --offsets", "SmokeTest-cntByCnt-repartition");
    processor.signal(rustix::process::Signal::TERM);
    processor.finish();
    eventually_slow("the group is empty", || as_server(&site, "group list").contains("Empty"));
    shows("--reset-offsets --group SmokeTest --input-topic data --to-earliest --execute", "NEW-OFFSET");
    shows("--delete --group SmokeTest --delete-all-internal-topics", "was successful");
    assert!(!as_server(&site, "group list").contains("SmokeTest"));
}

/// Runs Kafka's smoke test with this `group.protocol`, until it has pruned a repartition topic.
fn run_streams(protocol: &str) -> (Fixture, Program) {
    let site = Fixture::start(Scratch::new(), "");
    let outputs = "echo,max,min,min-suppressed,min-raw,dif,sum,sws-raw,sws-suppressed,cnt,avg,tagg,fk";
    for topic in outputs.split(',').chain(["data"]) {
        site.dir.ok(&format!("topic create {topic} --partitions 1"));
    }
    site.dir.ok(&format!(
        "user create app --streams SmokeTest --consume data,{outputs} --produce data,{outputs}"
    ));
    let directory = site.dir.path("").display().to_string();
    let settings = format!(
        "processing.guarantee=exactly_once_v2 commit.interval.ms=1000 repartition.purge.interval.ms=1000 \
         group.protocol={protocol} state.dir={directory}/state"
    );
    let file = properties(&site, &settings);
    let main = ["org.apache.kafka.streams.tests.StreamsSmokeTest", &file, "process"];
    let processor = Program::start(java("streams").arg(format!("-Djava.io.tmpdir={directory}")).args(main));
    processor.wait_for("-> RUNNING");
    // Any four bytes are an integer to it.
    let lines: String = (0..200).map(|number| format!("k{}:{number:04}\n", number % 7)).collect();
    site.dir.produce("data --key-separator :", lines);
    eventually_slow("it prunes its repartition topic", || {
        let described = as_server(&site, "topic describe SmokeTest-cntByCnt-repartition");
        let first_offset = described.lines().nth(3).and_then(|row| row.split_whitespace().nth(5));
        first_offset.expect("a partition") != "0"
    });
    assert_nothing_was_denied(&site);
    (site, processor)
}

#[test]
#[ignore = "needs Kafka Connect: make interop"]
fn apache_kafka_connect_is_denied_nothing() {
    let (site, port) = (Fixture::start(Scratch::new(), ""), free_port());
    site.dir.ok("user create app --connect etl --produce orders --consume orders --group connect-sink");
    let converter = "converter=org.apache.kafka.connect.storage.StringConverter";
    let mut settings = format!(
        "exactly.once.source.support=enabled key.{converter} value.{converter} plugin.discovery=service_load \
         listeners=http://127.0.0.1:{port}"
    );
    for (store, topic) in [("config", "configs"), ("offset", "offsets"), ("status", "status")] {
        settings += &format!(" {store}.storage.topic=etl-{topic} {store}.storage.replication.factor=1");
    }
    // Connect checks the configs of a topic that exists.
    site.dir.ok("topic create etl-status --config cleanup.policy=compact");
    let main = ["org.apache.kafka.connect.cli.ConnectDistributed", &properties(&site, &settings)];
    let worker = Program::start(java("streams").args(main));
    worker.wait_for("Finished starting connectors and tasks");
    site.dir.write("source", "one\n");
    for (name, class, key) in [("source", "FileStreamSource", "topic"), ("sink", "FileStreamSink", "topics")]
    {
        let config =
            json!({ "connector.class": class, "file": site.dir.path(name), key: "orders" }).to_string();
        let agent = ureq::Agent::config_builder().proxy(None).build().new_agent();
        let url = format!("http://127.0.0.1:{port}/connectors/{name}/config");
        eventually_slow(name, || agent.put(&url).content_type("application/json").send(&config).is_ok());
    }
    eventually_slow("the line arrives", || {
        std::fs::read(site.dir.path("sink")).is_ok_and(|text| text == b"one\n")
    });
    assert_nothing_was_denied(&site);
}
