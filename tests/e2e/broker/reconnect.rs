//! The broker reconnects to its coordinator within its session: it must set its watches again, and read what
//! changed meanwhile.

use std::time::Duration;

use loggos_harness::{Server, eventually, loggos, loggos_ok};
use rustix::process::Signal;

/// Longer than the broker's read timeout, shorter than its session timeout.
const PAUSE: Duration = Duration::from_millis(1500);

#[test]
fn a_broker_watches_again_after_its_connection_broke() {
    let coordinator = Server::start(&[]);
    let ensemble = coordinator.addresses().coordinator.expect("built in").to_string();
    let broker = Server::start(&["--coordinator", &ensemble, "--session-timeout-ms", "3000"]);
    let bootstrap = broker.bootstrap();
    for round in 0..3 {
        coordinator.signal(Signal::STOP);
        std::thread::sleep(PAUSE);
        coordinator.signal(Signal::CONT);
        let topic = format!("after-{round}");
        eventually("a topic is made after the pause", || {
            let made = loggos(&["topic", "create", &topic, "--bootstrap", &bootstrap]);
            made.status.success() || String::from_utf8_lossy(&made.stderr).contains("already exists")
        });
        // It is created through another broker, so only a watch can show it here.
        let elsewhere = format!("elsewhere-{round}");
        eventually("a topic is made by the other broker", || {
            let other = coordinator.bootstrap();
            loggos(&["topic", "create", &elsewhere, "--bootstrap", &other]).status.success()
        });
        eventually("a topic that was made elsewhere is seen", || {
            loggos_ok(&["topic", "list", "--bootstrap", &bootstrap]).contains(&elsewhere)
        });
    }
}
