//! An administrator's changes to a member-run group. Each is made only while the group has no members, which
//! would overwrite it.

use std::collections::{BTreeMap, BTreeSet};

use loggos_boxed::boxed;
use loggos_protocol::ids::GroupId;
use loggos_protocol::registry::path;

use super::change::{chunks, delete_op};
use super::{GroupStore, Place, partitions_in};
use crate::{Op, RegistryError};

impl GroupStore {
    /// Sets offsets of a member-run group, and deletes those without a value.
    ///
    /// # Errors
    /// `NotEmpty` in `Refused` if the group has members.
    #[boxed]
    pub async fn change_member_run_offsets(
        &self,
        group: &GroupId,
        changes: BTreeMap<Place, Option<Vec<u8>>>,
    ) -> Result<(), RegistryError> {
        self.create_parents(group).await?;
        let stored = self.topics_below(&path::offsets(group)).await?;
        let existing: BTreeSet<Place> =
            stored.iter().flat_map(|(topic, names)| partitions_in(topic, names)).collect();
        let mut topics: BTreeSet<_> = stored.into_iter().map(|(topic, _)| topic).collect();

        let mut ops = Vec::new();
        for (key, value) in changes {
            let path = path::offset(group, &key.0, key.1);
            match (value, existing.contains(&key)) {
                (Some(data), true) => ops.push(Op::Set { path, data, version: None }),
                (Some(data), false) => {
                    if topics.insert(key.0.clone()) {
                        ops.push(Op::create(path::topic_offsets(group, &key.0), Vec::new()));
                    }
                    ops.push(Op::create(path, data));
                }
                (None, true) => ops.push(delete_op(path)),
                (None, false) => {}
            }
        }

        self.write_unless_members(group, &ops).await
    }

    /// Deletes a member-run group with its offsets.
    ///
    /// # Errors
    /// `NotEmpty` in `Refused` if the group has members.
    #[boxed]
    pub async fn delete_member_run_group(&self, group: &GroupId) -> Result<(), RegistryError> {
        self.create_parents(group).await?;
        let parents = [path::members(group), path::owners(group), path::offsets(group), path::group(group)]
            .map(delete_op);
        let mut children = self.delete_partitions(path::owners(group)).await?;
        children.extend(self.delete_partitions(path::offsets(group)).await?);

        // A member that joins in between needs the parents, so they go together with the group.
        children.retain(|op| !parents.contains(op));
        self.write_unless_members(group, &children).await?;

        // This fails as a whole if a member has joined, because a node with children can't be deleted.
        self.session().multi(&parents).await.map(drop)
    }

    async fn write_unless_members(&self, group: &GroupId, ops: &[Op]) -> Result<(), RegistryError> {
        // No operation checks that a node is without children, but deleting it and creating it again does.
        let check = [delete_op(path::members(group)), Op::create(path::members(group), Vec::new())];
        for chunk in chunks(ops) {
            self.session().multi(&[&check[..], chunk].concat()).await?;
        }
        Ok(())
    }
}
