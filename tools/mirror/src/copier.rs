//! Moves batches: one fetch per source broker and one round of writes per target broker are in flight, with
//! a bounded queue per partition between them.
//!
//! Errors that pass are retried here. Any other stops only its partition, until it is started anew.
//!
//! A record keeps its offset, so the target's end is the only progress. A *piece* is one write: a batch, or
//! markers that fill a gap. Pieces are queued without gaps, and sent until they are acknowledged. A target
//! with *given offsets* appends a batch only at the offset that it names, and so none twice or out of order.
//! Any other target gets one piece at a time, and the writer checks where it has landed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use loggos_client::simple::FetchFrom;
use loggos_client::{ClientError, Cluster, EpochHistory, SimpleConsumer};
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, TopicName, TopicPartition};
use loggos_registry::clock;
use loggos_runtime::log_queue;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::error::Trouble;
use crate::recreated::{TopicIds, is_gone};
use crate::shape::{Found, Piece, Rules, ShapeError, Shaped, shape};
use crate::status::Status;
use crate::writer::{self, Failure, Identity, Write, Written};

/// The longest wait of a fetch, and that of one which leaves partitions out.
const FETCH_WAIT: Duration = Duration::from_millis(500);
const SHORT_WAIT: Duration = Duration::from_millis(10);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
/// The queued bytes of a partition, and of all, at which fetching pauses.
const QUEUE_BYTES: usize = 4 << 20;
const QUEUES_BYTES: usize = 48 << 20;
/// The bytes of one round of writes, and its requests; a connection has room for 64.
const ROUND_BYTES: usize = 16 << 20;
const ROUND_REQUESTS: usize = 60;

/// How a partition is copied, and how far it has got.
#[derive(Clone, Debug)]
pub struct PartitionCopy {
    /// The partition in the target.
    pub target: TopicPartition,
    pub ids: TopicIds,
    pub rules: Rules,
    /// The producer that writes the copy. Absent with given offsets.
    pub identity: Option<Identity>,
    /// Where copying ends, if it does.
    pub goal: Option<Offset>,
    /// The next offset to fetch.
    pub position: Offset,
    /// The source's leader epochs up to `position`.
    pub epochs: EpochHistory,
    /// The end of the copy.
    pub acknowledged: Offset,
    /// The source's high watermark.
    pub source_end: Offset,
    /// Whether an open transaction begins at `position`.
    pub is_held: bool,
    /// No offset from here on was missing in the source.
    pub last_gap: Offset,
    /// From the first to the last offset that the source deleted before it was fetched.
    pub lost: Option<Range<Offset>>,
    /// The last error since any progress.
    pub trouble: Option<Trouble>,
    /// When the copy stopped, because of `trouble` or to be released.
    pub stopped: Option<Instant>,
}

impl PartitionCopy {
    pub fn is_done(&self) -> bool {
        self.goal.is_some_and(|goal| self.acknowledged >= goal)
    }
}

#[derive(Debug)]
struct Flow {
    copy: PartitionCopy,
    /// Tells its responses from those of an earlier flow of the partition.
    number: u64,
    /// The pieces that are not acknowledged.
    queue: VecDeque<Piece>,
    bytes: usize,
    is_fetching: bool,
    is_writing: bool,
    /// The last response had no room for its next batch.
    is_starved: bool,
    not_before: Instant,
}

impl Flow {
    /// Where the copy ends after the queue.
    fn end(&self) -> Offset {
        self.queue.back().map_or(self.copy.acknowledged, |piece| piece.offsets().end)
    }

    fn fail(&mut self, failure: Failure) {
        self.not_before = Instant::now() + RETRY_BACKOFF;
        self.copy.trouble = Some(match failure {
            Failure::Retry(trouble) => trouble,
            Failure::Stop(trouble) => {
                self.stop();
                trouble
            }
        });
    }

    /// Dropping the queue loses nothing: the next start fetches again from the target's end.
    fn stop(&mut self) {
        self.copy.stopped = Some(Instant::now());
        self.bytes = 0;
        self.queue.clear();
    }

