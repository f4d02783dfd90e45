//! Single fetches and offset lookups, without a group or a stored position.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use loggos_boxed::boxed;
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{
    BrokerId, LeaderEpoch, Offset, PartitionId, Timestamp, TopicName, TopicPartition,
};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::messages::fetch_response::PartitionData;
use loggos_protocol::kafka::messages::{self, FetchRequest, FetchResponse};
use tokio::time::{Instant, timeout_at};

use crate::Security;
use crate::admin::{BrokerAdmin, EARLIEST, LATEST};
use crate::cluster::{Cluster, Lane};
use crate::config::{ConsumerConfig, Isolation};
use crate::connection::Connection;
use crate::deadline::deadline_after;
use crate::error::ClientError;
use crate::fetch_size::FetchSize;
use crate::fetched::FetchedBatches;
pub use crate::fetched::FetchedRaw;
use crate::metadata::{LeaderHint, Metadata};
use crate::retry::Retry;
use crate::wire::{by_topic, check, millis};

/// The first version of Fetch with the last fetched epoch.
pub(crate) const EPOCH_VERSION: i16 = 12;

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

/// How an [`OffsetSpec`] becomes an offset.
enum OffsetLookup {
    Known(Offset),
    /// By ListOffsets with this timestamp.
    Timestamp(Timestamp),
}

impl OffsetSpec {
    const fn lookup(self) -> OffsetLookup {
        match self {
            Self::Exactly(offset) => OffsetLookup::Known(offset),
            Self::Earliest => OffsetLookup::Timestamp(EARLIEST),
            Self::Latest => OffsetLookup::Timestamp(LATEST),
            Self::At(timestamp) => OffsetLookup::Timestamp(timestamp),
        }
    }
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
    /// The leader epoch of the record before `offset`, or `NONE`. If the leader's log contradicts it, the
    /// partition's outcome is `Diverged`.
    pub last_epoch: LeaderEpoch,
    /// The size limit, which a single batch may exceed.
    pub max_bytes: usize,
}

impl FetchFrom {
    /// A fetch that names no leader epoch, and so notices no truncation.
    pub const fn new(partition: TopicPartition, offset: Offset, max_bytes: usize) -> Self {
        Self { partition, offset, last_epoch: LeaderEpoch::NONE, max_bytes }
    }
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

