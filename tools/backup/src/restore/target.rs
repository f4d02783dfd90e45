//! The new cluster: the connections to it, and whether it can take a restore.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use loggos_client::Isolation;
use loggos_client::admin::{Admin, ConfigOwner, LATEST};
use loggos_config::offset_usage::OffsetUsage;
use loggos_config::offsets_limit::excess_warning;
use loggos_config::{BrokerConfig, TOPIC_KEYS};
use loggos_control::features::TIER_STORE;
use loggos_control::group::offsets_topic;
use loggos_control::security::audit;
use loggos_inspect::{Inspector, SeenCommits};
use loggos_protocol::ids::{BrokerId, TopicPartition};
use loggos_protocol::kafka::messages::DescribeClusterRequest;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{ClusterIdRecord, Record};
use loggos_protocol::tiering::{self, Tagged, TierFacts, TierQuery};
use loggos_registry::Registry;
use loggos_runtime::described_configs::DescribedConfigs;
use loggos_runtime::exit::Failure;
use loggos_runtime::options::Bootstrap;
use loggos_runtime::registry_access;
use loggos_schema_registry::Store;
use loggos_tier::snapshot::RETENTION_KEYS;
use loggos_tier::store;
use loggos_trust::{ClusterSecret, Mode, Policy};

use super::error::{RestoreError, some_of};
use super::plan::{self, Brokers, Ends, Plan};

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
const FACTS_TIMEOUT: Duration = Duration::from_secs(3);
const SKIPPED_SCHEMA_IDS: i32 = 1_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A cluster and its registry.
#[derive(Args)]
pub struct TargetOptions {
    #[command(flatten)]
    pub bootstrap: Bootstrap,

    /// The cluster's coordinator [default: that of the data directory, or the one that the brokers name]
    #[arg(long, env = "LOGGOS_COORDINATOR", value_name = "HOST:PORT,…[/CHROOT]")]
    coordinator: Option<String>,

    /// TLS and login for an external ZooKeeper
    #[arg(long, env = "LOGGOS_COORDINATOR_CONFIG", value_name = "FILE")]
    coordinator_config: Option<PathBuf>,
}

pub struct Target {
    admin: Admin,
    pub registry: Registry,
    pub cluster_id: String,
    pub secret: Option<ClusterSecret>,
    /// Whether it requires TLS and logins.
    pub is_secured: bool,
}

impl Target {
    pub async fn connect(options: &TargetOptions) -> Result<Self, Failure> {
        let (cluster, access) = options.bootstrap.connect().await?;
        let admin = Admin::new(cluster);
        let file = options.coordinator_config.as_deref();
        let secret = access.server.as_ref().map(|server| server.secret().clone());
        let is_user = secret.is_none() && access.file.security.settings().tls.is_some();

        let described = admin.cluster().refresh_all().await?;
        let cluster_id = described.cluster_id.clone().unwrap_or_default();
        let address = match options.coordinator.clone().or_else(|| access.local_address("coordinator")) {
            Some(address) => address,
            None if is_user => return Err(RestoreError::NotAdministrator.into()),
            None => {
                let broker = described.brokers.values().next().ok_or(RestoreError::NoBroker)?;
                let configs = admin.describe_configs(&ConfigOwner::Broker(broker.id)).await?;
                let address = configs.value("zookeeper.connect");
                address.ok_or_else(|| Failure::usage("name the --coordinator"))?.to_owned()
            }
        };

        let registry = registry_access::connect(&address, SESSION_TIMEOUT, file, &access).await?;
        let node = match registry.session().get_latest(path::CLUSTER_ID).await {
            Err(error) if is_user && !error.retriable() => return Err(RestoreError::NotAdministrator.into()),
            node => node.map_err(Failure::failed)?,
        };
        let record = node.and_then(|node| ClusterIdRecord::from_bytes(&node.data).ok());
        if record.is_none_or(|record| record.id != cluster_id) {
            return Err(RestoreError::OtherCoordinator(address).into());
        }

        let policy = registry.policy().await.map_err(Failure::failed)?;
        let is_secured = policy.and_then(|policy| Policy::claimed_mode(&policy)) == Some(Mode::Required);
        if is_secured && secret.is_none() {
            return Err(RestoreError::NotAdministrator.into());
        }
        Ok(Self { admin, registry, cluster_id, secret, is_secured })
    }

    /// The live brokers, if all have the store at `url`.
    pub async fn brokers(&self, url: &str) -> Result<Brokers, RestoreError> {
        let mut brokers = Brokers::new();
        for (broker, stored) in self.registry.brokers().await? {
            let found = if stored.record.features().any(|feature| feature == TIER_STORE) {
                let other = self.store_url(broker).await?.filter(|own| normalized(own) != normalized(url));
                other.map(|other| format!("--tier {other}"))
            } else {
                Some("no --tier".to_owned())
            };
            if let Some(found) = found {
                return Err(RestoreError::OtherStore { broker, found, url: store::redacted(url) });
            }
            brokers.insert(broker, stored.record.rack);
        }
        if brokers.is_empty() { Err(RestoreError::NoBroker) } else { Ok(brokers) }
    }

    /// A broker's defaults for retention.
    pub async fn defaults(&self, broker: BrokerId) -> Result<BrokerConfig, RestoreError> {
        let keys = TOPIC_KEYS.iter().filter(|key| RETENTION_KEYS.contains(&key.name));
        let names = Vec::from_iter(keys.flat_map(|key| key.synonyms).map(|key| key.name));
        let configs = self.admin.describe_configs(&ConfigOwner::Broker(broker)).await?.into_iter();
        let configs = configs.filter(|config| names.contains(&config.name.as_str()));
        Ok(BrokerConfig::from_startup(
            configs.filter_map(|config| Some((config.name, config.value?))).collect(),
        )?)
    }

