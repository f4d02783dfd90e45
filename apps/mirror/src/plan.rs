//! The mirroring rules: which topics are mirrored under which name, how a gap in the source is filled, and
//! whether a topic would loop. Pure.

use std::ops::Range;

use loggos_protocol::ids::{Offset, TopicName};
use loggos_runtime::terminal::regex_error;
use regex::Regex;
use serde::{Deserialize, Serialize};

use crate::recreated::TopicIds;

/// The longest gap that is filled, record by record.
pub const GAP_LIMIT: i64 = 10_000_000;
/// The header of a placeholder for an offset that has no record in the source.
pub const GAP_HEADER: &str = "loggos.mirror.gap";
/// The topic config under which Loggos accepts records only at the offsets that the producer gives.
pub const GIVEN: (&str, &str) = ("loggos.append.offsets", "given");
/// The group whose offsets record where a cluster's mirrored topics have come from.
pub const ORIGINS_GROUP: &str = "__loggos_mirror";

#[derive(Debug, thiserror::Error)]
pub enum SelectionError {
    #[error("prefix: '{0}' can't begin a topic's name")]
    Prefix(String),
    #[error("{option}: {}", regex_error(.source))]
    Regex { option: &'static str, source: regex::Error },
}

/// The topics to mirror, and their names in the target.
#[derive(Clone, Debug)]
pub struct Selection {
    topics: Regex,
    exclude: Option<Regex>,
    prefix: String,
}

impl Selection {
    /// Patterns match whole names.
    pub fn new(topics: &str, exclude: Option<&str>, prefix: &str) -> Result<Self, SelectionError> {
        if !prefix.is_empty() && !TopicName::is_valid(prefix) {
            return Err(SelectionError::Prefix(prefix.to_owned()));
        }
        let exclude = exclude.map(|pattern| whole("exclude", &alternatives(pattern))).transpose()?;
        Ok(Self { topics: whole("topics", &alternatives(topics))?, exclude, prefix: prefix.to_owned() })
    }

    /// A topic's name in the target, if it is selected. Internal topics never are.
    pub fn target(&self, topic: &TopicName) -> Option<TopicName> {
        let name = topic.as_str();
        let is_selected = self.topics.is_match(name)
            && !self.exclude.as_ref().is_some_and(|exclude| exclude.is_match(name))
            && !name.starts_with("__");
        let target = format!("{}{name}", self.prefix);
        (is_selected && TopicName::is_valid(&target)).then(|| TopicName::new(target))
    }
}

/// Reads MirrorMaker's `a, b` as `a|b`. No topic has a comma in its name; one in `{1,3}` or `[,]` is left
/// alone.
fn alternatives(pattern: &str) -> String {
    let mut depth = 0;
    let separates = |sign: char| {
        depth += i32::from("{[".contains(sign)) - i32::from("}]".contains(sign));
        sign == ',' && depth == 0
    };
    pattern.split(separates).map(str::trim).collect::<Vec<_>>().join("|")
}

/// Compiles a pattern that matches whole names.
pub fn whole(option: &'static str, pattern: &str) -> Result<Regex, SelectionError> {
    Regex::new(&format!("^(?:{pattern})$")).map_err(|source| SelectionError::Regex { option, source })
}

/// The step needed before the record at `next` of the source can be written at the target's `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It fits.
    Write,
    /// This many offsets have no record, because of compaction or transaction markers.
    Fill(i64),
    /// The gap is too long to fill.
    TooFar(i64),
    /// The target is ahead already: the record is there, or the target has another writer.
    AlreadyCopied,
}

/// Compares where the target ends with what comes next.
pub fn step(end: Offset, next: Offset) -> Step {
    match next.raw() - end.raw() {
        0 => Step::Write,
        gap if gap < 0 => Step::AlreadyCopied,
        gap if gap <= GAP_LIMIT => Step::Fill(gap),
        gap => Step::TooFar(gap),
    }
}

/// The fewest writes that take a target from its `end` to a record at `last`. Each skips a range of at most
/// `longest` offsets and puts a record after it.
pub fn strides(end: Offset, last: Offset, longest: i64) -> impl Iterator<Item = Range<Offset>> {
    let starts = (end.raw()..=last.raw()).step_by(longest as usize + 1).map(Offset::new);
    starts.map(move |start| start..start.plus(longest).min(last))
}

/// Where a mirrored topic has come from: kept as the metadata of an offset of [`ORIGINS_GROUP`] in the
/// target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The clusters that it has passed, the first one first.
    pub clusters: Vec<String>,
    /// Which topic of the last cluster it is a copy of.
    #[serde(default)]
    pub ids: TopicIds,
}

impl Origin {
    pub fn parse(metadata: &str) -> Option<Self> {
        serde_json::from_str(metadata).ok()
    }

    /// After one more cluster.
    pub fn through(&self, cluster: &str) -> Self {
        let mut clusters = self.clusters.clone();
        clusters.push(cluster.to_owned());
        Self { clusters, ids: TopicIds::default() }
    }

    /// Whether mirroring it to `cluster` would bring it back to where it was.
    pub fn has_passed(&self, cluster: &str) -> bool {
        self.clusters.iter().any(|passed| passed == cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use loggos_protocol::ids::PartitionId;
    use loggos_runtime::share::Share;
    use proptest::prelude::*;

    #[test]
    fn patterns_match_whole_names_and_prefixes_separate_sources() {
        let selection = Selection::new("orders|pay.*", Some("pay-test"), "eu.").expect("patterns");
        let target = |name: &str| selection.target(&TopicName::from(name)).map(|name| name.to_string());
        assert_eq!(target("orders").as_deref(), Some("eu.orders"));
        assert_eq!(target("payments").as_deref(), Some("eu.payments"));
        assert_eq!(target("orders2"), None);
        assert_eq!(target("pay-test"), None);
        let all = Selection::new(".*", None, "").expect("a pattern");
        assert_eq!(all.target(&TopicName::from("__consumer_offsets")), None);
        assert_eq!(alternatives("a, b{1,2},c"), "a|b{1,2}|c");
        assert!(Selection::new("(", None, "").is_err());
    }

    #[test]
    fn a_topic_never_goes_back_to_a_cluster_that_it_has_passed() {
        let at_b = Origin::default().through("a");
        let at_c = at_b.through("b");
        assert!(at_c.has_passed("a") && at_c.has_passed("b") && !at_c.has_passed("c"));
        let text = serde_json::to_string(&at_c).expect("JSON");
        assert_eq!(Origin::parse(&text), Some(at_c));
        assert_eq!(Origin::parse("other metadata"), None);
    }

    #[test]
    fn offsets_are_compared_before_anything_is_written() {
        let at = |end, next| step(Offset::new(end), Offset::new(next));
        assert_eq!(at(5, 5), Step::Write);
        assert_eq!(at(5, 8), Step::Fill(3));
        assert_eq!(at(8, 5), Step::AlreadyCopied);
        assert_eq!(at(0, GAP_LIMIT + 1), Step::TooFar(GAP_LIMIT + 1));
    }

    proptest! {
        #[test]
        fn every_partition_has_exactly_one_mirror(name in "[a-z]{1,8}", partition in 0i32..100, of in 1u32..8) {
            let topic = TopicName::from(name.as_str());
            let shares = (1..=of).map(|index| Share { index, count: of });
            prop_assert_eq!(shares.filter(|share| share.has(&topic, PartitionId::new(partition))).count(), 1);
        }
    }
}
