//! A short outage of the coordinator: brokers keep their sessions, and still see later changes.

use loggos_harness::{Coordinator, Server, eventually, loggos, loggos_ok};

#[test]
fn brokers_see_changes_after_a_coordinator_outage() {
    let mut coordinator = Coordinator::start();
    let address = coordinator.address();
    let one = Server::start(&["--coordinator", &address]);
    let other = Server::start(&["--coordinator", &address]);
    coordinator.kill();
    coordinator.restart();
    eventually("a topic is made", || {
        let made = loggos(&["topic", "create", "late", "--bootstrap", &one.bootstrap()]);
        made.status.success() || String::from_utf8_lossy(&made.stderr).contains("exists")
    });
    eventually("both brokers know of it", || {
        [&one, &other]
            .iter()
            .all(|server| loggos_ok(&["topic", "list", "--bootstrap", &server.bootstrap()]).contains("late"))
    });
}
