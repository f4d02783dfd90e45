//! A Kafka Streams application's topology. It is validated once, and stored as a version followed by the
//! bytes of Kafka's wire struct.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::messages::streams_group_heartbeat_request::{
    self as wire, Subtopology, TopicInfo,
};
use loggos_protocol::kafka::{ErrorCode, decode_body, encode_body};

use crate::group::rejection::GroupRejection;

const WHAT: &str = "a topology";
const VERSION: i16 = 0;
/// The most bytes of an encoded topology. It must fit into one registry write together with the first
/// member's record.
const BYTES_MAX: usize = 384 << 10;
/// The most subtopologies of a topology. Deriving the partition counts may take one pass over all
/// subtopologies for each subtopology, so its time is quadratic.
const SUBTOPOLOGIES_MAX: usize = 1_000;

/// Partition counts by topic.
pub(super) type TopicPartitionCounts<'a> = BTreeMap<&'a str, i32>;

#[derive(Debug, PartialEq)]
pub struct Topology {
    pub(super) epoch: i32,
    /// The subtopologies, sorted by id. Tasks refer to a subtopology by its index.
    pub(super) subtopologies: Vec<Subtopology>,
    pub(super) stored: Bytes,
}

impl Topology {
    /// Validates the topology of a joining member.
    pub fn new(mut sent: wire::Topology) -> Result<Self, GroupRejection> {
        sent.subtopologies.sort_by(|a, b| a.subtopology_id.cmp(&b.subtopology_id));
        let body = encode_body(WHAT, VERSION, &sent).map_err(invalid)?;
        // Decode a fresh copy, so that the topology doesn't keep the request's buffer alive.
        Self::from_stored([&VERSION.to_be_bytes()[..], &body[..]].concat().into())
    }

    /// Decodes and validates a topology in the form in which the registry stores it.
    pub fn from_stored(stored: Bytes) -> Result<Self, GroupRejection> {
        let body =
            stored.strip_prefix(&VERSION.to_be_bytes()[..]).ok_or_else(|| invalid("Unknown version."))?;
        let wire::Topology { epoch, subtopologies, .. } =
            decode_body(WHAT, &stored.slice_ref(body), VERSION, true).map_err(invalid)?;

        if stored.len() > BYTES_MAX || subtopologies.len() > SUBTOPOLOGIES_MAX {
            return Err(invalid(format!(
                "A topology may have at most {SUBTOPOLOGIES_MAX} subtopologies and {BYTES_MAX} bytes."
            )));
        }
        if !subtopologies.is_sorted_by(|a, b| a.subtopology_id < b.subtopology_id) {
            return Err(invalid("Two subtopologies have the same id."));
        }
        subtopologies.iter().try_for_each(check)?;

        let topology = Self { epoch, subtopologies, stored };
        let counts = count_partitions(&topology, |_| 1);
        if let Some(name) = topology.inputs().find(|name| !counts.contains_key(name)) {
            return Err(invalid(format!(
                "Repartition topic {name} has no partition count: nothing writes to it, except in a loop."
            )));
        }
        drop(counts);
        Ok(topology)
    }

    /// The source and repartition topics that the application reads.
    pub(super) fn inputs(&self) -> impl Iterator<Item = &str> {
        self.subtopologies.iter().flat_map(inputs)
    }

    pub(super) fn index_of(&self, id: &str) -> Option<usize> {
        self.subtopologies.binary_search_by(|one| one.subtopology_id.as_str().cmp(id)).ok()
    }
}

pub(super) fn inputs(subtopology: &Subtopology) -> impl Iterator<Item = &str> {
    let sources = subtopology.source_topics.iter().map(|name| name.as_str());
    sources.chain(subtopology.repartition_source_topics.iter().map(|topic| topic.name.as_str()))
}

/// A subtopology's repartition and changelog topics, which the broker creates.
pub(super) fn internal_topics(subtopology: &Subtopology) -> impl Iterator<Item = &TopicInfo> {
    subtopology.repartition_source_topics.iter().chain(&subtopology.state_changelog_topics)
}

