//! The two clusters and the selection, and what several steps do with them.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, ValueEnum};
use futures::{StreamExt, stream};
use loggos_client::ClientError;
use loggos_mirror::{Report, RouteOptions, Selection, Spec, TopicState, whole};
use loggos_protocol::acl::{Acl, PatternType, ResourceType, WILDCARD};
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_runtime::client_config::{self, Target};
use loggos_runtime::options::now;
use loggos_runtime::signals;
use regex::Regex;
use tokio::sync::watch;
use tokio::time::{Instant, interval_at};

use crate::access::{Access, AccessPlan, Progress, is_acl_name};
use crate::error::{MigrateError, require_none};
use crate::finding::Finding;
use crate::model::{APPEND_OFFSETS, CLOSED, Names, OPEN, Phase, Snapshot, Survey, Topic};
use crate::samples::{self, Tolerance};
use crate::side::{IN_FLIGHT, Side};
use crate::{access_log, checks, groups, output, state};

/// A broker config that only Loggos has.
const LOGGOS_CONFIG: &str = "loggos.expose";
const ACLS_AND_QUOTAS: &str = "acls,quotas";
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
pub struct MigrationOptions {
    #[command(flatten)]
    route: RouteOptions,

    /// Which consumer groups' offsets move with the topics
    #[arg(long, value_name = "REGEX", default_value = ".*")]
    groups: String,

    /// What to leave behind
    #[arg(long, value_enum, value_name = "WHAT,...", value_delimiter = ',')]
    skip: Vec<Skip>,

    /// Promote this share group's topics without checking that its workers get the waiting jobs in the new
    /// cluster; may be given several times
    #[arg(long, value_name = "GROUP")]
    ignore_share_group: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Skip {
    Acls,
    Quotas,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Back,
}

pub struct Migration<'a> {
    options: &'a MigrationOptions,
    pub old: Side,
    pub new: Side,
    pub old_cluster_id: String,
    selection: Selection,
    pub groups: Regex,
}

impl<'a> Migration<'a> {
    /// Contacts neither cluster, and so lacks the old one's id.
    pub fn new(options: &'a MigrationOptions) -> Result<Self, MigrateError> {
        let from = client_config::read(options.route.from_config.as_deref())?;
        if options.route.from.is_none() && from.bootstrap().is_none() {
            return Err(MigrateError::NoSourceAddress);
        }
        let to = client_config::read(options.route.to_config.as_deref())?;

        let selection = Selection::new(&options.route.topics, options.route.exclude.as_deref(), "")?;
        let groups = whole("groups", &options.groups)?;
        let old = Side::new("the old cluster", Target::new(&from, options.route.from.as_deref()));
        let new = Side::new("the new cluster", Target::new(&to, options.route.to.as_deref()));
        Ok(Self { options, old, new, old_cluster_id: String::new(), selection, groups })
    }

    pub async fn connect(self) -> Result<Self, MigrateError> {
        let old = &self.old;
        let new = &self.new;
        let old_id = async { cluster_id(old).await.map_err(|error| MigrateError::SourceDown(error.into())) };
        let (old_cluster_id, new_cluster_id) = tokio::try_join!(old_id, cluster_id(new))?;

        if old_cluster_id == new_cluster_id && shares_brokers(old, new) {
            return Err(MigrateError::SameCluster);
        }
        if new.broker_configs().await.is_some_and(|configs| !configs.contains_key(LOGGOS_CONFIG)) {
            return Err(MigrateError::TargetIsNotLoggos);
        }
        Ok(Self { old_cluster_id, ..self })
    }

    pub const fn has_target_config(&self) -> bool {
        self.options.route.to_config.is_some()
    }

    pub fn is_selected(&self, topic: &TopicName) -> bool {
        self.selection.target(topic).is_some()
    }

    pub fn ignores_share_group(&self, id: &GroupId) -> bool {
        self.options.ignore_share_group.iter().any(|name| name == id.as_str())
    }

    /// The selection without these topics.
    pub fn selection_without(&self, topics: &Names) -> Result<Selection, MigrateError> {
        let exclude = self.options.route.exclude.iter().cloned().chain(topics.iter().map(literal));
        Ok(Selection::new(&self.options.route.topics, Some(&exclude.collect::<Vec<_>>().join("|")), "")?)
    }

    /// The source and the target.
    pub const fn sides(&self, direction: Direction) -> (&Side, &Side) {
        match direction {
            Direction::Forward => (&self.old, &self.new),
            Direction::Back => (&self.new, &self.old),
        }
    }

