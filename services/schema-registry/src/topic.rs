//! Reads, creates and appends to `_schemas` over Kafka's protocol. Nothing here retries.

use std::slice::from_ref;
use std::time::Duration;

use futures::future::try_join_all;
use loggos_client::admin::{ConfigOwner, LATEST, NewTopic};
use loggos_client::{
    Admin, BrokerId, ClientError, Cluster, ConsumerConfig, ErrorCode, Fetched, Isolation, LeaderEpoch,
    Offset, PartitionId, SimpleConsumer, TopicId, TopicName, TopicPartition,
};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
pub use loggos_protocol::internal::SCHEMAS_TOPIC as TOPIC;
use loggos_protocol::kafka::StrBytes;
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;
use loggos_protocol::kafka::messages::{self, MetadataRequest};
use loggos_runtime::options::now;

use crate::record::Entry;

/// The topic config without which schemas are read-only. Brokers add the configs that go with it.
pub const WRITABLE: &str = "loggos.schemas.writable";
const FETCH_BYTES: usize = 1 << 20;
const APPEND_TIMEOUT: Duration = Duration::from_secs(4);

/// With another id or leader epoch, an offset may have another record: the topic was created again, or a
/// replica was elected uncleanly.
pub type LogId = (TopicId, Option<LeaderEpoch>);

pub struct Topic(pub Cluster);

fn partition() -> TopicPartition {
    TopicPartition { topic: TopicName::from(TOPIC), partition: PartitionId::new(0) }
}

fn wire_name() -> messages::TopicName {
    StrBytes::from_static_str(TOPIC).into()
}

fn refused(code: ErrorCode) -> ClientError {
    ClientError::refused(format!("topic '{TOPIC}'"), code)
}

impl Topic {
    /// The log's identity, and an offset after all acknowledged records; `None` if there is no such topic.
    pub async fn end(&self) -> Result<Option<(LogId, i64)>, ClientError> {
        let partition = partition();
        let metadata = self.0.refresh_now(from_ref(&partition.topic)).await?;
        let id = match metadata.topics.get(&partition.topic).map(|topic| (topic.error, topic)) {
            Some((ErrorCode::NONE, topic)) => {
                (topic.id, topic.partitions.values().next().map(|one| one.leader_epoch))
            }
            None | Some((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, _)) => {
                // One broker may not have heard of a new topic yet, but its leader has.
                try_join_all(metadata.brokers.keys().map(|broker| self.confirm_absence(*broker))).await?;
                return Ok(None);
            }
            Some((code, _)) => return Err(refused(code)),
        };

        let admin = Admin::new(self.0.clone());
        let leader = self.0.leader(&partition).await?;
        let mut ends = admin
            .broker(leader)
            .list_offsets(from_ref(&partition), LATEST, Isolation::ReadUncommitted)
            .await?;
        let (end, _) = ends.remove(&partition).ok_or_else(|| refused(ErrorCode::LEADER_NOT_AVAILABLE))??;
        Ok(Some((id, end.raw())))
    }

    async fn confirm_absence(&self, broker: BrokerId) -> Result<(), ClientError> {
        let topics = vec![MetadataRequestTopic::default().with_name(Some(wire_name()))];
        let request =
            MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(false);
        let response = Admin::new(self.0.clone()).broker(broker).call(&request).await?;

        let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.raw();
        let is_absent = response.topics.iter().all(|topic| topic.error_code == unknown);
        if is_absent { Ok(()) } else { Err(refused(ErrorCode::LEADER_NOT_AVAILABLE)) }
    }

    /// The records from `offset` on, or from the log start if that is later.
    pub async fn fetch(&self, offset: i64, max_wait: Duration) -> Result<Fetched, ClientError> {
        let consumer = SimpleConsumer::with_cluster(self.0.clone(), ConsumerConfig::default());
        let partition = partition();
        match consumer.fetch(&partition, Offset::new(offset), FETCH_BYTES, max_wait).await {
            Err(ClientError::OffsetOutOfRange { log_start, .. }) if log_start.raw() > offset => {
                consumer.fetch(&partition, log_start, FETCH_BYTES, max_wait).await
            }
            fetched => fetched,
        }
    }

    /// Creates the topic, unless another broker has just done so.
    pub async fn create(&self) -> Result<(), ClientError> {
        let configs = [(WRITABLE.to_owned(), true.to_string())].into();
        let topic = NewTopic { name: TOPIC.into(), partitions: Some(1), replication_factor: None, configs };
        match Admin::new(self.0.clone()).create_topic(&topic).await {
            Err(error) if error.code() != Some(ErrorCode::TOPIC_ALREADY_EXISTS) => Err(error),
            _ => Ok(()),
        }
    }

    pub async fn is_writable(&self) -> Result<bool, ClientError> {
        let configs = Admin::new(self.0.clone()).describe_configs(&ConfigOwner::Topic(TOPIC.into())).await?;
        // A broker of an older release doesn't report it; the next attempt starts at the local one.
        let config = configs.iter().find(|config| config.name == WRITABLE);
        Ok(config.ok_or_else(|| refused(ErrorCode::INVALID_CONFIG))?.value.as_deref() == Some("true"))
    }

    /// Appends one batch at `offset`. Returns false if the log ends elsewhere.
    pub async fn append(&self, offset: i64, entries: &[Entry]) -> Result<bool, ClientError> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let timestamp = now();
        for Entry { key, value } in entries {
            builder.push(&RecordView {
                timestamp,
                key: Some(&key[..]),
                value: value.as_deref(),
                headers: &[],
            });
        }
        let mut batch = builder.build();
        // The leader appends at exactly this offset, or responds with INVALID_RECORD. With `acks=all`,
        // success means that the batch is committed.
        batch.header.give_offset(Offset::new(offset));

        match ErrorCode::new(self.0.produce_batch(&partition(), &batch, APPEND_TIMEOUT).await?.error_code) {
            ErrorCode::NONE => Ok(true),
            ErrorCode::INVALID_RECORD => Ok(false),
            code => Err(refused(code)),
        }
    }
}
