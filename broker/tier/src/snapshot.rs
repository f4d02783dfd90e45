//! A snapshot: the registry's nodes, and each partition's head and tail. It is the object
//! `snapshots/<number>`, with three checksummed sections: the header, the topics and the nodes. Only the
//! nodes are sealed, so a later owner collects garbage without the secret of an earlier one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::ControlFlow;

use bytes::{BufMut, Bytes};
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, ProducerId, Timestamp, TopicId, TopicName};
use loggos_trust::ClusterSecret;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::loss::{Loss, UNKNOWN_END};
use crate::pack::Tail;
pub use crate::store::SNAPSHOTS;
use crate::store::{LAST_NUMBER, Store};
use crate::{Head, TierError};

const MAGIC: &[u8; 8] = b"LGSNAP01";
const ZSTD_LEVEL: i32 = 3;
/// The reason for the short tail of a paused topic. Snapshots of every release have this text.
pub const PAUSED: &str = "remote.log.copy.disable pauses its uploads";
/// The topic configs that decide which records are deleted.
pub const RETENTION_KEYS: [&str; 5] =
    ["cleanup.policy", "delete.retention.ms", "min.compaction.lag.ms", "retention.bytes", "retention.ms"];

/// The registry's persistent nodes by their paths, without `/tier`. A parent sorts before its children.
pub type Nodes = BTreeMap<String, Vec<u8>>;

#[derive(Clone, Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Tier(#[from] TierError),
    #[error("snapshot {number} is sealed; it needs the cluster's secret with id {secret_id}, or a later one")]
    Sealed { number: u64, secret_id: String },
}

/// A kept snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub number: u64,
    /// When its transactions were read.
    pub time: Timestamp,
    pub is_exact: bool,
    pub is_sealed: bool,
    /// Equal for snapshots with the same content.
    pub digest: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pin: Option<Pin>,
}

/// Keeps a snapshot for `loggos.tier.snapshots.hours` after a destructive step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    pub cause: PinCause,
    pub time: Timestamp,
    /// What an earlier owner has promised, which holds even if this one keeps snapshots for less.
    pub hours_min: u32,
    /// The offsets of the topics that were deleted.
    #[serde(default)]
    pub offsets: i64,
    /// How long the oldest of those topics had existed. `Some` exactly if [`Header::deleted_topics`] has
    /// recorded them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<i64>,
    /// `Some` if the snapshot precedes a deletion of records, whatever other cause it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records: Option<Weight>,
}

/// What was deleted. It decides which of too many pins stay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weight {
    pub offsets: i64,
    /// How long the oldest of the topics had existed.
    pub age_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PinCause {
    Shutdown,
    /// DeleteRecords, a change of retention, or an unclean election. Released brokers can't read a new cause.
    RecordDeletion,
    TopicDeletion,
    Restore,
}

impl Summary {
    pub fn add_pin(&mut self, cause: PinCause, time: Timestamp, hours_min: u32) {
        let old = self.pin.unwrap_or(Pin { cause, time, hours_min, offsets: 0, age_ms: None, records: None });
        self.pin = Some(Pin {
            records: old.records.or((cause == PinCause::RecordDeletion).then(Weight::default)),
            cause: cause.max(old.cause),
            time: time.max(old.time),
            hours_min: hours_min.max(old.hours_min),
            ..old
        });
    }
}

/// What a header says of its writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// How often the owner looks for a liveness request.
    pub poll_ms: u32,
    /// The owner's `loggos.tier.snapshots.hours`.
    pub hours: u32,
    pub has_tiered_topics: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub number: u64,
    /// Random, so that a cluster tells its snapshots from those of a clone.
    pub token: u64,
    pub generation: u32,
    pub cluster_id: String,
    pub time: Timestamp,
    /// The public id of the secret that has sealed the nodes.
    pub secret_id: Option<String>,
    /// The first number of each owner. Such a *claim* has no topics or nodes. It is never deleted, so it
    /// takes the next number of the owner before for good.
    pub claims: Vec<u64>,
    /// The snapshots that can be restored, the oldest first. This one is the last, unless it is a claim.
    pub kept: Vec<Summary>,
    /// `None` up to release 0.2.0, and before the first snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Owner>,
    /// For the name of each deleted topic, the kept snapshot of its last deletion. Up to release 0.7.0, a
    /// controller drops this list together with the pins' ages.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub deleted_topics: BTreeMap<TopicName, u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSnapshot {
    #[serde(with = "topic_id_text")]
    pub id: TopicId,
    /// Whether the topic is tiered. If not, its heads and tails are empty.
    pub is_tiered: bool,
    pub partitions: BTreeMap<PartitionId, PartitionSnapshot>,
    /// The effective values of the [`RETENTION_KEYS`]; empty up to release 0.2.0.
    #[serde(default)]
    pub retention: BTreeMap<String, String>,
    /// When a tiered topic was created; `None` up to release 0.7.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<Timestamp>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSnapshot {
    /// The epoch in the partition's state, or that of the leader that wrote its tail if that is later.
    pub leader_epoch: LeaderEpoch,
    /// The head was read before the transactions, so they know the outcome of each transaction in it.
    pub head: Head,
    pub tail: Tail,
}