    /// The selected topics of both clusters, without groups. The target is read first, so that a copy in
    /// progress is never ahead of its original.
    pub async fn survey(&self, direction: Direction) -> Result<Survey, MigrateError> {
        let (source, target) = self.sides(direction);
        let is_selected = |topic: &TopicName| self.is_selected(topic);
        let copies = target.topics(&is_selected).await?;
        let (originals, cutovers) =
            tokio::try_join!(source.topics(&is_selected), state::read(&self.new, &self.old_cluster_id))?;
        let (old, mut new) = match direction {
            Direction::Forward => (originals, copies),
            Direction::Back => (copies, originals),
        };
        if direction == Direction::Forward {
            new.unreadable.retain(|topic, _| old.topics.contains_key(topic));
        }

        let mut origins = state::origins(&self.new, &new).await?;
        origins.retain(|_, origin| origin.came_from(&self.old_cluster_id));
        Ok(Survey { old, new, cutovers, origins })
    }

    /// These topics of one cluster, with their groups.
    pub async fn snapshot(&self, side: &Side, topics: &Names) -> Result<Snapshot, MigrateError> {
        let is_chosen = |topic: &TopicName| topics.contains(topic);
        let (snapshot, groups) =
            tokio::try_join!(side.topics(&is_chosen), groups::read(side, &self.groups, topics))?;
        Ok(Snapshot { groups, ..snapshot })
    }

    /// Runs the mirror, and prints its progress.
    pub async fn mirror(
        &self,
        direction: Direction,
        selection: Selection,
        until: Until<'_>,
    ) -> Result<Report, MigrateError> {
        let (source, target) = self.sides(direction);
        let spec = Spec {
            from: source.target.clone(),
            to: target.target.clone(),
            selection,
            groups: if matches!(until, Until::RecordsCopied) { None } else { Some(self.groups.clone()) },
            once: !matches!(until, Until::Signal(_)),
            reverse: direction == Direction::Back || matches!(until, Until::RolesChanged),
        };

        let (stop, stopped) = watch::channel(false);
        let (reports, latest) = watch::channel(Report::default());
        let watcher = async {
            let mut ticks = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
            let mut shown = String::new();
            let mut copied = None;
            loop {
                ticks.tick().await;
                let report = latest.borrow().clone();
                let text = progress(&report, &mut copied);
                if text != shown && report.topics.values().any(|topic| topic.state != TopicState::Opened) {
                    output::line(&text);
                    shown = text;
                }
                if matches!(until, Until::Signal(is_done) if is_done(&report)) {
                    break;
                }
            }
        };

        let stopper = async {
            tokio::select! {
                () = watcher => {}
                () = signals::wait(), if matches!(until, Until::Signal(_)) => {}
            }
            stop.send_replace(true);
            std::future::pending().await
        };

        tokio::select! {
            report = loggos_mirror::copy(spec, stopped, reports) => Ok(report?),
            never = stopper => never,
        }
    }

    /// Closes the empty topics that were declared in the new cluster beforehand, so that they are like the
    /// copies that the mirror creates.
    pub async fn close_declared(&self, survey: &Survey) -> Result<(), MigrateError> {
        let mut declared = survey.old_topics(|phase| phase == Phase::NotStarted);
        declared.retain(|name| {
            let Some(copy) = survey.new.topics.get(name) else { return false };
            // Producers may have moved to a topic that a promotion or its user has opened.
            let was_opened = copy.configs.iter().any(|config| config.name == APPEND_OFFSETS && config.is_own);
            let can_be_promoted = checks::ahead(name, &survey.old.topics[name], copy).is_empty();
            !copy.is_adopted() && !was_opened && can_be_promoted
        });
        if declared.is_empty() {
            return Ok(());
        }
        self.new.set_config(&declared, APPEND_OFFSETS, CLOSED).await?;

        // A producer may have written since the survey. A topic stays closed only if it is seen to be empty
        // now, because the records of a closed topic count as copied.
        let closed = self.new.topics(&|name| declared.contains(name)).await?;
        let mut in_use = declared;
        in_use.retain(|name| !closed.topics.get(name).is_some_and(Topic::is_unwritten));
        if !in_use.is_empty() {
            self.new.set_config(&in_use, APPEND_OFFSETS, OPEN).await?;
        }

        let finding = |name| match closed.unreadable.get(&name) {
            Some(error) => Finding::Unreadable(name, error.clone()),
            None => Finding::Conflict(name),
        };
        require_none("nothing was copied", in_use.into_iter().map(finding).collect())
    }

    /// Makes the new cluster's topics that have returned copies again. Only such a short run may change
    /// roles: a lasting one would undo a later `reverse`.
    pub async fn move_in_again(&self, survey: &Survey) -> Result<(), MigrateError> {
        let returned = survey.old_topics(|phase| phase == Phase::Returned);
        if !returned.is_empty() {
            // The next run reports any problem.
            self.mirror(Direction::Forward, selection_of(&returned)?, Until::RolesChanged).await?;
        }
        Ok(())
    }

