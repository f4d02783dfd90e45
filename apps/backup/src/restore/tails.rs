//! The heads of the restored partitions.

use std::sync::Arc;

use loggos_protocol::ids::TopicPartition;
use loggos_protocol::registry::record::Record;
use loggos_tier::snapshot::Nodes;
use loggos_tier::tails::{Conversion, Converter};
use loggos_tier::{History, heads};

use super::error::RestoreError;
use super::plan::{Ends, Plan};

/// The bytes of the tails in memory.
const MEMORY_BYTES: u32 = 256 << 20;

/// Uploads the tails as parts of `generation`; without one it only checks them. Returns the nodes of the new
/// heads, and their ends.
pub async fn convert(
    history: &Arc<History>,
    plan: &Plan,
    generation: Option<u32>,
) -> Result<(Nodes, Ends), RestoreError> {
    let (history, decisions) = (Arc::clone(history), Arc::clone(&plan.decisions));
    let converter = Converter { history, decisions, is_dry_run: generation.is_none() };
    let (generation, mut conversions, mut keys) = (generation.unwrap_or_default(), Vec::new(), Vec::new());
    for (name, topic) in plan.topics.iter().filter(|(_, topic)| topic.old.is_tiered) {
        let (topic_id, writer) = (topic.new.id, (generation, plan.epoch(topic, generation)));
        for (id, old) in &topic.old.partitions {
            let partition = TopicPartition::new(name.clone(), *id);
            keys.push((heads::path(topic_id, *id), partition.clone()));
            conversions.push(Conversion { partition, old: old.clone(), topic_id, writer });
        }
    }
    let heads = converter.convert_all(conversions, MEMORY_BYTES).await;
    let heads = heads.map_err(|(partition, source)| RestoreError::Tail { partition, source })?;
    let keyed = keys.into_iter().zip(heads);
    Ok(keyed.map(|((path, partition), head)| ((path, head.to_bytes()), (partition, head.end))).collect())
}
