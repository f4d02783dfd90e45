//! Where a replica's log ends, which ranks the candidates of an unclean election. It travels as JSON in a
//! tagged field of DescribeLogDirs, to clients that put the same tag into their request. Apache Kafka ignores
//! the tag.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::messages::describe_log_dirs_request::DescribableLogDirTopic;
use super::messages::{self, DescribeLogDirsRequest, DescribeLogDirsResponse};
use super::{PrivateTag, StrBytes};
use crate::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicName, TopicPartition};

/// The tag, in the request and in each partition of the response.
pub const LOG_END_TAG: i32 = PrivateTag::LogEnd as i32;

/// How far one replica's log goes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogEnd {
    /// The leader epoch of its last record; `None` if it has no records.
    pub last_epoch: Option<LeaderEpoch>,
    /// The log start offset.
    pub start_offset: Offset,
    /// The log end offset.
    pub end_offset: Offset,
    /// Whether it is known to lack some of the records in between, or may.
    pub is_corrupt: bool,
}

impl LogEnd {
    /// A request for the log ends of `partitions`.
    pub fn request<'a>(partitions: impl IntoIterator<Item = &'a TopicPartition>) -> DescribeLogDirsRequest {
        let mut by_topic: BTreeMap<&TopicName, Vec<i32>> = BTreeMap::new();
        for partition in partitions {
            by_topic.entry(&partition.topic).or_default().push(partition.partition.raw());
        }

        let topics = by_topic.into_iter().map(|(topic, indexes)| {
            let name = messages::TopicName(StrBytes::from_string(topic.as_str().to_owned()));
            DescribableLogDirTopic::default().with_topic(name).with_partitions(indexes)
        });
        DescribeLogDirsRequest::default()
            .with_topics(Some(topics.collect()))
            .with_unknown_tagged_field(LOG_END_TAG, Bytes::new())
    }

    /// The tagged field's value.
    pub fn to_bytes(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// The replicas in a response. One is without its end if the broker is of an older version, or its disk
    /// hangs. A log that is still to be recovered is not among them.
    pub fn all_in(response: &DescribeLogDirsResponse) -> BTreeMap<TopicPartition, Option<Self>> {
        let mut ends = BTreeMap::new();
        for topic in response.results.iter().flat_map(|dir| &dir.topics) {
            for replica in topic.partitions.iter().filter(|replica| !replica.is_future_key) {
                let id = TopicPartition::new(topic.name.as_str(), PartitionId::new(replica.partition_index));
                let field = replica.unknown_tagged_fields.get(&LOG_END_TAG);
                ends.insert(id, field.and_then(|bytes| serde_json::from_slice(bytes).ok()));
            }
        }
        ends
    }
}

/// The replica whose log goes furthest, and among equals the first.
///
/// A leader has every record that was committed before its epoch, and its followers have a prefix of its log.
/// So the log with the highest last epoch, and then the highest end offset, has every committed record that
/// any of the others has.
pub fn furthest(logs: &[(BrokerId, LogEnd)]) -> Option<BrokerId> {
    let latest_epoch = logs.iter().filter_map(|(_, log)| log.last_epoch).max();
    let rank = |log: &LogEnd| {
        // A log whose records have all expired has no last epoch, and competes by its end alone.
        let epoch = log.last_epoch.or(latest_epoch);
        // Followers delete what lies before their leader's start, so the earliest start wins a tie.
        (epoch, log.end_offset, !log.is_corrupt, Reverse(log.start_offset))
    };
    logs.iter().min_by_key(|(_, log)| Reverse(rank(log))).map(|(broker, _)| *broker)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(last_epoch: Option<i32>, start: i64, end: i64) -> LogEnd {
        let last_epoch = last_epoch.map(LeaderEpoch::new);
        LogEnd {
            last_epoch,
            start_offset: Offset::new(start),
            end_offset: Offset::new(end),
            is_corrupt: false,
        }
    }

    fn winner(first: LogEnd, second: LogEnd) -> Option<i32> {
        furthest(&[(BrokerId::new(1), first), (BrokerId::new(2), second)]).map(BrokerId::raw)
    }

    #[test]
    fn logs_rank_by_their_last_epoch_and_then_by_their_end() {
        let ranked = [
            (log(Some(3), 0, 900), log(Some(4), 0, 100)),
            (log(Some(4), 0, 100), log(Some(4), 50, 101)),
            (log(None, 0, 0), log(Some(0), 0, 1)),
            (log(Some(4), 0, 100), log(None, 200, 200)),
            (LogEnd { is_corrupt: true, ..log(Some(4), 0, 100) }, log(Some(4), 50, 100)),
            (log(Some(4), 50, 100), log(Some(4), 0, 100)),
        ];
        for (worse, better) in ranked {
            assert_eq!((winner(worse, better), winner(better, worse)), (Some(2), Some(1)), "{better:?}");
        }
        assert_eq!(winner(log(Some(4), 0, 100), log(Some(4), 0, 100)), Some(1));
    }
}
