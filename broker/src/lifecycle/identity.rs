//! The file in the data directory that says who this broker is, and which of its lives the directory holds.
//! It is valid only after a registration: until then it has a temporary name and isn't trusted.
//!
//! ```text
//! broker.json        {"broker_id":1,"cluster_id":"…","lives":["…"],"complete":"…","file":{"inode":7,"born":…},"crc":…}
//! broker.json.spare  the same, for when that file is corrupt or lost
//! broker.json.next   the same with the life that is about to begin; takes the other's place when the registry has it
//! refused.json       which broker's number was refused to this directory, because that one lived
//! ```
//! Called by `joining` and `broker`.

use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use loggos_protocol::ids::BrokerId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::incarnations::Lives;
use crate::error::BrokerError;

const FILE: &str = "broker.json";
const NEXT: &str = "broker.json.next";
const SPARE: &str = "broker.json.spare";
const REFUSED: &str = "refused.json";

/// A broker's identity.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Identity {
    /// Its number.
    pub broker_id: BrokerId,
    /// Its cluster.
    pub cluster_id: String,
    /// Its lives, as far as the directory holds them.
    #[serde(flatten)]
    pub lives: Lives,
    /// Which file this is: a copy is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file: Option<Mark>,
    /// The checksum of the other fields. Earlier versions wrote none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    crc: Option<u32>,
}

/// Distinguishes a file from its copies, even after its disk has moved to another machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Mark {
    inode: u64,
    /// When it came into being, in nanoseconds since 1970, where the file system knows.
    #[serde(default)]
    born: Option<u64>,
}

impl Mark {
    fn of(about: &Metadata) -> Self {
        let born = about.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        Self { inode: about.ino(), born: born.and_then(|since| u64::try_from(since.as_nanos()).ok()) }
    }

    fn is_same(self, other: Self) -> bool {
        match (self.born, other.born) {
            (Some(one), Some(other)) => one == other,
            _ => self.inode == other.inode,
        }
    }
}

/// The record of a start that was refused for a duplicate broker id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refused {
    /// The number that another broker had.
    pub broker_id: BrokerId,
}

/// The identity files of a data directory.
pub struct Found {
    /// The identity registered last.
    pub known: Option<Identity>,
    /// The identity that was about to be registered.
    pub next: Option<Identity>,
    /// The last refusal for a duplicate id.
    pub refused: Option<Refused>,
}

/// Access to a data directory's identity files.
#[derive(Clone, Debug)]
pub struct IdentityFiles {
    dir: PathBuf,
}

impl IdentityFiles {
    /// Of this directory.
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    /// The path of the identity file.
    pub fn file(&self) -> PathBuf {
        self.dir.join(FILE)
    }

    /// Reads the files. A copy holds only the lives that had ended, unless it `is_whole_cluster`: then the registry was copied
    /// with it, and nothing newer exists to wait for.
    ///
    /// # Errors
    /// `Identity` with the file that can't be read.
    pub fn look(&self, is_whole_cluster: bool) -> Result<Found, BrokerError> {
        let known = self.registered(is_whole_cluster)?;
        // These are for a moment only: a torn one is as good as none.
        let next = self.identity(NEXT, is_whole_cluster).ok().flatten();
        let refused = self.read(REFUSED).ok().flatten().map(|(refused, _)| refused);
        Ok(Found { known, next, refused })
    }

    fn registered(&self, is_whole_cluster: bool) -> Result<Option<Identity>, BrokerError> {
        let known = self.identity(FILE, is_whole_cluster);
        if !matches!(known, Ok(Some(_)))
            && let Ok(Some(spare)) = self.identity(SPARE, is_whole_cluster)
        {
            tracing::error!(path = %self.file().display(), "the broker's identity is corrupt or missing; using its spare copy");
            return Ok(Some(spare));
        }
        known
    }

