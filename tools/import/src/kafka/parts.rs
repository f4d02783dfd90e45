//! Makes an import into several log directories count whole or not at all (decision 0037).
//!
//! No rename spans disks. So each log directory is labelled as a part of the import before it gets any data,
//! and the data directory, which is committed last, has the manifest. A first start needs the manifest and
//! all parts. Parts without their manifest are replaced by the next import into the same data directory.

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use loggos_runtime::data_dir::{ADDRESSES_FILE, IMPORT_IN_PROGRESS};
use loggos_storage::disk::{Disk, FsDisk, OpenMode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::error::Error;
use crate::start_refusal::StartRefusal;

const MANIFEST: &str = "broker/import-manifest.json";
const LABEL: &str = "import-part.json";
const LOCK: &str = "import.lock";
/// A directory with only these counts as empty.
const IGNORED: [&str; 3] = [LABEL, LOCK, "lost+found"];
/// A broker creates these in a log directory, and an import doesn't.
const SIGNS_OF_USE: [&str; 3] = ["lock", "journal", "broker.json.spare"];
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Identifies an import. The directories may be mounted elsewhere by the time of the first start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub began_ms: i64,
    pub data_dir: PathBuf,
    pub log_dirs: Vec<PathBuf>,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Label {
    manifest: Manifest,
    /// The directory's position in the manifest.
    index: usize,
}

impl Manifest {
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        write(&FsDisk, &data_dir.join(MANIFEST), self)
    }

    /// Marks `dir` as the log directory with this index.
    pub fn label(&self, disk: &dyn Disk, dir: &Path, index: usize) -> io::Result<()> {
        write(disk, &dir.join(LABEL), &Label { manifest: self.clone(), index })?;
        disk.sync_dir(dir)
    }
}

/// A log directory outside the data directory, while it is written. Dropping it removes what was written.
pub struct Part<'a> {
    disk: &'a dyn Disk,
    dir: PathBuf,
    /// Whether a failure removes the directory itself.
    owns_dir: bool,
    is_kept: bool,
    _lock: Box<dyn Debug + Send + Sync>,
}

impl<'a> Part<'a> {
    /// The caller must be staging the manifest's data directory, so that no finished import is there.
    pub fn begin(disk: &'a dyn Disk, manifest: &Manifest, index: usize) -> Result<Self, Error> {
        let dir = &manifest.log_dirs[index];
        let failed = Error::io(dir);
        // Kafka doesn't start beside a directory that it doesn't know, even an empty one.
        let is_in_place = disk.exists(&dir.with_file_name("meta.properties")).map_err(&failed)?;
        let owns_dir = is_in_place || !disk.exists(dir).map_err(&failed)?;

        disk.create_dir_durably(dir).map_err(&failed)?;
        let lock = disk.lock(&dir.join(LOCK)).map_err(&failed)?;
        check_replaceable(disk, dir, &manifest.data_dir)?;

        let part = Self { disk, dir: dir.clone(), owns_dir, is_kept: false, _lock: lock };
        part.clear().map_err(&failed)?;
        manifest.label(disk, dir, index).map_err(&failed)?;
        Ok(part)
    }

    /// Where to write the logs. The directory itself may be a mount point, which no rename can replace.
    pub fn work_dir(&self) -> PathBuf {
        self.dir.join(IMPORT_IN_PROGRESS)
    }

    /// Makes the synced content of the work directory that of the log directory.
    pub fn publish(&self) -> io::Result<()> {
        let work = self.work_dir();
        for entry in self.disk.list(&work)? {
            self.disk.rename(&work.join(&entry.name), &self.dir.join(&entry.name))?;
        }
        self.disk.sync_dir(&work)?;
        self.disk.sync_dir(&self.dir)?;

        self.disk.remove_dir_all(&work)?;
        self.disk.sync_dir(&self.dir)
    }

    pub fn keep(mut self) {
        self.is_kept = true;
    }

    /// Removes what an import has written. The directory has passed `check_replaceable` under the lock, so it
    /// holds only copies of Kafka's files, and links to them. The label goes last, so that the next import
    /// recognises what a crash leaves here.
    fn clear(&self) -> io::Result<()> {
        for entry in self.disk.list(&self.dir)? {
            if IGNORED.contains(&entry.name.as_str()) {
                continue;
            }
            let path = self.dir.join(&entry.name);
            if entry.is_dir {
                self.disk.remove_dir_all(&path)?;
            } else {
                self.disk.remove_file(&path)?;
            }
        }
        self.disk.sync_dir(&self.dir)?;

        let label = self.dir.join(LABEL);
        if self.disk.exists(&label)? {
            self.disk.remove_file(&label)?;
        }
        Ok(())
    }
}

impl Drop for Part<'_> {
    fn drop(&mut self) {
        // If clearing fails, the label stays and the next import tries again.
        if !self.is_kept && self.clear().is_ok() && self.owns_dir {
            let _ = self.disk.remove_dir_all(&self.dir);
        }
        let _ = self.disk.remove_file(&self.dir.join(LOCK));
    }
}

