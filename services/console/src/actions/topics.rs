//! Creating, growing, configuring and deleting topics.

use std::collections::BTreeMap;

use loggos_client::OffsetSpec;
use loggos_client::admin::{ConfigChange, ConfigOwner, NewTopic};
use loggos_inspect::model::humanize::{self, count, some_of};
use loggos_inspect::model::{impact, undo};
use loggos_inspect::{Inspector, OffsetRange, Scope, TopicDeletion, remark_on_compaction_lag};
use loggos_protocol::ids::{Offset, TopicName, TopicPartition};
use loggos_runtime::options::pair;
use loggos_runtime::{config_units, instant};

use super::plan::{self, Plan};
use crate::link::Link;
use crate::record_query;
use crate::request::{Error, Request, Result, require};

/// A config's value, in which `7d` may stand for milliseconds and `50MB` for bytes.
fn config_value(name: &str, typed: &str) -> Result<String> {
    config_units::to_number(name, typed.trim()).map_err(|why| Error::invalid(name, why))
}

pub async fn create(request: &Request) -> Result<Plan> {
    let admin = request.admin()?;
    let name = request.topic("name")?;
    let mut configs = BTreeMap::new();
    for line in request.text("configs").lines().filter(|line| !line.trim().is_empty()) {
        let (key, value) =
            pair(line).map_err(|why| Error::invalid("configs", format_args!("'{line}': {why}")))?;
        configs.insert(key.trim().to_owned(), config_value(key.trim(), &value)?);
    }

    let partitions = request.number("partitions")?;
    let replication_factor = request.number::<i16>("replication_factor")?;
    if request.inspect().await?.metadata.topics.contains_key(&name) {
        return Err(Error::conflict(format_args!("topic {name} exists already")));
    }

    let or_default =
        |value: Option<i32>| value.map_or("the brokers' default".to_owned(), |value| value.to_string());
    let mut steps = vec![
        format!("Partitions: {}", or_default(partitions)),
        format!("Replication factor: {}", or_default(replication_factor.map(i32::from))),
    ];
    for (key, value) in &configs {
        steps.push([vec![format!("{key}={value}")], impact::meaning(key, value)].concat().join(" – "));
    }

    let topic = NewTopic { name: name.clone(), partitions, replication_factor, configs };
    let validation = {
        let (admin, topic) = (admin.clone(), topic.clone());
        async move { admin.validate_topic(&topic).await }
    };
    let run = async move { Ok(admin.create_topic(&topic).await?) };
    Ok(Plan::new(format!("Create topic {name}"), Link::topic(&name), run)
        .steps(steps)
        .validated_by(validation))
}

pub async fn add_partitions(request: &Request, name: TopicName) -> Result<Plan> {
    let admin = request.admin()?;
    let requested = request.required_number::<i32>("count")?;
    let current = request.inspect().await?.partitions(&name)?.len();
    if requested as usize <= current {
        return Err(Error::invalid(
            "count",
            format_args!("{name} has {}, and can only grow", count(current, "partition")),
        ));
    }

    let title = format!("Grow topic {name} from {current} to {requested} partitions");
    let back = Link::topic(&name);
    let validation = {
        let (admin, name) = (admin.clone(), name.clone());
        async move { admin.validate_partitions(&name, requested).await }
    };
    let run = async move { Ok(admin.create_partitions(&name, requested).await?) };
    Ok(Plan::new(title, back, run)
        .validated_by(validation)
        .warning("Keys will move to other partitions, and partitions can't be removed again."))
}

