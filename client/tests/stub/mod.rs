//! An in-process broker: one topic, in-memory logs, idempotent producers, one `group`, and injected faults.
//!
//! It uses the protocol crate's encoders, so that both sides of a test agree only on the wire.

pub mod group;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use loggos_protocol::batch::Batch;
use loggos_protocol::frame::FrameDecoder;
use loggos_protocol::ids::{LeaderEpoch, Offset};
use loggos_protocol::kafka::messages::api_versions_response::ApiVersion;
use loggos_protocol::kafka::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use loggos_protocol::kafka::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;
use loggos_protocol::kafka::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use loggos_protocol::kafka::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use loggos_protocol::kafka::messages::{
    self, ApiVersionsResponse, FetchRequest, FetchResponse, InitProducerIdResponse, ListOffsetsRequest,
    ListOffsetsResponse, MetadataRequest, MetadataResponse, ProduceRequest, ProduceResponse,
};
use loggos_protocol::kafka::{ApiKey, ErrorCode, Request, StrBytes, api, decode_request, encode_response};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use group::Group;

/// The only topic.
pub const TOPIC: &str = "t";

/// The delay of each Fetch, because a consumer at the end fetches again at once.
const FETCH_PAUSE: Duration = Duration::from_millis(1);

/// The topic id.
pub fn topic_id() -> uuid::Uuid {
    uuid::Uuid::from_u128(7)
}

/// Faults to inject, each as often as its counter says.
#[derive(Default)]
pub struct Faults {
    /// Closes the connection before a Produce is applied.
    pub disconnect_before_produce: AtomicUsize,
    /// Closes the connection after a Produce is applied.
    pub disconnect_after_produce: AtomicUsize,
    /// Fails a Produce with NOT_LEADER_OR_FOLLOWER.
    pub not_leader: AtomicUsize,
    /// Reports the topic as unknown.
    pub unknown_topic: AtomicUsize,
    /// Reports the topic with another id and only its first partition, while this is set.
    pub other_topic_id: AtomicBool,
    /// Closes the connection after a heartbeat is applied.
    pub disconnect_after_heartbeat: AtomicUsize,
    /// Fails a partition of a Fetch with UNKNOWN_SERVER_ERROR.
    pub unreadable: AtomicUsize,
    /// Delays every response.
    pub late_ms: AtomicU64,
    /// Rejects larger batches with MESSAGE_TOO_LARGE, unless this is 0.
    pub batch_limit: AtomicUsize,
    /// Discards the response to a Fetch that asks for more bytes, as Kafka's quota does, unless this is 0.
    pub fetch_quota: AtomicUsize,
}

fn fires(fault: &AtomicUsize) -> bool {
    fault.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok()
}

#[derive(Default)]
struct Log {
    batches: Vec<Batch>,
    start: i64,
    end: i64,
    next_sequence: Option<i32>,
    recent: Vec<(i32, i64)>,
}

/// The broker.
pub struct Stub {
    pub address: String,
    port: i32,
    pub faults: Faults,
    logs: Mutex<BTreeMap<i32, Log>>,
    /// Partitions that broker 2 leads, and its port.
    pub elsewhere: Mutex<(BTreeSet<i32>, i32)>,
    pub group: Mutex<Group>,
    pub requests: Mutex<BTreeMap<i16, usize>>,
    /// The client ids of all requests.
    pub client_ids: Mutex<BTreeSet<String>>,
}

