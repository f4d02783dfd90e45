//! A fetch session with one broker (KIP-227): after the first request, only partitions that have changed are
//! named, so idle ones cost nothing. Pure.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{LeaderEpoch, TopicId, TopicName, TopicPartition};
use loggos_protocol::kafka::messages::FetchRequest;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use loggos_protocol::kafka::messages::fetch_response::FetchableTopicResponse;

use super::progress::Position;
use crate::fetch_size::FetchSize;
use crate::simple::EPOCH_VERSION;
use crate::wire::wire_name;

/// The first version of Fetch that names topics by id.
pub const TOPIC_ID_VERSION: i16 = 13;

/// What the broker knows of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub from: Position,
    pub leader_epoch: LeaderEpoch,
    /// The epoch that the broker is to check `from` with, or `NONE`.
    pub last_epoch: LeaderEpoch,
}

#[derive(Debug, Default)]
pub struct Session {
    pub(super) size: FetchSize,
    id: i32,
    /// 0 makes the next request a full one.
    epoch: i32,
    version: i16,
    entries: BTreeMap<TopicPartition, Entry>,
    /// The topics that were named since the last full request.
    topics: BTreeMap<TopicId, TopicName>,
    changed: BTreeSet<TopicPartition>,
    forgotten: BTreeMap<TopicPartition, TopicId>,
    /// A broker without a session serves the first partitions first, so the order rotates.
    rotation: usize,
}

impl Session {
    pub const fn entries(&self) -> &BTreeMap<TopicPartition, Entry> {
        &self.entries
    }

    /// Adds or updates a partition. If its topic id has changed, the session is replaced, because the broker
    /// would keep the entry of the old id.
    pub fn set(&mut self, partition: TopicPartition, entry: Entry) {
        let replaced = self.entries.insert(partition.clone(), entry).map(|old| old.from.topic);
        let forgotten = self.forgotten.remove(&partition);
        if replaced.or(forgotten).is_some_and(|topic| topic != entry.from.topic) {
            self.reset();
        }
        self.changed.insert(partition);
    }

    pub fn forget(&mut self, partition: TopicPartition) {
        if let Some(entry) = self.entries.remove(&partition) {
            self.changed.remove(&partition);
            self.forgotten.insert(partition, entry.from.topic);
        }
    }

    /// Makes the next request replace the session.
    pub const fn reset(&mut self) {
        self.epoch = 0;
    }

    /// Whether the next request can name topics by id. A session that began with names keeps to them.
    pub fn has_topic_ids(&self) -> bool {
        let has_id = |entry: &Entry| entry.from.topic != TopicId::NONE;
        match self.epoch {
            0 => self.entries.values().all(has_id),
            _ => self.version >= TOPIC_ID_VERSION && self.changed.iter().all(|id| has_id(&self.entries[id])),
        }
    }

    /// Completes a request. Unless [`accepted`](Self::accepted) follows, the next one is a full one.
    pub fn request(&mut self, mut request: FetchRequest, version: i16, max_bytes: i32) -> FetchRequest {
        if self.version != version {
            self.version = version;
            self.reset();
        }
        request.session_id = self.id;
        // This leaves epoch 0 behind. If the request fails, a full one makes up for the changes taken here.
        request.session_epoch = std::mem::take(&mut self.epoch);

        let mut named = Vec::from_iter(std::mem::take(&mut self.changed));
        if request.session_epoch == 0 {
            named = self.entries.keys().cloned().collect();
            self.rotation = (self.rotation + 1) % named.len().max(1);
            named.rotate_left(self.rotation);
            self.forgotten.clear();
            self.topics.clear();
        }

        let by_id = version >= TOPIC_ID_VERSION;
        let named: Vec<_> = named.iter().map(|id| (id, self.entries[id])).collect();
        for run in named.chunk_by(|a, b| (&a.0.topic, a.1.from.topic) == (&b.0.topic, b.1.from.topic)) {
            let name = &run[0].0.topic;
            let id = run[0].1.from.topic;
            self.topics.insert(id, name.clone());
            let partitions = run.iter().map(|(at, entry)| {
                FetchPartition::default()
                    .with_partition(at.partition.raw())
                    .with_current_leader_epoch(entry.leader_epoch.raw())
                    .with_fetch_offset(entry.from.offset.raw())
                    .with_last_fetched_epoch(if version >= EPOCH_VERSION {
                        entry.last_epoch.raw()
                    } else {
                        -1
                    })
                    .with_partition_max_bytes(max_bytes)
            });
            let topic = FetchTopic::default().with_partitions(partitions.collect());
            request.topics.push(if by_id {
                topic.with_topic_id(id.raw())
            } else {
                topic.with_topic(wire_name(name))
            });
        }

        let forgotten = Vec::from_iter(std::mem::take(&mut self.forgotten));
        for run in forgotten.chunk_by(|a, b| (&a.0.topic, a.1) == (&b.0.topic, b.1)) {
            let name = &run[0].0.topic;
            let id = run[0].1;
            let topic = ForgottenTopic::default()
                .with_partitions(run.iter().map(|(at, _)| at.partition.raw()).collect());
            let topic = if by_id { topic.with_topic_id(id.raw()) } else { topic.with_topic(wire_name(name)) };
            request.forgotten_topics_data.push(topic);
        }
        request
    }

    /// The broker has responded to `request` with this session id, which is 0 if it keeps no session.
    pub fn accepted(&mut self, request: &FetchRequest, id: i32) {
        self.id = id;
        self.epoch = if id == 0 { 0 } else { request.session_epoch.checked_add(1).unwrap_or(1) };
    }

    pub fn name_of(&self, topic: &FetchableTopicResponse) -> Option<TopicName> {
        match self.version >= TOPIC_ID_VERSION {
            true => self.topics.get(&TopicId::new(topic.topic_id)).cloned(),
            false => Some(topic.topic.as_str().into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{Offset, PartitionId};

    use super::*;

    #[test]
    fn only_changes_are_sent_until_a_response_is_lost() {
        let partition = |index| TopicPartition::new("t", PartitionId::new(index));
        let from = Position::at(TopicId::from_bytes([1; 16]), Offset::ZERO);
        let entry = Entry { from, leader_epoch: from.epoch, last_epoch: from.epoch };
        let exchange = |session: &mut Session, id: Option<i32>| {
            let request = session.request(FetchRequest::default(), TOPIC_ID_VERSION, 1);
            id.into_iter().for_each(|id| session.accepted(&request, id));
            let named: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
            (request.session_epoch, named, request.forgotten_topics_data.len())
        };
        let mut session = Session::default();
        (0..100).for_each(|index| session.set(partition(index), entry));
        assert_eq!(exchange(&mut session, Some(7)), (0, 100, 0));
        session.set(partition(3), entry);
        session.forget(partition(4));
        assert_eq!(exchange(&mut session, Some(7)), (1, 1, 1));
        assert_eq!(exchange(&mut session, None), (2, 0, 0));
        assert_eq!(exchange(&mut session, Some(0)), (0, 99, 0));
        assert_eq!(exchange(&mut session, Some(0)), (0, 99, 0), "the broker keeps no session");
    }
}
