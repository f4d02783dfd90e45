//! Clients, workloads, faults and checks that the tests share; `loggos-harness` starts the servers. The only
//! tests here are of the checks themselves.

pub mod agent;
#[cfg(feature = "librdkafka-tests")]
pub mod chaos_workload;
pub mod client_log;
pub mod directories;
#[cfg(feature = "librdkafka-tests")]
pub mod disk_image;
pub mod doctor;
pub mod downgrade;
pub mod epoch_check;
pub mod faketime;
pub mod faulty_disk;
pub mod hints;
#[cfg(feature = "librdkafka-tests")]
pub mod librdkafka;
pub mod load;
pub mod metadata_check;
pub mod network;
#[cfg(feature = "librdkafka-tests")]
pub mod produce_load;
pub mod random;
pub mod released_state;
pub mod replica_files;
pub mod requests;
pub mod scratch;
pub mod secured;
pub mod tree_client;
pub mod zookeeper_proxy;
#[cfg(feature = "librdkafka-tests")]
pub mod zstd_producer;
