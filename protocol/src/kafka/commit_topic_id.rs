//! The topic's id inside the versions of OffsetCommit and TxnOffsetCommit that name topics. It keeps a late
//! commit from reaching a new topic of the same name. Other brokers ignore it.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::PrivateTag;
use crate::ids::TopicId;

const TAG: i32 = PrivateTag::CommitTopicId as i32;

/// The tagged fields for a topic of the request.
pub fn fields(topic: TopicId) -> BTreeMap<i32, Bytes> {
    if topic == TopicId::NONE {
        return BTreeMap::new();
    }
    BTreeMap::from([(TAG, Bytes::copy_from_slice(topic.raw().as_bytes()))])
}

/// The id among a topic's tagged fields.
pub fn of(fields: &BTreeMap<i32, Bytes>) -> Option<&Bytes> {
    fields.get(&TAG)
}

/// Whether offsets with this id may be stored for `topic`.
pub fn allows(id: Option<&Bytes>, topic: TopicId) -> bool {
    id.is_none_or(|id| id[..] == topic.raw().as_bytes()[..])
}
