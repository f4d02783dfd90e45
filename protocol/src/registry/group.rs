//! A consumer group's records in the registry: how it is coordinated, its offsets and its consumers.
//!
//! A group is coordinated by a broker, for Kafka's clients, or by its own members directly on the registry
//! (the 2011 algorithm). The first to join sets the kind in the group's node, and the other kind is rejected.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::record::Record;
use super::transaction::{Outcome, TransactionRecord, TransactionState};
use crate::ids::{LeaderEpoch, Offset, ProducerId, Timestamp, TopicId, TransactionalId};

/// Who coordinates a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RunBy {
    /// The broker that `FindCoordinator` names.
    Broker,
    /// The group's members, by claims on `/consumers/<group>/owners`.
    Members,
}

/// The value of `/consumers/<group>`, as far as both kinds know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMark {
    version: i32,
    /// Who coordinates it.
    pub run_by: RunBy,
}

impl GroupMark {
    /// The record of a group of this kind.
    pub const fn new(run_by: RunBy) -> Self {
        Self { version: 1, run_by }
    }
}

impl Record for GroupMark {
    const WHAT: &'static str = "a group's mark";
}

/// A committed offset: the value of `/consumers/<group>/offsets/<topic>/<partition>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetRecord {
    /// The next offset to read.
    pub offset: Offset,
    /// The leader epoch of the record before it, or -1.
    #[serde(default = "no_epoch")]
    pub leader_epoch: LeaderEpoch,
    /// The client's metadata for this offset.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub metadata: String,
    /// When it was committed.
    #[serde(default = "no_time")]
    pub timestamp: Timestamp,
    /// The topic's identity: a topic of the same name that is made later has no offsets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "write_topic_id", deserialize_with = "read_topic_id")]
    topic_id: Option<TopicId>,
    /// Later offsets whose transactions have not ended, oldest first. A plain commit supersedes them all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pending: Vec<PendingOffset>,
}

/// An offset that counts as committed if its transaction commits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingOffset {
    /// The transactional id whose record holds the decision.
    pub transactional_id: TransactionalId,
    /// The transaction.
    pub key: TransactionKey,
    /// The offset.
    pub offset: OffsetRecord,
}

/// Identifies one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransactionKey {
    /// The transaction's producer id.
    pub producer: ProducerId,
    /// The transaction's number.
    pub number: i32,
}

impl TransactionKey {
    /// What to do with this transaction's pending offsets, by a record that was read after them; `None` while
    /// it is ongoing.
    pub fn resolve(self, record: Option<&TransactionRecord>) -> Option<Outcome> {
        let own_record = record.filter(|record| record.number == self.number);
        match own_record.map(|record| (record.state, record.producer.id)) {
            Some((TransactionState::Ongoing, producer)) if producer == self.producer => None,
            Some((TransactionState::Prepare(marker), _)) if marker.producer.id == self.producer => {
                Some(marker.outcome)
            }
            // Offsets are stored only after their transaction was seen ongoing, so this record is past it. A
            // transaction completes only once the group has its marker, which has applied the offsets of a
            // commit. Whatever is still pending was no part of the transaction.
            _ => Some(Outcome::Abort),
        }
    }
}

const fn no_epoch() -> LeaderEpoch {
    LeaderEpoch::NONE
}

const fn no_time() -> Timestamp {
    Timestamp::NONE
}

fn write_topic_id<S: Serializer>(id: &Option<TopicId>, serializer: S) -> Result<S::Ok, S::Error> {
    id.map(|id| id.to_string()).serialize(serializer)
}

/// A text that is no id becomes `TopicId::NONE`, which no topic has.
fn read_topic_id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<TopicId>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    Ok(text.map(|text| TopicId::parse(&text).unwrap_or(TopicId::NONE)))
}

impl OffsetRecord {
    /// An offset of a topic's partition.
    #[inline]
    pub fn new(
        topic: TopicId,
        (offset, leader_epoch): (Offset, LeaderEpoch),
        metadata: String,
        timestamp: Timestamp,
    ) -> Self {
        let topic_id = (topic != TopicId::NONE).then_some(topic);
        Self { offset, leader_epoch, metadata, timestamp, topic_id, pending: Vec::new() }
    }

