//! Encodes a fetch response around file slices, which stay on disk until the socket's owner sends them. The
//! bytes equal those of the message structs' encoder, which needs the records in memory.

use bytes::{BufMut, Bytes, BytesMut};

use super::codec::{RequestHeader, begin_response};
use super::error_code::ErrorCode;
use super::messages::fetch_response::NodeEndpoint;
use super::messages::{ShareFetchResponse, share_fetch_response};
use crate::coding::put_varint;
use crate::frame::PREFIX_LEN;
use crate::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, ProducerId, TopicId, TopicName};

/// The first version that names topics by their ids.
const TOPIC_IDS: i16 = 13;
/// The first version with the endpoints of new leaders.
const ENDPOINTS: i16 = 16;

/// Records of a known length.
pub trait Records {
    /// The length of the records in bytes.
    fn len(&self) -> usize;
    /// Whether there are no records.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Records for Bytes {
    fn len(&self) -> usize {
        Self::len(self)
    }
}

/// A fetch response.
#[derive(Debug)]
pub struct FetchAnswer<R> {
    /// The error of the request as a whole.
    pub error: ErrorCode,
    /// The fetch session, or 0.
    pub session_id: i32,
    /// The response's topics.
    pub topics: Vec<FetchedTopic<R>>,
    /// The endpoints of the leaders that its partitions name (KIP-951); sent from version 16 on.
    pub endpoints: Vec<NodeEndpoint>,
}

/// A topic of the response.
#[derive(Debug)]
pub struct FetchedTopic<R> {
    /// The topic's name.
    pub name: TopicName,
    /// The topic's identity.
    pub id: TopicId,
    /// The topic's partitions.
    pub partitions: Vec<FetchedPartition<R>>,
}

/// A partition of the response.
#[derive(Debug)]
pub struct FetchedPartition<R> {
    /// The partition's number within its topic.
    pub partition: PartitionId,
    /// The partition's error.
    pub error: ErrorCode,
    /// Consumers see nothing at or after it.
    pub high_watermark: Offset,
    /// The first offset that can be read.
    pub log_start: Offset,
    /// Where the follower's log diverges (KIP-595).
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// The current leader, if it is another broker (KIP-951).
    pub leader: Option<(BrokerId, LeaderEpoch)>,
    /// The replica nearest to the consumer, that it should read from instead (KIP-392); from version 11 on.
    pub preferred: Option<BrokerId>,
    /// The records, if there are any.
    pub records: Option<R>,
}

/// The transaction state of a partition in the response.
#[derive(Clone, Debug)]
pub struct Transactions {
    /// Every transaction before it has ended.
    pub last_stable_offset: Offset,
    /// For `read_committed`: the producer and first offset of each aborted transaction among the records.
    pub aborted: Option<Vec<(ProducerId, Offset)>>,
}

/// One part of the encoded response.
#[derive(Debug)]
pub enum Part<R> {
    /// Encoded bytes in memory.
    Bytes(Bytes),
    /// Records, which the socket's owner sends from where they lie.
    Records(R),
}

/// A builder that also counts the bytes outside its buffer.
pub(super) struct Parts<R> {
    done: Vec<Part<R>>,
    pub buffer: BytesMut,
    len: usize,
    flexible: bool,
}

impl<R: Records> Parts<R> {
    #[inline(always)]
    pub fn new(header: &RequestHeader) -> Self {
        Self {
            done: Vec::new(),
            buffer: begin_response(header),
            len: 0,
            flexible: header.api.is_flexible(header.version),
        }
    }

    fn records(&mut self, records: R) {
        self.len += self.buffer.len() + records.len();
        self.done.push(Part::Bytes(self.buffer.split().freeze()));
        self.done.push(Part::Records(records));
    }

    fn uvarint(&mut self, value: u32) {
        put_varint(value.into(), |byte| self.buffer.extend_from_slice(&[byte]));
    }

