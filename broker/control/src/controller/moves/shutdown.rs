//! Controlled shutdown: the registry writes with which a stopping broker gives up its leaderships and its
//! registration.
//!
//! In other planned transfers, the partition's state first names a successor, and the leader elects it once
//! it has caught up. Here the writer is the leader itself, so it elects the new leaders directly. Callers
//! pass `is_caught_up`, which tells whether a follower has every record that this broker has acknowledged.

use std::collections::BTreeMap;

use futures::{FutureExt, StreamExt};
use loggos_protocol::ids::{BrokerId, PartitionId, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::{Fence, NewState, Registry, RegistryError};

use super::TopicPartition;
use crate::controller::active::{CHANGES_MAX, STATES_MAX, shows};
use crate::controller::election;
use crate::controller::states::{departure, new_state};
use crate::controller::{ATTEMPTS, Admin, AdminError, RETRY_PAUSE, VIEW_TIMEOUT};
use crate::metadata::{ClusterView, PartitionView};

impl Admin {
    /// Transfers this broker's leaderships, and returns how many were transferred. Each batch of new states
    /// is passed to `written`. Rejected writes, and partitions without a caught-up follower, are left to
    /// [`Admin::deregister`].
    pub async fn transfer_leaderships(
        &self,
        is_caught_up: impl Fn(TopicId, PartitionId, BrokerId) -> bool,
        written: impl Fn(&[NewState]),
    ) -> Result<usize, AdminError> {
        let fence = self.registry.current_fence().await?;
        let view = self.metadata.view();
        let due = self.departures(&view, &fence, &is_caught_up, |(name, id), partition| {
            let topic = view.topics[name].id;
            let is_ready = |broker: &BrokerId| {
                *broker != self.me && view.is_online(*broker, topic, *id) && is_caught_up(topic, *id, *broker)
            };
            partition.leader == self.me && partition.isr.iter().any(is_ready)
        });

        let mut count = 0;
        let mut last = None;
        let checks = [fence.check()];
        let writes: Vec<_> = due
            .chunks(STATES_MAX)
            .map(|chunk| self.registry.set_states(chunk, &checks).map(move |done| (chunk, done)).boxed())
            .collect();
        let mut writes = futures::stream::iter(writes).buffered(CHANGES_MAX);

        while let Some((chunk, done)) = writes.next().await {
            match done {
                Ok(()) => written(chunk),
                Err(RegistryError::Refused { .. }) => continue,
                Err(error) => return Err(error.into()),
            }
            count += chunk.len();
            last = chunk.last();
        }

        self.metadata.wait_for(VIEW_TIMEOUT, |view| last.is_none_or(|new| shows(view, new))).await;
        Ok(count)
    }

    /// The last step of a controlled shutdown: transfers the leaderships that this broker still has, and
    /// returns the new partition states. The last write also deletes the broker's registration, and gives up
    /// the controller's role. So clients learn of the new leaders together with the broker's departure. And
    /// the leaders of other partitions see that departure, and shrink their ISRs, while this broker is still
    /// fetching.
    pub async fn deregister(
        &self,
        is_caught_up: impl Fn(TopicId, PartitionId, BrokerId) -> bool,
    ) -> Result<Vec<NewState>, AdminError> {
        let mut transferred: BTreeMap<TopicPartition, NewState> = BTreeMap::new();
        for _ in 0..ATTEMPTS {
            let view = self.metadata.view();
            let fence = self.registry.current_fence().await?;
            let due = self.departures(&view, &fence, &is_caught_up, |topic_partition, partition| {
                partition.leader == self.me && !transferred.contains_key(topic_partition)
            });

            // `Registry::retire` only deletes the broker's registration node, and doesn't decommission the
            // broker. The name stays because it is part of a released API.
            let deregistration = Registry::retire(self.me);
            let mut parts = vec![fence.check(), deregistration];
            if view.controller == Some(self.me) {
                parts.push(Registry::abdicate());
            }

            // Every write checks the controller epoch, and only the last write deregisters. The last write
            // happens even if there are no states to write.
            let last = due.len().saturating_sub(1) / STATES_MAX;
            let mut chunks = due.chunks(STATES_MAX).enumerate();
            let rejected = loop {
                let (at, chunk) = chunks.next().unwrap_or((last, &[]));
                let ops = if at == last { &parts[..] } else { &parts[..1] };
                match self.registry.set_states(chunk, ops).await {
                    Ok(()) => {
                        let done = chunk.iter().map(|one| ((one.topic.clone(), one.partition), one.clone()));
                        transferred.extend(done);
                    }
                    Err(RegistryError::Refused { .. }) => break true,
                    Err(error) => return Err(error.into()),
                }
                if at == last {
                    break false;
                }
            };
            if !rejected {
                return Ok(transferred.into_values().collect());
            }

            // The write was rejected, because somebody else changed a partition's state or the controller
            // epoch. Wait for newer metadata, and try again.
            self.metadata.wait_for(RETRY_PAUSE, |newer| newer.version > view.version).await;
        }
        Err(AdminError::new(ErrorCode::REQUEST_TIMED_OUT, "others kept changing what this broker leads"))
    }

    /// For each partition that `is_selected` accepts, the new state in which this broker has left the ISR and
    /// another broker leads. Skips a partition that no other broker can lead.
    fn departures(
        &self,
        view: &ClusterView,
        fence: &Fence,
        is_caught_up: impl Fn(TopicId, PartitionId, BrokerId) -> bool,
        is_selected: impl Fn(&TopicPartition, &PartitionView) -> bool,
    ) -> Vec<NewState> {
        let mut due = Vec::new();
        for topic in view.topics.values() {
            for (id, partition) in &topic.partitions {
                if !is_selected(&(topic.name.clone(), *id), partition) {
                    continue;
                }

                let is_ready = |broker: BrokerId| {
                    view.is_online(broker, topic.id, *id) && is_caught_up(topic.id, *id, broker)
                };
                let lossless = election::leave(partition, self.me, is_ready);
                let lossless = lossless.filter(|elected| elected.leader != BrokerId::NONE);

                // If no follower has all of this leader's records, elect an ISR member that is behind. That
                // may lose `acks=1` records, but the controller would make the same choice once this broker
                // has stopped.
                let elected = lossless.or_else(|| departure(view, topic, *id, self.me));
                due.extend(elected.and_then(|elected| new_state(view, topic, *id, elected, fence.epoch)));
            }
        }
        due
    }
}
