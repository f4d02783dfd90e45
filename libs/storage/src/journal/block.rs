//! The layout of a group of entries in a journal file, which distinguishes a torn write from corruption.
//! Pure.
//!
//! ```text
//! sector (512 bytes)   journal id u32 | group number u64 | 500 bytes of the group's text
//! group                sectors, as many as its text needs, rounded up to 4096 bytes
//! text                 magic u32 | text length u32 | crc32 u32 | entries u32 | previous group u64 | position u64
//!                      then per entry: head length u32 | body length u32 | head | body
//! ```
//! All numbers are big-endian. The disk writes sectors whole (write-path.md): a group whose sectors
//! don't all carry its number is torn; one whose sectors do, and whose checksum fails, is corrupt.

use bytes::Bytes;

use super::Lsn;
use super::entries::{ENTRY_HEAD, EncodedEntries, len_bytes};
use crate::disk::DIRECT_ALIGNMENT;

/// The unit that the disk writes atomically, in bytes.
pub(super) const SECTOR: usize = 512;
/// Bytes of a sector's own head.
const SECTOR_HEAD: usize = 12;
/// Bytes of a group's text in one sector.
const SECTOR_TEXT: usize = SECTOR - SECTOR_HEAD;
/// Bytes of the text before its first entry.
const TEXT_HEAD: usize = 32;
const MAGIC: u32 = 0x4c47_4a31;

/// The bytes on disk of a group whose entries take `entries_len` bytes of text.
pub(super) const fn disk_len(entries_len: usize) -> usize {
    ((TEXT_HEAD + entries_len).div_ceil(SECTOR_TEXT) * SECTOR).next_multiple_of(DIRECT_ALIGNMENT)
}

/// The most entry bytes that a group of at most `disk_len` bytes holds.
pub(super) const fn entries_capacity(disk_len: usize) -> usize {
    (disk_len / SECTOR * SECTOR_TEXT).saturating_sub(TEXT_HEAD)
}

/// Where a group belongs in the journal.
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupHeader {
    /// The journal that the sectors belong to.
    pub journal_id: u32,
    /// The new group's number.
    pub number: u64,
    /// The group before it.
    pub previous: u64,
    /// Where it begins.
    pub position: u64,
}

/// Encodes a group at the start of `out`, which must be long enough, and returns its length on disk.
pub(super) fn encode<'a>(
    header: GroupHeader,
    entries: impl Iterator<Item = &'a EncodedEntries> + Clone,
    out: &mut [u8],
) -> usize {
    let entries_len = entries.clone().map(EncodedEntries::bytes).sum();
    let text_len = TEXT_HEAD + entries_len;
    let total = disk_len(entries_len);
    let out = &mut out[..total];

    let mut text = SectorWriter { out, at: SECTOR_HEAD };
    // The checksum is filled in last.
    let count = entries.clone().map(EncodedEntries::count).sum();
    text.put([MAGIC.to_be_bytes(), len_bytes(text_len), [0; 4], len_bytes(count)].as_flattened());
    text.put([header.previous, header.position].map(u64::to_be_bytes).as_flattened());

    let mut crc = crc32fast::Hasher::new();
    for entries in entries {
        entries.for_each_piece(|piece| {
            crc.update(piece);
            text.put(piece);
        });
    }
    text.pad();
    crc.update([header.number, header.previous, header.position].map(u64::to_be_bytes).as_flattened());

    let out = &mut out[..total];
    for sector in out.as_chunks_mut::<SECTOR>().0 {
        sector[..4].copy_from_slice(&header.journal_id.to_be_bytes());
        sector[4..SECTOR_HEAD].copy_from_slice(&header.number.to_be_bytes());
    }
    out[SECTOR_HEAD + 8..SECTOR_HEAD + 12].copy_from_slice(&crc.finalize().to_be_bytes());
    total
}

/// Writes text into sectors, skipping their heads.
struct SectorWriter<'a> {
    out: &'a mut [u8],
    at: usize,
}