    fn fetched(&mut self, outcome: Result<Chunk, Trouble>) {
        let copy = &mut self.copy;
        match outcome {
            Ok(Chunk { pieces, next, epoch_ends, readable_end, high_watermark, has_gaps }) => {
                self.is_starved = next == copy.position && next < readable_end;
                copy.position = next;
                copy.epochs.advance(&epoch_ends);
                copy.epochs = copy.epochs.moved_to(next);
                copy.source_end = high_watermark;
                copy.is_held = (readable_end..high_watermark).contains(&next);
                if has_gaps {
                    copy.last_gap = next;
                }

                self.bytes += pieces.iter().map(Piece::bytes).sum::<usize>();
                self.queue.extend(pieces);
                // With pieces to write, only their acknowledgement counts as progress.
                if self.queue.is_empty() {
                    copy.trouble = None;
                }
            }
            // Retention has overtaken the mirror, so the deleted records become a gap.
            Err(Trouble::Partition(_, ClientError::OffsetOutOfRange { offset, log_start, .. }))
                if offset < log_start =>
            {
                copy.position = log_start;
                copy.epochs = EpochHistory::at(log_start);
                let first_lost = copy.lost.as_ref().map_or(offset, |earlier| earlier.start);
                copy.lost = Some(first_lost..log_start);
            }
            // The queue may have records that the source has lost, so it is not written.
            Err(trouble @ Trouble::Partition(_, ClientError::Diverged { .. })) => {
                self.fail(Failure::Stop(trouble))
            }
            // What was fetched before the trouble is still written.
            Err(_) if !self.queue.is_empty() => self.not_before = Instant::now() + RETRY_BACKOFF,
            Err(
                trouble @ (Trouble::Deleted(_) | Trouble::Partition(_, ClientError::OffsetOutOfRange { .. })),
            ) => {
                self.fail(Failure::Stop(trouble));
            }
            Err(trouble) if trouble.is_lasting() => self.fail(Failure::Stop(trouble)),
            Err(trouble) => self.fail(Failure::Retry(trouble)),
        }
    }

    fn written(&mut self, written: Written) {
        // `stop` may have emptied the queue during the write. `acknowledged` then stays too low, until the
        // next start reads the target's end.
        for piece in self.queue.drain(..written.pieces.min(self.queue.len())) {
            self.bytes -= piece.bytes();
            self.copy.acknowledged = piece.offsets().end;
            self.copy.trouble = None;
            if let Piece::Batch(batch) = piece {
                Status::count(batch.header.record_count.unsigned_abs().into());
                if let Some(producer) = self.copy.identity.as_mut().and_then(|own| own.producer.as_mut()) {
                    producer.base_sequence = producer.base_sequence.plus(batch.header.record_count);
                }
            }
        }

        if let Some(failure) = written.failure {
            self.fail(failure);
        }
    }
}

/// A partition's share of a fetch.
struct Read {
    from: FetchFrom,
    target: TopicPartition,
    number: u64,
    end: Offset,
    rules: Rules,
    source_id: Option<String>,
    goal: Option<Offset>,
}

/// What a fetch has brought for one partition.
struct Chunk {
    pieces: Vec<Piece>,
    next: Offset,
    epoch_ends: Vec<(LeaderEpoch, Offset)>,
    readable_end: Offset,
    high_watermark: Offset,
    has_gaps: bool,
}

/// At most one task of each is in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Fetch(BrokerId),
    Write(BrokerId),
    RefreshSource,
    RefreshTarget,
}

enum Outcome {
    Fetched(Result<Chunk, Trouble>),
    Written(Written),
}

/// What a task has achieved for each partition, with the number of its flow.
type Outcomes = Vec<(TopicPartition, u64, Outcome)>;

#[derive(Default)]
struct Tasks {
    running: JoinSet<(Task, Outcomes)>,
    busy: BTreeSet<Task>,
}

impl Tasks {
    fn spawn(&mut self, task: Task, work: impl Future<Output = Outcomes> + Send + 'static) {
        if self.busy.insert(task) {
            self.running.spawn(async move { (task, work.await) });
        }
    }

    fn refresh(&mut self, task: Task, cluster: &Cluster, topics: BTreeSet<TopicName>) {
        if !topics.is_empty() {
            let cluster = cluster.clone();
            let topics = Vec::from_iter(topics);
            self.spawn(task, async move {
                // If this fails too, the next attempt says why.
                let _ = cluster.refresh(&topics).await;
                sleep(RETRY_BACKOFF).await;
                Vec::new()
            });
        }
    }
}

#[derive(Debug, Default)]
struct Flows {
    by_source: BTreeMap<TopicPartition, Flow>,
    started: u64,
}

