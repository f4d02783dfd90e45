//! The record of a transactional id: its producer, and the state and participants of its latest transaction.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::record::Record;
use crate::ids::{GroupId, PartitionId, ProducerEpoch, ProducerId, Timestamp, TopicName};

/// One incarnation of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Producer {
    /// The producer's id.
    pub id: ProducerId,
    /// The producer's epoch, which fences lower ones.
    pub epoch: ProducerEpoch,
}

impl Producer {
    /// The wire's value for no producer.
    pub const NONE: Self = Self::new(-1, -1);

    /// Wraps the raw values of a request.
    pub const fn new(id: i64, epoch: i16) -> Self {
        Self { id: ProducerId::new(id), epoch: ProducerEpoch::new(epoch) }
    }
}

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The transaction's records and offsets are discarded.
    Abort,
    /// The transaction's records and offsets take effect.
    Commit,
}

impl Outcome {
    /// The outcome that a request's flag stands for.
    pub const fn of(committed: bool) -> Self {
        if committed { Self::Commit } else { Self::Abort }
    }
}

/// The decision on a transaction, as its participants receive it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Marker {
    /// The transaction's producer id, with the lowest epoch that may write afterwards.
    pub producer: Producer,
    /// The transaction's number. It travels as the coordinator epoch.
    pub number: i32,
    /// The decision.
    pub outcome: Outcome,
}

/// The state of an id's latest transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TransactionState {
    /// The producer has begun none.
    Empty,
    /// Participants can be added.
    Ongoing,
    /// Decided; some participants may lack the marker.
    Prepare(Marker),
    /// Every participant has the marker.
    Complete(Outcome),
}

impl TransactionState {
    /// Kafka's name of the state.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::Prepare(Marker { outcome: Outcome::Commit, .. }) => "PrepareCommit",
            Self::Prepare(_) => "PrepareAbort",
            Self::Complete(Outcome::Commit) => "CompleteCommit",
            Self::Complete(Outcome::Abort) => "CompleteAbort",
        }
    }

    /// The decision, once there is one.
    pub const fn outcome(self) -> Option<Outcome> {
        match self {
            Self::Empty | Self::Ongoing => None,
            Self::Prepare(Marker { outcome, .. }) | Self::Complete(outcome) => Some(outcome),
        }
    }

    /// Whether a coordinator has work left: a timeout to enforce or markers to send.
    pub const fn is_unfinished(self) -> bool {
        matches!(self, Self::Ongoing | Self::Prepare(_))
    }
}

/// Something that a transaction writes to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Participant {
    /// The log of a partition.
    Partition(TopicName, PartitionId),
    /// The committed offsets of a consumer group.
    Group(GroupId),
}

/// Between brokers, a group travels as a topic with this prefix. No topic's name has a slash.
const GROUP_PREFIX: &str = "__consumer_offsets/";

impl Participant {
    /// The participant that a topic and a partition stand for in a request between brokers.
    pub fn from_wire(topic: &str, partition: i32) -> Self {
        match topic.strip_prefix(GROUP_PREFIX) {
            Some(group) => Self::Group(GroupId::new(group)),
            None => Self::Partition(TopicName::new(topic), PartitionId::new(partition)),
        }
    }

    /// The inverse of [`Participant::from_wire`].
    pub fn to_wire(&self) -> (String, i32) {
        match self {
            Self::Partition(topic, partition) => (topic.to_string(), partition.raw()),
            Self::Group(group) => (format!("{GROUP_PREFIX}{group}"), 0),
        }
    }
}

/// A set of participants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Participants {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    partitions: BTreeMap<TopicName, BTreeSet<PartitionId>>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    groups: BTreeSet<GroupId>,
}

impl Participants {
    /// Adds a participant, unless it is in the set.
    pub fn insert(&mut self, participant: Participant) {
        match participant {
            Participant::Partition(topic, id) => self.partitions.entry(topic).or_default().insert(id),
            Participant::Group(group) => self.groups.insert(group),
        };
    }

