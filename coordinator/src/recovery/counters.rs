//! Raises the counters in the brokers' metadata (epochs, producer ids, broker ids) during
//! `loggos coordinator recover`, beyond all values that the lost log entries may have issued. Pure.
//!
//! Logs and clients remember leader epochs and producer ids. A reused leader epoch would hide a log
//! divergence, and a reused producer id would make new records look like duplicates.

use loggos_protocol::registry::path::{CONTROLLER_EPOCH, PRODUCER_IDS, SEQID, TOPICS};
use loggos_protocol::registry::record::{PartitionState, ProducerIdBlock, Record};
use serde_json::Value;

use crate::tree::Tree;

/// Added to leader epochs, the controller epoch, and the versions of their nodes.
const EPOCH_GAP: i32 = 100_000;
const PRODUCER_ID_GAP: i64 = 1 << 32;
/// Added to generated broker ids.
const BROKER_ID_GAP: i32 = 1000;

/// The chroots that hold the metadata of a broker cluster. The tree's root is the empty string.
fn chroots(tree: &Tree) -> Vec<String> {
    let candidates = tree.paths().filter_map(|path| path.strip_suffix(CONTROLLER_EPOCH));
    candidates.filter(|root| tree.stat(&format!("{root}{TOPICS}")).is_some()).map(str::to_owned).collect()
}

fn state_paths(tree: &Tree, root: &str) -> Vec<String> {
    let topics = format!("{root}{TOPICS}/");
    let is_state =
        |rest: &str| matches!(rest.split('/').collect::<Vec<_>>()[..], [_, "partitions", _, "state"]);
    tree.paths().filter(|path| path.strip_prefix(&topics).is_some_and(is_state)).map(str::to_owned).collect()
}

pub(super) fn partitions(tree: &Tree) -> Vec<PartitionState> {
    let paths = chroots(tree).into_iter().flat_map(|root| state_paths(tree, &root));
    paths.filter_map(|path| PartitionState::from_bytes(&tree.data(&path)?).ok()).collect()
}

/// Raises the counters of every cluster in the tree. Nodes that can't be parsed stay as they are.
pub(super) fn raise(tree: &mut Tree) {
    for root in chroots(tree) {
        for path in state_paths(tree, &root) {
            rewrite(tree, &path, |state| add(state.get_mut("leader_epoch")?));
        }
        rewrite(tree, &format!("{root}{CONTROLLER_EPOCH}"), add);

        // Broker ids are generated from this node's version, which `overwrite` raises by its last argument.
        tree.overwrite(&format!("{root}{SEQID}"), b"", BROKER_ID_GAP);

        let path = format!("{root}{PRODUCER_IDS}");
        let block = tree.data(&path).and_then(|data| ProducerIdBlock::from_bytes(&data).ok());
        if let Some(block) = block
            && let Some((_, end)) = block.range()
        {
            let skipped = ProducerIdBlock::new(block.broker, end, end.saturating_add(PRODUCER_ID_GAP));
            tree.overwrite(&path, &skipped.to_bytes(), EPOCH_GAP);
        }
    }
}

fn add(epoch: &mut Value) -> Option<()> {
    *epoch = i32::try_from(epoch.as_i64()?).ok()?.checked_add(EPOCH_GAP)?.into();
    Some(())
}

/// Edits a node as plain JSON, which keeps the fields that this version doesn't know.
fn rewrite(tree: &mut Tree, path: &str, edit: impl FnOnce(&mut Value) -> Option<()>) {
    if let Some(mut json) = tree.data(path).and_then(|data| serde_json::from_slice(&data).ok())
        && edit(&mut json).is_some()
    {
        tree.overwrite(path, json.to_string().as_bytes(), EPOCH_GAP);
    }
}