/// Something that a snapshot lacks, or has from another time than the rest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inexact {
    /// The partition whose tail is short; `None` if it concerns the nodes.
    pub partition: Option<(TopicName, PartitionId)>,
    pub reason: String,
    /// `None` unless its leader has reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rest: Option<Rest>,
}

/// The committed records after a short tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rest {
    pub end: Offset,
    pub has_transactions: bool,
}

impl Inexact {
    pub fn is_paused(&self) -> bool {
        self.reason == PAUSED
    }

    /// Whether other partitions may have a part of a transaction that it lacks.
    pub fn may_split_transactions(&self) -> bool {
        self.rest.is_none_or(|rest| rest.has_transactions)
    }
}

impl fmt::Display for Inexact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.partition {
            Some((topic, partition)) => write!(f, "{topic}-{partition}: {}", self.reason),
            None => f.write_str(&self.reason),
        }
    }
}

/// A snapshot without its nodes, which [`load_nodes`] reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    #[serde(skip)]
    pub header: Header,
    /// All topics, except those that were being created or deleted.
    pub topics: BTreeMap<TopicName, TopicSnapshot>,
    /// The short tails, and what else it lacks.
    pub inexact: Vec<Inexact>,
    /// The transactional producers that began between the reading of the nodes and that of the last tail.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub later_producers: BTreeSet<ProducerId>,
}

impl Snapshot {
    /// The snapshot's object. With a secret the nodes are sealed, and the header has to name that secret.
    pub fn encode(&self, nodes: &Nodes, secret: Option<&ClusterSecret>) -> Bytes {
        assert_eq!(self.header.secret_id.is_some(), secret.is_some(), "the header says whether it is sealed");
        let mut plain = Vec::new();
        for field in nodes.iter().flat_map(|(path, data)| [path.as_bytes(), data.as_slice()]) {
            plain.put_u32(field.len() as u32);
            plain.put_slice(field);
        }

        let mut nodes = compress(&plain);
        if let Some(secret) = secret {
            nodes = secret.wrap(&name(self.header.number), &nodes).into_bytes();
        }

        let mut content = MAGIC.to_vec();
        for section in [to_json(&self.header), compress(&to_json(self)), nodes] {
            content.put_u32(section.len() as u32);
            content.put_u32(crc32fast::hash(&section));
            content.put_slice(&section);
        }
        content.into()
    }

    /// Whether it lacks only records that the operator keeps out of the store, and no part of a transaction.
    pub fn is_exact(&self) -> bool {
        self.inexact.iter().all(|one| one.is_paused() && !one.may_split_transactions())
    }

    /// The offsets after one of its short tails.
    pub fn shortfall(&self, inexact: &Inexact) -> Option<Loss> {
        let (topic, partition) = inexact.partition.as_ref()?;
        let start = self.topics.get(topic)?.partitions.get(partition)?.tail.end;
        let end = inexact.rest.map_or(UNKNOWN_END, |rest| rest.end);
        (start < end).then(|| Loss { offsets: start..end, cause: inexact.reason.clone() })
    }

    /// The snapshot's partitions, for lookups by topic id.
    pub fn by_key(&self) -> BTreeMap<(TopicId, PartitionId), &PartitionSnapshot> {
        self.partitions().map(|(topic_id, id, partition)| ((topic_id, id), partition)).collect()
    }

    /// Each partition with its topic's id.
    pub fn partitions(&self) -> impl Iterator<Item = (TopicId, PartitionId, &PartitionSnapshot)> {
        let topics = self.topics.values();
        topics.flat_map(|topic| topic.partitions.iter().map(|(id, partition)| (topic.id, *id, partition)))
    }
}

pub fn name(number: u64) -> String {
    format!("{SNAPSHOTS}/{number:012}")
}

