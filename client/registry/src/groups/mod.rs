//! The nodes of consumer groups: kind, members, partition owners and committed offsets. This file reads and
//! claims groups; `change`, `round` and `member_run` write them, all through the session of a `store`.
//!
//! A group coordinator first claims the group by raising the version of its node. Every later write checks
//! that version, which fences a coordinator that was replaced without knowing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use futures::StreamExt;
use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, MemberId, PartitionId, TopicName};
use loggos_protocol::registry::group::{GroupMark, RunBy};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::Record;

use super::{Registry, RegistryError};

mod change;
mod member_run;
mod pieces;
mod round;
mod store;
mod topology;

pub use change::GroupChange;
pub use round::{CommitRound, OffsetWrite, RoundFailure};
pub use store::{GroupSession, GroupStore, SessionCall};

/// Concurrent reads.
const READS: usize = 64;
/// Attempts at a claim that races with others.
const CLAIMS: usize = 5;
/// Stands for the version of an absent node.
const ABSENT: i32 = -1;

/// A topic partition.
pub type Place = (TopicName, PartitionId);

/// Committed bytes by partition.
pub type StoredOffsets = BTreeMap<Place, Vec<u8>>;

/// The version of a group's node, as known to the broker that claimed it. Clones share it.
#[derive(Clone, Debug)]
pub struct GroupFence(Arc<AtomicI32>);

impl GroupFence {
    /// The current version; `None` while there is no node.
    pub fn version(&self) -> Option<i32> {
        Some(self.0.load(Ordering::Acquire)).filter(|version| *version != ABSENT)
    }

    fn set(&self, version: i32) {
        self.0.store(version, Ordering::Release);
    }
}

/// A cache of a claimed group's nodes, which only its coordinator writes.
#[derive(Debug)]
pub struct GroupNodes {
    group: GroupId,
    fence: GroupFence,
    members: BTreeMap<MemberId, Vec<u8>>,
    /// Partition owners; `None` where the node existed at the claim and was not read.
    owners: BTreeMap<Place, Option<MemberId>>,
    owner_topics: BTreeSet<TopicName>,
    /// The partitions of each owner, once all owners are known.
    held: Option<BTreeMap<MemberId, BTreeSet<Place>>>,
    topology: topology::TopologyNode,
    pieces: pieces::Pieces,
    /// Whether the parents of members and owners exist. A group of standalone consumers needs neither.
    has_member_parents: bool,
}

impl GroupNodes {
    /// The fence of the group's writes.
    pub fn fence(&self) -> GroupFence {
        self.fence.clone()
    }

    /// Whether the group's node exists.
    pub fn exist(&self) -> bool {
        self.fence.version().is_some()
    }

    /// The stored value of each member.
    pub const fn members(&self) -> &BTreeMap<MemberId, Vec<u8>> {
        &self.members
    }

    /// The partitions that the registry records for some members; `None` while the owners are unknown after a
    /// claim.
    pub fn held_by<'a>(
        &'a self,
        members: impl Iterator<Item = &'a MemberId>,
    ) -> Option<impl Iterator<Item = &'a Place>> {
        let held = self.held.as_ref()?;
        Some(members.filter_map(|member| held.get(member)).flatten())
    }

    /// The partitions that have an owner.
    pub fn owned(&self) -> impl Iterator<Item = &Place> {
        self.owners.keys()
    }
}

/// The result of claiming a group.
#[derive(Debug)]
pub enum Claim {
    /// The group doesn't exist yet; the first write creates it.
    New(GroupNodes),
    /// This broker now coordinates the group.
    Ours {
        /// The cache of the group's nodes.
        nodes: GroupNodes,
        /// The value of the group's own node, which may be empty.
        head: Vec<u8>,
        /// The committed offsets.
        offsets: StoredOffsets,
        /// Topics with a node for offsets.
        topics: BTreeSet<TopicName>,
    },
    /// It is a member-run group.
    Theirs,
}

/// A read-only view of a group of either kind.
#[derive(Clone, Debug, Default)]
pub struct SeenGroup {
    /// The stored value of each member.
    pub members: BTreeMap<MemberId, Vec<u8>>,
    /// Each partition's owner, as stored.
    pub owners: BTreeMap<Place, Vec<u8>>,
    /// The committed offsets.
    pub offsets: StoredOffsets,
}

