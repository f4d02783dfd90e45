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

/// How a subject relates to a topic's keys, or to its values; the closest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Relation {
    Own,
    /// The subject of the topic without a mirror's prefix.
    Mirrored,
    TopicRecordName,
    RecordName,
    /// Records are copied between topics with their ids.
    OtherTopic,
    OtherPart,
}

fn relation(subject: &str, own: &str) -> Relation {
    let name = subject::split(subject).1;
    let (topic, part) = own.rsplit_once('-').unwrap_or_default();
    match name.rsplit_once('-') {
        _ if name == own => Relation::Own,
        _ if own.strip_suffix(name).is_some_and(|prefix| prefix.ends_with('.')) => Relation::Mirrored,
        Some((_, suffix)) if suffix == part => Relation::OtherTopic,
        Some((_, "key" | "value")) => Relation::OtherPart,
        Some((prefix, _)) if prefix == topic => Relation::TopicRecordName,
        _ => Relation::RecordName,
    }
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
    let (rank, is_elsewhere, relation, index, guid) = ranked.clone().min()?;

    let ambiguity = if ranked.any(|(other_rank, .., other)| other_rank == rank && other != guid) {
        Some("its id has several schemas that may be this topic's; name the context in --schema-registry")
    } else if relation >= Relation::OtherTopic && is_elsewhere {
        Some("its id is only that of another topic in another context; name the context in --schema-registry")
    } else if (relation >= Relation::OtherTopic && usage == Usage::LongValue)
        || (relation > Relation::Mirrored && usage == Usage::LongKey)
    {
        Some("its eight bytes may be a number, since the topic's own subject lacks its id")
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
            ("u-value", "t-value", Usage::Framed, Some((0, false))),
            ("u-value", "t-value", Usage::LongValue, Some((0, true))),
            ("t-value", "t-key", Usage::Key, None),
            ("u-key", "t-key", Usage::Key, Some((0, false))),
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