/// Accepts a missing or empty directory, and a part of an import into `data_dir` that no broker has opened.
pub fn check_replaceable(disk: &dyn Disk, dir: &Path, data_dir: &Path) -> Result<(), Error> {
    let is_leftover = unused_label(disk, dir).is_some_and(|label| label.manifest.data_dir == data_dir);
    if is_leftover || !disk.exists(dir).map_err(Error::io(dir))? {
        return Ok(());
    }

    let entries = disk.list(dir).map_err(Error::io(dir))?;
    match entries.into_iter().find(|entry| !IGNORED.contains(&entry.name.as_str())) {
        Some(entry) => Err(Error::LogDirNotEmpty(dir.to_owned(), entry.name)),
        None => Ok(()),
    }
}

/// Refuses a first start on less than a whole import. The broker would give the missing replicas up, or
/// leave them without a leader.
pub fn check_log_dirs(data_dir: &Path, listed: &[PathBuf]) -> Result<(), StartRefusal> {
    if data_dir.join(ADDRESSES_FILE).exists() {
        return Ok(());
    }

    let file = data_dir.join(MANIFEST);
    let manifest = match read::<Manifest>(&FsDisk, &file) {
        Ok(manifest) => Some(manifest),
        // A data directory that is a file gets its own error later.
        Err(_) if !file.exists() => None,
        Err(error) => return Err(StartRefusal::Unreadable(file, error)),
    };
    for dir in listed {
        if let Some(label) = unused_label(&FsDisk, dir)
            && Some(&label.manifest) != manifest.as_ref()
        {
            return Err(StartRefusal::OtherImport { dir: dir.clone(), data_dir: label.manifest.data_dir });
        }
    }

    let Some(manifest) = manifest else { return Ok(()) };
    let labels: Vec<Label> = listed.iter().filter_map(|dir| read(&FsDisk, &dir.join(LABEL)).ok()).collect();
    let is_listed = |index| labels.contains(&Label { manifest: manifest.clone(), index });
    if (0..manifest.log_dirs.len()).all(is_listed) {
        return Ok(());
    }
    Err(StartRefusal::MissingLogDirs(flag_value(&manifest.log_dirs)))
}

/// The value of `--log-dirs` for these directories.
pub fn flag_value(log_dirs: &[PathBuf]) -> String {
    Vec::from_iter(log_dirs.iter().map(|dir| dir.display().to_string())).join(",")
}

/// The label of a directory that no broker has opened.
fn unused_label(disk: &dyn Disk, dir: &Path) -> Option<Label> {
    let label = read(disk, &dir.join(LABEL)).ok()?;
    let is_unused = SIGNS_OF_USE.iter().all(|name| disk.exists(&dir.join(name)).is_ok_and(|exists| !exists));
    is_unused.then_some(label)
}

fn read<T: DeserializeOwned>(disk: &dyn Disk, path: &Path) -> io::Result<T> {
    let file = disk.open(path, OpenMode { read_only: true, ..OpenMode::default() })?;
    let mut bytes = vec![0; file.len()?.min(FILE_BYTES_MAX) as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(serde_json::from_slice(&bytes)?)
}

fn write(disk: &dyn Disk, path: &Path, value: &impl Serialize) -> io::Result<()> {
    let file = disk.open(path, OpenMode { create: true, ..OpenMode::default() })?;
    file.write_all_at(&[IoSlice::new(&serde_json::to_vec(value)?)], 0)?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use loggos_disk_sim::{Faults, SimDisk};

    use super::*;

    fn import(disk: &SimDisk, data_dir: &str) -> Result<(), Box<dyn std::error::Error>> {
        let manifest = Manifest { began_ms: 0, data_dir: data_dir.into(), log_dirs: vec!["/logs".into()] };
        let part = Part::begin(disk, &manifest, 0)?;

        disk.create_dir_durably(&part.work_dir())?;
        write(disk, &part.work_dir().join("file"), &1234)?;
        disk.sync_dir(&part.work_dir())?;

        part.publish()?;
        part.keep();
        Ok(())
    }

    #[test]
    fn a_crash_at_any_step_leaves_a_part_that_the_next_import_replaces() {
        for seed in 0..5 {
            for step in 0.. {
                let disk = SimDisk::new(seed, Faults::default());
                disk.set_faults(Faults { crash_at: Some(disk.steps() + step), ..Faults::default() });
                // The second import clears the first one's part.
                let is_done = import(&disk, "/data").is_ok() && import(&disk, "/data").is_ok();

                let disk = disk.after_crash(seed, Faults::default());
                if !is_done {
                    import(&disk, "/data").expect("the next import");
                }
                assert!(disk.files().contains(&(PathBuf::from("/logs/file"), 4)), "step {step}");
                if is_done {
                    break;
                }
            }
        }
    }

    #[test]
    fn a_part_of_another_import_or_of_a_broker_is_kept() {
        let disk = SimDisk::new(0, Faults::default());
        import(&disk, "/data").expect("an empty disk");
        assert!(import(&disk, "/other").is_err());

        disk.create_dir_all(Path::new("/logs/journal")).expect("a directory");
        assert!(import(&disk, "/data").is_err());
        assert!(disk.files().contains(&(PathBuf::from("/logs/file"), 4)));
    }
}
