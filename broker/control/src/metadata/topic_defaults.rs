//! Makes broker configs that act as topic defaults, such as the retention, uniform across the cluster. Each
//! broker publishes its own values in the registry. Values that all brokers share form the *agreement*, which
//! stays in force when a broker later differs. `loggos_config::agreement` has the rules.
//!
//! Each metadata view derives the defaults from the published values and from the last agreement in the
//! registry. So a change takes effect with the view that shows it, and waits for no write. Any broker then
//! records the new agreement, for the time when brokers differ again.
//!
//! No view derives a default that deletes more records. The brokers may agree on such a value only because a
//! dissenting broker has left, and a view can't tell that from an operator's change. Instead, the broker that
//! carries out an operator's change records that agreement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_config::agreement::{self, Changed, Proposal};
use loggos_config::keys::topic::{min_insync_replicas, retention_bytes, retention_ms};
use loggos_config::{ConfigSources, Configs};
use loggos_protocol::facts::DifferingDefault;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{ConfigRecord, LifeRecord, Record};
use loggos_registry::{Op, Registry, RegistryError, Znode};

use super::{ClusterView, Metadata, TopicView};

pub(super) const NODE: &str = "/brokers/topic_defaults";
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const ATTEMPTS: usize = 10;
/// After writing new cluster-wide topic defaults to the registry, how long a broker waits for its cached
/// metadata to show them.
const VIEW_TIMEOUT: Duration = Duration::from_secs(5);

/// The values of the topic defaults (such as the retention) that all brokers last had in common, as stored in
/// the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct RecordedAgreement {
    values: Configs,
    /// The version of the node; `None` if the node doesn't exist yet.
    version: Option<i32>,
}

impl RecordedAgreement {
    fn of(node: Option<Znode>) -> Self {
        let Some(node) = node else { return Self::default() };

        // Treat a corrupt node as empty. An error here would stop all metadata updates on every broker. The
        // node is replaced when the brokers next agree on the topic defaults.
        let values = match ConfigRecord::from_bytes(&node.data) {
            Ok(record) => record.config,
            Err(error) => {
                tracing::error!(%error, "the topic defaults in the registry are corrupt and ignored");
                Configs::new()
            }
        };
        Self { values, version: Some(node.version) }
    }

    /// Stores `values` as the topic defaults that all brokers agree on, if the node is unchanged since `self`
    /// was read. Returns false if another broker wrote first; that write then triggers a metadata update.
    async fn replace(&self, registry: &Registry, values: &Configs) -> Result<bool, RegistryError> {
        let data = ConfigRecord::new(values.clone()).to_bytes();
        let op = match self.version {
            Some(_) => Op::Set { path: NODE.to_owned(), data, version: self.version },
            None => Op::create(NODE, data),
        };

        match registry.session().multi(&[op]).await {
            Ok(_) => Ok(true),
            Err(error) if matches!(error.root(), RegistryError::Exists | RegistryError::Conflict) => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }
}

/// The cluster-wide topic defaults (such as the retention) in one metadata view, derived from the configs of
/// all brokers.
#[derive(Clone, Debug, Default)]
pub struct TopicDefaults {
    /// The values that the brokers have agreed on, keyed by the names in `agreement::keys`.
    agreed: Configs,
    /// The defaults that override each broker's own configs while a majority of the brokers runs. For a key
    /// that is missing here, each broker applies its own value.
    in_effect: Configs,
    /// Whether at most half of the brokers are running, among the brokers that are live or hold replicas.
    pub lacks_majority: bool,
    /// The cluster's default `min.insync.replicas`. If the brokers' configs have never agreed, this is the
    /// lowest of their values, since no leader commits with fewer in-sync replicas than that.
    pub min_in_sync: Option<usize>,
    /// The host name from the latest run of each broker that is live or holds replicas. It is kept here
    /// because it is stored in the same registry node as the broker's topic defaults.
    pub hosts: BTreeMap<BrokerId, String>,
    /// For each broker that is live or holds replicas, the topic defaults that its own static and dynamic
    /// configs would give.
    proposals: BTreeMap<BrokerId, Proposal>,
    recorded: RecordedAgreement,
}

impl TopicDefaults {
    /// Derives the cluster's topic defaults from `last`, the values that the brokers last agreed on, and
    /// `proposals`, each broker's own values. The caller fills in the fields `recorded` and `hosts`.
    fn following(last: &Configs, proposals: BTreeMap<BrokerId, Proposal>) -> Self {
        let participants = Vec::from_iter(proposals.values().cloned());
        let agreed = agreement::next(last, &participants);
        let in_effect = agreement::in_effect(&agreed, &participants);
        let lacks_majority = !agreement::is_majority_running(&participants);

        let count = |value: &str| value.parse::<usize>().unwrap_or(1);
        let min_in_sync = match agreed.get(min_insync_replicas.name) {
            Some(value) => Some(count(value)),
            None => {
                let known = proposals.values().filter_map(|broker| broker.value(min_insync_replicas));
                known.map(|value| count(&value)).min()
            }
        };
        Self { agreed, in_effect, lacks_majority, min_in_sync, proposals, ..Self::default() }
    }

