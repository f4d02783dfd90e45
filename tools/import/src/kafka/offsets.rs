//! Replays a partition of `__consumer_offsets`. Pure.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::batch::{Batch, Marker, records};
use loggos_protocol::ids::{
    GroupId, LeaderEpoch, Offset, PartitionId, ProducerId, Timestamp, TopicId, TopicName,
};
use serde::{Deserialize, Serialize};

use super::reader::{DecodeError, Decoded, Reader};

const GROUP_METADATA: i16 = 2;
const CONSUMER_GROUP_METADATA: i16 = 3;
const SHARE_GROUP_METADATA: i16 = 11;
/// The partitions for which a share group has a start.
const SHARE_GROUP_PARTITIONS: i16 = 15;
const STREAMS_GROUP_METADATA: i16 = 17;
/// The types up to it that are not named here describe members, which join again.
const TYPE_MAX: i16 = 23;

/// The [`Group::other_protocol`] of a share group.
pub const SHARE: &str = "share";

pub type Groups = BTreeMap<GroupId, Group>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub protocol_type: String,
    pub generation: i32,
    /// `share` or `streams`, of whose state only the committed offsets are imported.
    pub other_protocol: Option<String>,
    pub offsets: BTreeMap<TopicName, BTreeMap<PartitionId, Commits>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commits {
    pub committed: Option<Commit>,
    /// Later commits whose transactions have no marker yet, oldest first.
    pub pending: Vec<(ProducerId, Commit)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub metadata: String,
    pub timestamp: Timestamp,
    /// Kafka stores it since 4.1.
    pub topic_id: Option<String>,
}

type Key = (GroupId, TopicName, PartitionId);

#[derive(Default)]
pub struct Replay {
    groups: Groups,
    offsets: BTreeMap<Key, Commits>,
    /// Where each producer has pending commits.
    open: BTreeMap<ProducerId, BTreeSet<Key>>,
}

impl Replay {
    pub fn batch(&mut self, batch: &Batch) -> Decoded<()> {
        if batch.header.is_control() {
            if let Some(marker) = Marker::of(batch) {
                self.end_transaction(marker);
            }
            return Ok(());
        }

        let producer = batch.header.is_transactional().then_some(batch.header.producer_id);
        for record in records(batch)? {
            let record = record?;
            let mut key = Reader::classic(record.key.as_deref().ok_or(DecodeError::Malformed)?);
            let kind = key.i16()?;
            let value = record.value.as_deref();
            if !(0..=TYPE_MAX).contains(&kind) {
                return Err(DecodeError::Unknown("group record type", kind.into()));
            }

            let group = GroupId::new(key.string()?);
            if kind < GROUP_METADATA {
                let key = (group, TopicName::new(key.string()?), PartitionId::new(key.i32()?));
                self.commit(key, producer, value.map(commit).transpose()?);
            } else {
                self.group(group, kind, value)?;
            }
        }
        Ok(())
    }

    pub fn finish(mut self) -> Groups {
        for ((group, topic, partition), commits) in self.offsets {
            if commits != Commits::default() {
                self.groups
                    .entry(group)
                    .or_default()
                    .offsets
                    .entry(topic)
                    .or_default()
                    .insert(partition, commits);
            }
        }
        self.groups
    }

    fn commit(&mut self, key: Key, producer: Option<ProducerId>, commit: Option<Commit>) {
        match (commit, producer) {
            (None, _) => {
                self.offsets.remove(&key);
            }
            (committed, None) => {
                self.offsets.insert(key, Commits { committed, pending: Vec::new() });
            }
            (Some(commit), Some(producer)) => {
                self.open.entry(producer).or_default().insert(key.clone());
                let pending = &mut self.offsets.entry(key).or_default().pending;
                pending.retain(|(other, _)| *other != producer);
                pending.push((producer, commit));
            }
        }
    }

    /// As in Kafka, the commit that is later in the log wins, whichever transaction ends first.
    fn end_transaction(&mut self, marker: Marker) {
        for key in self.open.remove(&marker.producer_id).unwrap_or_default() {
            let Some(commits) = self.offsets.get_mut(&key) else { continue };
            if let Some(at) = commits.pending.iter().position(|(producer, _)| *producer == marker.producer_id)
            {
                let (_, commit) = commits.pending.remove(at);
                if marker.committed {
                    *commits = Commits { committed: Some(commit), pending: commits.pending.split_off(at) };
                }
            }
        }
    }

    /// A group that changes its protocol gets a tombstone too, so offsets end only by their own.
    fn group(&mut self, id: GroupId, kind: i16, value: Option<&[u8]>) -> Decoded<()> {
        let other = |protocol: &str| Group { other_protocol: Some(protocol.to_owned()), ..Group::default() };
        let group = match (kind, value) {
            (GROUP_METADATA, Some(value)) => {
                let (_, mut reader) = Reader::versioned(value, "GroupMetadataValue", 4, 4)?;
                Group { protocol_type: reader.string()?, generation: reader.i32()?, ..Group::default() }
            }
            (CONSUMER_GROUP_METADATA, Some(value)) => {
                let (_, mut reader) = Reader::versioned(value, "ConsumerGroupMetadataValue", 0, 0)?;
                Group { protocol_type: "consumer".to_owned(), generation: reader.i32()?, ..Group::default() }
            }
            (SHARE_GROUP_METADATA | SHARE_GROUP_PARTITIONS, Some(_)) => other(SHARE),
            (STREAMS_GROUP_METADATA, Some(_)) => other("streams"),
            (
                GROUP_METADATA | CONSUMER_GROUP_METADATA | SHARE_GROUP_METADATA | STREAMS_GROUP_METADATA,
                None,
            ) => {
                self.groups.remove(&id);
                return Ok(());
            }
            _ => return Ok(()),
        };
        self.groups.insert(id, group);
        Ok(())
    }
}

fn commit(value: &[u8]) -> Decoded<Commit> {
    let (version, mut reader) = Reader::versioned(value, "OffsetCommitValue", 4, 4)?;
    let mut commit = Commit {
        offset: Offset::new(reader.i64()?),
        leader_epoch: if version >= 3 { LeaderEpoch::new(reader.i32()?) } else { LeaderEpoch::NONE },
        metadata: reader.nullable_string()?.unwrap_or_default(),
        timestamp: Timestamp::new(reader.i64()?),
        topic_id: None,
    };

    for (_, mut field) in reader.tags()?.into_iter().filter(|(tag, _)| *tag == 0) {
        commit.topic_id = Some(field.topic_id()?).filter(|id| *id != TopicId::NONE).map(|id| id.to_string());
    }
    Ok(commit)
}
