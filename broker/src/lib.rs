//! The broker: partitions, their logs, and Kafka's protocol in front of them. Logs are the crate [`log`].
//!
//! | room | what it knows |
//! |---|---|
//! | [`partition`] | log, role, who waits |
//! | [`metadata`] | this broker's view of the cluster |
//! | [`controller`] | what is decided for the whole cluster |
//! | [`group`] | consumer groups |
//! | [`transaction`] | the transaction coordinator |
//! | [`api`] | one handler per API key |
//! | `server` | sockets, frames in, answers out in order |
//! | [`security`] | ACLs, quotas, the audit log |
//! | [`listeners`], [`authentication`] | where clients connect; who they are |
//! | [`delegation`] | requests that a broker sends for a user of its console |
//! | `dialer` | connections to other brokers |
//! | `cleaner` | schedules log compaction |
//! | [`client_metrics`] | the metrics that clients push |
//! | `repair` | finds and repairs corrupt batches |
//! | [`disk_health`] | how a broker with a failed, full or hung disk steps aside |
//! | `orphans` | ends transactions that no coordinator will end |
//! | [`lifecycle`] | joining the cluster, staying registered and leaving |
//! | [`features`] | what this broker supports and older ones lack |
//! | `health` | partition health: metrics and messages |
//! | [`facts`] | traffic, clients and history, for the console and the metrics |
//! | `rejection_log` | rate-limited logging of rejected clients |
//! | `client_text` | bounds text that clients chose |
//! | `options` | what a broker is started with |
//! | [`broker`] | the wiring: [`Broker::start`] |

pub mod api;
pub mod authentication;
pub mod broker;
mod cleaner;
pub mod client_metrics;
mod client_text;
mod cluster_policy;
pub mod controller;
pub mod delegation;
mod dialer;
pub mod disk_health;
pub mod error;
pub mod facts;
pub mod features;
pub mod group;
mod health;
pub mod lifecycle;
pub mod listeners;
pub mod metadata;
mod options;
mod orphans;
pub mod partition;
mod rejection_log;
mod repair;
pub mod security;
mod server;
pub mod transaction;

pub use broker::{Broker, BrokerHandle};
pub use dialer::Dialer;
pub use error::BrokerError;
pub use health::troubles;
pub use loggos_config as config;
pub use loggos_log as log;
pub use options::{Beside, BrokerOptions};
