//! What keeps a server from connecting to another. Servers report it before a failover needs the connection.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The kinds of [`NetworkProblem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NetworkProblemKind {
    /// A peer port accepts no connection, although its server is up.
    ClosedPort,
    /// The DNS lookups of a server's name are slow or fail.
    SlowLookups,
}

/// A problem that one server has with another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkProblem {
    /// What is wrong.
    pub kind: NetworkProblemKind,
    /// The other's id: a coordination server's if such a server reports, and otherwise a broker's.
    pub target: i32,
    /// The other's `HOST:PORT`.
    pub address: String,
    /// The last error.
    pub cause: String,
}

impl NetworkProblem {
    /// A list of problems as one line of JSON.
    pub fn encode(problems: &[Self]) -> String {
        serde_json::to_string(problems).unwrap_or_default()
    }

    /// Reads such a list; it is empty if the bytes are malformed.
    pub fn decode(json: &[u8]) -> Vec<Self> {
        serde_json::from_slice(json).unwrap_or_default()
    }
}

/// A predicate, whose subject is the server that reports.
impl fmt::Display for NetworkProblem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, cause, .. } = self;
        match self.kind {
            NetworkProblemKind::ClosedPort => {
                write!(formatter, "can't connect to {address}, although that server is up: {cause}")
            }
            NetworkProblemKind::SlowLookups => write!(formatter, "can't find {address} promptly: {cause}"),
        }
    }
}
