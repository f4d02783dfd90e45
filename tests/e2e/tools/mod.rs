//! The command line, the HTTP port, and Kafka's own tools.

mod addresses;
mod administration;
mod alerts_with_peers;
mod apply;
mod balance;
mod cluster_choice;
mod command_line;
mod concepts;
mod config_files;
mod deleting;
mod doctor;
mod documents;
#[cfg(feature = "librdkafka-tests")]
mod kafka_tools;
mod lock;
mod machine;
#[cfg(feature = "librdkafka-tests")]
mod monitoring;
mod operations;
mod perf;
mod produce;
mod reading;
mod reassign_log_dirs;
mod records;
mod remedies;
mod returning;
mod service;
mod starts;
mod strays;
mod temporary;
