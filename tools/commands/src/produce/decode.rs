//! Turns a line of input into a record. Pure.

use bytes::Bytes;
use clap::{Args, ValueEnum};
use loggos_client::{Message, Uncommitted};
use loggos_inspect::model::humanize::count;
use loggos_protocol::batch::RecordHeader;
use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_runtime::options::partition;
use loggos_runtime::partitioner::Partitioner;
use loggos_runtime::record_json::{self, JsonError, Parsed};

use super::placement::Origin;
use crate::template::unescape;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    /// A line is a value, or a key and a value
    #[value(alias = "raw")]
    Lines,
    /// A line is a record as `consume --json`, `load` or the console's export write it
    #[value(alias = "jsonl")]
    Json,
}

/// How the input is read.
#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// Send everything to this partition. By default the key decides; records without one fill a batch for
    /// one partition, and then go on to another
    #[arg(long, short = 'p', value_name = "P", value_parser = partition)]
    partition: Option<PartitionId>,

    /// How a key chooses its partition; with JSON, instead of the line's partition [default: murmur2]
    #[arg(long, value_enum, value_name = "HASH", conflicts_with_all = ["partition", "keep_partitions"])]
    pub partitioner: Option<Partitioner>,

    /// The key of every record that has none of its own
    #[arg(long, short = 'k', value_name = "TEXT")]
    key: Option<String>,

    /// Use the text before this separator as the key; \t is a tab, \x1f a byte, and \\ a backslash
    #[arg(long, short = 'K', value_name = "TEXT", conflicts_with = "whole_file")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key_separator: Option<String>,

    /// A header for each record; may be given several times
    #[arg(long, short = 'H', value_name = "KEY=VALUE", value_parser = header)]
    header: Vec<RecordHeader>,

    /// Send an empty value as null, which deletes its key from a compacted topic
    #[arg(long, short = 'Z', alias = "tombstones")]
    pub tombstone: bool,

    /// Leave out empty lines, which otherwise become empty records
    #[arg(long, aliases = ["skip-empty", "skip-empty-lines"])]
    pub skip_blank_lines: bool,

    /// Send each file, or all of stdin, as one record with its bytes unchanged
    #[arg(long, alias = "whole")]
    pub whole_file: bool,

    /// The form of a line
    #[arg(long, short = 'f', alias = "input-format", value_enum, default_value = "lines")]
    format: Format,

    /// Equivalent to --format json
    #[arg(long, short = 'J', conflicts_with = "format")]
    json: bool,

    /// With JSON: also send the records of aborted and open transactions, as committed ones
    #[arg(long, alias = "include-uncommitted")]
    include_aborted: bool,

    /// With JSON: send each record to the partition that it names. That is the default for the records of a
    /// topic of this cluster that has as many partitions
    #[arg(long, conflicts_with = "partition")]
    keep_partitions: bool,

    /// With JSON: give the records the time of sending instead of their own
    #[arg(long)]
    new_timestamps: bool,
}

/// `KEY=VALUE`, or rpk's `KEY:VALUE`.
fn header(text: &str) -> Result<RecordHeader, &'static str> {
    let pair = text.split_once('=').or_else(|| text.split_once(':')).filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or("it must be KEY=VALUE")?;
    Ok(RecordHeader { key: key.to_owned().into(), value: Some(value.to_owned().into()) })
}

impl Options {
    pub fn is_json(&self) -> bool {
        self.json || self.format == Format::Json
    }
}

#[derive(Debug, thiserror::Error)]
pub enum OptionsError {
    #[error("name a topic; only JSON lines can name their own")]
    NoTopic,
    #[error("--key-separator and --whole-file can't be used with JSON lines")]
    NotWithJson,
    #[error("--include-aborted, --keep-partitions and --new-timestamps go only with --json")]
    OnlyWithJson,
}

#[derive(Debug, thiserror::Error)]
pub enum LineError {
    #[error(transparent)]
    Json(#[from] JsonError),
    #[error("it names no valid topic, and the command has none")]
    NoTopic,
    #[error("it names no partition to keep")]
    NoPartition,
}

/// A record and where it goes.
pub struct Addressed {
    /// `None` for the command's topic.
    pub topic: Option<TopicName>,
    /// The partition that an option demands.
    pub partition: Option<PartitionId>,
    pub origin: Option<Origin>,
    pub message: Message,
}

pub struct Decoder {
    options: Options,
    has_topic: bool,
    key: Option<Bytes>,
    separator: Option<Vec<u8>>,
    blank: u64,
    without_separator: u64,
    aborted: u64,
    open: u64,
}

impl Decoder {
    pub fn new(options: Options, has_topic: bool) -> Result<Self, OptionsError> {
        if options.is_json() {
            if options.key_separator.is_some() || options.whole_file {
                return Err(OptionsError::NotWithJson);
            }
        } else if options.include_aborted || options.keep_partitions || options.new_timestamps {
            return Err(OptionsError::OnlyWithJson);
        } else if !has_topic {
            return Err(OptionsError::NoTopic);
        }

        let key = options.key.clone().map(Bytes::from);
        let separator = options.key_separator.as_deref().map(unescape);
        Ok(Self { options, has_topic, key, separator, blank: 0, without_separator: 0, aborted: 0, open: 0 })
    }

