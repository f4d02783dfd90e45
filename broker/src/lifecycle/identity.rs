//! The identity file in each log directory, which has the broker id, the cluster id, and the incarnations
//! that the directory holds. The file is valid only after a registration, and until then has a temporary
//! name.
//!
//! An *incarnation* is one registration of the broker. A directory *holds* an incarnation if the directory
//! has all the data that was written to it during that incarnation. The directory's replicas stay in their
//! ISRs only if it holds the registry's latest incarnation. So a file that lacks an incarnation, as an
//! outdated spare may, never gets a replica elected without its data.
//!
//! ```text
//! broker.json        {"broker_id":1,"cluster_id":"…","lives":["…"],"complete":"…","file":{"inode":7,"born":…},"crc":…}
//! broker.json.spare  the same, for when that file is corrupt or lost
//! broker.json.next   the same with the next incarnation; renamed once it is registered
//! refused.json       the id that this directory was denied because a live broker had it
//! ```

use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};

use loggos_protocol::ids::BrokerId;
use loggos_storage::disk::{FsDisk, is_full};
use loggos_storage::reserve::Reserve;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::file_id::{FileFingerprint, FileProvenance, ObservedFile};
use super::incarnations::Incarnations;
use crate::error::{BrokerError, IdentityError};
use crate::log::remove_metadata;

const FILE: &str = "broker.json";
const NEXT: &str = "broker.json.next";
const SPARE: &str = "broker.json.spare";
const REJECTED: &str = "refused.json";

/// The contents of `broker.json`: the broker that owns a log directory, and the incarnations (registered runs
/// of that broker) whose data the directory holds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DirectoryIdentity {
    pub broker_id: BrokerId,
    pub cluster_id: String,
    #[serde(flatten)]
    pub incarnations: Incarnations,
    /// A random id, assigned once the directory is one of several. Equal ids show that two paths are copies
    /// of one directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory_id: Option<String>,
    /// The inode and creation time of the identity file itself. A copy of the file has others, which reveals
    /// that the log directory was copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file: Option<FileFingerprint>,
    /// The checksum of the other fields. Earlier versions wrote none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    crc: Option<u32>,
    /// Whether the file that was read is the original that the broker wrote, or a copy.
    #[serde(skip)]
    pub provenance: FileProvenance,
}

/// The record of a start that was rejected for a duplicate broker id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DuplicateIdRejection {
    /// The id that another broker had.
    pub broker_id: BrokerId,
}

/// The identity files that were read from one log directory.
#[derive(Clone, Debug, Default)]
pub struct StoredIdentities {
    /// The contents of `broker.json`: the identity with which the directory was last registered.
    pub known: Option<DirectoryIdentity>,
    /// The contents of `broker.json.next`: an identity that was written ahead of a registration, which may or
    /// may not have succeeded.
    pub next: Option<DirectoryIdentity>,
    /// Set if a start on this directory was rejected because another live broker had the same id.
    pub rejection: Option<DuplicateIdRejection>,
}

impl StoredIdentities {
    /// Whether the directory's checkpoint already has the mark that says that the broker has several log
    /// directories. Versions that support only one log directory refuse a marked checkpoint.
    ///
    /// The mark is inferred from the directory id, since a broker sets the mark before writing that id. The
    /// exception is an import from Kafka, which writes the id without the mark, and is recognized by its
    /// empty incarnation name.
    pub fn is_marked_shared(&self) -> bool {
        let mut all = self.known.iter().chain(&self.next);
        all.any(|identity| identity.directory_id.is_some() && !identity.incarnations.is_unnamed())
    }

    pub fn directory_id(&self) -> Option<String> {
        self.known.iter().chain(&self.next).find_map(|identity| identity.directory_id.clone())
    }
}

#[derive(Clone, Debug)]
pub struct IdentityFiles {
    dir: PathBuf,
}

impl IdentityFiles {
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    pub fn file(&self) -> PathBuf {
        self.dir.join(FILE)
    }

    pub fn load(&self) -> Result<StoredIdentities, BrokerError> {
        let known = self.registered()?;
        // `broker.json.next` and `refused.json` are temporary, so a partly written file counts as absent.
        let next = self.identity(NEXT).ok().flatten();
        let rejection = self.read(REJECTED).ok().flatten().map(|(rejection, _)| rejection);
        Ok(StoredIdentities { known, next, rejection })
    }

    fn registered(&self) -> Result<Option<DirectoryIdentity>, BrokerError> {
        let known = self.identity(FILE);
        if !matches!(known, Ok(Some(_)))
            && let Ok(Some(spare)) = self.identity(SPARE)
        {
            tracing::error!(path = %self.file().display(), "the broker's identity is corrupt or missing; using its spare copy");
            return Ok(Some(spare));
        }
        known
    }

