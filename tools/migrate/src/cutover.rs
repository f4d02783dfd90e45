//! `promote`, and the part of it that `reverse` shares: waiting for a quiet source and a verified copy.

use std::time::Duration;

use clap::Args;
use loggos_client::admin::{ConfigChange, ConfigOwner};
use loggos_mirror::KEEPS_TIMES;
use loggos_protocol::ids::TopicName;
use loggos_runtime::instant;
use tokio::time::{Instant, sleep};

use crate::error::{MigrateError, require_none};
use crate::finding::Finding;
use crate::migration::{Direction, Migration, Until, problems, selection_of};
use crate::model::{APPEND_OFFSETS, Names, OPEN, Phase, SCHEMAS, Snapshot, Stage};
use crate::output::{self, count};
use crate::share_groups::{self, Readiness};
use crate::side::Side;
use crate::{checks, offsets, plan, state};

const RETRY_BACKOFF: Duration = Duration::from_millis(250);

#[derive(Args, Debug)]
pub struct CutoverOptions {
    /// How long the topics must have had no write and no commit
    #[arg(long, value_name = "DURATION", value_parser = instant::duration, default_value = "1s")]
    quiet_for: Duration,

    /// How long to wait for producers, transactions and consumers to stop
    #[arg(long, value_name = "DURATION", value_parser = instant::duration, default_value = "60s")]
    timeout: Duration,

    /// Don't wait for stopped consumers to leave their groups, as Kafka Streams does only at its session
    /// timeout
    #[arg(long)]
    ignore_members: bool,

    /// Accept copies whose configs differ from their originals'
    #[arg(long)]
    ignore_configs: bool,
}

/// Both sides of topics that were quiet and equal.
pub struct Verified {
    pub source: Snapshot,
    pub target: Snapshot,
}

/// Opens the copies for producers.
///
/// A copy opens only after `settle` has seen its original quiet, with the same ends and samples, and has
/// copied the group offsets. The ends are stored first, so that a later write to the old cluster is reported
/// as stranded.
pub async fn promote(migration: &Migration<'_>, options: &CutoverOptions) -> Result<(), MigrateError> {
    const NOT_PROMOTED: &str = "no topic was promoted";
    let survey = migration.survey(Direction::Forward).await?;
    plan::print_orphans(&survey);
    let mut conflicts = checks::conflicts(&survey);
    // A failover is waited out below.
    conflicts.retain(|finding| !finding.is_transient());
    require_none(NOT_PROMOTED, conflicts)?;

    let mut topics = survey.old_topics(Phase::awaits_promotion);
    topics.extend(survey.old.unreadable.keys().cloned());
    if topics.is_empty() {
        if survey.old.topics.is_empty() {
            return Err(MigrateError::NoTopic("is selected"));
        }
        output::line("all topics were promoted before");
        return Ok(());
    }

    // A copy that can't be described may be open already, and must not be written.
    require_none(NOT_PROMOTED, checks::unreadable(&survey.new).collect())?;
    let copy_access = async || {
        require_none(NOT_PROMOTED, migration.copy_access().await.unwrap_or_else(|error| vec![error]))
    };
    copy_access().await?;
    migration.close_declared(&survey).await?;
    migration.move_in_again(&survey).await?;

    let (verified, left_behind) = tokio::try_join!(
        settle(migration, Direction::Forward, &topics, options, NOT_PROMOTED),
        plan::left_behind(migration, &survey)
    )?;
    // A right may have been revoked during the wait.
    copy_access().await?;

    state::store(&migration.new, &migration.old_cluster_id, Stage::Promoted, &verified.target).await?;
    migration.new.set_config(&topics, APPEND_OFFSETS, OPEN).await?;
    output::line(format_args!("opened {} in the new cluster", count(topics.len(), "topic")));
    left_behind.print();

    // Nothing fences the old cluster, so a producer may have returned meanwhile.
    let after = migration.survey(Direction::Forward).await?;
    let mut findings = checks::conflicts(&after);
    let unopened = after.old_topics(Phase::awaits_promotion).into_iter();
    findings.extend(unopened.map(Finding::Late));
    require_none("the topics are open, but", findings)?;

    if topics.contains(&TopicName::from(SCHEMAS)) {
        output::line(
            "the schemas came along with their ids; stop the old schema registry, and run `loggos schema adopt` on \
             the new cluster",
        );
    }
    output::line("promoted; start the applications on the new cluster");
    Ok(())
}

