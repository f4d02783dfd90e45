//! Several brokers: replicas in sync, leader changes, reassignment, repair.

mod broker_failover;
mod broker_identity;
mod combined_servers;
mod corruption;
mod elections;
mod eligible_replicas;
mod in_sync_replicas;
mod metadata_consistency;
mod paused_leader;
mod reassignment;
mod rolling_restart;
mod safe_defaults;
mod secured_faults;
mod sick_disks;
mod silent_broker;
mod stale_fetch;
mod topic_deletion;
mod without_a_quorum;
