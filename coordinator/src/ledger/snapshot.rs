//! Snapshot files, named `snapshot-<slot in hex>`. Each is written under a temporary name, synced, verified
//! and renamed, and then its directory is synced. The newest three are kept, so that an unreadable one only
//! costs a longer replay.
//!
//! Layout, big-endian: magic 8 bytes, slot u64, length of the head u32, length of the state u64, CRC-32 of
//! all that and the head u32, head, state, then the CRC-32 of each MiB of the state, and the CRC-32 of those.
//! The same bytes are sent in chunks to a server that lags behind the log. The *head* is the encoded
//! membership history, and the *state* is the encoded tree.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use loggos_storage::disk::{Disk, DiskFile, OpenMode};

use super::snapshot_mark::SnapshotMark;
use crate::error::LedgerError;
use crate::paxos::ballot::Slot;
use crate::paxos::event::SnapshotMeta;

pub(super) const DIR: &str = "snapshots";
const MAGIC: &[u8; 8] = b"lgsnap02";
const HEADER_LEN: usize = 8 + 8 + 4 + 8 + 4;
const PREFIX: &str = "snapshot-";
/// The suffix of incomplete snapshots, which are deleted at the start.
const TEMPORARY: &str = ".tmp";
/// How many snapshots are kept.
const KEPT: usize = 3;
/// A snapshot's encoded tree has one checksum per this many bytes.
const PIECE: usize = 1 << 20;
/// The most bytes of a snapshot's head, the section that holds the membership history.
const HEAD_LIMIT: usize = 16 << 20;
/// Bytes of one chunk for a peer.
const CHUNK: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub meta: SnapshotMeta,
    /// The engine's part of the snapshot: the encoded membership history.
    pub head: Bytes,
    /// The encoded tree.
    pub state: Bytes,
}

/// The progress of a snapshot download after a received chunk was stored.
#[derive(Debug)]
pub enum SnapshotDownloadProgress {
    /// The next chunk starts at this offset.
    Partial(u64),
    /// The snapshot is complete, verified and renamed.
    Complete(Snapshot),
}

#[derive(Debug)]
pub(super) struct SnapshotStore {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The slots of the kept snapshots, oldest first.
    kept: Vec<Slot>,
    /// A marker file with the slot of the newest snapshot that was ever stored, by which a start detects that
    /// this snapshot is missing.
    covered: SnapshotMark,
    /// A marker file with the slot of the oldest snapshot from which a start can recover, because all later
    /// votes are still kept.
    required: SnapshotMark,
    /// The snapshot being received: its slot, its file and its length so far.
    incoming: Option<(Slot, Arc<dyn DiskFile>, u64)>,
}

impl SnapshotStore {
    /// Opens the store. Also returns the newest readable snapshot, and whether a newer snapshot is unreadable
    /// or missing.
    pub fn open(disk: Arc<dyn Disk>, ledger: &Path) -> Result<(Self, Option<Snapshot>, bool), LedgerError> {
        let mark = |prefix| SnapshotMark::read(&*disk, ledger, prefix);
        let covered = mark("covered-")?;
        let required = mark("required-")?;

        let dir = &ledger.join(DIR);
        disk.create_dir_all(dir).map_err(|e| LedgerError::io("make", dir, &e))?;
        let names = disk.list(dir).map_err(|e| LedgerError::io("list", dir, &e))?;
        let mut store =
            Self { disk, dir: dir.to_owned(), kept: Vec::new(), covered, required, incoming: None };

        let mut newest = None;
        let mut expected = store.covered.slot();
        // Newest first: the listing is sorted by name, and the slots in the names are padded with zeros.
        for entry in names.iter().rev().filter(|entry| entry.name.starts_with(PREFIX)) {
            let path = dir.join(&entry.name);
            let hex = entry.name.strip_prefix(PREFIX).unwrap_or_default();
            let Ok(slot) = u64::from_str_radix(hex, 16).map(Slot::new) else {
                if entry.name.ends_with(TEMPORARY) {
                    store.disk.remove_file(&path).map_err(|e| LedgerError::io("remove", &path, &e))?;
                }
                continue;
            };

            // Only the newest readable snapshot is read now. Older snapshots are read when they are needed.
            if newest.is_none() {
                match store.read(slot) {
                    Ok(found) => newest = Some(found),
                    Err(error) if error.is_out_of_descriptors() => return Err(error),
                    Err(error) => {
                        tracing::warn!(%error, "failed to read a snapshot; trying an older one");
                        expected = expected.max(Some(slot));
                        continue;
                    }
                }
            }
            store.kept.insert(0, slot);
        }

        let found = store.kept.last().copied();
        // An older snapshot can replace a lost snapshot only if all votes after the older one are still kept.
        let has_usable_snapshot = found.is_some() && found >= store.required.slot();
        if let Some(lost) = expected
            && !has_usable_snapshot
        {
            return Err(LedgerError::SnapshotLost { path: store.path(lost) });
        }

        // Write the marker file `covered-<slot>` for the newest snapshot, since earlier versions didn't write
        // it. Errors are ignored, because a full disk must not prevent the start.
        if let Some(slot) = found
            && found > store.covered.slot()
        {
            let synced = store.disk.sync_dir(dir);
            if synced.is_ok() {
                drop(store.covered.advance(&*store.disk, slot));
            }
        }

        let is_newer_lost = found < expected;
        Ok((store, newest, is_newer_lost))
    }