    /// The consumer's settings.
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
        self.fetch_partition(&FetchFrom::new(partition.clone(), offset, max_bytes), max_wait).await
    }

    pub(crate) async fn fetch_partition(
        &self,
        from: &FetchFrom,
        max_wait: Duration,
    ) -> Result<FetchedBatches, ClientError> {
        let partition = &from.partition;
        let timeout = self.cluster.config().request_timeout.saturating_add(max_wait);
        let mut retry = self.retry("fetching records", partition).within(timeout);
        let mut size = FetchSize::default();
        loop {
            let attempt = async {
                let leader = self.cluster.leader(partition).await?;
                let mut fetched =
                    self.fetch_once(leader, std::slice::from_ref(from), max_wait, &mut size).await?;
                match fetched.pop() {
                    Some((_, outcome)) => outcome,
                    None => Err(missing(partition)),
                }
            };
            let error = match retry.attempt(attempt).await {
                Ok(batches) => return Ok(batches),
                Err(error) => error,
            };
            retry.failed(error).await?;
        }
    }

    /// One request to one broker for several partitions, each with its own outcome. It is repeated only if
    /// the broker throttles it, and then asks for less.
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
    async fn fetch_batches_from(
        &self,
        broker: BrokerId,
        partitions: &[FetchFrom],
        max_wait: Duration,
    ) -> Result<Vec<(TopicPartition, Result<FetchedBatches, ClientError>)>, ClientError> {
        // The connection's timeout limits each attempt. It counts silence, so it spares a slow transfer.
        let mut retry = self.cluster.retry("fetching records").when(|_| false).within(Duration::MAX);
        let mut size = FetchSize::default();
        loop {
            let error = match self.fetch_once(broker, partitions, max_wait, &mut size).await {
                Ok(outcomes) => return Ok(outcomes),
                Err(error) => error,
            };
            retry.failed(error).await?;
        }
    }

    #[boxed]
    async fn fetch_once(
        &self,
        broker: BrokerId,
        partitions: &[FetchFrom],
        max_wait: Duration,
        size: &mut FetchSize,
    ) -> Result<Vec<(TopicPartition, Result<FetchedBatches, ClientError>)>, ClientError> {
        let connection = self.cluster.connection(broker, Lane::Fetch).await?;
        let version = connection.agreed::<FetchRequest>()?;
        let request = self.fetch_request(partitions, version, max_wait, size);
        let named = || partitions.iter().map(|from| &from.partition).collect();
        let response = self.send_fetch(broker, &connection, &request, version, &named).await?;
        check(response.error_code, "fetching")?;

        if is_discarded(&response) {
            let partition_bytes = partitions.iter().map(|from| from.max_bytes).fold(0, usize::saturating_add);
            size.note_discarded(self.config.max_bytes.min(partition_bytes), Instant::now().into_std());
            if size.is_starved(self.cluster.config().request_timeout) {
                return Err(connection.quota_too_low());
            }
            return Err(connection.throttled());
        }

        self.cluster.apply_hints(
            response.responses.iter().flat_map(|topic| {
                topic.partitions.iter().map(|data| leader_hint(topic.topic.as_str(), data))
            }),
        );

        let mut by_partition: BTreeMap<(String, i32), PartitionData> = BTreeMap::new();
        for topic in response.responses {
            let name = topic.topic.to_string();
            by_partition.extend(
                topic.partitions.into_iter().map(|data| ((name.clone(), data.partition_index), data)),
            );
        }

        let mut outcomes = Vec::with_capacity(partitions.len());
        let entries = request.topics.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|entry| ((topic.topic.as_str(), entry.partition), entry.last_fetched_epoch))
        });
        let validated: BTreeSet<_> = entries.filter(|(_, epoch)| *epoch >= 0).map(|(at, _)| at).collect();
        for FetchFrom { partition, offset, .. } in partitions {
            let is_validated = validated.contains(&(partition.topic.as_str(), partition.partition.raw()));
            let at = (partition.topic.to_string(), partition.partition.raw());
            let outcome = match by_partition.remove(&at) {
                None => Err(missing(partition)),
                Some(data) => self.read(partition, *offset, is_validated, &data).await,
            };
            outcomes.push((partition.clone(), outcome));
        }
        Ok(outcomes)
    }

    /// Waits for the response, unless the broker stops leading all of `partitions`.
    pub(crate) async fn send_fetch<'a>(
        &self,
        broker: BrokerId,
        connection: &Connection,
        request: &FetchRequest,
        version: i16,
        partitions: &(dyn Fn() -> Vec<&'a TopicPartition> + Sync),
    ) -> Result<FetchResponse, ClientError> {
        let max_wait = Duration::from_millis(request.max_wait_ms.unsigned_abs().into());
        let timeout = self.cluster.config().request_timeout.saturating_add(max_wait);
        let pending = connection.begin_at(request, version, timeout).await?;

        let topics = || {
            let topics: BTreeSet<&TopicName> = partitions().into_iter().map(|at| &at.topic).collect();
            topics.into_iter().cloned().collect()
        };
        let leads_some = |metadata: &Metadata| {
            partitions().iter().any(|at| metadata.leader(&at.topic, at.partition) == Some(broker))
        };
        self.cluster.response_unless_replaced(connection, pending, max_wait, topics, leads_some).await
    }

    fn fetch_request(
        &self,
        partitions: &[FetchFrom],
        version: i16,
        max_wait: Duration,
        size: &FetchSize,
    ) -> FetchRequest {
        let known = self.cluster.known();
        let entries = partitions.iter().map(|FetchFrom { partition, offset, last_epoch, max_bytes }| {
            let metadata = known.topics.get(&partition.topic);
            let epoch = metadata
                .and_then(|topic| topic.partitions.get(&partition.partition))
                .map_or(LeaderEpoch::NONE, |partition| partition.leader_epoch);
            // A leader can't judge an epoch beyond its own.
            let can_validate = version >= EPOCH_VERSION && *last_epoch <= epoch;
            let last_epoch = if can_validate { *last_epoch } else { LeaderEpoch::NONE };

            let entry = FetchPartition::default()
                .with_partition(partition.partition.raw())
                .with_current_leader_epoch(epoch.raw())
                .with_fetch_offset(offset.raw())
                .with_last_fetched_epoch(last_epoch.raw())
                .with_partition_max_bytes(clamp(*max_bytes));
            (partition, entry)
        });

        let topic = |name, partitions| FetchTopic::default().with_topic(name).with_partitions(partitions);
        self.empty_fetch(max_wait, size).with_topics(by_topic(entries, topic))
    }

    /// A request without partitions, and outside a fetch session.
    pub(crate) fn empty_fetch(&self, max_wait: Duration, size: &FetchSize) -> FetchRequest {
        FetchRequest::default()
            .with_replica_id(messages::BrokerId(-1))
            .with_max_wait_ms(millis(max_wait))
            .with_min_bytes(clamp(size.cap(self.config.min_bytes)))
            .with_max_bytes(clamp(size.cap(self.config.max_bytes)))
            .with_isolation_level(i8::from(self.config.isolation == Isolation::ReadCommitted))
            .with_session_id(0)
            .with_session_epoch(-1)
    }

    /// The batches of one partition in the response. `is_validated` is whether the request has named the last
    /// fetched epoch.
    pub(crate) async fn read(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        is_validated: bool,
        data: &PartitionData,
    ) -> Result<FetchedBatches, ClientError> {
        let diverged = |epoch, end, log_start| ClientError::Diverged {
            partition: partition.clone(),
            offset,
            epoch,
            end,
            log_start,
        };

        if ErrorCode::new(data.error_code) == ErrorCode::OFFSET_OUT_OF_RANGE {
            return Err(match self.out_of_range(partition, offset).await {
                // The whole log is newer than the last fetched record.
                ClientError::OffsetOutOfRange { log_start, .. } if is_validated && offset >= log_start => {
                    diverged(LeaderEpoch::NONE, log_start, log_start)
                }
                error => error,
            });
        }
        check(data.error_code, format_args!("reading {partition} at offset {offset}"))
            .map_err(|error| error.needing(Operation::Read, Resource::topic(partition.topic.as_str())))?;

        let diverging = &data.diverging_epoch;
        if diverging.end_offset >= 0 {
            let end = Offset::new(diverging.end_offset);
            return Err(diverged(LeaderEpoch::new(diverging.epoch), end, Offset::new(data.log_start_offset)));
        }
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
        self.offset_until(partition, spec, deadline_after(self.cluster.config().request_timeout)).await
    }

    async fn offset_until(
        &self,
        partition: &TopicPartition,
        spec: OffsetSpec,
        deadline: Instant,
    ) -> Result<Offset, ClientError> {
        let timestamp = match spec.lookup() {
            OffsetLookup::Known(offset) => return Ok(offset),
            OffsetLookup::Timestamp(timestamp) => timestamp,
        };

        let retry = || self.retry("listing offsets", partition).until(deadline);
        match retry().run(|| self.list_offset(partition, timestamp)).await? {
            // No record is that new.
            None => retry().run(|| self.list_offset(partition, LATEST)).await?.ok_or_else(|| {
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
        let partitions: Vec<_> =
            partitions.into_iter().map(|index| TopicPartition::new(topic.clone(), index)).collect();
        let found = self.offsets_of(partitions, spec, self.cluster.config().request_timeout).await;
        found.into_iter().map(|(at, offset)| Ok((at.partition, offset?))).collect()
    }

    /// The offsets that `spec` means in some partitions. Each has its own result, so a lost leader hides no
    /// others. After `timeout`, an unresolved partition gets its last error or a `Timeout`.
    pub async fn offsets_of(
        &self,
        partitions: impl IntoIterator<Item = TopicPartition>,
        spec: OffsetSpec,
        timeout: Duration,
    ) -> BTreeMap<TopicPartition, Result<Offset, ClientError>> {
        let deadline = deadline_after(timeout);
        let metadata = self.cluster.known();
        let mut by_leader: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for at in partitions {
            by_leader.entry(metadata.leader(&at.topic, at.partition)).or_default().push(at);
        }

        let each: Vec<_> =
            by_leader.into_iter().map(|(leader, led)| self.offsets_at(leader, led, spec, deadline)).collect();
        join_all(each).await.into_iter().flatten().collect()
    }

    /// Looks up all of a leader's partitions together, and then retries each that is left.
    #[boxed]
    async fn offsets_at(
        &self,
        leader: Option<BrokerId>,
        partitions: Vec<TopicPartition>,
        spec: OffsetSpec,
        deadline: Instant,
    ) -> Vec<(TopicPartition, Result<Offset, ClientError>)> {
        let mut listed = BTreeMap::new();
        if let Some(leader) = leader
            && let OffsetLookup::Timestamp(timestamp) = spec.lookup()
            && partitions.len() > 1
        {
            listed = self.list_together(leader, &partitions, timestamp, deadline).await;

            // No record of these partitions is that new.
            let at_end = listed.extract_if(.., |_, offset| offset.raw() < 0).map(|(partition, _)| partition);
            let at_end = Vec::from_iter(at_end);
            if !at_end.is_empty() {
                listed.extend(self.list_together(leader, &at_end, LATEST, deadline).await);
            }
        }

        let mut found = Vec::new();
        let mut retries = Vec::new();
        for partition in partitions {
            match listed.remove(&partition) {
                Some(offset) if offset.raw() >= 0 => found.push((partition, Ok(offset))),
                _ => retries.push(async move {
                    (partition.clone(), self.offset_until(&partition, spec, deadline).await)
                }),
            }
        }
        found.extend(join_all(retries).await);
        found
    }

    /// One ListOffsets request. The result lacks the partitions that have failed.
    async fn list_together(
        &self,
        leader: BrokerId,
        partitions: &[TopicPartition],
        timestamp: Timestamp,
        deadline: Instant,
    ) -> BTreeMap<TopicPartition, Offset> {
        let leader = BrokerAdmin::new(&self.cluster, Some(leader));
        let request = leader.list_offsets(partitions, timestamp, self.config.isolation);
        let Ok(Ok(results)) = timeout_at(deadline, request).await else { return BTreeMap::new() };

        results.into_iter().filter_map(|(partition, result)| Some((partition, result.ok()?.0))).collect()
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

    pub(crate) fn retry(&self, operation: &'static str, partition: &TopicPartition) -> Retry {
        self.cluster.retry(operation).read_only().refreshing(std::slice::from_ref(&partition.topic))
    }
}

pub(crate) const fn leader_hint<'a>(topic: &'a str, data: &PartitionData) -> LeaderHint<'a> {
    let leader = &data.current_leader;
    LeaderHint {
        topic,
        partition: data.partition_index,
        leader: leader.leader_id.0,
        epoch: leader.leader_epoch,
    }
}

/// Whether a response has a throttle time instead of partitions. In a fetch session it may just have no news.
pub(crate) const fn is_discarded(response: &FetchResponse) -> bool {
    response.throttle_time_ms > 0 && response.responses.is_empty()
}

fn missing(partition: &TopicPartition) -> ClientError {
    ClientError::refused(
        format!("{partition} is missing from the response"),
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    )
}

pub(crate) fn clamp(bytes: usize) -> i32 {
    i32::try_from(bytes).unwrap_or(i32::MAX)
}
