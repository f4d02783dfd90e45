//! The state that the producer's handles and tasks share.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_protocol::ids::{TopicName, TransactionalId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::accumulator::{Accumulator, Settings};
use super::batch_queue::Effects;
use crate::cluster::Cluster;
use crate::config::ProducerConfig;
use crate::error::ClientError;

/// The operation that the producer's warnings name.
pub(super) const PRODUCING: &str = "producing";

/// What the Produce requests of a transactional producer need.
#[derive(Debug)]
pub(crate) struct Transactional {
    pub id: TransactionalId,
    /// The highest version that its transaction protocol allows.
    pub produce_version: i16,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub cluster: Cluster,
    pub config: ProducerConfig,
    pub transactional: Option<Transactional>,
    accumulator: Mutex<Accumulator>,
    /// Notified when records are resolved.
    pub freed: Notify,
    pub wake_supervisor: Notify,
    pub wake_senders: Notify,
    started: Instant,
    /// The topics to refresh. An empty set refreshes only the brokers.
    pub stale: Mutex<Option<BTreeSet<TopicName>>>,
    /// The last error that belongs to no batch, such as a failed metadata refresh.
    pub last_failure: Mutex<Option<String>>,
    /// Why a batch was last queued again.
    pub retry_reason: Mutex<Option<ClientError>>,
}

impl Shared {
    pub(super) fn new(
        cluster: Cluster,
        config: ProducerConfig,
        settings: Settings,
        transactional: Option<Transactional>,
    ) -> Self {
        Self {
            cluster,
            config,
            transactional,
            accumulator: Mutex::new(Accumulator::new(settings)),
            freed: Notify::new(),
            wake_supervisor: Notify::new(),
            wake_senders: Notify::new(),
            started: Instant::now(),
            stale: Mutex::default(),
            last_failure: Mutex::default(),
            retry_reason: Mutex::default(),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Locks the accumulator for `call`, and then carries out its effects.
    pub(super) fn with<T>(&self, call: impl FnOnce(&mut Accumulator) -> T) -> T {
        let mut accumulator = self.accumulator.lock();
        let result = call(&mut accumulator);
        if let Some(effects) = accumulator.take_effects() {
            drop(accumulator);
            self.report(&effects.failures);
            self.wake(effects);
        }
        result
    }

    fn report(&self, failures: &[(TopicName, ClientError)]) {
        // A transaction reports them at its commit.
        if self.transactional.is_none() {
            for (topic, error) in failures {
                self.cluster.warn_for_topic("delivering records", Some(topic), error);
            }
        }
    }

    fn wake(&self, effects: Effects) {
        effects.wakers.into_iter().for_each(std::task::Waker::wake);
        if effects.has_freed {
            self.freed.notify_waiters();
        }
        if effects.wake_senders {
            self.wake_senders.notify_waiters();
        }
        if effects.wake_supervisor {
            self.wake_supervisor.notify_one();
        }
    }

    /// Lines up the ready queues. The metadata is read under the accumulator's lock, so that the supervisor
    /// handles any later change afterwards.
    pub(super) fn route(&self, accumulator: &mut Accumulator) {
        let known = self.cluster.known();
        accumulator.route(self.now(), |at| {
            known.leader(&at.topic, at.partition).filter(|id| known.brokers.contains_key(id))
        });
    }

    pub(super) fn mark_stale(&self, topics: impl IntoIterator<Item = TopicName>) {
        self.stale.lock().get_or_insert_default().extend(topics);
        self.wake_supervisor.notify_one();
    }

    /// Fails the records that are left.
    pub(super) fn close(&self) {
        let records = self.with(|accumulator| accumulator.close(self.now()));
        if records > 0 && !self.cluster.is_muted() {
            tracing::warn!(
                records,
                "a producer ended with unacknowledged records; call `flush` or `close` first"
            );
        }
    }
}