    /// Writes a snapshot, reads it back, and removes what is older than the newest three.
    pub fn write(&mut self, slot: Slot, head: &[u8], state: &[u8]) -> Result<SnapshotMeta, LedgerError> {
        let path = self.path(slot);
        let temporary = self.temporary(slot);
        if let Err(error) = self.write_temporary(&temporary, slot, head, state) {
            self.remove_temporary(slot);
            return Err(error);
        }
        self.commit(slot, &temporary, &path)
    }

    fn write_temporary(
        &self,
        temporary: &Path,
        slot: Slot,
        head: &[u8],
        state: &[u8],
    ) -> Result<(), LedgerError> {
        let mode = OpenMode { create: true, truncate: true, ..OpenMode::default() };
        let file = self.disk.open(temporary, mode).map_err(|e| LedgerError::io("make", temporary, &e))?;

        let front = header(slot, head, state);
        let back = checksums(state);
        let parts = [IoSlice::new(&front), IoSlice::new(head), IoSlice::new(state), IoSlice::new(&back)];
        file.write_all_at(&parts, 0)
            .and_then(|()| file.sync_data())
            .map_err(|e| LedgerError::io("write", temporary, &e))?;

        check_written(&*file, temporary, &parts)
    }

    /// Deletes an incomplete snapshot, since the disk may be short of space. If that fails, the next start
    /// deletes the file.
    fn remove_temporary(&self, slot: Slot) {
        drop(self.disk.remove_file(&self.temporary(slot)));
    }

    /// Renames a complete file, and deletes the oldest snapshots. The caller has synced and verified the
    /// file, and the rename is durable before anything is deleted.
    fn commit(&mut self, slot: Slot, temporary: &Path, path: &Path) -> Result<SnapshotMeta, LedgerError> {
        self.disk
            .rename(temporary, path)
            .and_then(|()| self.disk.sync_dir(&self.dir))
            .map_err(|e| LedgerError::io("rename", temporary, &e))?;

        self.kept.retain(|kept| *kept != slot);
        self.kept.push(slot);
        self.kept.sort_unstable();
        while self.kept.len() > KEPT {
            let oldest = self.kept.remove(0);
            let oldest = self.path(oldest);
            self.disk.remove_file(&oldest).map_err(|e| LedgerError::io("remove", &oldest, &e))?;
        }

        self.covered.advance(&*self.disk, slot)?;
        let file = self.open_file(path)?;
        Ok(SnapshotMeta { slot, bytes: file.len().map_err(|e| LedgerError::io("read", path, &e))? })
    }

    /// Marks the oldest kept snapshot as required, so that no start accepts an older snapshot, and returns
    /// its slot. The votes that it covers may then be released.
    pub fn require_oldest(&mut self) -> Result<Option<Slot>, LedgerError> {
        let Some(&oldest) = self.kept.first() else { return Ok(None) };
        self.required.advance(&*self.disk, oldest)?;
        Ok(Some(oldest))
    }

