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

/// For this long after its start, a broker delays the creation of a topic with the default replication factor
/// until three brokers are live. So a topic in a cluster that is just starting gets all its replicas.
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

        // `size` is filled in only if the replication factor is derived from the number of brokers. A factor
        // from the request or from `default.replication.factor` is final, and doesn't depend on the cluster's
        // size.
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

    /// The topic configs to store when a user replaces all the configs that users have set with `overrides`,
    /// as AlterConfigs does. If that removes `min.insync.replicas` from a topic with at least three replicas,
    /// the topic gets the value that a new topic would get.
    pub fn with_overrides(&self, topic: &TopicName, stored: &Configs, overrides: &Configs) -> Configs {
        let mut after = layers::with_overrides(stored, overrides);

        let is_replicated = self.metadata.view().topics.get(topic).is_some_and(|topic| {
            // Check that each partition has at least three replicas, not counting the replicas that a
            // reassignment is removing.
            topic.partitions.values().all(|one| one.replicas.len() >= REPLICAS + one.removing.len())
        });
        if stored.contains_key(MIN_INSYNC_REPLICAS) && is_replicated && !self.has_min_in_sync() {
            require_two_in_sync(&mut after);
        }
        after
    }

    /// Whether the operator has set `min.insync.replicas` as a broker config. Loggos then adds no such config
    /// to a topic, since that would override the operator's value.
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

        // Read from the registry how many brokers have ever registered, and how many coordination servers
        // there are. With values cached since its start, each broker could give a new topic different
        // configs.
        let registered = self.registry.session().children(path::BROKER_LIVES).await?;
        let coordinators = self.registry.serving_member_count().await?;

        let registered = registered.iter().filter_map(|id| id.parse().ok()).map(BrokerId::new);
        let ever = registered.filter(|id| !view.is_retiring(*id)).count();
        let in_use = view.replica_counts.keys().chain(&takers).filter(|id| !view.is_retiring(**id));
        let in_use = in_use.collect::<BTreeSet<_>>().len();
        Ok((ClusterSize { live, in_use, ever, coordinators }, view))
    }

    /// If a user's reassignment `steps` choose a replication factor below three, removes the topic configs
    /// that Loggos has added on its own for three replicas (`loggos.replicas.grow`, `min.insync.replicas`).
    /// Runs before the steps are written: afterwards, the retry of a request that failed in between would see
    /// no lowered factor.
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

    /// Updates the configs of a topic that was created with too few replicas, and now has three: removes
    /// `loggos.replicas.grow`, and sets the `min.insync.replicas` that a new topic would get.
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
