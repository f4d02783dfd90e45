//! Finds a server's files in its `dataDir` and `dataLogDir`, and reads them.

use std::path::{Path, PathBuf};
use std::{fs, io};

use loggos_protocol::ids::Zxid;

use super::database::Database;
use super::format::{FormatError, VERSION};
use super::replay::{self, Files, ReadError, Warning};

/// The directories that hold a server's snapshots and logs.
pub(super) struct Directories {
    pub snapshots: PathBuf,
    pub logs: PathBuf,
}

impl Directories {
    pub fn find(data_dir: &Path, log_dir: Option<&Path>) -> Result<Self, ReadError> {
        Ok(Self { snapshots: versioned(data_dir)?, logs: versioned(log_dir.unwrap_or(data_dir))? })
    }

    pub fn restore(&self, without_logs: bool, warnings: &mut Vec<Warning>) -> Result<Database, ReadError> {
        let files = Files { snapshots: list(&self.snapshots, "snapshot.")?, logs: list(&self.logs, "log.")? };
        if files.snapshots.is_empty() && files.logs.is_empty() {
            return Err(ReadError::NoData(self.snapshots.clone()));
        }
        replay::restore(&files, &|path| fs::read(path).map(Into::into), without_logs, warnings)
    }

    /// The last epoch whose leader the server has synchronised with; 0 for a standalone server.
    pub fn current_epoch(&self) -> Result<u32, ReadError> {
        let path = self.snapshots.join("currentEpoch");
        match fs::read_to_string(&path).and_then(|text| text.trim().parse().map_err(io::Error::other)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            epoch => epoch.map_err(|error| ReadError::Io(path, error)),
        }
    }

    /// The id of a process that writes a log. ZooKeeper takes no lock, so only processes that this user can
    /// inspect are found. An error means that it is unknown.
    pub fn writer(&self) -> io::Result<Option<u32>> {
        let logs = self.logs.canonicalize()?;
        let is_log = |file: &Path| file.parent() == Some(logs.as_path()) && zxid_in(file, "log.").is_some();
        loggos_platform::process::find_writer(&is_log)
    }
}

/// The subdirectory `version-2`, or `dir` itself if it has none.
fn versioned(dir: &Path) -> Result<PathBuf, ReadError> {
    let mut found = dir.to_owned();
    for path in entries(dir)? {
        match path.file_name().and_then(|name| name.to_str()?.strip_prefix("version-")?.parse().ok()) {
            Some(VERSION) => found = path,
            Some(newer) if newer > VERSION => {
                return Err(ReadError::Format(path, FormatError::Version(newer)));
            }
            _ => {}
        }
    }
    Ok(found)
}

fn list(dir: &Path, prefix: &str) -> Result<Vec<(Zxid, PathBuf)>, ReadError> {
    let mut files: Vec<_> =
        entries(dir)?.into_iter().filter_map(|path| Some((zxid_in(&path, prefix)?, path))).collect();
    files.sort();
    Ok(files)
}

/// The zxid in a name such as `snapshot.1f` or `snapshot.1f.gz`.
pub(super) fn zxid_in(path: &Path, prefix: &str) -> Option<Zxid> {
    let hex = path.file_name()?.to_str()?.strip_prefix(prefix)?.split('.').next()?;
    i64::from_str_radix(hex, 16).ok().filter(|zxid| *zxid >= 0).map(Zxid::new)
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>, ReadError> {
    let paths =
        fs::read_dir(dir).and_then(|entries| entries.map(|entry| entry.map(|entry| entry.path())).collect());
    paths.map_err(|error| ReadError::Io(dir.to_owned(), error))
}
