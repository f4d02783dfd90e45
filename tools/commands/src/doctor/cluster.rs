//! Checks of a cluster: what the console finds, the state of its servers, and what could not be seen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use loggos_client::admin::ConfigOwner;
use loggos_client::metadata::Metadata;
use loggos_inspect::model::config;
use loggos_inspect::model::health::Overview;
use loggos_inspect::model::humanize::{count, joined, some_of};
use loggos_inspect::model::quorum::secret_for_new_server;
use loggos_inspect::{BlindSpot, Finding, Inspector, Kind, Severity};
use loggos_protocol::facts::Query;
use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_protocol::kafka::corruption::MissingOffsets;
use loggos_protocol::tiering::{StoreFacts, TierQuery};
use loggos_registry::clock;
use loggos_runtime::options::{Bootstrap, BootstrapError};
use serde::Serialize;

use super::check::Check;
use super::topics::Topic;
use super::{compression, corruption, topics};

/// A greater difference shows in timestamps, retention and lag.
const CLOCK_SKEW_MAX_MS: i64 = 1000;
/// The findings about brokers that are absent.
const OUTAGES: [Kind; 3] = [Kind::NoQuorum, Kind::ForeignRegistry, Kind::BrokerDown];
/// The findings about servers that the cluster is meant to have.
const UNJOINED: [Kind; 2] = [Kind::OtherEnsemble, Kind::ServerNotJoined];
/// The other findings after which requests fail.
const OBSTACLES: [Kind; 3] = [Kind::BrokerUnresponsive, Kind::BrokerCutOff, Kind::NoLeader];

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
    tier: Option<StoreFacts>,
    #[serde(skip)]
    untiered_findings: Vec<Finding>,
    #[serde(skip)]
    pub has_stuck_uploads: bool,
    /// The offsets of each broker's groups, and its limit.
    group_offsets: BTreeMap<BrokerId, (usize, usize)>,
    /// What each broker doesn't serve after repeated panics.
    quarantined: Vec<(BrokerId, String)>,
    #[serde(skip)]
    offset_checks: Vec<Check>,
    #[serde(skip)]
    config_checks: Vec<Check>,
    #[serde(skip)]
    compression_advice: Option<Check>,
    #[serde(skip)]
    metadata: Arc<Metadata>,
    #[serde(skip)]
    external_coordinator: Option<String>,
    #[serde(skip)]
    blind_spots: Vec<BlindSpot>,
}

impl Survey {
    /// Queries every broker, at its advertised address.
    pub async fn take(bootstrap: &Bootstrap) -> Result<Self, BootstrapError> {
        let collect = async |inspector: &Inspector| {
            let mut clock_skews_ms = BTreeMap::new();
            let mut broker_configs = BTreeMap::new();
            let mut missing = Vec::new();
            let mut unconfirmed_clocks = Vec::new();
            let mut quarantined = Vec::new();

            for &id in inspector.metadata.brokers.keys() {
                let facts = inspector.extra_facts(id, &Query::default()).await.unwrap_or_default();
                if facts.has_unconfirmed_clock {
                    unconfirmed_clocks.push(id);
                }
                quarantined.extend(facts.quarantined.into_iter().map(|subject| (id, subject)));

                let missing_here = corruption::missing_offsets(inspector, id).await.unwrap_or_default();
                missing.extend(missing_here.into_iter().map(|one| (id, one)));

                let configs = inspector.all_configs(ConfigOwner::Broker(id)).await;
                broker_configs.insert(id, config::changed(&configs));
                if let Some(skew) = clock_skew_ms(inspector, id).await {
                    clock_skews_ms.insert(id, skew);
                }
            }

            let topics = topics::collect(inspector).await;
            let overview = inspector.overview_with(inspector.addresses().await.findings()).await;
            let voters = overview.voters.as_ref().map(Vec::len);
            let offset_checks = super::group_offsets::checks(inspector, &overview.hosts).await;
            let config_checks = super::configs::checks(inspector, &overview.hosts).await;
            let tiering = inspector.tiering(&TierQuery::default()).await;
            Ok(Self {
                overview,
                clock_skews_ms,
                unconfirmed_clocks,
                broker_configs,
                topics,
                voters,
                missing,
                tier: tiering.store().cloned(),
                untiered_findings: tiering.untiered_findings(),
                has_stuck_uploads: tiering.has_stuck_uploads(),
                group_offsets: inspector.group_offsets(),
                quarantined,
                offset_checks,
                config_checks,
                compression_advice: compression::check(inspector).await,
                metadata: inspector.metadata.clone(),
                external_coordinator: inspector.external_coordinator().map(str::to_owned),
                // Last, so that it has all requests above.
                blind_spots: inspector.blind_spots().await,
            })
        };

        let (cluster, _) = bootstrap.connect().await?;
        Inspector::collect(&cluster, collect).await.map_err(BootstrapError::Cluster)
    }

