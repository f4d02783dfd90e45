//! Stopped jobs keep their offsets among brokers whose retention and limit of offsets differ.

use std::time::{Duration, Instant};

use loggos_harness::brokers::Brokers;
use loggos_harness::cluster::{Cluster, brokers};
use loggos_harness::{Addresses, STEADY, Server};
use loggos_protocol::kafka::messages::OffsetFetchRequest;
use loggos_protocol::kafka::messages::offset_fetch_request::OffsetFetchRequestGroup;

use super::error_codes::{code, commit_of, group};
use super::upgrade::on_coordinator;
use crate::support::doctor::{Doctor, Kind};
use crate::support::released_state;
use crate::support::scratch::Scratch;

const TOPIC: &str = "orders";
/// Enough that every broker coordinates some.
const JOBS: usize = 16;
const CENTURY_MINUTES: u32 = 100 * 365 * 24 * 60;

fn commit(brokers: &Brokers, id: &str, offset: i64) {
    let request = commit_of(id, ("", -1), (offset, ""), TOPIC);
    on_coordinator(brokers, id, |client| code(&client.call(9, &request)));
}

fn offset_of(brokers: &Brokers, id: &str) -> Option<i64> {
    let requested = OffsetFetchRequestGroup::default().with_group_id(group(id)).with_topics(None);
    let request = OffsetFetchRequest::default().with_groups(vec![requested]);

    let mut offset = None;
    on_coordinator(brokers, id, |client| {
        let fetched = client.call(8, &request).groups.remove(0);
        offset = fetched.topics.first().map(|topic| topic.partitions[0].committed_offset);
        fetched.error_code
    });
    offset
}

fn run_jobs(brokers: &Brokers, name: &str) {
    (0..JOBS).for_each(|number| commit(brokers, &format!("{name}-{number}"), 5));
}

#[track_caller]
fn assert_jobs_have_offsets(brokers: &Brokers, name: &str) {
    let offsets = Vec::from_iter((0..JOBS).map(|number| offset_of(brokers, &format!("{name}-{number}"))));
    assert_eq!(offsets, [Some(5); JOBS]);
}

#[test]
fn a_newcomers_lower_limit_refuses_no_offsets_and_doctor_names_it() {
    let first = Server::start(&STEADY);
    let cluster = Brokers::new(&first.bootstrap());
    cluster.create(TOPIC, 1, 1, &[]);
    run_jobs(&cluster, "monthly");

    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let _second = brokers(&coordinator, 1, &[&STEADY[..], &["--set", "loggos.group.offsets.max=2"]].concat());
    let found = Doctor::of(&first).finds(Kind::TopicDefaults);
    run_jobs(&cluster, "daily");
    assert_jobs_have_offsets(&cluster, "monthly");

    assert_eq!(found.command("config set"), "loggos config set loggos.group.offsets.max=1000000");
    found.run("config set");
    found.goes();
}

/// Three servers, of which only the second keeps offsets for over a minute.
fn differing_cluster(scratch: &Scratch) -> Cluster {
    let start = |id: &str, minutes: u32, limit: u32, flags: &[&str]| {
        let configs = [
            format!("offsets.retention.minutes={minutes}"),
            format!("loggos.group.offsets.max={limit}"),
            "offsets.retention.check.interval.ms=500".to_owned(),
        ];
        let mut arguments = [&STEADY[..], &["--broker-id", id], flags].concat();
        arguments.extend(configs.iter().flat_map(|config| ["--set", config.as_str()]));

        let mut server = Server::at(&scratch.path(id), Addresses::free(), Vec::new(), &arguments);
        server.restart();
        server
    };

    let first = start("1", 1, 3, &[]);
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let joins = ["--coordinator", &coordinator];
    Cluster {
        first: Some(first),
        brokers: vec![start("2", CENTURY_MINUTES, 3000, &joins), start("3", 1, 3, &joins)],
    }
}

/// Before its stop, 0.4.0 got the step that this upgrade needs: the second server's configs were set for the
/// cluster. The monthly jobs ran after that step.
#[test]
#[ignore = "waits for a minute: make upgrades"]
fn upgrade_of_stopped_servers_that_differ_in_the_offsets_limits_loses_no_offset() {
    let scratch = released_state::unpack("56f79ce/differing-limits");
    let cluster = differing_cluster(&scratch);
    let started_at = Instant::now();
    let bootstrap = cluster.bootstrap();
    let brokers = Brokers::new(&bootstrap);
    let config = |words: &str| scratch.ok(&format!("config {words} --bootstrap {bootstrap}"));

    assert_jobs_have_offsets(&brokers, "monthly");

    // The agreement now holds by itself, also beyond the others' retention.
    config("reset offsets.retention.minutes loggos.group.offsets.max");
    Doctor::of(&cluster.brokers[0]).finds(Kind::TopicDefaults);
    std::thread::sleep(Duration::from_secs(60).saturating_sub(started_at.elapsed()) + Duration::from_secs(3));
    run_jobs(&brokers, "daily");
    for name in ["monthly", "daily"] {
        assert_jobs_have_offsets(&brokers, name);
    }
}