    /// The slots of the kept snapshots, oldest first.
    pub fn kept(&self) -> &[Slot] {
        &self.kept
    }

    /// Deletes the snapshots before `slot`. Fails if none would be left.
    pub fn delete_before(&mut self, slot: Slot) -> Result<(), LedgerError> {
        if self.kept.last().is_some_and(|newest| *newest < slot) {
            let why = format!("no snapshot stands for slot {slot}");
            return Err(LedgerError::Corrupt { path: self.dir.clone(), why });
        }

        while let Some(oldest) = self.kept.first().copied().filter(|oldest| *oldest < slot) {
            let path = self.path(oldest);
            self.disk.remove_file(&path).map_err(|e| LedgerError::io("remove", &path, &e))?;
            self.kept.remove(0);
        }
        self.disk.sync_dir(&self.dir).map_err(|e| LedgerError::io("sync", &self.dir, &e))?;
        self.require_oldest().map(drop)
    }

    /// Reads and verifies a snapshot.
    pub fn read(&self, slot: Slot) -> Result<Snapshot, LedgerError> {
        let path = self.path(slot);
        let file = self.open_file(&path)?;
        self.verify(&file, &path, slot)
    }

    /// A chunk of a snapshot for a peer, with the snapshot's length; `None` if it was deleted.
    pub fn chunk(&self, slot: Slot, offset: u64) -> Result<Option<(u64, Bytes)>, LedgerError> {
        let path = self.path(slot);
        if !self.kept.contains(&slot) {
            return Ok(None);
        }

        let io = |e: std::io::Error| LedgerError::io("read", &path, &e);
        let file = self.open_file(&path)?;
        let total = file.len().map_err(io)?;
        let length = usize::try_from(total.saturating_sub(offset)).unwrap_or(CHUNK).min(CHUNK);
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, offset).map_err(io)?;
        Ok(Some((total, bytes.into())))
    }

    /// Stores a chunk from a peer. A chunk that is out of order is ignored.
    pub fn receive(
        &mut self,
        slot: Slot,
        offset: u64,
        total: u64,
        bytes: &[u8],
    ) -> Result<SnapshotDownloadProgress, LedgerError> {
        let received = self.store_chunk(slot, offset, total, bytes);
        if received.is_err() {
            self.abort_incoming();
        }
        received
    }

    fn abort_incoming(&mut self) {
        if let Some((slot, ..)) = self.incoming.take() {
            self.remove_temporary(slot);
        }
    }

    fn store_chunk(
        &mut self,
        slot: Slot,
        offset: u64,
        total: u64,
        bytes: &[u8],
    ) -> Result<SnapshotDownloadProgress, LedgerError> {
        let temporary = self.temporary(slot);
        let io = |e: std::io::Error| LedgerError::io("write", &temporary, &e);
        if offset == 0 {
            self.abort_incoming();
            let mode = OpenMode { create: true, truncate: true, ..OpenMode::default() };
            let file = self.disk.open(&temporary, mode).map_err(io)?;
            self.incoming = Some((slot, Arc::clone(&file), 0));
            // Allocate the whole file now, so that a full disk fails at the first chunk. Only the first chunk
            // can be retried after freeing the disk space that the ledger has set aside.
            file.reserve(0, total.max(1)).map_err(io)?;
        }

        let Some((_, file, have)) = self.incoming.as_mut().filter(|incoming| incoming.0 == slot) else {
            return Ok(SnapshotDownloadProgress::Partial(0));
        };
        if offset == *have {
            file.write_all_at(&[IoSlice::new(bytes)], offset).map_err(io)?;
            *have += bytes.len() as u64;
        }
        if *have < total {
            return Ok(SnapshotDownloadProgress::Partial(*have));
        }

        file.sync_data().map_err(io)?;
        let file = Arc::clone(file);
        let found = self.verify(&file, &temporary, slot)?;
        self.incoming = None;

        let path = self.path(slot);
        self.commit(slot, &temporary, &path)?;
        Ok(SnapshotDownloadProgress::Complete(found))
    }

    fn path(&self, slot: Slot) -> PathBuf {
        self.dir.join(format!("{PREFIX}{:016x}", slot.raw()))
    }

    fn temporary(&self, slot: Slot) -> PathBuf {
        self.dir.join(format!("{PREFIX}{:016x}{TEMPORARY}", slot.raw()))
    }

    fn open_file(&self, path: &Path) -> Result<Arc<dyn DiskFile>, LedgerError> {
        let mode = OpenMode { read_only: true, ..OpenMode::default() };
        self.disk.open(path, mode).map_err(|e| LedgerError::io("open", path, &e))
    }

    fn verify(&self, file: &Arc<dyn DiskFile>, path: &Path, slot: Slot) -> Result<Snapshot, LedgerError> {
        let corrupt = |why: &str| LedgerError::Corrupt { path: path.to_owned(), why: why.to_owned() };
        let io = |e: std::io::Error| LedgerError::io("read", path, &e);
        let length = usize::try_from(file.len().map_err(io)?).map_err(|_| corrupt("it is too long"))?;
        if length < HEADER_LEN {
            return Err(corrupt("its header is truncated"));
        }

        let mut bytes = vec![0; length];
        file.read_exact_with_retries(&mut bytes, 0).map_err(io)?;
        let bytes = Bytes::from(bytes);

        let mut fields = bytes.slice(8..HEADER_LEN);
        if !bytes.starts_with(MAGIC) {
            return Err(corrupt("it is of another format"));
        }
        let named = Slot::new(fields.get_u64());
        let head_len = fields.get_u32() as usize;
        let state_len = usize::try_from(fields.get_u64()).map_err(|_| corrupt("its header is corrupt"))?;
        let back_len = 4 * (state_len.div_ceil(PIECE) + 1);
        let expected_len =
            HEADER_LEN.checked_add(head_len).and_then(|n| n.checked_add(state_len)?.checked_add(back_len));
        if head_len > HEAD_LIMIT || expected_len != Some(length) || named != slot {
            return Err(corrupt("its header is corrupt, or it is truncated"));
        }

        let head = bytes.slice(HEADER_LEN..HEADER_LEN + head_len);
        let state = bytes.slice(HEADER_LEN + head_len..length - back_len);
        if header(slot, &head, &state) != bytes[..HEADER_LEN] {
            return Err(corrupt("its header is corrupt"));
        }
        if checksums(&state) != bytes[length - back_len..] {
            return Err(corrupt("its state is corrupt"));
        }
        Ok(Snapshot { meta: SnapshotMeta { slot, bytes: length as u64 }, head, state })
    }
}