    /// Reads what the registry holds: our JSON, or plain decimal text as consumers of Kafka 0.8 wrote it.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?;
        if let Ok(offset) = text.trim().parse().map(Offset::new) {
            return Some(Self::new(
                TopicId::NONE,
                (offset, LeaderEpoch::NONE),
                String::new(),
                Timestamp::NONE,
            ));
        }
        serde_json::from_slice(bytes).ok()
    }

    /// The id of the topic that it was committed for; `None` if its writer recorded none.
    pub fn topic_id(&self) -> Option<TopicId> {
        self.topic_id.filter(|id| *id != TopicId::NONE)
    }

    /// Whether it is an offset of the topic that has this identity now.
    pub fn is_of(&self, topic: TopicId) -> bool {
        self.topic_id.is_none_or(|id| id == topic)
    }

    /// Whether the two are equal apart from their commit times.
    #[inline]
    pub fn says_the_same(&self, other: &Self) -> bool {
        self.offset == other.offset
            && self.leader_epoch == other.leader_epoch
            && self.metadata == other.metadata
            && self.topic_id == other.topic_id
            && self.pending == other.pending
    }

    /// Whether it has a committed offset, and is not only a holder of pending ones.
    pub fn is_committed(&self) -> bool {
        self.offset.raw() >= 0 || self.timestamp != Timestamp::NONE
    }

    /// The offsets of transactions that have not ended, oldest first.
    pub fn pending(&self) -> &[PendingOffset] {
        &self.pending
    }

    /// The offset that arrived last, pending or committed.
    #[inline]
    pub fn last_accepted(&self) -> Offset {
        self.pending.last().map_or(self.offset, |last| last.offset.offset)
    }

    /// Roughly the bytes that the pending offsets take.
    pub fn pending_bytes(&self) -> usize {
        /// Field names and numbers.
        const FIXED: usize = 200;
        self.pending
            .iter()
            .map(|one| FIXED + one.transactional_id.as_str().len() + one.offset.metadata.len())
            .sum()
    }

    /// A partition's record after a transactional commit.
    pub fn with_pending(current: Option<Self>, added: PendingOffset) -> Self {
        let topic_id = added.offset.topic_id;
        let current = current.filter(|current| current.topic_id.is_none() || current.topic_id == topic_id);
        let nothing =
            || Self::new(TopicId::NONE, (Offset::new(-1), LeaderEpoch::NONE), String::new(), Timestamp::NONE);
        let mut record = Self { topic_id, ..current.unwrap_or_else(nothing) };

        record.pending.retain(|one| one.key != added.key);
        record.pending.push(added);
        record
    }

    /// The record after a transaction has ended; `None` if nothing is left. A commit supersedes the offsets
    /// that arrived before its own.
    pub fn end_transaction(mut self, key: TransactionKey, outcome: Outcome) -> Option<Self> {
        if let Some(at) = self.pending.iter().position(|one| one.key == key) {
            let ended = self.pending.remove(at);
            if outcome == Outcome::Commit {
                return Some(Self { pending: self.pending.split_off(at), ..ended.offset });
            }
        }
        (self.is_committed() || !self.pending.is_empty()).then_some(self)
    }
}

impl Record for OffsetRecord {
    const WHAT: &'static str = "a committed offset";

