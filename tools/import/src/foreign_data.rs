//! Recognises Kafka's log directory and ZooKeeper's `dataDir`, on which a server would start empty.

use std::fs;
use std::path::{Path, PathBuf};

use loggos_runtime::data_dir::ADDRESSES_FILE;

/// Files that Kafka writes into a log directory.
const KAFKAS_FILES: [&str; 5] = [
    "meta.properties",
    "__cluster_metadata-0",
    ".kafka_cleanshutdown",
    "recovery-point-offset-checkpoint",
    "replication-offset-checkpoint",
];
/// How many entries of a directory are examined.
const ENTRIES_MAX: usize = 1000;

#[derive(Debug, thiserror::Error)]
pub enum ForeignData {
    #[error(
        "{dir} is a log directory of Apache Kafka; stop Kafka and run `loggos import kafka {dir} --data-dir NEW`, \
         then start with --data-dir NEW, or move while it runs with `loggos migrate`", dir = .0.display()
    )]
    Kafka(PathBuf),
    #[error(
        "{dir} holds ZooKeeper's data; stop ZooKeeper and run `loggos import zookeeper {dir} --data-dir NEW`, then \
         start with --data-dir NEW", dir = .0.display()
    )]
    ZooKeeper(PathBuf),
    #[error(
        "it lies in {dir}, a log directory in which Apache Kafka tolerates nothing else; name another, and take \
         Kafka's data along with `loggos import kafka {dir}`", dir = .0.display()
    )]
    InsideKafkas(PathBuf),
}

/// Refuses a directory of Kafka or ZooKeeper, unless a server has run on it. Writes nothing.
pub fn check(dir: &Path) -> Result<(), ForeignData> {
    // The broker would take Kafka's segments for its own.
    let logs = dir.join("broker");
    if logs.join(KAFKAS_FILES[0]).exists() && !logs.join("broker.json").exists() {
        return Err(ForeignData::Kafka(logs));
    }

    match (recognise(dir), is_ours(dir)) {
        (Some(foreign), false) => return Err(foreign),
        (Some(_), true) if crate::kafka::is_imported(dir) => {}
        (Some(foreign), true) => tracing::warn!("only Loggos' own data in --data-dir is served: {foreign}"),
        (None, true) => {}
        (None, false) => {
            let whole = std::path::absolute(dir).unwrap_or_default();
            if let Some(parent) = whole.parent().filter(|parent| parent.join(KAFKAS_FILES[0]).exists()) {
                return Err(ForeignData::InsideKafkas(parent.to_owned()));
            }
            if let Some(foreign) = entries(dir).find_map(|below| recognise(&below)) {
                tracing::warn!("this server starts empty: {foreign}");
            }
        }
    }
    Ok(())
}

/// Whether a server or an import has written to the directory.
pub fn is_ours(dir: &Path) -> bool {
    // The way back from an in-place import leaves our files beside Kafka's.
    dir.join(ADDRESSES_FILE).exists() && !dir.join(KAFKAS_FILES[0]).exists()
        || ["broker", "coordinator"].iter().any(|part| entries(&dir.join(part)).next().is_some())
}

pub fn recognise(dir: &Path) -> Option<ForeignData> {
    let has_segments = |partition: PathBuf| {
        let is_numbered = name(&partition).rsplit_once('-').is_some_and(|(_, number)| is_number(number));
        is_numbered
            && entries(&partition).any(|file| {
                name(&file).strip_suffix(".log").is_some_and(|base| base.len() == 20 && is_number(base))
            })
    };
    let is_zookeepers = |file: PathBuf| {
        let zxid = name(&file).strip_prefix("snapshot.").or(name(&file).strip_prefix("log."));
        zxid.is_some_and(|zxid| u64::from_str_radix(zxid.split('.').next().unwrap_or_default(), 16).is_ok())
    };

    if KAFKAS_FILES.iter().any(|file| dir.join(file).exists())
        || !dir.join("broker.json").exists() && entries(dir).any(has_segments)
    {
        return Some(ForeignData::Kafka(dir.to_owned()));
    }

    let version = if dir.ends_with("version-2") { dir.to_owned() } else { dir.join("version-2") };
    entries(&version).any(is_zookeepers).then(|| ForeignData::ZooKeeper(dir.to_owned()))
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().take(ENTRIES_MAX).map(|entry| entry.path())
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|digit| digit.is_ascii_digit())
}