impl SectorWriter<'_> {
    fn put(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.at.is_multiple_of(SECTOR) {
                self.at += SECTOR_HEAD;
            }

            let capacity = (SECTOR - self.at % SECTOR).min(bytes.len());
            self.out[self.at..self.at + capacity].copy_from_slice(&bytes[..capacity]);
            self.at += capacity;
            bytes = &bytes[capacity..];
        }
    }

    /// Zeros after the text: the buffer's old content must not reach the disk.
    fn pad(&mut self) {
        let at = self.at;
        self.out[at..].fill(0);
    }
}

/// The content at one position of a journal file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// No group of this journal begins here that is newer than the last one.
    Nothing,
    /// A whole group.
    Group {
        number: u64,
        /// Its bytes on disk.
        disk_len: usize,
        entries: Vec<Bytes>,
    },
    /// A group with stale sectors in it: its write didn't return.
    Torn { number: u64 },
    /// A group whose sectors are all its own, or that doesn't follow the last, and whose contents are wrong.
    Corrupt { number: u64 },
}

/// Decodes the start of `bytes`, the rest of a journal file from a position where a group may begin. `last`
/// is the end of the previous group.
pub(super) fn decode(bytes: &[u8], journal_id: u32, last: Lsn, position: u64) -> Found {
    let Some(number) = sector_number(bytes, journal_id) else { return Found::Nothing };
    if number <= last.group {
        return Found::Nothing;
    }

    let head: Vec<u8> = text(bytes, 0, TEXT_HEAD);
    let word = |at: usize| u32::from_be_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
    let long = |at: usize| u64::from(word(at)) << 32 | u64::from(word(at + 4));
    let text_len = word(4) as usize;
    let expected_crc = word(8);
    let count = word(12);
    if word(0) != MAGIC || text_len < TEXT_HEAD {
        return Found::Corrupt { number };
    }

    let total = disk_len(text_len - TEXT_HEAD);
    if total > bytes.len() {
        // A file that was never written in full ends inside a group that was being written.
        return Found::Torn { number };
    }
    if sectors(&bytes[..total]).any(|sector| sector_number(sector, journal_id) != Some(number)) {
        return Found::Torn { number };
    }

    let entries = Bytes::from(text(bytes, TEXT_HEAD, text_len - TEXT_HEAD));
    let mut crc = crc32fast::Hasher::new();
    crc.update(&entries);
    crc.update(&number.to_be_bytes());
    crc.update(&head[16..32]);
    if crc.finalize() != expected_crc || long(16) != last.group || long(24) != position {
        return Found::Corrupt { number };
    }

    match split_entries(&entries, count) {
        Some(entries) => Found::Group { number, disk_len: total, entries },
        None => Found::Corrupt { number },
    }
}

/// Decodes a group whose checksum matches although a sector's head or the text's length is wrong. The
/// checksum covers neither, and a flipped bit in them must not pass for a torn write. Also returns the
/// previous group's number.
pub(super) fn decode_by_checksum(
    bytes: &[u8],
    journal_id: u32,
    last: Lsn,
    position: u64,
) -> Option<(u64, Found)> {
    // The first sector's head may be the corrupt one, so the second one's number is tried too.
    let numbers = [0, SECTOR]
        .map(|at| sector_number(bytes.get(at..)?, journal_id).filter(|number| *number > last.group));
    if numbers.iter().all(Option::is_none) {
        return None;
    }
    let previous = previous_of(bytes).filter(|previous| *previous >= last.group)?;

    // The stored length of the text is not trusted.
    let text_len = text_len_by_entries(bytes)?;
    let total = disk_len(text_len - TEXT_HEAD);
    if total > bytes.len() {
        return None;
    }
    let entries = Bytes::from(text(bytes, TEXT_HEAD, text_len - TEXT_HEAD));

    let number = numbers.into_iter().flatten().find(|number| {
        let mut crc = crc32fast::Hasher::new();
        crc.update(&entries);
        for field in [*number, previous, position] {
            crc.update(&field.to_be_bytes());
        }
        crc.finalize() as usize == text_word(bytes, 8)
    })?;

    let entries = split_entries(&entries, text_word(bytes, 12) as u32)?;
    Some((previous, Found::Group { number, disk_len: total, entries }))
}