/// All partitions that this mirror copies now. They move only while [`run`](Self::run) is polled.
#[derive(Debug)]
pub struct Copier {
    from: SimpleConsumer,
    to: Cluster,
    flows: Mutex<Flows>,
    work: Notify,
    /// Notified when a partition stops, and when none is on its way to a goal any more.
    pub attention: Notify,
}

impl Copier {
    pub fn new(from: SimpleConsumer, to: Cluster) -> Self {
        Self { from, to, flows: Mutex::default(), work: Notify::new(), attention: Notify::new() }
    }

    pub fn start(&self, source_tp: TopicPartition, copy: PartitionCopy) {
        let mut flows = self.flows.lock();
        flows.started += 1;
        let flow = Flow {
            copy,
            number: flows.started,
            queue: VecDeque::new(),
            bytes: 0,
            is_fetching: false,
            is_writing: false,
            is_starved: false,
            not_before: Instant::now(),
        };
        flows.by_source.insert(source_tp, flow);
        self.work.notify_one();
    }

    /// Each source partition with its progress.
    pub fn copies(&self) -> BTreeMap<TopicPartition, PartitionCopy> {
        let flows = self.flows.lock();
        flows.by_source.iter().map(|(source_tp, flow)| (source_tp.clone(), flow.copy.clone())).collect()
    }

    /// Lets go of partitions. It waits for their writes in flight, which must not arrive after a mirror has
    /// read the target's end.
    pub async fn release(&self, source_tps: &[TopicPartition]) -> Vec<(TopicPartition, PartitionCopy)> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while self.stop(source_tps) && Instant::now() < deadline {
            sleep(SHORT_WAIT).await;
        }

