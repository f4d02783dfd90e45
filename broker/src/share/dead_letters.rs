//! Writes dead letters (KIP-1191): a record stays archiving until all in-sync replicas of the target have its
//! letter.
//!
//! Each target partition has a task with an idempotent producer, at which claims take turns. So a target that
//! hangs holds up no other, and a retry adds no copy.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{
    PartitionId, ProducerEpoch, ProducerId, Sequence, TopicId, TopicName, TopicPartition,
};
use loggos_protocol::kafka::{ErrorCode, produce, redrive};
use loggos_share::Fate;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::claim::{Attempts, Claim};
use super::letter::{self, LetterBatch};
use super::{Services, Shares};
use crate::config::TopicConfig;
use crate::config::keys::topic::{errors_deadletterqueue_group_enable as ENABLE, max_message_bytes};
use crate::controller::{AdminError, Placement, TopicSpec};
use crate::metadata::TopicView;
use crate::partition::tier::cold::Unready;
use crate::tasks;

/// The batches that are built at the same time, each in the memory of one source batch and one record.
const BUILDERS: usize = 2;
/// The size of a batch, and that of one for each target together. A single letter may be larger.
const BATCH_BYTES: usize = 512 << 10;
const ALL_BATCHES_BYTES: usize = 16 << 20;
/// How long a target's task and producer id are kept without letters.
const IDLE_TIME: Duration = Duration::from_secs(600);
const PRODUCE_VERSION: i16 = 9;
/// Below the deadline of a call to a peer.
const PRODUCE_TIMEOUT: Duration = Duration::from_millis(2500);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
enum LetterError {
    #[error("the topic {0} doesn't exist")]
    NoTopic(TopicName),
    #[error("the topic {0} lacks errors.deadletterqueue.group.enable=true")]
    NotEnabled(TopicName),
    #[error("the topic {0} is compacted, which would remove letters")]
    Compacted(TopicName),
    #[error("the topic can't be created: {0}")]
    Create(#[from] AdminError),
    #[error("no producer id is available: {0}")]
    ProducerId(AdminError),
    #[error("the record can't be read: {0}")]
    Read(ErrorCode),
    #[error("the record is being downloaded from the object store")]
    Downloading,
    #[error("the leader of {0} doesn't respond")]
    Unreachable(TopicName),
    #[error("the topic {0} rejects the letters: {1}")]
    Rejected(TopicName, ErrorCode),
}

type Target = (TopicName, PartitionId);

struct Writer {
    shares: Arc<Shares>,
    services: Arc<Services>,
    builders: Semaphore,
    targets: AtomicUsize,
}

/// The producer of one target partition.
struct Producer {
    topic: TopicId,
    id: ProducerId,
    sequence: Sequence,
    /// It may have been appended, so it is sent again unchanged.
    unconfirmed: Option<(Weak<Claim>, LetterBatch)>,
}

pub(super) struct DeadLetters {
    writer: Arc<Writer>,
    /// A claim is in at most one, and only once.
    queues: HashMap<Target, mpsc::UnboundedSender<Arc<Claim>>>,
    tasks: JoinSet<()>,
}

impl DeadLetters {
    pub fn new(shares: Arc<Shares>, services: Arc<Services>) -> Self {
        let writer =
            Writer { shares, services, builders: Semaphore::new(BUILDERS), targets: AtomicUsize::new(0) };
        Self { writer: Arc::new(writer), queues: HashMap::new(), tasks: JoinSet::new() }
    }