/// Repeats catching up and verifying until the source is quiet and the target equals it. Fails with
/// `outcome` at the timeout, or at once if waiting can't help.
pub async fn settle(
    migration: &Migration<'_>,
    direction: Direction,
    topics: &Names,
    options: &CutoverOptions,
    outcome: &'static str,
) -> Result<Verified, MigrateError> {
    let (source, _) = migration.sides(direction);
    output::line(format_args!("catching up with {} in {}", count(topics.len(), "topic"), source.name));
    // The timeout starts after the first attempt, which may have much to copy.
    let mut since = None;
    let mut shown = Vec::new();
    loop {
        let findings = match attempt(migration, direction, topics, options).await {
            Err(MigrateError::Findings { findings, .. }) => findings,
            other => return other,
        };
        let waited = since.get_or_insert_with(Instant::now).elapsed();
        if waited >= options.timeout || !findings.iter().all(Finding::is_transient) {
            return Err(MigrateError::Findings { outcome, findings });
        }

        if findings != shown {
            output::section("waiting", &findings);
            shown = findings;
        }
        sleep(RETRY_BACKOFF).await;
    }
}

/// Copies the records, compares samples, and copies the group offsets. The source is read before, between and
/// after these steps. It must not have changed, so that all of them concern the same records and commits.
async fn attempt(
    migration: &Migration<'_>,
    direction: Direction,
    topics: &Names,
    options: &CutoverOptions,
) -> Result<Verified, MigrateError> {
    let (from, to) = migration.sides(direction);
    let check = |findings| require_none("", findings);
    let unsettled = |before: &Snapshot, now: &Snapshot| {
        let in_use = checks::in_use(now, options.ignore_members);
        [checks::absent(topics, now, from.name), checks::changes(before, now), in_use].concat()
    };

    let before = migration.snapshot(from, topics).await?;
    check(unsettled(&before, &before))?;
    let copied = migration.mirror(direction, selection_of(topics)?, Until::RecordsCopied);
    let (report, ()) = tokio::join!(copied, sleep(options.quiet_for));
    let (source, target) =
        tokio::try_join!(migration.snapshot(from, topics), migration.snapshot(to, topics))?;
    check(
        [problems(&report?), unsettled(&before, &source), checks::absent(topics, &target, to.name)].concat(),
    )?;

    let (records, differing) = migration.compare(direction, &source, &target).await;
    check(differing)?;
    check(offsets::copy(from, to, &source, &target).await?)?;

    let (last, target) = tokio::try_join!(migration.snapshot(from, topics), migration.snapshot(to, topics))?;
    let absent = checks::absent(topics, &target, to.name);
    let is_config = |finding: &Finding| matches!(finding, Finding::Config { .. });
    let (configs, others): (Vec<_>, Vec<_>) =
        checks::differences(&last, &target).into_iter().partition(is_config);
    check([unsettled(&source, &last), absent, others].concat())?;

    // Share groups come after the copying, because a start can be set only within a copy's records. They
    // never hold up the way back, which may be urgent.
    let queues = match direction {
        Direction::Forward => share_groups::readiness(migration, &target, options.ignore_members).await?,
        Direction::Back => Readiness::default(),
    };
    check(queues.blockers)?;
    align_configs(to, configs, options).await?;

    let partitions = last.topics.values().map(|topic| topic.partitions.len()).sum();
    output::line(format_args!(
        "verified the ends of {}, the checksums of {}, the configs, and the offsets of {}",
        count(partitions, "partition"),
        count(records, "sampled record"),
        count(last.groups.len(), "group")
    ));
    let heading = format!("groups whose offsets were changed in {}, and stay so", to.name);
    output::section(&heading, checks::groups_moved(&last.groups, &target.groups));
    output::section(
        "share groups that start earlier in the new cluster, and so repeat jobs",
        queues.differences,
    );
    Ok(Verified { source: last, target })
}

/// Sets the configs that would have changed the times of copied records.
/// Any other difference is somebody's choice.
async fn align_configs(
    to: &Side,
    findings: Vec<Finding>,
    options: &CutoverOptions,
) -> Result<(), MigrateError> {
    let mut withheld = Vec::new();
    let mut chosen = Vec::new();
    for finding in findings {
        match finding {
            Finding::Config { topic, name, value } if KEEPS_TIMES.iter().any(|(key, _)| *key == name) => {
                withheld.push((ConfigOwner::Topic(topic), [ConfigChange::Set(name, value)]));
            }
            other => chosen.push(other),
        }
    }

    if !options.ignore_configs {
        require_none("", std::mem::take(&mut chosen))?;
    }
    output::section("ignored", chosen);

    for (topic, change) in &withheld {
        to.retrying(|| to.admin.alter_configs(topic, change)).await?;
    }
    Ok(())
}
