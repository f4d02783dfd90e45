//! A killed broker restarts at once: it removes its previous incarnation's registration without waiting for
//! the session to expire. A copy of its directory cannot. A broker that is stopped closes its session.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use loggos_harness::{Server, binary, four_letter, loggos_ok};

use crate::support::directories;

/// Longer than any test here waits.
const LONG: &str = "600000";

#[test]
fn a_killed_broker_does_not_wait_for_its_old_session() {
    let coordinator = Server::start(&["--session-max-ms", LONG]);
    let ensemble = coordinator.addresses().coordinator.expect("built in").to_string();
    let mut broker = Server::start(&["--coordinator", &ensemble, "--session-timeout-ms", LONG]);
    let bootstrap = broker.bootstrap();
    loggos_ok(&["topic", "create", "kept", "--partitions", "3", "--bootstrap", &bootstrap]);
    for _ in 0..3 {
        broker.kill();
        broker.restart();
        loggos_ok(&["topic", "describe", "kept", "--bootstrap", &bootstrap]);
    }
    // A copy that looks like the directory itself, while the original runs.
    let copy = tempfile::tempdir().expect("a directory");
    let to = copy.path().join("data");
    directories::copy(broker.data_dir(), &to);
    let port = ["--listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0"];
    let mut second = Command::new(binary());
    second.arg("serve").args(port).args(["--coordinator", &ensemble, "--session-timeout-ms", "2000"]);
    let second = second.arg("--data-dir").arg(&to).stdin(Stdio::null()).output().expect("the binary starts");
    let printed = String::from_utf8_lossy(&second.stderr);
    assert!(!second.status.success() && printed.contains("another broker is registered"), "{printed}");
    loggos_ok(&["topic", "describe", "kept", "--bootstrap", &bootstrap]);
}

/// The number of sessions on the coordinator.
fn sessions(coordinator: SocketAddr) -> u64 {
    let response = four_letter(coordinator, "mntr");
    let count = response.lines().find_map(|line| line.strip_prefix("zk_global_sessions\t"));
    count.expect("a count of sessions").parse().expect("a number")
}

#[test]
fn a_stopped_broker_ends_its_session() {
    let coordinator = Server::start(&["--session-max-ms", LONG]);
    let ensemble = coordinator.addresses().coordinator.expect("built in");
    let before = sessions(ensemble);
    let mut broker = Server::start(&["--coordinator", &ensemble.to_string(), "--session-timeout-ms", LONG]);
    assert_eq!(sessions(ensemble), before + 1);
    assert_eq!(broker.stop(), Some(0));
    assert_eq!(sessions(ensemble), before);
}
