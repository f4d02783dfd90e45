//! A broker's connected and refused clients.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::Timestamp;

/// A client's identity. Fetches name no group, so this links them to a group's member.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientName {
    /// The client's `client.id`.
    pub client_id: String,
    /// The client's IP address.
    pub host: String,
}

impl ClientName {
    /// The name of a client whose host may be written as in Kafka's responses: `/127.0.0.1`.
    pub fn new(client_id: &str, host: &str) -> Self {
        Self { client_id: client_id.to_owned(), host: host.trim_start_matches('/').to_owned() }
    }
}

impl std::fmt::Display for ClientName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.client_id, self.host)
    }
}

/// A client that has sent a request in a version that isn't served.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RefusedClient {
    /// Client id and host.
    pub name: ClientName,
    /// What it last requested, and the remedy.
    pub reason: String,
    /// When it was last refused.
    pub at: Timestamp,
}

/// The connections that share a client id, host, user and software.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClientFacts {
    /// Client id and host.
    pub name: ClientName,
    /// The principal.
    pub user: String,
    /// The library (KIP-511); empty if it didn't say.
    pub software: String,
    /// The library's version.
    pub version: String,
    /// The number of connections.
    pub connections: usize,
    /// When the oldest was opened.
    pub since: Timestamp,
    /// The requests of these connections so far.
    pub requests: u64,
    /// The Produce requests among them.
    pub produces: u64,
    /// The Fetch requests among them.
    pub fetches: u64,
    /// The metrics that the client has pushed (KIP-714).
    pub metrics: BTreeMap<String, f64>,
}

impl ClientFacts {
    /// Combines the entries of the same client.
    pub fn merge(entries: Vec<Self>) -> Vec<Self> {
        let mut merged: BTreeMap<_, Self> = BTreeMap::new();
        for one in entries {
            let key = (one.name.clone(), one.user.clone(), one.software.clone(), one.version.clone());
            let Some(sum) = merged.get_mut(&key) else {
                merged.insert(key, one);
                continue;
            };

            sum.connections = sum.connections.saturating_add(one.connections);
            sum.since = sum.since.min(one.since);
            sum.requests = sum.requests.saturating_add(one.requests);
            sum.produces = sum.produces.saturating_add(one.produces);
            sum.fetches = sum.fetches.saturating_add(one.fetches);
            sum.metrics.extend(one.metrics);
        }
        merged.into_values().collect()
    }
}