        let mut flows = self.flows.lock();
        let released = source_tps.iter().filter_map(|source_tp| flows.by_source.remove_entry(source_tp));
        released.map(|(source_tp, flow)| (source_tp, flow.copy)).collect()
    }

    /// Stops the partitions. Returns whether some of them are still being written.
    fn stop(&self, source_tps: &[TopicPartition]) -> bool {
        let mut flows = self.flows.lock();
        let mut is_writing = false;
        for source_tp in source_tps {
            if let Some(flow) = flows.by_source.get_mut(source_tp) {
                flow.stop();
                is_writing |= flow.is_writing;
            }
        }
        is_writing
    }

    /// Runs until it is dropped.
    pub async fn run(&self) -> std::convert::Infallible {
        let mut tasks = Tasks::default();
        loop {
            self.start_writes(&mut tasks);
            self.start_fetches(&mut tasks);
            tokio::select! {
                Some(ended) = tasks.running.join_next() => {
                    let (task, outcomes) = ended.expect("a task neither panics nor is aborted");
                    tasks.busy.remove(&task);
                    let has_gap = self.apply(outcomes);
                    if has_gap {
                        wait_for_loss_log().await;
                    }
                }
                () = self.work.notified() => {}
                () = sleep(RETRY_BACKOFF) => {}
            }
        }
    }

    /// Returns whether it has logged a gap.
    fn apply(&self, outcomes: Outcomes) -> bool {
        let mut flows = self.flows.lock();
        let mut has_gap = false;
        let mut has_stopped = false;
        let mut has_arrived = false;
        let has_ended = |copy: &PartitionCopy| copy.is_done() || copy.stopped.is_some() || copy.is_held;

        for (source_tp, number, outcome) in outcomes {
            let Some(flow) = flows.by_source.get_mut(&source_tp).filter(|flow| flow.number == number) else {
                continue;
            };

            let was_running = flow.copy.stopped.is_none();
            let was_done = flow.copy.is_done();
            let was_held = flow.copy.is_held;
            let lost_before = flow.copy.lost.clone();
            match outcome {
                Outcome::Fetched(chunk) => {
                    flow.is_fetching = false;
                    if was_running {
                        flow.fetched(chunk);
                    }
                }
                Outcome::Written(written) => {
                    flow.is_writing = false;
                    flow.written(written);
                }
            }

            // The session's report of the loss may come after the copy has passed the gap.
            if flow.copy.lost != lost_before {
                tracing::error!(
                    reserved = tracing::field::Empty,
                    partition = %source_tp,
                    log_start = %flow.copy.position,
                    "records were deleted before they were mirrored; continuing at the log start"
                );
                has_gap = true;
            }

            has_stopped |= was_running && flow.copy.stopped.is_some();
            has_arrived |=
                flow.copy.goal.is_some() && (was_done, was_held) != (flow.copy.is_done(), flow.copy.is_held);
        }

        if has_stopped || (has_arrived && flows.by_source.values().all(|flow| has_ended(&flow.copy))) {
            self.attention.notify_one();
        }
        has_gap
    }

    fn start_fetches(&self, tasks: &mut Tasks) {
        let mut flows = self.flows.lock();
        let metadata = self.from.cluster().known();
        let now = Instant::now();

        let has_room = flows.by_source.values().map(|flow| flow.bytes).sum::<usize>() < QUEUES_BYTES;
        let mut by_leader: BTreeMap<BrokerId, Vec<(&TopicPartition, &mut Flow)>> = BTreeMap::new();
        let mut stale = BTreeSet::new();
        for (source_tp, flow) in &mut flows.by_source {
            if flow.copy.stopped.is_some() || flow.copy.goal.is_some_and(|goal| flow.end() >= goal) {
                continue;
            }

            let leader = metadata.leader(&source_tp.topic, source_tp.partition);
            if leader.is_none() || flow.not_before > now {
                stale.insert(source_tp.topic.clone());
            }
            match leader {
                Some(leader) if has_room && !tasks.busy.contains(&Task::Fetch(leader)) => {
                    by_leader.entry(leader).or_default().push((source_tp, flow));
                }
                Some(_) => {}
                None => flow.copy.trouble = Some(no_leader(source_tp)),
            }
        }

        for (leader, mut own) in by_leader {
            let led_count = own.len();
            own.retain(|(_, flow)| !flow.is_fetching && flow.bytes < QUEUE_BYTES && flow.not_before <= now);
            // Only the first batch of a response may exceed the limits, so the others must stand back once.
            let has_starved = own.iter().any(|(_, flow)| flow.is_starved);
            own.retain(|(_, flow)| flow.is_starved || !has_starved);

            let wait = if own.len() < led_count { SHORT_WAIT } else { FETCH_WAIT };
            let max_bytes = self.from.config().partition_max_bytes;
            let reads = Vec::from_iter(own.into_iter().map(|(source_tp, flow)| {
                flow.is_fetching = true;
                let PartitionCopy { position, rules, goal, ref ids, .. } = flow.copy;
                let last_epoch = flow.copy.epochs.last_epoch();
                let from =
                    FetchFrom { partition: source_tp.clone(), offset: position, last_epoch, max_bytes };
                Read {
                    from,
                    target: flow.copy.target.clone(),
                    number: flow.number,
                    end: flow.end(),
                    rules,
                    source_id: ids.source.clone(),
                    goal,
                }
            }));

            // An empty fetch may still have to pad a copy to the source's start.
            let wait = if reads.iter().any(|read| read.goal.is_some() && read.end < read.from.offset) {
                SHORT_WAIT
            } else {
                wait
            };
            if !reads.is_empty() {
                tasks.spawn(Task::Fetch(leader), fetch(self.from.clone(), leader, reads, wait));
            }
        }

        tasks.refresh(Task::RefreshSource, self.from.cluster(), stale);
    }

    fn start_writes(&self, tasks: &mut Tasks) {
        let mut flows = self.flows.lock();
        let metadata = self.to.known();
        let now = Instant::now();

        let mut by_leader: BTreeMap<BrokerId, Vec<(&TopicPartition, &mut Flow)>> = BTreeMap::new();
        let mut stale = BTreeSet::new();
        for (source_tp, flow) in &mut flows.by_source {
            if flow.queue.is_empty() || flow.is_writing {
                continue;
            }

            let target = &flow.copy.target;
            match metadata.leader(&target.topic, target.partition) {
                Some(leader) if flow.not_before <= now => {
                    if !tasks.busy.contains(&Task::Write(leader)) {
                        by_leader.entry(leader).or_default().push((source_tp, flow));
                    }
                }
                leader => {
                    stale.insert(target.topic.clone());
                    if leader.is_none() {
                        flow.copy.trouble = Some(no_leader(target));
                    }
                }
            }
        }

        for (leader, own) in by_leader {
            let share = ROUND_BYTES / own.len();
            let mut keys = Vec::new();
            let mut writes = Vec::new();
            for (source_tp, flow) in own {
                // Without given offsets, a piece that follows a failed one could land at the wrong offset.
                let most = if flow.copy.rules.given_offsets { ROUND_REQUESTS } else { 1 };
                let mut bytes = 0;
                let fits = |piece: &&Piece| {
                    let has_room = bytes <= share;
                    bytes += piece.bytes();
                    has_room
                };
                let pieces = flow.queue.iter().take(most).take_while(fits).cloned().collect();
                writes.push(Write { target: flow.copy.target.clone(), pieces, identity: flow.copy.identity });
                keys.push((source_tp.clone(), flow.number));
                flow.is_writing = true;
            }

            let cluster = self.to.clone();
            tasks.spawn(Task::Write(leader), async move {
                let written = writer::write(&cluster, leader, &writes).await;
                let outcomes = keys.into_iter().zip(written);
                outcomes
                    .map(|((source_tp, number), one)| (source_tp, number, Outcome::Written(one)))
                    .collect()
            });
        }

        tasks.refresh(Task::RefreshTarget, &self.to, stale);
    }
}

