//! Servers, clients, workloads and checks that the topics share. The only tests here are of the checks themselves.

pub mod agent;
pub mod apache_kafka;
pub mod broker_cluster;
pub mod cell;
pub mod chaos_workload;
pub mod client_log;
pub mod combined_cluster;
pub mod coordinator;
pub mod disk_image;
pub mod epoch_check;
pub mod faulty_disk;
pub mod load;
pub mod metadata_check;
pub mod network;
pub mod paths;
pub mod process;
pub mod produce_load;
#[path = "../../../coordinator/tests/support/register.rs"]
pub mod register;
pub mod replica_files;
pub mod requests;
pub mod scratch;
pub mod secured;
pub mod wire;
pub mod zookeeper;
pub mod zookeeper_proxy;
