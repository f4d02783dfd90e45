//! The harness of end-to-end benchmarks: a broker or a cluster (Loggos or Apache Kafka) or an ensemble
//! (Loggos or ZooKeeper) under test in processes of their own, their CPU time and memory from the kernel's
//! accounting, and one client that treats both alike.

pub mod bare;
pub mod broker;
pub mod cluster;
pub mod ensemble;
pub mod kernel;
pub mod load;
pub mod member;
pub mod raw_disk;
pub mod shipper;
pub mod table;
pub mod text;

use std::path::{Path, PathBuf};

/// A path below the workspace's own directory, from wherever a bench is run (Cargo runs it in the package's).
pub fn in_workspace(path: &Path) -> PathBuf {
    if path.is_absolute() || path.exists() {
        return path.to_owned();
    }
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}
