//! The commands in the replicated log, and their encoding. An entry is a command and its proposer's
//! timestamp. A command is evaluated only when it is applied.
//!
//! The encoding is a version, the kind, and then fixed-width numbers and length-prefixed strings, big-endian.

use bytes::{Buf, BufMut, Bytes, TryGetError};
use loggos_protocol::coding::BufExt;
use loggos_protocol::ids::SessionId;
use loggos_protocol::zookeeper::{Acl, ErrorCode, Id};

use super::{ConnectionFence, SessionStamp, TreeError};

const VERSION: u8 = 2;
/// The deepest nesting of writes: a multi and its parts. Multis don't nest.
const DEPTH_MAX: usize = 2;
/// The initial capacity of the buffer for encoding a command. Enough for most commands, such as the commit of
/// one consumer offset.
const USUAL_BYTES: usize = 512;
/// When a list is decoded, space is reserved in advance for at most this many items, so that a corrupt count
/// can't cause a huge allocation.
const RESERVED_ITEMS_MAX: usize = 256;

/// ZooKeeper's create mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreateKind {
    /// Exists until it is deleted.
    Persistent,
    /// Deleted when its session ends.
    Ephemeral,
    /// Persistent, with the parent's next sequence number appended to its name.
    PersistentSequential,
    /// Ephemeral, with the parent's next sequence number appended to its name.
    EphemeralSequential,
    /// Deleted after its last child is deleted.
    Container,
    /// Deleted after this many milliseconds without changes or children.
    Ttl(i64),
    /// As `Ttl`, with the parent's next sequence number.
    TtlSequential(i64),
}

impl CreateKind {
    /// The create mode for a request's `flags`. `ttl_ms` is the time to live, if the operation is
    /// `createTTL`. `None` for an invalid combination.
    pub const fn from_flags(flags: i32, ttl_ms: Option<i64>) -> Option<Self> {
        match (flags, ttl_ms) {
            (0, None) => Some(Self::Persistent),
            (1, None) => Some(Self::Ephemeral),
            (2, None) => Some(Self::PersistentSequential),
            (3, None) => Some(Self::EphemeralSequential),
            (4, None) => Some(Self::Container),
            (5, Some(ttl)) if Self::allows(ttl) => Some(Self::Ttl(ttl)),
            (6, Some(ttl)) if Self::allows(ttl) => Some(Self::TtlSequential(ttl)),
            _ => None,
        }
    }

    const fn allows(ttl_ms: i64) -> bool {
        ttl_ms >= 1 && ttl_ms < 1 << 40
    }

    /// Whether a sequence number is appended to the name.
    pub const fn is_sequential(self) -> bool {
        matches!(self, Self::PersistentSequential | Self::EphemeralSequential | Self::TtlSequential(_))
    }

    /// Whether the node is deleted when its session ends.
    pub const fn is_ephemeral(self) -> bool {
        matches!(self, Self::Ephemeral | Self::EphemeralSequential)
    }

    const fn to_wire(self) -> (u8, i64) {
        match self {
            Self::Persistent => (0, 0),
            Self::Ephemeral => (1, 0),
            Self::PersistentSequential => (2, 0),
            Self::EphemeralSequential => (3, 0),
            Self::Container => (4, 0),
            Self::Ttl(ttl) => (5, ttl),
            Self::TtlSequential(ttl) => (6, ttl),
        }
    }
}

/// One client's write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TreeWrite {
    Create {
        path: String,
        /// The node's data; null differs from empty.
        data: Option<Bytes>,
        acl: Vec<Acl>,
        kind: CreateKind,
    },
    Delete {
        path: String,
        /// The version that the node must have, or -1 for any version.
        version: i32,
    },
    SetData {
        path: String,
        data: Option<Bytes>,
        /// The version that the node must have, or -1 for any version.
        version: i32,
    },
    SetAcl {
        path: String,
        acl: Vec<Acl>,
        /// The ACL version that the node must have, or -1 for any version.
        version: i32,
    },
    /// Checks a node's version, inside a multi.
    Check {
        path: String,
        /// The version that the node must have, or -1 for any version.
        version: i32,
    },
    /// A request that was found invalid before it was logged. The request still goes through the log and
    /// fails there, which keeps the replies in order.
    Rejected(ErrorCode),
    /// ZooKeeper's multi: applies all of these writes, or none.
    Multi(Vec<Self>),
}

