//! Fills in the partition count, replication factor and configs that a request for a new topic leaves open.
//! The rules are in `durability`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use loggos_planner::REPLICAS;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName};
use loggos_protocol::registry::path;

use super::durability::{ClusterSize, GROW, MIN_INSYNC_REPLICAS, fit_to_lowered, require_two_in_sync};
use super::reassignment::ReassignmentStep;
use super::{Admin, AdminError, ConfigEntity, TopicPlacement, TopicSpec, placement, schemas};
use crate::metadata::{ClusterView, TopicView};
use loggos_config::{Configs, keys, layers};

/// For how long after its own start a broker delays topic creations, to wait for brokers that started with
/// it.
const FORMING: Duration = Duration::from_secs(5);

impl Admin {
    /// Fills in a new topic's partition count, replication factor and the configs that these imply. Also
    /// returns the view that the defaults are based on.
    pub(super) async fn with_defaults(
        &self,
        spec: &TopicSpec,
    ) -> Result<(TopicSpec, Arc<ClusterView>), AdminError> {
        let mut view = self.metadata.view();
        let TopicPlacement::Automatic { partitions, factor } = spec.placement else {
            return Ok((spec.clone(), view));
        };

        let brokers = self.broker_config(&view);
        let partitions = match partitions {
            -1 => brokers.num_partitions,
            given => given,
        };

        // With a requested or configured replication factor, the topic never grows, and the cluster's size is
        // irrelevant.
        let mut size = ClusterSize::default();
        let mut configs = spec.configs.clone();
        let mut grows = false;
        let is_own = spec.is_internal || schemas::is_writable(&spec.configs);
        let factor = if factor != -1 {
            factor
        } else if !is_own && brokers.sources().is_set(keys::broker::default_replication_factor) {
            i16::try_from(brokers.default_replication_factor).unwrap_or(1)
        } else {
            (size, view) = self.cluster_size().await?;
            grows = size.live < REPLICAS;
            size.widest() as i16
        };

        if grows {
            configs.entry(GROW.to_owned()).or_insert_with(|| true.to_string());
        }
        if size.requires_two_in_sync(usize::try_from(factor).unwrap_or(0), grows) && !self.has_min_in_sync() {
            require_two_in_sync(&mut configs);
        }

        Ok((
            TopicSpec {
                placement: TopicPlacement::Automatic { partitions, factor },
                configs,
                ..spec.clone()
            },
            view,
        ))
    }

    /// The configs to store when a user replaces a topic's overrides with `overrides`. A topic that loses its
    /// own `min.insync.replicas` gets the value that a new topic would get.
    pub fn with_overrides(&self, topic: &TopicName, stored: &Configs, overrides: &Configs) -> Configs {
        let mut after = layers::with_overrides(stored, overrides);

        let is_replicated = self.metadata.view().topics.get(topic).is_some_and(|topic| {
            // During a reassignment, only the replicas that stay count.
            topic.partitions.values().all(|one| one.replicas.len() >= REPLICAS + one.removing.len())
        });
        if stored.contains_key(MIN_INSYNC_REPLICAS) && is_replicated && !self.has_min_in_sync() {
            require_two_in_sync(&mut after);
        }
        after
    }

    /// Whether a broker config gives `min.insync.replicas`, which a topic config would override.
    fn has_min_in_sync(&self) -> bool {
        self.broker_config(&self.metadata.view()).sources().sets_default(keys::topic::min_insync_replicas)
    }

    async fn cluster_size(&self) -> Result<(ClusterSize, Arc<ClusterView>), AdminError> {
        let listed_at_start =
            self.start.get("zookeeper.connect").map_or(1, |servers| servers.split(',').count());
        let is_complete = |view: &ClusterView| placement::takers(view).len() >= REPLICAS;
        if listed_at_start >= REPLICAS {
            self.metadata.wait_for(FORMING.saturating_sub(self.started.elapsed()), is_complete).await;
        }

        let view = self.metadata.view();
        let takers = placement::takers(&view);
        let live = takers.len();
        if is_complete(&view) {
            return Ok((ClusterSize { live, in_use: live, ever: live, ..ClusterSize::default() }, view));
        }

        // Read both counts now, and not at the broker's start, so that all brokers give a topic the same
        // configs.
        let registered = self.registry.session().children(path::BROKER_LIVES).await?;
        let coordinators = self.registry.serving_member_count().await?;

        let registered = registered.iter().filter_map(|id| id.parse().ok()).map(BrokerId::new);
        let ever = registered.filter(|id| !view.is_retiring(*id)).count();
        let in_use = view.replica_counts.keys().chain(&takers).filter(|id| !view.is_retiring(**id));
        let in_use = in_use.collect::<BTreeSet<_>>().len();
        Ok((ClusterSize { live, in_use, ever, coordinators }, view))
    }

    /// Adjusts the implied configs of `topic` if a user's reassignment `steps` choose a replication factor
    /// below three. Runs before the steps are written, so that a request which fails midway can be repeated.
    pub(super) async fn fit_to_steps(
        &self,
        topic: &TopicView,
        steps: &BTreeMap<PartitionId, ReassignmentStep>,
        sets_factor: bool,
    ) -> Result<(), AdminError> {
        let factor_after =
            |step: &ReassignmentStep| step.assignment.replicas.len() - step.assignment.removing.len();
        let lowers = |(id, step): (&PartitionId, &ReassignmentStep)| {
            let is_chosen = sets_factor || factor_after(step) < topic.partitions[id].replication_factor();
            is_chosen && factor_after(step) < REPLICAS
        };
        if !steps.iter().any(lowers) {
            return Ok(());
        }

        let factors = topic.partitions.iter().map(|(id, known)| match steps.get(id) {
            Some(step) => factor_after(step),
            None => known.target().len(),
        });
        let widest = factors.max().unwrap_or(0);
        let fit = |mut configs: Configs| {
            fit_to_lowered(&mut configs, widest);
            Ok(configs)
        };

        if self.change_configs(&ConfigEntity::Topic(topic.name.clone()), fit, false).await?.is_some() {
            tracing::info!(topic = %topic.name, "the topic's implied configs follow its lower replication factor");
        }
        Ok(())
    }

    /// Finishes the growth of a topic that has got its missing replicas: removes `loggos.replicas.grow`, and
    /// sets the `min.insync.replicas` of a new topic.
    pub(crate) async fn finish_growth(&self, topic: &TopicName) -> Result<(), AdminError> {
        let finish = |mut configs: Configs| {
            if configs.remove(GROW).is_some() && !self.has_min_in_sync() {
                require_two_in_sync(&mut configs);
            }
            Ok(configs)
        };

        if self.change_configs(&ConfigEntity::Topic(topic.clone()), finish, false).await?.is_some() {
            tracing::info!(%topic, "the topic has got its missing replicas");
        }
        Ok(())
    }
}
