//! Why `loggos import kafka` fails.

use std::io;
use std::path::{Path, PathBuf};

use loggos_log::import::LogImportError;
use loggos_protocol::ids::{BrokerId, LeaderEpoch};
use loggos_runtime::exit::Failure;

use super::plan::Problem;
use super::reader::DecodeError;
use super::summary::SummaryError;
use super::zookeeper_mode::NodeError;
use crate::seed::SeedError;
use crate::staging::StagingError;
use crate::zookeeper::ReadError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}: {}", .0.display(), .1)]
    Io(PathBuf, #[source] io::Error),
    #[error("{}: {}", .0.display(), .1)]
    Decode(PathBuf, #[source] DecodeError),
    #[error("{}: {}", .0.display(), .1)]
    Summary(PathBuf, #[source] SummaryError),
    #[error("{} is neither one of Kafka's log.dirs (meta.properties) nor ZooKeeper's dataDir (version-2)", .0.display())]
    UnknownDirectory(PathBuf),
    #[error("Kafka is running on {} (process {}); stop it first", .0.display(), .1)]
    Running(PathBuf, String),
    #[error("{} and {} belong to the same node, and both have {}", .0.display(), .1.display(), .2)]
    Duplicate(PathBuf, PathBuf, String),
    #[error("{} belongs to another cluster than the other directories of its node", .0.display())]
    OtherCluster(PathBuf),
    #[error("--zookeeper-log-dir needs exactly one of ZooKeeper's dataDirs; summarize each server by itself")]
    ZooKeeperLogDir,
    #[error("{} must stay unchanged; write the summary elsewhere", .0.display())]
    InsideOriginal(PathBuf),
    #[error("--log-dirs: {} overlaps {}; name separate directories", .0.display(), .1.display())]
    Overlap(PathBuf, PathBuf),
    #[error(
        "--log-dirs: {} overlaps {}, which must stay unchanged; for an in-place import, name `broker` in one of \
         Kafka's log.dirs", .0.display(), .1.display()
    )]
    LogDirInOriginal(PathBuf, PathBuf),
    #[error("the log directory {} is not empty (it has {}); move it away, or name others with --log-dirs", .0.display(), .1)]
    LogDirNotEmpty(PathBuf, String),
    #[error(
        "the directories are those of the nodes {0}; choose one with --broker-id, and import each in turn"
    )]
    SeveralBrokers(String),
    #[error("no directory of a Kafka broker is given")]
    NoBroker,
    #[error("--broker-id: no directory of broker {0} is given")]
    OtherBroker(BrokerId),
    #[error("--without: the directories of node {0} are being imported")]
    WithoutItself(BrokerId),
    #[error("nothing was imported")]
    Problems(Vec<Problem>),
    #[error(
        "{0} has leader epoch {1}, but the metadata only {2}: it is older than the logs; give the newest copy"
    )]
    OldMetadata(String, LeaderEpoch, LeaderEpoch),
    #[error("the registry's node {0} would exceed 1 MiB")]
    TooLarge(String),
    #[error(transparent)]
    Log(#[from] LogImportError),
    #[error(transparent)]
    ZooKeeper(#[from] ReadError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Staging(#[from] StagingError),
    #[error(transparent)]
    Seed(#[from] SeedError),
}

impl Error {
    pub fn io(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Io(path.to_owned(), error)
    }

    pub fn decode(path: &Path) -> impl Fn(DecodeError) -> Self {
        move |error| Self::Decode(path.to_owned(), error)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match &error {
            Error::Problems(problems) => {
                Self::Listed(error.to_string(), problems.iter().map(Problem::to_string).collect())
            }
            _ => Self::failed(error),
        }
    }
}
