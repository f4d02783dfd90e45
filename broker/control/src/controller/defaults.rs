//! Fills in what a request for a new topic leaves open, and gives a topic that was created short of brokers
//! its missing replicas later. The rules are in `durability`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::path;
use tokio::time::Instant;

use super::durability::{ClusterSize, GROW, MIN_INSYNC_REPLICAS, REPLICAS, require_two_in_sync};
use super::{Admin, AdminError, Entity, Placement, TopicSpec, placement, racks, schemas};
use crate::metadata::{TopicView, View};
use loggos_config::{Configs, keys};

/// How long after its own start a broker holds creations for brokers that started with it.
const FORMING: Duration = Duration::from_secs(5);
/// The pause between two rounds of adding replicas, and the deadline of each write.
const GROWTH_PAUSE: Duration = Duration::from_secs(1);

impl Admin {
    /// The topic with its number of partitions, its replication factor and the configs that go with them; and
    /// the view that these fit.
    pub(super) async fn with_defaults(&self, spec: &TopicSpec) -> Result<(TopicSpec, Arc<View>), AdminError> {
        let mut view = self.metadata.view();
        let Placement::Automatic { partitions, factor } = spec.placement else {
            return Ok((spec.clone(), view));
        };
        let brokers = view.broker_config(self.me, &self.start);
        let partitions = match partitions {
            -1 => brokers.num_partitions,
            given => given,
        };
        let (mut size, mut configs, mut grows) = (ClusterSize::default(), spec.configs.clone(), false);
        let is_own = spec.is_internal || schemas::is_writable(&spec.configs);
        let factor = if factor != -1 {
            factor
        } else if !is_own && brokers.sources().is_set(keys::broker::default_replication_factor) {
            i16::try_from(brokers.default_replication_factor).unwrap_or(1)
        } else {
            (size, view) = self.cluster_size().await?;
            let is_replicated = is_own || size.may_be_replicated();
            grows = is_replicated && size.live < REPLICAS;
            if is_replicated { size.widest() as i16 } else { 1 }
        };
        if grows {
            configs.entry(GROW.to_owned()).or_insert_with(|| true.to_string());
        }
        if size.requires_two_in_sync(usize::try_from(factor).unwrap_or(0), grows) && !self.has_min_in_sync() {
            require_two_in_sync(&mut configs);
        }
        Ok((
            TopicSpec { placement: Placement::Automatic { partitions, factor }, configs, ..spec.clone() },
            view,
        ))
    }

    /// Whether a broker config gives `min.insync.replicas`, which a topic config would override.
    fn has_min_in_sync(&self) -> bool {
        let view = self.metadata.view();
        view.broker_configs
            .values()
            .chain([&*self.start])
            .any(|configs| configs.contains_key(MIN_INSYNC_REPLICAS))
    }

    async fn cluster_size(&self) -> Result<(ClusterSize, Arc<View>), AdminError> {
        let coordinators =
            self.start.get("zookeeper.connect").map_or(1, |servers| servers.split(',').count());
        let is_complete = |view: &View| view.brokers.len() >= REPLICAS;
        if coordinators >= REPLICAS {
            self.metadata.wait_for(FORMING.saturating_sub(self.started.elapsed()), is_complete).await;
        }
        let view = self.metadata.view();
        let live = view.brokers.len();
        if is_complete(&view) {
            return Ok((ClusterSize { live, in_use: live, ever: live, coordinators }, view));
        }
        let ever = self.registry.session().children(path::BROKER_LIVES).await?.len();
        let in_use = view.replica_counts.keys().chain(view.brokers.keys()).collect::<BTreeSet<_>>().len();
        Ok((ClusterSize { live, in_use, ever, coordinators }, view))
    }

    /// While this broker is the controller, adds the replicas that marked topics lack. Runs until it is
    /// aborted.
    #[boxed]
    pub async fn grow_topics(self) {
        let is_marked = |topic: &TopicView| keys::topic::loggos_replicas_grow.is_enabled(&topic.configs);
        let can_grow = |view: &Arc<View>| view.controller == Some(self.me) && view.brokers.len() >= REPLICAS;
        let mut views = self.metadata.changes();
        while views.wait_for(can_grow).await.is_ok() {
            let Some(view) = self.metadata.wait_for_topic(is_marked).await else { return };
            if !can_grow(&view) {
                continue;
            }
            let mut counts = view.replica_counts.iter().map(|(id, counts)| (*id, counts.all)).collect();
            for topic in view.topics.values().filter(|topic| is_marked(topic)) {
                if let Err(error) = self.grow(&view, topic, &mut counts).await {
                    tracing::debug!(topic = %topic.name, %error, "can't add the missing replicas; retrying");
                }
            }
            tokio::time::sleep(GROWTH_PAUSE).await;
        }
    }

    async fn grow(
        &self,
        view: &View,
        topic: &TopicView,
        counts: &mut BTreeMap<BrokerId, usize>,
    ) -> Result<(), AdminError> {
        let brokers = racks(view);
        let short = topic
            .partitions
            .iter()
            .filter(|(_, known)| known.replicas.len() < REPLICAS && !known.is_reassigning());
        let targets: BTreeMap<_, _> = short
            .map(|(id, known)| (*id, Some(placement::widen(&brokers, counts, &known.replicas, REPLICAS))))
            .collect();
        if !targets.is_empty() {
            return self
                .reassign(&topic.name, &targets, Instant::now() + GROWTH_PAUSE)
                .await
                .into_values()
                .collect();
        }
        // Requiring two in sync any earlier would stop writes while the new replicas catch up.
        if topic.partitions.values().all(|known| !known.is_reassigning()) {
            let finish = |mut configs: Configs| {
                if configs.remove(GROW).is_some() && !self.has_min_in_sync() {
                    require_two_in_sync(&mut configs);
                }
                Ok(configs)
            };
            if self.change_configs(&Entity::Topic(topic.name.clone()), finish, false).await?.is_some() {
                tracing::info!(topic = %topic.name, "the topic has got its missing replicas");
            }
        }
        Ok(())
    }
}
