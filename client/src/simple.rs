//! Single fetches and offset lookups, without a group or a stored position.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{
    BrokerId, LeaderEpoch, Offset, PartitionId, Timestamp, TopicName, TopicPartition,
};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::messages::fetch_response::PartitionData;
use loggos_protocol::kafka::messages::{self, FetchRequest};
use tokio::time::{Instant, sleep, timeout_at};

use crate::Security;
use crate::admin::{BrokerAdmin, EARLIEST, LATEST};
use crate::cluster::{Cluster, Lane};
use crate::config::{ConsumerConfig, Isolation};
use crate::error::ClientError;
use crate::fetched::FetchedBatches;
pub use crate::fetched::FetchedRaw;
use crate::metadata::{LeaderHint, Metadata};
use crate::wire::{by_topic, check, millis};

/// A position in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest,
    /// The offset after the last visible record.
    Latest,
    /// The first record at or after this time; the end if there is none.
    At(Timestamp),
    /// This offset.
    Exactly(Offset),
}

/// The result of fetching one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The records from the fetch offset on, in order; empty at the end of the partition.
    pub records: Vec<Record>,
    /// The next offset to fetch. Compaction and transaction markers can put it well past the last record.
    pub next: Offset,
    /// The high watermark, or with `ReadCommitted` the last stable offset.
    pub high_watermark: Offset,
    /// The log start offset; -1 if the broker didn't report it.
    pub log_start: Offset,
}

impl Fetched {
    pub(crate) fn decode(mut batches: FetchedBatches) -> Result<Self, ClientError> {
        let records = batches.by_ref().collect::<Result<_, _>>()?;
        let FetchedBatches { next, high_watermark, log_start, .. } = batches;
        Ok(Self { records, next, high_watermark, log_start })
    }
}

/// One partition in a fetch of several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchFrom {
    /// The partition.
    pub partition: TopicPartition,
    /// The fetch offset.
    pub offset: Offset,
    /// The size limit, which a single batch may exceed.
    pub max_bytes: usize,
}

/// Fetches at explicit offsets. Clones share the cluster.
#[derive(Clone, Debug)]
pub struct SimpleConsumer {
    cluster: Cluster,
    config: ConsumerConfig,
}

impl SimpleConsumer {
    /// A consumer with its own cluster, which connects on first use.
    pub fn new(config: ConsumerConfig) -> Self {
        Self::with_security(config, Security::plaintext())
    }

    /// As [`new`](Self::new), with TLS and a login as `security` says.
    pub fn with_security(config: ConsumerConfig, security: Security) -> Self {
        Self { cluster: Cluster::with_security(config.cluster.clone(), security), config }
    }

    /// A consumer on a shared cluster.
    pub const fn with_cluster(cluster: Cluster, config: ConsumerConfig) -> Self {
        Self { cluster, config }
    }

    /// The cluster.
    pub const fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The settings.
    pub const fn config(&self) -> &ConsumerConfig {
        &self.config
    }

    /// Fetches one partition from `offset`, waiting up to `max_wait` for the first record. Follows leader
    /// changes and retries until the request timeout.
    ///
    /// # Errors
    /// `OffsetOutOfRange`, with the valid range; any other error after retries.
    #[boxed]
    pub async fn fetch(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        max_bytes: usize,
        max_wait: Duration,
    ) -> Result<Fetched, ClientError> {
        Fetched::decode(self.fetch_batches(partition, offset, max_bytes, max_wait).await?)
    }

    /// As [`fetch`](Self::fetch), without decompressing the batches.
    #[boxed]
    pub async fn fetch_raw(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        max_bytes: usize,
        max_wait: Duration,
    ) -> Result<FetchedRaw, ClientError> {
        FetchedRaw::of(self.fetch_batches(partition, offset, max_bytes, max_wait).await?)
    }

    pub(crate) async fn fetch_batches(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        max_bytes: usize,
        max_wait: Duration,
    ) -> Result<FetchedBatches, ClientError> {
        let partitions = [FetchFrom { partition: partition.clone(), offset, max_bytes }];
        self.retrying(&partition.topic, self.deadline() + max_wait, || async {
            let leader = self.cluster.leader(partition).await?;
            let mut fetched = self.fetch_batches_from(leader, &partitions, max_wait).await?;
            fetched.pop().map_or_else(|| Err(missing(partition)), |(_, outcome)| outcome)
        })
        .await
    }

    /// One request to one broker for several partitions, each with its own outcome; no retry.
    ///
    /// # Errors
    /// An error of the whole request.
    #[boxed]
    pub async fn fetch_from(
        &self,
        broker: BrokerId,
        partitions: &[FetchFrom],
        max_wait: Duration,
    ) -> Result<Vec<(TopicPartition, Result<Fetched, ClientError>)>, ClientError> {
        let outcomes = self.fetch_batches_from(broker, partitions, max_wait).await?;
        Ok(outcomes.into_iter().map(|(at, outcome)| (at, outcome.and_then(Fetched::decode))).collect())
    }

