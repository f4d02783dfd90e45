//! The task of one share session. A session numbers its requests, so one is in flight at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::messages::{
    ShareAcknowledgeRequest, ShareFetchRequest, share_acknowledge_request as ack,
    share_fetch_request as fetch, share_fetch_response::PartitionData,
};
use loggos_protocol::kafka::{ApiKey, ErrorCode, KafkaRequest, StrBytes};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::acquired::Portion;
use super::config::AcquireMode;
use super::locks::{AckType, Acks, AcksByPartition, LockId, PartitionKey};
use super::state::{Activity, Ready, ShareState, Shared};
use crate::cluster::Lane;
use crate::connection::Connection;
use crate::consumer::received::Received;
use crate::error::ClientError;
use crate::fetch_size::FetchSize;
use crate::metadata::Metadata;
use crate::simple::clamp;
use crate::wire::{check_with, millis};

const OPEN_EPOCH: i32 = 0;
const CLOSE_EPOCH: i32 = -1;
/// The first version with renewal and the acquire mode.
const RENEW_VERSION: i16 = 2;
/// How long a fetch waits while acknowledgements, or other brokers' turns, queue behind it.
const SHORT_WAIT: Duration = Duration::from_millis(50);
/// The lock's duration until a broker has told it.
const DEFAULT_LOCK: Duration = Duration::from_secs(30);

enum Step {
    Connect,
    Fetch { partitions: BTreeSet<PartitionKey>, max_records: u32, wait: Duration },
    Acknowledge,
    Renew,
    Close,
}

pub struct Session {
    shared: Arc<Shared>,
    broker: BrokerId,
    connection: Option<Arc<Connection>>,
    epoch: i32,
    /// The partitions that the broker has in the session.
    partitions: BTreeSet<PartitionKey>,
    lock_duration: Duration,
    /// The acknowledgements or renewals of the request in flight.
    sent: AcksByPartition,
    fetch_size: FetchSize,
}

impl Session {
    pub async fn run(shared: Arc<Shared>, broker: BrokerId) {
        let partitions = BTreeSet::new();
        let sent = AcksByPartition::new();
        let lock_duration = DEFAULT_LOCK;
        let fetch_size = FetchSize::default();
        let mut session = Self {
            shared,
            broker,
            connection: None,
            epoch: OPEN_EPOCH,
            partitions,
            lock_duration,
            sent,
            fetch_size,
        };

        loop {
            let step = session.next_step().await;
            let is_last = matches!(step, Step::Close);
            let result = match step {
                Step::Connect => session.connect().await,
                Step::Fetch { partitions, max_records, wait } => {
                    session.fetch(partitions, max_records, wait).await
                }
                // Only a fetch opens a session, so there is none to close and no record is held.
                Step::Close if session.epoch == OPEN_EPOCH => Ok(()),
                step => session.acknowledge(&step).await,
            };

            session.finish(&result);
            if is_last {
                return;
            }
            if result.is_err() {
                sleep(session.shared.config.cluster.retry_backoff).await;
            }
        }
    }

    async fn next_step(&mut self) -> Step {
        let shared = Arc::clone(&self.shared);
        loop {
            let changed = shared.changed.notified();
            let renew_at = {
                let mut state = shared.state.lock();
                if let Some(step) = self.choose(&mut state) {
                    return step;
                }
                state.leader(self.broker).locks.renew_at()
            };

            match renew_at {
                Some(at) => drop(timeout(at.saturating_duration_since(Instant::now()), changed).await),
                None => changed.await,
            }
        }
    }