    /// Queues a claim at its target, if it has letters that are due.
    pub fn poll(&mut self, claim: &Arc<Claim>) {
        let (table, mut attempts) = (&self.writer.shares.table, claim.letters.lock());
        if attempts.is_running || attempts.failed_at.is_some_and(|at| at.elapsed() < RETRY_PAUSE) {
            return;
        }
        if letter::due(claim, 1).is_none() {
            *attempts = Attempts::default();
            return;
        }
        let Some(name) = letter::target(&claim.account.config(table), &claim.partition) else {
            let _ = claim.change(|state| {
                let letters = state.letters(usize::MAX);
                state.archive_letters(&letters, &vec![Fate::Dropped; letters.records.len()]);
            });
            *attempts = Attempts::default();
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

fn end_turn(claim: &Claim, error: Option<&LetterError>) {
    let (error, mut attempts) = (error.map(LetterError::to_string), claim.letters.lock());
    if let Some(error) = error.as_ref().filter(|_| error != attempts.error) {
        let (group, topic, partition) = (&claim.group, claim.partition.topic(), claim.partition.id());
        tracing::warn!(%group, %topic, %partition, error, "can't write dead letters; keeping their records and retrying");
    }
    *attempts = Attempts { failed_at: error.as_ref().map(|_| Instant::now()), error, is_running: false };
    claim.schedule(super::TICK);
}

impl Writer {
    async fn run(self: Arc<Self>, target: Target, mut claims: mpsc::UnboundedReceiver<Arc<Claim>>) {
        let mut producer = None;
        loop {
            match timeout(IDLE_TIME, claims.recv()).await {
                Ok(Some(claim)) => {
                    let error = self.write_next(&target, &mut producer, &claim).await.err();
                    // The others would only wait for the same batch.
                    while producer.as_ref().is_some_and(|producer| producer.unconfirmed.is_some())
                        && let Ok(other) = claims.try_recv()
                    {
                        end_turn(&other, error.as_ref());
                    }
                    end_turn(&claim, error.as_ref());
                }
                Ok(None) => return,
                Err(_) => claims.close(),
            }
        }
    }

    /// Sends the unconfirmed batch, or else the claim's next.
    async fn write_next(
        &self,
        (name, partition): &Target,
        slot: &mut Option<Producer>,
        claim: &Arc<Claim>,
    ) -> Result<(), LetterError> {
        let (topic, max_bytes) = self.topic(name).await?;
        let is_orphan = |(owner, _): &(Weak<Claim>, _)| owner.upgrade().is_none_or(|owner| owner.has_ended());
        slot.take_if(|producer| {
            producer.topic != topic.id || producer.unconfirmed.as_ref().is_some_and(is_orphan)
        });
        let producer = match slot {
            Some(producer) => producer,
            None => {
                let id = self.services.admin.next_producer_id().await.map_err(LetterError::ProducerId)?;
                slot.insert(Producer { topic: topic.id, id, sequence: Sequence::new(0), unconfirmed: None })
            }
        };
        let (owner, letters) = match producer.unconfirmed.take() {
            Some(unconfirmed) => unconfirmed,
            None => {
                let Some(mut letters) = self.build(claim, max_bytes).await? else { return Ok(()) };
                letters.batch.restamp_producer(producer.id, ProducerEpoch::new(0), producer.sequence);
                producer.sequence = producer.sequence.plus(letters.batch.header.record_count);
                (Arc::downgrade(claim), letters)
            }
        };
        let result = self.produce(&topic, *partition, &letters.batch).await;
        match &result {
            Ok(()) => owner.upgrade().iter().for_each(|owner| letters.confirm(owner)),
            Err(LetterError::Rejected(_, code)) if !code.retriable() => *slot = None,
            Err(_) => producer.unconfirmed = Some((owner, letters)),
        }
        result
    }

    async fn build(&self, claim: &Arc<Claim>, max_bytes: usize) -> Result<Option<LetterBatch>, LetterError> {
        let (_permit, shares, claim) =
            (self.builders.acquire().await, Arc::clone(&self.shares), Arc::clone(claim));
        let batch_bytes = BATCH_BYTES.min(ALL_BATCHES_BYTES / self.targets.load(Ordering::Relaxed).max(1));
        // Not a child of the task: a panic over a client's record would end each of its leaders in turn.
        let built = tokio::task::spawn_blocking(move || shares.build_letters(&claim, batch_bytes, max_bytes));
        built.await.or(Err(LetterError::Read(ErrorCode::UNKNOWN_SERVER_ERROR)))?.map_err(
            |error| match error {
                Unready::Failed(code) => LetterError::Read(code),
                Unready::Pending => LetterError::Downloading,
            },
        )
    }

    /// The target, and the largest batch that it takes.
    async fn topic(&self, name: &TopicName) -> Result<(Arc<TopicView>, usize), LetterError> {
        let (admin, metadata, broker) =
            (&self.services.admin, &self.services.groups.metadata, self.shares.table.configs());
        let mut view = metadata.view();
        if !view.topics.contains_key(name) && broker.errors_deadletterqueue_auto_create_topics_enable {
            let spec = TopicSpec {
                name: name.clone(),
                placement: Placement::Automatic { partitions: 1, factor: -1 },
                configs: [
                    (ENABLE.name.to_owned(), "true".to_owned()),
                    (max_message_bytes.name.to_owned(), redrive::LETTER_BYTES_MAX.to_string()),
                ]
                .into(),
                is_internal: false,
            };
            admin.create_topic(&admin.check_topic(&spec).await?).await?;
            view =
                metadata.wait_for(RETRY_PAUSE, |view| view.topics.contains_key(name)).await.unwrap_or(view);
        }
        let topic = view.topics.get(name).ok_or_else(|| LetterError::NoTopic(name.clone()))?;
        let config = TopicConfig::new(&topic.configs, &broker);
        if !config.errors_deadletterqueue_group_enable {
            return Err(LetterError::NotEnabled(name.clone()));
        }
        if config.cleanup_policy.compact {
            return Err(LetterError::Compacted(name.clone()));
        }
        Ok((Arc::clone(topic), config.max_message_bytes))
    }

    async fn produce(
        &self,
        topic: &TopicView,
        partition: PartitionId,
        batch: &Batch,
    ) -> Result<(), LetterError> {
        let unreachable = || LetterError::Unreachable(topic.name.clone());
        let leader = topic.partitions.get(&partition).ok_or_else(unreachable)?.leader;
        let target = TopicPartition::new(topic.name.clone(), partition);
        let request = produce::request([(&target, batch.to_bytes())], PRODUCE_TIMEOUT);
        let response =
            self.services.peers.call(leader, &request, PRODUCE_VERSION).await.ok_or_else(unreachable)?;
        let code = ErrorCode::new(produce::only_result(response).ok_or_else(unreachable)?.error_code);
        code.ok().map_err(|code| LetterError::Rejected(topic.name.clone(), code))
    }
}