/// Waits until the log has written the losses so far. A copy that has passed a gap shows no trace of it, so a
/// kill would otherwise hide the loss for good.
pub async fn wait_for_loss_log() {
    // It fails only if the runtime is shutting down, and then nothing more is copied.
    let _ = tokio::task::spawn_blocking(log_queue::wait_for_reserved).await;
}

fn no_leader(partition: &TopicPartition) -> Trouble {
    Trouble::Partition(partition.clone(), ClientError::NoLeader { partition: partition.clone() })
}

async fn fetch(from: SimpleConsumer, leader: BrokerId, reads: Vec<Read>, wait: Duration) -> Outcomes {
    let chunks = match chunks(&from, leader, &reads, wait).await {
        Ok(chunks) => chunks,
        Err(error) => reads
            .iter()
            .map(|read| Err(Trouble::Partition(read.from.partition.clone(), error.clone())))
            .collect(),
    };
    let outcomes = reads.into_iter().zip(chunks);
    outcomes.map(|(read, chunk)| (read.from.partition, read.number, Outcome::Fetched(chunk))).collect()
}

async fn chunks(
    from: &SimpleConsumer,
    leader: BrokerId,
    reads: &[Read],
    wait: Duration,
) -> Result<Vec<Result<Chunk, Trouble>>, ClientError> {
    let request = Vec::from_iter(reads.iter().map(|read| read.from.clone()));
    let fetched = from.fetch_raw_from(leader, &request, wait).await?;

    let mut topics = Vec::new();
    for (read, (source_tp, outcome)) in reads.iter().zip(&fetched) {
        if !outcome.as_ref().is_ok_and(|raw| raw.next == read.from.offset) {
            topics.push(source_tp.topic.clone());
        }
    }
    topics.dedup();

    // Fetches go by name, and records of a new topic must not follow those of the old one.
    let metadata = if topics.is_empty() { None } else { Some(from.cluster().refresh_now(&topics).await?) };

    let room_bytes = QUEUE_BYTES.min(QUEUES_BYTES / reads.len());
    let mut chunks = Vec::with_capacity(reads.len());
    for (read, (source_tp, outcome)) in reads.iter().zip(fetched) {
        let topic = &source_tp.topic;
        if metadata.as_ref().is_some_and(|now| is_gone(read.source_id.as_deref(), now.topics.get(topic))) {
            chunks.push(Err(Trouble::Deleted(topic.clone())));
            continue;
        }

        chunks.push(outcome.map_err(|error| Trouble::Partition(source_tp.clone(), error)).and_then(|raw| {
            let offsets = read.from.offset..raw.next;
            let found =
                Found { offsets, batches: &raw.batches, hidden: &raw.hidden, now: clock::now(), room_bytes };
            let Shaped { pieces, next } =
                shape(read.rules, read.end, &found).map_err(|error| match error {
                    ShapeError::RefusedGap(at) => Trouble::NeedsFence { target: read.target.clone(), at },
                    error => Trouble::Shape(source_tp.clone(), error),
                })?;
            Ok(Chunk {
                pieces,
                next,
                epoch_ends: raw.epoch_ends,
                readable_end: raw.readable_end,
                high_watermark: raw.high_watermark,
                has_gaps: raw.has_gaps,
            })
        }));
    }
    Ok(chunks)
}
