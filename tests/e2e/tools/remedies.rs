//! Faults of servers: `doctor` gives one finding for each, and its remedy makes that finding go. The findings
//! about disks, groups and the tier have their tests beside those features.

use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use loggos_harness::combined::form_with;
use loggos_harness::wire::{Client, read_frame};
use loggos_harness::zookeeper::SUPER_DIGEST;
use loggos_harness::{
    ANY_PORT, Coordinator, STEADY, Server, eventually, four_letter, free_address, http_get, loggos,
    loggos_ok, until,
};
use zookeeper_client::EnsembleUpdate;

use crate::support::doctor::{Doctor, Kind};
use crate::support::metadata_check::in_sync_at;
use crate::support::scratch::Scratch;
use crate::support::tree_client;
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
    eventually("it says why it waits", || doctor.finds(Kind::Cluster).finding.contains("waiting for"));

    let forming = doctor.finds(Kind::Cluster);
    let _others = [("b", &peers[1]), ("c", &peers[2])].map(|(name, peer)| {
        start(name, &format!("--zone east --servers {servers} --peer-listen {peer} {any_ports}"))
    });
    forming.goes();

    let _spare = start("d", &format!("--zone west --join {} --peer-listen {spare} {any_ports}", peers[0]));
    let crowded = doctor.finds(Kind::ZoneHasMajority);
    crowded.run_until_accepted("coordinator replace");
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

#[test]
fn a_witness_makes_an_even_number_of_voters_odd() {
    let scratch = Scratch::new();
    let flags = [&["--reconfig-enabled", "--super-digest", SUPER_DIGEST], &STEADY[..]].concat();
    let mut servers = form_with(&["a", "b", "c"].map(|name| scratch.path(name)), &flags);
    let coordinator = |server: &Server| server.addresses().coordinator.expect("a combined server");
    let leaving = until("it tells its number", || {
        let conf = four_letter(coordinator(&servers[2]), "conf");
        conf.lines().find_map(|line| line.strip_prefix("serverId=")).map(str::to_owned)
    });
    servers[2].stop();

    // Only ZooKeeper's request may leave an even number.
    let doctor = Doctor::of(&servers[0]);
    let runtime = tree_client::runtime();
    eventually("the third voter is removed", || {
        let config = runtime.block_on(async {
            let operator = tree_client::connect(&coordinator(&servers[0]).to_string()).await;
            operator.auth("digest", b"super:test").await.ok()?;
            let numbers = [leaving.as_str()];
            let joinings = numbers[..0].iter().copied();
            let update = EnsembleUpdate::Incremental { joinings, leavings: numbers[..].iter().copied() };
            // A change whose response is lost may have happened, so only the membership tells.
            let _ = operator.update_ensemble(update, None).await;
            operator.get_data("/zookeeper/config").await.ok()
        });
        config.is_some_and(|(text, _)| String::from_utf8_lossy(&text).matches("server.").count() == 2)
    });

    let even = doctor.finds(Kind::Voters);
    let start = even.command("--witness").trim_start_matches("loggos ");
    let ports = ["coordinator", "peer", "bulk", "http"].map(|port| format!("--{port}-listen {ANY_PORT}"));
    let _witness = scratch.start(&format!("{start} --data-dir witness {}", ports.join(" ")));

    let http = servers[0].addresses().http;
    let run = |command: &str| loggos(&Vec::from_iter(format!("{command} --http {http}").split(' ').skip(1)));
    let number = until("the witness is listed", || {
        let members = String::from_utf8(run(even.command("members")).stdout).expect("text");
        let row = members.lines().find(|row| row.contains("aspirant"))?;
        row.split_whitespace().next().map(str::to_owned)
    });
    let add = even.command("coordinator add").replace("NUMBER", &number);
    eventually("it has caught up, and gets its vote", || run(&add).status.success());
    even.goes();
}

/// Relays connections to `broker`. While `is_failing`, it closes those that carry a DescribeLogDirs request.
fn relay(listener: TcpListener, broker: SocketAddr, is_failing: Arc<AtomicBool>) {
    const DESCRIBE_LOG_DIRS: [u8; 2] = 35_i16.to_be_bytes();

    let forward = move |client: TcpStream| -> io::Result<()> {
        let mut server = TcpStream::connect(broker)?;
        let mut responses = server.try_clone()?;
        let mut back = client.try_clone()?;
        std::thread::spawn(move || io::copy(&mut responses, &mut back));

        let mut request = Vec::new();
        while read_frame(&client, &mut request).is_ok() {
            if request.starts_with(&DESCRIBE_LOG_DIRS) && is_failing.load(Ordering::Relaxed) {
                break;
            }
            server.write_all(&[&(request.len() as u32).to_be_bytes()[..], &request].concat())?;
        }
        server.shutdown(Shutdown::Both)?;
        client.shutdown(Shutdown::Both)
    };
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let forward = forward.clone();
            std::thread::spawn(move || forward(client));
        }
    });
}

#[test]
fn a_request_that_fails_leaves_the_check_incomplete_until_a_later_run() {
    let listener = TcpListener::bind(ANY_PORT).expect("a free port");
    let advertised = listener.local_addr().expect("an address").to_string();
    let server = Server::start(&[&["--advertise", &advertised], &STEADY[..]].concat());
    let is_failing = Arc::new(AtomicBool::new(true));
    relay(listener, server.addresses().kafka, Arc::clone(&is_failing));

    let incomplete = Doctor::with(&["--bootstrap", &advertised]).finds(Kind::Incomplete);
    is_failing.store(false, Ordering::Relaxed);
    incomplete.goes();
}
