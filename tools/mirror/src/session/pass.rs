//! One pass: finds topics and partitions, starts and releases their copies, and mirrors log starts and the
//! offsets of groups.
//!
//! A copy's *origin* is the target's record of where it has come from. Its *padding* fills the offsets before
//! the source's log start, so that records keep their offsets. A target with *given offsets* appends a batch
//! only at the offset that it names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use loggos_client::group_admin::{CommittedOffsets, OffsetAndMetadata};
use loggos_client::{ClientError, EpochHistory, Membership};
use loggos_protocol::acl::Operation;
use loggos_protocol::ids::{Offset, Timestamp, TopicName, TopicPartition};
use loggos_protocol::internal::{ORIGINS_GROUP, SCHEMAS_TOPIC};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use tokio::time::{Instant, sleep};

use super::{REFRESH, Session};
use crate::compare::Pair;
use crate::copier::{PartitionCopy, wait_for_loss_log};
use crate::error::{SourceError, Trouble};
use crate::groups::{GroupCopy, Groups};
use crate::left_behind;
use crate::origin::{Checked, Origin};
use crate::partition::Partition;
use crate::recreated::OnRecreated;
use crate::report::TopicState;
use crate::shape::Gaps;
use crate::survey::{Origins, Survey, concurrently};
use crate::topic::{Copying, Pass, Topic, target_of};
use crate::writer::Identity;

/// Without given offsets, a killed mirror's last request may still arrive, so an end must be stable for this
/// long before anything is written after it.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// How often a target is checked for having been upgraded.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

