//! `start`: runs the mirror, and copies ACLs and quotas beside it.

use std::time::Duration;

use loggos_mirror::{Report, TopicState};
use tokio::time::sleep;

use crate::error::{MigrateError, require_none};
use crate::migration::{Direction, Migration, Until, problems};
use crate::model::Phase;
use crate::{checks, output, plan};

const ACCESS_INTERVAL: Duration = Duration::from_secs(5);

pub async fn start(migration: &Migration<'_>, once: bool) -> Result<(), MigrateError> {
    let survey = migration.survey(Direction::Forward).await?;
    if survey.old.topics.is_empty() && survey.old.unreadable.is_empty() {
        return Err(MigrateError::NoTopic("is selected"));
    }

    let conflicts = checks::conflicts(&survey);
    let awaiting = survey.old_topics(Phase::awaits_promotion);
    if awaiting.is_empty() && survey.old.unreadable.is_empty() {
        require_none("nothing was copied", conflicts)?;
        output::line("all topics are promoted");
        return Ok(());
    }

    plan::left_behind(migration, &survey).await?.print();
    output::section("needs attention; the other topics are copied", conflicts);
    plan::print_orphans(&survey);

    let failed = |finding| MigrateError::Findings { outcome: "nothing was copied", findings: vec![finding] };
    let mut failure = migration.copy_access().await.map_err(failed)?;
    output::section("needs attention", &failure);

    output::line(format_args!("copying {}", output::count(awaiting.len(), "topic")));
    migration.close_declared(&survey).await?;
    migration.move_in_again(&survey).await?;
    let mut excluded = survey.old_topics(|phase| !phase.awaits_promotion());
    excluded.extend(awaiting.into_iter().filter(|topic| survey.is_recreated(topic)));
    let selection = migration.selection_without(&excluded)?;

    let all_promoted = |report: &Report| {
        !report.topics.is_empty() && report.topics.values().all(|topic| topic.state == TopicState::Opened)
    };
    let until = if once { Until::AllCopied } else { Until::Signal(&all_promoted) };
    let follow_access = async {
        loop {
            sleep(ACCESS_INTERVAL).await;
            let now = migration.copy_access().await.unwrap_or_else(|error| vec![error]);
            if now != failure {
                output::section("will be retried", &now);
            }
            failure = now;
        }
    };
    let report = tokio::select! {
        report = migration.mirror(Direction::Forward, selection, until) => report?,
        never = follow_access => never,
    };

    let mut findings = problems(&report);
    findings.extend(failure);
    findings.extend(checks::conflicts(&migration.survey(Direction::Forward).await?));
    require_none("not everything was copied", findings)?;
    output::line(match (all_promoted(&report), once) {
        (true, _) => "all topics are promoted",
        (false, true) => "copied; next: stop the applications, then loggos migrate promote",
        (false, false) => "stopped; the same command resumes",
    });
    Ok(())
}
