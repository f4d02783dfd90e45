//! Decides in each pass whether a topic is mirrored, and keeps its copy's partitions and configs in step.
//!
//! A cluster stores an *origin* for each copy that it holds: the clusters that the topic has passed, the ids
//! of original and copy, and whether the copy was fenced against producers. `theirs` is the source's origin,
//! if the source's topic is itself a copy, and `ours` is the target's. After a way back both exist, and the
//! topic with more `reversals` is the copy.
//!
//! A *fenced* topic takes batches only at offsets that the writer gives (`GIVEN`), which no producer does. It
//! is *opened* when the broker assigns offsets again (`ASSIGNED`). On the *way back*, an opened copy's new
//! records are appended to its original, but only if the original is a prefix of the copy. `--reverse` leaves
//! the original fenced. `--once` alone *borrows* it: the fence is lifted when the run ends.

use std::collections::BTreeMap;

use loggos_client::admin::{ConfigChange, ConfigOwner, ConfigValue, NewTopic};
use loggos_client::cluster::TopicMetadata;
use loggos_client::{Admin, ClientError};
use loggos_protocol::ids::{Offset, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_runtime::described_configs::DescribedConfigs;

use crate::compare::{Comparer, Pair};
use crate::error::{Trouble, is_lasting};
use crate::origin::Origin;
use crate::recreated::{KeepReason, OnRecreated, Recreated, TopicIds};
use crate::replication_factor::Reassignments;
use crate::report::TopicState;
use crate::settings::{self, APPEND_OFFSETS, ASSIGNED, GIVEN, TopicPlan};
use crate::shape::{Gaps, Rules};
use crate::spec::Source;
use crate::survey::Survey;

/// What all topics of a pass have in common.
pub struct Pass<'a> {
    pub source: &'a Source,
    pub from: &'a Survey,
    pub to: &'a Survey,
    pub comparer: &'a Comparer,
    /// How offsets without a record are written: first to a fenced topic of Loggos, and second to a cluster
    /// that has no fence, such as Apache Kafka.
    pub gaps: (Gaps, Gaps),
}

/// How a topic is copied.
#[derive(Clone, Debug)]
pub struct Copying {
    pub origin: Origin,
    pub rules: Rules,
    /// Whether the copy accepts DeleteRecords, and whether it follows the source's log start.
    pub can_trim: bool,
    pub follows_start: bool,
    /// How long the source keeps tombstones, if it is compacted.
    pub tombstone_ms: Option<i64>,
}

/// A selected topic of the source.
#[derive(Debug)]
pub struct Topic {
    pub name: TopicName,
    pub target: TopicName,
    pub state: TopicState,
    /// Present while its state is `Mirroring`.
    pub copying: Option<Copying>,
    /// Whether `copying` is from this pass. Otherwise running partitions go on, and no other starts.
    pub is_current: bool,
    pub troubles: Vec<Trouble>,
    pub left_behind: Vec<String>,
    /// Whether the target was fenced only for this run.
    pub is_borrowed: bool,
    /// This run has created the copy, and not set all its configs yet.
    is_new: bool,
    /// This run has found that the topic can go back to its original.
    is_returning: bool,
    /// How many partitions the copy of an earlier run had, before this run added any.
    inherited_partitions: Option<usize>,
    /// This run has found the copy with records and without an origin.
    has_expired_origin: bool,
    /// The values that the target has rejected.
    rejected: BTreeMap<String, (String, ClientError)>,
}

/// The name of a selected topic in the target. On the way back it is the original's, without any prefix.
pub fn target_of(source: &Source, from: &Survey, to: &Survey, topic: &TopicName) -> Option<TopicName> {
    let named = source.spec.selection.target(topic)?;
    let origin = from.origin(topic).filter(|origin| source.spec.reverse && origin.came_from(&to.cluster_id));
    let id = origin.and_then(|origin| origin.ids.source.as_deref());
    let original = id.and_then(|id| to.metadata.topics.iter().find(|(_, known)| known.id.to_string() == id));
    Some(original.map_or(named, |(name, _)| name.clone()))
}