impl Registry {
    /// Records how a group is run, unless that is recorded already, and returns the recorded kind.
    #[boxed]
    pub async fn mark_group(&self, group: &GroupId, run_by: RunBy) -> Result<RunBy, RegistryError> {
        let path = path::group(group);
        for _ in 0..CLAIMS {
            let mark = GroupMark::new(run_by).to_bytes();
            match self.session().get(&path).await? {
                None => {
                    self.session().create_if_absent(&path, &mark).await?;
                    self.session().sync().await?;
                }
                Some(node) if node.data.is_empty() => {
                    match self.session().set(&path, &mark, Some(node.version)).await {
                        Ok(_) | Err(RegistryError::Conflict | RegistryError::Absent) => {}
                        Err(error) => return Err(error),
                    }
                }
                Some(node) => return Ok(GroupMark::from_bytes(&node.data)?.run_by),
            }
        }
        Err(RegistryError::Conflict)
    }
}

impl GroupStore {
    /// The ids of all groups.
    #[boxed]
    pub async fn group_ids(&self) -> Result<Vec<GroupId>, RegistryError> {
        let names = self.session().children(path::GROUPS).await?;
        Ok(names.iter().filter_map(|name| path::group_of(name)).collect())
    }

    /// Claims a group, and fences the writes of its previous coordinator.
    ///
    /// # Errors
    /// `Conflict` if other brokers keep claiming it.
    #[boxed]
    pub async fn claim_group(&self, group: &GroupId) -> Result<Claim, RegistryError> {
        let path = path::group(group);
        for _ in 0..CLAIMS {
            let Some(node) = self.session().get(&path).await? else {
                // This read may be stale. The first write then fails, because it creates the node.
                return Ok(Claim::New(nodes(group, ABSENT)));
            };
            if node.data.is_empty() {
                // An unmarked group may belong to Kafka's old ZooKeeper-based consumers.
                if !self.session().children(&path::members(group)).await?.is_empty() {
                    return Ok(Claim::Theirs);
                }
            } else if GroupMark::from_bytes(&node.data)?.run_by == RunBy::Members {
                return Ok(Claim::Theirs);
            }

            // Writing the same data raises the version, which fences the previous coordinator before the
            // members and offsets are read.
            match self.session().set(&path, &node.data, Some(node.version)).await {
                Ok(version) => return self.read_claimed(nodes(group, version), node.data).await,
                Err(RegistryError::Conflict | RegistryError::Absent) => self.session().sync().await?,
                Err(error) => return Err(error),
            }
        }
        Err(RegistryError::Conflict)
    }

    /// As [`GroupStore::claim_group`], but without a write if the node still has the `version` that the
    /// caller gave it. The caller must have no write in flight, and be on the same connection as then.
    #[boxed]
    pub async fn resume_group(&self, group: &GroupId, version: i32) -> Result<Claim, RegistryError> {
        let is_broker_run =
            |data: &[u8]| GroupMark::from_bytes(data).is_ok_and(|mark| mark.run_by == RunBy::Broker);
        match self.session().get(&path::group(group)).await? {
            Some(node) if node.version == version && is_broker_run(&node.data) => {
                self.read_claimed(nodes(group, version), node.data).await
            }
            _ => self.claim_group(group).await,
        }
    }

    /// The version of a group's node, at least as new as any that was written before this call; `None`
    /// without a node. A later claim of the group has changed it.
    #[boxed]
    pub async fn group_version(&self, group: &GroupId) -> Result<Option<i32>, RegistryError> {
        Ok(self.session().get_latest(&path::group(group)).await?.map(|node| node.version))
    }

    /// Reads a group without claiming it.
    #[boxed]
    pub async fn see_group(&self, group: &GroupId) -> Result<SeenGroup, RegistryError> {
        let names = self.session().children(&path::members(group)).await?;
        let members = names.iter().filter_map(|name| {
            let id = path::member_of(name)?;
            Some((format!("{}/{name}", path::members(group)), id))
        });
        let members = self.read_many(members.collect()).await?;

        let mut owners = Vec::new();
        let mut offsets = Vec::new();
        for (topic, names) in self.topics_below(&path::owners(group)).await? {
            let each = partitions_in(&topic, &names);
            owners.extend(each.map(|key| (path::owner(group, &topic, key.1), key)));
        }
        for (topic, names) in self.topics_below(&path::offsets(group)).await? {
            let each = partitions_in(&topic, &names);
            offsets.extend(each.map(|key| (path::offset(group, &topic, key.1), key)));
        }

        let owners = self.read_many(owners).await?;
        let offsets = self.read_many(offsets).await?;
        Ok(SeenGroup { members, owners, offsets })
    }

