//! Finds out what a change would delete, skip or replay, and says it in sentences.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use loggos_boxed::boxed;
use loggos_client::admin::{ConfigOwner, EARLIEST, LATEST};
use loggos_protocol::facts::{NextRecord, Probe};
use loggos_protocol::ids::{Offset, TopicPartition};

use crate::inspector::Inspector;
use crate::model::humanize::{count, some_of};
use crate::model::impact::{self, Span};

/// Offsets of one partition.
pub type OffsetRange = (TopicPartition, Range<Offset>);

/// What a change of configs would do.
#[derive(Debug)]
pub struct ConfigPreview {
    pub sentences: Vec<String>,
    /// Whether [`Inspector::losses`] has found any.
    pub deletes: bool,
}

impl Inspector {
    /// The number and the age of the records in some ranges.
    #[boxed]
    pub async fn span(&self, ranges: &[OffsetRange]) -> Span {
        let ranges = Vec::from_iter(ranges.iter().filter(|(_, range)| !range.is_empty()));
        // The last offset may be a transaction marker.
        let probes = |(id, range): &OffsetRange| {
            let offsets = [range.start, range.end.plus(-2).max(range.start), range.end.plus(-1)];
            offsets.map(|offset| Probe { partition: id.clone(), offset, client: None })
        };
        let results = self.probe_all(ranges.iter().copied().flat_map(probes).collect()).await;

        let mut times = BTreeSet::new();
        let mut is_known = true;
        for &one in &ranges {
            for probe in probes(one) {
                match results.get(&probe).map(|result| result.next).unwrap_or_default() {
                    NextRecord::Found { offset, timestamp } => {
                        let is_in_range = offset < one.1.end;
                        if is_in_range && timestamp.raw() >= 0 {
                            times.insert(timestamp);
                        }
                    }
                    NextRecord::None => {}
                    NextRecord::Unknown => is_known = false,
                }
            }
        }

        let lengths = ranges.iter().map(|(_, range)| range.end.raw().saturating_sub(range.start.raw()));
        let written = if is_known { times.first().copied().zip(times.last().copied()) } else { None };
        Span { records: lengths.fold(0, i64::saturating_add), written }
    }

    /// From the first to the next offset of each partition whose leader responds.
    #[boxed]
    pub async fn ranges(&self, ids: &[TopicPartition]) -> Vec<OffsetRange> {
        let (firsts, ends) = tokio::join!(self.offsets(ids, EARLIEST), self.offsets(ids, LATEST));
        ids.iter().filter_map(|id| Some((id.clone(), *firsts.get(id)?..*ends.get(id)?))).collect()
    }

    /// What the deletion of these ranges loses.
    #[boxed]
    pub async fn preview_deletion(&self, ranges: &[OffsetRange]) -> String {
        format!("Deletes {}.", self.span(ranges).await.text(self.now))
    }

    /// What a group skips and replays when it moves from its committed offsets to `targets`.
    #[boxed]
    pub async fn preview_offsets(
        &self,
        committed: &BTreeMap<TopicPartition, Offset>,
        targets: &BTreeMap<TopicPartition, Offset>,
    ) -> Vec<String> {
        let ranges = self.ranges(&Vec::from_iter(targets.keys().cloned())).await;
        let mut skipped = Vec::new();
        let mut replayed = Vec::new();
        let mut unread = Vec::new();
        let mut fresh = Vec::new();
        for (id, log) in &ranges {
            let within = |offset: &Offset| (*offset).min(log.end).max(log.start);
            let target = within(&targets[id]);
            match committed.get(id).map(within) {
                Some(from) if from <= target => skipped.push((id.clone(), from..target)),
                Some(from) => replayed.push((id.clone(), target..from)),
                None => {
                    skipped.push((id.clone(), log.start..target));
                    unread.push((id.clone(), target..log.end));
                    fresh.push(id);
                }
            }
        }

        let mut sentences = Vec::new();
        for (verb, ranges) in [("Skips", skipped), ("Replays", replayed)] {
            let span = self.span(&ranges).await;
            if span.records > 0 {
                sentences.push(format!("{verb} {}.", span.text(self.now)));
            }
        }
        if !fresh.is_empty() {
            let unread = self.span(&unread).await.text(self.now);
            sentences
                .push(format!("In {}, where it has no offset yet, it will read {unread}.", some_of(&fresh)));
        }

        let unknown = targets.len() - ranges.len();
        if unknown > 0 {
            sentences
                .push(format!("What is skipped or replayed in {} is unknown.", count(unknown, "partition")));
        } else if sentences.is_empty() {
            sentences.push("No record is skipped or replayed.".to_owned());
        }
        sentences
    }

    /// What it means to make `changes` to the configs of a topic or a broker.
    #[boxed]
    pub async fn preview_configs(
        &self,
        owner: &ConfigOwner,
        changes: &[(&str, Option<&str>)],
    ) -> ConfigPreview {
        let mut sentences = Vec::new();
        for &(name, value) in changes {
            let Some((name, setting)) = self.setting(Some(owner), name, value).await else { continue };
            if value.is_none() {
                sentences.push(format!("Then {name}={setting} applies."));
            }
            sentences.extend(impact::meaning(&name, &setting));
        }

        let losses = self.losses(Some(owner), changes).await;
        let deletes = !losses.is_empty();
        if !deletes && changes.iter().any(|(name, _)| impact::retention_key(name).is_some()) {
            sentences.push("No record is deleted sooner, of those that are stored now.".to_owned());
        }
        sentences.extend(losses);
        sentences.extend(self.forgotten(Some(owner), changes).await);
        ConfigPreview { sentences, deletes }
    }
}