    /// Removes a participant, if it is in the set.
    pub fn remove(&mut self, participant: &Participant) {
        match participant {
            Participant::Partition(topic, id) => {
                let Some(ids) = self.partitions.get_mut(topic) else { return };
                let was_present = ids.remove(id);
                if was_present && ids.is_empty() {
                    self.partitions.remove(topic);
                }
            }
            Participant::Group(group) => {
                self.groups.remove(group);
            }
        }
    }

    /// Whether `participant` is in the set.
    pub fn contains(&self, participant: &Participant) -> bool {
        match participant {
            Participant::Partition(topic, id) => {
                self.partitions.get(topic).is_some_and(|ids| ids.contains(id))
            }
            Participant::Group(group) => self.groups.contains(group),
        }
    }

    /// Whether there are no participants.
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// All participants, partitions first.
    pub fn iter(&self) -> impl Iterator<Item = Participant> {
        let topics = self.partitions.iter();
        let partitions =
            topics.flat_map(|(topic, ids)| ids.iter().map(|id| Participant::Partition(topic.clone(), *id)));
        partitions.chain(self.groups.iter().cloned().map(Participant::Group))
    }

    /// The partitions, by topic.
    pub const fn partitions(&self) -> &BTreeMap<TopicName, BTreeSet<PartitionId>> {
        &self.partitions
    }

    /// A generous estimate of their bytes in the record.
    pub fn weight(&self) -> usize {
        /// A partition's digits and comma, or a character that JSON escapes.
        const ITEM: usize = 6;
        let topics = self.partitions.iter().map(|(topic, ids)| topic.as_str().len() + ITEM * (ids.len() + 1));
        topics.chain(self.groups.iter().map(|group| ITEM * (group.as_str().len() + 1))).sum()
    }
}

/// The value of `/transactions/<bucket>/<transactional id>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionRecord {
    version: i32,
    /// The only producer that may use the id.
    pub producer: Producer,
    /// What that producer was before its last epoch bump, while it may not have heard of the bump.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Producer>,
    /// Whether a timeout caused that bump.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub timed_out: bool,
    /// How long a transaction may stay ongoing.
    pub timeout_ms: i32,
    /// The number of the latest transaction. It distinguishes transactions of one epoch.
    pub number: i32,
    /// The number since which all decisions were commits; `None` if the last was an abort or is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commits_since: Option<i32>,
    /// The state of the latest transaction.
    pub state: TransactionState,
    /// The latest transaction's participants, until it is complete.
    #[serde(default, skip_serializing_if = "Participants::is_empty")]
    pub participants: Participants,
    /// When the latest transaction began; -1 in the state `Empty`.
    pub started: Timestamp,
    /// When the record last changed.
    pub updated: Timestamp,
}

impl TransactionRecord {
    /// The record of a new id.
    pub fn new(producer: Producer, timeout_ms: i32, now: Timestamp) -> Self {
        Self {
            version: 1,
            producer,
            previous: None,
            timed_out: false,
            timeout_ms,
            number: 0,
            commits_since: None,
            state: TransactionState::Empty,
            participants: Participants::default(),
            started: Timestamp::NONE,
            updated: now,
        }
    }
}

impl Record for TransactionRecord {
    const WHAT: &'static str = "a transactional id";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_stable() {
        let stored = concat!(
            r#"{"version":1,"producer":{"id":7,"epoch":3},"previous":{"id":7,"epoch":2},"timeout_ms":60000,"number":4,"#,
            r#""state":{"prepare":{"producer":{"id":7,"epoch":3},"number":4,"outcome":"commit"}},"#,
            r#""participants":{"partitions":{"out":[0,2]},"groups":["a/b"]},"started":5,"updated":6}"#
        );
        let record = TransactionRecord::from_bytes(stored.as_bytes()).unwrap();
        assert_eq!((record.state.name(), record.participants.iter().count()), ("PrepareCommit", 3));
        assert_eq!(record.to_bytes(), stored.as_bytes());
        for participant in record.participants.iter() {
            let (topic, partition) = participant.to_wire();
            assert_eq!(Participant::from_wire(&topic, partition), participant);
        }
    }
}
