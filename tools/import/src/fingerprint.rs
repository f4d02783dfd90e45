//! Notices that Kafka or ZooKeeper has run since an import, by the newest file of each of its logs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::start_refusal::StartRefusal;

const FILE: &str = "coordinator/import-source.json";

#[derive(Debug, Serialize, Deserialize)]
pub struct Fingerprint {
    dirs: Vec<PathBuf>,
    /// Each log's newest file, below its directory, and the length of that.
    ends: BTreeSet<(String, u64)>,
}

impl Fingerprint {
    pub fn of(dirs: &[PathBuf]) -> io::Result<Self> {
        let dirs: Vec<_> = dirs.iter().map(|dir| dir.canonicalize()).collect::<io::Result<_>>()?;
        let ends = dirs.iter().map(|dir| ends(dir)).collect::<io::Result<Vec<_>>>()?;
        Ok(Self { dirs, ends: ends.into_iter().flatten().collect() })
    }

    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        fs::write(data_dir.join(FILE), serde_json::to_vec(self)?)
    }
}

/// Refuses the first start on an outdated import, and returns warnings for a later one. `configured` are the
/// directories of `server.properties`, which differ if a copy of them was imported.
pub fn check(data_dir: &Path, configured: &[PathBuf], is_first: bool) -> Result<Vec<String>, StartRefusal> {
    let file = data_dir.join(FILE);
    let then: Fingerprint = match fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) if !is_first => return Ok(vec![StartRefusal::Unreadable(file, error).to_string()]),
        read => read.map_err(|error| StartRefusal::Unreadable(file.clone(), error))?,
    };

    let mut warnings = Vec::new();
    for dir in BTreeSet::from_iter(then.dirs.iter().chain(configured)) {
        match ends(dir).map(|now| now.into_iter().find(|end| !then.ends.contains(end))) {
            Ok(Some((name, _))) => {
                let outdated = StartRefusal::Outdated { changed: dir.join(name), file };
                return if is_first { Err(outdated) } else { Ok(vec![outdated.to_string()]) };
            }
            Err(error) if is_first && error.kind() != io::ErrorKind::NotFound => {
                warnings.push(format!(
                    "can't tell whether {} has changed since the import: {error}",
                    dir.display()
                ));
            }
            _ => {}
        }
    }
    Ok(warnings)
}

/// ZooKeeper's log is in the directory itself, and gets a new file in each run. Kafka's are below it.
fn ends(dir: &Path) -> io::Result<Vec<(String, u64)>> {
    let all = names(dir)?;
    let mut ends =
        Vec::from_iter(all.iter().filter(|name| name.starts_with("log.")).map(|name| (name.clone(), 0)));

    let is_partition = |name: &&String| {
        name.rsplit_once('-').is_some_and(|(_, number)| number.parse::<u32>().is_ok())
            && dir.join(name).is_dir()
    };
    for partition in all.iter().filter(is_partition) {
        if let Some(newest) = names(&dir.join(partition))?.iter().filter(|name| name.ends_with(".log")).max()
        {
            let name = format!("{partition}/{newest}");
            let len = dir.join(&name).metadata()?.len();
            ends.push((name, len));
        }
    }
    Ok(ends)
}

fn names(dir: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}
