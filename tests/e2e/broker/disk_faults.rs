//! A lone server whose disk fails, or that runs short of file descriptors.

use loggos_harness::wire::{Client, batch, name};
use loggos_harness::{STEADY, Server, eventually, http_get, loggos_ok};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use tempfile::TempDir;

use crate::http_records::fixture::Http;
use crate::support::faulty_disk::{Fault, FaultyDisk};
use crate::support::produce_load::{Plan, ProduceLoad, check};
use crate::support::requests::{end, written};

fn start(wrapper: &[&str], extra: &[&str]) -> (Server, FaultyDisk, TempDir) {
    let (disk, dir) =
        (FaultyDisk::new(), TempDir::with_prefix("loggos-faults-").expect("a temporary directory"));
    let mut server = disk.server(dir.path(), wrapper, &[&STEADY[..], &["--broker-id", "1"], extra].concat());
    server.restart();
    (server, disk, dir)
}

fn is_offline(server: &Server) -> bool {
    http_get(server.addresses().http, "/metrics")
        .1
        .lines()
        .any(|line| line == "loggos_broker_log_dir_offline 1")
}

#[test]
fn a_lone_server_serves_reads_from_a_failed_disk_and_recovers_by_itself() {
    let (mut server, disk, _dir) = start(&[], &["--set", "loggos.checkpoint.interval.ms=200"]);
    let (bootstrap, http) = (server.bootstrap(), server.addresses().http);
    Client::connect(&server).create("alone", &[1], &[]);
    let plan =
        Plan { bootstrap, topic: "alone".to_owned(), partitions: 1, idempotent: true, record_bytes: 100 };
    let load = ProduceLoad::start(plan.clone());
    for (fault, part) in [(Fault::FailedSyncs, ".log"), (Fault::Failed, "/")] {
        load.wait_for(100);
        disk.inject(fault, part);
        eventually("the directory is offline", || is_offline(&server));
        let (status, why) = http_get(http, "/readyz");
        assert!(status == 503 && why.contains("has failed") && why.contains("Input/output error"), "{why}");
        if part == ".log" {
            check(&plan, &load.snapshot());
        } else {
            // It writes to the coordinator's files.
            let topic = create_topics_request::CreatableTopic::default().with_name(name("more"));
            let topic = topic.with_num_partitions(1).with_replication_factor(1);
            let mut client = Client::connect(&server);
            client.send(7, &CreateTopicsRequest::default().with_topics(vec![topic])).expect("it is sent");
            eventually("it says so", || {
                http_get(http, "/readyz").1.contains("the coordination server has failed")
            });
        }
        disk.heal();
        eventually("it is ready", || http_get(http, "/readyz").0 == 200);
        assert!(!is_offline(&server));
    }
    load.wait_for(100);
    check(&plan, &load.end());
    eventually("the console works", || http_get(http, "/api/topics").1.contains("alone"));
    assert_eq!(server.stop(), Some(0));
}

#[test]
fn a_failure_to_create_a_segment_takes_the_directory_offline_until_recovery() {
    let (server, _disk, dir) = start(&[], &[]);
    let mut client = Client::connect(&server);
    client.create("rolls", &[1], &[("segment.bytes", "100")]);
    written(&mut client, "rolls", -1);
    let obstacle = dir.path().join("broker/rolls-0/00000000000000000001.log");
    std::fs::create_dir(&obstacle).expect("something is in the way");
    assert_eq!(client.produce("rolls", batch().to_bytes()), ErrorCode::KAFKA_STORAGE_ERROR);
    std::fs::remove_dir(&obstacle).expect("it goes");
    server.logs(&["the broker restarts to recover its logs"]);
    eventually("it is ready", || http_get(server.addresses().http, "/readyz").0 == 200);
    written(&mut Client::connect(&server), "rolls", -1);
    assert_eq!(end(&server, "rolls"), 2);
}

#[test]
fn running_out_of_descriptors_is_no_failure_of_the_disk() {
    let (server, _disk, dir) = start(&[], &["--set", "loggos.checkpoint.interval.ms=50"]);
    let mut client = Client::connect(&server);
    client.create("steady", &[1], &[]);
    client.create("unwritten", &[1], &[]);
    written(&mut client, "steady", -1);
    let addresses = std::fs::read(dir.path().join("addresses.json")).expect("it is up");
    let pid = serde_json::from_slice::<serde_json::Value>(&addresses).expect("JSON")["pid"].as_i64();
    let (pid, maximum) = (pid.and_then(|pid| Pid::from_raw(pid as i32)), getrlimit(Resource::Nofile).maximum);
    assert!(pid.is_some());
    let before = prlimit(pid, Resource::Nofile, Rlimit { current: Some(3), maximum }).expect("a limit");
    eventually("a checkpoint finds no descriptor", || {
        written(&mut client, "steady", -1);
        server.log().contains("Too many open files")
    });
    assert_eq!(client.produce("unwritten", batch().to_bytes()), ErrorCode::KAFKA_STORAGE_ERROR);
    prlimit(pid, Resource::Nofile, before).expect("the old limit");
    written(&mut client, "unwritten", -1);
    written(&mut client, "steady", -1);
    assert!(!is_offline(&server) && !server.log().contains("has failed"), "{}", server.log());
}

#[test]
fn appends_that_wait_to_close_a_file_hold_up_no_other_topic() {
    let (server, disk, _dir) = start(&["prlimit", "--nofile=200"], &["--threads", "1"]);
    loggos_ok(&["topic", "create", "many", "--partitions", "200", "--bootstrap", &server.bootstrap()]);
    let (mut wide, mut other) = (Client::connect(&server), Client::connect(&server));
    other.create("other", &[1], &[]);
    let data = produce_request::PartitionProduceData::default().with_records(Some(batch().to_bytes()));
    let topic = produce_request::TopicProduceData::default()
        .with_name(name("many"))
        .with_partition_data((0..200).map(|index| data.clone().with_index(index)).collect());
    let request =
        ProduceRequest::default().with_acks(-1).with_timeout_ms(60_000).with_topic_data(vec![topic]);
    wide.call(9, &request);
    written(&mut other, "other", -1);
    disk.inject(Fault::Hung, "/many-");
    wide.send(9, &request).expect("it is sent");
    (0..20).for_each(|_| written(&mut other, "other", -1));
    disk.heal();
    let response = wide.receive::<ProduceRequest>(9).expect("a response");
    assert!(response.responses[0].partition_responses.iter().all(|partition| partition.error_code == 0));
}

#[test]
fn a_record_from_http_is_not_resent_after_its_append() {
    let (server, disk, _dir) = start(&[], &[]);
    let http = Http::at(server.addresses().http);
    Client::connect(&server).create("posted", &[1], &[]);
    http.lines("posted", 0, "1");
    disk.inject(Fault::Failed, "journal");
    let (status, body) = http.call("POST", "/topics/posted/records", &[], "2");
    assert!(status == 503 && body.to_string().contains("after the append"), "{status} {body}");
}
