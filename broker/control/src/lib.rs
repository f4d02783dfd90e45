//! The broker's control plane: everything that acts through the *registry*, and touches no log. The registry
//! is the cluster's metadata in a ZooKeeper-protocol tree, and a *view* is a broker's cached snapshot of it.
//!
//! | module | responsibility |
//! |---|---|
//! | [`metadata`] | this broker's view of the cluster |
//! | [`controller`] | leader elections and admin operations |
//! | [`balancer`] | moves replicas to where they belong |
//! | [`group`] | consumer groups |
//! | [`transaction`] | the transaction coordinator |
//! | [`security`] | ACLs, quotas, the audit log |
//! | [`listeners`], [`authentication`] | where clients connect; who they are |
//! | [`dialer`] | connections to other brokers |
//! | [`links`] | finds bad links between brokers, and chooses who is demoted |
//! | [`client_metrics`] | the metrics that clients push |
//! | [`deadlines`], [`timers`] | the deadline queue of groups, share partitions and transactions; waiting for it |
//! | [`quarantine`] | confines a panic to one group, transactional id or share partition |
//! | [`rejection_log`] | rate-limited logging of rejected clients |
//! | [`client_text`] | bounds text that clients chose |

pub mod authentication;
pub mod balancer;
pub mod client_metrics;
pub mod client_text;
pub mod controller;
pub mod deadlines;
pub mod dialer;
pub mod group;
pub mod links;
pub mod listeners;
pub mod metadata;
pub mod quarantine;
#[cfg(test)]
mod registry_races;
pub mod rejection_log;
pub mod security;
pub mod timers;
pub mod transaction;

pub use loggos_config::features;
