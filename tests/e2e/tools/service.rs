//! A server under a service manager: exit codes, SIGHUP, notifications and a limited address space.

use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;

use loggos_harness::{ANY_PORT, Addresses, DEADLINE, Server, binary, eventually, free_address, wrapped};
use rustix::process::Signal;

use crate::support::scratch::{Scratch, records};

const PORTS: [&str; 5] = ["listen", "coordinator-listen", "peer-listen", "bulk-listen", "http-listen"];

/// A config file with free ports, apart from the one that is given.
fn config(port: Option<(&str, &str)>, more: &str) -> String {
    let address = |key| port.filter(|(given, _)| *given == key).map_or(ANY_PORT, |(_, address)| address);
    PORTS.map(|key| format!("{key} = '{}'\n", address(key))).concat() + more
}

#[test]
fn a_busy_port_ends_the_start_with_a_code_that_is_restarted() {
    let holder = TcpListener::bind(ANY_PORT).expect("a port");
    let busy = holder.local_addr().expect("an address").to_string();
    for key in PORTS {
        let dir = Scratch::new();
        dir.write("loggos.toml", config(Some((key, &busy)), ""));
        dir.run("serve --config loggos.toml", 1, &[&format!("--{key}"), &busy]);
    }
}

#[test]
#[ignore = "the broker waits 20 s for its coordinator"]
fn interop_an_absent_coordinator_ends_the_start_with_a_code_that_is_restarted() {
    let dir = Scratch::new();
    dir.write("loggos.toml", config(None, &format!("coordinator = '{}'", free_address())));
    dir.run("serve --config loggos.toml", 1, &["can't be reached"]);
}

#[test]
fn sighup_reloads_the_log_filter_and_systemd_learns_of_the_stop() {
    let dir = Scratch::new();
    let socket = UnixDatagram::bind(dir.path("notify")).expect("a socket");
    socket.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    let receive = |state: &str| {
        let mut message = [0; 256];
        while !message.starts_with(state.as_bytes()) {
            socket.recv(&mut message).expect("a notification");
        }
    };
    dir.write("loggos.toml", config(None, "log = 'error'"));
    let server = dir.start_with_variable("serve --config loggos.toml", "NOTIFY_SOCKET", "notify");
    receive("READY=1");
    for (more, expected) in [
        ("rak = 'a'", "keeping the old one"),
        ("log = 'info'\nrack = 'a'\n[set]\n'num.partitions' = 7", "keys=\"rack, num.partitions\""),
    ] {
        dir.write("loggos.toml", config(None, more));
        server.signal(Signal::HUP);
        eventually(expected, || server.log().contains(expected));
    }
    server.signal(Signal::TERM);
    receive("STOPPING=1");
    server.ends(0, &["stopped cleanly"]);
}

#[test]
fn sighup_does_not_end_a_server_that_waits_for_others() {
    let (dir, peer) = (Scratch::new(), free_address());
    let servers = format!("{peer},{},{}", free_address(), free_address());
    let server =
        dir.start(&format!("coordinator --servers {servers} --peer-listen {peer} --coordinator-listen {ANY_PORT} --http-listen {ANY_PORT}"));
    eventually("it waits", || server.log().contains("waiting"));
    server.signal(Signal::HUP);
    eventually("it reloads", || server.log().contains("reloaded the configuration"));
    server.signal(Signal::TERM);
    server.ends(0, &[]);
}

#[test]
fn a_small_address_space_is_refused_with_a_size_that_works() {
    let dir = Scratch::new();
    let limited =
        |mib: u64| ["sh", "-c", &format!("ulimit -v {} && exec \"$0\" \"$@\"", mib << 10)].map(str::to_owned);
    // Enough to load the program, and too little to serve; the file is larger than what is mapped of it.
    let largest = (binary().metadata().expect("the binary").len() >> 20) + 64;
    dir.write("loggos.toml", config(None, ""));
    let refusal = (64..=largest).step_by(32).find_map(|mib| {
        let mut command = wrapped(&limited(mib));
        command.args(["serve", "--config", "loggos.toml"]).current_dir(dir.path(""));
        let output = command.output().expect("sh runs");
        (output.status.code() == Some(2)).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
    });
    let refusal = refusal.expect("a refusal");
    let needed =
        refusal.split_once("needs at least ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    let needed: u64 = needed.expect(&refusal);
    // Other arguments may take another page.
    let mut server = Server::at(&dir.path("data"), Addresses::free(), limited(needed + 1).into(), &[]);
    server.restart();
    let line = "x".repeat(100_000) + "\n";
    dir.produce(&format!("wide --bootstrap {}", server.bootstrap()), line.repeat(50));
    assert_eq!(records(&server.bootstrap(), "wide", 50).len(), 50);
    assert_eq!(server.stop(), Some(0));
}
