//! The broker: partitions, their logs, and Kafka's protocol in front of them. Logs are the crate [`log`].
//!
//! | module | responsibility |
//! |---|---|
//! | [`partition`] | a replica's log, role and waiting requests |
//! | [`metadata`] | this broker's view of the cluster |
//! | [`controller`] | leader elections and admin operations |
//! | [`group`] | consumer groups |
//! | [`transaction`] | the transaction coordinator |
//! | [`api`] | one handler per API key |
//! | `server` | sockets, framing and response order |
//! | [`security`] | ACLs, quotas, the audit log |
//! | [`listeners`], [`authentication`] | where clients connect; who they are |
//! | [`delegation`] | requests that a broker sends for a user of its console |
//! | `dialer` | connections to other brokers |
//! | `cluster_policy` | follows the cluster's security mode and secret |
//! | `cleaner` | schedules log compaction |
//! | [`client_metrics`] | the metrics that clients push |
//! | `repair` | finds and repairs corrupt batches |
//! | [`disk_health`] | giving up leadership on a failed, full or hung disk |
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
pub use health::problems;
pub use loggos_config as config;
pub use loggos_log as log;
pub use options::{BrokerOptions, LocalCoordinator};
