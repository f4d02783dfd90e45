//! Ensembles of coordinator processes.

mod address_change_as_root;
mod certificate_kinds;
mod cluster_secret;
mod election_time;
#[cfg(feature = "librdkafka-tests")]
mod full_disk_as_root;
mod high_latency;
#[cfg(feature = "librdkafka-tests")]
mod kafka_on_zookeeper;
mod lifecycle;
mod linearizability;
mod listed_servers;
mod locks;
mod network_partitions_as_root;
mod network_problems;
mod procedures_as_root;
mod reconfig;
mod recovery;
mod registry_logins;
mod rejected_clients;
mod resources;
mod secure_flag;
mod secured_clients_with_peers;
mod secured_upgrade;
mod security_audit;
mod spares;
mod third_party_clients;
mod unusable_members;
mod witness;
mod zones;
