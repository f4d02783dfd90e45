//! Queued entries in the form of a group's text, so that a write copies and checksums them in a few pieces.
//! Pure.

use bytes::Bytes;

use super::Entry;

/// Bytes in front of each entry.
pub(super) const ENTRY_HEAD: usize = 8;
/// A body up to this size is copied, which frees the appender's memory at once. A larger body is kept by
/// reference, because the copy would cost more than another piece.
const COPIED_BYTES_MAX: usize = 4 << 10;

#[derive(Default)]
pub(super) struct EncodedEntries {
    /// The entries back to back, without their large bodies.
    text: Vec<u8>,
    /// Each large body, with the length of `text` that precedes it.
    large_bodies: Vec<(usize, Bytes)>,
    count: usize,
    bytes: usize,
}

/// The bytes that an entry takes of a group's text.
pub(super) const fn entry_len(head: &[u8], body: &[u8]) -> usize {
    ENTRY_HEAD + head.len() + body.len()
}

#[inline]
pub(super) fn len_bytes(len: usize) -> [u8; 4] {
    u32::try_from(len).expect("a group is smaller than a file, so than 4 GiB").to_be_bytes()
}

impl EncodedEntries {
    pub(super) fn of(entries: &[Entry]) -> Self {
        let mut encoded = Self::default();
        for Entry { head, body } in entries {
            encoded.push(head, body);
        }
        encoded
    }

    #[inline(always)]
    pub(super) fn push(&mut self, head: &[u8], body: &Bytes) {
        let is_copied = body.len() <= COPIED_BYTES_MAX;
        self.text.reserve(entry_len(head, if is_copied { body } else { &[] }));
        self.text.extend_from_slice([len_bytes(head.len()), len_bytes(body.len())].as_flattened());
        self.text.extend_from_slice(head);

        if is_copied {
            self.text.extend_from_slice(body);
        } else {
            self.large_bodies.push((self.text.len(), body.clone()));
        }
        self.count += 1;
        self.bytes += entry_len(head, body);
    }

    pub(super) const fn count(&self) -> usize {
        self.count
    }

    /// The bytes that the entries take of a group's text.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Visits the consecutive pieces of the entries' text.
    pub(super) fn for_each_piece(&self, mut visit: impl FnMut(&[u8])) {
        let mut visited = 0;
        for (at, body) in &self.large_bodies {
            visit(&self.text[visited..*at]);
            visit(body);
            visited = *at;
        }
        visit(&self.text[visited..]);
    }

    /// Removes the entries, and keeps their memory.
    pub(super) fn clear(&mut self) {
        self.text.clear();
        self.large_bodies.clear();
        self.count = 0;
        self.bytes = 0;
    }
}
