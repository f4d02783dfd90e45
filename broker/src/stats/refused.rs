//! The clients that were recently refused because of an unsupported request version. Their connections are
//! closed, so they don't appear among the connected clients.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use loggos_protocol::facts::{ClientName, RefusedClient};
use loggos_registry::clock;
use parking_lot::Mutex;

use crate::client_text;

/// How long a refused client is remembered. Refused clients keep retrying, so a client that is silent for
/// this long has been fixed or stopped.
const MEMORY: Duration = Duration::from_secs(15 * 60);
const CLIENTS_MAX: usize = 100;
/// The most characters that are kept of a client id.
const CLIENT_ID_MAX: usize = 100;

/// Each client with its last refusal, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct RefusedClients(Mutex<VecDeque<(Instant, RefusedClient)>>);

impl RefusedClients {
    pub(crate) fn note(&self, client_id: &str, address: IpAddr, reason: &str, now: Instant) {
        let mut client = RefusedClient::default();
        client.name = ClientName::new(&client_text::truncate(client_id, CLIENT_ID_MAX), &address.to_string());
        reason.clone_into(&mut client.reason);
        client.at = clock::now();

        let mut clients = self.0.lock();
        clients.retain(|(_, known)| known.name != client.name);
        if clients.len() == CLIENTS_MAX {
            clients.pop_front();
        }
        clients.push_back((now, client));
    }

    pub(super) fn recent(&self, now: Instant) -> Vec<RefusedClient> {
        let clients = self.0.lock();
        let recent = clients.iter().filter(|(at, _)| now.duration_since(*at) < MEMORY);
        recent.map(|(_, client)| client.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_clients_are_kept_once_each_and_for_a_while() {
        let refused = RefusedClients::default();
        let now = Instant::now();
        for number in (0..=CLIENTS_MAX).chain([CLIENTS_MAX]) {
            refused.note(&number.to_string(), [10, 0, 0, 1].into(), "why", now);
        }

        let recent = refused.recent(now);
        assert_eq!((recent.len(), recent[0].name.to_string()), (CLIENTS_MAX, "1@10.0.0.1".to_owned()));
        assert!(refused.recent(now + MEMORY).is_empty());
    }
}
