//! A closed peer port and slow DNS lookups are named before a failover needs them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use loggos_harness::{ANY_PORT, Addresses, STEADY, Server, combined, eventually, free_address, http_get};
use tempfile::TempDir;

use crate::support::doctor::{Doctor, Kind};
use crate::support::scratch::Scratch;

fn has_gauge(server: &Server, name: &str) -> bool {
    let (_, metrics) = http_get(server.addresses().http, "/metrics");
    metrics.lines().any(|line| line.starts_with(name) && !line.ends_with(" 0"))
}

/// Builds the library for `LD_PRELOAD` in `directory`.
fn slow_lookups_library(directory: &Path) -> PathBuf {
    let library = directory.join("slow_lookups.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/support/slow_lookups.c");
    let built = Command::new("cc")
        .args(["-std=c23", "-shared", "-fPIC", source, "-ldl", "-o"])
        .arg(&library)
        .status();
    assert!(built.expect("a C compiler, as the build needs").success(), "{source} doesn't compile");
    library
}

fn keeps_from_stopping(server: &Server, words: &str) -> bool {
    let (status, body) = http_get(server.addresses().http, "/readyz/can-stop");
    status == 503 && body.contains(words)
}

fn restart_with_bulk_listener(server: &mut Server, address: &str) {
    let mut arguments = server.arguments();
    let flag = arguments.iter().position(|argument| argument == "--bulk-listen").expect("the flag");
    arguments[flag + 1] = address.to_owned();

    server.stop();
    server.set_arguments(arguments);
    server.restart();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "it needs a second loopback address")]
fn a_closed_bulk_port_is_named() {
    let dir = TempDir::with_prefix("loggos-closed-").expect("a directory");
    let mut servers = combined::cluster(&dir, &STEADY);

    // The others dial this port on 127.0.0.1, where nothing listens.
    let closed = free_address();
    restart_with_bulk_listener(&mut servers[2], &format!("127.0.0.2:{}", closed.port()));

    let found = Doctor::of(&servers[0]).finds(Kind::ClosedPort);
    assert!(found.remedy.contains(&closed.to_string()), "{}", found.remedy);
    eventually("it is an obstacle", || keeps_from_stopping(&servers[0], "a closed port"));
    eventually("the metric counts it", || has_gauge(&servers[0], "loggos_coordinator_closed_ports"));
    servers[0].logs(&["can't connect", &closed.to_string()]);

    restart_with_bulk_listener(&mut servers[2], ANY_PORT);
    found.goes();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "it needs LD_PRELOAD")]
fn slow_lookups_are_named_and_keep_no_server_from_connecting() {
    let dir = TempDir::with_prefix("loggos-lookups-").expect("a directory");
    let library = slow_lookups_library(dir.path());
    let control = dir.path().join("slow");
    let wrapper = vec![
        "env".to_owned(),
        format!("LD_PRELOAD={}", library.display()),
        format!("SLOW_LOOKUPS={}", control.display()),
    ];
    let peers = [free_address(), free_address(), free_address()];
    let names = peers.map(|peer| format!("localhost:{}", peer.port())).join(",");
    let mut servers = peers.map(|peer| {
        let listen = peer.to_string();
        let own = ["--servers", &names, "--peer-listen", &listen, "--bulk-listen", ANY_PORT];
        let data_dir = dir.path().join(peer.port().to_string());
        Server::at(&data_dir, Addresses::free(), wrapper.clone(), &[&own[..], &STEADY[..]].concat())
    });
    let logs = servers.each_mut().map(Server::spawn);
    for (server, log) in servers.iter_mut().zip(logs) {
        server.wait_up(log);
    }

    fs::write(&control, "").expect("the lookups are slow");
    servers[2].stop();
    servers[2].restart();
    eventually("it has caught up", || http_get(servers[2].addresses().http, "/readyz/in-sync").0 == 200);

    let found = Doctor::of(&servers[0]).finds(Kind::SlowLookups);
    assert!(found.finding.contains("the DNS lookup of localhost takes"), "{}", found.finding);
    eventually("they are an obstacle", || keeps_from_stopping(&servers[0], "slow DNS lookups"));
    eventually("the metric counts them", || has_gauge(&servers[0], "loggos_coordinator_slow_lookups"));

    fs::remove_file(&control).expect("the lookups are fast");
    found.goes();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "it needs LD_PRELOAD")]
fn a_tools_timeouts_begin_after_its_lookup() {
    let scratch = Scratch::new();
    let library = slow_lookups_library(&scratch.path("")).display().to_string();
    let variables = [("LD_PRELOAD", &*library), ("SLOW_LOOKUPS", &*library), ("SLOW_LOOKUP_SECONDS", "6")];

    let server = Server::start(&STEADY);
    let addresses = server.addresses();
    let kafka = addresses.kafka.port();
    let http = addresses.http.port();
    let coordinator = addresses.coordinator.expect("a combined server").port();

    let lines = [
        format!("topic list --bootstrap localhost:{kafka}"),
        format!("health --timeout-ms 5000 --http localhost:{http}"),
        format!("lock /locks/a --timeout 0s --coordinator localhost:{coordinator} -- true"),
    ];
    for running in lines.map(|line| scratch.start_with_variables(&line, &variables)) {
        running.ends(0, &[]);
    }
}
