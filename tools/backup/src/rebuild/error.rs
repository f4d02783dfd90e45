//! Why a rebuild is refused on this machine, or fails.

use std::io;
use std::path::{Path, PathBuf};

use loggos_coordinator::recovery::RecoveryError;
use loggos_import::seed::SeedError;
use loggos_log::LogError;
use loggos_registry::RegistryError;
use loggos_runtime::data_dir::ClaimError;
use loggos_runtime::exit::Failure;
use loggos_trust::TrustError;

#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    #[error("there is no directory {}; give the server's --data-dir, and if that was lost, create it first", .0.display())]
    NoDataDir(PathBuf),
    #[error(
        "{} has no readable broker.json; give the server's --data-dir and its --log-dirs, without any that is lost",
        .0.display()
    )]
    NoIdentity(PathBuf),
    #[error("{} and {} name different brokers or clusters", .0.display(), .1.display())]
    OtherIdentity(PathBuf, PathBuf),
    #[error("run this as the owner of the server's files: sudo -u '#{0}' loggos …")]
    NotOwner(u32),
    #[error("{} is not a summary that this version has written with --summarize", .0.display())]
    NoSummary(PathBuf),
    #[error("this broker has run without a coordinator of its own; name its --coordinator")]
    NoCoordinator,
    #[error(
        "`coordinator` in the data directory may have a registry, but can't be read: {0}. If that registry is \
         lost for good, move the directory away"
    )]
    UnreadableCoordinator(RecoveryError),
    #[error(
        "the registry at {0} is in use by a cluster, and is left as it is; give an empty ZooKeeper or a new chroot"
    )]
    InUse(String),
    #[error(
        "{0} has an unfinished rebuild from other summaries or options; repeat that command, or give a new chroot"
    )]
    OtherRebuild(String),
    #[error(
        "the cluster was secured, and this data directory lacks its secret; give --secret with a copy of it. If \
         no copy is left, make one for all servers with `loggos secret new`"
    )]
    NoSecret,
    #[error("this server has missed a change of the cluster's security; run the command on another one")]
    OutdatedSecret,
    #[error("can't {what} {}: {source}", path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error("{0}; repeat the command to finish the rebuild")]
    Seed(#[from] SeedError),
    #[error("{0}; repeat the command to finish the rebuild")]
    Registry(#[from] RegistryError),
}

impl RebuildError {
    pub fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, path: path.to_owned(), source }
    }
}

impl From<RebuildError> for Failure {
    fn from(error: RebuildError) -> Self {
        match error {
            RebuildError::NoDataDir(_)
            | RebuildError::NoIdentity(_)
            | RebuildError::NotOwner(_)
            | RebuildError::NoSummary(_)
            | RebuildError::NoCoordinator
            | RebuildError::Claim(_) => Self::usage(error),
            _ => Self::failed(error),
        }
    }
}