    /// Decides on the next request, and takes the acknowledgements that go with it.
    fn choose(&mut self, state: &mut ShareState) -> Option<Step> {
        let now = Instant::now();
        let is_closing = state.is_closing;
        let fetches = state.fetches;
        let max_records = state.max_records;
        let wait = self.fetch_wait(state);
        let leader = state.leader(self.broker);
        let Some(connection) = &self.connection else {
            return if is_closing {
                Some(Step::Close)
            } else {
                (!leader.partitions.is_empty()).then_some(Step::Connect)
            };
        };

        // Renewals go alone, since a group that forbids them would also reject what came with them.
        self.sent = leader.locks.renewals(now, self.lock_duration, self.shared.config.max_hold);
        if !self.sent.is_empty() && connection.version_of(ApiKey::ShareAcknowledge) >= Some(RENEW_VERSION) {
            leader.activity = Activity::Acknowledging;
            return Some(Step::Renew);
        }
        self.sent.clear();

        // A fetch would add the partition of an acknowledgement to the session.
        let can_carry = leader.locks.pending.keys().all(|key| leader.partitions.contains(key));
        let step = match wait {
            // The broker takes a release in the closing request for a record that was never tried.
            _ if is_closing && !leader.locks.pending.is_empty() => Step::Acknowledge,
            _ if is_closing => {
                leader.locks.release_all(now);
                Step::Close
            }
            Some(wait) if can_carry && !leader.partitions.is_empty() => {
                let wait = if leader.locks.is_empty() { wait } else { wait.min(SHORT_WAIT) };
                Step::Fetch { partitions: leader.partitions.clone(), max_records, wait }
            }
            _ if leader.locks.pending.is_empty() => return None,
            _ => Step::Acknowledge,
        };

        self.sent = std::mem::take(&mut leader.locks.pending);
        if !self.sent.is_empty() {
            leader.acks_begun += 1;
        }
        leader.activity = Activity::Acknowledging;
        if matches!(step, Step::Fetch { .. }) {
            leader.activity = Activity::Fetching;
            leader.last_fetch = fetches + 1;
            state.fetches += 1;
        }

        // In `RecordLimit` mode, another session may have left the turn to this one.
        self.shared.changed.notify_waiters();
        Some(step)
    }

    /// How long a fetch may wait; `None` if none is wanted from this broker now.
    fn fetch_wait(&self, state: &ShareState) -> Option<Duration> {
        let config = &self.shared.config;
        if state.receivers == 0 || !state.ready.is_empty() || state.fetch_error.is_some() {
            return None;
        }
        if config.acquire_mode == AcquireMode::BatchOptimized {
            return Some(config.max_wait);
        }

        let leaders = state.leaders.iter().filter(|(_, leader)| !leader.partitions.is_empty());
        let idle = leaders.clone().filter(|(_, leader)| leader.activity == Activity::Idle);
        let (next, _) = idle.min_by_key(|(_, leader)| leader.last_fetch)?;
        let is_taken = state.leaders.values().any(|leader| leader.activity == Activity::Fetching);
        if *next != self.broker || is_taken {
            return None;
        }

        Some(match leaders.count() {
            1 => config.max_wait,
            // An empty broker must not slow down the backlog of another.
            count if state.empty_fetches < count => Duration::ZERO,
            _ => config.max_wait.min(SHORT_WAIT),
        })
    }

    /// Ends a step. After an error the session's epoch is unknown, so it is closed with its connection.
    fn finish(&mut self, result: &Result<(), ClientError>) {
        let mut state = self.shared.state.lock();
        let unanswered =
            || ClientError::refused("a response lacks a partition", ErrorCode::UNKNOWN_SERVER_ERROR);
        // `confirm` has taken out all that the broker responded to, so the rest must not pass for accepted.
        for acks in std::mem::take(&mut self.sent).into_values() {
            state.confirm(acks, &Err(result.clone().err().unwrap_or_else(unanswered)));
        }

        if let Err(error) = result {
            tracing::debug!(%error, broker = %self.broker, "a share session has ended");
            if let Some(connection) = self.connection.take() {
                connection.disconnect("its share session failed");
            }
            self.epoch = OPEN_EPOCH;
            self.partitions = BTreeSet::new();
            state.lose(self.broker, |_| true, error);
            self.report(&mut state, error.clone());
        }

        let leader = state.leader(self.broker);
        leader.acks_ended = leader.acks_begun;
        leader.activity = if self.connection.is_some() { Activity::Idle } else { Activity::Disconnected };
        self.shared.changed.notify_waiters();
    }

    /// Leaves an error that new metadata may cure to the routing, and passes any other to the application.
    fn report(&self, state: &mut ShareState, error: ClientError) {
        if error.retriable_read() && error.code() != Some(ErrorCode::SHARE_SESSION_LIMIT_REACHED) {
            self.shared.reroute.notify_one();
        } else {
            state.fetch_error = Some(error);
        }
    }

    async fn connect(&mut self) -> Result<(), ClientError> {
        let shared = &self.shared;
        tokio::select! {
            connection = shared.cluster.connection(self.broker, Lane::Fetch) => self.connection = Some(connection?),
            () = shared.wait_for(|state| state.is_closing.then_some(())) => {}
        }
        Ok(())
    }

