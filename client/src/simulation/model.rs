//! The model of a cluster with one topic and one group, and its responses.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::batch::Batch;
use loggos_protocol::kafka::messages::{self, *};
use loggos_protocol::kafka::{ApiKey, ErrorCode, Request, api, commit_topic_id, encode_response};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;
use tokio::time::Instant;
use uuid::Uuid;

use super::group::{Group, SESSION_TIMEOUT};
use super::log::{Key, Log};
use super::oracle::Oracle;
use crate::TopicId;
use crate::wire::wire_text;

pub const TOPIC: &str = "t";
pub const BROKERS: i32 = 2;

pub type World = Arc<Mutex<Model>>;

pub struct Model {
    pub rng: StdRng,
    pub topic_id: Uuid,
    /// Empty while the topic is deleted.
    pub logs: Vec<Log>,
    pub appended: Arc<Notify>,
    pub group: Group,
    pub coordinator: i32,
    pub oracle: Oracle,
    /// The chance of each lost request, lost response, corrupt batch and evicted fetch session.
    pub noise: f64,
    /// Until when each broker is stalled or each client is cut off.
    pub silent: BTreeMap<String, Instant>,
    /// When the newest heartbeat that was served came from each client.
    pub newest_heartbeat: BTreeMap<String, Instant>,
    /// Whether applications hang, crash and leave.
    pub is_stormy: bool,
    /// The partition that the group's members pause.
    pub paused: Option<i32>,
    producers: i64,
}

impl Model {
    pub fn new(seed: u64) -> Self {
        let mut model = Self {
            rng: StdRng::seed_from_u64(seed),
            topic_id: Uuid::nil(),
            logs: Vec::new(),
            appended: Arc::default(),
            group: Group::default(),
            coordinator: 0,
            oracle: Oracle::default(),
            noise: 0.0,
            silent: BTreeMap::new(),
            newest_heartbeat: BTreeMap::new(),
            is_stormy: false,
            paused: None,
            producers: 0,
        };
        model.create_topic();
        model.group.offsets = model.keys().iter().map(|key| (key.1, (0, -1))).collect();
        model
    }

    pub fn create_topic(&mut self) {
        self.topic_id = Uuid::from_u128(self.topic_id.as_u128() + 100);
        (0..2).for_each(|_| self.add_partition());
    }

    pub fn add_partition(&mut self) {
        self.logs.push(Log { leader: self.logs.len() as i32 % BROKERS, ..Log::default() });
    }

    pub fn keys(&self) -> Vec<Key> {
        (0..self.logs.len() as i32).map(|index| (self.topic_id, index)).collect()
    }

    pub fn glitches(&mut self) -> bool {
        self.rng.random_bool(self.noise)
    }