    /// Compares samples of each partition that both snapshots have. Also returns the number of records.
    pub async fn compare(
        &self,
        direction: Direction,
        source: &Snapshot,
        target: &Snapshot,
    ) -> (usize, Vec<Finding>) {
        let (from, to) = self.sides(direction);
        let now_ms = now().raw();
        let mut comparisons = Vec::new();
        for (name, topic) in &source.topics {
            let Some(copied) = target.topics.get(name) else { continue };
            let tolerance = Tolerance::of(copied, now_ms);
            for (partition, &original) in &topic.partitions {
                let Some(&copy) = copied.partitions.get(partition) else { continue };
                comparisons.extend(samples::ranges(original, copy).into_iter().map(|range| async move {
                    let in_copy = range.start.max(copy.start)..range.end;
                    match tokio::try_join!(
                        from.sample(partition, range.clone()),
                        to.sample(partition, in_copy)
                    ) {
                        Ok((here, there)) => {
                            let is_last = range.end == original.end;
                            let at = samples::first_difference(&here, &there, copy.start, is_last, tolerance);
                            (here.len(), at.map(|at| Finding::Differs(partition.clone(), at)))
                        }
                        // The sample was deleted since the snapshot.
                        Err(ClientError::OffsetOutOfRange { offset, log_start, .. })
                            if offset < log_start =>
                        {
                            (0, None)
                        }
                        Err(error) => (0, Some(Finding::Unreadable(name.clone(), error.to_string()))),
                    }
                }));
            }
        }

        let outcomes: Vec<_> = stream::iter(comparisons).buffered(IN_FLIGHT).collect().await;
        let records = outcomes.iter().map(|(records, _)| records).sum();
        (records, outcomes.into_iter().filter_map(|(_, finding)| finding).collect())
    }

    /// The ACLs and quotas of one cluster that aren't skipped, or of topics and groups outside the selection.
    pub async fn access(&self, side: &Side) -> Result<Access, Finding> {
        let mut access = self.all_access(side).await?;
        access.acls.retain(|acl| self.concerns(acl));
        Ok(access)
    }

    async fn all_access(&self, side: &Side) -> Result<Access, Finding> {
        let mut access = Access::default();
        if !self.options.skip.contains(&Skip::Acls) {
            access.acls.extend(side.acls().await.map_err(access_finding("acls"))?);
        }
        if !self.options.skip.contains(&Skip::Quotas) {
            access.quotas = side.quotas().await.map_err(access_finding("quotas"))?;
        }
        Ok(access)
    }

    fn concerns(&self, Acl { pattern, .. }: &Acl) -> bool {
        let is_one = pattern.pattern_type == PatternType::Literal && pattern.name != WILDCARD;
        match pattern.resource_type {
            ResourceType::Topic if is_one => self.is_selected(&TopicName::from(pattern.name.as_str())),
            ResourceType::Group if is_one => self.groups.is_match(&pattern.name),
            _ => true,
        }
    }

    /// The changes that the old cluster's ACLs and quotas have had since they were copied.
    pub async fn plan_access(&self) -> Result<AccessPlan, Finding> {
        let read = self.new.retrying(|| access_log::read(&self.new, &self.old_cluster_id));
        let mut records = read.await.map_err(access_finding(ACLS_AND_QUOTAS))?;
        records.retain(|name, _| {
            !self.options.skip.contains(if is_acl_name(name) { &Skip::Acls } else { &Skip::Quotas })
        });

        // The source is read last, so that another step's newer copy is not undone.
        // The target's error counts only if there is something to copy.
        let target = self.all_access(&self.new).await;
        let source = self.all_access(&self.old).await?;
        if source == Access::default() && records.is_empty() {
            return Ok(AccessPlan::default());
        }

        let target = target?;
        let plan = |progress: &Progress| {
            AccessPlan::new(&source, &target, &records, progress, &|acl| self.concerns(acl))
        };
        // The progress only holds changes back, and takes many requests. So it is read only if there are
        // changes.
        match plan(&Progress::default()) {
            unchanged if unchanged.intents.is_empty() => Ok(unchanged),
            _ => Ok(plan(&self.progress().await.map_err(access_finding("acls"))?)),
        }
    }

