//! Starts that can't finish at once: the server keeps trying, and says why it waits.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use loggos_harness::{ANY_PORT, Coordinator, Server, eventually, free_address, loggos};
use loggos_protocol::registry::policy_path::POLICY;

use crate::support::doctor::{Doctor, Kind};
use crate::support::scratch::Scratch;
use crate::support::zookeeper_proxy::{Fate, Proxy, Request};

const SESSION_EXPIRED: i32 = -112;
const ADD_WATCH: i32 = 106;

/// Starts a broker whose session expires at the first `times` requests of one kind, as on a starved machine.
fn start_with_expiries(times: u32, is_chosen: fn(&Request<'_>) -> bool) {
    let coordinator = Coordinator::start();
    let seen = AtomicU32::new(0);
    let proxy = Proxy::start(coordinator.address(), Duration::ZERO, move |request| {
        if is_chosen(request) && seen.fetch_add(1, Ordering::Relaxed) < times {
            return Fate::Rejected(SESSION_EXPIRED);
        }
        Fate::Pass
    });

    let scratch = Scratch::new();
    scratch.ok("secret new cluster.secret");
    let secret = scratch.path("cluster.secret");
    let flags = ["--coordinator", &proxy.address, "--secret", &secret.to_string_lossy()].map(str::to_owned);
    scratch.write("zk.properties", "zookeeper.client.secure=false\n");
    let config = scratch.path("zk.properties").display().to_string();
    let broker = Server::start(
        &[&flags.each_ref().map(String::as_str)[..], &["--coordinator-config", &config]].concat(),
    );

    broker.logs(&["can't join the cluster yet", "expired"]);
    let topic = format!("topic create orders --bootstrap {}", broker.bootstrap());
    eventually("it is registered", || scratch.start(&topic).wait() == Some(0));
}

#[test]
fn a_session_that_expires_while_the_policy_is_read_ends_no_start() {
    start_with_expiries(1, |request| request.path() == POLICY);
}

#[test]
fn sessions_that_expire_while_the_acls_are_read_end_no_start() {
    start_with_expiries(20, |request| request.op == ADD_WATCH && request.path() == "/kafka-acl");
}

#[test]
fn a_server_that_cannot_join_gives_health_and_doctor_the_reason() {
    let scratch = Scratch::new();
    let first = Server::start(&["--secure"]);
    let addresses = std::fs::read(first.data_dir().join("addresses.json")).expect("it is up");
    let addresses: serde_json::Value = serde_json::from_slice(&addresses).expect("JSON");
    let peer = addresses["peer"].as_str().expect("a combined server");
    scratch.ok("secret new stale.secret");

    for (name, flags, reason) in [
        ("open", "", "--secret FILE"),
        ("secure", "--secure", "--secret FILE"),
        ("stale", "--secure --secret stale.secret", "has another cluster secret"),
    ] {
        let http = free_address().to_string();
        let _joiner = scratch.start(&format!(
            "serve --data-dir {name} --join {peer} --http-listen {http} --listen {ANY_PORT} --peer-listen \
             {ANY_PORT} --coordinator-listen {ANY_PORT} --bulk-listen {ANY_PORT} {flags}"
        ));
        let health = || String::from_utf8_lossy(&loggos(&["health", "--http", &http]).stderr).into_owned();
        eventually(&format!("health says {reason}"), || health().contains(reason));

        let doctor = Doctor::with(&["--data-dir", &scratch.path(name).to_string_lossy(), "--http", &http]);
        eventually(&format!("doctor says {reason}"), || doctor.finds(Kind::Cluster).finding.contains(reason));
    }
}
