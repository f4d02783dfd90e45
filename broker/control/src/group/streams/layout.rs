//! Derives a topology's tasks, and the partition counts of its internal topics, from the topics that exist.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::messages::streams_group_heartbeat_request::{Subtopology, TopicInfo};

use super::assignor::TaskId;
use super::topology::{TopicPartitionCounts, Topology, count_partitions, internal_topics, largest_input};
use crate::group::assignor::AssignableTopics;

/// The most tasks of a topology. One member's record must be able to hold all tasks, and a registry node has
/// at most 1 MiB.
const TASKS_MAX: i64 = 10_000;
/// The most topic names that a status message lists.
const NAMES_MAX: usize = 3;

/// Why a topology can't run.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(super) enum TopologyNotReady {
    #[error("Source topics {0} are missing.")]
    MissingSources(String),
    #[error("{0}")]
    IncorrectlyPartitioned(String),
    /// The topics to create, with their partition counts.
    #[error("Internal topics are missing: {}", summary(.0.iter().map(|topic| topic.name.as_str())))]
    MissingInternal(Vec<TopicInfo>),
}

/// The partition counts and tasks of a topology whose topics all exist.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ConfiguredTopology {
    pub partitions: BTreeMap<String, i32>,
    /// Each task, and whether it has state.
    pub tasks: BTreeMap<TaskId, bool>,
}

impl ConfiguredTopology {
    pub(super) fn new(topology: &Topology, topics: &AssignableTopics) -> Result<Self, TopologyNotReady> {
        let existing = |name: &str| topics.id(&TopicName::new(name)).map(|id| topics.partitions(id));
        let sources = topology.subtopologies.iter().flat_map(|one| &one.source_topics);
        let missing: BTreeSet<&str> =
            sources.map(|name| name.as_str()).filter(|name| existing(name).is_none()).collect();
        if !missing.is_empty() {
            return Err(TopologyNotReady::MissingSources(summary(missing.into_iter())));
        }

        let mut counts = count_partitions(topology, |name| existing(name).unwrap_or_default());
        // `given` is the largest partition count that the application has set for any repartition topic. As
        // in Kafka, it also sizes copartitioned repartition topics that have no count of their own.
        let repartitions = topology.subtopologies.iter().flat_map(|one| &one.repartition_source_topics);
        let given = repartitions.map(|topic| topic.partitions).filter(|count| *count > 0).max();
        for subtopology in &topology.subtopologies {
            copartition(subtopology, &mut counts, given, &existing)?;
        }

        let sizes: Vec<i32> = topology
            .subtopologies
            .iter()
            .map(|one| largest_input(one, &counts).unwrap_or_default())
            .collect();
        if sizes.iter().copied().map(i64::from).sum::<i64>() > TASKS_MAX {
            let message = format!("The topics have so many partitions that tasks exceed {TASKS_MAX}.");
            return Err(TopologyNotReady::IncorrectlyPartitioned(message));
        }

        let mut missing = BTreeMap::new();
        let mut tasks = BTreeMap::new();
        for (index, (subtopology, size)) in topology.subtopologies.iter().zip(sizes).enumerate() {
            let has_state = !subtopology.state_changelog_topics.is_empty();
            tasks.extend((0..size).map(|partition| (TaskId { subtopology: index, partition }, has_state)));
            for topic in internal_topics(subtopology) {
                let name = topic.name.as_str();
                let expected = *counts.entry(name).or_insert(size);
                match existing(name) {
                    None => {
                        missing.insert(name, topic.clone().with_partitions(expected));
                    }
                    Some(found) if found == expected => {}
                    Some(found) => {
                        return Err(TopologyNotReady::IncorrectlyPartitioned(format!(
                            "Existing topic {name} has {found} partitions, but the topology needs {expected}."
                        )));
                    }
                }
            }
        }
        if !missing.is_empty() {
            return Err(TopologyNotReady::MissingInternal(missing.into_values().collect()));
        }

        let partitions = counts.into_iter().map(|(name, count)| (name.to_owned(), count)).collect();
        Ok(Self { partitions, tasks })
    }
}

/// Updates `counts` so that the topics of each copartition group have the same partition count. Source
/// topics, and repartition topics that exist or have a configured count, can't change, so their count wins.
/// Otherwise the count is `given` (one that the application set elsewhere), or else the largest among these
/// topics. `existing` returns an existing topic's partition count.
fn copartition<'a>(
    subtopology: &'a Subtopology,
    counts: &mut TopicPartitionCounts<'a>,
    given: Option<i32>,
    existing: &dyn Fn(&str) -> Option<i32>,
) -> Result<(), TopologyNotReady> {
    for topic in subtopology.repartition_source_topics.iter().filter(|topic| topic.partitions == 0) {
        if let Some(found) = existing(topic.name.as_str()) {
            counts.insert(topic.name.as_str(), found);
        }
    }

    // The indexing in this loop can't panic: `Topology::from_stored` has checked that the copartition groups'
    // indexes are in range, and that every input topic gets a partition count.
    for group in &subtopology.copartition_groups {
        let sources =
            group.source_topics.iter().map(|at| (subtopology.source_topics[*at as usize].as_str(), true));
        let repartitions = group.repartition_source_topics.iter().map(|at| {
            let topic = &subtopology.repartition_source_topics[*at as usize];
            (topic.name.as_str(), topic.partitions > 0 || existing(topic.name.as_str()).is_some())
        });
        let topics: Vec<(bool, i32, &str)> =
            sources.chain(repartitions).map(|(name, is_fixed)| (is_fixed, counts[name], name)).collect();

        let Some(&(has_fixed, size, model)) = topics.iter().max() else { continue };
        let size = if has_fixed { size } else { given.unwrap_or(size) };
        for (is_fixed, count, name) in topics {
            if is_fixed && count != size {
                return Err(TopologyNotReady::IncorrectlyPartitioned(format!(
                    "Topics {name} and {model} must be copartitioned, but have {count} and {size} partitions."
                )));
            }
            counts.insert(name, size);
        }
    }
    Ok(())
}

fn summary<'a>(names: impl ExactSizeIterator<Item = &'a str>) -> String {
    let more = names.len().saturating_sub(NAMES_MAX);
    let shown = names.take(NAMES_MAX).collect::<Vec<_>>().join(", ");
    if more == 0 { shown } else { format!("{shown} and {more} additional topics") }
}