    /// As [`fetch_from`](Self::fetch_from), without decompressing the batches.
    #[boxed]
    pub async fn fetch_raw_from(
        &self,
        broker: BrokerId,
        partitions: &[FetchFrom],
        max_wait: Duration,
    ) -> Result<Vec<(TopicPartition, Result<FetchedRaw, ClientError>)>, ClientError> {
        let outcomes = self.fetch_batches_from(broker, partitions, max_wait).await?;
        Ok(outcomes.into_iter().map(|(at, outcome)| (at, outcome.and_then(FetchedRaw::of))).collect())
    }

    /// As `fetch_from`, without decoding the batches.
    pub(crate) async fn fetch_batches_from(
        &self,
        broker: BrokerId,
        partitions: &[FetchFrom],
        max_wait: Duration,
    ) -> Result<Vec<(TopicPartition, Result<FetchedBatches, ClientError>)>, ClientError> {
        let connection = self.cluster.connection(broker, Lane::Fetch).await?;
        let request = self.fetch_request(partitions, max_wait);
        let timeout = self.cluster.config().request_timeout + max_wait;
        let pending = connection.begin(&request, timeout).await?;
        let topics = || {
            let topics: BTreeSet<&TopicName> = partitions.iter().map(|from| &from.partition.topic).collect();
            topics.into_iter().cloned().collect()
        };
        let leads_some = |metadata: &Metadata| {
            let leader = |from: &FetchFrom| metadata.leader(&from.partition.topic, from.partition.partition);
            partitions.iter().any(|from| leader(from) == Some(broker))
        };
        let response = self
            .cluster
            .response_unless_replaced((&connection, pending), max_wait, topics, leads_some)
            .await?;
        check(response.error_code, "fetching")?;
        self.cluster.apply_hints(response.responses.iter().flat_map(|topic| {
            topic.partitions.iter().map(|data| LeaderHint {
                topic: topic.topic.as_str(),
                partition: data.partition_index,
                leader: data.current_leader.leader_id.0,
                epoch: data.current_leader.leader_epoch,
            })
        }));
        let mut by_partition: BTreeMap<(String, i32), PartitionData> = BTreeMap::new();
        for topic in response.responses {
            let name = topic.topic.to_string();
            by_partition.extend(
                topic.partitions.into_iter().map(|data| ((name.clone(), data.partition_index), data)),
            );
        }
        let mut outcomes = Vec::with_capacity(partitions.len());
        for FetchFrom { partition, offset, .. } in partitions {
            let at = (partition.topic.to_string(), partition.partition.raw());
            let outcome = match by_partition.remove(&at) {
                None => Err(missing(partition)),
                Some(data) if ErrorCode::new(data.error_code) == ErrorCode::OFFSET_OUT_OF_RANGE => {
                    Err(self.out_of_range(partition, *offset).await)
                }
                Some(data) => self.read(partition, *offset, &data),
            };
            outcomes.push((partition.clone(), outcome));
        }
        Ok(outcomes)
    }

    fn fetch_request(&self, partitions: &[FetchFrom], max_wait: Duration) -> FetchRequest {
        let known = self.cluster.known();
        let entries = partitions.iter().map(|FetchFrom { partition, offset, max_bytes }| {
            let metadata = known.topics.get(&partition.topic);
            let epoch = metadata
                .and_then(|topic| topic.partitions.get(&partition.partition))
                .map_or(LeaderEpoch::NONE, |partition| partition.leader_epoch);
            let entry = FetchPartition::default()
                .with_partition(partition.partition.raw())
                .with_current_leader_epoch(epoch.raw())
                .with_fetch_offset(offset.raw())
                .with_partition_max_bytes(clamp(*max_bytes));
            (partition, entry)
        });
        let topic = |name, partitions| FetchTopic::default().with_topic(name).with_partitions(partitions);
        FetchRequest::default()
            .with_replica_id(messages::BrokerId(-1))
            .with_max_wait_ms(millis(max_wait))
            .with_min_bytes(clamp(self.config.min_bytes))
            .with_max_bytes(clamp(self.config.max_bytes))
            .with_isolation_level(i8::from(self.config.isolation == Isolation::ReadCommitted))
            // A full fetch without a fetch session (KIP-227).
            .with_session_id(0)
            .with_session_epoch(-1)
            .with_topics(by_topic(entries, topic))
    }

    /// The batches of one partition in the response.
    fn read(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        data: &PartitionData,
    ) -> Result<FetchedBatches, ClientError> {
        check(data.error_code, format_args!("reading {partition} at offset {offset}"))?;
        FetchedBatches::new(&self.config, offset, data)
    }

