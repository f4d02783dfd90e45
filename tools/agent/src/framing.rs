//! Syslog framing: on a stream by octet counting, a newline or a NUL (RFC 6587), otherwise by datagram. A
//! message over the limit is split into pieces. Pure.

use bytes::{Buf, Bytes, BytesMut};

use crate::filter::Filter;

/// The most digits that an octet count may have.
const COUNT_DIGITS: usize = 9;
/// A UTF-8 character has at most this many bytes after its first.
const CONTINUATION_BYTES: usize = 3;

/// A message, or a piece of one.
#[derive(Debug, PartialEq, Eq)]
pub struct Frame {
    /// Its bytes, without the framing.
    pub text: Bytes,
    /// Whether a message begins with it.
    pub first: bool,
    /// Whether a message ends with it.
    pub last: bool,
}

impl Frame {
    /// The header that marks a piece of a longer message.
    pub fn piece_header(&self) -> Option<(&'static str, Bytes)> {
        (!self.first || !self.last).then(|| ("piece", Bytes::from_static(b"1")))
    }
}

/// Splits one connection's bytes into messages.
#[derive(Debug, Default)]
pub struct Framer {
    buffer: BytesMut,
    /// Bytes that are left of an octet-counted message.
    remaining: Option<usize>,
    /// Bytes at the front of the buffer that hold no delimiter.
    searched: usize,
    /// Whether a piece of the current message has been returned.
    continued: bool,
    /// Bytes at the front of the buffer that the masks have been applied to.
    masked: usize,
    /// Whether the filter drops the current message.
    is_dropped: bool,
}

impl Framer {
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The next frame, masked and of at most `limit` bytes. When the stream has `ended`, an incomplete
    /// message is returned too.
    pub fn next(&mut self, ended: bool, limit: usize, filter: &Filter) -> Option<Frame> {
        if !self.continued && self.remaining.is_none() {
            self.buffer.advance(self.buffer.iter().take_while(|byte| is_trailer(**byte)).count());
            if let Some((prefix, count)) = octet_count(&self.buffer) {
                self.buffer.advance(prefix);
                self.remaining = Some(count);
            }
        }

        let end = self.end_of_message().or((ended && !self.buffer.is_empty()).then_some(self.buffer.len()));
        let (length, last) = match end {
            Some(end) if end <= limit => (end, true),
            None if self.buffer.len() <= limit + filter.lookahead() => return None,
            _ => (piece_length(&self.buffer, limit), false),
        };

        if self.masked < length {
            self.apply(filter, end);
        }
        self.masked = self.masked.saturating_sub(length);

        let text = self.buffer.split_to(length).freeze();
        let first = !self.continued;
        self.remaining = if last { None } else { self.remaining.map(|count| count - length) };
        self.continued = !last;
        self.searched = 0;
        Some(Frame { text: if last { trimmed(text) } else { text }, first, last })
    }

