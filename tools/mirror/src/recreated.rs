//! Source topics that were deleted and created again: how they are recognised, and what the user can do.
//! Pure.

use std::fmt;

use clap::ValueEnum;
use loggos_client::cluster::TopicMetadata;
use loggos_protocol::ids::{TopicId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use serde::{Deserialize, Serialize};

/// The policy for a source topic that was deleted and created again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum OnRecreated {
    /// Keep the old copy, skip the topic until that copy is deleted, and continue with the others
    Pause,
    /// Stop mirroring this source
    Stop,
    /// Delete the old copy, and mirror the new topic from its beginning
    Replace,
}

/// The ids of a source topic and of its copy. An id is absent where brokers don't report it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicIds {
    pub source: Option<String>,
    pub target: Option<String>,
}

impl TopicIds {
    /// The ids as they are now.
    pub fn of(source: &TopicMetadata, target: Option<&TopicMetadata>) -> Self {
        Self { source: id_of(source), target: target.and_then(id_of) }
    }

    pub fn is_source(&self, id: Option<&str>) -> bool {
        self.source.as_deref().zip(id).is_none_or(|(before, now)| before == now)
    }

    pub fn is_target(&self, topic: &TopicMetadata) -> bool {
        !differs(self.target.as_deref(), topic)
    }
}

/// Whether the topic with `id` is gone, given what brokers say about its name.
pub fn is_gone(id: Option<&str>, now: Option<&TopicMetadata>) -> bool {
    now.is_none_or(|now| now.error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION || differs(id, now))
}

fn differs(id: Option<&str>, now: &TopicMetadata) -> bool {
    id.zip(id_of(now)).is_some_and(|(before, now)| before != now)
}

fn id_of(topic: &TopicMetadata) -> Option<String> {
    (topic.id != TopicId::NONE).then(|| topic.id.to_string())
}

/// Why a copy may have records that the mirror did not write. No policy deletes such a copy.
#[derive(Clone, Copy, Debug)]
pub enum KeepReason {
    /// Its fence was lifted.
    Opened,
    /// It was the original before a way back.
    Original,
    /// It had no fence, and has grown since the mirror last stored its offsets.
    UnknownWriter,
}

/// A source topic whose copy in the target came from another topic of that name.
#[derive(Clone, Debug)]
pub struct Recreated {
    pub topic: TopicName,
    pub target: TopicName,
    /// Whether that other topic was in the same source cluster.
    pub same_cluster: bool,
    pub keep_reason: Option<KeepReason>,
}

impl fmt::Display for Recreated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, remark) = if self.same_cluster {
            let remark = match self.keep_reason {
                Some(KeepReason::Opened) => {
                    " (the copy is open for producers, and may have records that exist nowhere else)"
                }
                Some(KeepReason::Original) => {
                    " (the copy was once the original, and may have records that exist nowhere else)"
                }
                Some(KeepReason::UnknownWriter) => {
                    " (the copy has records after the last offset that the mirror has stored; if producers \
                     wrote them, they exist nowhere else)"
                }
                None => " (--on-recreated replace deletes it for you)",
            };
            ("was deleted and created again in the source", remark)
        } else {
            ("was mirrored from a different cluster before", "")
        };
        write!(f, "topic {} {what}, and is not mirrored: {}{remark}", self.topic, choices(&self.target))
    }
}

impl std::error::Error for Recreated {}

/// The user's options for a topic in the target that isn't a copy of the source's.
pub fn choices(target: &TopicName) -> String {
    format!(
        "delete {target} in the target to mirror from the beginning, keep both with another --prefix, or leave the \
         topic out with --exclude"
    )
}
