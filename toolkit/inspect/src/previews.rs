//! Finds out what a change would delete, skip or replay, and says it in sentences.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use loggos_boxed::boxed;
use loggos_client::admin::{ConfigOwner, EARLIEST, LATEST};
use loggos_protocol::facts::{NextRecord, Probe};
use loggos_protocol::ids::{BrokerId, Offset, Timestamp, TopicName, TopicPartition};
use loggos_protocol::kafka::messages::DescribeConfigsRequest;
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;

use crate::inspector::{Inspector, wire_text};
use crate::model::humanize::{self, count, some_of};
use crate::model::impact::{self, Retention, Span, Stricter};
use crate::model::topic::{self, RETENTION_KEYS};

/// Offsets of one partition.
pub type OffsetRange = (TopicPartition, Range<Offset>);

/// The topic config that, once it is turned off, deletes the records in the tier.
const TIERING: &str = "remote.storage.enable";

/// What a change of a config would do.
#[derive(Debug, Default)]
pub struct ConfigPreview {
    pub sentences: Vec<String>,
    /// Whether it deletes records that exist now, or may do so.
    pub deletes: bool,
}

impl ConfigPreview {
    fn add_loss(&mut self, sentence: String) {
        self.sentences.push(sentence);
        self.deletes = true;
    }

    /// Adds what compaction deletes from `topics`, which hold the `known` records and whatever is in the
    /// `unknown` partitions, whose leaders don't respond.
    fn add_compaction(&mut self, topics: &str, known: Span, unknown: usize, now: Timestamp) {
        let rule = "Compaction deletes all but the last record of each key.";
        if unknown > 0 {
            let partitions = count(unknown, "partition");
            self.add_loss(format!("{rule} What it deletes in {partitions} of {topics} is unknown."));
            if known.records > 0 {
                self.sentences.push(format!("In the rest there are {}.", known.text(now)));
            }
        } else {
            self.sentences.push(format!("{rule} In {topics} there are {}.", known.text(now)));
            self.deletes |= known.records > 0;
        }
    }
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

    /// What it means to set a config, or with `None` to reset it.
    #[boxed]
    pub async fn preview_config(
        &self,
        owner: &ConfigOwner,
        name: &str,
        value: Option<&str>,
    ) -> ConfigPreview {
        let mut preview = ConfigPreview::default();
        let setting = match value {
            Some(value) => Some((name.to_owned(), value.to_owned())),
            None => self.fallback(Some(owner), name).await,
        };
        if let Some((name, setting)) = &setting {
            if value.is_none() {
                preview.sentences.push(format!("Then {name}={setting} applies."));
            }
            preview.sentences.extend(impact::meaning(name, setting));
        }

        let Some((key, _)) = impact::retention_key(name) else { return preview };
        let owners = self.topics_of(Some(owner));
        let configs = self.configs(&owners, &RETENTION_KEYS).await;
        let (name, value) = match setting {
            Some(setting) if configs.len() == owners.len() => setting,
            _ => {
                preview.add_loss("This may delete records; how many is unknown.".to_owned());
                return preview;
            }
        };

        let mut changes: BTreeMap<Stricter, Vec<TopicName>> = BTreeMap::new();
        for (topic, configs) in configs {
            let is_own = configs.iter().any(|one| one.name == key && one.source == "topic");
            if matches!(owner, ConfigOwner::Topic(_)) || !is_own {
                let before = Retention::of(&configs);
                changes.entry(before.with(&name, &value).beyond(before)).or_default().push(topic.into());
            }
        }

        changes.remove(&Stricter::default());
        if changes.is_empty() {
            preview.sentences.push("No record is deleted sooner than before.".to_owned());
        }
        for (stricter, topics) in changes {
            self.preview_limits(stricter, &topics, &mut preview).await;
        }
        preview
    }

    /// What is deleted sooner once all `changes` are made; nothing if no stored record is affected. A change
    /// without a value is a reset, and without an `owner` the configs are those of all brokers.
    #[boxed]
    pub async fn preview_losses(
        &self,
        owner: Option<&ConfigOwner>,
        changes: &[(&str, Option<&str>)],
    ) -> Vec<String> {
        // Each broker applies its own defaults to its replicas.
        let brokers = match owner {
            Some(ConfigOwner::Broker(id)) => vec![*id],
            Some(ConfigOwner::Topic(_)) => vec![self.any_broker()],
            None => self.metadata.brokers.keys().copied().collect(),
        };

        for broker in brokers {
            let sentences = self.losses_on(broker, owner, changes).await;
            if !sentences.is_empty() {
                return sentences;
            }
        }
        Vec::new()
    }