/// The numbers in a store, ascending: of kept snapshots, of claims, and of those that await deletion.
pub fn numbers(store: &dyn Store) -> Result<Vec<u64>, TierError> {
    let mut numbers = Vec::new();
    store.list(SNAPSHOTS, &mut |object| {
        let number = object.name.rsplit('/').next().and_then(|digits| digits.parse::<u64>().ok());
        if let Some(number) = number
            && name(number) == object.name
            && number < u64::MAX
        {
            numbers.push(number);
        }
    })?;
    numbers.sort_unstable();
    Ok(numbers)
}

/// Records that the store has got this snapshot.
pub fn record_number(store: &dyn Store, number: u64) -> Result<(), TierError> {
    Ok(store.put(LAST_NUMBER, number.to_string().into())?)
}

/// The highest number that was taken, even if its object is lost; `None` without any snapshot.
pub fn highest_number(store: &dyn Store) -> Result<Option<u64>, TierError> {
    let Some(listed) = numbers(store)?.pop() else { return Ok(None) };
    // This object has no checksum. If it is lost or implausibly large, the listing alone decides.
    let recorded = match store.get(LAST_NUMBER, None).map_err(TierError::from) {
        Err(error) if error.is_data_loss() => None,
        content => serde_json::from_slice::<u32>(&content?).ok().map(u64::from),
    };
    Ok(recorded.max(Some(listed)))
}

/// The newest header that is intact; `None` without one.
pub fn newest_header(store: &dyn Store) -> Result<Option<Header>, TierError> {
    let numbers = numbers(store)?;
    for number in numbers.iter().rev() {
        match load_header(store, *number) {
            Err(error) if error.is_data_loss() => tracing::warn!(%error, "skipping a snapshot"),
            header => return header.map(Some),
        }
    }
    Ok(None)
}

/// The snapshots that can be restored, the oldest first.
pub fn list(store: &dyn Store) -> Result<Vec<Summary>, TierError> {
    Ok(newest_header(store)?.map(|header| header.kept).unwrap_or_default())
}

pub fn load_header(store: &dyn Store, number: u64) -> Result<Header, TierError> {
    let [header] = read_sections(store, number)?;
    decode_header(&header, number)
}

/// Reads a snapshot's header and topics, which need no secret.
pub fn load(store: &dyn Store, number: u64) -> Result<Snapshot, TierError> {
    let [header, topics] = read_sections(store, number)?;
    let snapshot: Snapshot = from_compressed(&topics).ok_or_else(|| corrupt(number))?;
    Ok(Snapshot { header: decode_header(&header, number)?, ..snapshot })
}

/// Reads a snapshot's nodes. A secret also opens what its predecessors have sealed.
pub fn load_nodes(
    store: &dyn Store,
    number: u64,
    secret: Option<&ClusterSecret>,
) -> Result<Nodes, SnapshotError> {
    let [header, _, mut nodes] = read_sections(store, number)?;
    if let Some(secret_id) = decode_header(&header, number)?.secret_id {
        let opened = secret.and_then(|secret| secret.unwrap(&name(number), str::from_utf8(&nodes).ok()?));
        nodes = opened.ok_or(SnapshotError::Sealed { number, secret_id })?.to_vec();
    }
    Ok(decode_nodes(&nodes).ok_or_else(|| corrupt(number))?)
}

fn corrupt(number: u64) -> TierError {
    TierError::Corrupt(name(number))
}

fn decode_header(bytes: &[u8], number: u64) -> Result<Header, TierError> {
    let header = serde_json::from_slice::<Header>(bytes).ok();
    header.filter(|header| header.number == number).ok_or_else(|| corrupt(number))
}

fn decode_nodes(compressed: &[u8]) -> Option<Nodes> {
    let plain = zstd::decode_all(compressed).ok()?;
    let mut rest = plain.as_slice();
    let mut nodes = Nodes::new();
    while !rest.is_empty() {
        let len = take_u32(&mut rest)?;
        let path = str::from_utf8(rest.split_off(..len as usize)?).ok()?;
        let len = take_u32(&mut rest)?;
        nodes.insert(path.to_owned(), rest.split_off(..len as usize)?.to_vec());
    }
    Some(nodes)
}

fn take_u32(bytes: &mut &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(bytes.split_off(..4)?.try_into().ok()?))
}