/// Every topic that a subtopology names.
pub fn topics_in(subtopology: &Subtopology) -> impl Iterator<Item = &str> {
    let others = subtopology.source_topics.iter().chain(&subtopology.repartition_sink_topics);
    others.chain(internal_topics(subtopology).map(|topic| &topic.name)).map(|name| name.as_str())
}

/// Computes the partition counts of the source and repartition topics; `of_source` returns a source topic's
/// count. As in Kafka, a repartition topic without a configured count is sized by the first subtopology that
/// writes to it and has an input of known size. The topic gets the largest count known by then among that
/// subtopology's inputs.
pub(super) fn count_partitions(
    topology: &Topology,
    of_source: impl Fn(&str) -> i32,
) -> TopicPartitionCounts<'_> {
    let mut counts = TopicPartitionCounts::new();
    for subtopology in &topology.subtopologies {
        let sized = subtopology.repartition_source_topics.iter().filter(|topic| topic.partitions > 0);
        counts.extend(sized.map(|topic| (topic.name.as_str(), topic.partitions)));
        counts.extend(subtopology.source_topics.iter().map(|name| (name.as_str(), of_source(name.as_str()))));
    }

    let writers = in_kafkas_order(&topology.subtopologies);
    let mut has_grown = true;
    while has_grown {
        has_grown = false;
        for writer in &writers {
            let Some(size) = largest_input(writer, &counts) else { continue };
            for sink in writer.repartition_sink_topics.iter().map(|name| name.as_str()) {
                if let Entry::Vacant(entry) = counts.entry(sink) {
                    entry.insert(size);
                    has_grown = true;
                }
            }
        }
    }
    counts
}

/// Sorts subtopologies as a Java HashMap of their ids would. Kafka uses that order, and the partition counts
/// depend on it.
fn in_kafkas_order(subtopologies: &[Subtopology]) -> Vec<&Subtopology> {
    let buckets = (subtopologies.len() * 4).div_ceil(3).next_power_of_two().max(16);
    let mut ordered = Vec::from_iter(subtopologies);
    ordered.sort_by_cached_key(|one| {
        let units = one.subtopology_id.encode_utf16();
        let hash = units.fold(0u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()));
        (hash ^ (hash >> 16)) as usize % buckets
    });
    ordered
}

pub(super) fn largest_input(subtopology: &Subtopology, counts: &TopicPartitionCounts<'_>) -> Option<i32> {
    inputs(subtopology).filter_map(|name| counts.get(name).copied()).max()
}

fn check(subtopology: &Subtopology) -> Result<(), GroupRejection> {
    let Subtopology { subtopology_id: id, source_topics, repartition_source_topics, .. } = subtopology;
    if !subtopology.source_topic_regex.is_empty() {
        let message = "Regular expressions for source topics are not supported yet.";
        return Err((ErrorCode::INVALID_REQUEST, message.to_owned()));
    }

    let are_below = |indexes: &[i16], len: usize| {
        indexes.iter().all(|index| usize::try_from(*index).is_ok_and(|index| index < len))
    };
    let are_indexes_valid = subtopology.copartition_groups.iter().all(|group| {
        are_below(&group.source_topics, source_topics.len())
            && are_below(&group.repartition_source_topics, repartition_source_topics.len())
    });

    let problem = if let Some(name) = topics_in(subtopology).find(|name| !TopicName::is_valid(name)) {
        format!("{name:.300} is not a valid topic name.")
    } else if let Some(topic) = subtopology.state_changelog_topics.iter().find(|topic| topic.partitions != 0)
    {
        format!("Changelog topic {} must have an undefined partition count.", topic.name.0)
    } else if let Some(topic) = repartition_source_topics.iter().find(|topic| topic.partitions < 0) {
        format!("Repartition topic {} has a negative partition count.", topic.name.0)
    } else if inputs(subtopology).next().is_none() {
        format!("Subtopology {id} has no source topics.")
    } else if !are_indexes_valid {
        format!("A copartition group of subtopology {id} refers to a topic that it doesn't read.")
    } else {
        return Ok(());
    };
    Err(invalid(problem))
}

fn invalid(message: impl ToString) -> GroupRejection {
    (ErrorCode::STREAMS_INVALID_TOPOLOGY, message.to_string())
}
