//! This server's identity: its ensemble, its id, its incarnation, and its first membership.
//!
//! A server id belongs to one data directory. The identity file is written when the server forms or joins an
//! ensemble, before the server sends anything under that id, and at each start, with the next incarnation. A
//! directory without the file never takes an id that was assigned before.

use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use loggos_storage::disk::Disk;

use super::block::TwoCopyFile;
use crate::error::LedgerError;
use crate::paxos::ballot::{EnsembleId, Incarnation, ServerId};
use crate::paxos::codec::{decode_config, encode_config};
use crate::paxos::event;
use crate::paxos::membership::EnsembleConfig;

/// The bytes of each copy in the identity file, enough for memberships of the maximum size.
const COPY_LEN: usize = 64 << 10;
/// The name of the file that stores the last membership that included this server, as the `entry` of a
/// `StoredServerIdentity`. The file stays when an unusable member's other files are moved to `aside/`, so
/// that the server still finds its ensemble. A server that was always standalone has no such file.
pub(super) const MEMBERS_FILE: &str = "members";

/// The identity stored in a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredServerIdentity {
    /// The ensemble; none until the server has joined one.
    pub ensemble: EnsembleId,
    /// The server's id; none until it has joined an ensemble.
    pub server: ServerId,
    /// The number of starts so far.
    pub incarnation: Incarnation,
    /// A random number, drawn when the directory was created, which makes a join request idempotent.
    pub token: u64,
    /// The ensemble's first membership, which determines the tree's initial content.
    pub founding: EnsembleConfig,
    /// The membership in which this server got its id; `founding` for a founder.
    pub entry: EnsembleConfig,
}

impl StoredServerIdentity {
    /// Whether the directory belongs to a server of an ensemble.
    pub const fn is_member(&self) -> bool {
        !self.server.is_none()
    }

    /// The ensemble id, server id and incarnation (count of starts), in the form that the Paxos engine takes.
    pub const fn of_engine(&self) -> event::ServerIdentity {
        event::ServerIdentity { ensemble: self.ensemble, server: self.server, incarnation: self.incarnation }
    }

    fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u128(self.ensemble.raw());
        out.put_u16(self.server.raw());
        out.put_u64(self.incarnation.raw());
        out.put_u64(self.token);
        for config in [&self.founding, &self.entry] {
            let bytes = encode_config(config);
            out.put_u32(u32::try_from(bytes.len()).expect("a membership is small"));
            out.put_slice(&bytes);
        }
        out.freeze()
    }

    fn decode(mut bytes: Bytes) -> Option<Self> {
        let ensemble = EnsembleId::new(bytes.try_get_u128().ok()?);
        let server = ServerId::new(bytes.try_get_u16().ok()?);
        let incarnation = Incarnation::new(bytes.try_get_u64().ok()?);
        let token = bytes.try_get_u64().ok()?;

        let mut config = || {
            let len = bytes.try_get_u32().ok()? as usize;
            if len > bytes.len() {
                return None;
            }
            decode_config(bytes.split_to(len)).ok()
        };
        Some(Self { ensemble, server, incarnation, token, founding: config()?, entry: config()? })
    }
}

#[derive(Debug)]
pub struct IdentityFile {
    block: TwoCopyFile,
    current: StoredServerIdentity,
}