    #[inline(always)]
    pub fn count(&mut self, count: usize) {
        let count = u32::try_from(count).expect("fewer than 4 billion partitions");
        if self.flexible {
            self.uvarint(count + 1)
        } else {
            self.buffer.extend_from_slice(&count.to_be_bytes())
        }
    }

    /// Truncates what an older version's length can't express.
    #[inline(always)]
    pub fn text(&mut self, mut text: &str) {
        if self.flexible {
            self.count(text.len());
        } else {
            text = &text[..text.floor_char_boundary(i16::MAX as usize)];
            self.buffer.put_u16(text.len() as u16);
        }
        self.buffer.put_slice(text.as_bytes());
    }

    pub fn nullable_text(&mut self, text: Option<&str>) {
        match text {
            Some(text) => self.text(text),
            None if self.flexible => self.buffer.put_u8(0),
            None => self.buffer.put_i16(-1),
        }
    }

    fn endpoint(&mut self, id: i32, host: &str, port: i32, rack: Option<&str>) {
        self.buffer.put_i32(id);
        self.text(host);
        self.buffer.put_i32(port);
        self.nullable_text(rack);
        self.no_tags();
    }

    fn finish(mut self) -> Vec<Part<R>> {
        let total = self.len + self.buffer.len() - PREFIX_LEN;
        let prefix = u32::try_from(total).ok().filter(|total| *total < 1 << 31).expect("a fetch is bounded");
        self.done.push(Part::Bytes(self.buffer.freeze()));
        set_prefix(&mut self.done, prefix);
        self.done
    }

    pub fn no_tags(&mut self) {
        if self.flexible {
            self.buffer.put_u8(0);
        }
    }
}

/// The response's parts, the length prefix first.
///
/// # Panics
/// If the response is 2 GiB or longer; a fetch is bounded far below that.
pub fn encode_fetch<R: Records>(header: &RequestHeader, response: FetchAnswer<R>) -> Vec<Part<R>> {
    encode_fetch_with_transactions(header, response, Vec::new())
}

/// As [`encode_fetch`], with the partitions' `transactions` in order. Those beyond the list have none.
pub fn encode_fetch_with_transactions<R: Records>(
    header: &RequestHeader,
    response: FetchAnswer<R>,
    transactions: Vec<Transactions>,
) -> Vec<Part<R>> {
    let mut transactions = transactions.into_iter();
    let mut encoder = FetchEncoder::new(header, response.error, response.session_id, response.topics.len());
    for topic in response.topics {
        let partitions = topic.partitions.into_iter().map(|partition| {
            let none = Transactions { last_stable_offset: partition.high_watermark, aborted: None };
            (partition, transactions.next().unwrap_or(none))
        });
        encoder.topic(&topic.name, topic.id, partitions);
    }
    encoder.finish(&response.endpoints)
}

/// Encodes a fetch response topic by topic, without a [`FetchAnswer`] in memory.
pub struct FetchEncoder<R> {
    out: Parts<R>,
    version: i16,
}

impl<R: Records> FetchEncoder<R> {
    /// Begins a response, to which the caller must add exactly so many `topics`.
    pub fn new(header: &RequestHeader, error: ErrorCode, session_id: i32, topics: usize) -> Self {
        let mut out = Parts::new(header);
        // The throttle time.
        out.buffer.put_i32(0);
        if header.version >= 7 {
            out.buffer.put_i16(error.raw());
            out.buffer.put_i32(session_id);
        }

        out.count(topics);
        Self { out, version: header.version }
    }

    /// Adds a topic with its partitions.
    pub fn topic(
        &mut self,
        name: &TopicName,
        id: TopicId,
        partitions: impl ExactSizeIterator<Item = (FetchedPartition<R>, Transactions)>,
    ) {
        if self.version >= TOPIC_IDS {
            self.out.buffer.put_slice(&id.to_bytes());
        } else {
            self.out.text(name.as_str());
        }

        self.out.count(partitions.len());
        for (partition, transactions) in partitions {
            put_partition(&mut self.out, self.version, partition, transactions);
        }
        self.out.no_tags();
    }

