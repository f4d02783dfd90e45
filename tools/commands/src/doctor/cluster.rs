//! Checks of a cluster: what the console finds, and the settings under which the next failure would lose
//! data.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::admin::ConfigOwner;
use loggos_inspect::model::config;
use loggos_inspect::model::finding::Fix;
use loggos_inspect::model::health::Overview;
use loggos_inspect::model::humanize::{count, some_of};
use loggos_inspect::{Finding, Inspector, Severity};
use loggos_protocol::facts::{Query, UNSECURED_TAG};
use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_protocol::kafka::corruption::{MISSING_TAG, MissingOffsets};
use loggos_protocol::kafka::messages::{DescribeClusterRequest, DescribeLogDirsRequest};
use loggos_protocol::tiering::{StoreFacts, TierQuery};
use loggos_registry::clock;
use loggos_runtime::exit::Failure;
use loggos_runtime::options::Bootstrap;
use serde::Serialize;

use super::check::Check;

/// A greater difference shows in timestamps, retention and lag.
const CLOCK_SKEW_MAX_MS: i64 = 1000;
/// From this part of its limit of offsets, a broker is about to evict groups.
const GROUP_OFFSETS_PERCENT: usize = 80;
/// The replication factor to which marked topics grow.
const REPLICAS: usize = 3;
/// Topics whose configs are described in one request.
const TOPICS_AT_ONCE: usize = 200;

/// The configs that differ from their defaults.
type Changed = BTreeMap<String, Option<String>>;

/// The brokers' responses.
#[derive(Serialize)]
pub struct Survey {
    overview: Overview,
    clock_skews_ms: BTreeMap<BrokerId, i64>,
    unconfirmed_clocks: Vec<BrokerId>,
    broker_configs: BTreeMap<BrokerId, Changed>,
    topics: BTreeMap<TopicName, Topic>,
    voters: Option<usize>,
    missing: Vec<(BrokerId, MissingOffsets)>,
    /// The brokers that run with `--secure` in an open cluster.
    unsecured: Vec<BrokerId>,
    tier: Option<StoreFacts>,
    /// The offsets of each broker's groups, and its limit.
    group_offsets: BTreeMap<BrokerId, (usize, usize)>,
    /// What each broker doesn't serve after repeated panics.
    quarantined: Vec<(BrokerId, String)>,
    #[serde(skip)]
    config_checks: Vec<Check>,
}

#[derive(Serialize)]
struct Topic {
    replicas: usize,
    configs: Changed,
}

impl Topic {
    fn config(&self, name: &str) -> Option<&str> {
        self.configs.get(name)?.as_deref()
    }
}

impl Survey {
    /// Queries every broker, at its advertised address.
    pub async fn take(bootstrap: &Bootstrap) -> Result<Self, Failure> {
        let collect = async |inspector: &Inspector| {
            let mut clock_skews_ms = BTreeMap::new();
            let mut broker_configs = BTreeMap::new();
            let mut missing = Vec::new();
            let mut unsecured = Vec::new();
            let mut unconfirmed_clocks = Vec::new();
            let mut quarantined = Vec::new();

            for &id in inspector.metadata.brokers.keys() {
                let facts = inspector.extra_facts(id, &Query::default()).await.unwrap_or_default();
                if facts.has_unconfirmed_clock {
                    unconfirmed_clocks.push(id);
                }
                quarantined.extend(facts.quarantined.into_iter().map(|subject| (id, subject)));

                let missing_here = missing_offsets(inspector, id).await.unwrap_or_default();
                missing.extend(missing_here.into_iter().map(|one| (id, one)));
                if is_unsecured(inspector, id).await {
                    unsecured.push(id);
                }

                let configs = inspector.all_configs(ConfigOwner::Broker(id)).await;
                broker_configs.insert(id, config::changed(&configs));
                if let Some(skew) = clock_skew_ms(inspector, id).await {
                    clock_skews_ms.insert(id, skew);
                }
            }

            let topics = topics(inspector).await;
            let overview = inspector.overview().await;
            let voters = overview.voters.as_ref().map(Vec::len);
            Ok(Self {
                overview,
                clock_skews_ms,
                unconfirmed_clocks,
                broker_configs,
                topics,
                voters,
                missing,
                unsecured,
                tier: inspector.tiering(&TierQuery::default()).await.store().cloned(),
                group_offsets: inspector.group_offsets(),
                quarantined,
                config_checks: super::configs::checks(inspector).await,
            })
        };

        Ok(Inspector::collect(&bootstrap.cluster().await?, collect).await?)
    }

