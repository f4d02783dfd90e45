//! Fetches many partitions from their leaders: one request per leader at a time, with metadata refreshes and
//! backoff. The caller owns the positions, and says in each round which partitions it wants.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_protocol::ids::{BrokerId, TopicName, TopicPartition};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::error::ClientError;
use crate::fetched::FetchedBatches;
use crate::simple::{FetchFrom, SimpleConsumer};

/// The longest wait of a request that omits a partition whose queue is full, as the queue may drain soon.
const PARTIAL_WAIT: Duration = Duration::from_millis(50);

/// A partition that the caller reads.
#[derive(Debug)]
pub struct FetchTarget<T> {
    pub from: FetchFrom,
    /// The caller has no capacity for it in this round.
    pub full: bool,
    /// Comes back with the outcome.
    pub tag: T,
}

/// The outcome of a request for each of its partitions.
pub type Outcomes<T, R> = Vec<(FetchTarget<T>, Result<R, ClientError>)>;

#[derive(Debug)]
enum Response<T, R> {
    Fetch(BrokerId, Outcomes<T, R>),
    Metadata(Result<(), ClientError>),
}

/// The requests in flight. Dropping it cancels them.
#[derive(Debug)]
pub struct Fetcher<T, R> {
    consumer: SimpleConsumer,
    /// Runs in the request's task, in parallel with the caller.
    decode: fn(FetchedBatches) -> Result<R, ClientError>,
    in_flight: JoinSet<Response<T, R>>,
    busy: BTreeSet<BrokerId>,
    /// Topics whose metadata must be refreshed.
    stale: BTreeSet<TopicName>,
    refreshing: bool,
    failures: u32,
    last_failure: Option<(BrokerId, TopicPartition)>,
    retry_at: Option<Instant>,
    /// Brokers serve the first partitions of a request first, so the order rotates.
    rotation: usize,
}

impl<T: Send + 'static, R: Send + 'static> Fetcher<T, R> {
    pub fn new(consumer: SimpleConsumer, decode: fn(FetchedBatches) -> Result<R, ClientError>) -> Self {
        let (in_flight, busy, stale, last_failure, retry_at) = Default::default();
        Self {
            consumer,
            decode,
            in_flight,
            busy,
            stale,
            refreshing: false,
            failures: 0,
            last_failure,
            retry_at,
            rotation: 0,
        }
    }

    /// Sends a request to each leader that has none in flight, except during a backoff.
    pub fn send(&mut self, mut targets: Vec<FetchTarget<T>>) {
        if self.retry_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        let metadata = self.consumer.cluster().known();
        self.rotation = (self.rotation + 1) % targets.len().max(1);
        targets.rotate_left(self.rotation);
        let mut requests: BTreeMap<BrokerId, Vec<FetchTarget<T>>> = BTreeMap::new();
        let mut partial = BTreeSet::new();
        for one in targets {
            match metadata.leader(&one.from.partition.topic, one.from.partition.partition) {
                None => drop(self.stale.insert(one.from.partition.topic)),
                Some(leader) if self.busy.contains(&leader) => {}
                Some(leader) if one.full => drop(partial.insert(leader)),
                Some(leader) => requests.entry(leader).or_default().push(one),
            }
        }
        if !self.stale.is_empty() && !self.refreshing {
            self.refreshing = true;
            let (cluster, topics) =
                (self.consumer.cluster().clone(), Vec::from_iter(std::mem::take(&mut self.stale)));
            self.in_flight.spawn(async move { Response::Metadata(cluster.refresh(&topics).await.map(drop)) });
        }
        for (broker, targets) in requests {
            self.busy.insert(broker);
            let (consumer, decode) = (self.consumer.clone(), self.decode);
            let limit = if partial.contains(&broker) { PARTIAL_WAIT } else { Duration::MAX };
            let max_wait = consumer.config().max_wait.min(limit);
            let from: Vec<FetchFrom> = targets.iter().map(|one| one.from.clone()).collect();
            self.in_flight.spawn(async move {
                let outcomes: Vec<_> = match consumer.fetch_batches_from(broker, &from, max_wait).await {
                    Ok(all) => all.into_iter().map(|(_, outcome)| outcome.and_then(decode)).collect(),
                    Err(error) => from.iter().map(|_| Err(error.clone())).collect(),
                };
                Response::Fetch(broker, targets.into_iter().zip(outcomes).collect())
            });
        }
    }

    /// Waits until the next round is due. Returns the records and permanent errors that arrived, if any.
    /// Cancel-safe.
    pub async fn receive(&mut self) -> Outcomes<T, R> {
        let retry_at = self.retry_at.unwrap_or_else(Instant::now);
        tokio::select! {
            Some(response) = self.in_flight.join_next() => match response {
                Ok(Response::Fetch(broker, outcomes)) => return self.fetched(broker, outcomes),
                Ok(Response::Metadata(outcome)) => self.refreshed(outcome),
                Err(error) => {
                    tracing::error!(%error, "a fetch task panicked; retrying after a back-off");
                    (self.busy, self.refreshing) = (BTreeSet::new(), false);
                    self.back_off();
                }
            },
            () = sleep_until(retry_at), if self.retry_at.is_some() => self.retry_at = None,
            else => std::future::pending().await,
        }
        Vec::new()
    }

    /// Takes out the transient errors, and schedules their retry.
    fn fetched(&mut self, broker: BrokerId, mut outcomes: Outcomes<T, R>) -> Outcomes<T, R> {
        self.busy.remove(&broker);
        let mut failed = false;
        outcomes.retain(|(target, outcome)| {
            let partition = &target.from.partition;
            let Some(error) = outcome.as_ref().err().filter(|error| error.retriable_read()) else {
                return true;
            };
            if self.failures == 0 && !failed && !error.retriable() {
                tracing::warn!(%error, %partition, "failed to fetch the partition; retrying");
            } else {
                tracing::debug!(%error, %partition, "failed to fetch the partition; retrying");
            }
            if !self.has_moved(broker, partition) {
                self.stale.insert(partition.topic.clone());
                self.last_failure = Some((broker, partition.clone()));
                failed = true;
            }
            false
        });
        if failed {
            self.back_off()
        } else {
            self.failures = 0
        }
        outcomes
    }

    fn refreshed(&mut self, outcome: Result<(), ClientError>) {
        self.refreshing = false;
        if let Err(error) = outcome {
            tracing::debug!(%error, "failed to refresh metadata; retrying");
            self.back_off();
        } else if self.last_failure.take().is_some_and(|(broker, at)| self.has_moved(broker, &at)) {
            self.retry_at = None;
        }
    }

    /// Whether another broker is known to lead the partition. It is fetched from without a backoff.
    fn has_moved(&self, broker: BrokerId, partition: &TopicPartition) -> bool {
        let leader = self.consumer.cluster().known().leader(&partition.topic, partition.partition);
        leader.is_some_and(|leader| leader != broker)
    }

    fn back_off(&mut self) {
        self.failures += 1;
        self.retry_at = Some(Instant::now() + self.consumer.cluster().backoff(self.failures));
    }
}
