//! Writes records to dead-letter topics (KIP-1191). A record stays in the state `archiving` until all in-sync
//! replicas of the dead-letter partition have its dead letter.
//!
//! Each dead-letter partition (a *target*) has one task, which serves the share partitions in turn, so a hung
//! target blocks no other. A batch's producer id and sequence are stored in the registry before the batch is
//! sent, so no retry or failover adds a duplicate.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use loggos_protocol::ids::{PartitionId, Sequence, TopicName};
use loggos_protocol::kafka::{ErrorCode, redrive};
use loggos_share::Fate;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::claim::{DeadLetterAttempts, SharePartitionClaim};
use super::dead_letter_batch::{self, LetterBatch, LetterError, LetterLimits};
use super::{SharePartitionManager, ShareServices};
use crate::config::TopicConfig;
use crate::config::keys::topic::{errors_deadletterqueue_group_enable as ENABLE, max_message_bytes};
use crate::controller::TopicSpec;
use crate::metadata::TopicView;
use crate::partition::remote_log::cold::RemoteReadError;
use crate::tasks;

/// The most batches that are built concurrently. Each needs the memory of one source batch and one record.
const BUILDERS: usize = 2;
/// The total size of the dead-letter batches in flight. Each dead-letter partition has one batch in flight,
/// and gets an equal share.
const ALL_BATCHES_BYTES: usize = 16 << 20;
/// The task that writes to a dead-letter partition ends after this long without any dead letters.
const IDLE_TIME: Duration = Duration::from_secs(600);
const PRODUCE_TIMEOUT: Duration = Duration::from_millis(2500);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

type Target = (TopicName, PartitionId);

/// Builds and produces the batches of dead letters. Shared by the tasks that each write to one dead-letter
/// partition.
struct DeadLetterWriter {
    shares: Arc<SharePartitionManager>,
    services: Arc<ShareServices>,
    builders: Semaphore,
    targets: AtomicUsize,
}

pub(super) struct DeadLetters {
    writer: Arc<DeadLetterWriter>,
    /// For each dead-letter partition, the queue of share partitions that have records for it. A share
    /// partition is in at most one queue, and only once, which bounds the queues.
    queues: HashMap<Target, mpsc::UnboundedSender<Arc<SharePartitionClaim>>>,
    tasks: JoinSet<()>,
}

impl DeadLetters {
    pub fn new(shares: Arc<SharePartitionManager>, services: Arc<ShareServices>) -> Self {
        let writer = DeadLetterWriter {
            shares,
            services,
            builders: Semaphore::new(BUILDERS),
            targets: AtomicUsize::new(0),
        };
        Self { writer: Arc::new(writer), queues: HashMap::new(), tasks: JoinSet::new() }
    }

    /// If the share partition `claim` has dead letters to write, queues it for the task that writes to its
    /// dead-letter partition.
    pub fn poll(&mut self, claim: &Arc<SharePartitionClaim>) {
        let table = &self.writer.shares.table;
        let mut attempts = claim.letters.lock();
        if attempts.is_running || attempts.failed_at.is_some_and(|at| at.elapsed() < RETRY_PAUSE) {
            return;
        }
        if dead_letter_batch::due(claim, 1).is_none() {
            *attempts = DeadLetterAttempts::default();
            return;
        }

        let Some(name) = dead_letter_batch::target(&claim.account.config(table), &claim.partition) else {
            // The group no longer has a dead-letter topic for these records, so they count as dropped.
            let _ = claim.change(|state| {
                while let letters = state.letters(usize::MAX)
                    && !letters.records.is_empty()
                {
                    state.archive_letters(&letters, &vec![Fate::Dropped; letters.records.len()]);
                }
            });
            *attempts = DeadLetterAttempts::default();
            return;
        };

        while self.tasks.try_join_next().is_some() {
            self.queues.retain(|_, queue| !queue.is_closed());
        }

        let partitions = table.view().topics.get(&name).map_or(1, |topic| topic.partitions.len().max(1));
        let target = (name, PartitionId::new(claim.partition.id().raw() % partitions as i32));
        let queue = self.queues.entry(target).or_insert_with_key(|target| {
            let (queue, claims) = mpsc::unbounded_channel();
            self.tasks.spawn(tasks::child(Arc::clone(&self.writer).run(target.clone(), claims)));
            queue
        });
        attempts.is_running = queue.send(Arc::clone(claim)).is_ok();
        self.writer.targets.store(self.queues.len(), Ordering::Relaxed);
    }
}

