//! The coordination server: a tree of small nodes with sessions and watches, served in ZooKeeper's protocol.
//!
//! | module | job |
//! |---|---|
//! | `start`, `secure_start` | starting and stopping |
//! | `stored_state` | what a start finds in its directory |
//! | `operator` | operators' requests to a running server |
//! | `mode` | a server's mode: leader, follower and so on |
//! | `health` | the leader's view of the members, and whether one may stop |
//! | `bootstrap` | founding or joining an ensemble |
//! | `seed` | an imported tree as a new ensemble's first state |
//! | [`recovery`] | a new ensemble out of one survivor |
//! | `server` | client sockets |
//! | `driver` | the task that owns engine and tree: events, actions, replies |
//! | `wire` | requests, replies and four-letter words, without sockets |
//! | `peer` | connections between the servers of an ensemble |
//! | `tls`, `client_log` | TLS on all ports; log lines about rejected connections |
//! | `security_status` | the security state of every server, for tools |
//! | [`paxos`] | agreement on one order of entries |
//! | [`tree`] | the state machine: nodes, ACLs, sessions |
//! | [`ledger`] | promise, votes and snapshots on disk |
//! | [`watches`] | the watches of each connection |
//! | [`session_expiry`] | session deadlines |
//! | [`config`], [`error`], `metrics` | options, errors, metrics |

mod bootstrap;
mod client_log;
pub mod config;
mod driver;
pub mod error;
mod health;
pub mod ledger;
mod metrics;
mod mode;
mod operator;
pub mod paxos;
mod peer;
pub mod recovery;
mod secure_start;
mod security_status;
mod seed;
mod server;
pub mod session_expiry;
mod start;
mod stored_state;
mod tls;
pub mod tree;
pub mod watches;
mod wire;

pub use config::CoordinatorOptions;
pub use driver::{EnsembleStatus, MemberStatus};
pub use error::{
    CoordinatorError, DriverError, LedgerError, OperatorError, PolicyChangeBlocker, UnusableCause,
    UnusableMember,
};
pub use health::{EnsembleHealth, MemberHealth, QuorumRisk};
pub use mode::ServerMode;
pub use operator::Operator;
pub use security_status::{SecurityStatus, security_status};
pub use start::{CoordinationServer, CoordinatorHandle};

/// Runs the private decoders of the peer ports, for the target in `tests/fuzz/`. Not part of the API.
#[doc(hidden)]
pub fn fuzz_peer_handshake(frame: bytes::Bytes) {
    use peer::handshake::{PeerHello, PeerRequest, PeerResponse, PeerWelcome};
    let _ = (PeerHello::decode(frame.clone()), PeerWelcome::decode(frame.clone()));
    let _ = (PeerRequest::decode(frame.clone()), PeerResponse::decode(frame));
}