impl Topic {
    pub const fn new(name: TopicName, target: TopicName) -> Self {
        Self {
            name,
            target,
            state: TopicState::Paused,
            copying: None,
            is_current: false,
            troubles: Vec::new(),
            left_behind: Vec::new(),
            is_borrowed: false,
            is_new: false,
            is_returning: false,
            inherited_partitions: None,
            has_expired_origin: false,
            rejected: BTreeMap::new(),
        }
    }

    pub async fn refresh(&mut self, pass: &Pass<'_>) {
        let before = self.state;
        self.troubles.clear();
        let outcome = self.decide(pass).await;

        self.is_current = outcome.is_ok();
        self.state = match &outcome {
            Ok(state) => *state,
            Err(Trouble::Topic(..) | Trouble::NotReady(_)) if self.copying.is_some() => TopicState::Mirroring,
            Err(_) => TopicState::Paused,
        };
        self.troubles.extend(outcome.err());
        if self.state != TopicState::Mirroring {
            self.copying = None;
        }

        let topic = &self.name;
        match self.state {
            _ if self.state == before => {}
            TopicState::Opened => {
                tracing::info!(%topic, "left alone: its copy has been opened for producers")
            }
            TopicState::CameFromTarget => tracing::info!(%topic, "left alone: it has come from the target"),
            TopicState::Mirroring | TopicState::Paused => {}
        }
    }

    /// Whether it is paused because it was deleted and created again in the source.
    pub fn is_recreated(&self) -> bool {
        self.troubles.iter().any(|trouble| matches!(trouble, Trouble::Recreated(found) if found.same_cluster))
    }

    fn failed(&self, error: ClientError) -> Trouble {
        Trouble::Topic(self.name.clone(), error)
    }

