//! What handlers work with: the broker's shared state, and the context of one request.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::future::OptionFuture;
use loggos_protocol::ids::{BrokerId, Offset};
use loggos_protocol::kafka::RequestHeader;
use loggos_protocol::tiering::Undo;
use loggos_registry::Registry;
use tokio::sync::Notify;

use super::{ApiConnection, ConsumerSessions, DepartedBrokers, FarFollowers, invalid_request};
use crate::balancer::Balancer;
use crate::config::{ConfigValue, Configs, keys, layers};
use crate::controller::{Admin, AdminError, ConfigEntity};
use crate::dialer::Dialer;
use crate::group::ownership::group_coordinator::GroupCoordinator;
use crate::group::{CommittingClient, GroupCreator};
use crate::listeners::ListenerSpec;
use crate::metadata::Metadata;
use crate::offsets_topic::{self, OffsetsTopic};
use crate::partition::{Partition, ReplicaManager};
use crate::security::audit::AuditedChanges;
use crate::security::{ClientAccess, ConnectionThrottle, Security};
use crate::share_delivery::SharePartitionManager;
use crate::stats::StatsCollector;
use crate::tier_tasks::{RemoteLogManager, SharedPreDeletionSnapshot, TierStatusReporter, disabling};
use crate::transaction::TransactionCoordinator;

/// How long a config change waits for this broker to apply it.
const CONFIGS_DEADLINE: Duration = Duration::from_secs(5);

/// The broker's components and shared state, which every request handler can use.
pub struct BrokerContext {
    pub me: BrokerId,
    pub trust: loggos_trust::Trust,
    pub metadata: Metadata,
    pub departed: Arc<DepartedBrokers>,
    pub consumer_sessions: ConsumerSessions,
    pub far_followers: FarFollowers,
    /// Wakes the fetches of idle followers, whose empty responses the leader is delaying, so that those
    /// followers get a response and fetch again. Notified when a request needs a new fetch as proof that a
    /// follower is alive.
    pub confirmation_needed: Notify,
    pub registry: Registry,
    pub admin: Admin,
    pub balancer: Arc<Balancer>,
    pub security: Arc<Security>,
    pub table: Arc<ReplicaManager>,
    pub tier: Arc<RemoteLogManager>,
    pub tier_reporter: TierStatusReporter,
    pub facts: Arc<StatsCollector>,
    pub groups: Arc<GroupCoordinator>,
    pub shares: Arc<SharePartitionManager>,
    pub(crate) offsets_topic: Arc<OffsetsTopic>,
    pub transactions: Arc<TransactionCoordinator>,
    pub(crate) validation: Arc<super::ValidationPool>,
    pub listeners: Vec<ListenerSpec>,
    /// Whether this broker has known of another server since it started.
    pub(crate) is_clustered: AtomicBool,
    pub dialer: Dialer,
    pub log_levels: Option<super::LogLevels>,
}

impl BrokerContext {
    pub(super) fn has_rack(&self) -> bool {
        self.metadata.view().brokers.get(&self.me).is_some_and(|broker| broker.rack.is_some())
    }

    /// The preferred read replica (KIP-392): an in-sync follower in `rack` with all records before `offset`.
    pub(super) fn preferred_replica(
        &self,
        partition: &Partition,
        offset: Offset,
        rack: &str,
    ) -> Option<BrokerId> {
        let view = self.metadata.view();
        let is_near = |broker: &BrokerId| {
            view.brokers
                .get(broker)
                .and_then(|known| known.rack.as_deref())
                .is_some_and(|known| known == rack)
        };
        // Never redirect a reader of `__consumer_offsets` to a follower. Commits are copied into that topic
        // only while its leader gets consumers' fetches.
        if !partition.leads() || is_near(&self.me) || partition.topic().as_str() == offsets_topic::TOPIC {
            return None;
        }
        partition.leader.replicas_with(offset).into_iter().find(is_near)
    }

    /// Waits until the cluster metadata meets `condition` and the local replicas reflect that metadata.
    /// Returns `false` on a timeout.
    pub(super) async fn wait_for_view(
        &self,
        deadline: Duration,
        condition: impl Fn(&crate::metadata::ClusterView) -> bool,
    ) -> bool {
        let Some(view) = self.metadata.wait_for(deadline, condition).await else { return false };
        let mut applied = self.table.applied();
        tokio::time::timeout(deadline, applied.wait_for(|version| *version >= view.version)).await.is_ok()
    }