    /// The response's parts, as [`encode_fetch`] returns them.
    pub fn finish(mut self, endpoints: &[NodeEndpoint]) -> Vec<Part<R>> {
        if self.version >= ENDPOINTS && !endpoints.is_empty() {
            put_endpoints(&mut self.out, endpoints);
        } else {
            self.out.no_tags();
        }
        self.out.finish()
    }
}

/// A ShareFetch response's parts. `records` has those of each partition in order, in place of its own field.
///
/// # Panics
/// As [`encode_fetch`].
pub fn encode_share_fetch<R: Records>(
    header: &RequestHeader,
    response: &ShareFetchResponse,
    records: Vec<Vec<Part<R>>>,
) -> Vec<Part<R>> {
    let mut records = records.into_iter();
    let mut out = Parts::new(header);
    out.buffer.put_i32(response.throttle_time_ms);
    out.buffer.put_i16(response.error_code);
    out.nullable_text(response.error_message.as_deref());
    out.buffer.put_i32(response.acquisition_lock_timeout_ms);

    out.count(response.responses.len());
    for topic in &response.responses {
        out.buffer.put_slice(topic.topic_id.as_bytes());
        out.count(topic.partitions.len());
        for partition in &topic.partitions {
            put_share_partition(&mut out, partition, records.next().unwrap_or_default());
        }
        out.no_tags();
    }

    out.count(response.node_endpoints.len());
    for endpoint in &response.node_endpoints {
        out.endpoint(endpoint.node_id.0, &endpoint.host, endpoint.port, endpoint.rack.as_deref());
    }
    out.no_tags();
    out.finish()
}

fn put_share_partition<R: Records>(
    out: &mut Parts<R>,
    partition: &share_fetch_response::PartitionData,
    records: Vec<Part<R>>,
) {
    out.buffer.put_i32(partition.partition_index);
    out.buffer.put_i16(partition.error_code);
    out.nullable_text(partition.error_message.as_deref());
    out.buffer.put_i16(partition.acknowledge_error_code);
    out.nullable_text(partition.acknowledge_error_message.as_deref());
    out.buffer.put_i32(partition.current_leader.leader_id);
    out.buffer.put_i32(partition.current_leader.leader_epoch);
    out.no_tags();

    let len = |part: &Part<R>| match part {
        Part::Bytes(bytes) => bytes.len(),
        Part::Records(records) => records.len(),
    };
    out.count(records.iter().map(len).sum());
    for part in records {
        match part {
            Part::Bytes(bytes) => out.buffer.put_slice(&bytes),
            Part::Records(records) => out.records(records),
        }
    }

    out.count(partition.acquired_records.len());
    for acquired in &partition.acquired_records {
        out.buffer.put_i64(acquired.first_offset);
        out.buffer.put_i64(acquired.last_offset);
        out.buffer.put_i16(acquired.delivery_count);
        out.no_tags();
    }
    out.no_tags();
}

fn set_prefix<R>(parts: &mut [Part<R>], prefix: u32) {
    if let Some(Part::Bytes(first)) = parts.first_mut() {
        let mut bytes = BytesMut::from(std::mem::take(first));
        bytes[..PREFIX_LEN].copy_from_slice(&prefix.to_be_bytes());
        *first = bytes.freeze();
    }
}

