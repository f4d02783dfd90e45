//! Writes and deletes a broker-run group: its node, members and partition owners. Each write is fenced by the
//! version of the group's node.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, MemberId};
use loggos_protocol::registry::path;

use super::topology::TopologyNode;
use super::{ABSENT, CLAIMS, GroupNodes, GroupStore, Place, READS};
use crate::{Op, RegistryError, Znode};

/// Operations per `multi`, because the ensemble limits the size of a request.
const OPS_MAX: usize = 500;
/// Bytes per `multi`; ZooKeeper rejects 1 MiB.
const BYTES_MAX: usize = 512 << 10;

/// A change of a group. If it isn't written completely, the group must be claimed again.
#[derive(Clone, Debug, Default)]
pub struct GroupChange {
    /// The new value of the group's node.
    pub head: Vec<u8>,
    /// The members' new values; `None` for one that has left.
    pub members: BTreeMap<MemberId, Option<Vec<u8>>>,
    /// The partitions' new owners.
    pub owners: BTreeMap<Place, Option<MemberId>>,
}

impl GroupStore {
    /// Writes a change: atomically if it fits one request, and otherwise with the group's node last.
    ///
    /// # Errors
    /// `Refused` if another broker has claimed the group. After any error the group must be reread.
    #[boxed]
    pub async fn keep_group(
        &self,
        nodes: &mut GroupNodes,
        change: &GroupChange,
    ) -> Result<(), RegistryError> {
        let group = nodes.group.clone();
        let path = path::group(&group);
        let rest = child_ops(nodes, change)?;
        let topology = nodes.topology.take_op(&group);
        let bytes: usize = change.head.len() + rest.iter().chain(&topology).map(Op::bytes).sum::<usize>();
        // The five leave room for the operations on the group's node, its offsets' parent and its topology.
        let fits = rest.len() + 5 <= OPS_MAX && bytes <= BYTES_MAX;

        let mut ops = match nodes.fence.version() {
            Some(version) => {
                vec![Op::Set { path: path.clone(), data: change.head.clone(), version: Some(version) }]
            }
            None => vec![
                Op::create(path.clone(), change.head.clone()),
                Op::create(path::offsets(&group), Vec::new()),
            ],
        };
        ops.extend(topology);
        let version = nodes.fence.version().map_or(0, |version| version + 1);

        if fits {
            ops.extend(rest);
            self.session().multi(&ops).await?;
            nodes.fence.set(version);
        } else {
            // A new group's node comes first: it is the parent of the others, and their fence.
            if nodes.fence.version().is_none() {
                self.session().multi(&ops).await?;
                nodes.fence.set(version);
                ops = vec![Op::Set { path: path.clone(), data: change.head.clone(), version: Some(version) }];
            }

            let version = nodes.fence.version().unwrap_or_default();
            for chunk in chunks(&rest) {
                let check = Op::Check { path: path.clone(), version };
                let fenced: Vec<Op> = std::iter::once(check).chain(chunk.iter().cloned()).collect();
                self.session().multi(&fenced).await?;
            }

            self.session().multi(&ops).await?;
            nodes.fence.set(version + 1);
        }

        apply_to_cache(nodes, change);
        Ok(())
    }

    /// Deletes a group with all its nodes.
    ///
    /// # Errors
    /// `Refused` if another broker has claimed it.
    #[boxed]
    pub async fn delete_group(&self, nodes: &mut GroupNodes) -> Result<(), RegistryError> {
        let group = nodes.group.clone();
        let Some(version) = nodes.fence.version() else { return Ok(()) };

        // Every write below requires this version of the group's node, which any later claim raises. So a
        // coordinator that was replaced deletes nothing from then on.
        let mut deletions: Vec<Op> =
            nodes.members.keys().map(|id| delete_op(path::member(&group, id))).collect();
        let mut last = Vec::new();
        for child in self.child_paths(&group).await? {
            if child == path::members(&group) {
                deletions.push(delete_op(child));
            } else if child == path::owners(&group) || child == path::offsets(&group) {
                deletions.extend(self.delete_partitions(child).await?);
            } else if child == path::topology(&group) {
                // It goes with the group's node, so that an interruption leaves no streams group without it.
                last.push(delete_op(child));
            } else {
                self.delete_subtree(nodes, &child).await?;
            }
        }
        self.write_fenced(nodes, &deletions).await?;

        last.push(Op::Delete { path: path::group(&group), version: Some(version) });
        self.session().multi(&last).await?;
        nodes.fence.set(ABSENT);
        nodes.topology = TopologyNode::default();
        Ok(())
    }

