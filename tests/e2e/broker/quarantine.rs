//! A panic in one group, transactional id or share partition reloads that one, and a second quarantines it.
//! Only a debug build has the fail points.

use loggos_harness::share::{ACCEPT, ack};
use loggos_harness::wire::{Client, text};
use loggos_harness::{Addresses, STEADY, Server, eventually, http_get, loggos_ok};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest};

use super::panics::failure_of;
use crate::groups::error_codes::{code, commit_of, committed, group, join, member};
use crate::queues::fixture::{Queue, attempt};
use crate::support::doctor::{Doctor, Kind, failed_checks};
use crate::support::scratch::Scratch;
use crate::transactions::raw::{COMMIT, OK, RawProducer, TOPIC};

struct Fixture {
    server: Server,
    scratch: Scratch,
}

impl Fixture {
    fn start() -> Self {
        let scratch = Scratch::new();
        std::fs::create_dir(scratch.path("fail-points")).expect("a directory");
        let variable = format!("LOGGOS_FAIL_POINTS={}", scratch.path("fail-points").display());
        let mut server =
            Server::at(&scratch.path("data"), Addresses::free(), vec!["env".to_owned(), variable], &[]);
        server.binary = env!("CARGO_BIN_EXE_loggos").into();
        server.restart_with(&[STEADY, ["--set", "group.min.session.timeout.ms=1"]].concat());
        Self { server, scratch }
    }

    fn run(&self, command: &[&str]) {
        loggos_ok(&[command, &["--bootstrap", &self.server.bootstrap()]].concat());
    }

    fn panic_once_at(&self, fail_point: &str) {
        std::fs::write(self.scratch.path("fail-points").join(fail_point), "").expect("a file");
    }

    fn wait_for_metric(&self, sample: &str) {
        eventually(sample, || {
            http_get(self.server.addresses().http, "/metrics").1.lines().any(|line| line == sample)
        });
    }

    fn assert_quarantined(&self, subject: &str) {
        self.server.logs(&[subject, "is quarantined"]);
        let (_, findings) = failed_checks(&self.server, "finding");
        assert!(
            findings.iter().any(|finding| finding.contains(&format!("doesn't serve {subject}"))),
            "{findings:?}"
        );
    }

    /// Checks that the server has survived. The harness reports the panics in its log with its exit status.
    fn stop(mut self) {
        let failure = failure_of(|| _ = self.server.stop());
        assert!(failure.contains("exit status: 0") && failure.contains("planted at"), "{failure}");
    }
}

fn heartbeat(client: &mut Client, id: &str, (member, generation): &(String, i32)) -> ErrorCode {
    let request = HeartbeatRequest::default()
        .with_group_id(group(id))
        .with_member_id(text(member))
        .with_generation_id(*generation);
    client.call(4, &request).error_code.into()
}

#[test]
fn a_group_is_reloaded_then_quarantined_and_can_be_deleted() {
    let fixture = Fixture::start();
    fixture.run(&["topic", "create", TOPIC]);
    let mut client = Client::connect(&fixture.server);
    let first = member(&mut client, "billing");
    assert_eq!(code(&client.call(9, &commit_of("billing", (&first.0, first.1), (7, ""), TOPIC))), 0);

    // A second member's JoinGroup waits for the first member, whose LeaveGroup panics after its removal.
    let mut waiting = Client::connect(&fixture.server);
    waiting.send(3, &join("billing", "", "range")).unwrap();
    eventually("a rebalance", || {
        heartbeat(&mut client, "billing", &first) == ErrorCode::REBALANCE_IN_PROGRESS
    });
    let leave = LeaveGroupRequest::default().with_group_id(group("billing")).with_member_id(text(&first.0));
    fixture.panic_once_at("group-step");
    let retry = ErrorCode::COORDINATOR_NOT_AVAILABLE.raw();
    assert_eq!(client.call(2, &leave).error_code, retry);
    assert_eq!(waiting.receive::<JoinGroupRequest>(3).unwrap().error_code, retry);
    assert_eq!(heartbeat(&mut client, "billing", &first), OK, "nothing of that step was kept");
    assert_eq!(committed(&mut client, "billing"), 7);

    fixture.panic_once_at("group-step");
    assert_eq!(client.call(2, &leave).error_code, retry);
    assert_eq!(heartbeat(&mut client, "billing", &first), ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    fixture.assert_quarantined("group billing");
    member(&mut client, "another");

    let quarantined = Doctor::of(&fixture.server).finds(Kind::Quarantine);
    fixture.run(&["group", "delete", "billing"]);
    quarantined.goes();
    member(&mut client, "billing");
    fixture.stop();
}

#[test]
fn a_group_that_panics_in_its_timer_and_while_it_loads_is_quarantined() {
    let fixture = Fixture::start();
    let mut client = Client::connect(&fixture.server);
    assert_eq!(client.call(3, &join("silent", "", "range").with_session_timeout_ms(3000)).error_code, 0);

    fixture.panic_once_at("group-load");
    fixture.panic_once_at("group-step");
    fixture.wait_for_metric("loggos_quarantined 1");
    fixture.wait_for_metric("loggos_contained_panics_total 2");
    fixture.stop();
}

#[test]
fn a_transactional_id_is_reloaded_then_quarantined() {
    let fixture = Fixture::start();
    fixture.run(&["topic", "create", TOPIC]);
    let mut producer = RawProducer::start(&fixture.server, "payments");
    assert_eq!(producer.add(3), OK);

    fixture.panic_once_at("transaction-step");
    assert_eq!(producer.end(3, COMMIT), OK, "its retry succeeds");
    producer.wait_for_state("CompleteCommit");

    fixture.panic_once_at("transaction-step");
    eventually("a quarantine", || {
        producer.describe().error_code == ErrorCode::COORDINATOR_LOAD_IN_PROGRESS.raw()
    });
    fixture.assert_quarantined("transactional id payments");
    RawProducer::start(&fixture.server, "another");
    fixture.stop();
}

#[test]
fn a_share_partition_is_reloaded_then_quarantined() {
    let fixture = Fixture::start();
    let queue = Queue::on(&fixture.server.bootstrap(), "jobs", 1, &[], &[]);
    queue.produce(0..4);
    fixture.panic_once_at("share-load");
    let mut member = queue.join();
    assert_eq!(member.acquire(4), attempt(0..4, 1));
    member.acknowledge(&[ack(0..=1, ACCEPT)]);

    fixture.panic_once_at("share-acknowledge");
    assert_eq!(member.try_acknowledge(&[ack(2..=3, ACCEPT)]), ErrorCode::NOT_LEADER_OR_FOLLOWER);
    eventually("a quarantine", || {
        member.send_fetch(&member.fetch_request(4, &[])).error == ErrorCode::KAFKA_STORAGE_ERROR
    });
    assert_eq!(queue.progress(), (2, 2), "only the confirmed acknowledgement is stored");
    fixture.assert_quarantined("partition jobs-0 of share group jobs");
    fixture.stop();
}
