//! The connected clients: their software, their request counts, and the offsets that they fetch.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Instant;

use loggos_protocol::facts::{ClientFacts, ClientName, Fetcher};
use loggos_protocol::ids::{Offset, PartitionId, TopicId};
use loggos_protocol::kafka::{ApiKey, RequestHeader};
use loggos_registry::clock;
use parking_lot::Mutex;

/// The most characters that are kept of a name that a client chooses.
const NAME_MAX: usize = 255;
/// The most fetch offsets that are remembered per connection. Without a bound, the offsets of deleted topics
/// would pile up.
const POSITIONS_MAX: usize = 100_000;

/// The statistics of one client connection. The connection holds the only lasting strong reference, so they
/// disappear when it closes.
#[derive(Debug, Default)]
pub(crate) struct ConnectionStats(Mutex<Activity>);

#[derive(Debug, Default)]
struct Activity {
    facts: ClientFacts,
    positions: BTreeMap<(TopicId, PartitionId), Positions>,
    fetched_at: Option<Instant>,
    read_committed: bool,
}

/// The offsets of a connection's first and last fetch of a partition.
#[derive(Debug)]
struct Positions {
    first: Offset,
    last: Offset,
}

fn bounded(name: &str) -> String {
    crate::client_text::truncate(name, NAME_MAX)
}

impl ConnectionStats {
    /// Records the client library's name and version from ApiVersions.
    pub(crate) fn set_software(&self, name: &str, version: &str) {
        let facts = &mut self.0.lock().facts;
        facts.software = bounded(name);
        facts.version = bounded(version);
    }

    pub(crate) fn set_user(&self, principal: String) {
        self.0.lock().facts.user = principal;
    }

    /// The name and version of the client's library.
    pub(crate) fn software(&self) -> (String, String) {
        let facts = &self.0.lock().facts;
        (facts.software.clone(), facts.version.clone())
    }

    /// Records a consumer's fetch. `positions` has the fetch offsets that may have changed.
    pub(crate) fn fetches(
        &self,
        at: Instant,
        read_committed: bool,
        positions: impl Iterator<Item = ((TopicId, PartitionId), Offset)>,
    ) {
        let mut state = self.0.lock();
        if state.positions.len() > POSITIONS_MAX {
            state.positions.clear();
        }
        for (partition, offset) in positions {
            state.positions.entry(partition).or_insert(Positions { first: offset, last: offset }).last =
                offset;
        }
        state.fetched_at = Some(at);
        state.read_committed = read_committed;
    }

    /// The offset of the connection's first fetch of a partition, if it has fetched that partition.
    pub(super) fn first_fetch(&self, topic: TopicId, partition: PartitionId) -> Option<Offset> {
        Some(self.0.lock().positions.get(&(topic, partition))?.first)
    }

    /// The connection's current fetch offset and idle time in a partition, if it has fetched that partition.
    pub(super) fn fetcher(&self, topic: TopicId, partition: PartitionId) -> Option<Fetcher> {
        let state = self.0.lock();
        Some(Fetcher {
            position: state.positions.get(&(topic, partition))?.last,
            idle_ms: state.fetched_at?.elapsed().as_millis() as i64,
            read_committed: state.read_committed,
        })
    }
}

/// The statistics of all connections that have sent a request.
#[derive(Debug, Default)]
pub(crate) struct ConnectedClients(Mutex<Vec<Weak<ConnectionStats>>>);

impl ConnectedClients {
    /// Counts a request. A connection's first request adds the connection to the list.
    pub(crate) fn count(&self, client: &Arc<ConnectionStats>, address: IpAddr, header: &RequestHeader) {
        let facts = &mut client.0.lock().facts;
        facts.requests += 1;
        facts.produces += u64::from(header.key() == ApiKey::Produce);
        facts.fetches += u64::from(header.key() == ApiKey::Fetch);
        if facts.requests > 1 {
            return;
        }

        std::hint::cold_path();
        let client_id = bounded(header.client_id.as_deref().unwrap_or_default());
        facts.name = ClientName { client_id, host: address.to_string() };
        facts.since = clock::now();
        facts.connections = 1;

        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            all.retain(|client| client.strong_count() > 0);
        }
        all.push(Arc::downgrade(client));
    }

    pub(super) fn open(&self) -> Vec<Arc<ConnectionStats>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// The open connections, grouped by client id and host.
    pub(super) fn by_name(&self) -> BTreeMap<ClientName, Vec<Arc<ConnectionStats>>> {
        let mut named: BTreeMap<ClientName, Vec<_>> = BTreeMap::new();
        for client in self.open() {
            let name = client.0.lock().facts.name.clone();
            named.entry(name).or_default().push(client);
        }
        named
    }

    /// The statistics of each client, merged over its connections.
    pub(super) fn facts(&self) -> Vec<ClientFacts> {
        ClientFacts::merge(self.open().iter().map(|client| client.0.lock().facts.clone()).collect())
    }
}