    /// Applies operations in as few requests as their size allows, each only while the group is still ours.
    ///
    /// # Errors
    /// `Refused`, with part 0 if another broker has claimed the group; `Absent` if it has no node.
    #[boxed]
    pub async fn write_fenced(&self, nodes: &GroupNodes, ops: &[Op]) -> Result<(), RegistryError> {
        let version = nodes.fence.version().ok_or(RegistryError::Absent)?;
        for chunk in chunks(ops) {
            let check = Op::Check { path: path::group(&nodes.group), version };
            let fenced: Vec<Op> = std::iter::once(check).chain(chunk.iter().cloned()).collect();
            self.session().multi(&fenced).await?;
        }
        Ok(())
    }

    /// Applies operations to a group without claiming it, each only while `guard` holds and the group's own
    /// `node` is as it was read. Each request raises that node's version, so the group's coordinator can
    /// write nothing more, and answers no OffsetFetch, until it has loaded the group again.
    ///
    /// # Errors
    /// `Refused`, with part 0 if `guard` has failed.
    #[boxed]
    pub async fn write_unclaimed(
        &self,
        group: &GroupId,
        node: &Znode,
        guard: &Op,
        ops: &[Op],
    ) -> Result<(), RegistryError> {
        for (version, chunk) in (node.version..).zip(chunks(ops)) {
            let raise = Op::Set { path: path::group(group), data: node.data.clone(), version: Some(version) };
            let request = [&[guard.clone(), raise][..], chunk].concat();
            self.session().multi(&request).await?;
        }
        Ok(())
    }

    /// Deletes an existing node of a group with all its descendants, which other brokers may be writing.
    ///
    /// # Errors
    /// As [`GroupStore::write_fenced`].
    #[boxed]
    pub async fn delete_subtree(&self, nodes: &GroupNodes, root: &str) -> Result<(), RegistryError> {
        for _ in 0..CLAIMS {
            let mut paths = vec![root.to_owned()];
            let mut listed = 0;
            while listed < paths.len() {
                let parents = &paths[listed..paths.len().min(listed + READS)];
                let names =
                    try_join_all(parents.iter().map(|parent| self.session().children(parent))).await?;
                let mut children = Vec::new();
                for (parent, names) in parents.iter().zip(names) {
                    children.extend(names.iter().map(|name| format!("{parent}/{name}")));
                }
                listed += parents.len();
                paths.extend(children);
            }

            // Reversed, children come before their parents. Part 0 is the fence; any other part fails if the
            // subtree has changed since it was listed.
            let deletions: Vec<Op> = paths.into_iter().rev().map(delete_op).collect();
            match self.write_fenced(nodes, &deletions).await {
                Err(RegistryError::Refused { part: 1.., .. }) => self.session().sync().await?,
                done => return done,
            }
        }
        Err(RegistryError::Conflict)
    }

    /// The operations that delete the parent of a group's owners or offsets, children first.
    pub(super) async fn delete_partitions(&self, parent: String) -> Result<Vec<Op>, RegistryError> {
        let mut deletions = Vec::new();
        for (topic, names) in self.topics_below(&parent).await? {
            deletions.extend(names.iter().map(|name| delete_op(format!("{parent}/{topic}/{name}"))));
            deletions.push(delete_op(format!("{parent}/{topic}")));
        }
        deletions.push(delete_op(parent));
        Ok(deletions)
    }
}

pub(super) const fn delete_op(path: String) -> Op {
    Op::Delete { path, version: None }
}

