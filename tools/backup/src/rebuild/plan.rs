//! Decides what the rebuilt cluster is: its topics, their replicas, and those that may lead. Equal summaries
//! give equal plans on every machine, in any order. Pure.
//!
//! # Why the choice of an ISR is safe
//!
//! A leader has every record that was committed before its epoch, and its followers have a prefix of its log.
//! So of all copies of a partition, the one whose last record has the highest leader epoch, and then the
//! highest offset, has every committed record that any of them has. Only such copies get into the ISR. If
//! another copy is longer nevertheless, its broker will truncate it, and the operator has to accept that.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use loggos_log::inventory::FoundReplica;
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, ProducerId, TopicId, TopicName};
use loggos_trust::Mode;

use super::summary::{Life, Security, Summary};
use crate::restore::error::some_of;

/// The registry generates the broker ids after this one.
pub const RESERVED_BROKER_IDS: i32 = 1000;
/// More unused ids in a row than this were skipped by a recovery, or lie before an id that was set by hand.
const UNUSED_IDS_MAX: i32 = 10;
/// A higher partition number can only be corruption.
const PARTITIONS_MAX: i32 = 1 << 20;

/// Why no registry can be planned.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("broker {0} belongs to cluster {1}, and this server to cluster {2}")]
    OtherCluster(BrokerId, String, String),
    #[error("broker {0} has two summaries that differ, or has run since its summary; summarize it again")]
    Outdated(BrokerId),
    #[error(
        "the data directory of broker {0} still has a registry, which is left as it is: start that server, or \
         see `loggos coordinator recover`. If it is the wrong registry, move the directory `coordinator` away"
    )]
    HasRegistry(BrokerId),
    #[error("broker {0} has a replica with an invalid topic, id or partition: {1}; move its directory away")]
    InvalidReplica(BrokerId, String),
    #[error("no topic has the name or id {0}")]
    NoTopic(String),
    #[error(
        "no data directory shows whether the cluster was secured: give --secret with a copy of its secret or a \
         new one, or --open if it was not"
    )]
    UnknownMode,
    #[error("the cluster was secured, and stays so; leave out --open")]
    WasSecured,
    #[error(
        "no log says how many brokers the cluster had: give their number with --brokers, and the summaries of \
         all others"
    )]
    UnknownBrokerCount,
    #[error("--brokers is {stated}, but there are summaries of {found} brokers")]
    MoreBrokers { stated: usize, found: usize },
}

#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    pub cluster_id: String,
    pub brokers: BTreeMap<BrokerId, Life>,
    pub topics: BTreeMap<TopicName, Topic>,
    pub security: Security,
    /// Whether the brokers enforce ACLs, as far as their directories show.
    pub enforces_acls: bool,
    pub highest_producer_id: ProducerId,
    /// What may be missing. The operator has to accept these.
    pub warnings: Vec<String>,
    /// The topics that have lost their name to another, each with its id.
    pub displaced: Vec<(TopicName, TopicId)>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Topic {
    pub id: TopicId,
    /// All partitions from 0 on.
    pub partitions: BTreeMap<PartitionId, Partition>,
    /// The highest leader epoch that any replica of any partition knows.
    pub highest_epoch: LeaderEpoch,
    /// Whether all of its replicas are strays, as those of a deleted topic may be.
    pub is_stray: bool,
    pub is_compacted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// The ISR comes first.
    pub replicas: Vec<BrokerId>,
    pub isr: Vec<BrokerId>,
    pub start: Offset,
    pub end: Offset,
    /// Whether even the best copy is corrupt.
    pub is_corrupt: bool,
}

/// One copy of a partition.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    broker: BrokerId,
    replica: &'a FoundReplica,
}

/// All copies of all partitions of a topic.
type Candidates<'a> = Vec<Candidate<'a>>;

impl Plan {
    /// `summaries` begins with that of the local server. The topics with the names or ids in `skipped` are
    /// left out. `stated_mode` is the security mode that the operator says the cluster had.
    pub fn new(
        summaries: &[Summary],
        skipped: &[String],
        stated_mode: Option<Mode>,
    ) -> Result<Self, PlanError> {
        let servers = by_broker(summaries)?;
        let security = security(summaries, stated_mode)?;
        let replicas = summaries.iter().flat_map(|summary| &summary.replicas);
        let highest_producer_id = replicas.map(|replica| replica.highest_producer_id).max();

        let mut plan = Self {
            cluster_id: summaries[0].cluster_id.clone(),
            brokers: servers.iter().map(|(id, server)| (*id, server.life.clone())).collect(),
            topics: BTreeMap::new(),
            security,
            enforces_acls: security.is_required || summaries.iter().any(Summary::has_audit_log),
            highest_producer_id: highest_producer_id.unwrap_or(ProducerId::NONE),
            warnings: Vec::new(),
            displaced: Vec::new(),
        };
        plan.check_servers(&servers);

        for (name, mut ids) in by_topic(&servers, skipped)? {
            // A topic that is in use wins over one that was set aside, and then the later one.
            let newest =
                ids.iter().max_by_key(|(_, copies)| copies.iter().map(|one| recency(one.replica)).max());
            let Some(id) = newest.map(|(id, _)| *id) else { continue };
            let copies = ids.remove(&id).unwrap_or_default();

            plan.displaced.extend(ids.into_keys().map(|other| (name.clone(), other)));
            let topic = plan.topic(&name, id, &copies);
            plan.topics.insert(name, topic);
        }
        Ok(plan)
    }

