//! Starts Loggos, Apache Kafka, ZooKeeper and Java programs for tests and benchmarks. Servers listen on free
//! loopback ports, keep their data in temporary directories, and are killed when dropped.
//!
//! | file | job |
//! |---|---|
//! | `process`, `daemon` | child processes that end with their owner |
//! | `log` | a panic in a process's log fails the test |
//! | `binary` | the `loggos` binary and its command lines |
//! | `cargo` | where Cargo has put a program |
//! | `server`, `secured` | one `loggos serve` |
//! | `cluster`, `combined` | several of them |
//! | `coordinator`, `ensemble` | one `loggos coordinator`, and several |
//! | `java`, `kafka`, `zookeeper` | JVMs, and the servers that Loggos is compared with |
//! | `minio`, `azurite`, `store_proxy` | object stores, and faults in front of them |
//! | `wire`, `probes` | bare clients: Kafka's protocol, HTTP, four-letter words |
//! | `brokers`, `share` | on top of `wire`: topics and group configs, and members of share groups |
//! | `streams` | on top of `wire`: a member of a streams group |
//! | `schemas` | a client of the schema registry |
//! | `slow_disk` | a network volume's latency |
//! | `disk_image`, `volume`, `cgroup` | loop devices, a cloud volume's limits, and memory limits |
//! | `register` | the linearizability check |
//! | `ports`, `paths`, `skip`, `wait` | free ports, fetched files, skipped tests, deadlines |

mod azurite;
mod binary;
pub mod brokers;
mod cargo;
pub mod cgroup;
pub mod cluster;
pub mod combined;
mod coordinator;
mod daemon;
pub mod disk_image;
mod ensemble;
mod java;
pub mod kafka;
mod log;
mod minio;
mod paths;
mod ports;
mod probes;
mod process;
pub mod register;
pub mod schemas;
mod secured;
mod server;
pub mod share;
mod skip;
pub mod slow_disk;
mod store_proxy;
pub mod streams;
#[cfg(target_os = "linux")]
pub mod volume;
mod wait;
pub mod wire;
pub mod zookeeper;

pub use azurite::Azurite;
pub use binary::{ANY_PORT, binary, coordinator_command, loggos, loggos_ok, released_binary, wrapped};
pub use cargo::Program;
pub use coordinator::Coordinator;
pub use daemon::Daemon;
pub use ensemble::{Ensemble, Node};
pub use java::Java;
pub use minio::Minio;
pub use paths::{fetched, peer_path, python, root};
pub use ports::{free_address, free_port};
pub use probes::{four_letter, http, http_get};
pub use process::{Process, child_log};
pub use server::{Addresses, STEADY, Server};
pub use skip::{have, is_root, report_skip};
pub use store_proxy::{StoreFault, StoreProxy};
pub use wait::{DEADLINE, eventually, eventually_within, until};
