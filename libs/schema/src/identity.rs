//! Hashes of a schema's canonical forms, by which texts are compared without keeping them parsed.

use sha2::{Digest, Sha256};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Equal for all spellings of one schema.
    pub canonical: [u8; 32],
    /// Also ignores what `normalize=true` does.
    pub normal: [u8; 32],
    /// The `normal` of the descriptor that protoc makes of it, whose message indexes count map entries.
    pub compiled: [u8; 32],
    /// The `normal` of an Avro schema with its references inlined, as generated classes carry it.
    pub resolved: Option<[u8; 32]>,
}

pub(crate) fn hash<'a>(parts: impl IntoIterator<Item = &'a str>) -> [u8; 32] {
    // No UTF-8 has this byte.
    let add = |hash: Sha256, part| hash.chain_update(part).chain_update([0xff]);
    parts.into_iter().fold(Sha256::new(), add).finalize().into()
}