/// A replicated command that changes the tree or its sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TreeCommand {
    /// Creates a session, whose id derives from the zxid.
    CreateSession {
        /// The session timeout in milliseconds.
        timeout_ms: u32,
        /// The password with which the client resumes the session. The password also identifies a duplicate:
        /// two log entries with the same password create only one session.
        password: [u8; 16],
        /// The random id of the session's first connection. The session's later entries must carry this id,
        /// until the session moves to another connection.
        fence: ConnectionFence,
    },
    /// Moves a session to a new connection, whose client has shown the password.
    Attach {
        session: SessionId,
        /// The id of the connection that the session is expected to have now. `fence` is the id of the new
        /// connection. The entry has no effect if the session has moved to another connection since.
        before: ConnectionFence,
        fence: ConnectionFence,
    },
    /// Closes a session at its client's request.
    Close {
        session: SessionId,
        /// The id of the client's connection, and this entry's sequence number on that connection. The tree
        /// ignores a duplicate entry, and an entry from an earlier connection.
        stamp: SessionStamp,
    },
    /// Expires a session.
    Expire {
        session: SessionId,
        /// The ballot of the leader that timed the session out. The entry has no effect if another leader has
        /// taken over since.
        epoch: u64,
    },
    /// A client's write.
    Write {
        session: SessionId,
        /// The id of the client's connection, and this entry's sequence number on that connection. The tree
        /// ignores a duplicate entry, and an entry from an earlier connection.
        stamp: SessionStamp,
        /// The client's authenticated identities.
        ids: Vec<Id>,
        write: TreeWrite,
    },
    /// Deletes a node that has ended by itself, if it is still unused: an empty container, an expired TTL
    /// node, or an expired session's ephemeral node whose lock-delay is over.
    Remove {
        path: String,
    },
    Noop,
    /// Sets the tree's clock back to this entry's timestamp, after a wrong system clock has put it ahead.
    Rewind,
}

/// A log entry of the tree: a command and its proposer's timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeEntry {
    /// The clock of the server that proposed the entry, in milliseconds since 1970. The tree's clock is the
    /// maximum of these timestamps, and goes back only by a `Rewind` command.
    pub time_ms: i64,
    pub command: TreeCommand,
}

impl TreeCommand {
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(USUAL_BYTES);
        out.put_u8(VERSION);
        match self {
            Self::CreateSession { timeout_ms, password, fence } => {
                out.put_u8(1);
                out.put_u32(*timeout_ms);
                out.put_slice(password);
                out.put_u64(fence.0);
            }
            Self::Attach { session, before, fence } => {
                put_session(&mut out, 2, *session);
                out.put_u64(before.0);
                out.put_u64(fence.0);
            }
            Self::Close { session, stamp } => {
                put_session(&mut out, 3, *session);
                put_stamp(&mut out, *stamp);
            }
            Self::Expire { session, epoch } => {
                put_session(&mut out, 4, *session);
                out.put_u64(*epoch);
            }
            Self::Write { session, stamp, ids, write } => {
                put_session(&mut out, 5, *session);
                put_stamp(&mut out, *stamp);
                put_count(&mut out, ids.len());
                for id in ids {
                    put_text(&mut out, &id.scheme);
                    put_text(&mut out, &id.id);
                }
                put_write(&mut out, write);
            }
            Self::Remove { path } => {
                out.put_u8(6);
                put_text(&mut out, path);
            }
            Self::Noop => out.put_u8(7),
            Self::Rewind => out.put_u8(8),
        }

