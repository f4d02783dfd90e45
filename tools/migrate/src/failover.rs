//! `failover`: opens the copies of topics that the old cluster no longer serves.

use std::collections::BTreeSet;

use crate::error::{MigrateError, require_none};
use crate::migration::{Migration, cluster_id};
use crate::model::{APPEND_OFFSETS, Names, OPEN, Snapshot, Stage, Topic};
use crate::output::{self, count};
use crate::{checks, state};

/// Nothing can verify these copies or fence the old cluster, so the operator must confirm the loss. A topic
/// that the old cluster still serves stays closed, since `promote` moves it whole.
pub async fn failover(migration: &Migration<'_>, is_confirmed: bool) -> Result<(), MigrateError> {
    let old = &migration.old;
    let new = &migration.new;
    let selected = new.topics(&|topic| migration.is_selected(topic)).await?;
    require_none("no topic was opened", checks::unreadable(&selected).collect())?;

    let mut origins = state::origins(new, &selected).await?;
    let old_id = cluster_id(old).await;
    origins.retain(|_, origin| old_id.as_ref().ok().is_none_or(|id| origin.came_from(id)));
    let mut clusters = BTreeSet::from_iter(origins.values().filter_map(|origin| origin.clusters.last()));
    let cluster = clusters.pop_first().ok_or(MigrateError::NoTopic("is a closed copy"))?;
    if !clusters.is_empty() {
        return Err(MigrateError::SeveralSources);
    }

    let served = match old_id {
        Ok(_) => old.topics(&|topic| origins.contains_key(topic)).await,
        Err(error) => Err(error),
    };
    let served = match served {
        Ok(snapshot) => snapshot,
        Err(error) => {
            output::section("unreachable", [error]);
            Snapshot::default()
        }
    };

    let (prefixed, mut topics): (Names, Names) =
        origins.keys().cloned().partition(|copy| served.has_renamed_original(copy, &origins[copy]));
    let heading =
        format!("left to their mirror, since they have a prefix; {APPEND_OFFSETS}={OPEN} opens one");
    output::section(&heading, &prefixed);
    if topics.is_empty() {
        return Err(MigrateError::NoTopic("is a closed copy without a prefix"));
    }

    output::section("left for promote", served.topics.keys());
    topics.retain(|topic| !served.topics.contains_key(topic));
    if topics.is_empty() {
        return Err(MigrateError::SourceIsUp);
    }

    let copies = migration.snapshot(new, &topics).await?;
    require_none("no topic was opened", checks::absent(&topics, &copies, new.name))?;
    let ends = copies.topics.values().flat_map(Topic::ends);
    output::rows(
        ["PARTITION", "MISSING FROM OFFSET"],
        ends.map(|(partition, end)| [partition.to_string(), end.to_string()]),
    );
    output::section("groups that resume at their last copied offsets", copies.groups.keys());
    output::line("any later records, topics, commits, ACLs and configs of the old cluster are missing");
    output::line("no share group was copied; set their starts with `loggos group reset-offsets --share`");
    if !is_confirmed {
        return Err(MigrateError::Unconfirmed);
    }

    // The ends are stored before producers can move them: they tell which records only the old cluster has.
    state::store(new, cluster, Stage::Promoted, &copies).await?;
    new.set_config(&topics, APPEND_OFFSETS, OPEN).await?;
    output::line(format_args!(
        "opened {}; if the old cluster returns, `loggos migrate status` names the records that only it has",
        count(topics.len(), "topic")
    ));
    Ok(())
}
