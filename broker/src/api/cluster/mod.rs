//! The requests with which clients discover the cluster's brokers, leaders, coordinators and versions, and
//! those that change its features or unregister a broker.

pub(super) mod api_versions;
pub(super) mod describe_cluster;
pub(super) mod describe_quorum;
pub(super) mod describe_topic_partitions;
pub(super) mod find_coordinator;
pub(super) mod metadata;
pub(super) mod unregister_broker;
pub(super) mod update_features;