/// Whether torn writes can't explain why no group can be decoded at the start of `bytes`. Corruption of both
/// a sector's head and the text defeats [`decode_by_checksum`], and must still not pass for a torn write.
pub(super) fn rules_out_torn_write(bytes: &[u8], journal_id: u32, last: Lsn) -> bool {
    let number_of = |sector: &[u8]| sector_number(sector, journal_id);
    let is_newer = |sector: &[u8]| number_of(sector).is_some_and(|number| number > last.group);

    // Between its own sectors, a torn write leaves only zeros and those of this journal's other groups.
    let pages = bytes.as_chunks::<DIRECT_ALIGNMENT>().0.iter().map(|page| page.as_slice());
    let written_pages = pages.take_while(|page| sectors(page).any(is_newer));
    let mut written_sectors = written_pages.flat_map(sectors);
    if written_sectors.any(|sector| number_of(sector).is_none() && !is_zeroed(sector)) {
        return true;
    }

    // A file that was never written in full can end before the padding, without which no group is decoded.
    let bytes = &bytes[..bytes.len() - bytes.len() % DIRECT_ALIGNMENT];
    if !is_newer(bytes) {
        return false;
    }

    // A torn write that got all of its text to the disk would have a matching checksum. Either the stored
    // length or the entries' lengths may be the corrupt ones, so both are tried.
    let own_sectors = sectors(bytes).take_while(|sector| number_of(sector) == number_of(bytes)).count();
    let own = &bytes[..own_sectors * SECTOR];
    let stored_len = text_word(own, 4);
    stored_len <= own_sectors * SECTOR_TEXT || text_len_by_entries(own).is_some()
}

/// The length of a group's text as its entries add up, if `bytes` holds that much.
fn text_len_by_entries(bytes: &[u8]) -> Option<usize> {
    let capacity = bytes.len() / SECTOR * SECTOR_TEXT;
    let count = text_word(bytes, 12);
    let mut text_len = TEXT_HEAD;
    for _ in 0..count {
        if text_len + ENTRY_HEAD > capacity {
            return None;
        }
        text_len += ENTRY_HEAD + text_word(bytes, text_len) + text_word(bytes, text_len + 4);
    }
    (text_len <= capacity).then_some(text_len)
}

/// The 32-bit number at byte `at` of a group's text.
fn text_word(bytes: &[u8], at: usize) -> usize {
    text(bytes, at, 4).iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte))
}

fn is_zeroed(sector: &[u8]) -> bool {
    sector.iter().all(|byte| *byte == 0)
}

/// Whether a sector can be what was in its position before group `number` was written: zeros, or an older
/// group's.
pub(super) fn is_older(sector: &[u8], journal_id: u32, number: u64) -> bool {
    is_zeroed(sector) || sector_number(sector, journal_id).is_some_and(|older| older < number)
}

/// The whole sectors in `bytes`.
pub(super) fn sectors(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.as_chunks::<SECTOR>().0.iter().map(|sector| sector.as_slice())
}

/// The group that the sector at the beginning of `bytes` belongs to, if it is one of this journal's.
pub(super) fn sector_number(bytes: &[u8], journal_id: u32) -> Option<u64> {
    let head: &[u8; SECTOR_HEAD] = bytes.first_chunk()?;
    let id = u32::from_be_bytes([head[0], head[1], head[2], head[3]]);
    let number = head[4..].iter().fold(0u64, |sum, byte| sum << 8 | u64::from(*byte));
    (bytes.len() >= SECTOR && id == journal_id).then_some(number)
}

