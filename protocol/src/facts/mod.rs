//! Facts: what a broker knows and Kafka's protocol has no field for, such as traffic, fetch positions and
//! history.
//!
//! A [`Query`] and its [`Facts`] travel as JSON in a tagged field of DescribeCluster (decision 0025). A
//! broker that doesn't know the tag ignores it.
//!
//! **A new fact needs a default**, because versions mix in an upgrade.

mod client;
mod group;
mod probe;
mod series;
mod server;
mod share;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{BrokerId, GroupId, Offset, PartitionId, Timestamp, TopicName, TopicPartition};
use crate::kafka::PrivateTag;
use crate::kafka::group_pause::GroupPause;
use crate::kafka::strays::StraySummary;
use crate::network::NetworkProblem;
pub use client::{ClientFacts, ClientName, RefusedClient};
pub use group::{Awaited, Commit, Departure, GroupFacts, Pace};
pub use probe::{Fetcher, NextRecord, Probe, ProbeResult};
pub use series::{Points, Rates, Series};
pub use server::{BadLink, BrokerFacts, DifferingDefault, ExpiringCertificate, ServerFacts};
pub use share::{OpenRecord, QueueFacts, ShareFacts};

/// The tagged field.
pub const TAG: i32 = PrivateTag::Facts as i32;
/// An empty tagged field of a DescribeCluster request. In the response it has one byte: 1 if the cluster is
/// open, and no operator has opened it, so that it refuses a server with `--secure`; otherwise 0.
pub const REFUSES_SECURE_TAG: i32 = PrivateTag::RefusesSecure as i32;
/// A tagged field that carries a [`Query`] in a request, and its [`ExtraFacts`] in the response.
pub const EXTRA_TAG: i32 = PrivateTag::ExtraFacts as i32;
/// A tagged field of each replica in a DescribeQuorum response, which carries its [`ServerFacts`].
pub const SERVER_TAG: i32 = PrivateTag::Server as i32;
/// The most probes, and the most groups, of one query. Further ones are ignored.
pub const ITEMS_MAX: usize = 20_000;

/// The facts that a client requests. A broker omits those about resources that the client may not describe.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// Groups that this broker coordinates.
    pub groups: Vec<GroupId>,
    /// Offsets in partitions that it leads.
    pub probes: Vec<Probe>,
    /// Whether to include traffic by partition.
    pub traffic: bool,
    /// Whether to include the connected clients.
    pub clients: bool,
    /// Series of the history.
    pub series: Vec<Series>,
    /// How many hours the series go back.
    pub hours: u32,
    /// Limits of retention to try on partitions that it leads.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retention_trials: Vec<RetentionTrial>,
}

/// Asks where a partition's log would start under other limits. Nothing is deleted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RetentionTrial {
    /// The partition.
    pub partition: TopicPartition,
    /// `retention.ms`; `None` is unlimited.
    pub millis: Option<i64>,
    /// `retention.bytes`; `None` is unlimited.
    pub bytes: Option<u64>,
}

/// The response to a [`Query`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Facts {
    /// The broker's clock.
    pub now: Timestamp,
    /// The broker itself.
    pub broker: Option<BrokerFacts>,
    /// Since when partitions have no leader.
    pub leaderless: Vec<(TopicPartition, Timestamp)>,
    /// The requested groups that this broker coordinates.
    pub groups: BTreeMap<GroupId, GroupFacts>,
    /// One result for each probe.
    pub probes: Vec<ProbeResult>,
    /// The partitions that had traffic in the last interval.
    pub traffic: BTreeMap<TopicName, BTreeMap<PartitionId, Rates>>,
    /// The connected clients; `None` if they were not requested or may not be shown.
    pub clients: Option<Vec<ClientFacts>>,
    /// The points of each requested series.
    pub history: Vec<Points>,
}

impl Query {
    /// The value of the tagged field.
    pub fn to_bytes(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// Reads the tagged field; `None` if it is malformed.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

impl Facts {
    /// The value of the tagged field.
    pub fn to_bytes(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// Reads the tagged field; `None` if it is malformed.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

/// More facts for a [`Query`]. They travel in a tag of their own, in which brokers exchange them too.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ExtraFacts {
    /// The broker that responds; `None` from versions before 0.8.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub responder: Option<BrokerId>,
    /// Whether the broker can't reach a quorum of the coordination servers.
    pub lacks_quorum: bool,
    /// Which cluster the coordinator serves, if that is why the broker has no session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_mismatch: Option<String>,
    /// The brokers with a replica of a topic that the client may not describe; `None` from older versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hidden_replicas: Option<BTreeSet<BrokerId>>,
    /// Its `--coordinator`, unless a coordination server runs in its process.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external_coordinator: Option<String>,
    /// The last hosts of the brokers that are down and hold replicas.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub absent_hosts: BTreeMap<BrokerId, String>,
    /// Whether it has yet to measure its traffic for the first time.
    pub lacks_rates: bool,
    /// Whether it expires nothing by time, because no majority of brokers confirms its clock.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_unconfirmed_clock: bool,
    /// How the requested groups commit, in the partitions where it has seen an offset move.
    pub paces: BTreeMap<GroupId, Vec<(TopicPartition, Pace)>>,
    /// The partitions of the requested share groups that this broker delivers.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub shares: BTreeMap<GroupId, Vec<(TopicPartition, ShareFacts)>>,
    /// What holds for the requested share groups also while they have no members. Each requested group that
    /// the client may describe has an entry, whatever its kind and even if it doesn't exist.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub queues: BTreeMap<GroupId, QueueFacts>,
    /// The requested groups that this broker coordinates, and whose pause is in force.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pauses: BTreeMap<GroupId, GroupPause>,
    /// The requested groups for which a connected client that is no member has committed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub standalone_groups: BTreeSet<GroupId>,
    /// For each probe, the offset at which its client began to fetch the partition. Empty if the broker shows
    /// no clients.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub first_fetches: Vec<Option<Offset>>,
    /// The log starts that the requested limits of retention would leave now. A partition with records in
    /// the tier has no entry.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trial_starts: Vec<(TopicPartition, Offset)>,
    /// The offsets of this broker's groups, and how many of their average size its limit allows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_offsets: Option<(usize, usize)>,
    /// The estimated memory of those offsets, and the most that they may take, which is `usize::MAX` under a
    /// limit that was set. `None` from older versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_offset_bytes: Option<(usize, usize)>,
    /// The clients whose requests it has lately refused for their versions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refused_clients: Vec<RefusedClient>,
    /// The brokers whose names it is slow to look up, or doesn't find.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub slow_lookups: Vec<NetworkProblem>,
    /// The groups, transactional ids and share partitions that it doesn't serve after repeated panics, each
    /// in words such as `group billing`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub quarantined: Vec<String>,
    /// The records that it has set aside and that need an operator's attention, by cause.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub strays: Vec<StraySummary>,
    /// The topic defaults on which the brokers don't agree.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differing_defaults: Vec<DifferingDefault>,
    /// The bad links between brokers, in the whole cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bad_links: Vec<BadLink>,
    /// The certificates in its keystores that expire soon, or have expired.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub expiring_certificates: Vec<ExpiringCertificate>,
    /// The entries of its `cordoned.log.dirs` that match none of its log directories.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unknown_cordoned_dirs: Vec<String>,
}

impl ExtraFacts {
    /// The value of the tagged field.
    pub fn to_bytes(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// Reads the tagged field; `None` if it is malformed.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}
