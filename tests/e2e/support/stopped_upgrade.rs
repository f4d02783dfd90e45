//! The upgrade with all servers stopped, by which a cluster of 0.6.0 or older reaches this version.

use loggos_harness::{Server, binary};

/// Stops all servers, and then starts all of them with this version. The first one stops last, since it may
/// have the others' coordinator.
pub fn upgrade_with_all_stopped<'a>(servers: impl IntoIterator<Item = &'a mut Server>) {
    let mut servers = Vec::from_iter(servers);
    for server in servers.iter_mut().rev() {
        assert_eq!(server.stop(), Some(0));
        server.binary = binary();
    }

    // No voter comes up before a majority runs.
    let logs = Vec::from_iter(servers.iter_mut().map(|server| server.spawn()));
    for (server, log) in servers.into_iter().zip(logs) {
        server.wait_up(log);
    }
}
