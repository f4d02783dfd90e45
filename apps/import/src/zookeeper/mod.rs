//! `loggos import zookeeper`.

mod database;

use std::path::{Path, PathBuf};

use clap::Args;
use loggos_runtime::exit::Failure;

pub use database::Database;

#[derive(Args)]
pub struct Options {}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("{} has no snapshot of ZooKeeper", .0.display())]
    NoData(PathBuf),
}

/// Reads the state of a stopped ZooKeeper from its `dataDir`, and its `dataLogDir` if it has one.
pub fn read(data_dir: &Path, _log_dir: Option<&Path>) -> Result<Database, ReadError> {
    Err(ReadError::NoData(data_dir.to_owned()))
}

pub fn run(_: &Options) -> Result<(), Failure> {
    Err(Failure::failed("not available"))
}