    /// `None` if the line is left out.
    pub fn decode(&mut self, line: Bytes) -> Result<Option<Addressed>, LineError> {
        let addressed = if self.options.is_json() { self.json(&line)? } else { self.text(line) };
        let Some(mut addressed) = addressed else { return Ok(None) };

        let message = &mut addressed.message;
        if message.key.is_none() {
            message.key = self.key.clone();
        }
        if self.options.tombstone && message.value.as_ref().is_some_and(|value| value.is_empty()) {
            message.value = None;
        }
        message.headers.extend_from_slice(&self.options.header);
        Ok(Some(addressed))
    }

    fn text(&mut self, line: Bytes) -> Option<Addressed> {
        if line.is_empty() && !self.options.whole_file {
            if self.options.skip_blank_lines {
                return None;
            }
            if !self.options.tombstone {
                self.blank += 1;
            }
        }

        let found = self.separator.as_ref().and_then(|separator| {
            let at = line.windows(separator.len()).position(|window| window == separator)?;
            Some((Some(line.slice(..at)), line.slice(at + separator.len()..)))
        });
        if self.separator.is_some() && found.is_none() {
            self.without_separator += 1;
        }

        let (key, value) = found.unwrap_or((None, line));
        let message = Message { key, value: Some(value), ..Message::default() };
        Some(Addressed { topic: None, partition: self.options.partition, origin: None, message })
    }

    fn json(&mut self, line: &[u8]) -> Result<Option<Addressed>, LineError> {
        if line.trim_ascii().is_empty() {
            return Ok(None);
        }

        let Parsed { mut message, topic, partition, offset, uncommitted } = record_json::parse(line)?;
        if let Some(mark) = uncommitted
            && !self.options.include_aborted
        {
            if mark == Uncommitted::Aborted {
                self.aborted += 1;
            } else {
                self.open += 1;
            }
            return Ok(None);
        }

        let source = topic.filter(|name| TopicName::is_valid(name));
        let topic = match &source {
            _ if self.has_topic => None,
            Some(name) => Some(name.as_str().into()),
            None => return Err(LineError::NoTopic),
        };

        // The line's partition says nothing about a key that --key supplies.
        let gets_new_key = message.key.is_none() && self.key.is_some();
        let origin = match partition {
            Some(partition) if !gets_new_key => Some(Origin { topic: source, partition, offset }),
            _ => None,
        };

        let partition = if self.options.keep_partitions {
            Some(partition.ok_or(LineError::NoPartition)?)
        } else {
            self.options.partition
        };
        if self.options.new_timestamps {
            message.timestamp = None;
        }
        Ok(Some(Addressed { topic, partition, origin, message }))
    }

    /// What the user may not have expected of the input so far.
    pub fn remarks(&self) -> Vec<String> {
        let key = if self.key.is_some() { "the key of --key" } else { "no key" };
        let separator = self.options.key_separator.as_deref().unwrap_or_default();
        let remarks = [
            (self.without_separator, "line", format!("without the separator '{separator}' got {key}")),
            (self.blank, "blank line", "went out with an empty value; --skip-blank-lines leaves them out".into()),
            (self.aborted, "record", "of aborted transactions left out; --include-aborted sends them".into()),
            (
                self.open,
                "record",
                "of open transactions left out, which may commit yet; consume with --read-committed to wait for them"
                    .into(),
            ),
        ];

        let seen = remarks.into_iter().filter(|(number, ..)| *number > 0);
        seen.map(|(number, noun, rest)| format!("{} {rest}", count(number, noun))).collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    /// The records as `key/value`, and the remarks.
    fn decoded(flags: &str, lines: &[&'static str]) -> (Vec<String>, String) {
        let mut decoder =
            Decoder::new(Line::parse_from(format!("x {flags}").split(' ')).options, true).unwrap();
        let text =
            |bytes: Option<Bytes>| bytes.map_or("null".into(), |bytes| bytes.escape_ascii().to_string());
        let records = lines.iter().filter_map(|line| decoder.decode((*line).into()).unwrap());
        let records =
            records.map(|one| format!("{}/{}", text(one.message.key), text(one.message.value))).collect();
        (records, decoder.remarks().join("\n"))
    }

    #[test]
    fn the_key_precedes_the_first_separator_and_lines_without_one_are_reported() {
        let (records, remarks) = decoded(r"-K \t -Z", &["k\tv\tw", "gone\t", "plain"]);
        assert_eq!(records, [r"k/v\tw", "gone/null", "null/plain"]);
        assert_eq!(remarks, r"1 line without the separator '\t' got no key");
    }

    #[test]
    fn blank_lines_are_records_unless_they_are_skipped() {
        let (records, remarks) = decoded("-k k", &["a", ""]);
        assert!(records == ["k/a", "k/"] && remarks.starts_with("1 blank line"), "{records:?} {remarks}");
        assert_eq!(decoded("--skip-blank-lines", &["a", ""]), (vec!["null/a".to_owned()], String::new()));
    }

    #[test]
    fn uncommitted_records_are_sent_only_on_request() {
        let lines = [r#"{"value":"a","transaction":"aborted"}"#, r#"{"value":"o","transaction":"open"}"#, ""];
        let (records, remarks) = decoded("--json", &lines);
        assert!(records.is_empty() && remarks.contains("aborted") && remarks.contains("open"), "{remarks}");
        assert_eq!(decoded("--json --include-aborted", &lines).0, ["null/a", "null/o"]);
    }
}