impl Session<'_> {
    pub(super) async fn pass(&mut self) -> Result<(), SourceError> {
        // The assignment and the copier's progress must be older than the target's ends, and those older
        // than the source's. Then a partition resumes after what its last writer has stored, and a true copy
        // never seems to be ahead of its source.
        let assigned = self.member.map(Membership::assigned);
        let now = clock::now();
        self.learn();

        let (mut from, mut to) = tokio::try_join!(Survey::of(&self.from), Survey::of(&self.to))?;
        self.select(&from, &to);
        if self.source.warns_of_schemas {
            self.warn_of_schemas(&from).await;
        }

        let targets = self.topics.values().flat_map(|topic| to.partitions(&topic.target)).collect();
        to.read_ranges(targets).await;
        let sources = self.topics.keys().flat_map(|topic| from.partitions(topic)).collect();
        from.read_ranges(sources).await;

        self.refresh_topics(&from, &to).await?;
        self.track(&from, &to, assigned.as_ref(), now);
        self.release().await;
        self.start(&from, &mut to, now).await?;
        self.learn();

        if let Some(member) = self.member {
            if let Some(failure) = member.failure() {
                return Err(SourceError::Group(failure.clone()));
            }
            let mirrored = self.topics.values().filter(|topic| topic.copying.is_some());
            let mirrored = mirrored.map(|topic| topic.target.clone()).collect();
            member.subscribe(mirrored).await?;
            let held = self.copies.values().map(|copy| copy.target.clone()).collect();
            member.hold(held).await?;
        }

        self.check_deletions(&from, now);
        self.trim(&from, &to).await;
        self.group_errors.clear();
        let ends =
            self.copies.iter().map(|(source_tp, copy)| (source_tp.clone(), copy.acknowledged)).collect();
        self.store_origins(ends).await?;
        self.renew_paused_origins(&to).await?;
        Ok(self.mirror_groups().await?)
    }

    /// Takes a new look at the copier's partitions.
    pub(super) fn learn(&mut self) {
        self.copies = self.copier.copies();
        let mut refusal = None;
        for (source_tp, copy) in &self.copies {
            if let Some(partition) = self.partitions.get_mut(source_tp).filter(|one| one.ids == copy.ids) {
                partition.learn(copy);
            }
            match &copy.trouble {
                Some(Trouble::NoMarkers(_, error)) if self.takes_markers => refusal = Some(error.to_string()),
                // A broker may have been replaced by an older one.
                Some(Trouble::Overtaken(..)) => self.gaps = None,
                _ => {}
            }
        }

        if let Some(error) = refusal {
            self.takes_markers = false;
            self.warn_once(format!(
                "offsets of transaction markers get filler records, which consumers see: {error}"
            ));
        }
    }

    /// Makes `topics` those that are selected now.
    fn select(&mut self, from: &Survey, to: &Survey) {
        let source = self.source;
        let mut before = std::mem::take(&mut self.topics);
        let selection = &source.spec.selection;
        for (name, metadata) in &from.metadata.topics {
            if metadata.internal || !selection.matches(name) {
                continue;
            }
            if selection.is_unnamed(name) {
                self.warn_once(format!(
                    "left behind: topic {name}; --topics must name topics that start with __"
                ));
                continue;
            }

            // A topic without a valid name in the target is refused later.
            let target = target_of(source, from, to, name).unwrap_or_else(|| name.clone());
            let known = before.remove(name).filter(|topic| topic.target == target);
            self.topics.insert(name.clone(), known.unwrap_or_else(|| Topic::new(name.clone(), target)));
        }

        for name in before.keys() {
            tracing::warn!(source = source.name, "topic {name} was deleted in the source");
        }
        if self.topics.is_empty() {
            self.warn_once(
                "no topic matches the pattern yet; the regular expression must match whole names".to_owned(),
            );
        }
    }

    /// A target serves the source's schemas only from a copy that keeps the name `_schemas`.
    async fn warn_of_schemas(&mut self, from: &Survey) {
        let schemas = TopicName::from(SCHEMAS_TOPIC);
        if self.topics.get(&schemas).is_some_and(|topic| topic.target == schemas) {
            return;
        }

        if from.metadata.topics.contains_key(&schemas) {
            self.warn_once(left_behind::schemas("the schemas in _schemas"));
        } else if !self.has_checked_schema_rights {
            self.has_checked_schema_rights = true;
            if from.admin.lacks_on_topic(&schemas, Operation::Describe).await {
                self.warn_once(left_behind::schemas("any schemas (the user can't see _schemas)"));
            }
        }
    }

    async fn refresh_topics(&mut self, from: &Survey, to: &Survey) -> Result<(), SourceError> {
        let gaps = match self.gaps {
            Some((gaps, probed_at)) if gaps == Gaps::Padded || probed_at.elapsed() < PROBE_INTERVAL => gaps,
            _ => {
                let gaps = to.gaps().await?;
                self.gaps = Some((gaps, Instant::now()));
                gaps
            }
        };

        let gaps = (gaps, if self.takes_markers { Gaps::Markers } else { Gaps::Fillers });
        let pass = Pass { source: self.source, from, to, comparer: &self.comparer, gaps };
        let mut refreshes = Vec::new();
        for topic in self.topics.values_mut() {
            refreshes.push(topic.refresh(&pass));
        }
        concurrently(refreshes).await;

        let mut warnings = Vec::new();
        for topic in self.topics.values() {
            if let (OnRecreated::Stop, [Trouble::Recreated(why)]) =
                (self.source.on_recreated, &topic.troubles[..])
            {
                return Err(SourceError::Recreated(why.clone()));
            }
            warnings.extend(
                topic.left_behind.iter().map(|what| format!("left behind: topic {}: {what}", topic.name)),
            );
        }
        for warning in warnings {
            self.warn_once(warning);
        }
        Ok(())
    }

    /// Makes `partitions` those of the selected topics, with their ends.
    fn track(
        &mut self,
        from: &Survey,
        to: &Survey,
        assigned: Option<&BTreeSet<TopicPartition>>,
        now: Timestamp,
    ) {
        let mut before = std::mem::take(&mut self.partitions);
        for topic in self.topics.values().filter(|topic| topic.state != TopicState::CameFromTarget) {
            let ids = topic.copying.as_ref().map(|copying| &copying.origin.ids);
            for source_tp in from.partitions(&topic.name) {
                let target = TopicPartition::new(topic.target.clone(), source_tp.partition);
                let known = before.remove(&source_tp).filter(|known| ids.is_none_or(|ids| known.ids == *ids));
                let mut partition = known.unwrap_or_else(|| Partition::of(ids.cloned().unwrap_or_default()));
                partition.is_ours =
                    self.source.share.is_none_or(|share| share.has(&topic.name, target.partition))
                        && (ids.is_none() || assigned.is_none_or(|assigned| assigned.contains(&target)));

                partition.trouble = None;
                match from.range(&source_tp) {
                    Ok(range) => {
                        partition.source_end = range.end;
                        if self.source.spec.once && ids.is_some() && partition.goal.is_none() {
                            partition.goal = Some(Checked { end: range.end, at: now });
                        }
                    }
                    Err(trouble) if partition.goal.is_none() => partition.trouble = Some(trouble),
                    // A partition with a goal needs no newer end.
                    Err(_) => {}
                }

                let is_whole = topic.state == TopicState::Opened && topic.troubles.is_empty();
                partition.mirrored_to = match to.origins.get(&target) {
                    _ if is_whole => partition.source_end,
                    _ if ids.is_some() && !partition.is_ours => {
                        to.range(&target).map_or(Offset::ZERO, |range| range.end)
                    }
                    _ if ids.is_some() => partition.mirrored_to,
                    Some((_, offset)) if topic.state == TopicState::Opened => *offset,
                    _ => Offset::ZERO,
                };
                self.partitions.insert(source_tp, partition);
            }
        }
    }

    fn copying(&self, source_tp: &TopicPartition) -> Option<&Copying> {
        self.topics.get(&source_tp.topic)?.copying.as_ref()
    }

    /// Lets go of the partitions that are no longer ours, and of those that must start anew.
    async fn release(&mut self) {
        let is_due = |copy: &PartitionCopy| match (copy.stopped, &copy.trouble) {
            (Some(at), Some(trouble)) if trouble.is_lasting() => {
                !self.source.spec.once && at.elapsed() >= REFRESH
            }
            (stopped, _) => stopped.is_some(),
        };

        let mut released = Vec::new();
        for (source_tp, copy) in &self.copies {
            let is_same = |copying: &Copying| copying.origin.ids == copy.ids && copying.rules == copy.rules;
            let is_ours = self.partitions.get(source_tp).is_some_and(|partition| partition.is_ours);
            if is_due(copy) || !is_ours || !self.copying(source_tp).is_some_and(is_same) {
                released.push(source_tp.clone());
            }
        }

        for (source_tp, copy) in self.copier.release(&released).await {
            let partition = self.partitions.get_mut(&source_tp);
            if let Some(partition) = partition.filter(|one| one.ids == copy.ids) {
                partition.learn_losses(&copy);
            }
            self.copies.remove(&source_tp);
        }
    }

    /// Starts the partitions that are ours and not running, each at its target's end.
    async fn start(&mut self, from: &Survey, to: &mut Survey, now: Timestamp) -> Result<(), ClientError> {
        let mut source_tps = Vec::new();
        let mut checks = Vec::new();
        for (source_tp, partition) in &self.partitions {
            let topic = &self.topics[&source_tp.topic];
            if let Some(copying) = &topic.copying
                && topic.is_current
                && partition.is_ours
                && !self.copies.contains_key(source_tp)
                && partition.other_writer.is_none()
            {
                let target = TopicPartition::new(topic.target.clone(), source_tp.partition);
                source_tps.push((source_tp.clone(), copying.clone()));
                checks.push(self.check(from, to, source_tp.clone(), target, copying));
            }
        }
        let mut checked = concurrently(checks).await;

        let mut unfenced = Vec::new();
        let mut needs_identity = false;
        for (pair, (_, copying)) in checked.iter().zip(&source_tps) {
            if let Ok((pair, _)) = pair
                && !copying.rules.given_offsets
            {
                needs_identity = true;
                if pair.in_target.end < pair.in_source.end {
                    unfenced.push(pair.target.clone());
                }
            }
        }

        if !unfenced.is_empty() {
            sleep(QUIET_PERIOD).await;
            to.read_ranges(unfenced).await;
            for outcome in &mut checked {
                if let Ok((pair, _)) = outcome
                    && !to.range(&pair.target).is_ok_and(|range| range.end == pair.in_target.end)
                {
                    *outcome = Err(Trouble::Busy(pair.target.clone()));
                }
            }
        }

        let identity = if needs_identity { Some(Identity::new(&self.to).await?) } else { None };
        let mut fresh = BTreeMap::new();
        let mut ends = BTreeMap::new();
        for (outcome, (source_tp, copying)) in checked.into_iter().zip(source_tps) {
            let Some(partition) = self.partitions.get_mut(&source_tp) else { continue };
            match outcome {
                Ok((pair, epochs)) => {
                    partition.epochs = epochs;
                    partition.truncated_at = None;
                    ends.insert(source_tp.clone(), pair.in_target.end);

                    let stored = to.origin_of(&pair.target, &partition.ids);
                    fresh.insert(source_tp, partition.resume(&pair, &copying, identity, stored, now));
                }
                Err(trouble) => {
                    if let Trouble::Truncated { target, from, to: copy_end, .. } = &trouble {
                        partition.truncated_at = Some(*from);
                        // `--on-recreated replace` takes records before this offset for the mirror's own.
                        let stored = to.origins.get(target).map_or(Offset::ZERO, |(_, offset)| *offset);
                        partition.mirrored_to = partition.mirrored_to.max(stored).min(*copy_end);
                        ends.insert(source_tp, partition.mirrored_to);
                    }
                    partition.trouble = Some(trouble);
                    partition.last_stop = None;
                }
            }
        }

        // The origins are stored before the first record, so that a mirror that is killed now has left them.
        self.store_origins(ends).await?;

        if fresh.keys().any(|source_tp| self.partitions[source_tp].lost.is_some()) {
            self.log_problems();
            wait_for_loss_log().await;
        }

        for (source_tp, copy) in fresh {
            if copy.trouble.is_none() {
                tracing::info!(partition = %source_tp, target = %copy.target, offset = %copy.position, "mirroring");
            }
            self.copier.start(source_tp, copy);
        }
        Ok(())
    }

    /// Verifies that `target` is a beginning of `source`, and returns the source's epochs at its end.
    async fn check(
        &self,
        from: &Survey,
        to: &Survey,
        source: TopicPartition,
        target: TopicPartition,
        copying: &Copying,
    ) -> Result<(Pair, EpochHistory), Trouble> {
        let pair = Pair { in_source: from.range(&source)?, in_target: to.range(&target)?, source, target };
        let end = pair.in_target.end;

        // A truncation is remembered, because retention can remove the evidence.
        let partition = &self.partitions[&pair.source];
        let stored = to.origin_of(&pair.target, &partition.ids);
        let truncated_at = partition.truncated_at.or(stored.and_then(|origin| origin.truncated_at));
        if let Some(truncated_at) = truncated_at.filter(|offset| *offset < end) {
            return Err(pair.truncated(truncated_at));
        }
        let epochs = self.comparer.validate_epochs(&pair, partition.written_epochs(stored, end)).await?;

        let goal = pair.in_source.end;
        if end > goal {
            return Err(Trouble::TargetAhead { target: pair.target, end, goal });
        }
        self.comparer.check(&pair, &copying.origin.ids, copying.rules.compacted).await?;
        Ok((pair, epochs))
    }

    /// Starts a scan of each compacted partition whose tombstones may have expired unread.
    fn check_deletions(&mut self, from: &Survey, at: Timestamp) {
        for (source_tp, copy) in &self.copies {
            let tombstone_ms = self.copying(source_tp).and_then(|copying| copying.tombstone_ms);
            let Some(partition) = self.partitions.get_mut(source_tp) else { continue };
            let Some(tombstone_ms) = tombstone_ms else {
                partition.checked = None;
                continue;
            };

            let current_end = from.range(source_tp).ok().map(|range| Checked { end: range.end, at });
            let Some(source_end) = partition.goal.or(current_end) else { continue };
            if partition.needs_scan(copy, tombstone_ms, source_end, clock::now()) {
                partition.is_scanning = true;
                let comparer = Arc::clone(&self.comparer);
                let source = source_tp.clone();
                let target = copy.target.clone();
                self.scans.spawn(async move {
                    let outcome = comparer.check_deletions(&source, &target).await;
                    (source, outcome)
                });
            }
        }
    }

    /// Deletes the padding at the start of new copies, and what the source has deleted.
    ///
    /// Both bounds are log starts of the source, so no record goes that the source still has. A copy with
    /// another retention may be meant to outlast the source, and loses only its padding.
    async fn trim(&mut self, from: &Survey, to: &Survey) {
        let mut source_tps = Vec::new();
        let mut deletions = Vec::new();
        for (source_tp, copy) in &self.copies {
            let Some(copying) = self.topics.get(&source_tp.topic).and_then(|topic| topic.copying.as_ref())
            else {
                continue;
            };
            let Some(partition) = self.partitions.get_mut(source_tp) else { continue };
            let Ok(in_target) = to.range(&copy.target) else { continue };

            let source_start = match from.range(source_tp) {
                Ok(range) if copying.follows_start => range.start,
                _ => Offset::ZERO,
            };
            let new_start = source_start.max(partition.padded_to).min(copy.acknowledged);
            if !copying.can_trim || in_target.start >= partition.padded_to {
                partition.padded_to = Offset::ZERO;
            }
            if copying.can_trim && new_start > in_target.start {
                source_tps.push(source_tp);
                deletions.push(to.admin.delete_records(&copy.target, new_start));
            }
        }

        for (source_tp, outcome) in source_tps.into_iter().zip(concurrently(deletions).await) {
            if let Err(error) = outcome
                && let Some(partition) = self.partitions.get_mut(source_tp)
            {
                partition.trouble = Some(Trouble::Partition(source_tp.clone(), error));
            }
        }
    }

    /// Records in the target where these partitions have come from, and how far they are.
    async fn store_origins(&mut self, ends: BTreeMap<TopicPartition, Offset>) -> Result<(), ClientError> {
        let mut origins = Origins::new();
        for (source_tp, offset) in ends {
            let Some(copying) = self.copying(&source_tp) else { continue };
            let Some(partition) = self.partitions.get(&source_tp) else { continue };

            let origin = Origin {
                checked: partition.checked,
                first_offset: partition.first_offset,
                epochs: Some(partition.written_epochs(None, offset)),
                truncated_at: partition.truncated_at,
                ..copying.origin.clone()
            };
            let target =
                TopicPartition::new(self.topics[&source_tp.topic].target.clone(), source_tp.partition);
            origins.insert(target, (origin, offset));
        }
        self.commit_origins(origins).await
    }

    /// Only its origin shows that a paused copy is of a deleted topic. If that expired, the new topic could
    /// resume at the old copy's end, without its first records.
    async fn renew_paused_origins(&mut self, to: &Survey) -> Result<(), ClientError> {
        let mut origins = Origins::new();
        let paused = self.topics.values().filter(|topic| topic.is_recreated());
        for target in paused.flat_map(|topic| to.partitions(&topic.target)) {
            if let Some(stored) = to.origins.get(&target) {
                origins.insert(target, stored.clone());
            }
        }
        self.commit_origins(origins).await
    }

    async fn commit_origins(&mut self, origins: Origins) -> Result<(), ClientError> {
        if origins.is_empty() {
            return Ok(());
        }

        let mut offsets = CommittedOffsets::new();
        for (target, (origin, offset)) in origins {
            let metadata = serde_json::to_string(&origin).expect("an origin is plain data");
            offsets.insert(target, OffsetAndMetadata { offset, metadata });
        }

        match Groups::of(&self.to).commit_unless_active(ORIGINS_GROUP, &offsets).await {
            // That concerns single topics, and the others' origins are stored.
            Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
                self.group_errors.insert(ORIGINS_GROUP.to_owned(), error);
                Ok(())
            }
            stored => stored.map(drop),
        }
    }

    async fn mirror_groups(&mut self) -> Result<(), ClientError> {
        let source = self.source;
        let Some(pattern) = &source.spec.groups else { return Ok(()) };
        let from = Groups::of(&self.from);
        let to = Groups::of(&self.to);
        let names = from.list().await?;
        self.named_share_groups.clear();
        for group in names.share_groups.into_iter().filter(|group| pattern.is_match(group)) {
            if source.spec.once && source.named_groups.contains(&group) {
                self.named_share_groups.insert(group);
            } else {
                self.warn_once(left_behind::share_group(&group));
            }
        }

        let mut groups = names.consumer_groups;
        groups.retain(|group| {
            pattern.is_match(group)
                && !group.starts_with(ORIGINS_GROUP)
                && source.member_group.as_ref() != Some(group)
        });

        let mut ends = BTreeMap::new();
        for (source_tp, copy) in &self.copies {
            ends.insert(source_tp.clone(), (copy.target.clone(), copy.acknowledged));
        }
        let mut mirrors = Vec::new();
        for group in &groups {
            mirrors.push(from.mirror(group, &to, &ends));
        }
        let outcomes = concurrently(mirrors).await;

        for (group, outcome) in groups.iter().zip(outcomes) {
            match outcome {
                Ok(GroupCopy::Copied) => {}
                Ok(GroupCopy::HasMembers) => self.warn_once(format!(
                    "left behind: the offsets of group {group}, which has members in the target"
                )),
                Err(error) => {
                    self.group_errors.insert(group.clone(), error);
                }
            }
        }
        Ok(())
    }
}