    async fn out_of_range(&self, partition: &TopicPartition, offset: Offset) -> ClientError {
        let log_start = self.offset(partition, OffsetSpec::Earliest).await;
        let end = self.offset(partition, OffsetSpec::Latest).await;
        match (log_start, end) {
            (Ok(log_start), Ok(end)) => {
                ClientError::OffsetOutOfRange { partition: partition.clone(), offset, log_start, end }
            }
            (Err(error), _) | (_, Err(error)) => error,
        }
    }

    /// The offset that `spec` means in a partition now.
    ///
    /// # Errors
    /// The leader's error, after retries.
    #[boxed]
    pub async fn offset(&self, partition: &TopicPartition, spec: OffsetSpec) -> Result<Offset, ClientError> {
        self.offset_until(partition, spec, self.deadline()).await
    }

    async fn offset_until(
        &self,
        partition: &TopicPartition,
        spec: OffsetSpec,
        deadline: Instant,
    ) -> Result<Offset, ClientError> {
        let timestamp = match spec {
            OffsetSpec::Exactly(offset) => return Ok(offset),
            OffsetSpec::Earliest => EARLIEST,
            OffsetSpec::Latest => LATEST,
            OffsetSpec::At(timestamp) => timestamp,
        };
        let found =
            self.retrying(&partition.topic, deadline, || self.list_offset(partition, timestamp)).await?;
        match found {
            // No record is that new.
            None => self
                .retrying(&partition.topic, deadline, || self.list_offset(partition, LATEST))
                .await?
                .ok_or_else(|| {
                    ClientError::refused(
                        format!("listing the end offset of {partition}"),
                        ErrorCode::OFFSET_NOT_AVAILABLE,
                    )
                }),
            Some(offset) => Ok(offset),
        }
    }

    /// The offsets that `spec` means in all partitions of a topic; errors as [`offset`](Self::offset).
    #[boxed]
    pub async fn offsets(
        &self,
        topic: &TopicName,
        spec: OffsetSpec,
    ) -> Result<BTreeMap<PartitionId, Offset>, ClientError> {
        let partitions = self.cluster.partitions(topic).await?;
        let each = partitions.into_iter().map(|number| async move {
            let partition = TopicPartition { topic: topic.clone(), partition: number };
            self.offset(&partition, spec).await.map(|offset| (number, offset))
        });
        futures::future::try_join_all(each).await.map(BTreeMap::from_iter)
    }

    /// The offsets that `spec` means in some partitions. Each has its own result, so a lost leader hides no
    /// others. After `timeout`, an unresolved partition gets its last error or a `Timeout`.
    pub async fn offsets_of(
        &self,
        partitions: impl IntoIterator<Item = TopicPartition>,
        spec: OffsetSpec,
        timeout: Duration,
    ) -> BTreeMap<TopicPartition, Result<Offset, ClientError>> {
        let deadline = Instant::now() + timeout;
        let each = partitions.into_iter().map(|partition| async move {
            let found = self.offset_until(&partition, spec, deadline).await;
            (partition, found)
        });
        futures::future::join_all(each).await.into_iter().collect()
    }

    async fn list_offset(
        &self,
        partition: &TopicPartition,
        timestamp: Timestamp,
    ) -> Result<Option<Offset>, ClientError> {
        let leader = BrokerAdmin::new(&self.cluster, Some(self.cluster.leader(partition).await?));
        let mut results =
            leader.list_offsets(std::slice::from_ref(partition), timestamp, self.config.isolation).await?;
        let (offset, _) = results.remove(partition).ok_or_else(|| missing(partition))??;
        Ok((offset.raw() >= 0).then_some(offset))
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.cluster.config().request_timeout
    }

    /// Retries `attempt` until `deadline`, refreshing stale metadata in between.
    pub(crate) async fn retrying<R, F: Future<Output = Result<R, ClientError>>>(
        &self,
        topic: &TopicName,
        deadline: Instant,
        attempt: impl Fn() -> F,
    ) -> Result<R, ClientError> {
        let began = Instant::now();
        let mut last = None;
        let mut failures = 0;
        loop {
            let error = match timeout_at(deadline, attempt()).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(error)) => error,
                Err(_) => {
                    let (what, after) = (format!("a response about topic '{topic}'"), began.elapsed());
                    return Err(last.unwrap_or(ClientError::Timeout { what, after }));
                }
            };
            failures += 1;
            let pause = self.cluster.backoff(failures);
            if !error.retriable_read() || Instant::now() + pause >= deadline {
                return Err(error);
            }
            sleep(pause).await;
            if error.stale_metadata() {
                // If this fails too, the next attempt says why.
                let _ = timeout_at(deadline, self.cluster.refresh(std::slice::from_ref(topic))).await;
            }
            last = Some(error);
        }
    }
}

fn missing(partition: &TopicPartition) -> ClientError {
    ClientError::refused(
        format!("{partition} is missing from the response"),
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    )
}

fn clamp(bytes: usize) -> i32 {
    i32::try_from(bytes).unwrap_or(i32::MAX)
}
