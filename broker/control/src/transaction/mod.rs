//! The transaction coordinator (KIP-98, KIP-360, KIP-447, KIP-890). Each transactional id is one znode in the
//! registry (the cluster's metadata in ZooKeeper), changed by compare-and-set. So any broker can serve an id
//! at once, without loading a log first (decision 0019).
//!
//! | file | job |
//! |---|---|
//! | [`machine`] | all decisions, pure |
//! | `service` | [`TransactionCoordinator`]: the entry point for handlers |
//! | `driver` | the task that runs the machine and performs its actions |
//! | `routing` | which broker coordinates an id, and which takes a marker |
//! | `delivery` | WriteTxnMarkers requests |
//! | `forwarder` | batched AddPartitionsToTxn requests to other coordinators |
//! | `peers` | connections to other brokers |
//! | `offsets` | offsets that are committed in a transaction |
//! | `id_scans` | scans of all ids: takeover, eviction, listing, orphans |

mod delivery;
mod driver;
mod forwarder;
mod id_scans;
pub mod machine;
mod offsets;
mod peers;
mod routing;
mod service;

pub use delivery::{LocalMarkers, is_for_groups};
pub use forwarder::EnlistMode;
pub use id_scans::SuspectedHangingTransaction;
pub use loggos_protocol::registry::transaction::{Outcome, Participant, Producer};
pub use offsets::{FetchedOffsets, TransactionalCommit};
pub use peers::{BrokerConnectionPool, PeerError};
pub use service::TransactionCoordinator;
pub use service::{CLIENT_WAIT, is_valid_name};