    /// Compares the number of summarized brokers with the `stated` one, and with the size of the ensemble.
    /// Only a lone server, whose ensemble has no other member, needs no statement.
    pub fn check_broker_count(
        &mut self,
        summaries: &[Summary],
        stated: Option<usize>,
    ) -> Result<(), PlanError> {
        let found = self.brokers.len();
        let members = summaries.iter().filter_map(|summary| summary.ensemble_members).max();
        let stated = match stated {
            Some(stated) => stated,
            None if found == 1 && members == Some(1) => 1,
            None => return Err(PlanError::UnknownBrokerCount),
        };

        if stated < found {
            return Err(PlanError::MoreBrokers { stated, found });
        }
        if stated > found {
            self.warnings.push(format!("only {found} of the {stated} brokers are summarized"));
        }
        if let Some(members) = members.filter(|members| *members > found) {
            self.warnings.push(format!("only {found} of the coordinator's {members} servers are summarized"));
        }
        Ok(())
    }

    /// Looks for signs of a server, a disk or a replica that no summary has.
    fn check_servers(&mut self, servers: &BTreeMap<BrokerId, &Summary>) {
        let mut previous = RESERVED_BROKER_IDS;
        for id in servers.keys().map(|id| id.raw()).filter(|id| *id > RESERVED_BROKER_IDS) {
            let unused = id - previous - 1;
            if (1..=UNUSED_IDS_MAX).contains(&unused) {
                let missing = some_of(previous + 1..id);
                self.warnings
                    .push(format!("no summary is of broker {missing}, although a later id is in use"));
            }
            previous = id;
        }

        for (id, server) in servers {
            if server.missing_log_dirs > 0 {
                let count = server.missing_log_dirs;
                self.warnings.push(format!("broker {id} had more log directories: --log-dirs lacks {count}"));
            }
            if !server.unidentified.is_empty() {
                let dirs = some_of(&server.unidentified);
                self.warnings
                    .push(format!("broker {id} has records without a readable replica.json in {dirs}"));
            }
        }
    }

