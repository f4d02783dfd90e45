//! Many abandoned groups: they are unloaded, and evicted at the limit of offsets.

use loggos_harness::brokers::Brokers;
use loggos_harness::wire::Client;
use loggos_harness::{STEADY, Server, eventually, http_get, loggos_ok};
use loggos_protocol::kafka::group_pause;
use loggos_protocol::kafka::messages::*;

use super::error_codes::{code, commit_of, committed, group, member};
use crate::support::doctor::{Doctor, Kind};

fn start(settings: &[&str]) -> (Server, Client) {
    let settings = settings.iter().flat_map(|setting| ["--set", setting]);
    let server = Server::start(&Vec::from_iter(STEADY.into_iter().chain(settings)));
    loggos_ok(&["topic", "create", "shared", "--partitions", "10", "--bootstrap", &server.bootstrap()]);
    let client = Client::connect(&server);
    (server, client)
}

pub(super) fn metric(server: &Server, name: &str) -> Option<usize> {
    let text = http_get(server.addresses().http, "/metrics").1;
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

fn listed(client: &mut Client) -> Vec<String> {
    let groups = client.call(4, &ListGroupsRequest::default()).groups;
    groups.iter().map(|one| one.group_id.to_string()).collect()
}

fn for_each_at_once(server: &Server, ids: &[String], call: fn(&mut Client, &str)) {
    std::thread::scope(|scope| {
        for some in ids.chunks(10) {
            let mut client = Client::connect(server);
            scope.spawn(move || some.iter().for_each(|id| call(&mut client, id)));
        }
    });
}

/// Commits, and retries as a client does.
fn commit(client: &mut Client, id: &str, partitions: &[i32]) -> Vec<i16> {
    let mut codes = Vec::new();
    eventually("the response is final", || {
        codes = client.commit(id, partitions);
        !codes.contains(&14)
    });
    codes
}

#[test]
fn unloaded_groups_are_served_counted_evicted_and_purged_like_loaded_ones() {
    let (mut server, mut client) = start(&["loggos.group.offsets.max=300"]);
    let ids = Vec::from_iter((0..300).map(|number| format!("job-{number:03}")));
    for_each_at_once(&server, &ids, |client, id| assert_eq!(client.commit(id, &[0]), [0]));
    let settle = |server: &Server| {
        eventually("all count, and some are unloaded", || {
            let [loaded, groups, offsets] = ["loggos_groups_loaded", "loggos_groups", "loggos_group_offsets"]
                .map(|name| metric(server, name));
            loaded <= Some(256) && (groups, offsets) == (Some(300), Some(300))
        });
    };
    settle(&server);
    assert_eq!(listed(&mut client), ids);
    let describe = DescribeGroupsRequest::default().with_groups(ids.iter().map(|id| group(id)).collect());
    assert!(client.call(4, &describe).groups.iter().all(|one| one.group_state.as_str() == "Empty"));
    let exported = http_get(server.addresses().http, "/metrics/kafka").1;
    let offsets = exported.lines().filter(|line| line.starts_with("kafka_consumergroup_current_offset{"));
    assert_eq!(offsets.filter(|line| line.ends_with(" 5")).count(), 300);
    for_each_at_once(&server, &ids, |client, id| assert_eq!(committed(client, id), 5));

    server.stop();
    server.restart_with(
        &[
            &STEADY[..],
            &["--set", "loggos.group.offsets.max=300", "--set", "offsets.retention.check.interval.ms=500"],
        ]
        .concat(),
    );
    settle(&server);
    let mut client = Client::connect(&server);
    assert_eq!(commit(&mut client, "new", &[0]), [0]);
    assert_eq!(metric(&server, "loggos_groups_evicted_total"), Some(1));
    settle(&server);

    loggos_ok(&["topic", "delete", "shared", "--bootstrap", &server.bootstrap()]);
    eventually("groups without offsets expire", || metric(&server, "loggos_groups") == Some(0));
    assert_eq!((listed(&mut client).len(), metric(&server, "loggos_group_offsets")), (0, Some(0)));
}

#[test]
fn a_mirrors_records_take_only_spare_room() {
    let (_server, mut client) = start(&["loggos.group.offsets.max=2", "loggos.facts.interval.ms=2000000000"]);
    for id in ["a", "__loggos_mirror.a", "__loggos_mirror.a", "b"] {
        assert_eq!(commit(&mut client, id, &[0]), [0]);
    }
    assert_eq!(commit(&mut client, "__loggos_mirror.b", &[0]), [28]);
    assert_eq!(listed(&mut client), ["a", "b"]);
}

#[test]
fn the_longest_empty_groups_make_room_and_those_in_use_stay() {
    let (server, mut client) = start(&["loggos.group.offsets.max=8", "loggos.facts.interval.ms=2000000000"]);
    let (id, generation) = member(&mut client, "live");
    assert_eq!(code(&client.call(9, &commit_of("live", (&id, generation), (1, ""), "shared"))), 0);
    for id in ["paused", "__loggos_mirror", "standalone", "standalone"] {
        assert_eq!(client.commit(id, &[0]), [0]);
    }
    Brokers::new(&server.bootstrap()).configure_group("paused", &[(group_pause::CONFIG, "9000000000000")]);
    for id in ["job-1", "job-2"] {
        assert_eq!(client.commit(id, &[0, 1]), [0, 0]);
    }
    let mut codes = |id, partitions: &[i32]| commit(&mut client, id, partitions);
    assert_eq!(codes("standalone", &[0, 1, 2, 3, 4, 5, 6, 7])[..2], [0, 28], "no eviction would be enough");
    assert_eq!(codes("standalone", &[0, 1]), [0, 0]);
    assert_eq!(listed(&mut client), ["__loggos_mirror", "job-2", "live", "paused", "standalone"]);
    server.logs(&["evicting", "job-1", "loggos.group.offsets.max"]);
    server.logs(&["former offsets", r#"cause="eviction""#, r#"offsets="shared,0,5"#, r#"group="job-1""#]);

    let near = Doctor::of(&server).finds(Kind::GroupOffsets);
    assert!(near.finding.contains("have 7 offsets; at 8"), "{}", near.finding);
    loggos_ok(&["group", "delete", "job-2", "--bootstrap", &server.bootstrap()]);
    near.goes();
}