/// Sets or resets one config of a topic or a broker.
pub async fn set_config(request: &Request, owner: ConfigOwner) -> Result<Plan> {
    let admin = request.admin()?;
    let name = request.required("name")?;
    let inspector = request.inspect().await?;
    let value = if request.flag("reset")? { None } else { Some(config_value(name, request.text("value"))?) };

    let current = inspector.all_configs(owner.clone()).await.into_iter().find(|one| one.name == name);
    let current = current
        .ok_or_else(|| Error::not_found(format_args!("there is no config {name} that you may see")))?;
    require(!current.sensitive, "the console doesn't set secrets, because it logs each change")?;

    let settings = [(name, value.as_deref())];
    let mut preview = inspector.preview_configs(&owner, &settings).await;
    if let ConfigOwner::Topic(topic) = &owner {
        preview.sentences.extend(remark_on_compaction_lag(&admin, topic, &settings).await);
    }
    let (after, change) = match value {
        Some(value) => (format!("\"{value}\""), ConfigChange::Set(name.to_owned(), value)),
        None => ("its default".to_owned(), ConfigChange::Delete(name.to_owned())),
    };
    let (kind, of) = match &owner {
        ConfigOwner::Topic(topic) => ("topic", topic.to_string()),
        ConfigOwner::Broker(id) => ("broker", id.to_string()),
    };
    let title =
        format!("Change {name} of {kind} {of} from \"{}\" to {after}", current.value.unwrap_or_default());

    let began = inspector.now;
    let deletes = preview.deletes;
    let validation = {
        let (admin, owner, change) = (admin.clone(), owner.clone(), change.clone());
        async move { admin.validate_configs(&owner, &[change]).await }
    };
    let run = async move {
        let undo = admin.alter_configs_with_undo(&owner, &[change]).await?;
        Ok(match (owner, undo) {
            (ConfigOwner::Topic(topic), Some(undo)) if deletes => {
                Some(undo::of_retention(&topic, undo, began))
            }
            _ => None,
        })
    };
    let mut plan = Plan::with_undo(title, Link::to(&request.link.path), run)
        .validated_by(validation)
        .covering(deletes.to_string());
    if !preview.sentences.is_empty() {
        plan = plan.warning(preview.sentences.join(" "));
    }
    // Scripts have always changed configs without `confirm`.
    Ok(if preview.deletes && !request.is_api { plan.confirmed_by(&of) } else { plan })
}

pub async fn delete(request: &Request, name: TopicName) -> Result<Plan> {
    let admin = request.admin()?;
    let inspector = request.inspect().await?;
    let TopicDeletion { partitions, ranges, records, is_tiered } =
        inspector.preview_topic_deletion(&name).await?;
    let refusal = inspector.topic_deletion_refusal(&name).await;

    let mut steps = vec![format!("It has {}.", count(partitions, "partition"))];
    if let Some(readers) = inspector.readers(Scope::Topic(&name)).await.get(&name) {
        steps.push(format!("It is read by {}.", some_of(readers)));
    }
    let mut warning = format!("Deletes {records}.");

    // A topic that is being written would outrun every preview, so the second one is open-ended.
    let is_open_ended = request.text("plan") == plan::OUTDATED || plan::carried(request, 1).is_some();
    let (ends, pins) = if is_open_ended {
        warning += " Records that are written until you confirm are deleted too.";
        (String::new(), vec![1])
    } else {
        (ranges.iter().map(|(id, log)| format!("{id}:{} ", log.end)).collect(), Vec::new())
    };

    let title = format!("Delete topic {name} with all its records");
    let id = inspector.metadata.topics.get(&name).map(|topic| topic.id.to_string()).unwrap_or_default();
    let deleted = name.clone();
    let run = async move {
        let undo = admin.delete_topic_with_undo(&deleted).await?;
        Ok(undo::of_topic(&deleted, is_tiered, undo))
    };
    let plan = Plan::with_undo(title, Link::to("topics"), run).steps(steps).warning(warning);
    let plan = plan.obstacle(refusal.map(|refusal| refusal.to_string()));
    // The confirmation fails if the topic was recreated since the preview, or has grown beyond `ends`. The
    // pin is no offset: it only tells the confirmation that its preview was open-ended.
    Ok(plan.covering(id + &ends).carrying(pins).confirmed_by(name.as_str()))
}