    /// Whether a message waits for its end, once [`next`](Self::next) has no frame.
    pub fn is_pending(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Whether the filter drops the message of the last frame.
    pub const fn is_dropped(&self) -> bool {
        self.is_dropped
    }

    /// Applies the filter to what the buffer has of the current message, whose `end` may not have come yet.
    fn apply(&mut self, filter: &Filter, end: Option<usize>) {
        let known = end.map_or(self.buffer.len(), |end| trimmed_length(&self.buffer[..end]));
        let text = &mut self.buffer[..known];
        if !self.continued {
            self.is_dropped = filter.drops(text);
        }

        self.masked = end.unwrap_or_else(|| known - filter.lookahead());
        filter.mask_before(text, self.masked);
    }

    fn end_of_message(&mut self) -> Option<usize> {
        if let Some(count) = self.remaining {
            return (count <= self.buffer.len()).then_some(count);
        }
        let from = std::mem::replace(&mut self.searched, self.buffer.len());
        self.buffer[from..].iter().position(|byte| matches!(byte, b'\n' | 0)).map(|at| from + at)
    }
}

/// The message in a datagram. Some senders put an octet count or a trailer even there.
pub fn unwrap_datagram(datagram: &[u8]) -> Bytes {
    let counted = octet_count(datagram).filter(|(prefix, count)| prefix + count == datagram.len());
    trimmed(Bytes::copy_from_slice(&datagram[counted.map_or(0, |(prefix, _)| prefix)..]))
}

/// A complete message as frames of at most `limit` bytes; none if it is empty.
pub fn split(mut message: Bytes, limit: usize) -> impl Iterator<Item = Frame> {
    let mut first = true;
    std::iter::from_fn(move || {
        let last = message.len() <= limit;
        let text = message.split_to(if last { message.len() } else { piece_length(&message, limit) });
        (!text.is_empty()).then(|| Frame { text, first: std::mem::take(&mut first), last })
    })
}

/// Where to split `text`, which is longer than `limit`, without breaking a UTF-8 character.
fn piece_length(text: &[u8], limit: usize) -> usize {
    let earliest = limit.saturating_sub(CONTINUATION_BYTES).max(1);
    (earliest..=limit).rev().find(|at| text[*at] & 0xc0 != 0x80).unwrap_or(limit)
}

/// The length of the prefix `COUNT SP`, and the count. A message must follow: a line may begin with a number
/// too.
fn octet_count(stream: &[u8]) -> Option<(usize, usize)> {
    let digits = stream.iter().take(COUNT_DIGITS).take_while(|byte| byte.is_ascii_digit()).count();
    let count = std::str::from_utf8(&stream[..digits]).ok()?.parse().ok()?;
    (count > 0 && stream[digits..].starts_with(b" <")).then_some((digits + 1, count))
}

const fn is_trailer(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r' | 0)
}

fn trimmed(mut message: Bytes) -> Bytes {
    message.truncate(trimmed_length(&message));
    message
}

fn trimmed_length(message: &[u8]) -> usize {
    message.iter().rposition(|byte| !is_trailer(*byte)).map_or(0, |at| at + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn frames(stream: &[u8], packet: usize, limit: usize) -> Vec<Frame> {
        filtered_frames(stream, packet, limit, &Filter::default())
    }

    fn filtered_frames(stream: &[u8], packet: usize, limit: usize, filter: &Filter) -> Vec<Frame> {
        let mut framer = Framer::default();
        let mut found = Vec::new();
        for bytes in stream.chunks(packet).chain([&[][..]]) {
            framer.push(bytes);
            while let Some(frame) = framer.next(bytes.is_empty(), limit, filter) {
                if !framer.is_dropped() {
                    found.push(frame);
                }
            }
        }
        found
    }

    #[test]
    fn all_framings_can_share_a_connection() {
        let stream = b"8 <13>a\nbc\r\n<13>line\r\n5 apples\n<13>nul\09 <13>cut";
        let texts: Vec<Bytes> = frames(stream, 3, 100).into_iter().map(|frame| frame.text).collect();
        assert_eq!(texts, ["<13>a\nbc", "<13>line", "5 apples", "<13>nul", "<13>cut"]);
    }

    #[test]
    fn a_long_counted_message_goes_in_pieces_and_the_next_one_is_intact() {
        let found = frames("21 <13>a\nb 5 <1>xyüabcd5 <13>z".as_bytes(), 7, 16);
        let shown: Vec<_> =
            found.iter().map(|frame| (&frame.text[..], frame.piece_header().is_some())).collect();
        assert_eq!(shown, [(&b"<13>a\nb 5 <1>xy"[..], true), ("üabcd".as_bytes(), true), (b"<13>z", false)]);
    }

    #[test]
    fn the_size_limit_hides_no_match_from_the_filter() {
        let filter = Filter::new(&["debug".to_owned()], &[r"key=(?<secret>\w{6})".to_owned()]).unwrap();
        let long = "key=secret,".repeat(20_000);
        let stream = format!("<13>debug {long}\n<13>{long}\r\n14 <13>key=secret<13>debug\n");
        for packet in [1_000, usize::MAX] {
            let found = filtered_frames(stream.as_bytes(), packet, 100, &filter);
            let shipped: Vec<u8> = found.iter().flat_map(|frame| frame.text.to_vec()).collect();
            assert!(shipped == format!("<13>{long}<13>key=secret").replace("secret", "******").as_bytes());
        }
    }

    #[test]
    fn a_datagram_loses_its_framing_only() {
        assert_eq!(unwrap_datagram(b"5 <13>a"), "<13>a");
        assert_eq!(unwrap_datagram(b"<13>a\nb\r\n\0"), "<13>a\nb");
    }

    proptest! {
        #[test]
        fn packet_sizes_change_nothing(stream in "([0-9]{1,2} <|[aü<1 ]{0,20}|[\n\r\0]){0,12}", packet in 1..20usize) {
            let found = frames(stream.as_bytes(), packet, 16);
            prop_assert!(found.iter().all(|frame| frame.text.len() <= 16));
            prop_assert_eq!(found, frames(stream.as_bytes(), usize::MAX, 16));
        }
    }
}