/// Downloads no more than the first `N` sections.
fn read_sections<const N: usize>(store: &dyn Store, number: u64) -> Result<[Vec<u8>; N], TierError> {
    let mut content = Vec::new();
    store.read(&name(number), None, &mut |chunk| {
        content.extend_from_slice(chunk);
        if split::<N>(&content).is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;

    let is_intact =
        |sections: &[(u32, &[u8]); N]| sections.iter().all(|(crc, section)| crc32fast::hash(section) == *crc);
    let sections = split::<N>(&content).filter(is_intact).ok_or_else(|| corrupt(number))?;
    Ok(sections.map(|(_, section)| section.to_vec()))
}

/// The first sections, each with its CRC-32.
fn split<const N: usize>(content: &[u8]) -> Option<[(u32, &[u8]); N]> {
    let mut rest = content.strip_prefix(MAGIC)?;
    let mut sections = [(0, &content[..0]); N];
    for section in &mut sections {
        let len = take_u32(&mut rest)?;
        let crc = take_u32(&mut rest)?;
        *section = (crc, rest.split_off(..len as usize)?);
    }
    Some(sections)
}

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("it has only maps, lists, text and numbers")
}

pub(crate) fn compress(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, ZSTD_LEVEL).expect("compressing into memory")
}

pub(crate) fn from_compressed<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(&zstd::decode_all(bytes).ok()?).ok()
}

pub(crate) mod topic_id_text {
    use loggos_protocol::ids::TopicId;
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub fn serialize<S: Serializer>(id: &TopicId, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<TopicId, D::Error> {
        TopicId::parse(&String::deserialize(deserializer)?).ok_or_else(|| de::Error::custom("not a topic id"))
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::store_sim::MemoryStore;

    fn example(random: &mut StdRng, secret: Option<&ClusterSecret>) -> (Snapshot, Nodes) {
        let secret_id = secret.map(|secret| secret.ids()[0].clone());
        let header = Header { number: 7, token: random.random(), secret_id, ..Header::default() };
        let partitions = (0..random.random_range(0..4)).map(|id| (PartitionId::new(id), Default::default()));
        let topic = TopicSnapshot {
            id: TopicId::from_bytes(random.random()),
            is_tiered: true,
            partitions: partitions.collect(),
            retention: [("retention.ms".to_owned(), "-1".to_owned())].into(),
            created: Some(Timestamp::new(7)),
        };
        let inexact = vec![Inexact {
            partition: Some(("a".into(), PartitionId::new(1))),
            reason: "why".into(),
            rest: None,
        }];
        let node = |at| (format!("/ü/{at}"), (0..at * 9).map(|_| random.random::<u8>()).collect());
        (
            Snapshot {
                header,
                topics: [("a".into(), topic)].into(),
                inexact,
                later_producers: [ProducerId::new(7)].into(),
            },
            (0..5).map(node).collect(),
        )
    }

    #[test]
    fn it_is_read_back_and_every_flipped_bit_and_truncation_is_noticed() {
        for seed in 0..4 {
            let store = MemoryStore::default();
            let secret = (seed % 2 == 0).then(ClusterSecret::generate);
            let (snapshot, nodes) = example(&mut StdRng::seed_from_u64(seed), secret.as_ref());
            let intact = snapshot.encode(&nodes, secret.as_ref());
            for at in 0..intact.len() {
                let mut flipped = intact.to_vec();
                flipped[at] ^= 1 << (at % 8);
                for content in [flipped.into(), intact.slice(..at)] {
                    store.put(&name(7), content).unwrap();
                    let read = load_nodes(&store, 7, secret.as_ref());
                    assert!(matches!(read, Err(SnapshotError::Tier(TierError::Corrupt(_)))), "byte {at}");
                    assert!(load(&store, 7).ok().is_none_or(|read| read == snapshot), "byte {at}");
                }
            }
            [7, 8].iter().for_each(|number| store.put(&name(*number), intact.clone()).unwrap());
            assert_eq!(load(&store, 7).unwrap(), snapshot);
            assert_eq!(load_nodes(&store, 7, secret.as_ref()).unwrap(), nodes);
            assert!(load(&store, 8).is_err(), "it was copied to another number");
        }
    }

    #[test]
    fn sealed_nodes_need_the_secret_or_one_that_has_replaced_it() {
        let store = MemoryStore::default();
        let first = ClusterSecret::generate();
        let second = first.replacing(Default::default()).supersede_previous();
        let third = second.rotated().without_previous();
        let (snapshot, nodes) = example(&mut StdRng::seed_from_u64(1), Some(&second));
        store.put(&name(7), snapshot.encode(&nodes, Some(&second))).unwrap();
        for secret in [None, Some(&first)] {
            let error = load_nodes(&store, 7, secret).unwrap_err().to_string();
            assert!(error.contains(&second.ids()[0]), "{error}");
        }
        assert_eq!(load_nodes(&store, 7, Some(&third)).unwrap(), nodes);
    }
}
