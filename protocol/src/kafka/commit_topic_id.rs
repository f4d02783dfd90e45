//! The topic's id inside the versions of OffsetCommit and TxnOffsetCommit that name topics. It keeps a late
//! commit from reaching a new topic of the same name. Other brokers ignore it.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::PrivateTag;
use crate::ids::TopicId;

const TAG: i32 = PrivateTag::CommitTopicId as i32;

/// The tagged fields for a topic of the request.
pub fn fields(topic: TopicId) -> BTreeMap<i32, Bytes> {
    BTreeMap::from_iter(
        (topic != TopicId::NONE).then(|| (TAG, Bytes::copy_from_slice(topic.raw().as_bytes()))),
    )
}

/// Whether offsets with these tagged fields may be stored for `topic`.
pub fn allows(fields: &BTreeMap<i32, Bytes>, topic: TopicId) -> bool {
    fields.get(&TAG).is_none_or(|id| id[..] == topic.raw().as_bytes()[..])
}