    fn identity(&self, name: &str, is_whole_cluster: bool) -> Result<Option<Identity>, BrokerError> {
        let Some((found, mark)) = self.read::<Identity>(name)? else { return Ok(None) };
        if found.crc.is_some_and(|crc| crc != found.checksum()) {
            let reason = "its checksum is wrong; remove it to start with an untrusted directory".to_owned();
            return Err(BrokerError::Identity { path: self.dir.join(name), reason });
        }
        let is_copy = found.file.is_some_and(|file| !file.is_same(mark));
        if is_copy && is_whole_cluster && found.lives.is_begun() {
            tracing::warn!(
                "this data directory was copied from a running server; serving it without the writes made after the copy"
            );
        }
        let lives = if is_copy && !is_whole_cluster { found.lives.copied() } else { found.lives };
        Ok(Some(Identity { lives, ..found }))
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<(T, Mark)>, BrokerError> {
        let path = self.dir.join(name);
        let read = || -> io::Result<(T, Mark)> {
            let file = File::open(&path)?;
            let mark = Mark::of(&file.metadata()?);
            Ok((serde_json::from_reader(io::BufReader::new(file))?, mark))
        };
        match read() {
            Ok(read) => Ok(Some(read)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(BrokerError::Identity { path, reason: error.to_string() }),
        }
    }

    /// Writes down who is about to be registered: should the registry take it and we end before we hear of it, the
    /// directory knows the life all the same.
    ///
    /// # Errors
    /// `Identity`.
    pub fn prepare(&self, identity: &Identity) -> Result<(), BrokerError> {
        self.write(NEXT, identity)
    }

    fn write(&self, name: &str, identity: &Identity) -> Result<(), BrokerError> {
        let path = self.dir.join(name);
        let written = || -> io::Result<()> {
            fs::create_dir_all(&self.dir)?;
            let mut file = File::create(&path)?;
            let marked = Identity { file: Some(Mark::of(&file.metadata()?)), ..identity.clone() };
            file.write_all(&serde_json::to_vec_pretty(&Identity {
                crc: Some(marked.checksum()),
                ..marked
            })?)?;
            file.sync_all()?;
            self.sync()
        };
        written().map_err(|error| BrokerError::Identity { path, reason: error.to_string() })
    }

    /// Commits the prepared identity once it is registered: the directory is now that broker's.
    ///
    /// # Errors
    /// `Identity`.
    pub fn settle(&self) -> Result<(), BrokerError> {
        let path = self.dir.join(FILE);
        let settled = || -> io::Result<()> {
            fs::rename(self.dir.join(NEXT), &path)?;
            let _ = fs::remove_file(self.dir.join(REFUSED));
            self.sync()
        };
        settled().map_err(|error| BrokerError::Identity { path, reason: error.to_string() })?;
        if let Some((identity, _)) = self.read(FILE)?
            && let Err(error) = self.write(SPARE, &identity)
        {
            tracing::warn!(%error, "can't write the spare copy of the broker's identity");
        }
        Ok(())
    }

    /// The broker has stopped, and everything is on disk.
    ///
    /// # Errors
    /// `Identity`.
    pub fn complete(&self, identity: &Identity) -> Result<(), BrokerError> {
        let mut ended = identity.clone();
        ended.lives.complete();
        self.prepare(&ended)?;
        self.settle()
    }

    /// The logs were removed from beside this file: it keeps its number, and vouches for no record any more.
    ///
    /// # Errors
    /// `Identity`.
    pub fn forget_lives(&self) -> Result<(), BrokerError> {
        let Some(known) = self.registered(false)? else { return Ok(()) };
        self.prepare(&Identity { lives: Lives::none(), ..known })?;
        self.settle()
    }

    /// Remembers for whom the directory was refused, and nothing else: at its next start that broker comes first.
    pub fn refuse(&self, refused: Refused) {
        let _ = fs::remove_file(self.dir.join(NEXT));
        let written = serde_json::to_vec(&refused).map_err(io::Error::from);
        let written = written.and_then(|bytes| fs::write(self.dir.join(REFUSED), bytes));
        if let Err(error) = written {
            tracing::debug!(%error, "the refusal is not remembered");
        }
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }
}

impl Identity {
    /// A broker of this number.
    pub const fn new(broker_id: BrokerId, cluster_id: String, lives: Lives) -> Self {
        Self { broker_id, cluster_id, lives, file: None, crc: None }
    }

    fn checksum(&self) -> u32 {
        crc32fast::hash(&serde_json::to_vec(&Self { crc: None, ..self.clone() }).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(names: &[&str]) -> Identity {
        let mut lives = Lives::none();
        names.iter().for_each(|name| lives.begin((*name).to_owned()));
        Identity::new(BrokerId::new(1), "cluster".to_owned(), lives)
    }

    fn known(dir: &Path) -> Option<Identity> {
        IdentityFiles::new(dir).look(false).expect("readable").known
    }

    #[test]
    fn what_is_not_registered_says_nothing() {
        let dir = tempfile::tempdir().expect("a folder");
        let home = IdentityFiles::new(dir.path());
        home.prepare(&identity(&["a"])).expect("written");
        assert!(known(dir.path()).is_none());
        assert!(home.look(false).expect("readable").next.expect("prepared").lives.hold("a"));
        home.settle().expect("renamed");
        assert!(known(dir.path()).expect("registered").lives.hold("a"));
    }

    #[test]
    fn a_copy_is_told_from_the_original_and_believed_after_a_stop() {
        let (dir, copy) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
        let copied = || {
            let mut cp = std::process::Command::new("cp");
            let done = cp.arg("-a").arg(dir.path().join(FILE)).arg(copy.path()).status();
            assert!(done.expect("cp").success());
            known(copy.path()).expect("it has the file").lives
        };
        let (home, identity) = (IdentityFiles::new(dir.path()), identity(&["a"]));
        home.prepare(&identity).and_then(|()| home.settle()).expect("registered");
        assert!(!copied().hold("a") && known(dir.path()).expect("registered").lives.hold("a"));
        home.complete(&identity).expect("stopped");
        assert!(copied().hold("a"));
    }

    #[test]
    fn a_corrupt_or_missing_file_is_replaced_by_its_spare() {
        let dir = tempfile::tempdir().expect("a folder");
        let home = IdentityFiles::new(dir.path());
        home.prepare(&identity(&["a"])).and_then(|()| home.settle()).expect("registered");
        let intact = fs::read(home.file()).expect("written");
        let is_known =
            || known(dir.path()).is_some_and(|known| known.broker_id.raw() == 1 && known.lives.hold("a"));
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 2;
            fs::write(home.file(), flipped).expect("written");
            assert!(is_known(), "byte {at}");
        }
        fs::remove_file(home.file()).expect("removed");
        assert!(is_known());
    }

    #[test]
    fn a_file_of_before_there_were_lives_is_read() {
        let dir = tempfile::tempdir().expect("a folder");
        fs::write(dir.path().join(FILE), br#"{"broker_id":3,"cluster_id":"c"}"#).expect("written");
        let known = known(dir.path()).expect("it is known");
        assert!(known.broker_id.raw() == 3 && known.lives.hold(""));
    }
}
