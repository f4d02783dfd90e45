//! Why a server doesn't start on a data directory that was imported from Kafka or ZooKeeper.

use std::io;
use std::path::PathBuf;

use loggos_protocol::ids::BrokerId;

#[derive(Debug, thiserror::Error)]
pub enum StartRefusal {
    #[error("--data-dir: can't read {}: {}", .0.display(), .1)]
    Unreadable(PathBuf, #[source] io::Error),
    #[error(
        "this cluster was imported with {what}, which would not be enforced: start with --config server.properties, \
         with --secure, or with {remedy}; or remove {} to leave the cluster open", file.display()
    )]
    Open { what: String, remedy: &'static str, file: PathBuf },
    #[error(
        "this broker was imported from a cluster, and alone it would become a second one: give the same --servers \
         to all, or start broker {0} first and give --join or --coordinator here"
    )]
    Alone(BrokerId),
    #[error("the first start needs all imported log directories: mount their disks, and give --log-dirs {0}")]
    MissingLogDirs(String),
    #[error(
        "--log-dirs: {} belongs to an import into {}; name that as --data-dir, or run `loggos import` again if \
         it has not finished", dir.display(), data_dir.display()
    )]
    OtherImport { dir: PathBuf, data_dir: PathBuf },
    #[error(
        "{} has changed since the import, which lacks what was written there: import again, or remove {} to go \
         on without that", changed.display(), file.display()
    )]
    Outdated { changed: PathBuf, file: PathBuf },
    #[error(
        "Kafka restricted logins by dynamic configs, which are static here: give --set for {settings}; or remove {} \
         to go on without them", file.display()
    )]
    Restrictions { settings: String, file: PathBuf },
}
