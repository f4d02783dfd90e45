//! `reverse`: the way back to the old cluster.

use loggos_mirror::{GAP_HEADER, KEEPS_TIMES};
use loggos_protocol::ids::TopicName;

use crate::cutover::{CutoverOptions, settle};
use crate::error::{MigrateError, require_none};
use crate::finding::Finding;
use crate::migration::{Direction, Migration, Until, problems, selection_of};
use crate::model::{
    APPEND_OFFSETS, CLOSED, Names, OPEN, Phase, SCHEMAS_WRITABLE, Snapshot, Stage, Survey, Topic,
};
use crate::output::{self, count};
use crate::state::{self, Lease};
use crate::{checks, groups, offsets};

const NOT_RETURNED: &str = "no topic has returned";

pub async fn reverse(
    migration: &Migration<'_>,
    options: &CutoverOptions,
    follow: bool,
) -> Result<(), MigrateError> {
    let mut survey = migration.survey(Direction::Back).await?;
    survey.old.unreadable.retain(|topic, _| survey.new.topics.contains_key(topic));
    require_none(
        NOT_RETURNED,
        checks::unreadable(&survey.old).chain(checks::unreadable(&survey.new)).collect(),
    )?;

    let topics: Names = survey.new.topics.keys().filter(|topic| returns(&survey, topic)).cloned().collect();
    if topics.is_empty() {
        if survey.old_topics(|phase| phase == Phase::Returned).is_empty() {
            return Err(MigrateError::NoTopic("is open in the new cluster"));
        }
        output::line("all topics have returned before");
        return Ok(());
    }

    let lease = Lease::acquire(&migration.new, &topics).await?;
    lease
        .hold(async {
            prepare(migration, &survey, &topics).await?;
            if !follow {
                return finish(migration, &topics, options).await;
            }

            output::line(format_args!(
                "keeping {} up to date in the old cluster",
                count(topics.len(), "topic")
            ));
            let report =
                migration.mirror(Direction::Back, selection_of(&topics)?, Until::Signal(&|_| false)).await?;
            require_none("not everything was copied", problems(&report))?;
            output::line("stopped; the same command resumes");
            Ok(())
        })
        .await
}

/// Topics that were created in the new cluster return too.
fn returns(survey: &Survey, topic: &TopicName) -> bool {
    match survey.phase(topic) {
        Phase::Promoted | Phase::Returning | Phase::Open => true,
        Phase::NotStarted => !survey.old.topics.contains_key(topic),
        Phase::Copying | Phase::Returned => false,
    }
}

/// Checks that the old cluster has nothing but a beginning of each topic, and stores the new direction.
async fn prepare(migration: &Migration<'_>, survey: &Survey, topics: &Names) -> Result<(), MigrateError> {
    let mut new = survey.new.clone();
    new.topics.retain(|topic, _| topics.contains(topic));
    let mut findings = Vec::new();
    for (name, topic) in &new.topics {
        let Some(old) = survey.old.topics.get(name) else { continue };
        findings.extend(match survey.phase(name) {
            Phase::Promoted => checks::stranded(old, &survey.cutovers[name]),
            _ => checks::ahead(name, topic, old),
        });
    }
    require_none(NOT_RETURNED, findings)?;
    require_none(NOT_RETURNED, migration.compare(Direction::Back, &new, &survey.old).await.1)?;

    let turning =
        migration.snapshot(&migration.old, &survey.old_topics(|phase| phase == Phase::Promoted)).await?;
    offsets::turn_around(&migration.new, &migration.old, &turning).await?;
    state::store(&migration.new, &migration.old_cluster_id, Stage::Returning, &new).await?;

    // Apache Kafka would replace or reject the records' times. The cutover restores these configs.
    for (name, value) in KEEPS_TIMES {
        migration.old.set_config(&to_change(&survey.old, topics, name, value), name, value).await?;
    }
    Ok(())
}

/// Hands the topics back. They count as returned only once they are closed in the new cluster, and verified
/// up to the ends that they have then. So no acknowledged record stays behind.
async fn finish(
    migration: &Migration<'_>,
    topics: &Names,
    options: &CutoverOptions,
) -> Result<(), MigrateError> {
    let old = &migration.old;
    let new = &migration.new;
    let mut verified = settle(migration, Direction::Back, topics, options, NOT_RETURNED).await?;

    let adopted = verified.source.topics.iter().filter(|(_, topic)| topic.is_adopted());
    let adopted: Names = adopted.map(|(name, _)| name.clone()).collect();
    new.set_config(&adopted, SCHEMAS_WRITABLE, "false").await?;
    new.set_config(topics, APPEND_OFFSETS, CLOSED).await?;
    output::line(format_args!("closed {} in the new cluster", count(topics.len(), "topic")));

    // A producer may have written between the verification and the closing.
    let closed = migration.snapshot(new, topics).await?;
    let late: Vec<Finding> =
        [checks::absent(topics, &closed, new.name), checks::changes(&verified.source, &closed)].concat();
    if !late.is_empty() {
        let outcome = "the topics are closed in the new cluster; repeat reverse to complete the old one";
        verified = settle(migration, Direction::Back, topics, options, outcome).await?;
    }

    // The mirror has closed them if the old cluster is Loggos too.
    old.set_config(&to_change(&verified.target, topics, APPEND_OFFSETS, OPEN), APPEND_OFFSETS, OPEN).await?;
    offsets::turn_around(old, new, &verified.source).await?;
    state::store(new, &migration.old_cluster_id, Stage::Returned, &verified.source).await?;

    let has_fillers = |topic: &Topic| topic.config(APPEND_OFFSETS).is_none() && topic.is_compacted();
    output::section(
        &format!("where compaction came before the copy, these have tombstones with the key {GAP_HEADER}"),
        verified.target.topics.iter().filter(|(_, topic)| has_fillers(topic)).map(|(name, _)| name),
    );
    match (migration.access(new).await, migration.access(old).await) {
        (Ok(here), Ok(there)) => output::section("stays in the new cluster", here.without(&there).lines()),
        (Err(finding), _) | (_, Err(finding)) => output::line(finding),
    }

    // The topics have returned, so a failed listing must not fail the step.
    let listed = groups::list(new).await.unwrap_or_default();
    output::section(
        "share groups stay in the new cluster; set their starts in the old one before their workers run",
        listed.iter().filter(|group| groups::is_share(group)).map(|group| &group.id),
    );
    output::line("returned; start the applications on the old cluster");
    Ok(())
}

/// Those of `topics` that have the config, with another value.
fn to_change(snapshot: &Snapshot, topics: &Names, name: &str, value: &str) -> Names {
    let current = |topic: &TopicName| snapshot.topics.get(topic)?.config(name);
    topics.iter().filter(|topic| current(topic).is_some_and(|now| now != value)).cloned().collect()
}
