//! Faults of servers: `doctor` gives one finding for each, and its remedy makes that finding go. The findings
//! about disks, groups and the tier have their tests beside those features.

use std::time::Duration;

use loggos_harness::combined::form_with;
use loggos_harness::wire::Client;
use loggos_harness::{ANY_PORT, Coordinator, STEADY, Server, eventually, free_address, http_get, loggos_ok};

use crate::support::doctor::{Doctor, Kind};
use crate::support::metadata_check::in_sync_at;
use crate::support::scratch::Scratch;
use crate::support::zookeeper_proxy::{Fate, Proxy};

/// A dead broker is noticed soon.
const SHORT_SESSION: [&str; 2] = ["--session-timeout-ms", "3000"];

#[track_caller]
fn shows_only(doctor: &Doctor, kinds: &[Kind]) {
    let names = Vec::from_iter(kinds.iter().map(|kind| kind.name()));
    eventually(&format!("doctor shows only {names:?}"), || doctor.failed() == names);
}

fn tool(server: &Server, line: &str) -> String {
    loggos_ok(&Vec::from_iter(line.split(' ').chain(["--bootstrap", &server.bootstrap()])))
}

fn await_brokers(server: &Server, count: usize) {
    eventually("the brokers are known", || {
        tool(server, "broker list").matches("127.0.0.1:").count() == count
    });
}

#[test]
fn one_of_three_servers_is_replaced_and_a_lost_quorum_is_restored() {
    let scratch = Scratch::new();
    let mut servers = form_with(&["a", "b", "c"].map(|name| scratch.path(name)), &SHORT_SESSION);
    let doctor = Doctor::of(&servers[0]);
    await_brokers(&servers[0], 3);

    tool(&servers[0], "topic create lax --replication-factor 3 --config min.insync.replicas=1");
    let lax = doctor.finds(Kind::MinInsyncReplicas);
    lax.run("topic alter");
    lax.goes();

    servers[2].kill();
    let down = doctor.finds(Kind::BrokerDown);
    for effect in [Kind::UnderReplicated, Kind::VoterOutOfSync] {
        eventually("it is an effect", || doctor.finds(effect).cause.as_deref() == Some("broker_down"));
    }
    shows_only(&doctor, &[Kind::BrokerDown]);
    assert!(down.remedy.contains("replace it") && !down.remedy.contains("retire"), "{}", down.remedy);
    let status = tool(&servers[0], "balance status");
    assert!(status.contains("replace it") && !status.contains("retire"), "{status}");
    let page = http_get(servers[0].addresses().http, "/ui/").1;
    assert!(page.contains("broker down") && !page.contains("under replicated"), "{page}");

    std::fs::remove_dir_all(servers[2].data_dir()).expect("a new machine");
    servers[2].restart();
    shows_only(&doctor, &[]);
    let replacement = servers[2].addresses().http;
    eventually("the replacement votes", || http_get(replacement, "/readyz/in-sync").0 == 200);

    servers[1..].iter_mut().for_each(Server::kill);
    let lost = doctor.finds(Kind::NoQuorum);
    assert!(lost.remedy.starts_with("Start the stopped servers"), "{}", lost.remedy);
    shows_only(&doctor, &[Kind::NoQuorum]);
    servers[1..].iter_mut().for_each(Server::restart);
    shows_only(&doctor, &[]);
}

#[test]
fn a_cluster_forms_and_spreads_its_votes_over_three_zones() {
    let scratch = Scratch::new();
    let [kafka, http, spare] = [(); 3].map(|()| free_address().to_string());
    let peers = [(); 3].map(|()| free_address().to_string());
    let servers = peers.join(",");
    let start = |name: &str, flags: &str| {
        scratch.start(&format!(
            "serve --data-dir {name} {flags} --coordinator-listen {ANY_PORT} --bulk-listen {ANY_PORT} {}",
            STEADY.join(" ")
        ))
    };
    let any_ports = format!("--listen {ANY_PORT} --http-listen {ANY_PORT}");

    let ports = format!("--listen {kafka} --http-listen {http}");
    let _first = start("a", &format!("--zone north --servers {servers} --peer-listen {} {ports}", peers[0]));
    let doctor = Doctor::with(&["--bootstrap", &kafka, "--http", &http]);
    eventually("it waits", || doctor.finds(Kind::Cluster).remedy.contains("still forming"));

    let forming = doctor.finds(Kind::Cluster);
    let _others = [("b", &peers[1]), ("c", &peers[2])].map(|(name, peer)| {
        start(name, &format!("--zone east --servers {servers} --peer-listen {peer} {any_ports}"))
    });
    forming.goes();

    let _spare = start("d", &format!("--zone west --join {} --peer-listen {spare} {any_ports}", peers[0]));
    let crowded = doctor.finds(Kind::ZoneHasMajority);
    crowded.run("coordinator replace");
    crowded.goes();
}

