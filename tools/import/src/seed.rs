//! Gives a new data directory's coordinator its first tree.
//!
//! The directory belongs to no ensemble yet, so its first start decides on `--servers` and `--secure` as that
//! of an empty one does. In a list of servers, one such directory is enough: the empty ones copy its tree
//! before the ensemble forms. If several have a tree with the same zxid, the trees must be equal.

use std::collections::BTreeMap;
use std::path::Path;

use loggos_coordinator::tree::{ImportedNode, Tree, TreeImportError};
use loggos_coordinator::{LedgerError, ledger};
use loggos_protocol::ids::Zxid;
use loggos_storage::disk::FsDisk;

/// The zxid of all nodes of a plain list.
const FIRST: Zxid = Zxid::new(1);

#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    #[error(transparent)]
    Tree(#[from] TreeImportError),
    #[error(transparent)]
    Ledger(#[from] LedgerError),
}

/// Seeds `data_dir` with persistent nodes, given as path and data in any order. Missing parents are created
/// empty, and the last of equal paths wins. Equal lists give equal trees. Data versions are 0, except
/// for `versions`.
///
/// The ACLs are open, as those of the registry in Loggos' coordinator, which confines users by their
/// subtrees.
pub fn write_nodes(
    data_dir: &Path,
    nodes: impl IntoIterator<Item = (String, Vec<u8>)>,
    versions: &[(&str, i32)],
) -> Result<(), SeedError> {
    let mut all = BTreeMap::new();
    for (path, data) in nodes {
        let version = versions.iter().find(|(known, _)| *known == path).map_or(0, |(_, version)| *version);
        all.insert(path, ImportedNode { version, ..ImportedNode::persistent(&data, FIRST) });
    }

    for path in all.keys().cloned().collect::<Vec<_>>() {
        let mut child = path.as_str();
        // A parent counts each child once, for its next sequence number.
        while child != "/"
            && let Some((parent, _)) = child.rsplit_once('/')
        {
            child = if parent.is_empty() { "/" } else { parent };
            let is_known = all.contains_key(child);
            all.entry(child.to_owned()).or_insert_with(|| ImportedNode::persistent(b"", FIRST)).creates += 1;
            if is_known {
                break;
            }
        }
    }

    Ok(write_tree(data_dir, &Tree::import(FIRST, [], all)?)?)
}

/// Seeds `data_dir` with a tree.
pub fn write_tree(data_dir: &Path, tree: &Tree) -> Result<(), LedgerError> {
    ledger::write_seed(&FsDisk, &data_dir.join("coordinator"), &tree.snapshot())
}