    async fn decide(&mut self, pass: &Pass<'_>) -> Result<TopicState, Trouble> {
        let Pass { source, from, to, .. } = *pass;
        let (metadata, copy) = self.metadata(pass)?;
        let theirs = from.origin(&self.name);
        let ours = to.origin(&self.target);

        // A topic that has been in the target before may only go straight back to its original.
        let returning = theirs.filter(|origin| origin.has_passed(&to.cluster_id));
        if let Some(origin) = returning
            && !(origin.came_from(&to.cluster_id) && copy.is_some_and(|copy| origin.ids.is_source(copy)))
        {
            return match source.spec.reverse {
                true => Err(Trouble::NoOriginal(self.name.clone())),
                false => Ok(TopicState::CameFromTarget),
            };
        }
        if let Some(origin) = ours
            && returning.is_none()
            && !origin.ids.is_source(metadata)
        {
            return Err(self.recreated(pass, origin).await);
        }

        let configs = describe(&from.admin, &self.name).await.map_err(|error| self.failed(error))?;
        let Some(copy) = copy else {
            self.copying = None;
            self.has_expired_origin = false;
            self.create(pass, metadata, &configs).await.map_err(|error| self.failed(error))?;
            return Err(Trouble::NotReady(self.target.clone()));
        };

        let in_target = describe(&to.admin, &self.target).await.map_err(|error| self.failed(error))?;
        let mode = in_target.value(APPEND_OFFSETS);
        let ids = TopicIds::of(metadata, copy);
        // An original that has never been this topic's copy has no origin that counts here.
        let ours = ours.filter(|ours| returning.is_none_or(|theirs| ours.reversals > theirs.reversals));
        let was_fenced = ours.is_some_and(|ours| ours.fenced == Some(true));
        // A fenced copy takes only given offsets, so no producer can write it. Somebody has lifted that
        // fence, and the mirror writes no more.
        if was_fenced && mode == Some(ASSIGNED) {
            return self.opened(pass, &ids, &in_target).await;
        }

        // Origins expire, so `--reverse` doesn't depend on them.
        if !was_fenced && (returning.is_some() || (source.spec.reverse && ours.is_none())) {
            // Whether the source's topic is a copy whose fence was lifted, so applications may have used it.
            let was_opened = configs.value(APPEND_OFFSETS) == Some(ASSIGNED)
                && returning.is_some_and(|theirs| theirs.fenced != Some(false));
            // A borrowing run stores an origin without a fence. If the topic has one nevertheless, that run
            // was killed before it could lift it, and this run takes over that duty.
            self.is_borrowed |= !source.spec.reverse && mode == Some(GIVEN) && ours.is_some();
            if !self.is_returning && !self.returns(pass, &ids, &in_target, was_opened).await? {
                return Ok(TopicState::CameFromTarget);
            }
            self.is_returning = true;
            // The original is fenced before anything is copied back. A later pass compares its end again,
            // which shows a producer's write in between. Without `--reverse`, the session lifts the fence
            // when it ends.
            if mode == Some(ASSIGNED) {
                self.is_borrowed = !source.spec.reverse;
                self.set_offsets(&to.admin, GIVEN).await?;
                return Err(Trouble::NotReady(self.target.clone()));
            }
        }

        // By default, origins expire just when retention begins to delete. The copy's records then show that
        // this is no first run. The next pass reads the origins again, since another mirror's first run may
        // have stored them just after this pass has looked.
        let is_new_to_run = self.copying.is_none() && !self.has_expired_origin && !self.is_returning;
        if is_new_to_run && ours.is_none() && mode != Some(ASSIGNED) && to.has_records(&self.target) {
            self.has_expired_origin = true;
            return Err(Trouble::NotReady(self.target.clone()));
        }

        let initial_partitions = match ours.map(|ours| ours.initial_partitions) {
            // Where the first run began is unknown, so each partition counts from offset 0.
            None if self.has_expired_origin => 0,
            None => metadata.partitions.len(),
            Some(Some(stored)) => stored,
            Some(None) => *self.inherited_partitions.get_or_insert(copy.partitions.len()),
        };
        self.grow(pass, metadata, copy).await?;
        // A factor that a move has inflated is corrected by a later pass, so it is worth no request.
        let listed = Reassignments::default();
        let factor = listed.replication_factor(&self.name, metadata);
        let copy_factor = listed.replication_factor(&self.target, copy);
        let plan = self.plan(pass, factor, &configs, copy_factor, mode == Some(GIVEN));
        let before = ours.or(returning).and_then(|origin| origin.configs.as_ref());
        let (in_target, baseline) = self.follow(&to.admin, &plan, in_target, before).await?;
        self.note_shortfalls(&plan, &in_target);

        let reversals = match returning {
            Some(theirs) => theirs.reversals.saturating_add(1),
            // The source's origin may have expired. The target must still count as a former original.
            None => ours.map_or(u32::from(self.is_returning), |ours| ours.reversals),
        };

        let rules = rules(pass, &in_target);
        let origin = Origin {
            clusters: theirs.cloned().unwrap_or_default().through(&from.cluster_id, &to.cluster_id),
            ids,
            fenced: Some(rules.given_offsets && !self.is_borrowed),
            reversals,
            configs: Some(baseline),
            checked: None,
            initial_partitions: Some(initial_partitions),
            first_offset: None,
        };
        self.copying = Some(Copying {
            origin,
            rules,
            can_trim: in_target.deletes() && !in_target.is_enabled("loggos.protected"),
            follows_start: plan.has_same_retention(&in_target),
            tombstone_ms: configs.tombstone_ms(),
        });
        Ok(TopicState::Mirroring)
    }

