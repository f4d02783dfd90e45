//! A consumer's position in a topic, as text that needs no escaping in a URL. Pure.
//!
//! It is `TOPIC~ID~OFFSETS`. The offsets are `7,0,15` for a whole topic, whose later partitions are read too,
//! and `1:0,2:15` for named partitions.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use loggos_client::{Offset, PartitionId, TopicId, TopicName};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    pub topic: TopicName,
    pub id: TopicId,
    /// The next offset of each partition.
    pub offsets: BTreeMap<PartitionId, Offset>,
    pub is_whole_topic: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is no cursor; pass one on unchanged from a response")]
pub struct InvalidCursor;

impl fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}~{}", self.topic, self.id)?;
        for (nth, (partition, offset)) in self.offsets.iter().enumerate() {
            formatter.write_str(if nth == 0 { "~" } else { "," })?;
            if !self.is_whole_topic {
                write!(formatter, "{partition}:")?;
            }
            write!(formatter, "{offset}")?;
        }
        Ok(())
    }
}

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        // Printing it again rejects what `parse` lets through, such as a repeated partition or mixed forms.
        parse(text).filter(|cursor| cursor.to_string() == text).ok_or(InvalidCursor)
    }
}

fn parse(text: &str) -> Option<Cursor> {
    let (topic, rest) = text.split_once('~').filter(|(topic, _)| TopicName::is_valid(topic))?;
    let (id, offsets) = rest.split_once('~')?;

    let entry = |(entry, nth): (&str, i32)| {
        let (partition, offset) = match entry.split_once(':') {
            Some((partition, offset)) => (partition.parse().ok()?, offset.parse().ok()?),
            None => (nth, entry.parse().ok()?),
        };
        (partition >= 0 && offset >= 0_i64).then(|| (PartitionId::new(partition), Offset::new(offset)))
    };

    Some(Cursor {
        topic: topic.into(),
        id: TopicId::parse(id)?,
        offsets: offsets.split(',').zip(0..).map(entry).collect::<Option<_>>()?,
        is_whole_topic: !offsets.contains(':'),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_cursor_prints_is_read() {
        let parsed =
            |offsets: &str| format!("a.b~{}~{offsets}", TopicId::from_bytes([7; 16])).parse::<Cursor>();
        let entry = |partition, offset| (PartitionId::new(partition), Offset::new(offset));
        let whole = parsed("7,0").unwrap();
        let named = parsed("1:0,4:15").unwrap();
        assert_eq!((whole.is_whole_topic, whole.offsets), (true, [entry(0, 7), entry(1, 0)].into()));
        assert_eq!((named.is_whole_topic, named.offsets), (false, [entry(1, 0), entry(4, 15)].into()));
        for bad in ["", "1,", "-1", "0:1,0:2", "3,1:4", "-1:0", "1~2", "99999999999999999999"] {
            assert_eq!(parsed(bad), Err(InvalidCursor), "{bad}");
        }
    }
}
