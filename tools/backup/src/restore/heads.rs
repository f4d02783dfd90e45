//! The heads of the restored partitions.
//!
//! A partition's *head* is the registry node that points to its uploaded objects, the *parts*. Its *tail* is
//! the later records that a snapshot holds. New leaders begin from a head, so the tails become parts too.
//! These have the new owner's *generation*, so the old cluster neither reads nor collects them. A read-only
//! restore may upload nothing, and leaves each leader a `PendingTail` to read instead.

use std::sync::Arc;

use loggos_config::keys;
use loggos_protocol::ids::TopicPartition;
use loggos_protocol::registry::record::Record;
use loggos_tier::choice::Missing;
use loggos_tier::snapshot::Nodes;
use loggos_tier::tails::{Conversion, Converted, Converter, PendingTail};
use loggos_tier::{History, heads};

use super::error::RestoreError;
use super::plan::{Ends, Plan};

/// The bytes of the tails in memory.
const MEMORY_BYTES: u32 = 256 << 20;

#[derive(Default)]
pub struct Heads {
    pub nodes: Nodes,
    pub ends: Ends,
    pub missing: Vec<Missing>,
}

/// Checks the partitions' objects, and uploads their tails as parts of `generation` unless it `is_read_only`.
pub async fn convert(
    history: &Arc<History>,
    plan: &Plan,
    generation: u32,
    is_read_only: bool,
    reads_all: bool,
) -> Result<Heads, RestoreError> {
    let history = Arc::clone(history);
    let decisions = Arc::clone(&plan.decisions);
    let converter = Converter { history, decisions, is_read_only };

    let mut conversions = Vec::new();
    let mut keys = Vec::new();
    for (name, topic) in plan.topics.iter().filter(|(_, topic)| topic.old.is_tiered) {
        let topic_id = topic.new.id;
        let writer = (generation, plan.epoch(topic, generation));
        let key = keys::topic::cleanup_policy.name;
        let is_compacted = topic
            .new
            .configs
            .get(key)
            .or(topic.old.retention.get(key))
            .is_some_and(|policy| policy.contains("compact"));
        for (id, old) in &topic.old.partitions {
            let partition = TopicPartition::new(name.clone(), *id);
            keys.push((topic_id, partition.clone()));
            conversions.push(Conversion {
                partition,
                old: old.clone(),
                topic_id,
                writer,
                // A corrupt part would keep a compacted partition from serving, so it must be found now.
                reads_all: reads_all || is_compacted,
            });
        }
    }

    let heads = converter.convert_all(conversions, MEMORY_BYTES).await;
    let heads = heads.map_err(|(partition, source)| RestoreError::Tail { partition, source })?;

    let mut all = Heads::default();
    for ((topic_id, partition), Converted { head, losses, tail }) in keys.into_iter().zip(heads) {
        all.nodes.insert(heads::path(topic_id, partition.partition), head.to_bytes());
        if let Some(tail) = tail {
            all.nodes.insert(PendingTail::path(topic_id, partition.partition), tail.to_bytes());
        }
        all.missing.extend(losses.into_iter().map(|loss| Missing::Records(partition.clone(), loss)));
        all.ends.insert(partition, head.tail_end.unwrap_or(head.end));
    }
    Ok(all)
}