/// The operations of a change, except that on the group's own node.
fn child_ops(nodes: &mut GroupNodes, change: &GroupChange) -> Result<Vec<Op>, RegistryError> {
    let mut ops = Vec::new();
    let needs_parents = !change.members.is_empty() || !change.owners.is_empty();
    if needs_parents && !nodes.has_member_parents {
        nodes.has_member_parents = true;
        ops.extend([path::members, path::owners].map(|parent| Op::create(parent(&nodes.group), Vec::new())));
    }

    for (id, value) in &change.members {
        nodes.member_ops(id, value.as_ref(), &mut ops)?;
    }

    let group = &nodes.group;
    let mut topics = nodes.owner_topics.clone();
    for (key, owner) in &change.owners {
        let (topic, partition) = key;
        let path = path::owner(group, topic, *partition);
        match (nodes.owners.get(key), owner) {
            (Some(before), Some(_)) if before == owner => {}
            (Some(_), Some(now)) => ops.push(Op::Set { path, data: now.as_str().into(), version: None }),
            (None, Some(now)) => {
                if topics.insert(topic.clone()) {
                    ops.push(Op::create(path::topic_owners(group, topic), Vec::new()));
                }
                ops.push(Op::create(path, now.as_str().into()));
            }
            (Some(_), None) => ops.push(delete_op(path)),
            (None, None) => {}
        }
    }
    Ok(ops)
}

fn apply_to_cache(nodes: &mut GroupNodes, change: &GroupChange) {
    for (id, value) in &change.members {
        match value {
            Some(value) => nodes.members.insert(id.clone(), value.clone()),
            None => nodes.members.remove(id),
        };
    }

    for (key, owner) in &change.owners {
        let before = match owner {
            Some(_) => {
                nodes.owner_topics.insert(key.0.clone());
                nodes.owners.insert(key.clone(), owner.clone())
            }
            None => nodes.owners.remove(key),
        };

        let Some(held) = &mut nodes.held else { continue };
        if let Some(before) = before.flatten()
            && let Some(keys) = held.get_mut(&before)
        {
            keys.remove(key);
            if keys.is_empty() {
                held.remove(&before);
            }
        }
        if let Some(owner) = owner {
            held.entry(owner.clone()).or_default().insert(key.clone());
        }
    }

    if nodes.held.is_none() && nodes.owners.values().all(Option::is_some) {
        let mut held: BTreeMap<MemberId, BTreeSet<Place>> = BTreeMap::new();
        for (key, owner) in &nodes.owners {
            held.entry(owner.clone().expect("all are known")).or_default().insert(key.clone());
        }
        nodes.held = Some(held);
    }
}

/// Splits operations into requests that fit the size limit, with space for one check.
pub(super) fn chunks(ops: &[Op]) -> Vec<&[Op]> {
    let mut pieces = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for (at, op) in ops.iter().enumerate() {
        let weight = op.bytes();
        if at > start && (at - start + 1 >= OPS_MAX || bytes + weight > BYTES_MAX) {
            pieces.push(&ops[start..at]);
            start = at;
            bytes = 0;
        }
        bytes += weight;
    }

    if start < ops.len() {
        pieces.push(&ops[start..]);
    }
    pieces
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{GroupId, PartitionId, TopicName};
    use proptest::prelude::*;

    use super::super::nodes;
    use super::*;

    proptest! {
        #[test]
        fn ownership_is_the_same_by_partition_and_by_owner(
            changes in prop::collection::vec(prop::collection::btree_map(0..8, prop::option::of(0..4), 0..6), 0..20),
            found in prop::collection::btree_set(0..8, 0..4),
        ) {
            let key = |number: i32| (TopicName::new("t"), PartitionId::new(number));
            let member = |number: i32| MemberId::new(format!("m{number}"));
            let mut nodes = nodes(&GroupId::new("g"), if found.is_empty() { ABSENT } else { 3 });
            nodes.owners.extend(found.into_iter().map(|number| (key(number), None)));
            for owners in changes {
                let owners = owners.into_iter().map(|(at, owner)| (key(at), owner.map(member)));
                apply_to_cache(&mut nodes, &GroupChange { owners: owners.collect(), ..GroupChange::default() });
                let all = (0..4).map(member).collect::<Vec<_>>();
                let Some(held) = nodes.held_by(all.iter()).map(|held| held.cloned().collect::<BTreeSet<_>>()) else {
                    prop_assert!(nodes.owners.values().any(Option::is_none), "all are known");
                    continue;
                };
                prop_assert_eq!(&held, &nodes.owners.keys().cloned().collect());
                for (key, owner) in &nodes.owners {
                    let owner = owner.as_ref().expect("known");
                    let mut mine = nodes.held_by(std::iter::once(owner)).expect("known");
                    prop_assert!(mine.any(|held| held == key));
                }
            }
        }
    }
}