    pub fn checks(&self) -> Vec<Check> {
        let findings = self.overview.findings.iter().chain(&self.overview.unsure);
        let mut checks: Vec<Check> = findings.map(|finding| self.finding_check(finding)).collect();

        checks.extend(self.blind_spot_checks());
        checks.extend(self.server_checks());
        checks.extend(self.clock_checks());
        checks.extend(self.voter_check());
        // A stopped server that holds no replica shows only as a silent voter.
        let outage =
            self.first_of(&OUTAGES).or(self.first_of(&UNJOINED)).or(self.first_of(&[Kind::VoterOutOfSync]));
        checks.extend(topics::checks(&self.topics, &self.overview, outage));
        checks.extend(corruption::checks(&self.missing, &self.metadata, &self.overview.hosts));
        checks.extend(self.quarantine_checks());
        checks.extend(self.offset_checks.iter().cloned());
        checks.extend(self.config_checks.iter().cloned());
        checks.extend(self.compression_advice.clone());
        checks.extend(self.tier.as_ref().map(tier_check));
        for finding in &self.untiered_findings {
            checks.push(Check::warning(finding.kind, finding.message.clone(), &finding.remedy));
        }
        checks
    }

    /// The kind of the worst finding among `kinds`.
    fn first_of(&self, kinds: &[Kind]) -> Option<Kind> {
        self.overview.findings.iter().map(|finding| finding.kind).find(|kind| kinds.contains(kind))
    }

    /// Whether a broker's address is known to be wrong.
    fn has_wrong_address(&self) -> bool {
        let mut findings = self.overview.findings.iter();
        findings.any(|finding| finding.kind == Kind::Addresses && finding.severity != Severity::Info)
    }

    fn is_any_broker_reached(&self) -> bool {
        self.overview.brokers.iter().any(|broker| broker.responds)
    }

    fn finding_check(&self, finding: &Finding) -> Check {
        let group = finding.group.as_ref().map(|group| format!("group {group}: ")).unwrap_or_default();
        let is_remark = finding.kind == Kind::Addresses && finding.severity == Severity::Info;
        if finding.kind == Kind::Paused || is_remark {
            return Check::advice(finding.kind, group + &finding.message, &finding.remedy);
        }

        let is_one_of_all = finding.kind == Kind::BrokerUnresponsive && !self.is_any_broker_reached();
        Check::ok(finding.kind, group + &finding.message)
            .warn_if(finding.severity == Severity::Warning, &finding.remedy)
            .fail_if(finding.severity == Severity::Critical, &finding.remedy)
            .caused_by(if is_one_of_all { Some(Kind::Addresses) } else { finding.cause })
    }

    /// What could not be seen: one check for the user's rights, and one for unexplained failures.
    fn blind_spot_checks(&self) -> Vec<Check> {
        let (denials, failures): (Vec<&BlindSpot>, Vec<&BlindSpot>) =
            self.blind_spots.iter().partition(|spot| spot.is_denial());

        let mut checks = Vec::new();
        if let Some(first) = denials.first() {
            let finding = format!("not all could be checked: {}", joined(&denials));
            checks.push(Check::unknown(Kind::Rights, finding, first.remedy()));
        }

        let is_explained = self.first_of(&OUTAGES).or(self.first_of(&OBSTACLES)).is_some()
            || self.has_wrong_address()
            || !self.quarantined.is_empty();
        if is_explained {
            return checks;
        }

        if let Some(first) = failures.first() {
            let finding = format!("not all could be checked: {}", some_of(&failures));
            checks.push(Check::unknown(Kind::Incomplete, finding, first.remedy()));
        } else if self.overview.groups.is_none() {
            let finding = "some groups could not be checked".to_owned();
            checks.push(Check::unknown(Kind::Incomplete, finding, "run it again, and see the brokers' logs"));
        }
        checks
    }

    fn quarantine_checks(&self) -> impl Iterator<Item = Check> {
        self.quarantined.iter().map(|(broker, subject)| {
            let broker = self.overview.hosts.broker(*broker);
            Check::error(
                Kind::Quarantine,
                format!("broker {broker} doesn't serve {subject} after repeated panics"),
                "report the log lines with 'panicked at', and stop its clients; the broker tries again within \
                 five minutes; if that fails, see Panics in docs/guides/troubleshooting.md",
            )
        })
    }

