//! Which schema the id in a topic's record means. Each context has its own ids, and any bytes that begin with
//! a zero look like one, so the names of the id's subjects decide. Pure.

use std::fmt;

use loggos_schema::Guid;
use serde::{Deserialize, Serialize};

use crate::subject;

/// How likely it is that a key or value has a schema id at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Usage {
    /// A value, or an id in a header.
    Framed,
    /// A value of eight bytes, which may be Java's long.
    LongValue,
    Key,
    LongKey,
}

impl fmt::Display for Usage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// Why an id of another topic's subject may mean another schema.
pub const OF_OTHER_TOPIC: &str = "its id is ambiguous, since only another topic's subject has it; name the \
    producer's registry in --schema-registry, or register the schema for this topic";

/// How a subject relates to a topic's keys, or to its values; the closest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Relation {
    Own,
    /// The subject of the topic without a mirror's prefix.
    Mirrored,
    TopicRecordName,
    RecordName,
    /// Records are copied between topics with their ids, but also between clusters, whose ids differ.
    OtherTopic,
    OtherPart,
}

fn relation(subject: &str, own: &str) -> Relation {
    let name = subject::split(subject).1;
    let (topic, part) = own.rsplit_once('-').unwrap_or_default();
    match name.rsplit_once('-') {
        _ if name == own => Relation::Own,
        _ if is_prefixed(own, name) => Relation::Mirrored,
        Some((_, suffix)) if suffix == part => Relation::OtherTopic,
        Some((_, "key" | "value")) => Relation::OtherPart,
        Some((prefix, _)) if prefix == topic => Relation::TopicRecordName,
        Some((prefix, suffix)) if is_record_name(suffix) && !is_prefixed(topic, prefix) => {
            Relation::OtherTopic
        }
        _ => Relation::RecordName,
    }
}

/// Whether `copy` is `original` with a mirror's prefix.
fn is_prefixed(copy: &str, original: &str) -> bool {
    copy.strip_suffix(original).is_some_and(|prefix| prefix.ends_with('.'))
}

/// The topic of `subject`, if that is the topic of `own` without a mirror's prefix, in the default context.
pub fn unprefixed_topic<'a>(subject: &'a str, own: &str) -> Option<&'a str> {
    let (original, _) = subject.rsplit_once('-')?;
    let (topic, _) = own.rsplit_once('-')?;
    is_prefixed(topic, original).then_some(original)
}

/// Tells `orders-shop.Order`, which belongs to a topic, from a freely chosen subject such as `page-view`.
fn is_record_name(name: &str) -> bool {
    name.rsplit('.').next().is_some_and(|unqualified| unqualified.starts_with(char::is_uppercase))
}

/// The index of the likeliest among the subjects that have an id, and why it may be wrong. `own` is
/// `TOPIC-key` or `TOPIC-value`.
pub fn choose(candidates: &[(&str, Guid)], own: &str, usage: Usage) -> Option<(usize, Option<&'static str>)> {
    let (context, own) = subject::split(own);
    let farthest = match usage {
        Usage::LongKey | Usage::Key => Relation::OtherTopic,
        Usage::Framed | Usage::LongValue => Relation::OtherPart,
    };

    let mut ranked = candidates.iter().enumerate().filter_map(|(index, (subject, guid))| {
        let relation = relation(subject, own);
        if relation > farthest {
            return None;
        }

        // Subjects that lack the topic's name are all equally weak evidence.
        let rank = relation.min(Relation::RecordName);
        let is_elsewhere = subject::context(subject) != context;
        Some((rank, is_elsewhere, relation, index, guid))
    });
    let (rank, _, relation, index, guid) = ranked.clone().min()?;

    let ambiguity = if ranked.any(|(other_rank, .., other)| other_rank == rank && other != guid) {
        Some("its id has several schemas that may be this topic's; name the context in --schema-registry")
    } else if relation > Relation::Mirrored && usage == Usage::LongKey {
        Some("its eight bytes may be a number, since the topic's own subject lacks its id")
    } else if relation >= Relation::OtherTopic {
        Some(OF_OTHER_TOPIC)
    } else {
        None
    };
    Some((index, ambiguity))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_topics_own_subject_wins_and_a_guess_is_reported() {
        for (subjects, own, usage, expected) in [
            ("u-value :.eu:t-value", "t-value", Usage::Framed, Some((1, false))),
            ("u-value :.eu:t-a.B", "t-value", Usage::Framed, Some((1, false))),
            (":.eu:t-value t-value", "t-value", Usage::Framed, Some((1, true))),
            ("u-value :.eu:a.B", "t-value", Usage::Framed, Some((0, true))),
            (":.eu:u-value", "t-value", Usage::Framed, Some((0, true))),
            ("u-value", "t-value", Usage::Framed, Some((0, true))),
            ("u-a.B", "t-value", Usage::Framed, Some((0, true))),
            ("t-a.B", "east.t-value", Usage::Framed, Some((0, false))),
            ("a.B", "t-value", Usage::Framed, Some((0, false))),
            ("page-view", "t-value", Usage::Framed, Some((0, false))),
            ("u-value", "t-value", Usage::LongValue, Some((0, true))),
            ("t-value", "t-key", Usage::Key, None),
            ("u-key", "t-key", Usage::Key, Some((0, true))),
            ("t-value", "t-key", Usage::LongKey, None),
            ("t-value u-key t-a.B", "t-key", Usage::LongKey, Some((2, true))),
            ("t-key", "east.t-key", Usage::LongKey, Some((0, false))),
        ] {
            let candidates = Vec::from_iter(subjects.split(' ').map(|name| (name, Guid::of(name, [], &[]))));
            assert_eq!(
                choose(&candidates, own, usage).map(|(index, ambiguity)| (index, ambiguity.is_some())),
                expected,
                "{subjects}"
            );
        }
    }
}
