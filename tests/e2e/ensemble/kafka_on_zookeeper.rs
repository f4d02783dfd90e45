//! Apache Kafka 3.9 in ZooKeeper mode on our ensemble: three brokers elect a controller, create topics,
//! reassign, and serve producers and consumers, while a broker and each coordinator are killed in turn. It
//! takes minutes, so only `make interop` runs it.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use loggos_harness::{Ensemble, Java, Process, free_port};
use rdkafka::Offset;
use rdkafka::message::Message;
use rdkafka::producer::{FutureProducer, FutureRecord};
use tempfile::TempDir;

use crate::support::librdkafka;

const BROKERS: usize = 3;
const PARTITIONS: i32 = 6;
/// Enough for three JVMs on a small machine.
const TIMEOUT: Duration = Duration::from_secs(180);

struct Cluster {
    java: Java,
    brokers: Vec<Option<Process>>,
    ensemble: Ensemble,
    ports: Vec<u16>,
    dir: TempDir,
}

impl Cluster {
    fn start(java: Java) -> Self {
        let dir = TempDir::with_prefix("loggos-kafka-").expect("a temporary directory");
        let ports = (0..BROKERS).map(|_| free_port()).collect();
        let mut cluster = Self { dir, java, ensemble: Ensemble::form(&[]), brokers: Vec::new(), ports };
        for broker in 0..BROKERS {
            let started = cluster.start_broker(broker);
            cluster.brokers.push(Some(started));
        }
        cluster
    }

    fn start_broker(&self, broker: usize) -> Process {
        let home = self.dir.path().join(format!("broker-{broker}"));
        std::fs::create_dir_all(&home).expect("a directory");
        let file = home.join("server.properties");
        let text = format!(
            "broker.id={broker}\nlisteners=PLAINTEXT://127.0.0.1:{}\nzookeeper.connect={}/kafka\nlog.dirs={}\n\
             zookeeper.session.timeout.ms=6000\noffsets.topic.replication.factor=3\nnum.network.threads=2\n\
             transaction.state.log.replication.factor=3\ndefault.replication.factor=3\nmin.insync.replicas=2\n\
             group.initial.rebalance.delay.ms=0\ncontrolled.shutdown.enable=false\nnum.io.threads=2\n",
            self.ports[broker],
            self.ensemble.addresses(),
            home.join("logs").display()
        );
        std::fs::write(&file, text).expect("a file");
        let mut command = self.java("320m", "kafka.Kafka");
        let log = std::fs::File::options().create(true).append(true).open(home.join("log")).expect("a log");
        let errors = log.try_clone().expect("another handle");
        Process::start(command.arg(file).stdin(Stdio::null()).stdout(log).stderr(errors))
    }

    fn java(&self, heap: &str, main: &str) -> Command {
        let mut command = self.java.clone().heap(heap).lean().log_level("info").command();
        command.arg(main);
        command
    }

    /// Runs one of Kafka's tools, and returns its output.
    fn tool(&self, main: &str, arguments: &[&str]) -> String {
        let mut command = self.java("200m", main);
        command.args(arguments).args(["--bootstrap-server", &self.bootstrap()]).stdin(Stdio::null());
        let output = command.output().expect("java runs");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success(),
            "{main} {arguments:?}: {text}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        text
    }

    fn topics(&self, arguments: &[&str]) -> String {
        self.tool("org.apache.kafka.tools.TopicCommand", arguments)
    }

    fn bootstrap(&self) -> String {
        self.ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",")
    }

    /// A node's text in Kafka's part of the tree, and its stat's version.
    async fn node(&self, path: &str) -> Option<(String, i32)> {
        let client = zookeeper_client::Client::connect(&self.ensemble.addresses()).await.ok()?;
        let (data, stat) = client.get_data(&format!("/kafka{path}")).await.ok()?;
        Some((String::from_utf8(data).expect("text"), stat.version))
    }

    async fn controller(&self) -> Option<usize> {
        let (text, _) = self.node("/controller").await?;
        let value: serde_json::Value = serde_json::from_str(&text).ok()?;
        value["brokerid"].as_u64().and_then(|id| usize::try_from(id).ok())
    }
}

fn eventually(what: &str, condition: impl FnMut() -> bool) {
    loggos_harness::eventually_within(TIMEOUT, what, condition);
}

async fn produce(bootstrap: &str, numbers: std::ops::Range<u32>) {
    let producer: FutureProducer =
        librdkafka::client(bootstrap, "acks=all enable.idempotence=true message.timeout.ms=180000");
    let sends = numbers.map(|number| {
        let (producer, text) = (producer.clone(), number.to_string());
        async move {
            let record = FutureRecord::to("orders").key(&text).payload(&text);
            producer.send(record, TIMEOUT).await.map_err(|(error, _)| error).expect("acknowledged");
        }
    });
    futures::future::join_all(sends).await;
}