#[test]
fn brokers_on_an_external_coordinator_get_remedies_that_fit_it() {
    let mut coordinator = Coordinator::start();
    let broker = |id: &str, address: &str| {
        Server::start(&[&["--broker-id", id, "--coordinator", address], &SHORT_SESSION[..]].concat())
    };
    let proxy = Proxy::start(coordinator.address(), Duration::ZERO, |_| Fate::Pass);
    let first = broker("1", &coordinator.address());
    let mut second = broker("2", &coordinator.address());
    let mut third = broker("3", &proxy.address);
    let doctor = Doctor::of(&first);
    await_brokers(&first, 3);

    let scratch = Scratch::new();
    scratch.run(&format!("registry ls /brokers/ids {}", first.as_server()), 0, &["3"]);
    scratch.run(&format!("coordinator members {}", first.as_server()), 1, &["runs no coordinator"]);

    Client::connect(&first).create("strict", &[1, 3], &[("min.insync.replicas", "2")]);
    Client::connect(&first).create("loose", &[2, 3], &[]);
    proxy.close();
    let cut_off = Doctor::of(&third).finds(Kind::BrokerCutOff);
    proxy.open();
    cut_off.goes();

    coordinator.kill();
    let lost = doctor.finds(Kind::NoQuorum);
    assert!(
        lost.remedy.contains(&coordinator.address()) && !lost.remedy.contains("loggos"),
        "{}",
        lost.remedy
    );
    coordinator.restart();
    shows_only(&doctor, &[]);

    // Only broker 2 is in sync when it goes for good.
    third.stop();
    let too_few = doctor.finds(Kind::UnderMinIsr);
    eventually("broker 3 is out of sync", || in_sync_at(&first, "loose") == Some(1));
    second.stop();
    third.restart();
    too_few.goes();

    let leaderless = doctor.finds(Kind::NoLeader);
    shows_only(&doctor, &[Kind::BrokerDown]);
    let down = doctor.finds(Kind::BrokerDown);
    assert!(down.remedy.starts_with("Start it again") && !down.remedy.contains("retire"), "{}", down.remedy);
    down.run_with("elect-leaders", "--execute");
    leaderless.goes();

    doctor.finds(Kind::BrokerDown).run("broker retire");
    down.goes();
}

#[test]
fn a_broker_gets_the_address_and_the_tier_that_it_lacks() {
    let scratch = Scratch::new();
    let tier = scratch.path("tier").display().to_string();
    let nowhere = free_address().to_string();
    let own = [&["--broker-id", "1", "--tier", &tier], &STEADY[..]].concat();
    let mut first = Server::start(&[&own[..], &["--advertise", &nowhere]].concat());
    let doctor = Doctor::with(&["--bootstrap", &first.bootstrap()]);

    let unreachable = doctor.finds(Kind::Addresses);
    assert!(unreachable.finding.contains(&nowhere), "{}", unreachable.finding);
    assert_eq!(doctor.finds(Kind::BrokerUnresponsive).cause.as_deref(), Some("addresses"));
    first.stop();
    first.restart_with(&own);
    shows_only(&doctor, &[]);

    Client::connect(&first).create("tiered", &[1], &[("remote.storage.enable", "true")]);
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let without_tier = [&["--broker-id", "2", "--coordinator", &coordinator], &STEADY[..]].concat();
    let mut second = Server::start(&without_tier);
    let unfit = doctor.finds(Kind::UnfitBroker);
    assert!(unfit.remedy.contains("--tier"), "{}", unfit.remedy);
    second.stop();
    second.restart_with(&[&without_tier[..], &["--tier", &tier]].concat());
    unfit.goes();
}

#[test]
fn a_broker_whose_address_leads_to_another_cluster_gets_its_own() {
    let stranger = Server::start(&[&["--broker-id", "2"], &STEADY[..]].concat());
    let (first, mut second) = Server::pair(&STEADY);
    let own = second.arguments();
    second.stop();
    second.set_arguments([own.clone(), vec!["--advertise".to_owned(), stranger.bootstrap()]].concat());
    second.restart();

    let doctor = Doctor::of(&first);
    eventually("the other cluster is named", || {
        doctor.finds(Kind::BrokerUnresponsive).finding.contains("another cluster")
    });

    second.stop();
    second.set_arguments(own);
    second.restart();
    await_brokers(&first, 2);
    doctor.no_longer_finds(Kind::BrokerUnresponsive);
}
