//! The node with a streams group's topology. It changes atomically with the group's own node, so it exists
//! exactly while that one says that the group is a streams group.

use loggos_boxed::boxed;
use loggos_protocol::ids::GroupId;
use loggos_protocol::registry::path;

use super::{GroupNodes, GroupStore};
use crate::{Op, RegistryError};

#[derive(Debug, Default)]
pub(super) struct TopologyNode {
    exists: bool,
    /// The value for the next write.
    staged: Option<Vec<u8>>,
    is_obsolete: bool,
}

impl TopologyNode {
    /// The operation for the next write, which is taken to succeed: after a failure the group is reread.
    pub(super) fn take_op(&mut self, group: &GroupId) -> Option<Op> {
        if self.is_obsolete {
            self.is_obsolete = false;
            if !self.exists {
                return None;
            }
            self.exists = false;
            return Some(Op::Delete { path: path::topology(group), version: None });
        }

        let data = self.staged.take()?;
        let path = path::topology(group);
        let existed = self.exists;
        self.exists = true;
        Some(if existed { Op::Set { path, data, version: None } } else { Op::create(path, data) })
    }
}

impl GroupNodes {
    /// Makes the next [`GroupStore::keep_group`] store a topology, or delete it.
    pub fn stage_topology(&mut self, topology: Option<Vec<u8>>) {
        self.topology.is_obsolete = topology.is_none();
        self.topology.staged = topology;
    }
}

impl GroupStore {
    /// Reads the topology of a streams group. Call this after claiming one, before [`Self::keep_group`].
    #[boxed]
    pub async fn load_topology(&self, nodes: &mut GroupNodes) -> Result<Option<Vec<u8>>, RegistryError> {
        let node = self.session().get(&path::topology(&nodes.group)).await?;
        nodes.topology.exists = node.is_some();
        Ok(node.map(|node| node.data))
    }
}