    /// Changes an entity's configs, and waits until this broker applies them.
    ///
    /// `change` maps the old configs to the new ones. For a topic, it sees only the overrides that users have
    /// set, not the configs that Loggos has stored by itself. `deleted` names the configs that the request
    /// removes, so that the latter can be removed too. If the change may delete tiered records, returns the
    /// backup snapshot from which they can be restored.
    pub(super) async fn change_configs(
        &self,
        entity: &ConfigEntity,
        change: impl Fn(Configs) -> Result<Configs, AdminError>,
        deleted: &[&str],
        validate_only: bool,
        snapshot: &SharedPreDeletionSnapshot,
    ) -> Result<Option<Undo>, AdminError> {
        let topic = if let ConfigEntity::Topic(name) = entity {
            self.metadata.view().topics.get(name).cloned()
        } else {
            None
        };
        let has_history = OptionFuture::from(topic.as_ref().map(|topic| self.tier.has_history(topic))).await;

        // Wrap `change` with the validation for each kind of entity. The closure has no side effects, so it
        // is also called ahead of the change, to decide whether a backup snapshot must be taken first.
        let change = |mut before: Configs| match entity {
            ConfigEntity::Broker(Some(id)) if *id == self.me => {
                let after = change(before.clone())?;
                self.check_cordoned_dirs(&before, &after)?;
                Ok(after)
            }
            ConfigEntity::Broker(_) => change(before),
            ConfigEntity::Group(_) => {
                let after = change(before.clone())?;
                super::admin::group_configs::check(self, &before, &after)?;
                Ok(after)
            }
            ConfigEntity::Topic(name) => {
                // A topic's stored configs are the overrides that users have set, and the configs that Loggos
                // has set by itself. Changing the overrides leaves the latter alone. So mark the configs in
                // `deleted` as overrides, which makes the change remove them.
                let own = layers::overrides(&before);
                layers::mark_overrides(&mut before, |name| own.contains_key(name) || deleted.contains(&name));
                let overrides = change(own)?;

                // `remote.log.delete.on.disable` must stay set until the tiered records are deleted.
                // Otherwise a new leader would not delete the records, and they would reappear when tiering
                // is enabled again.
                let must_stay = has_history == Some(true) && disabling::is_under_way(&before);
                disabling::check(self.admin.with_overrides(name, &before, &overrides), must_stay)
            }
        };

        if let ConfigEntity::Group(group) = entity
            && super::admin::group_configs::sets_pause(self, group, change)
        {
            super::admin::group_configs::check_pausable(self, group).await?;
        }

        let mut undo = None;
        if has_history == Some(true)
            && !validate_only
            && let Some(topic) = &topic
            && let Ok(after) = change(Configs::clone(&topic.configs))
        {
            undo = self.tier.snapshot_before_change(&topic.name, &topic.configs, &after, snapshot).await;
        }

        if let Some(after) = self.admin.change_configs(entity, change, validate_only).await? {
            if matches!(entity, ConfigEntity::Broker(_)) {
                for key in after.keys().filter_map(|name| keys::ignored_key(name)) {
                    tracing::warn!(config = key.name, why = key.doc, "a dynamic broker config has no effect");
                }
            }

            // Wait until this broker sees the new configs. A timeout is not an error: the change is stored,
            // and may never be seen because a later change has already replaced it.
            self.wait_for_view(CONFIGS_DEADLINE, |view| entity.configs(view) == Some(&after)).await;
        }
        Ok(undo)
    }

    /// Rejects a new entry in `cordoned.log.dirs` that is not a log directory of this broker (KIP-1066). An
    /// unknown entry that is already stored is tolerated, so that it doesn't block other changes.
    fn check_cordoned_dirs(&self, before: &Configs, after: &Configs) -> Result<(), AdminError> {
        let dirs = self.table.dirs();
        let unknown_in = |configs: &Configs| {
            let list = configs.get(keys::broker::cordoned_log_dirs.name);
            let entries = list.and_then(|list| <Vec<String> as ConfigValue>::parse(list));
            dirs.unknown_among(&entries.unwrap_or_default())
        };

        let stored = unknown_in(before);
        match unknown_in(after).into_iter().find(|entry| !stored.contains(entry)) {
            Some(entry) => Err(invalid_request(format!(
                "cordoned.log.dirs has {entry}, which is no log directory of broker {}; it has {}.",
                self.me,
                dirs.names().join(", ")
            ))),
            None => Ok(()),
        }
    }
}

/// Whether a request comes straight from a client, or was converted from an old protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestSource {
    Client,
    /// The request was converted from an old protocol version. The converter has already checked the limit on
    /// the number of partitions, and itself charges a Fetch response to the client's quota.
    Converter,
}

/// Everything about a request except its body. It dereferences to the broker's [`BrokerContext`].
#[derive(Clone)]
pub(super) struct RequestContext {
    pub broker: Arc<BrokerContext>,
    pub connection: Arc<ApiConnection>,
    /// Without the client id, which `access` has, and which would keep the request's frame in memory.
    pub header: RequestHeader,
    pub source: RequestSource,
    pub access: Arc<ClientAccess>,
    pub throttle: ConnectionThrottle,
    /// Collects the old and new values for the audit log; `None` unless the request is audited.
    pub transitions: Option<AuditedChanges>,
}

impl Deref for RequestContext {
    type Target = BrokerContext;

    fn deref(&self) -> &BrokerContext {
        &self.broker
    }
}

impl RequestContext {
    pub(super) const fn version(&self) -> i16 {
        self.header.version
    }

    /// The `client.id`, unless it is missing or empty.
    pub(super) fn client_id(&self) -> Option<&str> {
        Some(self.access.client_id()).filter(|id| !id.is_empty())
    }

    /// The `client.id`, and the client's host as Kafka shows it: `/127.0.0.1`.
    pub(super) fn client_id_and_host(&self) -> (String, String) {
        (self.access.client_id().to_owned(), format!("/{}", self.connection.peer.ip()))
    }

    /// The user who counts as the creator of any group or committed offset that this request creates.
    pub(super) fn user(&self) -> GroupCreator {
        GroupCreator::of(self.access.principal())
    }

    pub(super) fn committing_client(&self) -> CommittingClient {
        CommittingClient { user: self.user(), connection: self.connection.presence.clone() }
    }

    /// The collector to which a handler reports old and new values for the audit log. If the request isn't
    /// audited, this is a new collector that nobody reads.
    pub(super) fn transitions(&self) -> AuditedChanges {
        self.transitions.clone().unwrap_or_default()
    }
}
