//! Partitions are reassigned under load, throttled or not, and reassignments are cancelled; brokers are
//! drained; consumers fetch from the nearest replica.

use loggos_harness::cluster::Cluster;
use loggos_harness::{DEADLINE, Server, binary, eventually, http_get, loggos_ok};
use rdkafka::Offset;

use crate::support::librdkafka;
use crate::support::produce_load::{Plan, ProduceLoad, check};

const PARTITIONS: i32 = 4;
const RECORDS_BETWEEN: usize = 300;
const BULKY: [&str; 3] = ["bulky-1", "bulky-2", "bulky-3"];

/// Three brokers, and a topic of two replicas under a produce load.
fn under_load(topic: &str) -> (Cluster, String, Plan, ProduceLoad) {
    let cluster = Cluster::combined(&[]);
    let here = cluster.bootstrap();
    create(topic, PARTITIONS, 2, &here);
    eventually("in sync", || cluster.in_sync(topic) == Some(2));
    let plan = Plan::on(&cluster, topic, PARTITIONS);
    let load = ProduceLoad::start(plan.clone());
    load.wait_for(RECORDS_BETWEEN);
    (cluster, here, plan, load)
}

fn create(topic: &str, partitions: i32, replicas: i32, here: &str) {
    let (partitions, replicas) = (partitions.to_string(), replicas.to_string());
    let what = ["topic", "create", topic, "--partitions", &partitions, "--replication-factor", &replicas];
    loggos_ok(&[&what[..], &["--bootstrap", here]].concat());
}

#[test]
fn a_topic_moves_under_load_and_nothing_is_lost() {
    let (cluster, here, plan, load) = under_load("moved");
    let before = cluster.rows("moved");
    let dry = ["topic", "reassign", "moved", "--brokers", "11,12", "--dry-run", "--bootstrap", &here];
    let output = loggos_ok(&dry);
    assert!(output.contains("->"), "something would move: {output}");
    assert_eq!(replicas(&before), replicas(&cluster.rows("moved")), "a dry run moves nothing");
    loggos_ok(&["topic", "reassign", "moved", "--brokers", "11,12", "--bootstrap", &here]);
    for row in cluster.rows("moved") {
        let mut on: Vec<&str> = row[3].split(',').collect();
        on.sort_unstable();
        assert_eq!(on, ["11", "12"], "partition {} has moved", row[0]);
    }
    load.wait_for(RECORDS_BETWEEN);
    loggos_ok(&[
        "topic",
        "reassign",
        "moved",
        "--replication-factor",
        "3",
        "--throttle",
        "50000000",
        "--bootstrap",
        &here,
    ]);
    assert_eq!(cluster.in_sync("moved"), Some(3));
    let described = loggos_ok(&["topic", "describe", "moved", "--bootstrap", &here]);
    assert!(!described.contains("throttled"), "the throttle is taken back: {described}");
    load.wait_for(RECORDS_BETWEEN);
    check(&plan, &load.end());
}

fn replicas(rows: &[Vec<String>]) -> Vec<String> {
    rows.iter().map(|row| row[3].clone()).collect()
}

#[test]
fn a_throttled_reassignment_takes_its_time_and_can_be_cancelled() {
    let cluster = Cluster::combined(&[]);
    let here = cluster.bootstrap();
    create("slow", 1, 1, &here);
    let plan = Plan::on(&cluster, "slow", 1);
    let load = ProduceLoad::start(plan.clone());
    load.wait_for(4 * RECORDS_BETWEEN);
    let before = replicas(&cluster.rows("slow"));
    for broker in broker_ids(&here) {
        let rate = "follower.replication.throttled.rate=1";
        kafka_configs(&here, &broker, rate);
    }
    loggos_ok(&[
        "topic",
        "alter",
        "slow",
        "--config",
        "follower.replication.throttled.replicas=*",
        "--bootstrap",
        &here,
    ]);
    let mut moving = std::process::Command::new(binary())
        .args(["topic", "reassign", "slow", "--replication-factor", "3", "--bootstrap", &here])
        .stdout(std::process::Stdio::null())
        .spawn()
        .expect("the binary starts");
    eventually("it moves", || cluster.rows("slow").first().is_some_and(|row| row[3].split(',').count() == 3));
    load.wait_for(RECORDS_BETWEEN);
    assert!(moving.try_wait().expect("our own child").is_none(), "one byte a second takes longer");
    let preview = loggos_ok(&["topic", "reassign", "slow", "--cancel", "--dry-run", "--bootstrap", &here]);
    assert!(preview.contains("would be cancelled"), "{preview}");
    // This fails if the dry run has left nothing to cancel.
    loggos_ok(&["topic", "reassign", "slow", "--cancel", "--bootstrap", &here]);
    eventually("it is where it was", || replicas(&cluster.rows("slow")) == before);
    assert!(moving.wait().expect("it ends").success(), "there is nothing left to wait for");
    load.wait_for(RECORDS_BETWEEN);
    check(&plan, &load.end());
}