fn end_turn(claim: &SharePartitionClaim, error: Option<&LetterError>) {
    let error = error.map(LetterError::to_string);
    let mut attempts = claim.letters.lock();
    if error != attempts.error
        && let Some(error) = &error
    {
        let group = &claim.group;
        let topic = claim.partition.topic();
        let partition = claim.partition.id();
        tracing::warn!(%group, %topic, %partition, error, "can't write dead letters; keeping their records and retrying");
    }

    *attempts =
        DeadLetterAttempts { failed_at: error.as_ref().map(|_| Instant::now()), error, is_running: false };
    claim.schedule(Duration::ZERO);
}

impl DeadLetterWriter {
    async fn run(
        self: Arc<Self>,
        target: Target,
        mut claims: mpsc::UnboundedReceiver<Arc<SharePartitionClaim>>,
    ) {
        loop {
            match timeout(IDLE_TIME, claims.recv()).await {
                Ok(Some(claim)) => {
                    let error = self.write_next(&target, &claim).await.err();
                    while error.as_ref().is_some_and(LetterError::is_outage)
                        && let Ok(other) = claims.try_recv()
                    {
                        end_turn(&other, error.as_ref());
                    }
                    end_turn(&claim, error.as_ref());
                }
                Ok(None) => return,
                // The task has been idle for `IDLE_TIME`. Close the queue instead of returning, so that the
                // loop still serves anything that was queued at the last moment.
                Err(_) => claims.close(),
            }
        }
    }

    /// Writes one batch of a share partition's dead letters to the given dead-letter partition. If the
    /// outcome of the last batch is unknown, sends that batch again instead of a new one.
    async fn write_next(
        &self,
        (name, partition): &Target,
        claim: &Arc<SharePartitionClaim>,
    ) -> Result<(), LetterError> {
        let (topic, limits) = self.topic(name).await?;
        let Some(mut letters) = self.build(claim, limits).await? else { return Ok(()) };
        let (producer_id, sequence) = match letters.take_producer(claim) {
            Some(producer) => producer,
            None => (
                self.services.admin.next_producer_id().await.map_err(LetterError::ProducerId)?,
                Sequence::new(0),
            ),
        };

        let Some(write) = letters.prepare(claim, producer_id, sequence) else { return Ok(()) };
        match claim.wait_until_durable(write, Instant::now()).await {
            Err(_) if claim.has_ended() => return Ok(()),
            stored => stored.map_err(LetterError::Store)?,
        }

        let sent = self.services.peers.produce(&topic, *partition, letters.batch.to_bytes(), PRODUCE_TIMEOUT);
        let produced = sent.await;
        letters.conclude(claim, name, produced)
    }

    async fn build(
        &self,
        claim: &Arc<SharePartitionClaim>,
        limits: LetterLimits,
    ) -> Result<Option<LetterBatch>, LetterError> {
        let _permit = self.builders.acquire().await;
        let shares = Arc::clone(&self.shares);
        let claim = Arc::clone(claim);
        let batch_bytes = ALL_BATCHES_BYTES / self.targets.load(Ordering::Relaxed).max(1);
        // Turn a panic in `build_letters` into an error. Otherwise a client's record that causes a panic
        // would crash each broker that becomes the partition's leader.
        let built = tokio::task::spawn_blocking(move || shares.build_letters(&claim, batch_bytes, limits));
        built.await.or(Err(LetterError::Read(ErrorCode::UNKNOWN_SERVER_ERROR)))?.map_err(
            |error| match error {
                RemoteReadError::Failed(code) => LetterError::Read(code),
                RemoteReadError::Pending => LetterError::Downloading,
            },
        )
    }

    /// Looks up or creates the dead-letter topic, and returns it with its limits on batches.
    async fn topic(&self, name: &TopicName) -> Result<(Arc<TopicView>, LetterLimits), LetterError> {
        let broker = self.shares.table.configs();
        let topic = if broker.errors_deadletterqueue_auto_create_topics_enable {
            let max_bytes = redrive::LETTER_BYTES_MAX.to_string();
            let configs = [(ENABLE.name, "true"), (max_message_bytes.name, &max_bytes)];
            let spec = TopicSpec::single_partition(name.clone(), &configs, false);
            self.services.admin.ensure_topic(&spec, RETRY_PAUSE).await?
        } else {
            self.services.groups.metadata.view().topics.get(name).cloned()
        };
        let topic = topic.ok_or_else(|| LetterError::NoTopic(name.clone()))?;

        let config = TopicConfig::new(&topic.configs, &broker);
        if !config.errors_deadletterqueue_group_enable {
            return Err(LetterError::NotEnabled(name.clone()));
        }
        if config.cleanup_policy.compact {
            return Err(LetterError::Compacted(name.clone()));
        }
        Ok((topic, LetterLimits { max_bytes: config.max_message_bytes, compression: config.compression() }))
    }
}