    async fn losses_on(
        &self,
        broker: BrokerId,
        owner: Option<&ConfigOwner>,
        changes: &[(&str, Option<&str>)],
    ) -> Vec<String> {
        let unknown = || vec!["This may delete records; how many is unknown.".to_owned()];

        // Each has the topic config that it decides, and its own name and value.
        let mut settings = Vec::new();
        for &(name, value) in changes {
            let Some((key, _)) = impact::retention_key(name) else { continue };
            let setting = match value {
                Some(value) => Some((name.to_owned(), value.to_owned())),
                None => self.fallback(owner, name).await,
            };
            let Some((name, value)) = setting else { return unknown() };
            settings.push((key, name, value));
        }

        let owners = self.topics_of(owner);
        let configs = self.configs_on(broker, &owners, &[&RETENTION_KEYS[..], &[TIERING]].concat()).await;
        if configs.len() != owners.len() {
            return unknown();
        }

        let is_topic = matches!(owner, Some(ConfigOwner::Topic(_)));
        let ends_tiering = is_topic && changes.contains(&(TIERING, Some("false")));
        let mut preview = ConfigPreview::default();
        let mut tightened: BTreeMap<Stricter, Vec<TopicName>> = BTreeMap::new();
        for (topic, configs) in configs {
            if ends_tiering
                && configs.iter().any(|one| one.name == TIERING && one.value.as_deref() == Some("true"))
            {
                preview.add_loss(format!("The records of {topic} that only the tier holds are deleted."));
            }

            let is_overridden =
                |key: &str| configs.iter().any(|one| one.name == key && one.source == "topic");
            let before = Retention::of(&configs);
            let applying = settings.iter().filter(|(key, ..)| is_topic || !is_overridden(key));
            let after = applying.fold(before, |limits, (_, name, value)| limits.with(name, value));

            let topic = TopicName::from(topic);
            let stricter = after.beyond(before);
            if stricter != Stricter::default() && self.may_have_records(&topic).await {
                tightened.entry(stricter).or_default().push(topic);
            }
        }

        for (stricter, topics) in tightened {
            self.preview_limits(stricter, &topics, &mut preview).await;
        }
        preview.sentences
    }

    /// False only if every partition is known to be empty.
    async fn may_have_records(&self, topic: &TopicName) -> bool {
        let Ok(ids) = self.partitions(topic) else { return true };
        let ranges = self.ranges(&ids).await;
        ranges.len() < ids.len() || ranges.iter().any(|(_, range)| !range.is_empty())
    }

    /// The topic itself, those with a replica on the broker, or all without an owner.
    fn topics_of(&self, owner: Option<&ConfigOwner>) -> Vec<ConfigOwner> {
        let broker = match owner {
            Some(topic @ ConfigOwner::Topic(_)) => return vec![topic.clone()],
            Some(ConfigOwner::Broker(id)) => Some(id),
            None => None,
        };
        let kept = self.metadata.topics.iter().filter(|(_, topic)| {
            broker.is_none_or(|id| topic.partitions.values().any(|one| one.replicas.contains(id)))
        });
        kept.map(|(name, _)| ConfigOwner::Topic(name.clone())).collect()
    }