    /// The cluster-wide topic defaults that a broker must apply in place of its own values. `own` are that
    /// broker's static and dynamic configs, which affect the result only while no majority of the brokers is
    /// running.
    pub(super) fn applied_by(&self, own: &ConfigSources) -> Configs {
        if !self.lacks_majority {
            return self.in_effect.clone();
        }

        let published = agreement::published(&own.startup);
        let own = Proposal::new(published, own.broker.clone(), own.cluster_default.clone());
        agreement::without_majority(&self.in_effect, &own)
    }

    /// Whether `self` and `other` make every broker apply the same topic defaults, provided that the broker's
    /// own configs are unchanged.
    pub fn has_effect_of(&self, other: &Self) -> bool {
        self.in_effect == other.in_effect && self.lacks_majority == other.lacks_majority
    }

    /// The defaults for which some broker's value differs from the other brokers' values, or from the value
    /// in effect.
    pub fn differences(&self) -> Vec<DifferingDefault> {
        let mut differences = Vec::new();
        for key in agreement::keys() {
            let mut difference = DifferingDefault::default();
            difference.name = key.name.to_owned();
            difference.in_effect = self.in_effect.get(key.name).cloned();
            for (id, broker) in &self.proposals {
                let Some(value) = broker.value(key) else { continue };
                difference.brokers.entry(value).or_default().push(*id);
                for name in broker.overrides(key) {
                    difference.overrides.push((*id, name.to_owned()));
                }
            }

            let values: BTreeSet<_> = difference.brokers.keys().chain(&difference.in_effect).collect();
            if values.len() > 1 {
                differences.push(difference);
            }
        }
        differences
    }

    /// The brokers without a replica of `topic` whose default retention would delete records sooner than that
    /// of a broker with a replica. There are such brokers only while the brokers have never agreed on a
    /// default retention, as after an upgrade of brokers with different configs.
    pub(super) fn with_shorter_retention(&self, topic: &TopicView) -> BTreeSet<BrokerId> {
        let mut shorter = BTreeSet::new();
        for key in [retention_bytes, retention_ms] {
            if self.agreed.contains_key(key.name) || topic.configs.contains_key(key.name) {
                continue;
            }

            let holders = topic.holders();
            let held: Vec<String> =
                holders.iter().filter_map(|id| self.proposals.get(id)?.value(key)).collect();
            for (id, broker) in self.proposals.iter().filter(|(id, _)| !holders.contains(id)) {
                let Some(own) = broker.value(key) else { continue };
                if held.iter().any(|held| agreement::deletes_more(key, held, &own)) {
                    shorter.insert(*id);
                }
            }
        }
        shorter
    }

    /// Stores the topic defaults that all brokers agree on in the registry, if they differ from the stored
    /// values.
    #[boxed]
    pub async fn record(&self, registry: &Registry) -> Result<(), RegistryError> {
        if self.agreed == self.recorded.values {
            return Ok(());
        }
        self.recorded.replace(registry, &self.agreed).await.map(drop)
    }

    /// The topic defaults that an operator has changed by restarting `broker` with other configs. `published`
    /// are the values that the broker published in its previous run.
    pub fn changed_by_restart(&self, broker: BrokerId, published: &Configs) -> Changed {
        self.proposals.get(&broker).map(|now| now.changed_since(published)).unwrap_or_default()
    }