/// The header and the length on disk of an intact group at the start of `bytes`, wherever it belongs.
pub(super) fn intact_header(bytes: &[u8], journal_id: u32) -> Option<(GroupHeader, usize)> {
    let previous = previous_of(bytes)?;
    let position = u64::from_be_bytes(*text(bytes, 0, TEXT_HEAD).last_chunk()?);
    match decode(bytes, journal_id, Lsn { group: previous, position }, position) {
        Found::Group { number, disk_len, .. } => {
            Some((GroupHeader { journal_id, number, previous, position }, disk_len))
        }
        _ => None,
    }
}

/// The journal that a group at the beginning of `bytes` belongs to, if one begins there.
pub(super) fn id_of(bytes: &[u8]) -> Option<u32> {
    previous_of(bytes)?;
    bytes.first_chunk().map(|id| u32::from_be_bytes(*id))
}

/// The predecessor that the group at the start of `bytes` names, for resuming after corruption.
pub(super) fn previous_of(bytes: &[u8]) -> Option<u64> {
    if bytes.len() < SECTOR {
        return None;
    }

    let head = text(bytes, 0, TEXT_HEAD);
    let magic = u32::from_be_bytes([head[0], head[1], head[2], head[3]]);
    (magic == MAGIC).then(|| head[16..24].iter().fold(0u64, |sum, byte| sum << 8 | u64::from(*byte)))
}

/// `len` bytes of a group's text, from byte `from` of it.
fn text(bytes: &[u8], from: usize, len: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(len);
    let mut at = from;
    while out.len() < len {
        let sector = at / SECTOR_TEXT;
        let within = at % SECTOR_TEXT;
        let capacity = (SECTOR_TEXT - within).min(len - out.len());
        let start = sector * SECTOR + SECTOR_HEAD + within;
        out.extend_from_slice(&bytes[start..start + capacity]);
        at += capacity;
    }
    out
}

