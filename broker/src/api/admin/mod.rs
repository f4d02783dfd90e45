//! The requests that administer topics, configs, replicas and log directories, and the clients' telemetry.
//! `audit` describes every audited request for the audit log.

pub(super) mod alter_configs;
pub(super) mod alter_partition_reassignments;
pub(super) mod alter_replica_log_dirs;
pub(super) mod audit;
pub(super) mod broker_loggers;
pub(super) mod create_partitions;
pub(super) mod create_topics;
pub(super) mod delete_records;
pub(super) mod delete_topics;
pub(super) mod describe_configs;
pub(super) mod describe_log_dirs;
pub(super) mod elect_leaders;
pub(super) mod group_configs;
pub(super) mod incremental_alter_configs;
pub(super) mod list_config_resources;
pub(super) mod list_partition_reassignments;
mod strays;
pub(super) mod telemetry;