fn put_partition<R: Records>(
    out: &mut Parts<R>,
    version: i16,
    partition: FetchedPartition<R>,
    transactions: Transactions,
) {
    out.buffer.put_i32(partition.partition.raw());
    out.buffer.put_i16(partition.error.raw());
    out.buffer.put_i64(partition.high_watermark.raw());
    out.buffer.put_i64(transactions.last_stable_offset.raw());
    if version >= 5 {
        out.buffer.put_i64(partition.log_start.raw());
    }

    match &transactions.aborted {
        Some(aborted) => out.count(aborted.len()),
        None if out.flexible => out.buffer.put_u8(0),
        None => out.buffer.put_i32(-1),
    }
    for (producer, first_offset) in transactions.aborted.iter().flatten() {
        out.buffer.put_i64(producer.raw());
        out.buffer.put_i64(first_offset.raw());
        out.no_tags();
    }

    if version >= 11 {
        out.buffer.put_i32(partition.preferred.unwrap_or(BrokerId::NONE).raw());
    }

    let len = partition.records.as_ref().map_or(0, Records::len);
    if out.flexible {
        out.uvarint(u32::try_from(len).expect("a fetch is bounded") + 1);
    } else {
        out.buffer.put_i32(i32::try_from(len).expect("a fetch is bounded"));
    }
    if let Some(records) = partition.records.filter(|records| !records.is_empty()) {
        out.records(records);
    }

    if !out.flexible {
        return;
    }

    let tags = u8::from(partition.diverging.is_some()) + u8::from(partition.leader.is_some());
    out.buffer.put_u8(tags);
    if let Some((epoch, end)) = partition.diverging {
        // Tag 0, and the length of its value.
        out.buffer.put_slice(&[0, 13]);
        out.buffer.put_i32(epoch.raw());
        out.buffer.put_i64(end.raw());
        out.buffer.put_u8(0);
    }
    if let Some((leader, epoch)) = partition.leader {
        // Tag 1, and the length of its value.
        out.buffer.put_slice(&[1, 9]);
        out.buffer.put_i32(leader.raw());
        out.buffer.put_i32(epoch.raw());
        out.buffer.put_u8(0);
    }
}

