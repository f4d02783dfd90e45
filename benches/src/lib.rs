//! What the benchmarks share: the broker, cluster or ensemble under test, started by `loggos-harness`; their
//! CPU time and memory from the kernel; and clients that treat Loggos and its peers alike.

pub mod bare;
pub mod bare_consumer;
pub mod broker;
pub mod callgrind;
pub mod cluster;
pub mod ensemble;
mod idempotence;
pub mod kernel;
pub mod load;
pub mod member;
pub mod raw_disk;
pub mod shipper;
pub mod table;
pub mod text;

use std::path::Path;

use loggos_harness::{Java, root};

/// A JVM with the jars of one peer. Cargo runs benchmarks in this package, so a relative `peers` that is not
/// found there is taken from the repository's root.
pub fn peer_java(peers: &Path, name: &str) -> Java {
    let jars = peers.join(name).join("lib");
    Java::with_jars(&if jars.exists() { jars } else { root().join(jars) })
}
