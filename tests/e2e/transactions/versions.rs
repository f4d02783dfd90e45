//! The coordinator's part of the sweep over all advertised versions.

use loggos_harness::wire::Client;
use loggos_harness::{Server, loggos_ok};
use loggos_protocol::kafka::messages::ListTransactionsRequest;

use super::raw::{COMMIT, OK, RawProducer, TOPIC};

/// Commits a transaction in each version, and notes the keys in `client`.
pub fn sweep(client: &mut Client, server: &Server) {
    loggos_ok(&["topic", "create", TOPIC, "--bootstrap", &server.bootstrap()]);
    let mut raw = RawProducer::start(server, "swept");
    for version in 0..=5 {
        let codes = [
            raw.add(version),
            raw.add_group(version.min(4), "etl"),
            raw.commit_offset(version, "etl", 1),
            raw.end(version, COMMIT),
        ];
        assert_eq!(codes, [OK; 4], "version {version}");
    }
    raw.wait_for_state("CompleteCommit");
    client.sweep(
        |_| ListTransactionsRequest::default(),
        |_, response| assert!(!response.transaction_states.is_empty()),
    );
    client.called.append(&mut raw.client.called);
}
