//! `loggos group`: list and describe. The other subcommands have files of their own.

use std::collections::BTreeMap;
use std::io::Write;

use clap::{Args, Subcommand};
use loggos_inspect::model::group::{Group, Member, PartitionLag};
use loggos_inspect::model::{humanize, share};
use loggos_inspect::{Inspector, Scope};
use loggos_protocol::ids::{GroupId, Offset};
use loggos_runtime::options::{Bootstrap, now};
use loggos_runtime::terminal;
use serde_json::json;

use crate::json::{self, Shown};
use crate::{Failure, group_configure, group_delete, group_pause, group_redrive, group_reset, output, table};

/// The subcommands of `loggos group`.
#[derive(Subcommand)]
pub enum Command {
    /// Print the groups: name, protocol, state
    List(Shown<List>),
    /// Print a group's members, their partitions, the lag, and why it is stuck
    Describe(Shown<Named>),
    /// Reset a group's committed offsets; only a preview unless you add --execute
    #[command(alias = "seek", after_help = group_reset::EXAMPLES)]
    ResetOffsets(Box<With<group_reset::Options>>),
    /// Pause a group: revoke its consumers' partitions, without stopping the consumers
    #[command(after_help = group_pause::EXAMPLES)]
    Pause(With<group_pause::Options>),
    /// End a group's pause
    Resume(Named),
    /// Change a group's configs, such as its back-off and its dead-letter topic, or print them
    Configure(With<group_configure::Options>),
    /// Deliver a share group's dead letters again, except those that an earlier redrive has delivered
    Redrive(With<group_redrive::Options>),
    /// Delete a group without members, all idle groups with a prefix, or a group's offsets in one topic
    Delete(With<group_delete::Options>),
}

/// Which groups to list.
#[derive(Args)]
pub struct List {
    /// Also print the members, the lag in records and in time, and the worst problem
    #[arg(long, short = 'l', alias = "wide")]
    long: bool,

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

/// A group, and the options of a subcommand.
#[derive(Args)]
pub struct With<T: Args> {
    #[command(flatten)]
    named: Named,

    #[command(flatten)]
    options: T,
}

fn group_name(text: &str) -> Result<GroupId, String> {
    if text.is_empty() { Err("a group has a name".to_owned()) } else { Ok(GroupId::new(text)) }
}

pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::List(options) => list(options).await,
        Command::Describe(named) => describe(named).await,
        Command::ResetOffsets(reset) => {
            let With { named, options } = *reset;
            group_reset::run(&named.bootstrap.admin().await?, &named.group, options).await
        }
        Command::Pause(With { named, options }) => {
            group_pause::pause(&named.bootstrap.admin().await?, &named.group, options).await
        }
        Command::Resume(named) => group_pause::resume(&named.bootstrap.admin().await?, &named.group).await,
        Command::Configure(With { named, options }) => {
            group_configure::run(&named.bootstrap.admin().await?, &named.group, options).await
        }
        Command::Redrive(With { named, options }) => {
            group_redrive::run(&named.bootstrap.admin().await?, &named.group, options).await
        }
        Command::Delete(With { named, options }) => {
            group_delete::run(&named.bootstrap.admin().await?, &named.group, options).await
        }
    }
}

async fn list(Shown { options, json }: Shown<List>) -> Result<(), Failure> {
    let admin = options.bootstrap.admin().await?;
    if json || options.long {
        let groups =
            Inspector::collect(admin.cluster(), async |inspector| Ok(inspector.groups(Scope::All).await))
                .await?;
        if json {
            return json::print(&groups.iter().map(|group| json!(group.summary)).collect());
        }

        let header = ["group", "protocol", "state", "members", "lag", "behind", "problem"];
        return table::show(header, groups.iter().map(long_row));
    }

    let groups = admin.list_groups().await?;
    let rows = groups.into_iter().map(|group| [group.id.to_string(), group.kind, group.state]);
    table::show(["group", "protocol", "state"], rows)
}

fn long_row(group: &Group) -> [String; 7] {
    let summary = &group.summary;
    let absent = || if group.partitions.iter().any(PartitionLag::is_counted) { "?" } else { "-" }.to_owned();
    [
        summary.group.to_string(),
        summary.protocol.clone(),
        summary.state.clone(),
        summary.member_count.to_string(),
        summary.lag.map_or_else(absent, |lag| lag.to_string()),
        summary.lag_seconds.map_or_else(absent, |seconds| humanize::duration(seconds.saturating_mul(1000))),
        summary.findings.first().map_or("-".to_owned(), |finding| finding.kind.to_string()),
    ]
}

