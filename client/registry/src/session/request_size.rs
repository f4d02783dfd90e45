//! The size of requests. A server closes the connection after one that is too large, which fails all other
//! requests of the session. Pure.

use super::node::Op;
use crate::RegistryError;

/// The default of ZooKeeper's `jute.maxbuffer`, and the least limit of Loggos' coordinator.
pub(crate) const REQUEST_BYTES_MAX: usize = 1_048_575;
/// The header of a request, and the end of a `multi`.
const REQUEST_OVERHEAD: usize = 8 + 9;
/// The header of an operation, the length of its path, and its version or flags.
const OP_OVERHEAD: usize = 9 + 4 + 4;

/// The encoded size of an operation, without chroot and ACL.
pub(super) fn op_bytes(path: &str, data: Option<&[u8]>) -> usize {
    OP_OVERHEAD + path.len() + data.map_or(0, |data| 4 + data.len())
}

impl Op {
    /// The operation's encoded size, without chroot and ACL.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Create { path, data, .. } | Self::Set { path, data, .. } => op_bytes(path, Some(data)),
            Self::Check { path, .. } | Self::Delete { path, .. } => op_bytes(path, None),
        }
    }
}

/// Rejects a request whose operations have these sizes, if a server would.
pub(super) fn check(
    limit: usize,
    chroot: &str,
    ops: impl IntoIterator<Item = usize>,
) -> Result<(), RegistryError> {
    let chroot = chroot.trim_end_matches('/').len();
    let bytes = REQUEST_OVERHEAD + ops.into_iter().map(|op| chroot + op).sum::<usize>();
    if bytes <= limit {
        return Ok(());
    }
    Err(RegistryError::TooLarge { what: "a request", bytes, limit })
}
