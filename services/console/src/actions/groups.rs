//! The fixes for a stuck group: new offsets, a skipped record, a pause, a removed member, an aborted
//! transaction.

use std::time::Duration;

use loggos_client::OffsetSpec;
use loggos_client::admin::GroupPause;
use loggos_inspect::model::group::Group;
use loggos_inspect::model::humanize::{self, count, some_of};
use loggos_inspect::model::pause::until_text;
use loggos_inspect::pause::{self, Pause, check_pausable};
use loggos_inspect::reset::{Offsets, ResetPlan, ResetTarget};
use loggos_inspect::{EARLIEST, Inspector, LATEST, Uncommitted, remove_topic, select_removable_topic};
use loggos_protocol::facts::ClientName;
use loggos_protocol::ids::{GroupId, Offset, PartitionId, TopicPartition, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::transaction::TransactionState;
use loggos_runtime::instant;

use super::plan::{self, Plan};
use crate::link::Link;
use crate::record_query;
use crate::request::{Error, Request, Result};

/// How long an action waits for members to give up their partitions. That outlasts the default session of a
/// member that has crashed, and the whole action has a minute.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(50);

/// Running members would overwrite new offsets, so brokers reject them.
fn active_members_obstacle(group: &Group) -> Option<String> {
    let members = count(group.members.len(), "member");
    (!group.members.is_empty())
        .then(|| format!("The group still has {members}. Stop its consumers, and then confirm."))
}

/// Finds out what a pause has to commit first, and what it could lose.
async fn find_uncommitted(
    request: &Request,
    inspector: &Inspector,
    id: &GroupId,
    status: &GroupPause,
) -> Result<Uncommitted> {
    let mut uncommitted = inspector.uncommitted(id, status).await?;
    if request.flag("allow_data_loss")? {
        uncommitted.allow_data_loss();
    }
    Ok(uncommitted)
}

/// Why a pause is refused that could lose records, unless the user accepts that.
fn data_loss_obstacle(request: &Request, uncommitted: &Uncommitted) -> Result<Option<String>> {
    if request.flag("allow_data_loss")? {
        return Ok(None);
    }

    let Some(mut risk) = uncommitted.risk() else { return Ok(None) };
    let remedies = uncommitted.remedies();
    if !remedies.is_empty() {
        risk += &format!(" ({})", remedies.join("; "));
    }
    Ok(Some(format!("The {risk}. Or pass \"allow_data_loss\" to pause it anyway.")))
}

fn committed(group: &Group) -> Offsets {
    group.partitions.iter().filter_map(|row| Some((row.id.clone(), row.committed?))).collect()
}

/// A change of a group's offsets.
struct Move {
    title: String,
    offsets: Offsets,
    /// What it skips and replays.
    warning: String,
    /// Whether a running group is paused for it.
    may_pause: bool,
    /// Whether it is meant only for the records at which the group stands.
    is_skip: bool,
}

/// The plan covers the old offsets too. So its confirmation fails if the group has moved since the preview,
/// and would skip or replay other records than the user saw. Only a reset of a running group can't wait for
/// offsets that stand still.
async fn commit(request: &Request, inspector: &Inspector, group: &Group, change: Move) -> Result<Plan> {
    let Move { title, offsets, mut warning, may_pause, is_skip } = change;
    let before = committed(group);
    let step = |(id, after)| {
        format!("{id}: {} → {after}", before.get(id).map_or("none".to_owned(), Offset::to_string))
    };
    let steps: Vec<String> = offsets.iter().map(step).collect();

    let admin = request.admin()?;
    let id = group.summary.group.clone();
    let mut covered = steps.concat();
    let mut obstacle = None;
    let mut pause = None;
    let mut starts = Offsets::new();
    let status = admin.group_pause(&id).await?;
    if group.pause.is_some() {
        warning += " The group stays paused.";
        pause = Some(Pause::existing(&admin, &id));
    } else if let Some(running) = active_members_obstacle(group) {
        match &status.obstacle {
            Some(reason) => obstacle = Some(format!("{running} It can't be paused: {reason}.")),
            None if !may_pause => {
                obstacle = Some(format!("{running} Or pass \"pause\" to pause it meanwhile."))
            }
            None => {
                warning += " The group is running, so it is paused for the change, and then resumed.";
                warning += &format!(
                    " A member that hangs in its handler can't pause: the change then fails after {} s, so remove or \
                     restart such a member first.",
                    PAUSE_TIMEOUT.as_secs()
                );
                pause = Some(Pause::temporary(&admin, &id));

                let mut uncommitted = find_uncommitted(request, inspector, &id, &status).await?;
                uncommitted.exclude(&offsets);
                obstacle = data_loss_obstacle(request, &uncommitted)?;
                for sentence in [uncommitted.notes(), uncommitted.warnings()].concat() {
                    warning += &format!(" {sentence}");
                }
                starts = uncommitted.empty;

                if !is_skip {
                    warning += " Until then it reads on, so the numbers may change.";
                    covered = offsets.keys().map(ToString::to_string).collect();
                }
            }
        }
    } else if let Some(sentence) = pause::standalone_warning(&id, &status) {
        warning += &format!(" {sentence}");
    }

    let is_share = group.is_share();
    let run = async move {
        let Some(mut pause) = pause else {
            return pause::set_offsets(&admin, &id, is_share, &offsets, None).await.map_err(Error::from);
        };

        let change = async {
            pause.commit_starts(&starts).await?;
            pause.wait(PAUSE_TIMEOUT).await?;
            if is_skip {
                // Members commit as they give up their partitions.
                check_unmoved(&offsets, &before, &pause::offsets_of(&admin, &id, is_share).await?)?;
            }
            pause.set_offsets(is_share, &offsets).await.map_err(Error::from)
        };
        let result = change.await;

        let released = pause.release().await;
        result?;
        released.map_err(|error| {
            let seconds = pause::LEASE.as_secs();
            Error::unavailable(format_args!(
                "the offsets are set, and the group resumes within {seconds} s: {error}"
            ))
        })
    };

    Ok(Plan::new(title, Link::group(&group.summary.group), run)
        .covering(covered)
        .steps(steps)
        .warning(warning)
        .obstacle(obstacle))
}

/// Fails unless the group stands where it stood `before`, in each partition of a skip.
fn check_unmoved(skips: &Offsets, before: &Offsets, now: &Offsets) -> Result<()> {
    for (id, after) in skips {
        // A member that gives up the partition may commit the offset of the very record that is skipped.
        let is_at_record = now.get(id) == Some(&after.plus(-1));
        if now.get(id) != before.get(id) && !is_at_record {
            return Err(Error::conflict(format_args!(
                "the group has moved on in {id} while it was being paused, so nothing was skipped"
            )));
        }
    }
    Ok(())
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
    ids.sort();
    ids.dedup();

    let (mut offsets, caveat) = targets(request, &inspector, &ids).await?;
    // A confirmation takes the preview's offsets: `end` would by now skip more records.
    if let Some(pins) = plan::carried(request, offsets.len()) {
        for (offset, pin) in offsets.values_mut().zip(pins) {
            *offset = Offset::new(pin);
        }
    }

    let mut sentences = Vec::from_iter(caveat);
    sentences.extend(inspector.preview_offsets(&committed(&group), &offsets).await);
    let pins = offsets.values().map(|offset| offset.raw()).collect();
    let title = format!("Set the offsets of group {id} to {}", request.text("to"));
    let may_pause = request.flag("pause")?;
    let change = Move { title, offsets, warning: sentences.join(" "), may_pause, is_skip: false };
    Ok(commit(request, &inspector, &group, change).await?.carrying(pins))
}

/// The offset that the parameter `to` means in each partition or the nearest that exists, and a sentence if
/// `to` may not be what the user meant.
async fn targets(
    request: &Request,
    inspector: &Inspector,
    ids: &[TopicPartition],
) -> Result<(Offsets, Option<String>)> {
    let invalid = |why| Error::invalid("to", why);
    let position = instant::position(request.required("to")?, inspector.now).map_err(invalid)?;
    let look_up = |ids: Vec<TopicPartition>, spec| async move {
        let OffsetSpec::At(time) = spec else {
            return inspector.offsets(&ids, if spec == OffsetSpec::Latest { LATEST } else { EARLIEST }).await;
        };
        // Where no record is that new, the target lies beyond the end.
        let found = inspector.offsets(&ids, time).await.into_iter();
        found.map(|(id, at)| (id, if at.raw() < 0 { Offset::new(i64::MAX) } else { at })).collect()
    };

    let plan = ResetPlan::new(ids.to_vec(), ResetTarget::Position(position), inspector.now, look_up);
    let ResetPlan { offsets, short, .. } = plan.await.map_err(invalid)?;
    if let Some(id) = ids.iter().find(|id| !offsets.contains_key(id)) {
        return Err(Error::unavailable(format_args!("no leader responds for {id}")));
    }

    let caveat = match position {
        OffsetSpec::At(time) => {
            let future = if time > inspector.now { ", which is in the future" } else { "" };
            Some(format!("That is {}{future}.", humanize::time(time, "%Y-%m-%d %H:%M:%S UTC")))
        }
        OffsetSpec::Exactly(offset) if !short.is_empty() => {
            let short = some_of(&Vec::from_iter(short.iter().map(|(id, end)| format!("{id} ({end})"))));
            Some(format!("Offset {offset} is beyond the end of {short}, so the group goes to the end."))
        }
        _ => None,
    };
    Ok((offsets, caveat))
}

pub async fn skip(request: &Request, id: GroupId) -> Result<Plan> {
    let partition =
        TopicPartition::new(request.topic("topic")?, PartitionId::new(request.required_number("partition")?));
    let offset = Offset::new(request.required_number("offset")?);
    let inspector = request.inspect().await?;
    let group = inspector.group(&id).await?;
    if group.is_share() {
        // A new start offset would also deliver the finished records after it again.
        return Err(Error::conflict(format_args!(
            "{id} is a share group, in which a member rejects a record"
        )));
    }

    let row = group.partitions.iter().find(|row| row.id == partition && row.lag > Some(0));
    if row.and_then(|row| row.next_offset()) != Some(offset) {
        return Err(Error::conflict(format_args!(
            "record {offset} of {partition} is not the next one of group {id}"
        )));
    }

    let title = format!("Skip record {offset} of {partition} for group {id}");
    let skipped = inspector.span(&[(partition.clone(), offset..offset.next())]).await.text(inspector.now);
    let warning = format!("Skips {skipped}. The group won't process it, and it stays in the topic.");
    let offsets = [(partition, offset.next())].into();
    commit(request, &inspector, &group, Move { title, offsets, warning, may_pause: true, is_skip: true })
        .await
}

pub async fn pause(request: &Request, id: GroupId) -> Result<Plan> {
    let duration = request.given("for").map(instant::duration).transpose();
    let duration = duration.map_err(|why| Error::invalid("for", why))?;
    if duration.is_some_and(|duration| duration < Duration::from_secs(1)) {
        return Err(Error::invalid("for", "it must be at least 1s"));
    }

    let admin = request.admin()?;
    let inspector = request.inspect().await?;
    let mut group = inspector.group(&id).await?;
    let status = admin.group_pause(&id).await?;
    let uncommitted = find_uncommitted(request, &inspector, &id, &status).await?;
    let mut obstacle = check_pausable(&id, &status).err().map(|error| error.to_string());
    // In a group that is paused already, the consumers have no positions left to lose.
    if obstacle.is_none() && status.until.is_none() {
        obstacle = data_loss_obstacle(request, &uncommitted)?;
    }
    let until = pause::end_of(status.now, duration);

    let mut sentences = vec!["Its members stay in the group, and get no records.".to_owned()];
    if let Some(earlier) = status.until {
        sentences.push(format!("This replaces the pause {}.", until_text(earlier, status.now)));
    }
    sentences.extend(uncommitted.notes());
    sentences.extend(uncommitted.warnings());
    sentences.extend(inspector.preview_pause(&mut group, until).await);

    let title = match request.given("for") {
        Some(text) => format!("Pause group {id} for {text}"),
        None => format!("Pause group {id} until it is resumed"),
    };
    let back = Link::group(&id);
    let run = async move {
        let mut pause = Pause::existing(&admin, &id);
        pause.commit_starts(&uncommitted.empty).await?;
        admin.pause_group(&id, until).await?;
        pause.wait(PAUSE_TIMEOUT).await.map_err(Error::from)
    };
    Ok(Plan::new(title, back, run).warning(sentences.join(" ")).obstacle(obstacle))
}

pub async fn resume(request: &Request, id: GroupId) -> Result<Plan> {
    let admin = request.admin()?;
    let status = admin.group_pause(&id).await?;
    if status.until.is_none() {
        return Err(Error::conflict(format_args!("group {id} is not paused")));
    }

    // Retention may have passed a commit during the pause. The group is resumed even if the lookup fails.
    let mut sentences =
        vec!["Its members get their partitions back, and go on from the committed offsets.".to_owned()];
    if let Ok(inspector) = request.inspect().await
        && let Ok(uncommitted) = inspector.uncommitted(&id, &status).await
    {
        sentences.extend(uncommitted.warnings());
    }

    let title = format!("Resume group {id}");
    let plan = Plan::new(title, Link::group(&id), async move { Ok(admin.resume_group(&id).await?) });
    Ok(plan.warning(sentences.join(" ")))
}

pub async fn remove_member(request: &Request, id: GroupId) -> Result<Plan> {
    let inspector = request.inspect().await?;
    let member_id = request.required("member")?;
    let group = inspector.group(&id).await?;
    let member = group.members.iter().find(|member| member.member == member_id);
    let member =
        member.ok_or_else(|| Error::not_found(format_args!("group {id} has no member {member_id}")))?;

    let coordinator = group.summary.broker;
    let group_id = id.clone();
    let removed = member.clone();
    let run = async move {
        let member = &removed.member;
        let instance = removed.instance.as_deref();
        let reason = "removed in the console";
        let result =
            inspector.try_call(coordinator, |admin| admin.remove_member(&group_id, member, instance, reason));
        match result.await.ok_or_else(|| Error::unavailable(inspector.missing().join("; ")))? {
            // No broker runs a group of message streams, whose members register themselves.
            Err(error) if error.code() == Some(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) => {
                Err(Error::conflict(
                    "a member of a group of message streams can't be removed; stop its process, and it leaves when its \
                 session ends",
                ))
            }
            outcome => Ok(outcome?),
        }
    };

    let title = format!("Remove {} from group {id}", ClientName::new(&member.client_id, &member.host));
    let warning = "The other members take over its partitions. If it is still running, it joins again.";
    Ok(Plan::new(title, Link::group(&id), run).audited_here().warning(warning))
}

pub async fn delete(request: &Request, id: GroupId) -> Result<Plan> {
    let admin = request.admin()?;
    let inspector = request.inspect().await?;
    let mut group = inspector.group(&id).await?;

    // An empty `topic` is an error, since it must not stand for the whole group.
    let plan = if request.link.params.contains_key("topic") {
        let topic = request.topic("topic")?;
        select_removable_topic(&admin, &mut group, &topic).await?;

        let title = format!("Take topic {topic} out of group {id}, with its committed offsets");
        let selected = group.clone();
        Plan::new(title, Link::group(&id), async move { Ok(remove_topic(&admin, &selected, &topic).await?) })
    } else {
        let title = format!("Delete group {id} with its committed offsets");
        Plan::new(title, Link::to("groups"), async move { Ok(admin.delete_group(&id).await?) })
            .obstacle(active_members_obstacle(&group))
    };

    let steps: Vec<String> = committed(&group).iter().map(|(id, offset)| format!("{id}: {offset}")).collect();
    let plan = plan.warning(inspector.preview_group_deletion(&group).await);
    Ok(plan.covering(steps.concat()).steps(steps).confirmed_by(group.summary.group.as_str()))
}

pub async fn abort_transaction(request: &Request) -> Result<Plan> {
    let admin = request.admin()?;
    let id = TransactionalId::new(request.required("id")?);
    let transaction = admin.describe_transaction(&id).await?;
    let started = if transaction.listing.state == TransactionState::Ongoing.name() {
        transaction.started
    } else {
        None
    };
    let started = started.ok_or_else(|| Error::conflict(format_args!("{id} has no open transaction")))?;
    let started = humanize::time(started, "%Y-%m-%d %H:%M:%S%.3f UTC");

    let title = format!("Abort transaction {id}, which began at {started}");
    let plan = Plan::new(title, Link::to(""), async move { Ok(admin.fence_producer(&id).await.map(drop)?) });
    let steps = transaction.partitions.iter().map(ToString::to_string).collect();
    Ok(plan
        .audited_here()
        .steps(steps)
        .warning("Its records in these partitions are discarded, and its producer must restart."))
}
