//! ZooKeeper's nodes and sessions. Pure.

use std::collections::BTreeMap;

use loggos_coordinator::tree::ImportedNode;

/// The state of a ZooKeeper server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Database {
    pub(super) nodes: BTreeMap<String, ImportedNode>,
}

impl Database {
    /// A node with its stat.
    pub fn node(&self, path: &str) -> Option<&ImportedNode> {
        self.nodes.get(path)
    }

    /// A node's data; `None` if there is no such node. Null data is empty.
    pub fn data(&self, path: &str) -> Option<&[u8]> {
        self.node(path).map(|node| node.data.as_deref().unwrap_or_default())
    }

    /// The names of a node's children, sorted; none if there is no such node.
    pub fn children(&self, path: &str) -> Vec<&str> {
        let prefix = format!("{}/", path.trim_end_matches('/'));
        let below = self.nodes.range(prefix.clone()..).map_while(|(path, _)| path.strip_prefix(&prefix));
        below.filter(|name| !name.is_empty() && !name.contains('/')).collect()
    }

    /// The paths of all nodes, sorted.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.nodes.keys().map(String::as_str)
    }
}