pub async fn delete_records(request: &Request, name: TopicName) -> Result<Plan> {
    let admin = request.admin()?;
    let inspector = request.inspect().await?;
    let ids = record_query::partitions(request, &inspector, &name)?;
    let (mut ranges, which) = ranges_before(request, &inspector, &ids).await?;
    if let Some(pins) = plan::carried(request, ranges.len()) {
        // The preview's offsets replace the current ones, so that newer records stay.
        for ((_, range), pin) in ranges.iter_mut().zip(pins) {
            range.end = Offset::new(pin);
        }
    }
    let pins = ranges.iter().map(|(_, range)| range.end.raw()).collect();
    ranges.retain(|(_, range)| !range.is_empty());

    let steps =
        ranges.iter().map(|(id, range)| format!("{id}: offsets {}–{}", range.start, range.end.plus(-1)));
    let steps = steps.collect();
    let mut warning = inspector.preview_deletion(&ranges).await;
    if let Ok(OffsetSpec::At(time)) = instant::position(request.text("before"), inspector.now) {
        let future = if time > inspector.now { ", which is in the future" } else { "" };
        warning += &format!(" The time is read as {}{future}.", humanize::time(time, "%F %T UTC"));
    }
    if !ranges.is_empty() {
        warning += &format!(" {}", inspector.preview_erasure(&name).await);
    }
    let refusal = if ranges.is_empty() { None } else { inspector.record_deletion_refusal(&name).await };

    let topic = name.clone();
    let began = inspector.now;
    let run = async move {
        let cutoffs = ranges.iter().map(|(id, range)| (id.partition, range.end)).collect();
        let deletion = admin.delete_topic_records(&topic, cutoffs).await;
        let undo = undo::of_deletion(&topic, &deletion, began);
        let Some(error) = deletion.error else { return Ok(undo) };

        let mut error = Error::from(error);
        if deletion.done > 0 {
            error.message += &format!("; {} of {} partitions were done before.", deletion.done, ranges.len());
        }
        error.message.extend(undo.map(|undo| format!(" {undo}")));
        Err(error)
    };

    let topic_id = inspector.metadata.topics.get(&name).map(|topic| topic.id);
    let plan = Plan::with_undo(format!("Delete the records of {name} {which}"), Link::topic(&name), run);
    let plan = plan.steps(steps).warning(warning).covering(format!("{topic_id:?}{ids:?}"));
    let plan = plan.obstacle(refusal.map(|refusal| refusal.to_string()));
    Ok(plan.carrying(pins).confirmed_by(name.as_str()))
}

/// The offsets of each partition that lie before the parameter `before`, and that in words.
async fn ranges_before(
    request: &Request,
    inspector: &Inspector,
    ids: &[TopicPartition],
) -> Result<(Vec<OffsetRange>, String)> {
    let before = request.required("before")?.trim();
    let invalid = |why| Error::invalid("before", why);
    let position = instant::position(before, inspector.now).map_err(invalid)?;

    let mut ranges = inspector.ranges(ids).await;
    let unavailable =
        || Error::unavailable(format_args!("some offsets are unknown: {}", inspector.missing().join("; ")));
    if ranges.len() < ids.len() {
        return Err(unavailable());
    }

    let which = match position {
        OffsetSpec::Earliest => return Err(Error::invalid("before", "no record lies before the beginning")),
        OffsetSpec::Latest => "up to its present end".to_owned(),
        OffsetSpec::Exactly(offset) => {
            let end = ranges.iter().map(|(_, log)| log.end).max().unwrap_or_default();
            instant::check_offset(offset, end, inspector.now).map_err(invalid)?;
            for (id, log) in &mut ranges {
                if offset > log.end {
                    return Err(Error::invalid("before", format_args!("{id} ends at offset {}", log.end)));
                }
                log.end = offset;
            }
            format!("before offset {offset}")
        }
        OffsetSpec::At(time) => {
            let young = inspector.offsets(ids, time).await;
            for (id, log) in &mut ranges {
                let young = *young.get(&*id).ok_or_else(unavailable)?;
                // A negative offset means that no record is that new. A failed lookup has no entry instead.
                log.end = if young.raw() < 0 { log.end } else { young.min(log.end) };
            }
            format!("before {before}")
        }
    };
    Ok((ranges, which))
}