    async fn call<T: KafkaRequest>(
        &mut self,
        request: &T,
        wait: Duration,
    ) -> Result<T::Response, ClientError> {
        let cluster = &self.shared.cluster;
        let connection = self.connection.as_ref().ok_or(ClientError::Closed)?;
        let pending = connection.begin(request, wait + cluster.config().request_timeout).await?;
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);

        // A silent broker may stay in the cluster while others take over its partitions.
        let is_live = |metadata: &Metadata| {
            self.shared.reroute.notify_one();
            let mut state = self.shared.state.lock();
            let leader = state.leader(self.broker);
            let is_replaced = leader.activity == Activity::Fetching && leader.partitions.is_empty();
            metadata.brokers.contains_key(&self.broker) && !(is_replaced && self.sent.is_empty())
        };
        let topics = || self.shared.topics.clone();
        cluster.response_unless_replaced(connection.as_ref(), pending, wait, topics, is_live).await
    }

    async fn acknowledge(&mut self, step: &Step) -> Result<(), ClientError> {
        let is_renewal = matches!(step, Step::Renew);
        let sent_at = Instant::now();
        let partitions = self.sent.iter().map(|(&(topic, index), acks)| {
            let batches = acks.batches().into_iter().map(|(first, last, kind)| {
                let batch = ack::AcknowledgementBatch::default().with_acknowledge_types(vec![kind as i8]);
                batch.with_first_offset(first).with_last_offset(last)
            });
            let partition = ack::AcknowledgePartition::default().with_partition_index(index);
            (topic, partition.with_acknowledgement_batches(batches.collect()))
        });
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(self.shared.group.clone()))
            .with_member_id(Some(self.shared.member.clone()))
            .with_share_session_epoch(if matches!(step, Step::Close) { CLOSE_EPOCH } else { self.epoch })
            .with_is_renew_ack(is_renewal)
            .with_topics(by_topic_id(partitions, |id, partitions| {
                ack::AcknowledgeTopic::default().with_topic_id(id).with_partitions(partitions)
            }));

        let response = self.call(&request, Duration::ZERO).await?;
        check_with(response.error_code, response.error_message, "acknowledging records")?;
        self.note_lock_duration(response.acquisition_lock_timeout_ms);

        let shared = Arc::clone(&self.shared);
        let mut state = shared.state.lock();
        for topic in response.responses {
            for data in topic.partitions {
                let key = (topic.topic_id, data.partition_index);
                if is_renewal && let Some(renewals) = self.sent.get(&key) {
                    if data.error_code == 0 {
                        state.leader(self.broker).locks.renewed(key, renewals, sent_at + self.lock_duration);
                    } else {
                        let partition = state.name(key);
                        let code = ErrorCode::new(data.error_code);
                        tracing::warn!(%partition, %code, "locks were not renewed; their records will be delivered again");
                    }
                }
                self.confirm(&mut state, key, data.error_code, data.error_message);
            }
        }
        Ok(())
    }

    fn confirm(&mut self, state: &mut ShareState, key: PartitionKey, code: i16, message: Option<StrBytes>) {
        let Some(acks) = self.sent.remove(&key) else { return };
        let result = check_with(code, message, format_args!("acknowledging records of {}", state.name(key)));
        state.confirm(acks, &result);
    }

    fn note_lock_duration(&mut self, duration_ms: i32) {
        if duration_ms > 0 {
            self.lock_duration = Duration::from_millis(duration_ms.unsigned_abs().into());
        }
    }

    fn fetch_request(&self, wanted: &BTreeSet<PartitionKey>) -> ShareFetchRequest {
        let named = wanted.iter().filter(|key| !self.partitions.contains(key) || self.sent.contains_key(key));
        let partitions = named.map(|key| {
            let batches = self.sent.get(key).map(Acks::batches).unwrap_or_default();
            let batches = batches.into_iter().map(|(first, last, kind)| {
                let batch = fetch::AcknowledgementBatch::default().with_acknowledge_types(vec![kind as i8]);
                batch.with_first_offset(first).with_last_offset(last)
            });
            let partition = fetch::FetchPartition::default().with_partition_index(key.1);
            (key.0, partition.with_acknowledgement_batches(batches.collect()))
        });

        ShareFetchRequest::default()
            .with_group_id(Some(self.shared.group.clone()))
            .with_member_id(Some(self.shared.member.clone()))
            .with_share_session_epoch(self.epoch)
            .with_min_bytes(1)
            .with_max_bytes(clamp(self.fetch_size.cap(self.shared.config.max_bytes as usize)))
            .with_share_acquire_mode(self.shared.config.acquire_mode as i8)
            .with_topics(by_topic_id(partitions, |id, partitions| {
                fetch::FetchTopic::default().with_topic_id(id).with_partitions(partitions)
            }))
            .with_forgotten_topics_data(by_topic_id(
                self.partitions.difference(wanted).copied(),
                |id, indexes| fetch::ForgottenTopic::default().with_topic_id(id).with_partitions(indexes),
            ))
    }

    async fn fetch(
        &mut self,
        wanted: BTreeSet<PartitionKey>,
        max_records: u32,
        wait: Duration,
    ) -> Result<(), ClientError> {
        let max_records = i32::try_from(max_records.max(1)).unwrap_or(i32::MAX);
        let request = self.fetch_request(&wanted).with_max_wait_ms(millis(wait));
        let response =
            self.call(&request.with_max_records(max_records).with_batch_size(max_records), wait).await?;
        let what = format!("fetching for share group '{}'", self.shared.config.group);
        check_with(response.error_code, response.error_message, what)?;
        self.partitions = wanted;
        self.note_lock_duration(response.acquisition_lock_timeout_ms);
        if response.throttle_time_ms > 0 && response.responses.is_empty() {
            self.note_discarded();
        } else {
            self.fetch_size.note_served();
        }

        let mut has_records = false;
        let mut has_errors = false;
        for topic in response.responses {
            for data in topic.partitions {
                has_records |= !data.acquired_records.is_empty();
                has_errors |= data.error_code != 0;
                self.receive((topic.topic_id, data.partition_index), data);
            }
        }

        self.shared
            .update(|state| state.empty_fetches = if has_records { 0 } else { state.empty_fetches + 1 });
        if has_errors && !has_records {
            // Such a response comes at once.
            sleep(self.shared.config.cluster.retry_backoff).await;
        }
        Ok(())
    }

    /// Asks for less from now on. A quota that is too low is only a warning, because an error would end the
    /// session, and so release the records that the application is working on.
    fn note_discarded(&mut self) {
        let cluster = &self.shared.cluster;
        self.fetch_size.note_discarded(self.shared.config.max_bytes as usize, Instant::now());

        if self.fetch_size.is_starved(cluster.config().request_timeout)
            && let Some(connection) = &self.connection
        {
            cluster.warn("fetching for a share group", &connection.quota_too_low());
        }
    }

    fn receive(&mut self, key: PartitionKey, data: PartitionData) {
        let portion = Portion::of(&data);
        let acquired = Instant::now();
        let broker = self.broker;
        let shared = Arc::clone(&self.shared);
        let mut state = shared.state.lock();
        self.confirm(&mut state, key, data.acknowledge_error_code, data.acknowledge_error_message);

        let Some(partition) = state.names.get(&key).cloned() else { return };
        if let Err(error) =
            check_with(data.error_code, data.error_message, format_args!("fetching {partition}"))
        {
            if error.code() == Some(ErrorCode::NOT_LEADER_OR_FOLLOWER) {
                state.lose(broker, |lost| lost == key, &error);
            }
            self.report(&mut state, error);
        }
        if let Some(error) = portion.error {
            self.report(&mut state, error.into());
        }

        // Only offsets without a record are given up as gaps. Those of a corrupt or missing batch are
        // released, so that they are delivered again.
        for (ranges, kind) in [(portion.gaps, AckType::Gap), (portion.unread, AckType::Release)] {
            for offsets in ranges {
                state.leader(broker).locks.pending.entry(key).or_default().add(offsets, kind);
            }
        }

        for (record, delivery_count) in portion.records {
            let lock = LockId { partition: key, offset: record.offset.raw(), acquired };
            if state.leader(broker).locks.acquire(lock, self.lock_duration) {
                let message = Received { partition: partition.clone(), record };
                state.ready.push_back(Ready { message, delivery_count, broker, lock });
            }
        }
    }
}

fn by_topic_id<P, T>(entries: impl Iterator<Item = (Uuid, P)>, topic: impl Fn(Uuid, Vec<P>) -> T) -> Vec<T> {
    let mut topics: BTreeMap<Uuid, Vec<P>> = BTreeMap::new();
    for (id, entry) in entries {
        topics.entry(id).or_default().push(entry);
    }
    topics.into_iter().map(|(id, entries)| topic(id, entries)).collect()
}
