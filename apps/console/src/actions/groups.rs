//! The fixes for a stuck group: new offsets, a skipped record, a removed member, an aborted transaction.

use std::collections::BTreeMap;

use loggos_inspect::model::group::Group;
use loggos_inspect::model::humanize::count;
use loggos_inspect::{EARLIEST, Inspector, LATEST};
use loggos_protocol::facts::ClientName;
use loggos_protocol::ids::{GroupId, Offset, PartitionId, TopicPartition, TransactionalId};

use super::plan::Plan;
use crate::link::Link;
use crate::request::{Error, Request, Result};
use crate::{record_query, widgets};

/// Running members would overwrite new offsets, so brokers reject them.
fn active_members_obstacle(group: &Group) -> Option<String> {
    let members = count(group.members.len(), "member");
    (!group.members.is_empty())
        .then(|| format!("The group still has {members}. Stop its consumers, and then confirm."))
}

fn commit(
    request: &Request,
    group: &Group,
    title: String,
    offsets: BTreeMap<TopicPartition, Offset>,
) -> Result<Plan> {
    let before: BTreeMap<_, _> =
        group.partitions.iter().filter_map(|row| Some((&row.id, row.committed?))).collect();
    let step = |(id, after)| {
        format!("{id}: {} → {after}", before.get(id).map_or("none".to_owned(), Offset::to_string))
    };
    let steps = offsets.iter().map(step).collect();
    let (admin, id) = (request.admin()?, group.summary.group.clone());
    let run = async move { Ok(admin.set_group_offsets(&id, &offsets).await?) };
    Ok(Plan::new(title, Link::group(&group.summary.group), run)
        .steps(steps)
        .obstacle(active_members_obstacle(group)))
}

pub async fn set_offsets(request: &Request, id: GroupId) -> Result<Plan> {
    let inspector = request.inspect().await?;
    let group = inspector.group(&id).await?;
    let topics = match request.given("topic") {
        Some(_) => vec![request.topic("topic")?],
        None => group.by_topic().map(|(topic, _)| topic.clone()).collect(),
    };
    let mut ids = Vec::new();
    for topic in &topics {
        ids.extend(record_query::partitions(request, &inspector, topic)?);
    }
    if ids.is_empty() {
        return Err(Error::invalid("topic", "the group has committed nothing, so name one"));
    }
    let offsets = targets(request, &inspector, &ids).await?;
    commit(request, &group, format!("Set the offsets of group {id} to {}", request.text("to")), offsets)
}

/// The offset that the parameter `to` means in each partition, or the nearest that exists.
async fn targets(
    request: &Request,
    inspector: &Inspector,
    ids: &[TopicPartition],
) -> Result<BTreeMap<TopicPartition, Offset>> {
    let (at, least) = match request.required("to")?.trim().to_ascii_lowercase().as_str() {
        "earliest" | "beginning" => (EARLIEST, 0),
        "latest" | "end" => (LATEST, 0),
        digits if digits.bytes().all(|byte| byte.is_ascii_digit()) => {
            (EARLIEST, request.required_number("to")?)
        }
        _ => (request.time("to")?.unwrap_or(LATEST), 0),
    };
    // The ends first: a record that arrives in between must not be skipped.
    let (ends, found) = (inspector.offsets(ids, LATEST).await, inspector.offsets(ids, at).await);
    let target = |id: &TopicPartition| match found.get(id).zip(ends.get(id)) {
        Some((found, end)) if found.raw() < 0 => Ok((id.clone(), *end)),
        Some((found, end)) => Ok((id.clone(), Offset::new(least).max(*found).min(*end))),
        None => Err(Error::unavailable(format_args!("no leader responds for {id}"))),
    };
    ids.iter().map(target).collect()
}

pub async fn skip(request: &Request, id: GroupId) -> Result<Plan> {
    let partition =
        TopicPartition::new(request.topic("topic")?, PartitionId::new(request.required_number("partition")?));
    let offset = Offset::new(request.required_number("offset")?);
    let group = request.inspect().await?.group(&id).await?;
    let row = group.partitions.iter().find(|row| row.id == partition && row.lag > Some(0));
    if row.and_then(|row| row.next_offset()) != Some(offset) {
        return Err(Error::conflict(format_args!(
            "record {offset} of {partition} is not the next one of group {id}"
        )));
    }
    let title = format!("Skip record {offset} of {partition} for group {id}");
    let plan = commit(request, &group, title, [(partition, offset.next())].into())?;
    Ok(plan.warning("The group won't process this record. It stays in the topic."))
}

pub async fn remove_member(request: &Request, id: GroupId) -> Result<Plan> {
    let (inspector, member_id) = (request.inspect().await?, request.required("member")?);
    let group = inspector.group(&id).await?;
    let member = group.members.iter().find(|member| member.member == member_id);
    let member =
        member.ok_or_else(|| Error::not_found(format_args!("group {id} has no member {member_id}")))?;
    let (coordinator, group_id, removed) = (group.summary.broker, id.clone(), member.clone());
    let run = async move {
        let (member, instance, reason) =
            (&removed.member, removed.instance.as_deref(), "removed in the console");
        let result =
            inspector.try_call(coordinator, |admin| admin.remove_member(&group_id, member, instance, reason));
        Ok(result.await.ok_or_else(|| Error::unavailable(inspector.missing().join("; ")))??)
    };
    let title = format!("Remove {} from group {id}", ClientName::new(&member.client_id, &member.host));
    let warning = "The other members take over its partitions. If it is still running, it joins again.";
    Ok(Plan::new(title, Link::group(&id), run).warning(warning))
}

pub async fn delete(request: &Request, id: GroupId) -> Result<Plan> {
    let (admin, group) = (request.admin()?, request.inspect().await?.group(&id).await?);
    let steps =
        group.partitions.iter().filter_map(|row| Some(format!("{}: {}", row.id, row.committed?))).collect();
    let title = format!("Delete group {id} with its committed offsets");
    let plan = Plan::new(title, Link::to("groups"), async move { Ok(admin.delete_group(&id).await?) });
    Ok(plan.steps(steps).obstacle(active_members_obstacle(&group)).confirmed_by(group.summary.group.as_str()))
}

pub async fn abort_transaction(request: &Request) -> Result<Plan> {
    let (admin, id) = (request.admin()?, TransactionalId::new(request.required("id")?));
    let transaction = admin.describe_transaction(&id).await?;
    let started = transaction.started.filter(|_| transaction.listing.state == "Ongoing");
    let started = started.ok_or_else(|| Error::conflict(format_args!("{id} has no open transaction")))?;
    let title = format!("Abort transaction {id}, which began at {} UTC", widgets::timestamp(started));
    let plan = Plan::new(title, Link::to(""), async move { Ok(admin.fence_producer(&id).await.map(drop)?) });
    let steps = transaction.partitions.iter().map(ToString::to_string).collect();
    Ok(plan
        .steps(steps)
        .warning("Its records in these partitions are discarded, and its producer must restart."))
}
