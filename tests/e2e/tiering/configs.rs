//! Which topics may be tiered, and which are by default.

use loggos_harness::wire::{Client, text};
use loggos_harness::{Addresses, Server, eventually, loggos, loggos_ok, released_binary};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{AlterConfigsRequest, alter_configs_request};
use tempfile::TempDir;

use super::fixture::{EAGER, EARLIEST, Tiered, files};
use crate::support::downgrade::upgrade_and_downgrade;

const ENABLE: &str = "topic alter events -c remote.storage.enable=true -c local.retention.ms=1";

/// Waits until the command fails for this reason. It must never succeed.
fn is_refused(tiered: &Tiered, line: &str, reason: &str) {
    eventually(reason, || {
        let output = loggos(&line.split(' ').chain(["--bootstrap", &tiered.bootstrap()]).collect::<Vec<_>>());
        assert!(!output.status.success(), "{line}");
        String::from_utf8_lossy(&output.stderr).contains(reason)
    });
}

fn is_tiered(tiered: &Tiered, topic: &str) -> bool {
    let described = tiered.cli(&format!("topic describe {topic}"));
    described.lines().any(|line| line.contains("remote.storage.enable") && line.contains("true"))
}

fn without_store(servers: Vec<Server>) -> Tiered {
    let dir = TempDir::with_prefix("loggos-tiering-").expect("a directory");
    Tiered { servers, url: dir.path().join("store").display().to_string(), dir }
}

#[test]
fn new_topics_are_tiered_and_stay_so_unless_their_history_may_go() {
    let tiered = Tiered::lone(&[]);
    tiered.cli("topic create events -c retention.ms=60000");
    tiered.cli("produce created /proc/version");
    tiered.cli("consume __consumer_offsets --from beginning --stop-at-end");
    assert_eq!(
        ["events", "created", "__consumer_offsets"].map(|topic| is_tiered(&tiered, topic)),
        [true, true, false]
    );
    let described = tiered.cli("topic describe events");
    assert!(described.contains("21600000") && described.contains("1073741824"), "{described}");

    is_refused(
        &tiered,
        "topic alter events -c remote.storage.enable=false",
        "remote.log.delete.on.disable=true",
    );
    tiered.cli("topic alter events --delete-config remote.storage.enable");
    let emptied = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text("created"));
    let request = AlterConfigsRequest::default().with_resources(vec![emptied]);
    let response = Client::connect(&tiered.servers[0]).call(2, &request);
    assert_eq!(ErrorCode::new(response.responses[0].error_code), ErrorCode::NONE);
    assert!(is_tiered(&tiered, "events") && is_tiered(&tiered, "created"));
    is_refused(&tiered, "topic alter events -c local.retention.ms=60001", "more than retention.ms");
    is_refused(&tiered, "topic create b -c retention.bytes=5 -c local.retention.bytes=-1", "retention.bytes");
}

#[test]
fn delete_on_disable_stays_until_a_leader_has_deleted_the_history() {
    let mut tiered = Tiered::three(&[]);
    tiered.cli("topic create events -p 1 --replication-factor 1 -c local.retention.ms=1");
    let end = tiered.produce("events", 100);
    tiered.wait_until_evicted("events");
    let leader = tiered.leader("events");
    tiered.servers[leader].stop();
    tiered.alter("events", "remote.storage.enable=false remote.log.delete.on.disable=true");
    let unset = "topic alter events --delete-config remote.log.delete.on.disable";
    is_refused(&tiered, unset, "still being deleted");

    tiered.servers[leader].restart();
    eventually("the history is gone", || tiered.offset("events", EARLIEST) == end);
    tiered.cli(unset);
}

#[test]
fn only_a_lone_server_tiers_to_its_data_directory() {
    let mut tiered = without_store(vec![Server::start(&EAGER)]);
    let own = tiered.servers[0].data_dir().join("tier");
    tiered.cli("topic create events -p 1");
    let end = tiered.produce("events", 100);
    assert!(!is_tiered(&tiered, "events") && !own.exists());
    tiered.cli(ENABLE);
    tiered.wait_until_evicted("events");
    tiered.servers[0].stop();
    tiered.servers[0].restart();
    tiered.assert_history("events", 0..end);
    assert!(!files(own.join("parts")).is_empty());

    let coordinator = tiered.servers[0].addresses().coordinator.expect("a combined server").to_string();
    tiered.servers.push(Server::start(&["--coordinator", &coordinator]));
    is_refused(&tiered, "topic create more -r 2 -c remote.storage.enable=true", "--tier URL");
}

#[test]
fn a_mirrors_copy_is_tiered_from_the_sources_log_start() {
    let (source, target) = (Tiered::lone(&[]), Tiered::lone(&["--set", "log.local.retention.ms=1"]));
    source.create("events", "");
    source.produce("events", 300);
    source.cli("topic delete-records events --before 150 --execute");
    for _ in 0..2 {
        let end = source.produce("events", 100);
        source.wait_until_evicted("events");
        loggos_ok(&["mirror", "--once", "--from", &source.bootstrap(), "--to", &target.bootstrap()]);
        target.wait_until_evicted("events");
        target.assert_history("events", 150..end);
    }
    assert_eq!(target.offset("events", EARLIEST), 150);
}

#[test]
#[ignore = "needs the released binary: make upgrades"]
fn upgrade_a_tiered_topic_of_the_last_release_goes_on_in_both_directions() {
    let Some(released) = released_binary() else { return };
    let (mut tiered, first) = (without_store(Vec::new()), Addresses::free());
    let coordinator = first.coordinator.expect("a combined server").to_string();
    let own = [&["--broker-id", "1"][..], &["--broker-id", "2", "--coordinator", &coordinator]];
    for (options, addresses) in own.iter().zip([first, Addresses::free()]) {
        let dir = tiered.dir.path().join(options[1]);
        let flags = [options, &EAGER[..], &["--tier", &tiered.url]].concat();
        let mut server = Server::at(&dir, addresses, Vec::new(), &flags);
        server.binary.clone_from(&released);
        server.restart();
        tiered.servers.push(server);
    }
    Client::connect(&tiered.servers[0]).create("events", &[1, 2], &[("min.insync.replicas", "1")]);
    tiered.cli(ENABLE);
    let add_history = |tiered: &Tiered| {
        tiered.wait_until_in_sync("events", 2);
        let end = tiered.produce("events", 200);
        tiered.wait_until_evicted("events");
        tiered.assert_history("events", 0..end);
    };
    add_history(&tiered);
    for (index, program) in upgrade_and_downgrade(&released, &[1, 0]) {
        let server = &mut tiered.servers[index];
        assert_eq!(server.stop(), Some(0));
        server.binary = program;
        server.restart();
        add_history(&tiered);
    }
}