    pub fn checks(&self) -> Vec<Check> {
        let findings = self.overview.findings.iter().chain(&self.overview.unsure).map(|finding| {
            let group = finding.group.as_ref().map(|group| format!("group {group}: ")).unwrap_or_default();
            let remedy = remedy_with_command(finding);
            Check::ok(finding.reason, group + &finding.message)
                .warn_if(finding.severity == Severity::Warning, &remedy)
                .fail_if(finding.severity == Severity::Critical, &remedy)
        });

        let is_unexplained = self.overview.groups.is_none() && self.overview.findings.is_empty();
        let unknown = "some groups could not be checked".to_owned();
        findings
            .chain(
                is_unexplained
                    .then(|| Check::warning("incomplete", unknown, "run it again; see the brokers' logs")),
            )
            .chain(self.server_checks())
            .chain(self.topic_checks())
            .chain(self.corruption_checks())
            .chain(self.quarantine_checks())
            .chain(self.offset_checks())
            .chain(self.config_checks.iter().cloned())
            .chain(self.tier.as_ref().map(tier_check))
            .collect()
    }

    fn offset_checks(&self) -> impl Iterator<Item = Check> {
        let is_near = |(offsets, limit): (usize, usize)| {
            offsets.saturating_mul(100) >= limit.saturating_mul(GROUP_OFFSETS_PERCENT)
        };
        self.group_offsets.iter().filter(move |(_, usage)| is_near(**usage)).map(|(broker, (offsets, limit))| {
            Check::warning(
                "group_offsets",
                format!("the groups of broker {broker} have {offsets} offsets; at {limit}, those that have been empty longest are evicted"),
                "delete unused groups, lower offsets.retention.minutes, or raise loggos.group.offsets.max",
            )
        })
    }

    fn quarantine_checks(&self) -> impl Iterator<Item = Check> {
        self.quarantined.iter().map(|(broker, subject)| {
            Check::error(
                "quarantine",
                format!("broker {broker} doesn't serve {subject} after repeated panics"),
                "report the log lines with 'panicked at', and stop its clients; the broker tries again within \
                 five minutes; if that fails, see Panics in docs/guides/troubleshooting.md",
            )
        })
    }

    fn corruption_checks(&self) -> impl Iterator<Item = Check> {
        self.missing.iter().map(|(broker, MissingOffsets { topic, partition, first, next, .. })| {
            let last = next.plus(-1);
            Check::error(
                "corruption",
                format!("offsets {first} to {last} of {topic}-{partition} are corrupt or missing on broker {broker}"),
                &format!(
                    "start a broker that has them; or move consumers to offset {next}; or give them up: \
                     loggos topic alter {topic} --config unclean.leader.election.enable=true"
                ),
            )
        })
    }

    fn server_checks(&self) -> Vec<Check> {
        let responding: Vec<_> = self.overview.brokers.iter().filter(|broker| broker.responds).collect();
        let reached = format!("{} responded at the advertised address", count(responding.len(), "broker"));
        let advertise = "give each broker an --advertise that clients can reach";
        let mut checks = vec![Check::ok("addresses", reached).fail_if(responding.is_empty(), advertise)];

        let versions =
            responding.iter().map(|broker| broker.process.as_ref().map_or("unknown", |known| &known.version));
        let versions = Vec::from_iter(versions.collect::<BTreeSet<_>>());
        if versions.len() > 1 {
            checks.push(Check::warning(
                "versions",
                format!("brokers run versions {}", some_of(&versions)),
                "finish the upgrade",
            ));
        }

        if !self.unsecured.is_empty() {
            checks.push(Check::error(
                "security",
                format!("the cluster is open to anybody, without a login, although these brokers have --secure: {}", some_of(&self.unsecured)),
                "finish on a server's machine: loggos security required",
            ));
        }

        if !self.unconfirmed_clocks.is_empty() {
            let brokers = some_of(&self.unconfirmed_clocks);
            checks.push(Check::warning(
                "expiry",
                format!("these brokers expire nothing by time, because no majority confirms their clocks: {brokers}"),
                "start the stopped brokers, and run NTP on every machine: timedatectl set-ntp true",
            ));
        }

        checks.extend(self.clock_skews_ms.iter().max_by_key(|(_, skew)| **skew).map(|(broker, skew)| {
            Check::ok(
                "clocks",
                format!("the clock furthest from this machine's is broker {broker}'s, by {skew} ms"),
            )
            .warn_if(*skew > CLOCK_SKEW_MAX_MS, "run NTP on every machine: timedatectl set-ntp true")
        }));

        checks.extend(self.voters.map(|voters| {
            Check::ok(
                "voters",
                format!(
                    "the ensemble is configured with {}, and needs {}",
                    count(voters, "voter"),
                    voters / 2 + 1
                ),
            )
            .warn_if(
                voters % 2 == 0,
                "one voter fewer would do the same; add one: loggos coordinator --witness --join HOST:PORT",
            )
        }));
        checks
    }