    /// A warning if the brokers have no room for these committed `offsets`. Brokers that don't report
    /// their limits cause none, since a restore drops no offset either way.
    pub async fn offsets_warning(&self, offsets: OffsetUsage) -> Option<String> {
        if offsets.count == 0 {
            return None;
        }

        let inspector =
            Inspector::begin(self.admin.cluster(), FACTS_TIMEOUT, SeenCommits::default()).await.ok()?;
        let total = |usages: BTreeMap<BrokerId, (usize, usize)>| {
            usages.into_values().map(|(_, limit)| limit).reduce(usize::saturating_add)
        };

        let count = total(inspector.group_offsets())?;
        let bytes = total(inspector.group_offset_bytes()).unwrap_or(usize::MAX);
        excess_warning(offsets, OffsetUsage { count, bytes })
    }

    async fn store_url(&self, broker: BrokerId) -> Result<Option<String>, RestoreError> {
        if !self.admin.cluster().known().brokers.contains_key(&broker) {
            self.admin.cluster().refresh_all().await?;
        }

        let query = TierQuery::default().to_bytes();
        let request = DescribeClusterRequest::default().with_unknown_tagged_field(tiering::TAG, query);
        let response = self.admin.broker(broker).call(&request).await?;
        let facts = response.unknown_tagged_fields.get(&tiering::TAG).and_then(TierFacts::from_bytes);
        Ok(facts.and_then(|facts| facts.store).map(|store| store.url))
    }

    /// Refuses topics and groups that neither the brokers nor an earlier attempt have made. Once that has
    /// created a topic, clients may have begun to work.
    pub async fn check_empty(&self, plan: &Plan, has_begun: bool) -> Result<(), RestoreError> {
        self.registry.session().sync().await?;
        let mut topics = self.registry.topic_names().await?;
        topics.retain(|name| ![audit::TOPIC, offsets_topic::TOPIC].contains(&name.as_str()));
        if has_begun {
            for name in &topics {
                let id = self.registry.topic_partitions(name).await?.map(|(id, _)| id);
                let is_restored = plan
                    .topics
                    .values()
                    .any(|topic| topic.new.name == *name && id.is_none_or(|id| id == topic.new.id));
                if is_restored {
                    return Ok(());
                }
            }
        }
        if !topics.is_empty() {
            return Err(RestoreError::NotEmpty(format!("topics ({})", some_of(topics))));
        }

        let groups = self.registry.groups().group_ids().await?;
        let nodes = self.registry.nodes(groups.iter().map(path::group).collect()).await?;
        let used = groups.iter().zip(nodes).filter_map(|(group, (_, node))| {
            node.filter(|node| !has_begun || node.data != plan::held_group()).map(|_| group)
        });
        match some_of(used) {
            used if used.is_empty() => Ok(()),
            used => Err(RestoreError::NotEmpty(format!("groups ({used})"))),
        }
    }

    /// Keeps the schema ids that were given after the snapshot from being given again. Returns the last one
    /// that is skipped, if the schema registry is in use.
    pub async fn skip_schema_ids(&self) -> Result<Option<i32>, RestoreError> {
        if !self.registry.topic_names().await?.contains(&loggos_schema_registry::TOPIC.into()) {
            return Ok(None);
        }
        match Store::of(self.admin.cluster()).skip_ids(SKIPPED_SCHEMA_IDS).await {
            Ok(greatest) => Ok(Some(greatest.saturating_add(SKIPPED_SCHEMA_IDS))),
            Err(loggos_schema_registry::Error::NotWritable) => Ok(None),
            Err(error) => Err(RestoreError::SchemaIds(error)),
        }
    }

    /// Waits until every partition has a leader that serves, up to its restored end.
    pub async fn await_leaders(&self, restored: &Ends, timeout: Duration) -> Result<(), RestoreError> {
        let began = Instant::now();
        let mut waiting = BTreeSet::new();
        for name in self.registry.topic_names().await? {
            let partitions =
                self.registry.topic_partitions(&name).await?.into_iter().flat_map(|(_, ids)| ids);
            waiting.extend(partitions.map(|id| TopicPartition::new(name.clone(), id)));
        }

        while !waiting.is_empty() {
            if began.elapsed() >= timeout {
                return Err(RestoreError::NotServed(some_of(waiting)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;

            let Ok(metadata) = self.admin.cluster().refresh_all().await else { continue };
            for broker in metadata.brokers.keys() {
                let led =
                    waiting.iter().filter(|one| metadata.leader(&one.topic, one.partition) == Some(*broker));
                let led: Vec<_> = led.cloned().collect();
                let ends =
                    self.admin.broker(*broker).list_offsets(&led, LATEST, Isolation::ReadUncommitted).await;
                for (partition, end) in ends.into_iter().flatten() {
                    // The old audit log has another name here.
                    let expected = if partition.topic.as_str() == audit::TOPIC {
                        None
                    } else {
                        restored.get(&partition)
                    };
                    if end.is_ok_and(|(end, _)| Some(&end) >= expected) {
                        waiting.remove(&partition);
                    }
                }
            }
        }
        Ok(())
    }
}

/// The form in which two URLs of one store are equal.
fn normalized(url: &str) -> String {
    let url = store::redacted(url);
    let location = url.trim_prefix("file://").trim_end_matches('/');
    Path::new(location).canonicalize().map_or_else(|_| location.to_owned(), |path| path.display().to_string())
}