    /// Puts into effect the topic defaults that an operator has just `changed`, if all brokers that are live
    /// or hold replicas now have the same value. Unlike an ordinary metadata update, this method also accepts
    /// values that delete more records. The changed broker configs must already be in the registry.
    ///
    /// If this call fails, or the process ends first, the old defaults stay in effect and no records are
    /// deleted. `loggos doctor` then reports the difference.
    #[boxed]
    pub async fn apply_change(
        registry: &Registry,
        metadata: &Metadata,
        changed: &Changed,
    ) -> Result<(), RegistryError> {
        if changed.is_empty() {
            return Ok(());
        }

        for _ in 0..ATTEMPTS {
            // Sync first: if two brokers change their defaults at once, the later broker must see both
            // changes.
            registry.session().sync().await?;
            let mut view = ClusterView::clone(&metadata.view());
            view.broker_configs = registry.broker_configs().await?;
            read_all(registry, &mut view).await?;

            let Self { agreed, proposals, recorded, .. } = &*view.topic_defaults;
            let new = agreement::next_after(agreed, &Vec::from_iter(proposals.values().cloned()), changed);
            if new == *agreed {
                return Ok(());
            }

            if recorded.replace(registry, &new).await? {
                tracing::info!(defaults = ?changed, "all brokers have the changed defaults, which now apply");
                let is_shown = |view: &ClusterView| view.topic_defaults.recorded.version > recorded.version;
                metadata.wait_for(VIEW_TIMEOUT, is_shown).await;
                return Ok(());
            }
        }
        Err(RegistryError::Conflict)
    }

    /// The background task that stores the topic defaults in the registry whenever all brokers agree on new
    /// values. Returns when the metadata watcher has stopped.
    #[boxed]
    pub async fn keep_recorded(registry: Registry, metadata: Metadata) {
        let mut views = metadata.changes();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            // Store the agreed defaults only if `view` was read in the current ZooKeeper session. A view from
            // an earlier session may be long out of date, and a new view will follow.
            let is_current = view.session == Some(registry.session().id());
            if is_current && let Err(error) = view.topic_defaults.record(&registry).await {
                tracing::warn!(%error, "can't record the topic defaults on which all brokers agree; retrying");
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }

            drop(view);
            if views.changed().await.is_err() {
                return;
            }
        }
    }

    /// Updates the cluster's agreed topic defaults in the registry, before a starting broker registers with
    /// its own defaults, `published`.
    ///
    /// A cluster's first broker stores its own defaults as agreed, so that they also bind a second broker
    /// with other configs.
    ///
    /// If all brokers were meanwhile rolled back to a release that publishes no defaults, the stored values
    /// are outdated, and are cleared. That must happen now: once this broker has published its defaults,
    /// nothing would show the rollback.
    #[boxed]
    pub async fn prepare_registration(
        registry: &Registry,
        cluster_id: &str,
        published: &Configs,
    ) -> Result<(), RegistryError> {
        let recorded = RecordedAgreement::of(registry.session().get_latest(NODE).await?);
        if recorded.version.is_none() {
            let is_alone = registry.session().children(path::BROKER_IDS).await?.is_empty();
            if is_alone && registry.topic_names().await?.is_empty() {
                recorded.replace(registry, published).await?;
            }
        } else if !recorded.values.is_empty() && may_be_rolled_back(registry).await? {
            let view = Metadata::start(registry.clone(), cluster_id.to_owned()).await?.view();
            view.topic_defaults.record(registry).await?;
        }
        Ok(())
    }
}

/// Whether all brokers may have been rolled back to a release that doesn't publish topic defaults: some
/// broker last ran without publishing any, and no live broker has published any. The exact check reads all
/// topics, and this cheap check spares most broker starts that read.
async fn may_be_rolled_back(registry: &Registry) -> Result<bool, RegistryError> {
    let session = registry.session();
    let live = session.children(path::BROKER_IDS).await?;
    let ids = session.children(path::BROKER_LIVES).await?;
    if ids.is_empty() {
        return Ok(false);
    }

    let paths: Vec<String> = ids.iter().map(|id| format!("{}/{id}", path::BROKER_LIVES)).collect();
    let lives = session.get_many(&paths).await?;

    let mut is_any_silent = false;
    for (id, node) in ids.iter().zip(lives) {
        let Some(life) = life_in(node) else { continue };
        if life.topic_defaults().is_empty() {
            is_any_silent = true;
        } else if live.contains(id) {
            return Ok(false);
        }
    }
    Ok(is_any_silent)
}

fn life_in(node: Option<Znode>) -> Option<LifeRecord> {
    LifeRecord::from_bytes(&node?.data).ok()
}

/// The brokers that must agree on the defaults: the live brokers, and stopped brokers that hold replicas.
fn participants(view: &ClusterView) -> BTreeSet<BrokerId> {
    view.brokers.keys().chain(view.replica_counts.keys()).copied().collect()
}

/// Whether the set of brokers that are live or hold replicas has changed since the view's topic defaults were
/// derived from those brokers' configs.
pub(super) fn has_other_participants(view: &ClusterView) -> bool {
    participants(view).iter().ne(view.topic_defaults.proposals.keys())
}