fn split_entries(text: &Bytes, count: u32) -> Option<Vec<Bytes>> {
    let mut at = 0usize;
    let mut entries = Vec::new();
    for _ in 0..count {
        let lengths: &[u8; ENTRY_HEAD] = text.get(at..)?.first_chunk()?;
        let head = u32::from_be_bytes([lengths[0], lengths[1], lengths[2], lengths[3]]) as usize;
        let body = u32::from_be_bytes([lengths[4], lengths[5], lengths[6], lengths[7]]) as usize;

        let start = at + ENTRY_HEAD;
        let end = at + ENTRY_HEAD + head + body;
        if end > text.len() {
            return None;
        }

        entries.push(text.slice(start..end));
        at = end;
    }

    (at == text.len()).then_some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    use crate::journal::Entry;

    const HEADER: GroupHeader = GroupHeader { journal_id: 7, number: 5, previous: 4, position: 8192 };
    const LAST: Lsn = Lsn { group: 4, position: 8192 };

    fn group(entries: &[Entry]) -> Vec<u8> {
        // Each pair of entries is an append.
        let appends: Vec<_> = entries.chunks(2).map(EncodedEntries::of).collect();
        let len = disk_len(EncodedEntries::of(entries).bytes());
        let mut out = vec![0xaa; len];
        assert_eq!(encode(HEADER, appends.iter(), &mut out), len);
        out
    }

    fn entries() -> impl Strategy<Value = Vec<Entry>> {
        let bytes = |max| proptest::collection::vec(any::<u8>(), 0..max);
        let entry = (bytes(90), bytes(5000)).prop_map(|(head, body)| Entry { head, body: body.into() });
        proptest::collection::vec(entry, 0..12)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_group_reads_back(entries in entries()) {
            let bytes = group(&entries);
            let expected: Vec<Bytes> =
                entries.iter().map(|entry| [&entry.head[..], &entry.body].concat().into()).collect();
            let found = decode(&bytes, 7, LAST, 8192);
            prop_assert_eq!(found, Found::Group { number: 5, disk_len: bytes.len(), entries: expected });
        }

        #[test]
        fn old_sectors_make_it_torn_and_wrong_bytes_make_it_corrupt(
            entries in entries(),
            at in any::<proptest::sample::Index>(),
        ) {
            let bytes = group(&entries);
            let at = at.index(bytes.len());
            let mut torn = bytes.clone();
            let sector = at / SECTOR * SECTOR;
            torn[sector..sector + SECTOR].fill(0);
            let expected = if sector == 0 { Found::Nothing } else { Found::Torn { number: 5 } };
            prop_assert_eq!(decode(&torn, 7, LAST, 8192), expected);
            let mut corrupt = bytes;
            corrupt[at] ^= 1;
            let whole = matches!(decode(&corrupt, 7, LAST, 8192), Found::Group { .. });
            // Only the padding after the text may change unnoticed.
            let text_len = TEXT_HEAD + EncodedEntries::of(&entries).bytes();
            let in_padding = at / SECTOR * SECTOR_TEXT + (at % SECTOR).saturating_sub(SECTOR_HEAD) >= text_len
                && at % SECTOR >= SECTOR_HEAD;
            prop_assert_eq!(whole, in_padding);
        }

        #[test]
        fn a_flipped_bit_never_passes_for_a_torn_write(
            entries in entries(),
            sector in 0..8usize,
            within in 0..SECTOR_HEAD + TEXT_HEAD + ENTRY_HEAD,
            bit in 0..8u8,
        ) {
            let mut bytes = group(&entries);
            let intact = decode(&bytes, 7, LAST, 8192);
            bytes[sector * SECTOR + within] ^= 1u8 << bit;
            if matches!(decode(&bytes, 7, LAST, 8192), Found::Nothing | Found::Torn { .. }) {
                prop_assert_eq!(decode_by_checksum(&bytes, 7, LAST, 8192), Some((4, intact)));
            }
        }

        #[test]
        fn any_bytes_are_read_without_harm(mut bytes in proptest::collection::vec(any::<u8>(), 0..9000)) {
            if bytes.len() >= SECTOR {
                bytes[..4].copy_from_slice(&7u32.to_be_bytes());
            }
            decode(&bytes, 7, LAST, 8192);
            decode_by_checksum(&bytes, 7, LAST, 8192);
            rules_out_torn_write(&bytes, 7, LAST);
        }

        #[test]
        fn no_mix_of_whole_sectors_rules_out_a_torn_write(
            entries in entries(),
            earlier_entries in entries(),
            choices in proptest::collection::vec(0..8u8, 128),
            file_sectors in 1..128usize,
        ) {
            // An earlier write at the same position was torn too.
            let earlier = group(&earlier_entries);
            let mut bytes = vec![0; 128 * SECTOR];
            encode(GroupHeader { number: 6, ..HEADER }, [EncodedEntries::of(&entries)].iter(), &mut bytes);
            for (index, sector) in bytes.as_chunks_mut::<SECTOR>().0.iter_mut().enumerate() {
                match (choices[index], sectors(&earlier).nth(index)) {
                    (0, _) => sector.fill(0),
                    (1, Some(stale)) => sector.copy_from_slice(stale),
                    _ => {}
                }
            }
            bytes.truncate(file_sectors * SECTOR);

            if decode_by_checksum(&bytes, 7, LAST, 8192).is_none() {
                prop_assert!(!rules_out_torn_write(&bytes, 7, LAST));
            }
        }

        #[test]
        fn an_overwritten_sector_rules_out_a_torn_write(
            entries in entries(),
            sector in any::<proptest::sample::Index>(),
        ) {
            let mut bytes = group(&entries);
            let start = sector.index(bytes.len() / SECTOR) * SECTOR;
            bytes[start..start + SECTOR].fill(0xa5);
            prop_assert!(rules_out_torn_write(&bytes, 7, LAST));
        }

        #[test]
        fn a_wrong_length_beside_a_wrong_checksum_rules_out_a_torn_write(entries in entries()) {
            let mut bytes = group(&entries);
            bytes[SECTOR_HEAD + 4] ^= 1;
            bytes[SECTOR_HEAD + 8] ^= 1;
            prop_assert_eq!(decode(&bytes, 7, LAST, 8192), Found::Torn { number: 5 });
            prop_assert!(rules_out_torn_write(&bytes, 7, LAST));
        }
    }
}
