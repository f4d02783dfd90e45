//! `--servers` names a server that has run alone, or one that never comes.

use std::fs;

use loggos_harness::{ANY_PORT, STEADY, Server, combined, eventually, free_address, http_get};
use tempfile::TempDir;

use crate::support::doctor::{Doctor, Kind};

fn readiness(server: &Server) -> (u16, String) {
    http_get(server.addresses().http, "/readyz")
}

fn start_alone(dir: &TempDir, peer: &str, flags: &[&str]) -> Server {
    let own = ["--peer-listen", peer, "--bulk-listen", ANY_PORT];
    Server::start_in(&dir.path().join(peer.replace(':', "-")), &[&own[..], &STEADY[..], flags].concat())
}

fn add_flags(server: &mut Server, flags: &[&str]) {
    let mut arguments = server.arguments();
    arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
    server.set_arguments(arguments);
}

/// Secured servers don't describe themselves to each other, and have only their secrets to compare.
#[test]
fn secured_servers_that_ran_alone_are_unready_until_the_others_join_one() {
    let dir = TempDir::with_prefix("loggos-listed-").expect("a directory");
    let peers: [String; 3] = std::array::from_fn(|_| free_address().to_string());
    let list = peers.join(",");
    let mut servers = peers.each_ref().map(|peer| start_alone(&dir, peer, &["--secure"]));
    for server in &mut servers {
        server.stop();
        add_flags(server, &["--servers", &list]);
        server.restart();
    }
    for server in &servers {
        eventually("it is not ready", || readiness(server).1.contains("belongs to another cluster"));
    }

    let doctor = Doctor::of(&servers[0]);
    let split = doctor.finds(Kind::OtherEnsemble);
    assert!(split.finding.contains(&peers[1]), "{}", split.finding);
    for other in &mut servers[1..] {
        other.stop();
    }
    split.goes();

    let absent = doctor.finds(Kind::ServerNotJoined);
    assert!(absent.finding.contains(&peers[1]), "{}", absent.finding);
    let secret = servers[0].data_dir().join("secret").display().to_string();
    for other in &mut servers[1..] {
        fs::rename(other.data_dir(), format!("{}.alone", other.data_dir().display())).expect("moved");
        add_flags(other, &["--secret", &secret]);
        other.restart();
    }
    absent.goes();
    for server in &servers {
        eventually("it is ready", || readiness(server).0 == 200);
    }
}

#[test]
fn a_larger_ensemble_stays_ready_and_names_the_server_of_another() {
    let dir = TempDir::with_prefix("loggos-listed-").expect("a directory");
    let mut servers = combined::cluster(&dir, &STEADY);
    let peer = free_address().to_string();
    let mut other = start_alone(&dir, &peer, &[]);

    // One list is enough, whether or not its server leads.
    let mut arguments = servers[2].arguments();
    assert_eq!(arguments[0], "--servers");
    let (_, last_two) = arguments[1].split_once(',').expect("three servers");
    let list = format!("{last_two},{peer}");
    arguments[1].clone_from(&list);
    servers[2].stop();
    servers[2].set_arguments(arguments);
    servers[2].restart();

    let doctor = Doctor::of(&servers[0]);
    let split = doctor.finds(Kind::OtherEnsemble);
    eventually("it is ready", || readiness(&servers[2]).0 == 200);

    other.stop();
    fs::rename(other.data_dir(), dir.path().join("aside")).expect("moved");
    add_flags(&mut other, &["--servers", &list]);
    other.restart();
    split.goes();
}