/// Reads the topic defaults that the brokers last agreed on, and those that each broker has published, and
/// derives from them `view.topic_defaults`.
pub(super) async fn read_all(registry: &Registry, view: &mut ClusterView) -> Result<(), RegistryError> {
    let (recorded, lives) = read_nodes(registry, participants(view)).await?;
    if recorded != view.topic_defaults.recorded {
        view.broker_configs = registry.broker_configs().await?;
    }

    derive(view, recorded, lives);
    Ok(())
}

/// As [`read_all`], but rereads only the brokers that are new or have `changed`.
pub(super) async fn read_changed(
    registry: &Registry,
    view: &mut ClusterView,
    changed: &BTreeSet<BrokerId>,
) -> Result<(), RegistryError> {
    let mut unread = participants(view);
    unread.retain(|id| changed.contains(id) || !view.topic_defaults.proposals.contains_key(id));
    let (recorded, lives) = read_nodes(registry, unread).await?;

    // If the stored agreed defaults have changed, reread every broker's published defaults. The cached ones
    // may be older than the agreed values, and would then wrongly override them.
    if recorded != view.topic_defaults.recorded {
        return read_all(registry, view).await;
    }

    derive(view, recorded, lives);
    Ok(())
}

/// For each broker, the persistent registry node that describes its latest run, including its topic defaults;
/// `None` if the node is missing.
type IncarnationNodes = BTreeMap<BrokerId, Option<Znode>>;

/// Reads the stored agreed topic defaults, and then the nodes in which `brokers` have published their own
/// defaults. The order matters. If a newly lowered agreed value were combined with the brokers' older, higher
/// values, the brokers would seem to agree on the higher value, and it would be stored again for good.
async fn read_nodes(
    registry: &Registry,
    brokers: BTreeSet<BrokerId>,
) -> Result<(RecordedAgreement, IncarnationNodes), RegistryError> {
    let mut paths = vec![NODE.to_owned()];
    paths.extend(brokers.iter().map(|id| path::lives(*id)));
    let mut nodes = registry.session().get_many(&paths).await?.into_iter();

    let recorded = RecordedAgreement::of(nodes.next().flatten());
    Ok((recorded, brokers.into_iter().zip(nodes).collect()))
}