    /// The metadata of the topic and of its copy, unless they rule mirroring out.
    fn metadata<'a>(
        &self,
        pass: &Pass<'a>,
    ) -> Result<(&'a TopicMetadata, Option<&'a TopicMetadata>), Trouble> {
        let Pass { source, from, to, .. } = *pass;
        if source.spec.selection.target(&self.name).is_none() {
            return Err(Trouble::NameTooLong(self.name.clone()));
        }

        let metadata = &from.metadata.topics[&self.name];
        let copy = to.metadata.topics.get(&self.target);
        for known in [Some(metadata), copy].into_iter().flatten() {
            known.error.ok().map_err(|code| self.failed(ClientError::refused("reading metadata", code)))?;
        }

        if self.name == self.target
            && from.cluster_id == to.cluster_id
            && from.metadata.brokers == to.metadata.brokers
        {
            return Err(Trouble::Itself(self.name.clone()));
        }
        Ok((metadata, copy))
    }

    /// Notes the partitions whose copies were opened for producers before they were complete.
    async fn opened(
        &mut self,
        pass: &Pass<'_>,
        ids: &TopicIds,
        in_target: &[ConfigValue],
    ) -> Result<TopicState, Trouble> {
        for (pair, is_same) in self.compare(pass, ids, in_target).await? {
            let lacks_records = !is_same || pair.in_target.end < pair.in_source.end;
            if lacks_records {
                self.troubles.push(Trouble::Opened(pair.source));
            }
        }
        Ok(TopicState::Opened)
    }

    fn note_shortfalls(&mut self, plan: &TopicPlan, in_target: &[ConfigValue]) {
        self.left_behind.extend(plan.left_behind.iter().cloned());
        self.troubles.extend(plan.shorter(in_target).into_iter().map(|(name, value, planned)| {
            let [name, value, planned] = [name, value, planned].map(str::to_owned);
            Trouble::KeepsLess { target: self.target.clone(), name, value, planned }
        }));
    }

    /// Applies `--on-recreated replace` to a topic whose copy is of another topic by that name.
    async fn recreated(&mut self, pass: &Pass<'_>, origin: &Origin) -> Trouble {
        self.copying = None;
        let keep_reason = match self.keep_reason(pass.to, origin).await {
            Ok(reason) => reason,
            Err(error) => return self.failed(error),
        };

        let same_cluster = origin.came_from(&pass.from.cluster_id);
        // A mistyped --from must not delete the copies of another source.
        if pass.source.on_recreated != OnRecreated::Replace || !same_cluster || keep_reason.is_some() {
            return Trouble::Recreated(Recreated {
                topic: self.name.clone(),
                target: self.target.clone(),
                same_cluster,
                keep_reason,
            });
        }

        // The copy is still fenced, or ends where the mirror has left it. So it has only the records of the
        // deleted source topic, which the user has chosen to give up. DeleteTopics takes no condition, so
        // without a fence a producer's very first write can still fall between the check and this request.
        if let Err(error) = pass.to.admin.delete_topic(&self.target).await {
            return self.failed(error);
        }
        tracing::warn!(
            reserved = tracing::field::Empty,
            "topic {} was deleted and created again in the source; its copy is made anew",
            self.name
        );
        Trouble::NotReady(self.target.clone())
    }

    /// Why the copy may have records that the mirror did not write, if it may.
    async fn keep_reason(&self, to: &Survey, origin: &Origin) -> Result<Option<KeepReason>, ClientError> {
        if origin.reversals > 0 {
            return Ok(Some(KeepReason::Original));
        }

        let in_target = describe(&to.admin, &self.target).await?;
        // An origin of version 0.1.0 doesn't say whether the copy was fenced.
        if origin.fenced != Some(false)
            && let Some(mode) = in_target.value(APPEND_OFFSETS)
        {
            return Ok((mode != GIVEN).then_some(KeepReason::Opened));
        }

        let has_grown = to.ends_after_stored_offsets(&self.target).await?;
        Ok(has_grown.then_some(KeepReason::UnknownWriter))
    }

    /// Each partition with its copy, and whether they are equal up to their common end.
    async fn compare(
        &self,
        pass: &Pass<'_>,
        ids: &TopicIds,
        in_target: &[ConfigValue],
    ) -> Result<Vec<(Pair, bool)>, Trouble> {
        let mut compared = Vec::new();
        let copies = pass.to.partitions(&self.target).len();
        for (index, source) in pass.from.partitions(&self.name).into_iter().enumerate() {
            let target = TopicPartition::new(self.target.clone(), source.partition);
            let range = if index < copies { pass.to.range(&target)? } else { Offset::ZERO..Offset::ZERO };
            let pair = Pair { in_source: pass.from.range(&source)?, in_target: range, source, target };
            let is_same = match pass.comparer.check(&pair, ids, in_target.compacts()).await {
                Err(Trouble::Diverged { .. }) => false,
                checked => checked.map(|()| true)?,
            };
            compared.push((pair, is_same));
        }
        Ok(compared)
    }

    /// Whether the topic goes back to its original. A mere copy never has a record that its original lacks,
    /// so mirrors in both directions leave it alone.
    async fn returns(
        &self,
        pass: &Pass<'_>,
        ids: &TopicIds,
        in_target: &[ConfigValue],
        was_opened: bool,
    ) -> Result<bool, Trouble> {
        let spec = &pass.source.spec;
        let pairs = self.compare(pass, ids, in_target).await?;
        // `has_news`: the copy has records that its original lacks. `fork`: the original has records that the
        // copy lacks, so appending to it can't make the two equal.
        let has_news =
            pairs.iter().any(|(pair, is_same)| !is_same || pair.in_source.end > pair.in_target.end);
        let fork = pairs.iter().find(|(pair, is_same)| !is_same || pair.in_target.end > pair.in_source.end);
        match fork {
            Some((pair, _)) if spec.reverse || has_news => Err(Trouble::Forked(pair.source.clone())),
            // The copy merely lags behind its original.
            Some(_) => Ok(false),
            // An endless run would keep the original's producers out, so the user must ask for that.
            None if has_news && !spec.reverse && !spec.once => Err(Trouble::NeedsReverse(self.name.clone())),
            // Even without new records, groups may have moved on.
            None => Ok(spec.reverse
                || has_news
                || self.is_borrowed
                || (spec.once && was_opened && spec.groups.is_some())),
        }
    }

    pub async fn set_offsets(&self, admin: &Admin, mode: &str) -> Result<(), Trouble> {
        let change = [ConfigChange::Set(APPEND_OFFSETS.to_owned(), mode.to_owned())];
        admin
            .alter_configs(&ConfigOwner::Topic(self.target.clone()), &change)
            .await
            .map_err(|error| self.failed(error))?;
        tracing::info!(topic = %self.target, "set {APPEND_OFFSETS}={mode} in the target");
        Ok(())
    }

    /// Gives the copy the source's partitions.
    async fn grow(
        &self,
        pass: &Pass<'_>,
        metadata: &TopicMetadata,
        copy: &TopicMetadata,
    ) -> Result<(), Trouble> {
        if copy.partitions.len() >= metadata.partitions.len() {
            return Ok(());
        }
        let count = i32::try_from(metadata.partitions.len()).unwrap_or(i32::MAX);
        match pass.to.admin.create_partitions(&self.target, count).await {
            // Another mirror may have been quicker.
            Err(error) if error.code() != Some(ErrorCode::INVALID_PARTITIONS) => Err(self.failed(error)),
            _ => Err(Trouble::NotReady(self.target.clone())),
        }
    }

    fn plan(
        &self,
        pass: &Pass<'_>,
        factor: usize,
        configs: &[ConfigValue],
        most_replicas: usize,
        is_given: bool,
    ) -> TopicPlan {
        let mut plan = settings::plan_topic(configs, factor, most_replicas);
        // Only a fenced target that pads gaps keeps the records' times under any config. Another copy gets
        // lenient timestamp configs, but an original on the way back keeps its own.
        if !is_given || pass.gaps.0 != Gaps::Padded {
            plan.keep_times(!self.is_returning);
        }
        let excluded = pass.source.excluded_configs.as_ref();
        plan.configs.retain(|name, _| excluded.is_none_or(|excluded| !excluded.is_match(name)));
        plan
    }

    /// Creates the copy; in Loggos, one that accepts records only at given offsets.
    async fn create(
        &mut self,
        pass: &Pass<'_>,
        metadata: &TopicMetadata,
        configs: &[ConfigValue],
    ) -> Result<(), ClientError> {
        let reassignments = Reassignments::read(&pass.from.admin, std::slice::from_ref(&self.name)).await;
        let factor = reassignments.replication_factor(&self.name, metadata);
        let plan = self.plan(pass, factor, configs, pass.to.metadata.brokers.len(), true);

        let mut set = plan.configs;
        set.retain(|name, _| configs.iter().any(|config| config.name == *name && !config.is_default));
        let given = BTreeMap::from([(APPEND_OFFSETS.to_owned(), GIVEN.to_owned())]);
        let both = set.clone().into_iter().chain(given.clone()).collect();

        let mut created = Ok(());
        // Apache Kafka doesn't know the last config. Others that are rejected are named by the next pass.
        for configs in [both, given, set, BTreeMap::new()] {
            let new = NewTopic {
                name: self.target.clone(),
                partitions: i32::try_from(metadata.partitions.len()).ok(),
                // The target's default is at least as safe as one replica.
                replication_factor: (factor > 1).then_some(plan.replication_factor),
                configs,
            };
            created = pass.to.admin.create_topic(&new).await;
            if created.as_ref().err().and_then(ClientError::code) != Some(ErrorCode::INVALID_CONFIG) {
                break;
            }
        }

        match created {
            // Another mirror was quicker.
            Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => return Ok(()),
            created => created?,
        }
        tracing::info!(topic = %self.name, target = %self.target, "created the target topic");
        self.is_new = true;
        Ok(())
    }

    /// Sets the configs that have changed in the source. Returns the copy's configs, and the next `before`.
    async fn follow(
        &mut self,
        admin: &Admin,
        plan: &TopicPlan,
        mut in_target: Vec<ConfigValue>,
        before: Option<&BTreeMap<String, String>>,
    ) -> Result<(Vec<ConfigValue>, BTreeMap<String, String>), Trouble> {
        let changes = match self.is_new {
            true => settings::config_differences(plan, &in_target),
            false => plan.changes(&in_target, before),
        };
        let owner = ConfigOwner::Topic(self.target.clone());
        let mut baseline = plan.baseline();
        self.rejected.retain(|name, (value, _)| changes.get(name) == Some(&*value));
        self.left_behind.clear();

        for config in &mut in_target {
            let Some(planned) = changes.get(&config.name) else { continue };
            let name = config.name.clone();
            if !self.rejected.contains_key(&name) {
                match admin.alter_configs(&owner, &[ConfigChange::Set(name.clone(), planned.clone())]).await {
                    Ok(()) => {
                        tracing::info!(topic = %self.target, "set {name}={planned} in the target");
                        config.value = Some(planned.clone());
                    }
                    Err(error) if is_lasting(&error) => {
                        self.rejected.insert(name.clone(), (planned.clone(), error));
                    }
                    Err(error) => return Err(self.failed(error)),
                }
            }

            if let Some((_, error)) = self.rejected.get(&name) {
                self.left_behind.push(format!("{name}={planned}: {error}"));
                // So the next run tries again.
                baseline.extend(config.value.clone().map(|value| (name, value)));
            }
        }

        self.is_new = false;
        Ok((in_target, baseline))
    }
}

async fn describe(admin: &Admin, topic: &TopicName) -> Result<Vec<ConfigValue>, ClientError> {
    admin.describe_configs(&ConfigOwner::Topic(topic.clone())).await
}

fn rules(pass: &Pass<'_>, configs: &[ConfigValue]) -> Rules {
    let mode = configs.value(APPEND_OFFSETS);
    let bytes = |name| configs.value(name).and_then(|bytes| bytes.parse().ok()).unwrap_or(usize::MAX);
    let (gaps, segment_bytes) = match mode {
        Some(GIVEN) => (pass.gaps.0, usize::MAX),
        Some(_) => (Gaps::Fillers, usize::MAX),
        None => (pass.gaps.1, bytes("segment.bytes")),
    };
    Rules {
        given_offsets: mode == Some(GIVEN),
        gaps,
        compacted: configs.compacts(),
        max_bytes: bytes("max.message.bytes").min(segment_bytes),
        codec: pass.source.codec,
    }
}