        // Drop the spare capacity, because the log keeps the entry in memory until the next snapshot.
        out.into_boxed_slice().into()
    }

    /// Decodes a command. The node data in the result shares the memory of `bytes`, without a copy.
    pub fn decode(bytes: &Bytes) -> Result<Self, TreeError> {
        let mut reader = bytes.clone();
        if reader.try_get_u8()? != VERSION {
            return Err(TreeError::Malformed);
        }

        let command = match reader.try_get_u8()? {
            1 => Self::CreateSession {
                timeout_ms: reader.try_get_u32()?,
                password: reader.try_get_array()?,
                fence: reader.fence()?,
            },
            2 => Self::Attach { session: reader.session()?, before: reader.fence()?, fence: reader.fence()? },
            3 => Self::Close { session: reader.session()?, stamp: reader.stamp()? },
            4 => Self::Expire { session: reader.session()?, epoch: reader.try_get_u64()? },
            5 => {
                let session = reader.session()?;
                let stamp = reader.stamp()?;
                let ids = reader.list(|reader| Ok(Id { scheme: reader.text()?, id: reader.text()? }))?;
                Self::Write { session, stamp, ids, write: reader.write(DEPTH_MAX)? }
            }
            6 => Self::Remove { path: reader.text()? },
            7 => Self::Noop,
            8 => Self::Rewind,
            _ => return Err(TreeError::Malformed),
        };

        if reader.is_empty() { Ok(command) } else { Err(TreeError::Malformed) }
    }
}

impl TreeEntry {
    /// The entry's bytes: its time, then the command's.
    pub fn encode(&self) -> Bytes {
        let command = self.command.encode();
        let mut out = Vec::with_capacity(8 + command.len());
        out.put_i64(self.time_ms);
        out.put_slice(&command);
        out.into()
    }

    pub fn decode(mut bytes: &[u8]) -> Result<Self, TreeError> {
        let time_ms = bytes.try_get_i64()?;
        Ok(Self { time_ms, command: TreeCommand::decode(&Bytes::copy_from_slice(bytes))? })
    }
}

fn put_stamp(out: &mut Vec<u8>, stamp: SessionStamp) {
    out.put_u64(stamp.fence.0);
    out.put_u64(stamp.number);
}

fn put_session(out: &mut Vec<u8>, kind: u8, session: SessionId) {
    out.put_u8(kind);
    out.put_i64(session.raw());
}

pub(super) fn put_count(out: &mut Vec<u8>, count: usize) {
    out.put_u32(u32::try_from(count).expect("a frame of a client holds fewer than 4 billion of anything"));
}

pub(super) fn put_text(out: &mut Vec<u8>, text: &str) {
    put_count(out, text.len());
    out.put_slice(text.as_bytes());
}

pub(super) fn put_data(out: &mut Vec<u8>, data: Option<&[u8]>) {
    match data {
        None => out.put_u32(u32::MAX),
        Some(data) => {
            put_count(out, data.len());
            out.put_slice(data);
        }
    }
}

pub(super) fn put_acl(out: &mut Vec<u8>, acl: &[Acl]) {
    put_count(out, acl.len());
    for entry in acl {
        out.put_i32(entry.perms);
        put_text(out, &entry.id.scheme);
        put_text(out, &entry.id.id);
    }
}

fn put_write(out: &mut Vec<u8>, write: &TreeWrite) {
    match write {
        TreeWrite::Create { path, data, acl, kind } => {
            out.put_u8(1);
            put_text(out, path);
            put_data(out, data.as_deref());
            put_acl(out, acl);
            let (kind, ttl_ms) = kind.to_wire();
            out.put_u8(kind);
            out.put_i64(ttl_ms);
        }
        TreeWrite::Delete { path, version } => {
            out.put_u8(2);
            put_text(out, path);
            out.put_i32(*version);
        }
        TreeWrite::SetData { path, data, version } => {
            out.put_u8(3);
            put_text(out, path);
            put_data(out, data.as_deref());
            out.put_i32(*version);
        }
        TreeWrite::SetAcl { path, acl, version } => {
            out.put_u8(4);
            put_text(out, path);
            put_acl(out, acl);
            out.put_i32(*version);
        }
        TreeWrite::Check { path, version } => {
            out.put_u8(5);
            put_text(out, path);
            out.put_i32(*version);
        }
        TreeWrite::Rejected(code) => {
            out.put_u8(6);
            out.put_i32(code.raw());
        }
        TreeWrite::Multi(parts) => {
            out.put_u8(7);
            put_count(out, parts.len());
            for part in parts {
                put_write(out, part);
            }
        }
    }
}

