//! The header of a gzip member (RFC 1952), as Java reads it. Kafka stores whatever Java reads.

#![cfg_attr(not(feature = "gzip"), allow(unused))]

use bytes::Buf;

/// A header without flags and optional fields.
pub(super) const PLAIN: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0];
/// The flags follow the magic and the compression method.
const FLAGS_AT: usize = 3;

const HEADER_CRC: u8 = 1 << 1;
const EXTRA: u8 = 1 << 2;
const NAME: u8 = 1 << 3;
const COMMENT: u8 = 1 << 4;
/// Java ignores these flags, and other readers refuse them.
const RESERVED: u8 = 0xe0;

pub(super) fn has_reserved_flags(member: &[u8]) -> bool {
    member.get(FLAGS_AT).is_some_and(|flags| flags & RESERVED != 0)
}

/// What follows the header; `None` unless `member` begins with a valid one.
pub(super) fn skip(member: &[u8]) -> Option<&[u8]> {
    let (fixed, mut rest) = member.split_at_checked(PLAIN.len())?;
    let flags = *fixed.strip_prefix(&PLAIN[..FLAGS_AT])?.first()?;

    if flags & EXTRA != 0 {
        let length = rest.try_get_u16_le().ok()?;
        rest = rest.get(usize::from(length)..)?;
    }
    for text_flag in [NAME, COMMENT] {
        if flags & text_flag != 0 {
            let length = rest.iter().position(|byte| *byte == 0)?;
            rest = &rest[length + 1..];
        }
    }

    if flags & HEADER_CRC != 0 {
        let crc = crc_fast::crc32_iso_hdlc(&member[..member.len() - rest.len()]);
        if rest.try_get_u16_le().ok()? != crc as u16 {
            return None;
        }
    }
    Some(rest)
}