impl Stub {
    /// Listens on a free port, with `partitions` of [`TOPIC`].
    pub async fn start(partitions: i32) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let stub = Arc::new(Self {
            address: address.to_string(),
            port: i32::from(address.port()),
            faults: Faults::default(),
            logs: Mutex::new((0..partitions).map(|number| (number, Log::default())).collect()),
            elsewhere: Mutex::default(),
            group: Mutex::default(),
            requests: Mutex::default(),
            client_ids: Mutex::default(),
        });
        let accepting = Arc::clone(&stub);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&accepting).serve(socket));
            }
        });
        stub
    }

    /// Adds a partition.
    pub fn grow(&self) {
        let mut logs = self.logs.lock();
        let next = i32::try_from(logs.len()).expect("few partitions");
        logs.insert(next, Log::default());
    }

    /// How many records a partition has.
    pub fn end(&self, partition: i32) -> i64 {
        self.logs.lock()[&partition].end
    }

    /// Deletes records before `offset`.
    pub fn truncate_front(&self, partition: i32, offset: i64) {
        let mut logs = self.logs.lock();
        let log = logs.get_mut(&partition).expect("a partition");
        log.start = offset;
        log.batches.retain(|batch| batch.header.next_offset().raw() > offset);
    }

    async fn serve(self: Arc<Self>, mut socket: TcpStream) {
        let (decoder, mut buffer) = (FrameDecoder::default(), BytesMut::new());
        loop {
            while let Some(frame) = decoder.decode(&mut buffer).expect("frames") {
                let request = decode_request(frame).expect("a request");
                *self.requests.lock().entry(request.header.key() as i16).or_default() += 1;
                if let Some(client_id) = &request.header.client_id {
                    self.client_ids.lock().insert(client_id.as_str().to_owned());
                }
                if request.header.key() == ApiKey::Fetch {
                    tokio::time::sleep(FETCH_PAUSE).await;
                }
                tokio::time::sleep(Duration::from_millis(self.faults.late_ms.load(Ordering::SeqCst))).await;
                let Some(response) = self.respond(&request) else { return };
                if !response.is_empty() && socket.write_all(&response).await.is_err() {
                    return;
                }
            }
            if !matches!(socket.read_buf(&mut buffer).await, Ok(1..)) {
                return;
            }
        }
    }

    /// `None` closes the connection.
    fn respond(&self, request: &Request) -> Option<Bytes> {
        let header = &request.header;
        let encoded = match header.key() {
            ApiKey::ApiVersions => encode_response(header, &api_versions()),
            ApiKey::Metadata => encode_response(header, &self.metadata(&request.decode().expect("a body"))),
            ApiKey::InitProducerId => {
                let response = InitProducerIdResponse::default().with_producer_id(messages::ProducerId(7));
                encode_response(header, &response.with_producer_epoch(0))
            }
            ApiKey::Produce => {
                if fires(&self.faults.disconnect_before_produce) {
                    return None;
                }
                let request: ProduceRequest = request.decode().expect("a body");
                let response = self.produce(&request);
                if fires(&self.faults.disconnect_after_produce) {
                    return None;
                }
                if request.acks == 0 {
                    return Some(Bytes::new());
                }
                encode_response(header, &response)
            }
            ApiKey::Fetch => encode_response(header, &self.fetch(&request.decode().expect("a body"))),
            ApiKey::ListOffsets => encode_response(header, &self.offsets(&request.decode().expect("a body"))),
            ApiKey::FindCoordinator => {
                encode_response(header, &group::coordinator(&request.decode().expect("a body"), self.port))
            }
            ApiKey::ConsumerGroupHeartbeat => {
                let response = self.group.lock().heartbeat(&request.decode().expect("a body"));
                if fires(&self.faults.disconnect_after_heartbeat) {
                    return None;
                }
                encode_response(header, &response)
            }
            ApiKey::OffsetCommit => {
                encode_response(header, &self.group.lock().commit(&request.decode().expect("a body")))
            }
            ApiKey::OffsetFetch => {
                encode_response(header, &self.group.lock().fetch(&request.decode().expect("a body")))
            }
            ApiKey::ConsumerGroupDescribe => {
                encode_response(header, &group::described(&request.decode().expect("a body")))
            }
            ApiKey::DescribeGroups => {
                encode_response(header, &group::described_as_classic(&request.decode().expect("a body")))
            }
            other => panic!("unexpected request {other:?}"),
        };
        Some(encoded.expect("an encodable response"))
    }

    fn metadata(&self, request: &MetadataRequest) -> MetadataResponse {
        let (elsewhere, other_port) = self.elsewhere.lock().clone();
        let partition = |&number: &i32| {
            MetadataResponsePartition::default()
                .with_partition_index(number)
                .with_leader_id(messages::BrokerId(if elsewhere.contains(&number) { 2 } else { 1 }))
                .with_leader_epoch(3)
                .with_replica_nodes(vec![messages::BrokerId(1)])
                .with_isr_nodes(vec![messages::BrokerId(1)])
        };
        let all = || vec![Some(messages::TopicName(StrBytes::from_static_str(TOPIC)))];
        let named = |requested: &Vec<MetadataRequestTopic>| {
            requested.iter().map(|topic| topic.name.clone()).collect()
        };
        let topics = request.topics.as_ref().map_or_else(all, named).into_iter().map(|name| {
            let name = name.expect("a name");
            let known = name.as_str() == TOPIC && !fires(&self.faults.unknown_topic);
            let topic = MetadataResponseTopic::default().with_name(Some(name)).with_topic_id(topic_id());
            if known && self.faults.other_topic_id.load(Ordering::SeqCst) {
                topic.with_topic_id(uuid::Uuid::from_u128(8)).with_partitions(vec![partition(&0)])
            } else if known {
                topic.with_partitions(self.logs.lock().keys().map(partition).collect())
            } else {
                topic.with_error_code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.raw())
            }
        });
        let broker = |(id, port)| {
            MetadataResponseBroker::default()
                .with_node_id(messages::BrokerId(id))
                .with_host(StrBytes::from_static_str("127.0.0.1"))
                .with_port(port)
        };
        let brokers = [(1, self.port), (2, other_port)].into_iter().filter(|(_, port)| *port > 0);
        MetadataResponse::default()
            .with_brokers(brokers.map(broker).collect())
            .with_controller_id(messages::BrokerId(1))
            .with_topics(topics.collect())
    }

    fn produce(&self, request: &ProduceRequest) -> ProduceResponse {
        let mut logs = self.logs.lock();
        let topics = request.topic_data.iter().map(|topic| {
            let partitions = topic.partition_data.iter().map(|data| {
                let log = logs.get_mut(&data.index).expect("a partition");
                let batch = Batch::from_bytes(data.records.as_ref().expect("records")).expect("a batch");
                let limit = self.faults.batch_limit.load(Ordering::SeqCst);
                let outcome = if fires(&self.faults.not_leader) {
                    Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
                } else if limit > 0 && batch.len() > limit {
                    Err(ErrorCode::MESSAGE_TOO_LARGE)
                } else {
                    log.append(batch)
                };
                let response = PartitionProduceResponse::default().with_index(data.index);
                match outcome {
                    Ok(base) => response.with_base_offset(base),
                    Err(code) => response.with_error_code(code.raw()).with_base_offset(-1),
                }
            });
            TopicProduceResponse::default()
                .with_name(topic.name.clone())
                .with_partition_responses(partitions.collect())
        });
        ProduceResponse::default().with_responses(topics.collect())
    }

    fn fetch(&self, request: &FetchRequest) -> FetchResponse {
        let quota = self.faults.fetch_quota.load(Ordering::SeqCst);
        if quota > 0 && request.max_bytes as usize > quota {
            return FetchResponse::default().with_throttle_time_ms(1);
        }

        let logs = self.logs.lock();
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|requested| {
                if fires(&self.faults.unreadable) {
                    let code = ErrorCode::UNKNOWN_SERVER_ERROR.raw();
                    return PartitionData::default()
                        .with_partition_index(requested.partition)
                        .with_error_code(code);
                }
                logs[&requested.partition].read(requested)
            });
            FetchableTopicResponse::default()
                .with_topic(topic.topic.clone())
                .with_topic_id(topic.topic_id)
                .with_partitions(partitions.collect())
        });
        FetchResponse::default().with_responses(topics.collect())
    }

    fn offsets(&self, request: &ListOffsetsRequest) -> ListOffsetsResponse {
        let logs = self.logs.lock();
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|requested| {
                let log = &logs[&requested.partition_index];
                let offset = if requested.timestamp == -2 { log.start } else { log.end };
                ListOffsetsPartitionResponse::default()
                    .with_partition_index(requested.partition_index)
                    .with_offset(offset)
            });
            ListOffsetsTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        ListOffsetsResponse::default().with_topics(topics.collect())
    }
}

