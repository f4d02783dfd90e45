//! A broker: Kafka's requests, configs, addresses, restarts, its disk.

mod advertised_addresses;
mod api_versions;
mod bad_batches;
mod bad_input;
mod configs;
mod coordinator_outage;
mod describe_requests;
mod direct_reads;
mod disk_faults;
mod disk_full;
mod fetch_fairness;
mod flush_visibility;
mod on_zookeeper;
mod open_files;
mod panics;
mod partition_requests;
mod reconnect;
mod restart;
mod wildcard_listener;