#[test]
fn a_move_outlives_its_tool_and_its_controller() {
    let dir = tempfile::TempDir::with_prefix("loggos-moves-").expect("a temporary directory");
    let mut servers = loggos_harness::combined::cluster(&dir, &[]);
    let here: Vec<String> = servers.iter().map(Server::bootstrap).collect();
    let here = here.join(",");
    let topic = "orphan";
    create(topic, PARTITIONS, 2, &here);
    loggos_ok(&["topic", "alter", topic, "--config", "min.insync.replicas=1", "--bootstrap", &here]);
    let plan = Plan {
        bootstrap: here.clone(),
        topic: topic.to_owned(),
        partitions: PARTITIONS,
        idempotent: true,
        record_bytes: 150,
    };
    let load = ProduceLoad::start(plan.clone());
    load.wait_for(4 * RECORDS_BETWEEN);
    let grow = |throttle| {
        let what = ["topic", "reassign", topic, "--replication-factor", "3", "--throttle", throttle];
        [&what[..], &["--bootstrap", &here]].concat()
    };
    let mut tool = std::process::Command::new(binary())
        .args(grow("1000"))
        .stdout(std::process::Stdio::null())
        .spawn()
        .expect("the binary starts");
    let describe = || loggos_ok(&["topic", "describe", topic, "--bootstrap", &here]);
    let copies = |column: usize| -> Vec<usize> {
        let described = describe();
        let rows = described.lines().filter(|line| line.starts_with(|first: char| first.is_ascii_digit()));
        rows.map(|row| row.split_whitespace().nth(column).map_or(0, |list| list.split(',').count())).collect()
    };
    eventually("it moves", || copies(3) == [3; PARTITIONS as usize]);
    tool.kill().expect("it still runs: so few bytes a second take longer");
    tool.wait().expect("it ends");
    let listed = loggos_ok(&["broker", "list", "--bootstrap", &here]);
    let controller = listed.lines().find(|line| line.ends_with("controller") && !line.starts_with("broker"));
    let address = controller.and_then(|line| line.split_whitespace().nth(1)).expect("there is one");
    let controller = servers.iter_mut().find(|server| server.bootstrap() == address).expect("one of ours");
    controller.kill();
    load.wait_for(RECORDS_BETWEEN);
    controller.restart();
    assert!(copies(4).iter().any(|in_sync| *in_sync < 3), "the next controller goes on as slowly");
    loggos_ok(&grow("50000000"));
    assert_eq!(copies(4), [3; PARTITIONS as usize]);
    assert!(!describe().contains("throttled"), "the throttle is taken back");
    load.wait_for(RECORDS_BETWEEN);
    check(&plan, &load.end());
}

#[test]
fn batches_larger_than_what_one_fetch_may_take_are_copied_beside_busy_partitions() {
    let (cluster, here, plan, load) = under_load("busy");
    // Several topics, so that some have ids after the busy one's.
    for topic in BULKY {
        create(topic, 1, 1, &here);
        let producer = librdkafka::producer(&here, "batch.size=900000 linger.ms=200");
        for _ in 0..30 {
            let record = rdkafka::producer::BaseRecord::<(), _>::to(topic).payload(&[7; 50_000]);
            producer.send(record).expect("capacity in the queue");
        }
        rdkafka::producer::Producer::flush(&producer, DEADLINE).expect("all is acknowledged");
    }
    for topic in BULKY {
        let more = ["topic", "reassign", topic, "--replication-factor", "3", "--throttle", "5000000"];
        loggos_ok(&[&more[..], &["--bootstrap", &here]].concat());
        assert_eq!(cluster.in_sync(topic), Some(3));
    }
    check(&plan, &load.end());
}

