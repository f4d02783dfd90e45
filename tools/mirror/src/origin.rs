//! What a target remembers about each of its copies, and when a compacted one needs a check. Pure.

use std::collections::BTreeMap;

use loggos_client::EpochHistory;
use loggos_protocol::ids::{Offset, Timestamp};
use serde::{Deserialize, Serialize};

use crate::recreated::TopicIds;

/// Where a partition has come from: kept as the metadata of its offset in `ORIGINS_GROUP`. Version 0.1.0
/// writes only the first two fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The clusters that it has passed, the first one first.
    pub clusters: Vec<String>,
    /// Which topic of the last cluster it is a copy of.
    #[serde(default)]
    pub ids: TopicIds,
    /// Whether the copy had given offsets. If it had and no longer has, it was opened.
    pub fenced: Option<bool>,
    /// How often original and copy have changed roles. Of two such topics, the higher one is the copy.
    #[serde(default)]
    pub reversals: u32,
    /// The source's configs at the last run, where they differ from the defaults.
    pub configs: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checked: Option<Checked>,
    /// How many partitions the source had at the first run; 0 if that run's origin has expired. Releases up
    /// to 0.6.0 store none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub initial_partitions: Option<usize>,
    /// The offset before which the source had deleted its records at the first run. Releases up to 0.6.0
    /// store none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_offset: Option<Offset>,
    /// The source's leader epochs up to an offset that the copy has reached. Releases up to 0.8.0 store none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epochs: Option<EpochHistory>,
    /// The offset from which the source has truncated records that the copy has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub truncated_at: Option<Offset>,
    /// Whether the copy is in Loggos, and gets no fillers while it lacks a fence. Releases up to 0.9.0 store
    /// none, so their copies go on as they have begun.
    #[serde(default)]
    pub refuses_fillers: bool,
}

impl Origin {
    pub fn parse(metadata: &str) -> Option<Self> {
        serde_json::from_str(metadata).ok()
    }

    /// The clusters that it has passed after going from `source` to `target`.
    pub fn through(&self, source: &str, target: &str) -> Vec<String> {
        let earlier = self.clusters.iter().filter(|cluster| *cluster != target && *cluster != source);
        earlier.cloned().chain([source.to_owned()]).collect()
    }

    /// Whether mirroring it to `cluster` would bring it back to where it was.
    pub fn has_passed(&self, cluster: &str) -> bool {
        self.clusters.iter().any(|passed| passed == cluster)
    }

    pub fn came_from(&self, cluster: &str) -> bool {
        self.clusters.last().is_some_and(|last| last == cluster)
    }
}

/// The source's end at some time. As part of an origin: the copy has missed no tombstone before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checked {
    pub end: Offset,
    pub at: Timestamp,
}

impl Checked {
    /// Whether a later tombstone can have expired unread, given the end of the last gap that was copied.
    pub fn may_have_missed(self, last_gap: Offset, now: Timestamp, delete_retention_ms: i64) -> bool {
        last_gap > self.end && now.raw().saturating_sub(self.at.raw()) >= delete_retention_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_remembers_each_cluster_once_and_not_its_own() {
        let moved =
            |origin: &Origin, from, to| Origin { clusters: origin.through(from, to), ..Origin::default() };
        let at_b = moved(&Origin::default(), "a", "b");
        let at_c = moved(&at_b, "b", "c");
        assert!(at_c.has_passed("a") && at_c.came_from("b") && !at_c.has_passed("c"));
        assert_eq!(moved(&at_b, "b", "a").clusters, ["b"]);
        let text = serde_json::to_string(&at_c).expect("JSON");
        assert_eq!(Origin::parse(&text), Some(at_c));
        assert_eq!(Origin::parse(r#"{"clusters":["a"],"ids":{"source":null,"target":null}}"#), Some(at_b));
        assert_eq!(Origin::parse("other metadata"), None);
    }

    #[test]
    fn a_tombstone_is_missed_only_in_a_gap_and_after_its_retention() {
        let checked = Checked { end: Offset::new(5), at: Timestamp::new(100) };
        let missed = |gap, now| checked.may_have_missed(Offset::new(gap), Timestamp::new(now), 10);
        assert!(missed(6, 110) && !missed(5, 110) && !missed(6, 109));
    }
}