async fn describe(Shown { options: named, json }: Shown<Named>) -> Result<(), Failure> {
    let admin = named.bootstrap.admin().await?;
    // This waits for a group that is moving to another coordinator.
    admin.describe_group(&named.group).await?;
    let group =
        Inspector::collect(admin.cluster(), async |inspector| inspector.group(&named.group).await).await?;
    if json {
        return json::print(&json!(group));
    }

    let summary = &group.summary;
    let mut out = terminal::stdout();
    let idle = group.members.iter().filter(|member| member.partitions == 0).count();
    let without = if idle == 0 { String::new() } else { format!(", {idle} without partitions") };
    let assignor = if group.assignor.is_empty() { String::new() } else { format!(", {}", group.assignor) };
    writeln!(out, "group {}", summary.group)?;
    writeln!(out, "state {}", summary.state)?;
    writeln!(out, "protocol {}{assignor}", summary.protocol)?;
    writeln!(out, "broker {}", summary.broker)?;
    writeln!(out, "members {}{without}", group.members.len())?;
    if let Some(order) = group.order {
        writeln!(out, "order {order}")?;
    }

    for finding in &summary.findings {
        writeln!(out, "{}: {}", finding.kind, finding.message)?;
        writeln!(out, "  {}", finding.remedy)?;
    }

    if group.is_share() {
        return print_share(&group);
    }

    // A member's id ends in a UUID, with which each row would wrap.
    let shows_client = output::is_terminal();
    let owner = if shows_client { "client" } else { "member" };
    let header = ["topic", "partition", "committed", "end", "lag", owner, "host"];
    table::show(header, partition_rows(&group, shows_client))
}

/// The partitions of a share group, and then its members, since several have each partition.
fn print_share(group: &Group) -> Result<(), Failure> {
    let header = [
        "topic",
        "partition",
        "start",
        "end",
        "lag",
        "acquired",
        "waiting",
        "blocked",
        "archiving",
        "oldest",
        "age",
        "deliveries",
        "holder",
    ];
    let rows = group.partitions.iter().map(|row| {
        let facts = row.share.as_ref();
        let oldest = facts.and_then(|facts| facts.oldest.as_ref());
        let age = share::oldest_open_seconds(row, now()).map(|seconds| humanize::duration(seconds * 1000));
        [
            row.id.topic.to_string(),
            row.id.partition.to_string(),
            shown(row.committed),
            shown(row.end),
            shown(row.lag),
            shown(facts.map(|facts| facts.acquired)),
            shown(facts.map(|facts| facts.waiting)),
            shown(facts.and_then(|facts| facts.blocked)),
            shown(facts.map(|facts| facts.archiving)),
            shown(oldest.map(|record| record.offset)),
            shown(age),
            shown(oldest.map(|record| record.delivery_count)),
            shown(share::holder(group, row)),
        ]
    });
    // Scripts that were written for a group without order find its columns by their position.
    let hidden = if share::is_ordered(group) { None } else { Some("blocked") };
    table::show_without(hidden, header, rows)?;

    let row = |one: &Member| {
        [one.member.clone(), one.client_id.clone(), one.host.clone(), one.partitions.to_string()]
    };
    let header = ["member", "client", "host", "partitions"];
    if group.members.is_empty() { Ok(()) } else { table::show(header, group.members.iter().map(row)) }
}

/// A row for each partition, and for each member that has none.
fn partition_rows(group: &Group, shows_client: bool) -> Vec<[String; 7]> {
    let members: BTreeMap<&String, &Member> = group.members.iter().map(|one| (&one.member, one)).collect();
    let name_and_host = |member: &Member| {
        let id = if shows_client { &member.client_id } else { &member.member };
        [member.instance.as_ref().unwrap_or(id).clone(), member.host.clone()]
    };

    let mut rows = Vec::new();
    for row in &group.partitions {
        let owner = row.member.as_ref().and_then(|id| members.get(id).copied());
        let [member, host] = owner.map_or_else(|| ["-"; 2].map(str::to_owned), name_and_host);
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

    for [member, host] in group.members.iter().filter(|member| member.partitions == 0).map(name_and_host) {
        let [topic, partition, committed, end, lag] = ["-"; 5].map(str::to_owned);
        rows.push([topic, partition, committed, end, lag, member, host]);
    }
    rows
}

fn shown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}
