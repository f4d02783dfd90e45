//! A broker: Kafka's requests, configs, addresses, restarts, its disk.

mod advertised_addresses_as_root;
mod api_versions;
mod bad_batches;
mod bad_input;
mod clean_start;
mod cluster_admin;
mod compression;
mod configs;
mod coordinator_outage;
mod costly_requests;
mod deferred_logs;
mod describe_requests;
#[cfg(target_os = "linux")]
mod direct_reads;
#[cfg(feature = "librdkafka-tests")]
mod disk_faults;
#[cfg(feature = "librdkafka-tests")]
mod disk_full_as_root;
#[cfg(feature = "librdkafka-tests")]
mod downgrade;
mod fetch_fairness;
mod fetch_progress;
#[cfg(feature = "librdkafka-tests")]
mod flush_visibility;
mod heartbeats;
mod hung_log;
mod journal_dir;
mod localhost;
mod named_hosts_as_root;
mod newer_formats;
mod older_versions;
#[cfg(feature = "librdkafka-tests")]
mod on_zookeeper_with_peers;
#[cfg(feature = "librdkafka-tests")]
mod open_files;
mod overload;
mod panics;
mod partition_requests;
mod pipelined_produce;
#[cfg(debug_assertions)]
mod quarantine;
mod reconnect;
mod restart;
mod scrubber;
mod stored_only;
mod topic_case;
#[cfg(target_os = "linux")]
mod unknown_cache;