impl Log {
    fn append(&mut self, mut batch: Batch) -> Result<i64, ErrorCode> {
        batch.check_crc().map_err(|error| ErrorCode::from(&error))?;
        let sequence = batch.header.base_sequence.raw();
        if batch.header.has_producer() {
            if let Some((_, base)) = self.recent.iter().find(|(known, _)| *known == sequence) {
                return Ok(*base);
            }
            if self.next_sequence.unwrap_or(0) != sequence {
                return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
            }
            self.next_sequence = Some(sequence + batch.header.record_count);
            self.recent.push((sequence, self.end));
        }
        batch.header.base_offset = Offset::new(self.end);
        batch.header.leader_epoch = LeaderEpoch::new(3);
        self.end = batch.header.next_offset().raw();
        let base = batch.header.base_offset.raw();
        self.batches.push(batch);
        Ok(base)
    }

    fn read(&self, requested: &messages::fetch_request::FetchPartition) -> PartitionData {
        let data = PartitionData::default()
            .with_partition_index(requested.partition)
            .with_high_watermark(self.end)
            .with_log_start_offset(self.start);
        if !(self.start..=self.end).contains(&requested.fetch_offset) {
            return data.with_error_code(ErrorCode::OFFSET_OUT_OF_RANGE.raw()).with_high_watermark(-1);
        }
        let limit = usize::try_from(requested.partition_max_bytes).expect("a limit");
        let mut records = BytesMut::new();
        let from =
            self.batches.iter().filter(|batch| batch.header.next_offset().raw() > requested.fetch_offset);
        for batch in from {
            if records.is_empty() || records.len() + batch.len() <= limit {
                records.extend_from_slice(&batch.to_bytes());
            } else {
                // As real brokers do, the limit may truncate a batch.
                records.extend_from_slice(&batch.to_bytes()[..limit.saturating_sub(records.len())]);
                break;
            }
        }
        data.with_records(Some(records.freeze()))
    }
}

fn api_versions() -> ApiVersionsResponse {
    let keys = [
        ApiKey::ApiVersions,
        ApiKey::Metadata,
        ApiKey::InitProducerId,
        ApiKey::Produce,
        ApiKey::Fetch,
        ApiKey::ListOffsets,
        ApiKey::FindCoordinator,
        ApiKey::ConsumerGroupHeartbeat,
        ApiKey::OffsetCommit,
        ApiKey::OffsetFetch,
        ApiKey::ConsumerGroupDescribe,
        ApiKey::DescribeGroups,
    ];
    let range = |key: ApiKey| {
        let versions = api::of(key).expect("a known key").versions;
        ApiVersion::default()
            .with_api_key(key as i16)
            .with_min_version(versions.min)
            .with_max_version(versions.max)
    };
    ApiVersionsResponse::default().with_api_keys(keys.into_iter().map(range).collect())
}