    fn identity(&self, name: &str) -> Result<Option<DirectoryIdentity>, BrokerError> {
        let Some((found, file)) = self.read::<DirectoryIdentity>(name)? else { return Ok(None) };
        if found.crc.is_some_and(|crc| crc != found.checksum()) {
            return Err(BrokerError::Identity { path: self.dir.join(name), source: IdentityError::Checksum });
        }

        let provenance = found.file.map_or(FileProvenance::Original, |recorded| file.provenance(recorded));
        Ok(Some(DirectoryIdentity { provenance, ..found }))
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<(T, ObservedFile)>, BrokerError> {
        let path = self.dir.join(name);
        let read = || -> io::Result<(T, ObservedFile)> {
            let file = File::open(&path)?;
            let found = ObservedFile::at(&path, &file.metadata()?);
            Ok((serde_json::from_reader(io::BufReader::new(file))?, found))
        };
        match read() {
            Ok(read) => Ok(Some(read)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(BrokerError::Identity { path, source: error.into() }),
        }
    }

    /// Writes `identity` to `broker.json.next` before the broker registers. The directory then has the name
    /// of the new incarnation (run), even if the process ends before the registry responds.
    pub fn prepare(&self, identity: &DirectoryIdentity) -> Result<(), BrokerError> {
        let next = self.dir.join(NEXT);
        let written = match self.write(NEXT, identity) {
            // The disk is full, and releasing the broker's reserved space didn't help: none was left, or ext4
            // keeps the freed blocks for root. Rename `broker.json.spare` and overwrite it, which needs no
            // new block.
            Err(error)
                if is_full(&error)
                    && self.file().exists()
                    && fs::rename(self.dir.join(SPARE), &next).is_ok() =>
            {
                self.write(NEXT, identity)
            }
            written => written,
        };

        written.map_err(|mut error| {
            if is_full(&error) {
                let remedy =
                    "no space left; free 1 MiB on its file system, beyond the blocks that are kept for root";
                error = io::Error::new(error.kind(), remedy);
            }
            BrokerError::Identity { path: next, source: error.into() }
        })
    }

    /// Checks that `broker.json.next` can be opened for writing. May leave that file empty, which readers
    /// treat as a missing file.
    pub fn check_writable(&self) -> io::Result<()> {
        File::options().write(true).create(true).truncate(false).open(self.dir.join(NEXT))?.sync_all()
    }

    /// Whether the directory's file system ignores case. Call this once `broker.json.next` is
    /// [prepared](Self::prepare): the test looks that file up in upper case, and so needs no write, for which
    /// a full disk would have no room.
    pub fn ignores_case(&self) -> bool {
        self.dir.join(NEXT.to_ascii_uppercase()).exists()
    }

    /// Writes `identity` durably to the file `name`. An existing file is overwritten in place, which needs no
    /// free space.
    fn write(&self, name: &str, identity: &DirectoryIdentity) -> io::Result<()> {
        let path = self.dir.join(name);
        let written = || -> io::Result<()> {
            fs::create_dir_all(&self.dir)?;
            let mut file = File::options().write(true).create(true).truncate(false).open(&path)?;

            let with_file_id =
                DirectoryIdentity { file: Some(FileFingerprint::of(&file.metadata()?)), ..identity.clone() };
            let with_crc = DirectoryIdentity { crc: Some(with_file_id.checksum()), ..with_file_id };
            file.write_all(&serde_json::to_vec_pretty(&with_crc)?)?;

            let len = file.stream_position()?;
            file.set_len(len)?;
            file.sync_all()?;
            self.sync()
        };
        Reserve::of(&self.dir).spend_on(written)
    }

    /// Renames `broker.json.next` to `broker.json` after a successful registration, so that the directory now
    /// belongs to that broker. Also refreshes the backup copy, `broker.json.spare`.
    pub fn commit(&self) -> Result<(), BrokerError> {
        let path = self.dir.join(FILE);
        let committed = || -> io::Result<()> {
            let spare = self.dir.join(SPARE);
            // An empty `broker.json.spare`, as left by a write to a full disk, counts as missing: it has no
            // disk block that a later write could reuse.
            let has_spare = fs::metadata(&spare).is_ok_and(|metadata| metadata.len() > 0);
            if !has_spare && path.exists() && self.dir.join(NEXT).exists() {
                // Keep the old `broker.json` as `broker.json.spare`, so that the spare has a disk block even
                // on a full disk. After a crash here, `broker.json` is missing and a start reads the spare.
                fs::rename(&path, spare)?;
            }
            Reserve::of(&self.dir).spend_on(|| fs::rename(self.dir.join(NEXT), &path))?;
            let _ = remove_metadata(&FsDisk, &self.dir.join(REJECTED));
            self.sync()
        };
        committed().map_err(|error| BrokerError::Identity { path, source: error.into() })?;

        if let Some((identity, _)) = self.read(FILE)?
            && let Err(error) = self.write(SPARE, &identity)
        {
            tracing::warn!(%error, "can't write the spare copy of the broker's identity");
        }
        Ok(())
    }

    /// Records in `broker.json` that the broker's current run has shut down cleanly. Call this only when all
    /// data is flushed.
    pub fn complete(&self, identity: &DirectoryIdentity) -> Result<(), BrokerError> {
        let mut ended = identity.clone();
        ended.incarnations.complete();
        self.replace(&ended)
    }

    /// Replaces `broker.json` at once, for a change that doesn't have to wait for the broker's registration.
    pub fn replace(&self, identity: &DirectoryIdentity) -> Result<(), BrokerError> {
        self.prepare(identity)?;
        self.commit()
    }

    /// Records the duplicate id for which this start was rejected, so that the id's holder has precedence at
    /// the next start.
    pub fn record_rejection(&self, rejection: DuplicateIdRejection) {
        let _ = remove_metadata(&FsDisk, &self.dir.join(NEXT));
        let written = serde_json::to_vec(&rejection).map_err(io::Error::from);
        let written = written.and_then(|bytes| fs::write(self.dir.join(REJECTED), bytes));
        if let Err(error) = written {
            tracing::debug!(%error, "can't record the rejection");
        }
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }
}

impl DirectoryIdentity {
    pub const fn new(broker_id: BrokerId, cluster_id: String, incarnations: Incarnations) -> Self {
        Self {
            broker_id,
            cluster_id,
            incarnations,
            directory_id: None,
            file: None,
            crc: None,
            provenance: FileProvenance::Original,
        }
    }

    pub fn may_be_copy(&self) -> bool {
        self.provenance != FileProvenance::Original
    }

    fn checksum(&self) -> u32 {
        crc32fast::hash(&serde_json::to_vec(&Self { crc: None, ..self.clone() }).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(names: &[&str]) -> DirectoryIdentity {
        let mut incarnations = Incarnations::none();
        names.iter().for_each(|name| incarnations.begin((*name).to_owned()));
        DirectoryIdentity::new(BrokerId::new(1), "cluster".to_owned(), incarnations)
    }

    fn known(dir: &Path) -> Option<DirectoryIdentity> {
        IdentityFiles::new(dir).load().expect("readable").known
    }

    #[test]
    fn an_unregistered_identity_does_not_count() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = IdentityFiles::new(dir.path());
        files.prepare(&identity(&["a"])).expect("written");
        assert!(known(dir.path()).is_none());
        assert!(files.load().expect("readable").next.expect("prepared").incarnations.contains("a"));
        files.commit().expect("renamed");
        assert!(known(dir.path()).expect("registered").incarnations.contains("a"));
    }

    #[test]
    fn a_copy_is_detected_and_trusted_only_after_a_clean_shutdown() {
        let dir = tempfile::tempdir().expect("a directory");
        let copy = tempfile::tempdir().expect("a directory");
        let copied = || {
            let mut cp = std::process::Command::new("cp");
            let done = cp.arg("-a").arg(dir.path().join(FILE)).arg(copy.path()).status();
            assert!(done.expect("cp").success());
            let copied = known(copy.path()).expect("it has the file");
            assert!(copied.may_be_copy());
            copied.incarnations.in_copy()
        };
        let files = IdentityFiles::new(dir.path());
        let identity = identity(&["a"]);
        files.prepare(&identity).and_then(|()| files.commit()).expect("registered");
        assert!(!copied().contains("a") && !known(dir.path()).expect("registered").may_be_copy());
        files.complete(&identity).expect("stopped");
        assert!(copied().contains("a"));
    }

    #[test]
    fn a_corrupt_or_missing_file_is_replaced_by_its_spare() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = IdentityFiles::new(dir.path());
        files.prepare(&identity(&["a"])).and_then(|()| files.commit()).expect("registered");
        let intact = fs::read(files.file()).expect("written");
        let is_known = || {
            known(dir.path())
                .is_some_and(|known| known.broker_id.raw() == 1 && known.incarnations.contains("a"))
        };
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 2;
            fs::write(files.file(), flipped).expect("written");
            assert!(is_known(), "byte {at}");
        }
        fs::remove_file(files.file()).expect("removed");
        assert!(is_known());
    }

    #[test]
    fn an_imported_directory_holds_the_unnamed_incarnation() {
        use crate::log::import::{LogDirImport, import};
        let dir = tempfile::tempdir().expect("a directory");
        let broker_id = BrokerId::new(3);
        let cluster_id = "c".to_owned();
        let now = Default::default();
        let directory_id = Some("d".to_owned());
        let request =
            LogDirImport { broker_id, cluster_id, directory_id, partitions: Vec::new(), copies: false, now };
        let path = dir.path().join("broker");
        import(&loggos_storage::disk::FsDisk, &path, &request, &|_| {}).expect("imported");
        let known = known(&path).expect("it is known");
        assert!(known.broker_id == broker_id && known.cluster_id == "c" && known.incarnations.is_unnamed());
        assert_eq!(known.directory_id, request.directory_id);
    }

    #[test]
    fn a_file_without_incarnations_is_read() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join(FILE), br#"{"broker_id":3,"cluster_id":"c"}"#).expect("written");
        let known = known(dir.path()).expect("it is known");
        assert!(known.broker_id.raw() == 3 && known.incarnations.contains(""));
    }
}