/// The response's only top-level tagged field, prefixed by its length.
pub(super) fn put_endpoints<R: Records>(out: &mut Parts<R>, endpoints: &[NodeEndpoint]) {
    let before = out.buffer.split();
    out.count(endpoints.len());
    for endpoint in endpoints {
        out.endpoint(endpoint.node_id.0, &endpoint.host, endpoint.port, endpoint.rack.as_deref());
    }
    let field = std::mem::replace(&mut out.buffer, before);

    // One tagged field, with tag 0.
    out.buffer.put_slice(&[1, 0]);
    out.uvarint(u32::try_from(field.len()).expect("fewer than 4 billion bytes of brokers"));
    out.buffer.put_slice(&field);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka::messages::fetch_response::{
        EpochEndOffset, FetchableTopicResponse, LeaderIdAndEpoch, PartitionData,
    };
    use crate::kafka::messages::{self, FetchResponse};
    use crate::kafka::{ApiKey, StrBytes, api, encode_response};

    fn response(version: i16) -> (FetchAnswer<Bytes>, FetchResponse) {
        let topic = TopicId::from_bytes([9; 16]);
        let partition = |number: i32, records: &'static [u8]| FetchedPartition {
            partition: PartitionId::new(number),
            error: if number == 2 { ErrorCode::NOT_LEADER_OR_FOLLOWER } else { ErrorCode::NONE },
            high_watermark: Offset::new(77),
            log_start: Offset::new(5),
            diverging: (version >= 12 && number == 1).then_some((LeaderEpoch::new(3), Offset::new(70))),
            leader: (version >= 12 && number == 2).then_some((BrokerId::new(4), LeaderEpoch::new(8))),
            preferred: (version >= 11 && number == 1).then_some(BrokerId::new(6)),
            records: (!records.is_empty()).then(|| Bytes::from_static(records)),
        };
        let partitions = vec![partition(0, b"some records"), partition(1, b""), partition(2, &[7; 300])];
        let theirs = partitions.iter().map(|ours: &FetchedPartition<Bytes>| {
            let mut data = PartitionData::default()
                .with_partition_index(ours.partition.raw())
                .with_error_code(ours.error.raw())
                .with_high_watermark(77)
                .with_last_stable_offset(77)
                .with_log_start_offset(if version >= 5 { 5 } else { -1 })
                .with_aborted_transactions(None)
                .with_records(Some(ours.records.clone().unwrap_or_default()));
            if let Some((epoch, end)) = ours.diverging {
                data.diverging_epoch =
                    EpochEndOffset::default().with_epoch(epoch.raw()).with_end_offset(end.raw());
            }
            if let Some(preferred) = ours.preferred {
                data.preferred_read_replica = preferred.raw().into();
            }
            if let Some((leader, epoch)) = ours.leader {
                data.current_leader = LeaderIdAndEpoch::default()
                    .with_leader_id(leader.raw().into())
                    .with_leader_epoch(epoch.raw());
            }
            data
        });
        let mut response = FetchResponse::default();
        let mut entry = FetchableTopicResponse::default().with_partitions(theirs.collect());
        if version >= TOPIC_IDS {
            entry.topic_id = topic.raw();
        } else {
            entry.topic = messages::TopicName(StrBytes::from_static_str("orders"));
        }
        response.responses = vec![entry];
        let endpoint = |id: i32, rack| {
            let host = StrBytes::from_static_str("broker.example");
            let port = 9092;
            NodeEndpoint::default().with_node_id(id.into()).with_host(host).with_port(port).with_rack(rack)
        };
        let endpoints = vec![endpoint(4, None), endpoint(5, Some(StrBytes::from_string("r".repeat(200))))];
        if version >= ENDPOINTS {
            response.node_endpoints.clone_from(&endpoints);
        }
        let mut ours = FetchAnswer { error: ErrorCode::NONE, session_id: 0, topics: Vec::new(), endpoints };
        if version >= 7 {
            response.error_code = 71;
            response.session_id = 9;
            ours.error = ErrorCode::new(71);
            ours.session_id = 9;
        }
        ours.topics = vec![FetchedTopic { name: TopicName::new("orders"), id: topic, partitions }];
        (ours, response)
    }

    #[test]
    fn every_version_is_byte_equal_to_the_message_structs_encoder() {
        let api = api::find(ApiKey::Fetch as i16).expect("known");
        for version in api.versions.min..=api.versions.max {
            let header = RequestHeader { api, version, correlation_id: 42, client_id: None };
            let (ours, theirs) = response(version);
            let expected = encode_response(&header, &theirs).expect("can be said");
            let mut found = Vec::new();
            for part in encode_fetch(&header, ours) {
                match part {
                    Part::Bytes(bytes) | Part::Records(bytes) => found.extend_from_slice(&bytes),
                }
            }
            assert_eq!(found, expected.to_vec(), "version {version}");
        }
    }

    #[test]
    fn a_share_fetch_is_byte_equal_to_the_message_structs_encoder() {
        use share_fetch_response::{
            AcquiredRecords, NodeEndpoint, PartitionData, ShareFetchableTopicResponse,
        };
        let partitions = vec![
            PartitionData::default().with_error_code(6).with_acknowledge_error_message(Some("late".into())),
            PartitionData::default()
                .with_records(Some(Bytes::from_static(b"onetwo")))
                .with_acquired_records(vec![AcquiredRecords::default().with_last_offset(7)]),
        ];
        let response = ShareFetchResponse::default()
            .with_acquisition_lock_timeout_ms(30_000)
            .with_responses(vec![ShareFetchableTopicResponse::default().with_partitions(partitions)])
            .with_node_endpoints(vec![NodeEndpoint::default().with_host("broker.example".into())]);
        let api = api::find(ApiKey::ShareFetch as i16).expect("known");
        let header = RequestHeader { api, version: 2, correlation_id: 42, client_id: None };
        let records =
            vec![Part::Records(Bytes::from_static(b"one")), Part::Bytes(Bytes::from_static(b"two"))];
        let parts = encode_share_fetch(&header, &response, vec![Vec::new(), records]);
        let found = parts.into_iter().flat_map(|(Part::Bytes(bytes) | Part::Records(bytes))| bytes);
        assert_eq!(found.collect::<Vec<_>>(), encode_response(&header, &response).expect("valid").to_vec());
    }
}
