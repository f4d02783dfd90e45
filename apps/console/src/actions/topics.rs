//! Creating, growing, configuring and deleting topics.

use std::collections::BTreeMap;

use loggos_client::admin::{ConfigChange, ConfigOwner, NewTopic};
use loggos_inspect::model::humanize::{count, some_of};
use loggos_inspect::{EARLIEST, LATEST};
use loggos_protocol::ids::{Offset, TopicName};
use loggos_runtime::options::pair;

use super::plan::Plan;
use crate::link::Link;
use crate::record_query;
use crate::request::{Error, Request, Result, require};

pub async fn create(request: &Request) -> Result<Plan> {
    let (admin, name) = (request.admin()?, request.topic("name")?);
    let mut configs = BTreeMap::new();
    for line in request.text("configs").lines().filter(|line| !line.trim().is_empty()) {
        let (key, value) =
            pair(line).map_err(|why| Error::invalid("configs", format_args!("'{line}': {why}")))?;
        configs.insert(key.trim().to_owned(), value.trim().to_owned());
    }
    let (partitions, replication_factor) =
        (request.number("partitions")?, request.number::<i16>("replication_factor")?);
    if request.inspect().await?.metadata.topics.contains_key(&name) {
        return Err(Error::conflict(format_args!("topic {name} exists already")));
    }
    let or_default =
        |value: Option<i32>| value.map_or("the brokers' default".to_owned(), |value| value.to_string());
    let mut steps = vec![
        format!("Partitions: {}", or_default(partitions)),
        format!("Replication factor: {}", or_default(replication_factor.map(i32::from))),
    ];
    steps.extend(configs.iter().map(|(key, value)| format!("{key}={value}")));
    let topic = NewTopic { name: name.clone(), partitions, replication_factor, configs };
    let run = async move { Ok(admin.create_topic(&topic).await?) };
    Ok(Plan::new(format!("Create topic {name}"), Link::topic(&name), run).steps(steps))
}

pub async fn add_partitions(request: &Request, name: TopicName) -> Result<Plan> {
    let (admin, requested) = (request.admin()?, request.required_number::<i32>("count")?);
    let current = request.inspect().await?.partitions(&name)?.len();
    if requested as usize <= current {
        return Err(Error::invalid(
            "count",
            format_args!("{name} has {}, and can only grow", count(current, "partition")),
        ));
    }
    let (title, back) =
        (format!("Grow topic {name} from {current} to {requested} partitions"), Link::topic(&name));
    let run = async move { Ok(admin.create_partitions(&name, requested).await?) };
    Ok(Plan::new(title, back, run)
        .warning("Keys will move to other partitions, and partitions can't be removed again."))
}

/// Sets or resets one config of a topic or a broker.
pub async fn set_config(request: &Request, owner: ConfigOwner) -> Result<Plan> {
    let (admin, name, value) = (request.admin()?, request.required("name")?, request.text("value").trim());
    let current =
        request.inspect().await?.all_configs(owner.clone()).await.into_iter().find(|one| one.name == name);
    let current = current
        .ok_or_else(|| Error::not_found(format_args!("there is no config {name} that you may see")))?;
    require(!current.sensitive, "the console doesn't set secrets, because it logs each change")?;
    let (change, after) = if request.flag("reset")? {
        (ConfigChange::Delete(name.to_owned()), "its default".to_owned())
    } else {
        (ConfigChange::Set(name.to_owned(), value.to_owned()), format!("\"{value}\""))
    };
    let of = match &owner {
        ConfigOwner::Topic(topic) => format!("topic {topic}"),
        ConfigOwner::Broker(id) => format!("broker {id}"),
    };
    let title = format!("Change {name} of {of} from \"{}\" to {after}", current.value.unwrap_or_default());
    let run = async move { Ok(admin.alter_configs(&owner, &[change]).await?) };
    Ok(Plan::new(title, Link::to(&request.link.path), run))
}

pub async fn delete(request: &Request, name: TopicName) -> Result<Plan> {
    let (admin, topic) = (request.admin()?, request.inspect().await?.topic(&name).await?);
    let readers: Vec<_> = topic.groups.iter().map(|group| &group.group).collect();
    let mut steps = vec![format!("It has {}.", count(topic.partitions.len(), "partition"))];
    steps.extend((!readers.is_empty()).then(|| format!("It is read by {}.", some_of(&readers))));
    let title = format!("Delete topic {name} with all its records");
    let run = async move { Ok(admin.delete_topic(&name).await?) };
    Ok(Plan::new(title, Link::to("topics"), run).steps(steps).confirmed_by(topic.topic.as_str()))
}

pub async fn delete_records(request: &Request, name: TopicName) -> Result<Plan> {
    let (admin, inspector) = (request.admin()?, request.inspect().await?);
    let before = match request.required("before")?.trim() {
        "end" => None,
        _ => Some(Offset::new(request.required_number("before")?)),
    };
    let ids = record_query::partitions(request, &inspector, &name)?;
    let (firsts, ends) = tokio::join!(inspector.offsets(&ids, EARLIEST), inspector.offsets(&ids, LATEST));
    let (mut new_starts, mut steps) = (Vec::new(), Vec::new());
    for id in ids {
        let range = firsts.get(&id).zip(ends.get(&id));
        let (&first, &end) =
            range.ok_or_else(|| Error::unavailable(format_args!("no leader responds for {id}")))?;
        let new_start = before.unwrap_or(end);
        if new_start > end {
            return Err(Error::invalid("before", format_args!("{id} ends at offset {end}")));
        } else if new_start > first {
            steps.push(format!("{id}: offsets {first}–{}", new_start.plus(-1)));
            new_starts.push((id, new_start));
        }
    }
    let run = async move {
        for (id, new_start) in new_starts {
            admin.delete_records(&id, new_start).await?;
        }
        Ok(())
    };
    let which = before
        .map_or("up to its end at the time of confirmation".to_owned(), |at| format!("before offset {at}"));
    let plan = Plan::new(format!("Delete the records of {name} {which}"), Link::topic(&name), run);
    Ok(plan.steps(steps).confirmed_by(name.as_str()))
}
