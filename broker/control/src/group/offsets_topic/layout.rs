//! Encodes the records of `__consumer_offsets` as Kafka does: `OffsetCommitKey` version 1, `GroupMetadataKey`
//! version 2, and values of version 3, which is the last version without tagged fields. Pure.

use bytes::{Buf, BufMut};
use loggos_protocol::ids::{GroupId, PartitionId, TopicName};
use loggos_protocol::registry::group::OffsetRecord;

use crate::group::record::{HeadRecord, MemberRecord};

const OFFSET_KEY: i16 = 1;
const GROUP_KEY: i16 = 2;
const VALUE_VERSION: i16 = 3;

/// The key of a `__consumer_offsets` record. Offset keys sort first, so that a group's tombstone follows the
/// tombstones of its offsets, as in Kafka.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OffsetsTopicKey {
    Offset(GroupId, TopicName, PartitionId),
    Group(GroupId),
}

impl OffsetsTopicKey {
    /// Encodes the key; `None` if a name is too long for Kafka's format.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        match self {
            Self::Offset(group, topic, partition) => {
                out.put_i16(OFFSET_KEY);
                put_text(&mut out, Some(group.as_str()))?;
                put_text(&mut out, Some(topic.as_str()))?;
                out.put_i32(partition.raw());
            }
            Self::Group(group) => {
                out.put_i16(GROUP_KEY);
                put_text(&mut out, Some(group.as_str()))?;
            }
        }
        Some(out)
    }

    /// Decodes a key; `None` for anything that `encode` doesn't write.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let version = bytes.try_get_i16().ok()?;
        let group = GroupId::new(take_text(&mut bytes)?);
        let key = match version {
            OFFSET_KEY => {
                let topic = take_text(&mut bytes).filter(|name| TopicName::is_valid(name))?;
                Self::Offset(group, TopicName::new(topic), PartitionId::new(bytes.try_get_i32().ok()?))
            }
            GROUP_KEY => Self::Group(group),
            _ => return None,
        };

        let (Self::Offset(group, ..) | Self::Group(group)) = &key;
        (bytes.is_empty() && !group.as_str().is_empty()).then_some(key)
    }
}

pub(super) fn offset_value(record: &OffsetRecord) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_i16(VALUE_VERSION);
    out.put_i64(record.offset.raw());
    out.put_i32(record.leader_epoch.raw());
    if put_text(&mut out, Some(&record.metadata)).is_none() {
        // The commit's metadata string is too long for the format. Write an empty string, so that the offset
        // is still published.
        out.put_i16(0);
    }
    out.put_i64(record.timestamp.raw());
    out
}

/// Encodes a group's `GroupMetadataValue`; `None` if a name is too long for Kafka's format.
pub(super) fn group_value(head: &HeadRecord, members: &[MemberRecord]) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    out.put_i16(VALUE_VERSION);
    put_text(&mut out, Some(&head.protocol_type))?;
    out.put_i32(head.generation.raw());
    put_text(&mut out, head.protocol.as_deref())?;
    put_text(&mut out, head.leader.as_ref().map(|leader| leader.as_str()))?;
    out.put_i64(head.empty_since.map_or(-1, |time| time.raw()));

    out.put_i32(members.len().try_into().ok()?);
    for member in members {
        put_text(&mut out, Some(member.id.as_str()))?;
        put_text(&mut out, member.instance.as_deref())?;
        put_text(&mut out, Some(&member.client_id))?;
        put_text(&mut out, Some(&member.client_host))?;
        for timeout in [member.rebalance_timeout_ms, member.session_timeout_ms] {
            out.put_i32(timeout.try_into().unwrap_or(i32::MAX));
        }

        let chosen = member.protocols.iter().find(|(name, _)| Some(name) == head.protocol.as_ref());
        let subscription = chosen.map_or(&[][..], |(_, subscription)| &subscription.0[..]);
        for bytes in [subscription, &member.assignment[..]] {
            out.put_i32(bytes.len().try_into().ok()?);
            out.put_slice(bytes);
        }
    }
    Some(out)
}

fn put_text(out: &mut Vec<u8>, text: Option<&str>) -> Option<()> {
    out.put_i16(text.map_or(Ok(-1), |text| i16::try_from(text.len())).ok()?);
    out.put_slice(text.unwrap_or_default().as_bytes());
    Some(())
}

fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let len = usize::try_from(bytes.try_get_i16().ok()?).ok()?;
    let (text, rest) = (*bytes).split_at_checked(len)?;
    *bytes = rest;
    std::str::from_utf8(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_kafkas_bytes_and_nothing_else_is_taken_for_one() {
        let offset = OffsetsTopicKey::Offset(GroupId::new("g"), TopicName::new("t"), PartitionId::new(7));
        let golden: [(_, &[u8]); 2] = [
            (offset, b"\0\x01\0\x01g\0\x01t\0\0\0\x07"),
            (OffsetsTopicKey::Group(GroupId::new("g")), b"\0\x02\0\x01g"),
        ];
        for (key, bytes) in golden {
            assert_eq!(key.encode().as_deref(), Some(bytes));
            assert_eq!(OffsetsTopicKey::decode(bytes), Some(key));
            assert!((0..bytes.len()).all(|len| OffsetsTopicKey::decode(&bytes[..len]).is_none()));
            assert_eq!(OffsetsTopicKey::decode(&[bytes, b"x"].concat()), None);
        }
        assert_eq!(OffsetsTopicKey::Group(GroupId::new("g".repeat(40_000))).encode(), None);
    }
}
