//! One topic in each pass: reads the facts for the [`decision`](crate::decision), carries its action out, and
//! keeps the copy's partitions and configs in step.

use std::collections::BTreeMap;

use loggos_client::admin::{ConfigChange, ConfigOwner, ConfigValue, NewTopic};
use loggos_client::cluster::TopicMetadata;
use loggos_client::{Admin, ClientError};
use loggos_protocol::ids::{Offset, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_runtime::described_configs::DescribedConfigs;

use crate::compare::{Comparer, Pair};
use crate::decision::{Action, Comparison, Facts, Fence, Fences, Lineage, Options, Run, Shape, decide};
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

/// The configs of a topic and of its copy, if there is a copy.
#[derive(Default)]
struct Configs {
    in_source: Vec<ConfigValue>,
    in_target: Vec<ConfigValue>,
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
    pub run: Run,
    /// This run has created the copy, and not set all its configs yet.
    is_new: bool,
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
    pub fn new(name: TopicName, target: TopicName) -> Self {
        Self {
            name,
            target,
            state: TopicState::Paused,
            copying: None,
            is_current: false,
            troubles: Vec::new(),
            left_behind: Vec::new(),
            run: Run::default(),
            is_new: false,
            rejected: BTreeMap::new(),
        }
    }

    pub async fn refresh(&mut self, pass: &Pass<'_>) {
        let before = self.state;
        self.troubles.clear();
        let outcome = self.step(pass).await;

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

    /// Reads what the decision asks for, and carries out its action.
    async fn step(&mut self, pass: &Pass<'_>) -> Result<TopicState, Trouble> {
        let Pass { from, to, .. } = *pass;
        let (metadata, copy) = self.metadata(pass)?;
        let mut facts = self.facts(pass, metadata, copy);
        let mut configs = Configs::default();
        let partition = |index: usize, name: &TopicName| from.partitions(name).swap_remove(index);

        loop {
            let (run, action) = decide(&facts, self.run);
            self.run = run;

            match action {
                Action::ReadConfigs => {
                    configs = self.read_configs(pass, copy.is_some()).await?;
                    facts.fences =
                        Some(Fences { source: fence(&configs.in_source), copy: fence(&configs.in_target) });
                    continue;
                }
                Action::Compare => {
                    facts.comparisons = Some(self.compare(pass, &facts.ids, &configs.in_target).await?);
                    continue;
                }
                Action::Copy(lineage) => {
                    let copy = copy.expect("only a copy that exists is written");
                    self.copying = Some(self.prepare(pass, metadata, copy, configs, *lineage).await?);
                    return Ok(TopicState::Mirroring);
                }
                Action::LeaveOriginal => return Ok(TopicState::CameFromTarget),
                Action::LeaveOpened { incomplete } => {
                    let incomplete = incomplete.into_iter().map(|index| partition(index, &self.name));
                    self.troubles.extend(incomplete.map(Trouble::Opened));
                    return Ok(TopicState::Opened);
                }
                Action::NoOriginal => return Err(Trouble::NoOriginal(self.name.clone())),
                Action::NeedsReverse => return Err(Trouble::NeedsReverse(self.name.clone())),
                Action::Forked { index } => return Err(Trouble::Forked(partition(index, &self.name))),
                Action::Recreated(origin) => return Err(self.recreated(pass, origin).await),
                Action::Create => {
                    self.copying = None;
                    self.create(pass, metadata, &configs.in_source)
                        .await
                        .map_err(|error| self.failed(error))?;
                }
                Action::FenceOriginal => self.set_offsets(&to.admin, GIVEN).await?,
                Action::Grow => self.grow(pass, metadata).await?,
                Action::ReadOriginsAgain => {}
            }

            // The facts are outdated now, so the next pass goes on.
            return Err(Trouble::NotReady(self.target.clone()));
        }
    }

    /// The facts that the surveys have.
    fn facts<'a>(
        &self,
        pass: &Pass<'a>,
        metadata: &TopicMetadata,
        copy: Option<&TopicMetadata>,
    ) -> Facts<'a> {
        let Pass { source, from, to, .. } = *pass;
        let spec = &source.spec;
        Facts {
            options: Options { reverse: spec.reverse, once: spec.once, has_groups: spec.groups.is_some() },
            source_cluster: &from.cluster_id,
            target_cluster: &to.cluster_id,
            ids: TopicIds::of(metadata, copy),
            source_partitions: metadata.partitions.len(),
            copy: copy.map(|copy| Shape {
                partitions: copy.partitions.len(),
                has_records: to.has_records(&self.target),
            }),
            theirs: from.origin(&self.name),
            ours: to.origin(&self.target),
            is_copying: self.copying.is_some(),
            fences: None,
            comparisons: None,
        }
    }

    async fn read_configs(&self, pass: &Pass<'_>, has_copy: bool) -> Result<Configs, Trouble> {
        let failed = |error| self.failed(error);
        let in_source = describe(&pass.from.admin, &self.name).await.map_err(failed)?;
        let in_target = match has_copy {
            true => describe(&pass.to.admin, &self.target).await.map_err(failed)?,
            false => Vec::new(),
        };
        Ok(Configs { in_source, in_target })
    }

    /// Brings the copy's configs in step, and derives from them how the copy is written.
    async fn prepare(
        &mut self,
        pass: &Pass<'_>,
        metadata: &TopicMetadata,
        copy: &TopicMetadata,
        Configs { in_source, in_target }: Configs,
        lineage: Lineage<'_>,
    ) -> Result<Copying, Trouble> {
        // A factor that a move has inflated is corrected by a later pass, so it is worth no request.
        let listed = Reassignments::default();
        let factor = listed.replication_factor(&self.name, metadata);
        let copy_factor = listed.replication_factor(&self.target, copy);
        let plan = self.plan(pass, factor, &in_source, copy_factor, fence(&in_target) == Fence::Set);

        let (in_target, baseline) =
            self.follow(&pass.to.admin, &plan, in_target, lineage.last_configs).await?;
        self.note_shortfalls(&plan, &in_target);

        Ok(Copying {
            rules: rules(pass, &in_target, &lineage.origin),
            origin: Origin { configs: Some(baseline), ..lineage.origin },
            can_trim: in_target.deletes() && !in_target.is_enabled("loggos.protected"),
            follows_start: plan.has_same_retention(&in_target),
            tombstone_ms: in_source.tombstone_ms(),
        })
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

    /// Compares each partition with its copy.
    async fn compare(
        &self,
        pass: &Pass<'_>,
        ids: &TopicIds,
        in_target: &[ConfigValue],
    ) -> Result<Vec<Comparison>, Trouble> {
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
            compared.push(Comparison {
                is_same,
                source_end: pair.in_source.end,
                copy_end: pair.in_target.end,
            });
        }
        Ok(compared)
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
    async fn grow(&self, pass: &Pass<'_>, metadata: &TopicMetadata) -> Result<(), Trouble> {
        let count = i32::try_from(metadata.partitions.len()).unwrap_or(i32::MAX);
        match pass.to.admin.create_partitions(&self.target, count).await {
            // Another mirror may have been quicker.
            Err(error) if error.code() != Some(ErrorCode::INVALID_PARTITIONS) => Err(self.failed(error)),
            _ => Ok(()),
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
            plan.keep_times(!self.run.is_returning);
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

fn fence(configs: &[ConfigValue]) -> Fence {
    match configs.value(APPEND_OFFSETS) {
        Some(GIVEN) => Fence::Set,
        Some(ASSIGNED) => Fence::Lifted,
        _ => Fence::Unsupported,
    }
}

fn rules(pass: &Pass<'_>, configs: &[ConfigValue], origin: &Origin) -> Rules {
    let mode = configs.value(APPEND_OFFSETS);
    let bytes = |name| configs.value(name).and_then(|bytes| bytes.parse().ok()).unwrap_or(usize::MAX);
    let (gaps, segment_bytes) = match mode {
        Some(GIVEN) => (pass.gaps.0, usize::MAX),
        Some(_) if origin.refuses_fillers => (Gaps::Refused, usize::MAX),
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