    /// Whether a topic waits for brokers that the cluster has had, or has voters for. A lone server's topics
    /// are marked to grow too, and lack nothing.
    fn lacks_brokers_for(&self, topic: &Topic) -> bool {
        let brokers = &self.overview.brokers;
        let live = brokers.iter().filter(|broker| broker.address.is_some()).count();
        let expects_more = topic.replicas > live || live < brokers.len() || self.voters >= Some(REPLICAS);
        topic.config("loggos.replicas.grow") == Some("true") && live < REPLICAS && expects_more
    }

    fn topic_checks(&self) -> impl Iterator<Item = Check> {
        let warn = |name, is_at_risk: &dyn Fn(&Topic) -> bool, risk: &str, remedy| {
            let topics: Vec<_> =
                self.topics.iter().filter(|(_, topic)| is_at_risk(topic)).map(|(name, _)| name).collect();
            (!topics.is_empty())
                .then(|| Check::warning(name, format!("{risk}: {}", some_of(&topics)), remedy))
        };

        let warnings = [
            warn(
                "one_replica",
                &|topic| topic.replicas == 1 && self.overview.brokers.len() > 1,
                "topics with one replica are lost with its disk",
                "loggos topic reassign TOPIC --replication-factor N",
            ),
            warn(
                "missing_replicas",
                &|topic| self.lacks_brokers_for(topic),
                "topics created while brokers were absent lack replicas",
                "start the other brokers; in a smaller cluster, set default.replication.factor",
            ),
            warn(
                "min_insync_replicas",
                &|topic| topic.replicas >= 3 && topic.config("min.insync.replicas").unwrap_or("1") == "1",
                "topics can acknowledge acks=all with a single copy",
                "loggos topic alter TOPIC --config min.insync.replicas=2",
            ),
            warn(
                "unflushed",
                &|topic| topic.config("loggos.expose") == Some("appended"),
                "topics acknowledge records that a power cut can lose",
                "loggos topic alter TOPIC --config loggos.expose=flushed",
            ),
        ];
        warnings.into_iter().flatten()
    }
}

fn tier_check(store: &StoreFacts) -> Check {
    if store.is_in_data_dir {
        let finding = format!("the tier {} lies in the data directory, so it is no backup", store.url);
        return Check::warning(
            "tier",
            finding,
            "stop the server, move it to another disk or a bucket, and name that with --tier",
        );
    }
    Check::ok("tier", format!("the tier {} has {}", store.url, count(store.snapshots.len(), "snapshot")))
}

/// How far a broker's time lies outside the interval between request and response.
async fn clock_skew_ms(inspector: &Inspector, broker: BrokerId) -> Option<i64> {
    let before = clock::now().raw();
    let theirs = inspector.facts(broker, &Query::default()).await?.now.raw();
    Some(before.saturating_sub(theirs).max(theirs.saturating_sub(clock::now().raw())).max(0))
}

async fn is_unsecured(inspector: &Inspector, broker: BrokerId) -> bool {
    let request =
        DescribeClusterRequest::default().with_unknown_tagged_field(UNSECURED_TAG, bytes::Bytes::new());
    let response = inspector.send(broker, &request).await;
    response.is_some_and(|response| response.unknown_tagged_fields.contains_key(&UNSECURED_TAG))
}

async fn missing_offsets(inspector: &Inspector, broker: BrokerId) -> Option<Vec<MissingOffsets>> {
    let request = DescribeLogDirsRequest::default()
        .with_topics(Some(Vec::new()))
        .with_unknown_tagged_field(MISSING_TAG, bytes::Bytes::new());
    let response = inspector.send(broker, &request).await?;
    MissingOffsets::decode(response.results.first()?.unknown_tagged_fields.get(&MISSING_TAG)?)
}

async fn topics(inspector: &Inspector) -> BTreeMap<TopicName, Topic> {
    let owners: Vec<_> = inspector.metadata.topics.keys().cloned().map(ConfigOwner::Topic).collect();
    let mut topics = BTreeMap::new();
    for chunk in owners.chunks(TOPICS_AT_ONCE) {
        for (name, configs) in inspector.configs(chunk, &[]).await {
            let name = TopicName::new(name);
            let Some(known) = inspector.metadata.topics.get(&name).filter(|known| !known.internal) else {
                continue;
            };
            let replicas =
                known.partitions.values().map(|partition| partition.replicas.len()).min().unwrap_or(0);
            topics.insert(name, Topic { replicas, configs: config::changed(&configs) });
        }
    }
    topics
}

/// A finding's remedy, with the command for the unclean election that the console offers as a button.
fn remedy_with_command(finding: &Finding) -> String {
    let topics = Vec::from_iter(finding.fixes.iter().filter_map(|fix| match fix {
        Fix::ElectUnclean { topic } => Some(topic.as_str()),
        _ => None,
    }));
    if topics.is_empty() {
        return finding.remedy.clone();
    }
    format!("{} `loggos topic elect-leaders --unclean {}` shows it.", finding.remedy, topics.join(" "))
}
