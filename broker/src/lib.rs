//! The broker: partitions, their logs, and Kafka's protocol in front of them. Logs are the crate [`log`].
//! Groups, transactions, the controller and security are the crate [`loggos_control`].
//!
//! | module | responsibility |
//! |---|---|
//! | [`partition`] | a replica's log, role and waiting requests |
//! | [`log_dirs`], `alter_log_dirs` | the log directories, and the moves of replicas between them |
//! | `dir_balancer` | moves replicas off a nearly full log directory |
//! | [`api`] | one handler per API key |
//! | `server` | sockets, framing and response order |
//! | [`delegation`] | requests that a broker sends for a user of its console |
//! | `security_policy` | follows the cluster's security mode and secret |
//! | [`clock_skew`] | checks the wall clock against the other brokers' |
//! | `cleaner` | schedules log compaction |
//! | `producer_limit` | evicts the longest idle producers |
//! | `coordinator_memory` | finds the memory that the default limit of offsets follows |
//! | `scrubber`, `repair` | find and repair corrupt batches |
//! | `strays` | drops the replicas in `stray/`, once there is evidence |
//! | [`disk_health`] | giving up leadership on a failed, full or hung disk |
//! | `peer_disks` | requests the other brokers' disk states |
//! | `links` | runs the probes of the links to other brokers |
//! | [`tier_tasks`] | tiered storage: uploads, eviction, cold reads and snapshots |
//! | [`share_delivery`] | delivery to share groups: locks, retries and dead letters |
//! | `offsets_topic` | writes `__consumer_offsets` while it has readers |
//! | `hanging_transactions` | ends transactions that no coordinator will end |
//! | [`lifecycle`] | joining the cluster, staying registered and leaving |
//! | `expiry` | the timers of retention and of idle producers |
//! | `health` | partition health: metrics and messages |
//! | `stop_check` | whether the partitions can spare this broker |
//! | `dns_lookups` | looks up the other brokers' names ahead of a failover |
//! | `gauges` | the number, size and lag of this broker's replicas |
//! | [`stats`] | traffic, clients and history, for the console and the metrics |
//! | `lazy_timer` | a timer for a deadline that moves with every request |
//! | `blocking` | lets a task wait for the disk without holding up the others of its thread |
//! | `tasks` | supervises the background tasks |
//! | `options` | what a broker is started with |
//! | [`broker`] | the start, the wiring and the shutdown: [`Broker::start`] |

mod alter_log_dirs;
pub mod api;
mod blocking;
pub mod broker;
mod cleaner;
pub mod clock_skew;
mod coordinator_memory;
pub mod delegation;
mod dir_balancer;
pub mod disk_health;
mod dns_lookups;
pub mod error;
mod expiry;
mod gauges;
mod hanging_transactions;
mod health;
mod lazy_timer;
pub mod lifecycle;
mod links;
pub mod log_dirs;
mod offsets_topic;
mod options;
pub mod partition;
mod peer_disks;
mod producer_limit;
mod repair;
mod scrubber;
mod security_policy;
mod server;
pub mod share_delivery;
pub mod stats;
mod stop_check;
mod strays;
mod tasks;
pub mod tier_tasks;

pub use broker::{Broker, BrokerHandle};
pub use cleaner::CLEANER_THREAD;
pub use error::BrokerError;
pub use health::{ReplicaSync, problems};
pub use loggos_config as config;
use loggos_config::planted;
pub use loggos_control::dialer::Dialer;
pub use loggos_control::{
    authentication, balancer, client_metrics, controller, features, group, listeners, metadata, security,
    transaction,
};
use loggos_control::{client_text, dialer, rejection_log};
pub use loggos_log as log;
pub use options::{BrokerOptions, LocalCoordinator};
pub use repair::repair_request;
pub use stop_check::{PartitionsAtRisk, StopCheck, StopRisk};
pub use tasks::TaskFailure;