    fn topic(&mut self, name: &TopicName, id: TopicId, copies: &[Candidate<'_>]) -> Topic {
        let mut by_partition = BTreeMap::<PartitionId, Candidates<'_>>::new();
        for copy in copies {
            by_partition.entry(copy.replica.partition).or_default().push(*copy);
        }

        let mut partitions = BTreeMap::new();
        for (number, copies) in &by_partition {
            partitions.insert(*number, self.partition(name, *number, copies));
        }

        let factors = BTreeSet::from_iter(partitions.values().map(|partition| partition.replicas.len()));
        if factors.len() > 1 {
            self.warnings.push(format!(
                "the partitions of {name} differ in their number of replicas ({}), so a server may be missing",
                some_of(factors)
            ));
        }
        self.fill_gaps(name, &mut partitions);

        let epochs = copies.iter().map(|copy| copy.replica.highest_epoch);
        Topic {
            id,
            partitions,
            highest_epoch: epochs.max().unwrap_or(LeaderEpoch::NONE),
            is_stray: copies.iter().all(|copy| copy.replica.is_stray),
            is_compacted: copies.iter().any(|copy| copy.replica.is_compacted),
        }
    }

    /// Chooses the replicas and the ISR from `copies`, of which there is at least one.
    fn partition(&mut self, name: &TopicName, number: PartitionId, copies: &[Candidate<'_>]) -> Partition {
        let latest_epoch = copies.iter().filter_map(|copy| copy.replica.last_epoch).max();
        let rank = |replica: &FoundReplica| {
            // A log whose records have all expired has no last epoch, and competes by its end alone.
            let epoch = if replica.start < replica.end { replica.last_epoch } else { latest_epoch };
            // Followers delete what lies before their leader's start, so the earliest start wins a tie.
            (epoch, replica.end, !replica.is_corrupt, !replica.is_stray, Reverse(replica.start))
        };

        // A broker serves its newest log of the partition, and only without one its best stray.
        let preference = |replica: &FoundReplica| {
            let in_use_since = if replica.is_stray { None } else { Some(replica.incarnation) };
            (in_use_since, rank(replica))
        };
        let mut served = BTreeMap::<BrokerId, &FoundReplica>::new();
        for copy in copies {
            let known = served.entry(copy.broker).or_insert(copy.replica);
            if preference(copy.replica) > preference(known) {
                *known = copy.replica;
            }
        }

        let best =
            served.values().copied().max_by_key(|replica| rank(replica)).expect("a partition has a copy");
        let has_logs_in_use = served.values().any(|replica| !replica.is_stray);
        let mut isr = Vec::new();
        let mut behind = Vec::new();
        for (broker, replica) in served {
            if rank(replica) == rank(best) {
                isr.push(broker);
            } else if !replica.is_stray || !has_logs_in_use {
                // Beside logs in use, a stray is what a reassignment has left, and no replica.
                behind.push(broker);
            }
        }

        // The first replica leads, so this spreads the leaders.
        let first = number.raw().unsigned_abs() as usize % isr.len();
        isr.rotate_left(first);

        for longer in copies.iter().filter(|copy| copy.replica.end > best.end) {
            self.warnings.push(format!(
                "{name}-{number} will end at offset {} as on broker {}, whose copy is newer or in use; a copy on \
                 broker {} ends at {}, and its other records are set aside",
                best.end, isr[0], longer.broker, longer.replica.end
            ));
        }

        let replicas = [isr.as_slice(), behind.as_slice()].concat();
        Partition { replicas, isr, start: best.start, end: best.end, is_corrupt: best.is_corrupt }
    }

    /// Adds an empty partition for each number that no server has, since a topic's are consecutive.
    fn fill_gaps(&mut self, name: &TopicName, partitions: &mut BTreeMap<PartitionId, Partition>) {
        let Some((last, model)) = partitions.last_key_value() else { return };
        let missing = (0..last.raw()).map(PartitionId::new).filter(|number| !partitions.contains_key(number));
        let missing = Vec::from_iter(missing);
        if missing.is_empty() {
            return;
        }

        let empty = Partition {
            replicas: model.replicas.clone(),
            isr: model.replicas.clone(),
            start: Offset::ZERO,
            end: Offset::ZERO,
            is_corrupt: false,
        };
        self.warnings
            .push(format!("no server has partition {} of {name}, which will be empty", some_of(&missing)));
        partitions.extend(missing.into_iter().map(|number| (number, empty.clone())));
    }
}

/// Orders the replicas of topics with one name.
const fn recency(replica: &FoundReplica) -> (bool, u64) {
    (!replica.is_stray, replica.incarnation)
}

/// One summary for each broker. The local server's is usually among the files too.
fn by_broker(summaries: &[Summary]) -> Result<BTreeMap<BrokerId, &Summary>, PlanError> {
    let cluster_id = &summaries[0].cluster_id;
    let mut servers = BTreeMap::new();
    for summary in summaries {
        let id = summary.broker_id;
        if summary.cluster_id != *cluster_id {
            return Err(PlanError::OtherCluster(id, summary.cluster_id.clone(), cluster_id.clone()));
        }
        if summary.has_registry {
            return Err(PlanError::HasRegistry(id));
        }
        if !servers.entry(id).or_insert(summary).has_same_logs(summary) {
            return Err(PlanError::Outdated(id));
        }
    }
    Ok(servers)
}

/// The copies of the topics that are not `skipped`, by name and id.
fn by_topic<'a>(
    servers: &BTreeMap<BrokerId, &'a Summary>,
    skipped: &[String],
) -> Result<BTreeMap<TopicName, BTreeMap<TopicId, Candidates<'a>>>, PlanError> {
    let mut topics = BTreeMap::<TopicName, BTreeMap<TopicId, Candidates<'a>>>::new();
    let mut unmatched = BTreeSet::from_iter(skipped.iter().map(String::as_str));
    for (&broker, &server) in servers {
        for replica in &server.replicas {
            let names = [replica.topic.as_str(), replica.topic_id.as_str()];
            if skipped.iter().any(|one| names.contains(&one.as_str())) {
                unmatched.retain(|one| !names.contains(one));
                continue;
            }

            let is_valid = TopicName::is_valid(replica.topic.as_str())
                && (0..PARTITIONS_MAX).contains(&replica.partition.raw());
            let id = match TopicId::parse(&replica.topic_id) {
                Some(id) if is_valid => id,
                _ => {
                    let name = format!("{}-{}", replica.topic, replica.partition);
                    return Err(PlanError::InvalidReplica(broker, name));
                }
            };
            let ids = topics.entry(replica.topic.clone()).or_default();
            ids.entry(id).or_default().push(Candidate { broker, replica });
        }
    }

    match unmatched.first() {
        Some(name) => Err(PlanError::NoTopic((*name).to_owned())),
        None => Ok(topics),
    }
}

/// The mode of the rebuilt cluster, at the newest epoch that a server knows.
///
/// One start on an empty data directory makes that look open. So an open directory never overrules the
/// operator, and proves nothing beside an audit log, which every secured cluster has.
fn security(summaries: &[Summary], stated_mode: Option<Mode>) -> Result<Security, PlanError> {
    let known = summaries.iter().filter_map(|summary| summary.security).max();
    let is_known_required = known.is_some_and(|known| known.is_required);
    let is_known_open = known.is_some() && !summaries.iter().any(Summary::has_audit_log);

    let is_required = match stated_mode {
        Some(Mode::Required) => true,
        Some(_) if is_known_required => return Err(PlanError::WasSecured),
        Some(_) => false,
        None if is_known_required => true,
        None if is_known_open => false,
        None => return Err(PlanError::UnknownMode),
    };
    Ok(Security { epoch: known.map_or(0, |known| known.epoch), is_required })
}