/// Checks that `file` holds exactly these `parts`. It is read in pieces, because a second copy of a snapshot
/// would raise the server's peak of memory.
fn check_written(file: &dyn DiskFile, path: &Path, parts: &[IoSlice<'_>]) -> Result<(), LedgerError> {
    let io = |e: std::io::Error| LedgerError::io("read", path, &e);
    let differs =
        || LedgerError::Corrupt { path: path.to_owned(), why: "it differs from what was written".to_owned() };
    if file.len().map_err(io)? != parts.iter().map(|part| part.len() as u64).sum::<u64>() {
        return Err(differs());
    }

    let mut buffer = Vec::new();
    let mut position = 0;
    for written in parts.iter().flat_map(|part| part.chunks(PIECE)) {
        buffer.resize(written.len(), 0);
        file.read_exact_with_retries(&mut buffer, position).map_err(io)?;
        if buffer != written {
            return Err(differs());
        }
        position += written.len() as u64;
    }
    Ok(())
}

fn header(slot: Slot, head: &[u8], state: &[u8]) -> BytesMut {
    let mut out = BytesMut::with_capacity(HEADER_LEN);
    out.put_slice(MAGIC);
    out.put_u64(slot.raw());
    out.put_u32(u32::try_from(head.len()).expect("a head is small"));
    out.put_u64(state.len() as u64);
    let mut crc = crc32fast::Hasher::new();
    crc.update(&out);
    crc.update(head);
    out.put_u32(crc.finalize());
    out
}

fn checksums(state: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    for piece in state.chunks(PIECE) {
        out.put_u32(crc32fast::hash(piece));
    }
    let crc = crc32fast::hash(&out);
    out.put_u32(crc);
    out
}
