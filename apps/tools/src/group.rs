//! `loggos group`: list, describe, reset-offsets, delete.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, Subcommand};
use loggos_client::admin::Admin;
use loggos_client::{ConsumerConfig, OffsetSpec, SimpleConsumer};
use loggos_inspect::model::group::{Group, Member};
use loggos_inspect::{Inspector, Scope};
use loggos_protocol::ids::{GroupId, Offset, Timestamp, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_runtime::instant::duration;
use loggos_runtime::options::{Bootstrap, time, topic_name};
use loggos_runtime::terminal;
use serde_json::json;

use crate::json::{self, Shown};
use crate::{Failure, ends};

/// The subcommands of `loggos group`.
#[derive(Subcommand)]
pub enum Command {
    /// Print the groups: name, protocol, state
    List(Shown<List>),
    /// Print a group's members, their partitions, the lag, and why it is stuck
    Describe(Shown<Named>),
    /// Show new committed offsets for a group without members, and set them with --execute
    ResetOffsets(Box<Reset>),
    /// Delete a group without members, and its offsets
    Delete(Named),
}

/// Which groups to list.
#[derive(Args)]
pub struct List {
    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// A group.
#[derive(Args)]
pub struct Named {
    /// The group
    #[arg(value_name = "GROUP", value_parser = group_name)]
    group: GroupId,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Options of `reset-offsets`.
#[derive(Args)]
pub struct Reset {
    #[command(flatten)]
    named: Named,

    /// Only these topics; by default all for which the group has committed offsets
    #[arg(long = "topic", value_name = "TOPIC", value_parser = topic_name)]
    topics: Vec<TopicName>,

    #[command(flatten)]
    to: ResetTarget,

    /// Apply the reset; without this the new offsets are only shown
    #[arg(long)]
    execute: bool,
}

/// The target of a reset.
#[derive(Args)]
#[group(required = true, multiple = false)]
pub struct ResetTarget {
    /// To the earliest record that is retained
    #[arg(long)]
    to_earliest: bool,

    /// To the end: only records that arrive from now on
    #[arg(long)]
    to_latest: bool,

    /// To the first record at or after a time: 2024-01-31T12:00:00Z, or @ and milliseconds since 1970
    #[arg(long, value_name = "TIME", value_parser = time)]
    to_time: Option<Timestamp>,

    /// To this offset of each partition, or the nearest valid one
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    to_offset: Option<i64>,

    /// To the first record of this long ago: 90s, 15m, 6h, 2d
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    by_duration: Option<Duration>,
}

fn group_name(text: &str) -> Result<GroupId, String> {
    if text.is_empty() { Err("a group has a name".to_owned()) } else { Ok(GroupId::new(text)) }
}

pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::List(options) => list(options).await,
        Command::Describe(named) => describe(named).await,
        Command::ResetOffsets(options) => reset(*options).await,
        Command::Delete(named) => delete(named).await,
    }
}

async fn list(Shown { options, json }: Shown<List>) -> Result<(), Failure> {
    let admin = Admin::new(options.bootstrap.cluster().await?);
    if json {
        let groups =
            Inspector::collect(admin.cluster(), async |inspector| Ok(inspector.groups(Scope::All).await))
                .await?;
        return json::print(&groups.iter().map(|group| json!(group.summary)).collect());
    }
    let groups = admin.list_groups().await?;
    let mut rows = vec![["group", "protocol", "state"].map(str::to_owned)];
    rows.extend(groups.into_iter().map(|group| [group.id.to_string(), group.kind, group.state]));
    print(&rows)
}

fn consumer(admin: &Admin) -> SimpleConsumer {
    let config = ConsumerConfig { cluster: admin.cluster().config().clone(), ..ConsumerConfig::default() };
    SimpleConsumer::with_cluster(admin.cluster().clone(), config)
}

async fn describe(Shown { options: named, json }: Shown<Named>) -> Result<(), Failure> {
    let admin = Admin::new(named.bootstrap.cluster().await?);
    // This waits for a group that is moving to another coordinator.
    admin.describe_group(&named.group).await?;
    let group =
        Inspector::collect(admin.cluster(), async |inspector| inspector.group(&named.group).await).await?;
    if json {
        return json::print(&json!(group));
    }
    let (summary, mut out) = (&group.summary, terminal::stdout());
    let idle = group.members.iter().filter(|member| member.partitions == 0).count();
    let without = if idle == 0 { String::new() } else { format!(", {idle} without partitions") };
    let assignor = if group.assignor.is_empty() { String::new() } else { format!(", {}", group.assignor) };
    writeln!(out, "group {}", summary.group)?;
    writeln!(out, "state {}", summary.state)?;
    writeln!(out, "protocol {}{assignor}", summary.protocol)?;
    writeln!(out, "broker {}", summary.broker)?;
    writeln!(out, "members {}{without}", group.members.len())?;
    for finding in &summary.findings {
        writeln!(out, "{}: {}", finding.reason, finding.message)?;
        writeln!(out, "  {}", finding.remedy)?;
    }
    print(&partition_rows(&group))
}

/// A row for each partition, and for each member that has none.
fn partition_rows(group: &Group) -> Vec<[String; 7]> {
    let members: BTreeMap<&String, &Member> = group.members.iter().map(|one| (&one.member, one)).collect();
    let named_at =
        |member: &Member| [member.instance.as_ref().unwrap_or(&member.member).clone(), member.host.clone()];
    let mut rows =
        vec![["topic", "partition", "committed", "end", "lag", "member", "host"].map(str::to_owned)];
    for row in &group.partitions {
        let owner = row.member.as_ref().and_then(|id| members.get(id).copied());
        let [member, host] = owner.map_or_else(|| ["-"; 2].map(str::to_owned), named_at);
        let [end, lag] = [row.end.map(Offset::raw), row.lag]
            .map(|value| value.map_or("?".to_owned(), |value| value.to_string()));
        rows.push([
            row.id.topic.to_string(),
            row.id.partition.to_string(),
            shown(row.committed.as_ref()),
            end,
            lag,
            member,
            host,
        ]);
    }
    for [member, host] in group.members.iter().filter(|member| member.partitions == 0).map(named_at) {
        let [topic, partition, committed, end, lag] = ["-"; 5].map(str::to_owned);
        rows.push([topic, partition, committed, end, lag, member, host]);
    }
    rows
}

fn shown(offset: Option<&Offset>) -> String {
    offset.map_or_else(|| "-".to_owned(), ToString::to_string)
}

async fn reset(options: Reset) -> Result<(), Failure> {
    let (group, bootstrap) = (options.named.group, options.named.bootstrap);
    let admin = Admin::new(bootstrap.cluster().await?);
    let before = match admin.group_offsets(&group).await {
        Ok(offsets) => offsets,
        Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => BTreeMap::new(),
        Err(error) => return Err(error.into()),
    };
    let mut topics: BTreeSet<TopicName> = options.topics.into_iter().collect();
    if topics.is_empty() {
        topics.extend(before.keys().map(|id| id.topic.clone()));
    }
    if topics.is_empty() {
        let why = format!("group '{group}' has committed nothing; say which topics with --topic");
        return Err(Failure::Usage(why));
    }
    let reader = consumer(&admin);
    let mut partitions: Vec<TopicPartition> = Vec::new();
    for topic in &topics {
        partitions.extend(ends::partitions(&reader, topic).await?);
    }
    let starts = ends::offsets(&reader, partitions.iter().cloned(), OffsetSpec::Earliest).await;
    let ends = ends::offsets(&reader, starts.known.keys().cloned(), OffsetSpec::Latest).await;
    let targets = match spec(&options.to) {
        Some(spec) => ends::offsets(&reader, ends.known.keys().cloned(), spec).await,
        None => ends::Ends::default(),
    };
    let mut after: BTreeMap<TopicPartition, Offset> = BTreeMap::new();
    for (id, end) in ends.known.iter().filter(|(id, _)| !targets.unknown.contains_key(*id)) {
        let start = starts.known.get(id).copied().unwrap_or(Offset::ZERO);
        // Without a record after that time, the group resumes at the end.
        let offset = match options.to.to_offset {
            Some(offset) => Offset::new(offset.clamp(start.raw(), end.raw())),
            None => targets.known.get(id).copied().filter(|offset| offset.raw() >= 0).unwrap_or(*end),
        };
        after.insert(id.clone(), offset);
    }
    let missing: Vec<String> =
        [&starts, &ends, &targets].into_iter().filter_map(ends::Ends::missing).collect();
    if after.is_empty() && !missing.is_empty() {
        return Err(Failure::Failed(missing.join("; ")));
    }
    if options.execute {
        admin.set_group_offsets(&group, &after).await.map_err(|error| match error.code() {
            Some(ErrorCode::UNKNOWN_MEMBER_ID) => Failure::Failed(format!(
                "group '{group}' has members; stop them first, then reset its offsets"
            )),
            _ => Failure::from(error),
        })?;
    }
    let mut rows = vec![["topic", "partition", "committed", "new"].map(str::to_owned)];
    rows.extend(partitions.iter().map(|id| {
        let new = after.get(id).map_or_else(|| "?".to_owned(), ToString::to_string);
        [id.topic.to_string(), id.partition.to_string(), shown(before.get(id)), new]
    }));
    print(&rows)?;
    if !options.execute {
        let mut out = terminal::stdout();
        writeln!(out, "nothing was changed; add --execute to make it so")?;
    }
    if missing.is_empty() { Ok(()) } else { Err(Failure::Failed(missing.join("; "))) }
}

/// The position to look up; none for an explicit offset.
fn spec(to: &ResetTarget) -> Option<OffsetSpec> {
    if to.to_earliest {
        return Some(OffsetSpec::Earliest);
    }
    if to.to_latest {
        return Some(OffsetSpec::Latest);
    }
    let ago = to.by_duration.map(|duration| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let at = now.saturating_sub(duration).as_millis();
        Timestamp::new(i64::try_from(at).unwrap_or(i64::MAX))
    });
    to.to_time.or(ago).map(OffsetSpec::At)
}

async fn delete(named: Named) -> Result<(), Failure> {
    let admin = Admin::new(named.bootstrap.cluster().await?);
    admin.delete_group(&named.group).await.map_err(|error| match error.code() {
        Some(ErrorCode::NON_EMPTY_GROUP) => {
            Failure::Failed(format!("group '{}' has members; stop them first", named.group))
        }
        _ => Failure::from(error),
    })
}

fn print<const N: usize>(rows: &[[String; N]]) -> Result<(), Failure> {
    let mut out = terminal::stdout();
    super::table::print(&mut out, rows)?;
    Ok(out.flush()?)
}