    /// Writes serde's JSON in a third of serde's time, since every commit has a record for each partition.
    fn to_bytes(&self) -> Vec<u8> {
        /// The field names, the numbers and the topic's id.
        const USUAL_BYTES: usize = 128;
        const INFALLIBLE: &str = "a vector takes any text and number";

        let mut number = itoa::Buffer::new();
        let mut json = Vec::with_capacity(USUAL_BYTES + self.metadata.len());
        json.extend_from_slice(br#"{"offset":"#);
        json.extend_from_slice(number.format(self.offset.raw()).as_bytes());
        json.extend_from_slice(br#","leader_epoch":"#);
        json.extend_from_slice(number.format(self.leader_epoch.raw()).as_bytes());
        if !self.metadata.is_empty() {
            json.extend_from_slice(br#","metadata":"#);
            serde_json::to_writer(&mut json, &self.metadata).expect(INFALLIBLE);
        }

        json.extend_from_slice(br#","timestamp":"#);
        json.extend_from_slice(number.format(self.timestamp.raw()).as_bytes());
        if let Some(id) = self.topic_id {
            json.extend_from_slice(br#","topic_id":""#);
            json.extend_from_slice(&id.to_ascii());
            json.push(b'"');
        }
        if !self.pending.is_empty() {
            json.extend_from_slice(br#","pending":"#);
            serde_json::to_writer(&mut json, &self.pending).expect(INFALLIBLE);
        }

        json.push(b'}');
        json
    }
}

/// A consumer: the value of `/consumers/<group>/ids/<consumer>`, as Kafka 0.8 wrote it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerRecord {
    version: i32,
    /// Topics, and how many streams the consumer reads each with.
    pub subscription: BTreeMap<String, i32>,
    /// `static` for topics by name, `white_list` for a pattern.
    pub pattern: String,
    /// When the consumer registered, in milliseconds since 1970.
    pub timestamp: String,
}

impl ConsumerRecord {
    /// A consumer of these topics.
    pub fn new(subscription: BTreeMap<String, i32>, pattern: &str, now_ms: i64) -> Self {
        Self { version: 1, subscription, pattern: pattern.to_owned(), timestamp: now_ms.to_string() }
    }
}

impl Record for ConsumerRecord {
    const WHAT: &'static str = "a consumer";
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_offset_is_read_as_we_write_it_and_as_kafka_0_8_did() {
        let topic = TopicId::from_bytes([7; 16]);
        let ours = OffsetRecord::new(
            topic,
            (Offset::new(42), LeaderEpoch::new(3)),
            "note".to_owned(),
            Timestamp::new(1_700_000_000_000),
        );
        assert_eq!(OffsetRecord::read(&ours.to_bytes()), Some(ours.clone()));
        assert!(ours.is_of(topic) && !ours.is_of(TopicId::from_bytes([8; 16])));
        let old = OffsetRecord::read(b"17").expect("decimal text");
        assert_eq!((old.offset, old.leader_epoch), (Offset::new(17), LeaderEpoch::NONE));
        assert!(old.is_of(topic), "who didn't say which topic means the one of that name");
        assert_eq!(OffsetRecord::read(b"{"), None);
        assert_eq!(OffsetRecord::read(&[0xff]), None);
    }

    fn any_offset() -> impl Strategy<Value = OffsetRecord> {
        let topic = prop_oneof![Just(TopicId::NONE), any::<[u8; 16]>().prop_map(TopicId::from_bytes)];
        (topic, any::<(i64, i32, i64)>(), "(?s).{0,4}").prop_map(
            |(topic, (offset, epoch, time), metadata)| {
                OffsetRecord::new(
                    topic,
                    (Offset::new(offset), LeaderEpoch::new(epoch)),
                    metadata,
                    Timestamp::new(time),
                )
            },
        )
    }

    proptest! {
        #[test]
        fn an_offset_is_written_as_serde_would(mut record in any_offset(), pending in prop::option::of(any_offset())) {
            let key = TransactionKey { producer: ProducerId::new(7), number: 1 };
            record.pending.extend(pending.map(|offset| PendingOffset { transactional_id: "t".into(), key, offset }));
            prop_assert_eq!(record.to_bytes(), serde_json::to_vec(&record).expect("JSON"));
        }
    }

    #[test]
    fn a_mark_is_read_out_of_a_longer_record() {
        let mark =
            GroupMark::from_bytes(br#"{"version":1,"run_by":"broker","generation":7}"#).expect("a mark");
        assert_eq!(mark.run_by, RunBy::Broker);
        assert_eq!(GroupMark::new(RunBy::Members).to_bytes(), br#"{"version":1,"run_by":"members"}"#);
    }
}