    async fn progress(&self) -> Result<Progress, MigrateError> {
        let old = self.old.retrying(|| self.old.admin.cluster().refresh_all()).await?;
        let new = self.new.topics(&|_| true).await?;
        let cutovers = state::read(&self.new, &self.old_cluster_id).await?;

        // A stored promotion expires, and the original may have been deleted since.
        let moved = new.topics.iter().filter(|(name, copy)| {
            !Phase::of(Some(copy), cutovers.get(*name)).awaits_promotion()
                && (cutovers.contains_key(*name) || old.topics.contains_key(*name))
        });
        let unreadable = new.unreadable.keys().filter(|name| cutovers.contains_key(*name));
        let promoted: Names = moved.map(|(name, _)| name).chain(unreadable).cloned().collect();
        let awaiting = old.topics.iter().filter(|(name, topic)| !topic.internal && !promoted.contains(*name));
        Ok(Progress { awaiting: awaiting.map(|(name, _)| name.clone()).collect(), promoted })
    }

    /// Makes the changes of `plan_access` in the new cluster, and returns those that somebody must decide.
    pub async fn copy_access(&self) -> Result<Vec<Finding>, Finding> {
        let AccessPlan { intents, settled, added, deleted, ambiguous, .. } = self.plan_access().await?;
        let new = &self.new;
        let cluster = self.old_cluster_id.as_str();

        // The intents come first, so that the next run doesn't take a half-made change for an operator's.
        new.retrying(|| access_log::append(new, cluster, &intents))
            .await
            .map_err(access_finding(ACLS_AND_QUOTAS))?;
        new.change_acls(&added, &deleted).await.map_err(access_finding("acls"))?;
        new.change_quotas(&added, &deleted).await.map_err(access_finding("quotas"))?;
        new.retrying(|| access_log::append(new, cluster, &settled))
            .await
            .map_err(access_finding(ACLS_AND_QUOTAS))?;

        output::section("copied", added.lines());
        output::section("deleted, as in the old cluster", deleted.lines());
        Ok(ambiguous.into_iter().map(Finding::Ambiguous).collect())
    }
}

/// When a run of the mirror ends.
#[derive(Clone, Copy)]
pub enum Until<'a> {
    /// At the source's ends, without group offsets.
    RecordsCopied,
    /// At the source's ends, with group offsets.
    AllCopied,
    /// Like `AllCopied`, but turns topics that have returned into copies again.
    RolesChanged,
    /// At a signal, or when a report passes this test.
    Signal(&'a dyn Fn(&Report) -> bool),
}

/// Selects exactly these topics.
pub fn selection_of(topics: &Names) -> Result<Selection, MigrateError> {
    Ok(Selection::new(&topics.iter().map(literal).collect::<Vec<_>>().join("|"), None, "")?)
}

/// Records that the source deleted before they were copied are no loss to a move: its applications don't have
/// them either. Kafka Streams deletes from its repartition topics all the time.
pub fn problems(report: &Report) -> Vec<Finding> {
    let losses: BTreeSet<_> = report.topics.values().flat_map(|topic| &topic.losses).collect();
    report.problems().filter(|problem| !losses.contains(problem)).cloned().map(Finding::Mirror).collect()
}

fn literal(topic: &TopicName) -> String {
    regex::escape(topic.as_str())
}

fn access_finding(what: &'static str) -> impl Fn(MigrateError) -> Finding {
    move |error| Finding::Access { what, error: error.to_string() }
}

pub async fn cluster_id(side: &Side) -> Result<String, MigrateError> {
    let metadata = side.admin.cluster().refresh_all().await.map_err(|error| side.error(error))?;
    Ok(metadata.cluster_id.clone().unwrap_or_default())
}

/// Clusters that were formatted from one example file have the same id, so the id alone proves nothing.
fn shares_brokers(one: &Side, other: &Side) -> bool {
    let here = one.admin.cluster().known();
    let there = other.admin.cluster().known();
    here.brokers.values().any(|broker| there.brokers.values().any(|same| same.address() == broker.address()))
}

/// A line about the lag. `copied` has the sum of the copies' ends at the last call.
fn progress(report: &Report, copied: &mut Option<i64>) -> String {
    let mirrored: Vec<_> =
        report.topics.values().filter(|topic| topic.state == TopicState::Mirroring).collect();
    let partitions = || mirrored.iter().flat_map(|topic| topic.partitions.values());
    let lag: i64 = partitions().map(|partition| partition.lag()).sum();
    let now: i64 = partitions().map(|partition| partition.mirrored_to.raw()).sum();
    let before = copied.unwrap_or(now);
    *copied = Some(now);
    let rate = (now - before) / PROGRESS_INTERVAL.as_secs().cast_signed();

    let mut text = format!("copying {}: lag {lag}", output::count(mirrored.len(), "topic"));
    if lag > 0 && rate > 0 {
        text += &format!(", {rate} records/s, about {} s left", lag / rate + 1);
    }
    match problems(report).len() {
        0 => text,
        problems => format!("{text}; {} in the log", output::count(problems, "problem")),
    }
}
