//! Several brokers: replicas in sync, leader changes, reassignment, repair.

mod bad_links;
#[cfg(feature = "librdkafka-tests")]
mod balancer;
#[cfg(feature = "librdkafka-tests")]
mod broker_failover;
#[cfg(feature = "librdkafka-tests")]
mod broker_identity;
#[cfg(feature = "librdkafka-tests")]
mod combined_servers;
#[cfg(feature = "librdkafka-tests")]
mod corruption;
mod cut_off;
mod elections;
mod eligible_replicas;
#[cfg(feature = "librdkafka-tests")]
mod full_start;
mod handover;
mod idle_followers;
#[cfg(feature = "librdkafka-tests")]
mod in_sync_replicas;
#[cfg(feature = "librdkafka-tests")]
mod log_dirs;
#[cfg(feature = "librdkafka-tests")]
mod metadata_consistency;
mod outdated_brokers;
mod paused_leader;
#[cfg(feature = "librdkafka-tests")]
mod reassignment;
mod rebuild;
#[cfg(feature = "librdkafka-tests")]
mod rolling_restart;
mod safe_defaults;
mod secured_faults;
#[cfg(feature = "librdkafka-tests")]
mod sick_disks;
#[cfg(feature = "librdkafka-tests")]
mod silent_broker;
mod silent_followers;
#[cfg(feature = "librdkafka-tests")]
mod stale_fetch;
mod topic_defaults;
#[cfg(feature = "librdkafka-tests")]
mod topic_deletion;
mod unclean_elections;
mod upgraded_configs;
mod without_a_quorum;
mod wrong_clocks_with_peers;
mod wrong_starts;
