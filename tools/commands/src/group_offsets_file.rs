//! Parses the file of `loggos group reset-offsets --from-file`. Pure.
//!
//! A line has a topic, a partition and an offset, as in Kafka's CSV or in rpk's files, or several such
//! entries. Kafka's export of several groups has the group before them. A line can also be one in which a
//! broker has logged the group's former offsets.

use loggos_inspect::reset::Offsets;
use loggos_protocol::ids::{GroupId, Offset, TopicPartition};
use loggos_protocol::sentences::FORMER_OFFSETS;
use loggos_runtime::options::{partition, topic_name};
use loggos_trust::text::{self, TextError};

const HEADER: [&str; 3] = ["topic", "partition", "offset"];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    #[error(transparent)]
    Text(#[from] TextError),
    #[error("it has no offsets")]
    Empty,
    #[error("it has only the offsets of other groups")]
    OnlyOtherGroups,
    #[error("line {0} must have the form TOPIC,PARTITION,OFFSET")]
    Form(usize),
    #[error("line {line}: '{text}' is no {what}")]
    Field { line: usize, text: String, what: &'static str },
    #[error("line {0} gives {1} a second offset")]
    Conflict(usize, TopicPartition),
    #[error("line {0} has the former offsets of another group, or is cut off")]
    OtherGroup(usize),
    #[error("line {0} is from another reset or deletion than the lines before it; keep those with one `at`")]
    OtherEvent(usize),
}

/// The offsets in a file that is meant for `group`.
pub fn parse(bytes: &[u8], group: &GroupId) -> Result<Offsets, FileError> {
    let text = text::decode(bytes)?;

    let mut offsets = Offsets::new();
    let mut event = None;
    let mut has_other_groups = false;
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.starts_with('#') {
            continue;
        }

        let mut entries = line;
        if line.contains(FORMER_OFFSETS) {
            let logged = Logged::parse(line, group).ok_or(FileError::OtherGroup(number))?;
            if *event.get_or_insert(logged.at) != logged.at {
                return Err(FileError::OtherEvent(number));
            }
            entries = logged.entries;
        } else if let Some((name, entry)) = split_group(line, group) {
            if name != group.as_str() {
                has_other_groups = true;
                continue;
            }
            entries = entry;
        }

        for (id, offset) in parse_entries(number, entries)? {
            if offsets.insert(id.clone(), offset).is_some_and(|other| other != offset) {
                return Err(FileError::Conflict(number, id));
            }
        }
    }

    if offsets.is_empty() {
        return Err(if has_other_groups { FileError::OnlyOtherGroups } else { FileError::Empty });
    }
    Ok(offsets)
}

/// Splits a line of `GROUP,TOPIC,PARTITION,OFFSET` into the group's name and the rest.
fn split_group<'a>(line: &'a str, group: &GroupId) -> Option<(String, &'a str)> {
    let is_separator = |character: char| ",;\t".contains(character);
    let (first, rest) = line.split_at(line.rmatch_indices(is_separator).nth(2)?.0);
    let rest = &rest[1..];

    let name = match first.strip_prefix('"').and_then(|quoted| quoted.strip_suffix('"')) {
        // A quote that is not doubled ends a field, so there are more than four.
        Some(quoted) if quoted.replace("\"\"", "").contains('"') => return None,
        Some(quoted) => quoted.replace("\"\"", "\""),
        None if first.contains(is_separator) => return None,
        None => first.to_owned(),
    };

    let fields = Vec::from_iter(rest.split(is_separator).map(|field| field.trim_matches(['"', ' '])));
    if name.is_empty() || fields.contains(&"") {
        return None;
    }

    // A number in the second field is a partition, in a line whose offset has a thousands separator.
    let has_topic = fields[0].parse::<i64>().is_err() || name == group.as_str();
    has_topic.then_some((name, rest))
}

fn parse_entries(line: usize, text: &str) -> Result<Vec<(TopicPartition, Offset)>, FileError> {
    // No topic's name has a separator or a quote.
    let is_separator = |character: char| character.is_whitespace() || ",;\"".contains(character);
    let fields = Vec::from_iter(text.split(is_separator).filter(|field| !field.is_empty()));
    if fields.iter().map(|field| field.to_ascii_lowercase()).eq(HEADER) {
        return Ok(Vec::new());
    }

    let invalid = |text: &str, what| FileError::Field { line, text: text.to_owned(), what };
    let mut entries = Vec::new();
    for entry in fields.chunks(3) {
        let &[topic, index, offset] = entry else { return Err(FileError::Form(line)) };
        let topic = topic_name(topic).map_err(|_| invalid(topic, "topic"))?;
        let index = partition(index).map_err(|_| invalid(index, "partition"))?;
        let raw =
            offset.parse::<i64>().ok().filter(|raw| *raw >= 0).ok_or_else(|| invalid(offset, "offset"))?;
        entries.push((TopicPartition::new(topic, index), Offset::new(raw)));
    }
    Ok(entries)
}