fn broker_ids(here: &str) -> Vec<String> {
    let listed = loggos_ok(&["broker", "list", "--bootstrap", here]);
    listed.lines().skip(1).filter_map(|line| line.split_whitespace().next().map(str::to_owned)).collect()
}

/// Sets a broker's config with librdkafka's admin client.
fn kafka_configs(here: &str, broker: &str, pair: &str) {
    use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, ResourceSpecifier};
    let admin: AdminClient<_> = librdkafka::client(here, "");
    let (name, value) = pair.split_once('=').expect("a pair");
    let resource = ResourceSpecifier::Broker(broker.parse().expect("a number"));
    let change = AlterConfig::new(resource).set(name, value);
    let altered = futures::executor::block_on(admin.alter_configs([&change], &AdminOptions::new()));
    altered.expect("a response").into_iter().for_each(|one| {
        one.expect("it is set");
    });
}

#[test]
fn a_drained_broker_leads_and_keeps_nothing() {
    let (cluster, here, plan, load) = under_load("kept");
    assert!(cluster.leaders("kept").contains("11"), "leaders are spread");
    loggos_ok(&["broker", "drain", "11", "--bootstrap", &here]);
    eventually("it leads nothing", || !cluster.leaders("kept").contains("11"));
    load.wait_for(RECORDS_BETWEEN);
    loggos_ok(&["broker", "drain", "11", "--replicas", "--bootstrap", &here]);
    for row in cluster.rows("kept") {
        assert!(!row[3].split(',').any(|broker| broker == "11"), "partition {} has left: {}", row[0], row[3]);
    }
    let described = loggos_ok(&["broker", "describe", "11", "--bootstrap", &here]);
    assert!(!described.contains("kept-"), "it keeps nothing: {described}");
    load.wait_for(RECORDS_BETWEEN);
    check(&plan, &load.end());
}

#[test]
fn a_consumer_reads_from_the_replica_in_its_rack() {
    let first = Server::start(&["--rack", "a"]);
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let near = Server::start(&["--coordinator", &coordinator, "--broker-id", "21", "--rack", "b"]);
    let here = first.bootstrap();
    let cluster = Cluster { first: Some(first), brokers: vec![near] };
    create("near", 1, 2, &here);
    eventually("in sync", || cluster.in_sync("near") == Some(2));
    let plan = Plan::on(&cluster, "near", 1);
    let load = ProduceLoad::start(plan.clone());
    load.wait_for(RECORDS_BETWEEN);
    let acknowledged = load.end();
    let leader = cluster.rows("near")[0][1].clone();
    let racks = if leader == "21" { ("b", "a") } else { ("a", "b") };
    for rack in [racks.0, racks.1] {
        let consumer =
            librdkafka::consumer(&here, "near", &format!("client.rack={rack} enable.auto.commit=false"));
        librdkafka::assign(&consumer, "near", [0], Offset::Beginning);
        let deadline = std::time::Instant::now() + DEADLINE;
        let (mut read, expected) = (0, acknowledged.values().map(Vec::len).sum::<usize>());
        while read < expected {
            assert!(std::time::Instant::now() < deadline, "rack {rack}: {read} of {expected} are read");
            if let Some(message) = consumer.poll(std::time::Duration::from_millis(100)) {
                message.expect("a record");
                read += 1;
            }
        }
    }
    let metrics = |at: &Server| http_get(at.addresses().http, "/metrics").1;
    let (follower, ours) = if leader == "21" {
        (cluster.first.as_ref().expect("it's there"), &cluster.brokers[0])
    } else {
        (&cluster.brokers[0], cluster.first.as_ref().expect("it's there"))
    };
    let given = |at| {
        let text = metrics(at);
        let line = text
            .lines()
            .find(|line| line.starts_with("loggos_broker_near_fetches_total "))
            .map(str::to_owned);
        line.and_then(|line| line.split(' ').nth(1).and_then(|value| value.parse::<f64>().ok()))
            .unwrap_or(0.0)
    };
    assert!(given(follower) > 0.0, "the follower served the consumer near it");
    assert_eq!(given(ours), 0.0, "the leader served its own rack as the leader");
}
