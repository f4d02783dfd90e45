//! Spare servers: one in the lost server's zone replaces it automatically after `--replace-after-ms`. An
//! operator swaps one in with `replace`. A silent one makes room in a full membership.

use std::sync::Arc;

use loggos_coordinator::ledger::{IdentityFile, StoredServerIdentity};
use loggos_coordinator::paxos::ballot::{EnsembleId, ServerId};
use loggos_coordinator::paxos::membership::{
    EnsembleConfig, EnsembleMember, EnsembleRole, MEMBERS_LIMIT, VoteProvenance,
};
use loggos_harness::{Ensemble, Node, eventually, free_port, loggos};
use loggos_storage::disk::{Disk, FsDisk};
use tempfile::TempDir;

use crate::support::tree_client::{Writer, check, connect};

fn node(dir: &TempDir, name: &str, zone: &str, peer: &str, where_to: [&str; 2]) -> Node {
    let extra = [where_to[0], where_to[1], "--zone", zone, "--grow-to", "3", "--replace-after-ms", "3000"];
    let extra = extra.map(str::to_owned);
    Node::new(dir.path().join(name), &extra, peer.to_owned())
}

fn role(node: &Node, server: u64) -> String {
    let status = node.status();
    let mut members = status["members"].as_array().into_iter().flatten();
    let member = members.find(|member| member["server"] == server);
    member.map_or_else(|| "gone".to_owned(), |member| member["role"].as_str().unwrap_or("?").to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_spare_of_the_same_zone_replaces_a_dead_server() {
    let dir = TempDir::with_prefix("loggos-spares-").expect("a temporary directory");
    let peers: Vec<String> = (0..5).map(|_| format!("127.0.0.1:{}", free_port())).collect();
    let servers = peers[..3].join(",");
    let mut nodes = Vec::new();
    for (at, zone) in ["east", "north", "west"].into_iter().enumerate() {
        nodes.push(node(&dir, zone, zone, &peers[at], ["--servers", &servers]));
    }
    let mut ensemble = Ensemble { nodes, dir };
    ensemble.nodes.iter_mut().for_each(Node::start);
    let leader = ensemble.wait_for_leader();
    // The first spare is in a zone that loses no server, the second in the zone of the lost server.
    let lost = (leader + 1) % 3;
    let zones = ["east", "north", "west"];
    for (number, zone) in [(4, zones[leader]), (5, zones[lost])] {
        let name = format!("spare{number}");
        let mut spare = node(&ensemble.dir, &name, zone, &peers[number - 1], ["--join", &peers[leader]]);
        spare.start();
        ensemble.nodes.push(spare);
        let stands_by = || role(&ensemble.nodes[leader], number as u64) == "learner";
        eventually("it stands by", stands_by);
    }
    let writer = Writer::start(connect(&ensemble.nodes[leader].client).await, "/spares");
    writer.wait_for(50).await;
    ensemble.nodes[lost].kill();
    eventually("the spare of its zone votes", || role(&ensemble.nodes[leader], 5) == "voter");
    assert_eq!(role(&ensemble.nodes[leader], 4), "learner", "the other one stands by");
    assert_eq!(role(&ensemble.nodes[leader], lost as u64 + 1), "gone");
    writer.wait_for(50).await;
    ensemble.wait_for_membership();
    // It must vote now, since the leader is the only old voter left.
    let other = 3 - leader - lost;
    ensemble.nodes[other].kill();
    writer.wait_for(50).await;
    let (_client, written) = writer.end().await;
    // A spare in another zone is better than none.
    eventually("the other spare votes too", || role(&ensemble.nodes[leader], 4) == "voter");
    ensemble.wait_for_agreement();
    check(&ensemble, "/spares", &written).await;

    ensemble.nodes[lost].start();
    eventually("the repaired server is a spare", || role(&ensemble.nodes[leader], 6) == "learner");
    assert_eq!(ensemble.nodes[leader].status()["members"][3]["dismissed"], false);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replace_swaps_a_voter_for_a_spare_that_works() {
    let mut ensemble = Ensemble::form(&[]);
    let spare = ensemble.join(&[]);
    eventually("it stands by", || ensemble.nodes[spare].mode() == "observer");
    let http = ensemble.nodes[0].http.clone();
    let replace = |old, new| {
        let output = loggos(&["coordinator", "replace", old, new, "--http", &http]);
        String::from_utf8([output.stdout, output.stderr].concat()).expect("text")
    };
    eventually("the first server knows the spare", || role(&ensemble.nodes[0], 4) == "learner");
    for (old, new, why) in [("4", "2", "no voter"), ("2", "3", "votes already"), ("2", "9", "no member")] {
        assert!(replace(old, new).contains(why), "{old} {new}");
    }
    ensemble.nodes[spare].kill();
    // Longer than the leader counts a silent server as live.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    assert!(!replace("2", "4").contains("done"), "a dead spare gets no vote");
    ensemble.nodes[spare].start();
    eventually("the spare votes", || {
        replace("2", "4").starts_with("done\n") || role(&ensemble.nodes[0], 4) == "voter"
    });
    eventually("the old voter says that it is out", || ensemble.nodes[1].mode() == "removed");
    ensemble.wait_for_membership();
    ensemble.nodes[1].kill();
    ensemble.nodes[2].kill();
    Writer::start(connect(&ensemble.nodes[0].client).await, "/replaced").wait_for(5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_missed_a_replacement_responds_to_the_new_voter() {
    let mut ensemble = Ensemble::form(&[]);
    ensemble.nodes[2].kill();
    let spare = ensemble.join(&[]);
    eventually("the spare votes", || {
        loggos(&["coordinator", "replace", "2", "4", "--http", &ensemble.nodes[0].http]);
        role(&ensemble.nodes[spare], 4) == "voter"
    });
    ensemble.wait_for_membership();

    ensemble.nodes[0].kill();
    ensemble.nodes[1].kill();
    ensemble.nodes[2].start();
    ensemble.wait_for_leader();
    Writer::start(connect(&ensemble.nodes[2].client).await, "/missed").wait_for(5).await;
}

/// A full membership of one voter and its spares, at free ports.
fn full_membership() -> EnsembleConfig {
    let member = |number: u16| {
        let port = free_port();
        EnsembleMember {
            id: ServerId::new(number),
            role: if number == 1 { EnsembleRole::Voter } else { EnsembleRole::Learner },
            peer: format!("127.0.0.1:{port}"),
            bulk_port: port,
            client: format!("127.0.0.1:{port}"),
            zone: String::new(),
            token: number.into(),
            standing: VoteProvenance::Ordinary,
        }
    };
    EnsembleConfig::founding((1..=MEMBERS_LIMIT as u16).map(member).collect())
}

/// The server with this id among the founders in `config`. Its identity is written here, because 63 real
/// joins would take a CPU minute.
fn founder(dir: &TempDir, config: &EnsembleConfig, number: u16) -> Node {
    let member = config.member(ServerId::new(number)).expect("a member");
    let flags = ["--grow-to", "1"].map(str::to_owned);
    let node = Node::new(dir.path().join(format!("server{number}")), &flags, member.peer.clone());

    let ledger = node.dir.join("coordinator");
    std::fs::create_dir_all(&ledger).expect("a directory");
    let disk: Arc<dyn Disk> = Arc::new(FsDisk);
    let mut file = IdentityFile::open(&disk, &ledger, member.token).expect("a new identity");
    let identity = StoredServerIdentity {
        ensemble: EnsembleId::new(1),
        server: member.id,
        founding: config.clone(),
        entry: config.clone(),
        ..file.get().clone()
    };
    file.store(identity).expect("the identity is stored");
    node
}

#[test]
fn a_silent_spare_makes_room_in_a_full_membership_and_returns_undismissed() {
    let dir = TempDir::with_prefix("loggos-spares-").expect("a temporary directory");
    let config = full_membership();
    let [mut leader, mut live, mut silent] = [1, 2, 3].map(|number| founder(&dir, &config, number));
    leader.start();
    live.start();
    eventually("the live spare serves", || live.mode() == "observer");

    // All other spares have been silent equally long, so the oldest of them goes.
    let flags = ["--join", leader.peer.as_str()].map(str::to_owned);
    let mut newcomer = Node::new(dir.path().join("newcomer"), &flags, format!("127.0.0.1:{}", free_port()));
    newcomer.start();
    eventually("the newcomer serves", || newcomer.mode() == "observer");
    assert_eq!([2, 3, 4, 65].map(|server| role(&leader, server)), ["learner", "gone", "learner", "learner"]);

    silent.start();
    eventually("the displaced spare is back", || role(&leader, 66) == "learner");
    eventually("it serves again", || silent.mode() == "observer");
    assert_eq!([2, 4].map(|server| role(&leader, server)), ["learner", "gone"]);
    assert_eq!(leader.status()["members"][MEMBERS_LIMIT - 1]["dismissed"], false);
}
