//! Each kind of background work finishes while producers append as fast as they can (decision 0069).

use loggos_harness::brokers::{Brokers, batch_of, now};
use loggos_harness::wire::{Client, set_password};
use loggos_harness::{Server, eventually, http_get, slow_disk};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_trust::sasl::plain;

use super::fixture::{ANY_DISK, EAGER, Tiered};
use crate::authentication::fixture::{authenticate, connect, handshake};

const UNTIERED: (&str, &str) = ("remote.storage.enable", "false");
const RECORDS: i64 = 4000;

fn counter(server: &Server, name: &str) -> i64 {
    let metrics = http_get(server.addresses().http, "/metrics").1;
    metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap_or(0)
}

fn background_work(tiered: &Tiered, brokers: &Brokers) {
    let server = &tiered.servers[0];
    let scrubbed = counter(server, "loggos_broker_scrubbed_bytes_total ");

    tiered.alter("keyed", "cleanup.policy=compact");
    tiered.cli("topic reassign backlog --brokers 1,2 --replication-factor 2");
    assert_eq!(brokers.read("backlog", 0).len() as i64, RECORDS);
    let (status, found) = http_get(server.addresses().http, "/api/topics/keyed/records?text=last");
    assert!(status == 200 && found.contains("the last value"), "{found}");
    Client::connect(server).call(0, &set_password("alice", "secret"));
    let mut alice = connect(server, "SASL_PLAINTEXT");
    assert_eq!(handshake(&mut alice, "PLAIN", 1), 0);
    assert_eq!(authenticate(&mut alice, plain::message("alice", "secret")).error_code, 0);
    tiered.wait_until_in_sync("backlog", 2);
    tiered.alter("backlog", "remote.storage.enable=true local.retention.ms=1");
    tiered.wait_until_uploaded("backlog");
    eventually("the log is compacted", || brokers.read("keyed", 0).len() <= 2);
    eventually("the scrubber has read as much as the backlog has", || {
        counter(server, "loggos_broker_scrubbed_bytes_total ") >= scrubbed + RECORDS * 1000
    });
    eventually("the work has had to pause", || counter(server, "loggos_background_pauses_total ") > 0);
}

#[test]
fn background_work_finishes_under_full_load() {
    let mut tiered = Tiered::lone(&["--broker-id", "1"]);
    let (brokers, mut client) = (Brokers::new(&tiered.bootstrap()), Client::connect(&tiered.servers[0]));
    client.create("backlog", &[1], &[UNTIERED]);
    client.create("keyed", &[1], &[UNTIERED, ("max.compaction.lag.ms", "100")]);
    tiered.produce("backlog", RECORDS);
    for value in [&[7; 100_000][..]; 20].into_iter().chain([&b"the last value"[..]]) {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.push(&RecordView { timestamp: now(), key: Some(b"key"), value: Some(value), headers: &[] });
        brokers.produce("keyed", 0, &batch.build().to_bytes());
    }
    // After a restart the backlog has to be verified, and a slow disk is busy on any machine.
    let variables = slow_disk::environment(slow_disk::Delay::NETWORK).expect("a C compiler");
    let first = &mut tiered.servers[0];
    assert_eq!(first.stop(), Some(0));
    first.wrapper = vec!["env".to_owned()];
    first.wrapper.extend(variables.map(|(name, value)| format!("{name}={value}")));
    let listeners = format!("listeners=PLAINTEXT://{},SASL_PLAINTEXT://127.0.0.1:0", first.bootstrap());
    let settings = [&listeners, "log.cleaner.backoff.ms=100", "loggos.scrub.interval.ms=100"];
    let settings = settings.map(|setting| ["--set", setting]).concat();
    first.restart_with(
        &[&["--broker-id", "1", "--tier", &tiered.url], &EAGER[..], &ANY_DISK, &settings].concat(),
    );
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let options = ["--broker-id", "2", "--coordinator", &coordinator, "--tier", &tiered.url];
    tiered.servers.push(Server::start(&[&options[..], &EAGER].concat()));
    Client::connect(&tiered.servers[0]).create("load", &[1, 2], &[UNTIERED]);
    let batch = batch_of([[7; 1000]]);
    std::thread::scope(|scope| {
        let work = scope.spawn(|| background_work(&tiered, &brokers));
        let produce = || {
            let mut client = Client::connect(&tiered.servers[0]);
            (0..)
                .take_while(|_| !work.is_finished())
                .filter(|_| client.produce("load", batch.clone()).is_none())
                .count()
        };
        let acknowledged = std::thread::scope(|scope| {
            [(); 8].map(|()| scope.spawn(produce)).map(|one| one.join().expect("a producer"))
        });
        assert!(!acknowledged.contains(&0), "{acknowledged:?}");
    });
}