    pub fn led_by(&mut self, broker: i32, index: i32) -> Result<&mut Log, ErrorCode> {
        let log = self.logs.get_mut(index as usize).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        if log.leader == broker { Ok(log) } else { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) }
    }

    /// Serves any request but a fetch.
    pub fn respond(&mut self, broker: i32, client: &str, request: &Request) -> Bytes {
        let header = &request.header;
        let encoded = match header.key() {
            ApiKey::ApiVersions => encode_response(header, &api_versions()),
            ApiKey::Metadata => encode_response(header, &self.metadata()),
            ApiKey::DescribeConfigs => encode_response(header, &group_config()),
            ApiKey::InitProducerId => {
                self.producers += 1;
                encode_response(
                    header,
                    &InitProducerIdResponse::default().with_producer_id(self.producers.into()),
                )
            }
            ApiKey::FindCoordinator => {
                let found =
                    find_coordinator_response::Coordinator::default().with_node_id(self.coordinator.into());
                encode_response(header, &FindCoordinatorResponse::default().with_coordinators(vec![found]))
            }
            ApiKey::Produce => {
                encode_response(header, &self.produce(broker, &request.decode().expect("a body")))
            }
            ApiKey::ListOffsets => {
                encode_response(header, &self.list_offsets(broker, &request.decode().expect("a body")))
            }
            ApiKey::ConsumerGroupHeartbeat => {
                encode_response(header, &self.heartbeat(broker, client, &request.decode().expect("a body")))
            }
            ApiKey::OffsetCommit => {
                encode_response(header, &self.commit(broker, client, &request.decode().expect("a body")))
            }
            ApiKey::OffsetFetch => {
                encode_response(header, &self.committed(broker, client, &request.decode().expect("a body")))
            }
            other => panic!("unexpected request {other:?}"),
        };
        encoded.expect("an encodable response")
    }

    fn metadata(&self) -> MetadataResponse {
        let partitions = (0..).zip(&self.logs).map(|(index, log)| {
            metadata_response::MetadataResponsePartition::default()
                .with_partition_index(index)
                .with_leader_id(log.leader.into())
                .with_leader_epoch(log.epoch)
        });
        let topic = metadata_response::MetadataResponseTopic::default().with_name(Some(topic_name()));
        let topic = match self.logs.is_empty() {
            true => topic.with_error_code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.raw()),
            false => topic.with_topic_id(self.topic_id).with_partitions(partitions.collect()),
        };
        let brokers = (0..BROKERS).map(|id| {
            metadata_response::MetadataResponseBroker::default()
                .with_node_id(id.into())
                .with_host(wire_text("model"))
                .with_port(id)
        });
        MetadataResponse::default()
            .with_brokers(brokers.collect())
            .with_controller_id(0.into())
            .with_topics(vec![topic])
    }

    fn produce(&mut self, broker: i32, request: &ProduceRequest) -> ProduceResponse {
        let mut topic = produce_response::TopicProduceResponse::default().with_name(topic_name());
        for data in request.topic_data.iter().flat_map(|topic| &topic.partition_data) {
            let batch = Batch::from_bytes(data.records.as_ref().expect("records")).expect("a batch");
            let response = produce_response::PartitionProduceResponse::default().with_index(data.index);
            let appended =
                self.led_by(broker, data.index).and_then(|log| Ok((log.end(), log.append(batch)?)));
            topic.partition_responses.push(match appended {
                Ok((end, base)) => {
                    for (offset, id) in (end..).zip(&self.logs[data.index as usize].ids[end as usize..]) {
                        self.oracle
                            .appended
                            .entry(*id)
                            .or_default()
                            .push(((self.topic_id, data.index), offset));
                    }
                    response.with_base_offset(base)
                }
                Err(code) => response.with_error_code(code.raw()),
            });
        }
        self.appended.notify_waiters();
        ProduceResponse::default().with_responses(vec![topic])
    }

    fn list_offsets(&mut self, broker: i32, request: &ListOffsetsRequest) -> ListOffsetsResponse {
        let mut topic = list_offsets_response::ListOffsetsTopicResponse::default().with_name(topic_name());
        for wanted in &request.topics[0].partitions {
            let response = list_offsets_response::ListOffsetsPartitionResponse::default()
                .with_partition_index(wanted.partition_index);
            topic.partitions.push(match self.led_by(broker, wanted.partition_index) {
                Ok(log) => response.with_offset(if wanted.timestamp == -2 { 0 } else { log.end() }),
                Err(code) => response.with_error_code(code.raw()),
            });
        }
        ListOffsetsResponse::default().with_topics(vec![topic])
    }

    fn heartbeat(
        &mut self,
        broker: i32,
        client: &str,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> ConsumerGroupHeartbeatResponse {
        use consumer_group_heartbeat_response::{Assignment, TopicPartitions};
        let response = ConsumerGroupHeartbeatResponse::default().with_heartbeat_interval_ms(1000);
        if broker != self.coordinator {
            return response.with_error_code(ErrorCode::NOT_COORDINATOR.raw());
        }
        match self.group.heartbeat(client, request, &self.keys(), &mut self.oracle) {
            Err(code) => response.with_error_code(code.raw()),
            Ok((epoch, assigned)) => {
                let topics = assigned
                    .iter()
                    .map(|key| TopicPartitions::default().with_topic_id(key.0).with_partitions(vec![key.1]));
                response
                    .with_member_epoch(epoch)
                    .with_assignment(Some(Assignment::default().with_topic_partitions(topics.collect())))
            }
        }
    }

    fn check_member(&mut self, broker: i32, client: &str, epoch: i32) -> ErrorCode {
        if broker == self.coordinator { self.group.check(client, epoch) } else { ErrorCode::NOT_COORDINATOR }
    }

    fn commit(&mut self, broker: i32, client: &str, request: &OffsetCommitRequest) -> OffsetCommitResponse {
        let mut topic = offset_commit_response::OffsetCommitResponseTopic::default().with_name(topic_name());
        let is_same_topic = commit_topic_id::allows(
            commit_topic_id::of(&request.topics[0].unknown_tagged_fields),
            TopicId::new(self.topic_id),
        );
        for entry in &request.topics[0].partitions {
            let index = entry.partition_index;
            let offset = entry.committed_offset;
            let epoch = entry.committed_leader_epoch;
            let mut code = self.check_member(broker, client, request.generation_id_or_member_epoch);
            match self.logs.get(index as usize) {
                Some(_) if !is_same_topic => code = ErrorCode::UNKNOWN_TOPIC_ID,
                Some(log) if code == ErrorCode::NONE => {
                    self.oracle.commit(log, offset, epoch);
                    self.group.offsets.insert(index, (offset, epoch));
                    self.group.metadata.insert(index, entry.committed_metadata.clone());
                }
                Some(_) => {}
                None => code = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            }
            let response = offset_commit_response::OffsetCommitResponsePartition::default();
            topic.partitions.push(response.with_partition_index(index).with_error_code(code.raw()));
        }
        OffsetCommitResponse::default().with_topics(vec![topic])
    }

    fn committed(&mut self, broker: i32, client: &str, request: &OffsetFetchRequest) -> OffsetFetchResponse {
        use offset_fetch_response::*;
        let code = self.check_member(broker, client, request.groups[0].member_epoch);
        let wanted = &request.groups[0].topics.as_ref().expect("a topic")[0].partition_indexes;
        let offsets = self.group.offsets.iter().filter(|(index, _)| wanted.contains(index));
        let partitions = offsets.map(|(&index, &(offset, epoch))| {
            OffsetFetchResponsePartitions::default()
                .with_partition_index(index)
                .with_committed_offset(offset)
                .with_committed_leader_epoch(epoch)
                .with_metadata(self.group.metadata.get(&index).cloned().flatten())
        });
        let topic = OffsetFetchResponseTopics::default()
            .with_name(topic_name())
            .with_partitions(partitions.collect());
        let group = OffsetFetchResponseGroup::default().with_error_code(code.raw()).with_topics(vec![topic]);
        OffsetFetchResponse::default().with_groups(vec![group])
    }
}

pub fn topic_name() -> messages::TopicName {
    wire_text(TOPIC).into()
}

fn group_config() -> DescribeConfigsResponse {
    let config = describe_configs_response::DescribeConfigsResourceResult::default()
        .with_name(wire_text("consumer.session.timeout.ms"))
        .with_value(Some(wire_text(&SESSION_TIMEOUT.as_millis().to_string())));
    let result = describe_configs_response::DescribeConfigsResult::default().with_configs(vec![config]);
    DescribeConfigsResponse::default().with_results(vec![result])
}

fn api_versions() -> ApiVersionsResponse {
    use ApiKey::*;
    let keys = [
        Metadata,
        DescribeConfigs,
        InitProducerId,
        FindCoordinator,
        Produce,
        Fetch,
        ListOffsets,
        ConsumerGroupHeartbeat,
        OffsetCommit,
        OffsetFetch,
    ];
    let ranges = keys.map(|key| {
        let versions = api::of(key).expect("a known key").versions;
        api_versions_response::ApiVersion::default()
            .with_api_key(key as i16)
            .with_min_version(versions.min)
            .with_max_version(versions.max)
    });
    ApiVersionsResponse::default().with_api_keys(ranges.into())
}