impl IdentityFile {
    /// Opens the identity file in the existing directory `dir`, and durably increments its incarnation (the
    /// count of starts). A new file stores `token`, the random number that identifies the directory in join
    /// requests.
    pub fn open(disk: &Arc<dyn Disk>, dir: &Path, token: u64) -> Result<Self, LedgerError> {
        let path = dir.join("identity");
        let (block, found) = TwoCopyFile::open(disk, &path, COPY_LEN)?;
        let has_ledger =
            disk.exists(&dir.join("promise")).map_err(|e| LedgerError::io("look into", dir, &e))?;
        let mut current = match found {
            Some(bytes) => StoredServerIdentity::decode(bytes.into()).ok_or_else(|| {
                LedgerError::Corrupt { path: path.clone(), why: "it is of another version".to_owned() }
            })?,
            // The identity file is empty although the ledger's promise file exists. The identity is durable
            // before the ledger is created, so this is corruption, and not an interrupted first write.
            None if has_ledger => {
                return Err(LedgerError::Corrupt { path, why: "it is missing or truncated".to_owned() });
            }
            None => StoredServerIdentity { token, ..StoredServerIdentity::default() },
        };

        current.incarnation = current.incarnation.next();
        let mut file = Self { block, current: StoredServerIdentity::default() };
        file.store(current)?;
        disk.sync_dir(dir).map_err(|e| LedgerError::io("sync", dir, &e))?;
        Ok(file)
    }

    pub const fn get(&self) -> &StoredServerIdentity {
        &self.current
    }

    /// Replaces the identity durably.
    pub fn store(&mut self, identity: StoredServerIdentity) -> Result<(), LedgerError> {
        self.block.write(&identity.encode())?;
        self.current = identity;
        Ok(())
    }
}

/// Reads [`MEMBERS_FILE`]. A member can run without the file, so an unreadable file counts as missing.
pub(crate) fn read_last_membership(disk: &Arc<dyn Disk>, dir: &Path) -> Option<StoredServerIdentity> {
    let path = dir.join(MEMBERS_FILE);
    if !disk.exists(&path).ok()? {
        return None;
    }

    let (_, found) = TwoCopyFile::open(disk, &path, COPY_LEN).ok()?;
    StoredServerIdentity::decode(found?.into())
}

/// Replaces [`MEMBERS_FILE`] durably.
pub(crate) fn store_last_membership(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    own: event::ServerIdentity,
    config: &EnsembleConfig,
) -> Result<(), LedgerError> {
    let path = dir.join(MEMBERS_FILE);
    let (mut block, _) = match TwoCopyFile::open(disk, &path, COPY_LEN) {
        Err(LedgerError::Corrupt { .. }) => {
            disk.remove_file(&path).map_err(|e| LedgerError::io("remove", &path, &e))?;
            TwoCopyFile::open(disk, &path, COPY_LEN)?
        }
        opened => opened?,
    };

    let last = StoredServerIdentity {
        ensemble: own.ensemble,
        server: own.server,
        entry: config.clone(),
        ..StoredServerIdentity::default()
    };
    block.write(&last.encode())?;
    disk.sync_dir(dir).map_err(|e| LedgerError::io("sync", dir, &e))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::Ledger;
    use loggos_disk_sim::{Faults, SimDisk};
    use loggos_storage::disk::OpenMode;

    #[test]
    fn incarnations_are_counted_and_the_id_stays() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1, Faults::default()));
        let mut file = IdentityFile::open(&disk, Path::new("/"), 7).expect("new");
        assert!(!file.get().is_member());
        let member = StoredServerIdentity {
            ensemble: EnsembleId::new(5),
            server: ServerId::new(3),
            ..file.get().clone()
        };
        file.store(member).expect("a healthy disk");
        let file = IdentityFile::open(&disk, Path::new("/"), 8).expect("again");
        assert!(file.get().is_member());
        assert_eq!((file.get().token, file.get().incarnation), (7, Incarnation::new(2)));
    }

    #[test]
    fn a_truncated_identity_beside_a_ledger_is_corrupt() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1, Faults::default()));
        let dir = Path::new("/data");
        disk.create_dir_durably(dir).expect("a healthy disk");
        IdentityFile::open(&disk, dir, 7).expect("new");
        Ledger::open(Arc::clone(&disk), dir, 0, true).expect("new").0.close();

        let file = disk.open(&dir.join("identity"), OpenMode::default()).expect("it is there");
        for length in [100, 0] {
            file.set_len(length).expect("a healthy disk");
            assert!(matches!(IdentityFile::open(&disk, dir, 8), Err(LedgerError::Corrupt { .. })));
        }
    }
}