    fn server_checks(&self) -> Vec<Check> {
        let responding: Vec<_> = self.overview.brokers.iter().filter(|broker| broker.responds).collect();
        let mut reached =
            format!("{} responded at the advertised address", count(responding.len(), "broker"));
        if responding.is_empty() {
            let addresses = self.overview.brokers.iter().filter_map(|broker| broker.address.as_ref());
            reached += &format!(": {}", some_of(&Vec::from_iter(addresses)));
        }
        let advertise = "give each broker an --advertise that clients can reach";
        let mut checks = Vec::new();
        if responding.is_empty() || !self.has_wrong_address() {
            checks.push(Check::ok(Kind::Addresses, reached).fail_if(responding.is_empty(), advertise));
        }

        let versions =
            responding.iter().map(|broker| broker.process.as_ref().map_or("unknown", |known| &known.version));
        let versions = Vec::from_iter(versions.collect::<BTreeSet<_>>());
        if versions.len() > 1 {
            let finding = format!("brokers run versions {}", some_of(&versions));
            checks.push(Check::warning(Kind::Versions, finding, "finish the upgrade"));
        }
        checks
    }

    fn clock_checks(&self) -> Vec<Check> {
        let hosts = &self.overview.hosts;
        let ntp = "run NTP on every machine: `timedatectl set-ntp true`";

        let mut checks = Vec::new();
        if let Some((broker, skew)) = self.clock_skews_ms.iter().max_by_key(|(_, skew)| **skew) {
            let finding = format!(
                "the clock furthest from this machine's is that of broker {}, by {skew} ms",
                hosts.broker(*broker)
            );
            checks.push(Check::ok(Kind::Clocks, finding).warn_if(*skew > CLOCK_SKEW_MAX_MS, ntp));
        }

        if !self.unconfirmed_clocks.is_empty() {
            let finding = format!(
                "these brokers expire nothing by time, because no majority confirms their clocks: {}",
                hosts.brokers(&self.unconfirmed_clocks)
            );
            let check =
                Check::warning(Kind::Expiry, finding, &format!("start the stopped brokers, and {ntp}"));
            checks.push(check.caused_by(self.first_of(&OUTAGES)));
        }
        checks
    }

    fn voter_check(&self) -> Option<Check> {
        let Some(voters) = &self.overview.voters else {
            if self.first_of(&OUTAGES).is_some() {
                return None;
            }

            let address = self.external_coordinator.as_ref()?;
            let finding = format!("the coordinator at {address} responds; its voters are not checked");
            return Some(Check::ok(Kind::Voters, finding));
        };

        let is_zookeeper = voters.iter().any(|voter| voter.is_zookeeper);
        let spare = self.overview.spares.iter().find(|spare| spare.is_in_sync());
        let step = match spare {
            _ if is_zookeeper => "add or remove one with ZooKeeper's tools".to_owned(),
            Some(spare) => format!("give a spare a vote: `loggos coordinator add {}`", spare.server),
            None => {
                let peer =
                    voters.iter().find(|voter| voter.is_in_sync()).and_then(|voter| voter.peer.as_deref());
                // A witness gets a vote by itself only beside a sole voter.
                format!(
                    "on another machine, start a witness: `loggos coordinator --witness --join {}`. Find its \
                     number with `loggos coordinator members`, and give it a vote: `loggos coordinator add NUMBER`. \
                     {}",
                    peer.unwrap_or("HOST"),
                    secret_for_new_server(true)
                )
            }
        };

        let finding = format!(
            "the {} is configured with {}, and needs {}",
            if is_zookeeper { "external ZooKeeper" } else { "coordinator" },
            count(voters.len(), "voter"),
            voters.len() / 2 + 1
        );
        if !voters.len().is_multiple_of(2) {
            return Some(Check::ok(Kind::Voters, finding));
        }

        let remedy = format!("one voter fewer would do the same; {step}");
        Some(Check::warning(Kind::Voters, finding, &remedy).caused_by(self.first_of(&UNJOINED)))
    }
}

fn tier_check(store: &StoreFacts) -> Check {
    if store.is_in_data_dir {
        let finding = format!("the tier {} lies in the data directory, so it is no backup", store.url);
        return Check::warning(
            Kind::Tier,
            finding,
            "stop the server, move it to another disk or a bucket, and name that with --tier",
        );
    }
    Check::ok(Kind::Tier, format!("the tier {} has {}", store.url, count(store.snapshots.len(), "snapshot")))
}

/// How far a broker's time lies outside the interval between request and response.
async fn clock_skew_ms(inspector: &Inspector, broker: BrokerId) -> Option<i64> {
    let before = clock::now().raw();
    let theirs = inspector.facts(broker, &Query::default()).await?.now.raw();
    Some(before.saturating_sub(theirs).max(theirs.saturating_sub(clock::now().raw())).max(0))
}