    async fn read_claimed(&self, mut nodes: GroupNodes, head: Vec<u8>) -> Result<Claim, RegistryError> {
        let group = nodes.group.clone();
        let children = self.child_paths(&group).await?;
        let has_members = children.contains(&path::members(&group));
        let has_owners = children.contains(&path::owners(&group));
        let has_offsets = children.contains(&path::offsets(&group));

        let has_only_offsets = has_offsets && !has_members && !has_owners;
        if !has_only_offsets {
            if !(has_members && has_owners && has_offsets) {
                self.create_parents(&group).await?;
            }
            self.read_members(&mut nodes).await?;
        }
        if children.contains(&path::member_pieces(&group)) {
            self.join_pieces(&mut nodes).await?;
        }

        let mut topics = BTreeSet::new();
        let mut paths = Vec::new();
        for (topic, names) in self.topics_below(&path::offsets(&group)).await? {
            paths.extend(partitions_in(&topic, &names).map(|key| (path::offset(&group, &topic, key.1), key)));
            topics.insert(topic);
        }
        let offsets = self.read_many(paths).await?;
        Ok(Claim::Ours { nodes, head, offsets, topics })
    }

    async fn read_members(&self, nodes: &mut GroupNodes) -> Result<(), RegistryError> {
        let group = nodes.group.clone();
        nodes.has_member_parents = true;
        let names = self.session().children(&path::members(&group)).await?;
        let members = names.iter().filter_map(|name| path::member_of(name));
        let paths = members.map(|id| (path::member(&group, &id), id)).collect();
        nodes.members = self.read_many(paths).await?;

        for (topic, names) in self.topics_below(&path::owners(&group)).await? {
            nodes.owners.extend(partitions_in(&topic, &names).map(|key| (key, None)));
            nodes.owner_topics.insert(topic);
        }
        Ok(())
    }

    async fn child_paths(&self, group: &GroupId) -> Result<Vec<String>, RegistryError> {
        let path = path::group(group);
        Ok(self.session().children(&path).await?.iter().map(|name| format!("{path}/{name}")).collect())
    }

    async fn create_parents(&self, group: &GroupId) -> Result<(), RegistryError> {
        for parent in [path::members(group), path::owners(group), path::offsets(group)] {
            self.session().create_if_absent(&parent, b"").await?;
        }
        Ok(())
    }

    async fn topics_below(&self, parent: &str) -> Result<Vec<(TopicName, Vec<String>)>, RegistryError> {
        let topics = self.session().children(parent).await?;
        let reads = topics.into_iter().map(|topic| async move {
            let names = self.session().children(&format!("{parent}/{topic}")).await?;
            Ok::<_, RegistryError>((TopicName::new(topic), names))
        });
        let reads = futures::stream::iter(reads).buffered(READS);
        reads.collect::<Vec<_>>().await.into_iter().collect()
    }

    async fn read_many<K: Ord>(
        &self,
        paths: Vec<(String, K)>,
    ) -> Result<BTreeMap<K, Vec<u8>>, RegistryError> {
        let reads = paths.into_iter().map(|(path, key)| async move {
            let node = self.session().get(&path).await?;
            Ok::<_, RegistryError>((key, node.map(|node| node.data)))
        });
        let mut reads = futures::stream::iter(reads).buffer_unordered(READS);

        let mut found = BTreeMap::new();
        while let Some(read) = reads.next().await {
            let (key, data) = read?;
            if let Some(data) = data {
                found.insert(key, data);
            }
        }
        Ok(found)
    }
}

fn nodes(group: &GroupId, version: i32) -> GroupNodes {
    GroupNodes {
        group: group.clone(),
        fence: GroupFence(Arc::new(AtomicI32::new(version))),
        members: BTreeMap::new(),
        owners: BTreeMap::new(),
        owner_topics: BTreeSet::new(),
        held: (version == ABSENT).then(BTreeMap::new),
        topology: topology::TopologyNode::default(),
        pieces: pieces::Pieces::default(),
        has_member_parents: false,
    }
}

fn partitions_in(topic: &TopicName, names: &[String]) -> impl Iterator<Item = Place> {
    let partitions = names.iter().filter_map(|name| name.parse().ok());
    partitions.map(|partition| (topic.clone(), PartitionId::new(partition)))
}