/// The fields of a broker's log line.
struct Logged<'a> {
    /// The time that all lines of one reset or deletion have.
    at: &'a str,
    entries: &'a str,
}

impl<'a> Logged<'a> {
    /// Reads a line of text or of JSON; `None` unless it is whole, and about `group`.
    fn parse(line: &'a str, group: &GroupId) -> Option<Self> {
        let name = group.as_str();
        let (at_key, entries_key, group_field) = if line.contains("\"offsets\":\"") {
            ("\"at\":", "\"offsets\":\"", format!("\"group\":{}", serde_json::Value::from(name)))
        } else {
            (" at=", " offsets=\"", format!(" group={name:?}"))
        };
        if !line.contains(&group_field) {
            return None;
        }

        let (_, rest) = line.split_once(at_key)?;
        let (at, _) = rest.split_once([' ', ',', '}'])?;
        let (_, rest) = line.split_once(entries_key)?;
        let (entries, _) = rest.split_once('"')?;
        Some(Self { at, entries })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(bytes: impl AsRef<[u8]>) -> Result<String, FileError> {
        let offsets = parse(bytes.as_ref(), &GroupId::new("billing"))?;
        Ok(offsets.iter().map(|(id, offset)| format!("{id}={offset} ")).collect())
    }

    fn logged(at: i64, entries: &str, group: &str) -> String {
        format!(
            "Jan 31 INFO {FORMER_OFFSETS} cause=\"reset\" at={at} offsets=\"{entries}\" group={group:?}\n"
        )
    }

    #[test]
    fn every_spelling_gives_the_same_offsets() {
        let plain = "orders,0,5\norders,1,7\n";
        let utf_16 = Vec::from_iter(format!("\u{feff}{plain}").encode_utf16().flat_map(u16::to_le_bytes));
        let json = format!(
            r#"{{"message":"{FORMER_OFFSETS}","at":9,"offsets":"orders,0,5 orders,1,7","group":"billing"}}"#
        );
        let lines = logged(9, "orders,0,5", "billing") + &logged(9, "orders,1,7", "billing");

        for file in [
            plain.as_bytes(),
            utf_16.as_slice(),
            json.as_bytes(),
            lines.as_bytes(),
            "\u{feff}Topic;Partition;Offset\r\n\"orders\";0;5\r\n;;\r\norders;1;7".as_bytes(),
            "# rpk\rorders 0 5\rorders\t1\t7\r".as_bytes(),
            "orders,0,5 orders,1,7 orders,0,5".as_bytes(),
            "orders,0,5,\n\"orders\",\"1\",\"7\",\"orders\",\"0\",\"5\"".as_bytes(),
            "audit,orders,0,1\nbilling,orders,0,5\n\"a, \"\"b\"\"\",t,0,1\n\"billing\",orders,1,7\n"
                .as_bytes(),
            "Group;Topic;Partition;Offset\nbilling;orders;0;5\nbilling 2;orders;0;6\nbilling;orders;1;7"
                .as_bytes(),
        ] {
            assert_eq!(parsed(file).as_deref(), Ok("orders-0=5 orders-1=7 "), "{file:?}");
        }
    }

    #[test]
    fn what_could_be_misread_is_refused() {
        assert_eq!(parsed("\n# none\n"), Err(FileError::Empty));
        assert_eq!(parsed("audit,orders,0,5"), Err(FileError::OnlyOtherGroups));
        assert!(matches!(parsed("billing,orders,0,x"), Err(FileError::Field { what: "offset", .. })));
        assert!(matches!(parsed(b"orders,0,\xff"), Err(FileError::Text(_))));
        assert_eq!(parsed("orders,0,5\norders,1,7,000"), Err(FileError::Form(2)));
        assert!(matches!(parsed("orders,0,-1"), Err(FileError::Field { what: "offset", .. })));
        assert!(matches!(parsed("orders,0,1.2E+9"), Err(FileError::Field { what: "offset", .. })));
        assert!(matches!(parsed("orders,0,5\norders,0,6"), Err(FileError::Conflict(2, _))));
        assert_eq!(parsed(logged(9, "orders,0,5", "billing-retry")), Err(FileError::OtherGroup(1)));

        let two_events = logged(8, "orders,0,5", "billing") + &logged(9, "orders,1,7", "billing");
        assert_eq!(parsed(two_events), Err(FileError::OtherEvent(2)));
    }
}