/// Every number below `end`, each once.
fn consume(bootstrap: &str, end: u32) {
    let consumer = librdkafka::consumer(bootstrap, &format!("check-{end}"), "check.crcs=true");
    librdkafka::assign(&consumer, "orders", 0..PARTITIONS, Offset::Beginning);
    let mut found = Vec::new();
    let deadline = Instant::now() + TIMEOUT;
    while found.len() < end as usize {
        assert!(Instant::now() < deadline, "{} of {end} came", found.len());
        if let Some(Ok(message)) = consumer.poll(Duration::from_millis(200)) {
            let text = std::str::from_utf8(message.payload().expect("a payload")).expect("text");
            found.push(text.parse::<u32>().expect("a number"));
        }
    }
    found.sort_unstable();
    assert!(found.iter().copied().eq(0..end), "each once");
}

#[test]
#[ignore = "minutes long; make interop runs it"]
fn three_brokers_of_apache_kafka_run_on_our_coordinator() {
    let Some(java) = Java::fetched("kafka-on-zookeeper") else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let mut cluster = Cluster::start(java);
    let registered = |cluster: &Cluster, id: usize| {
        runtime.block_on(cluster.node(&format!("/brokers/ids/{id}"))).is_some()
    };
    for broker in 0..BROKERS {
        eventually("all brokers are registered", || registered(&cluster, broker));
    }
    eventually("a controller", || runtime.block_on(cluster.controller()).is_some());
    let (partitions, bootstrap) = (PARTITIONS.to_string(), cluster.bootstrap());
    cluster.topics(&[
        "--create",
        "--topic",
        "orders",
        "--partitions",
        &partitions,
        "--replication-factor",
        "3",
    ]);
    runtime.block_on(produce(&bootstrap, 0..1000));
    consume(&bootstrap, 1000);

    // The controller dies, and another is elected in a new epoch.
    let controller = runtime.block_on(cluster.controller()).expect("a controller");
    let (epoch, _) = runtime.block_on(cluster.node("/controller_epoch")).expect("an epoch");
    cluster.brokers[controller].take().expect("it runs").kill();
    eventually("another controller", || {
        runtime.block_on(cluster.controller()).is_some_and(|now| now != controller)
    });
    let (next, _) = runtime.block_on(cluster.node("/controller_epoch")).expect("an epoch");
    assert!(
        next.parse::<u32>().expect("a number") > epoch.parse().expect("a number"),
        "{epoch}, then {next}"
    );
    runtime.block_on(produce(&bootstrap, 1000..2000));
    cluster.brokers[controller] = Some(cluster.start_broker(controller));
    eventually("all replicas in sync", || {
        cluster
            .topics(&["--describe", "--topic", "orders", "--under-replicated-partitions"])
            .trim()
            .is_empty()
    });

    // A reassignment, as the tool writes it into the tree and the controller carries it out.
    let plan = cluster.dir.path().join("plan.json");
    let text = r#"{"version":1,"partitions":[{"topic":"orders","partition":0,"replicas":[1,2]},{"topic":"orders","partition":1,"replicas":[2,0]}]}"#;
    std::fs::write(&plan, text).expect("a file");
    let plan = plan.display().to_string();
    let reassign = "org.apache.kafka.tools.reassign.ReassignPartitionsCommand";
    cluster.tool(reassign, &["--execute", "--reassignment-json-file", &plan]);
    eventually("the reassignment is complete", || {
        !cluster.tool(reassign, &["--verify", "--reassignment-json-file", &plan]).contains("in progress")
    });
    let described = cluster.topics(&["--describe", "--topic", "orders"]);
    let row = described.lines().find(|line| line.contains("Partition: 0\t")).expect("a row").to_owned();
    assert!(row.contains("Replicas: 1,2"), "{described}");

    // Each coordinator is killed and restarted in turn: sessions survive, and no record is lost.
    let epochs = |cluster: &Cluster| runtime.block_on(cluster.node("/controller_epoch"));
    let before = epochs(&cluster);
    let mut end = 2000;
    for server in 0..3 {
        cluster.ensemble.nodes[server].kill();
        runtime.block_on(produce(&bootstrap, end..end + 1000));
        end += 1000;
        let later = format!("later-{server}");
        cluster.topics(&["--create", "--topic", &later, "--partitions", "3", "--replication-factor", "3"]);
        cluster.ensemble.nodes[server].start();
        let back = &cluster.ensemble.nodes[server];
        eventually("it is back", || ["leader", "follower"].contains(&back.mode().as_str()));
    }
    assert_eq!(epochs(&cluster), before, "the controller kept its session");
    consume(&bootstrap, end);
    cluster.topics(&["--delete", "--topic", "later-0"]);
    eventually("the topic is gone", || !cluster.topics(&["--list"]).lines().any(|topic| topic == "later-0"));
}