impl From<TryGetError> for TreeError {
    fn from(_: TryGetError) -> Self {
        Self::Malformed
    }
}

/// Reads the fields of entries and snapshots from a contiguous buffer.
pub(super) trait TreeFields: BufExt {
    fn fence(&mut self) -> Result<ConnectionFence, TreeError> {
        Ok(ConnectionFence(self.try_get_u64()?))
    }

    fn stamp(&mut self) -> Result<SessionStamp, TreeError> {
        Ok(SessionStamp { fence: self.fence()?, number: self.try_get_u64()? })
    }

    fn session(&mut self) -> Result<SessionId, TreeError> {
        Ok(SessionId::new(self.try_get_i64()?))
    }

    fn text(&mut self) -> Result<String, TreeError> {
        let len = self.try_get_u32()? as usize;
        let bytes = self.chunk().get(..len).ok_or(TreeError::Malformed)?;
        let text = str::from_utf8(bytes).map_err(|_| TreeError::Malformed)?.to_owned();
        self.advance(len);
        Ok(text)
    }

    fn data(&mut self) -> Result<Option<Bytes>, TreeError> {
        if self.chunk().starts_with(&u32::MAX.to_be_bytes()) {
            self.try_get_u32()?;
            return Ok(None);
        }
        Ok(Some(self.try_get_prefixed()?))
    }

    fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, TreeError>,
    ) -> Result<Vec<T>, TreeError> {
        let count = self.try_get_u32()? as usize;
        // Each item takes at least a byte, so a count above the remaining bytes is corrupt.
        if count > self.remaining() {
            return Err(TreeError::Malformed);
        }

        let mut items = Vec::with_capacity(count.min(RESERVED_ITEMS_MAX));
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn acl(&mut self) -> Result<Vec<Acl>, TreeError> {
        self.list(|reader| {
            let perms = reader.try_get_i32()?;
            Ok(Acl { perms, id: Id { scheme: reader.text()?, id: reader.text()? } })
        })
    }

    fn write(&mut self, depth: usize) -> Result<TreeWrite, TreeError> {
        Ok(match self.try_get_u8()? {
            1 => {
                let path = self.text()?;
                let data = self.data()?;
                let acl = self.acl()?;
                let flags = self.try_get_u8()?;
                let ttl_ms = self.try_get_i64()?;
                let ttl_ms = (flags >= 5).then_some(ttl_ms);
                let kind = CreateKind::from_flags(flags.into(), ttl_ms).ok_or(TreeError::Malformed)?;
                TreeWrite::Create { path, data, acl, kind }
            }
            2 => TreeWrite::Delete { path: self.text()?, version: self.try_get_i32()? },
            3 => TreeWrite::SetData { path: self.text()?, data: self.data()?, version: self.try_get_i32()? },
            4 => TreeWrite::SetAcl { path: self.text()?, acl: self.acl()?, version: self.try_get_i32()? },
            5 => TreeWrite::Check { path: self.text()?, version: self.try_get_i32()? },
            6 => TreeWrite::Rejected(ErrorCode::new(self.try_get_i32()?)),
            7 if depth > 1 => TreeWrite::Multi(self.list(|reader| reader.write(depth - 1))?),
            _ => return Err(TreeError::Malformed),
        })
    }
}

impl TreeFields for &[u8] {}
impl TreeFields for Bytes {}