/// Recomputes `view.topic_defaults` from the stored agreed values (`recorded`) and the brokers' published
/// defaults. `lives` has the nodes of the brokers that were just reread; for other brokers, the cached values
/// are used. They are also used if a broker's node has vanished, so that the agreed defaults stay in force,
/// and no broker falls back to its own.
fn derive(view: &mut ClusterView, recorded: RecordedAgreement, mut lives: IncarnationNodes) {
    let earlier = Arc::clone(&view.topic_defaults);
    let mut proposals = BTreeMap::new();
    let mut hosts = BTreeMap::new();
    for id in participants(view) {
        let known = || earlier.proposals.get(&id).map(|proposal| proposal.published().clone());
        let (published, host) = match lives.remove(&id) {
            None => (known(), earlier.hosts.get(&id).cloned()),
            Some(None) => (known(), None),
            Some(node) => {
                life_in(node).map(|life| (life.topic_defaults().clone(), life.host().to_owned())).unzip()
            }
        };
        hosts.extend(host.map(|host| (id, host)));

        let published = published.unwrap_or_default();
        let proposal = Proposal::new(published, view.dynamic_configs(Some(id)), view.dynamic_configs(None));
        proposals.insert(id, if view.brokers.contains_key(&id) { proposal } else { proposal.stopped() });
    }

    let last = if recorded.version.is_some() { &recorded.values } else { &earlier.agreed };
    let defaults = TopicDefaults::following(last, proposals);
    view.topic_defaults = Arc::new(TopicDefaults { hosts, recorded, ..defaults });
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{PartitionId, TopicId, TopicName};
    use loggos_protocol::registry::record::BrokerRecord;
    use loggos_registry::NewTopic;

    use super::*;
    use crate::registry_races::two_sessions;

    const CLUSTER: &str = "cluster";
    const ONE: BrokerId = BrokerId::new(1);
    const TWO: BrokerId = BrokerId::new(2);

    /// Registers a broker with this `log.retention.ms`, or with `None` as an old release that publishes
    /// nothing.
    async fn restart(registry: &Registry, id: BrokerId, retention: Option<&str>) {
        registry.deregister_broker(id).await.expect("stopped");
        let mut record = BrokerRecord::plaintext("localhost", 9092, None, 0);
        if let Some(retention) = retention {
            let published = agreement::published(&[("log.retention.ms".into(), retention.into())].into());
            TopicDefaults::prepare_registration(registry, CLUSTER, &published).await.expect("prepared");
            record = record.with_topic_defaults(published);
        }

        let lives = registry.number(id).await.expect("a count").lives;
        registry.begin_life(id, &record, ("life", lives)).await.expect("a response").expect("a vacant id");
    }

    /// Reads the metadata anew, stores the topic defaults that all brokers agree on, and returns the agreed
    /// `retention.ms`.
    async fn retention(registry: &Registry) -> Option<String> {
        let view = Metadata::start(registry.clone(), CLUSTER.to_owned()).await.expect("a view").view();
        view.topic_defaults.record(registry).await.expect("recorded");
        view.topic_defaults.agreed.get("retention.ms").cloned()
    }

    #[test]
    fn a_newcomer_with_a_shorter_retention_is_unfit_only_before_a_first_agreement() {
        let proposal = |hours: &str| {
            let startup = Configs::from([("log.retention.hours".to_owned(), hours.to_owned())]);
            Proposal::new(agreement::published(&startup), Configs::new(), Configs::new())
        };
        let proposals: BTreeMap<_, _> =
            (1..).map(BrokerId::new).zip(["-1", "2400", "168", "-1"].map(proposal)).collect();
        let replicas = [1, 2].map(BrokerId::new).into();
        let partition = crate::metadata::PartitionView { replicas, ..Default::default() };
        let topic = TopicView {
            name: loggos_protocol::ids::TopicName::new("t"),
            id: loggos_protocol::ids::TopicId::NONE,
            configs: Configs::new(),
            partitions: vec![(loggos_protocol::ids::PartitionId::new(0), partition)].into(),
            placement: Default::default(),
            version: 0,
        };

        let unagreed = TopicDefaults::following(&Configs::new(), proposals.clone());
        assert_eq!(unagreed.with_shorter_retention(&topic), BTreeSet::from([BrokerId::new(3)]));

        let values = Configs::from([(retention_ms.name.to_owned(), "-1".to_owned())]);
        let agreed = TopicDefaults::following(&values, proposals);
        assert!(agreed.with_shorter_retention(&topic).is_empty());
    }

    #[tokio::test]
    async fn an_agreement_outlasts_stops_and_newcomers_but_not_a_rollback() {
        let dir = tempfile::tempdir().expect("a directory");
        let (coordinator, _, registry) = two_sessions(&dir).await;
        restart(&registry, ONE, Some("-1")).await;
        restart(&registry, TWO, Some("5")).await;
        assert_eq!(retention(&registry).await.as_deref(), Some("-1"), "the founder's");

        let topic = NewTopic {
            name: TopicName::new("orders"),
            id: TopicId::new(uuid::Uuid::new_v4()),
            replicas: [(PartitionId::new(0), vec![ONE, TWO])].into_iter().collect(),
            configs: Configs::new(),
        };
        let fence = registry.current_fence().await.expect("a fence");
        registry.create_topic(&topic, &fence).await.expect("a new topic");
        registry.deregister_broker(ONE).await.expect("stopped");
        assert_eq!(retention(&registry).await.as_deref(), Some("-1"), "a stopped broker holds replicas");

        restart(&registry, ONE, Some("5")).await;
        assert_eq!(retention(&registry).await.as_deref(), Some("-1"), "it may be a replacement");

        let metadata = Metadata::start(registry.clone(), CLUSTER.to_owned()).await.expect("a view");
        let earlier = agreement::published(&[("log.retention.ms".into(), "-1".into())].into());
        let changed = metadata.view().topic_defaults.changed_by_restart(ONE, &earlier);
        TopicDefaults::apply_change(&registry, &metadata, &changed).await.expect("recorded");
        drop(metadata);
        assert_eq!(retention(&registry).await.as_deref(), Some("5"), "the rolling change has ended");

        for id in [ONE, TWO] {
            registry.deregister_broker(id).await.expect("stopped");
            let number = registry.number(id).await.expect("a count");
            registry.fence_lives(id, &number).await.expect("a response").expect("a vacant id");
        }
        assert_eq!(retention(&registry).await.as_deref(), Some("5"), "a fence is no rollback");

        restart(&registry, ONE, None).await;
        restart(&registry, TWO, None).await;
        restart(&registry, ONE, Some("70")).await;
        assert_eq!(retention(&registry).await, None, "the upgrade has not ended");
        restart(&registry, TWO, Some("70")).await;
        assert_eq!(retention(&registry).await.as_deref(), Some("70"));
        coordinator.shutdown().await;
    }
}