    /// The name and the value of the config that applies once the owner's own is reset, or without an owner
    /// that of all brokers.
    async fn fallback(&self, owner: Option<&ConfigOwner>, name: &str) -> Option<(String, String)> {
        // Kafka's codes of the resource type, and of the sources that don't count after the reset.
        let (broker, resource, kind, own_sources) = match owner {
            Some(ConfigOwner::Topic(topic)) => (self.any_broker(), topic.to_string(), 2, &[1][..]),
            Some(ConfigOwner::Broker(id)) => (*id, id.to_string(), 4, &[2][..]),
            None => (self.any_broker(), self.any_broker().to_string(), 4, &[2, 3][..]),
        };

        let resource = DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(wire_text(&resource))
            .with_configuration_keys(Some(vec![wire_text(name)]));
        let request =
            DescribeConfigsRequest::default().with_resources(vec![resource]).with_include_synonyms(true);
        let config = self.send(broker, &request).await?.results.pop()?.configs.pop()?;

        let next =
            config.synonyms.iter().find(|one| !own_sources.contains(&one.source) && one.value.is_some());
        if let Some(next) = next {
            return Some((next.name.to_string(), next.value.as_ref()?.to_string()));
        } else if impact::retention_key(name)?.0 != "retention.ms" {
            return None;
        }

        // Kafka doesn't list the defaults in other units as synonyms.
        let configs = self.all_configs(ConfigOwner::Broker(broker)).await;
        ["log.retention.minutes", "log.retention.hours"].into_iter().find_map(|name| {
            Some((name.to_owned(), configs.iter().find(|one| one.name == name)?.value.clone()?))
        })
    }

    /// Adds what stricter limits delete from some topics.
    async fn preview_limits(&self, stricter: Stricter, topics: &[TopicName], preview: &mut ConfigPreview) {
        let ids: Vec<_> =
            topics.iter().flat_map(|topic| self.partitions(topic).unwrap_or_default()).collect();
        let ranges = self.ranges(&ids).await;
        let of = some_of(topics);
        let all = self.span(&ranges).await;

        if stricter.compacts {
            preview.add_compaction(&of, all, ids.len() - ranges.len(), self.now);
        }

        if stricter.millis.is_none() && stricter.bytes.is_none() {
            return;
        }

        let expired = self.expired(stricter, &ranges).await;
        let span = self.span(&expired).await;
        if span.records > 0 {
            let share = if span.records == all.records { "That is all" } else { "That is the oldest part" };
            let deleted = span.text(self.now);
            preview.add_loss(format!("The next retention check deletes {deleted}. {share} of {of}."));
        }
        let unknown = ids.len() - expired.len();
        if unknown > 0 {
            preview
                .add_loss(format!("What is deleted in {} of {of} is unknown.", count(unknown, "partition")));
        } else if span.records == 0 {
            preview.sentences.push(format!("No record of {of} is deleted now."));
        }

        if let Some(millis) = stricter.millis {
            let age = humanize::duration(millis);
            preview.sentences.push(format!("From then on, records are deleted at an age of {age}."));
        }
        if let Some(bytes) = stricter.bytes {
            let size = humanize::bytes(bytes as f64);
            preview.sentences.push(format!("From then on, each partition keeps about {size}."));
        }
    }

    /// The part of each range that is beyond the limits, where that is known. Brokers delete only whole
    /// segments, so it is the most that goes.
    async fn expired(&self, stricter: Stricter, ranges: &[OffsetRange]) -> Vec<OffsetRange> {
        let ids = Vec::from_iter(ranges.iter().map(|(id, _)| id.clone()));
        let cutoff =
            stricter.millis.map(|millis| Timestamp::new(self.now.raw().saturating_sub(millis).max(0)));
        let young = match cutoff {
            Some(cutoff) => Some(self.offsets(&ids, cutoff).await),
            None => None,
        };
        let sizes = self.usage().await.bytes;

        let expired = |(id, log): &OffsetRange| {
            let mut end = log.start;
            if let Some(young) = &young {
                end = young.get(id).map(|young| if young.raw() < 0 { log.end } else { *young })?;
            }
            if let Some(limit) = stricter.bytes {
                // Records are taken to be of one size.
                let excess = 1.0 - limit as f64 / *sizes.get(id)? as f64;
                let records = topic::records(Some(log.start), Some(log.end))? as f64 * excess.max(0.0);
                end = end.max(log.start.plus(records.ceil() as i64));
            }
            Some((id.clone(), log.start..end.min(log.end)))
        };
        ranges.iter().filter_map(expired).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_is_harmless_only_if_all_partitions_are_known_to_be_empty() {
        for (records, unknown, deletes) in [(0, 0, false), (0, 1, true), (5, 0, true), (5, 1, true)] {
            let mut preview = ConfigPreview::default();
            preview.add_compaction("t", Span { records, written: None }, unknown, Timestamp::new(0));

            assert_eq!(preview.deletes, deletes, "{preview:?}");
            assert_eq!(preview.sentences.concat().contains("no records"), !deletes, "{preview:?}");
        }
    }
}
