//! Looks topics up, and describes them as v2 does.

use std::collections::BTreeMap;
use std::slice::from_ref;

use axum::Json;
use loggos_client::admin::{ConfigOwner, ConfigValue};
use loggos_client::metadata::{Metadata, PartitionMetadata, TopicMetadata};
use loggos_client::{
    Admin, BrokerId, ClientError, Cluster, ConsumerConfig, ErrorCode, OffsetSpec, PartitionId,
    SimpleConsumer, TopicName, TopicPartition,
};
use loggos_protocol::acl::Operation;
use serde_json::{Value, json};

use crate::call::Call;
use crate::error::{Error, Result};

/// A topic as it is now. Unlike [`Cluster::topic`], it does not wait for an unknown one to appear.
pub async fn fresh(cluster: &Cluster, name: &TopicName) -> Result<TopicMetadata> {
    find(&*cluster.refresh_now(from_ref(name)).await?, name).cloned()
}

pub fn find<'a>(metadata: &'a Metadata, name: &TopicName) -> Result<&'a TopicMetadata> {
    match metadata.topics.get(name).filter(|topic| topic.error != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) {
        Some(topic) if topic.error.is_none() => Ok(topic),
        Some(topic) => Err(ClientError::refused(format!("topic '{name}'"), topic.error).into()),
        None => Err(Error::UnknownTopic(name.clone())),
    }
}

pub fn unknown_partition(topic: &TopicName, partition: PartitionId) -> Error {
    ClientError::UnknownPartition { partition: TopicPartition { topic: topic.clone(), partition } }.into()
}

pub async fn list(call: Call) -> Result<Json<Vec<TopicName>>> {
    // The caller's own client would keep the metadata of all topics, and there may be thousands of callers.
    let cluster = call.cluster.sharing_connections(call.cluster.config().client_id.clone());
    Ok(Json(cluster.refresh_all().await?.topics.keys().cloned().collect()))
}

pub async fn topic(call: Call) -> Result<Json<Value>> {
    let name = call.topic()?;
    let topic = fresh(&call.cluster, &name).await?;
    let configs = configs_of(&Admin::new(call.cluster), &name).await?;

    let configs: BTreeMap<_, _> = configs.into_iter().map(|config| (config.name, config.value)).collect();
    let partitions: Value = topic.partitions.iter().map(describe).collect();
    Ok(Json(json!({ "name": name, "configs": configs, "partitions": partitions })))
}

/// A topic's configs; none if the user may not describe them.
async fn configs_of(admin: &Admin, name: &TopicName) -> Result<Vec<ConfigValue>> {
    // The request would only leave a denial in the audit log.
    if admin.operations_on_visible_topic(name).await.lacks(Operation::DescribeConfigs) {
        return Ok(Vec::new());
    }

    match admin.describe_configs(&ConfigOwner::Topic(name.clone())).await {
        Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => Ok(Vec::new()),
        configs => Ok(configs?),
    }
}

/// All partitions, or the one in the path.
pub async fn partitions(call: Call) -> Result<Json<Value>> {
    let name = call.topic()?;
    let wanted = call.partition()?;
    let partitions = fresh(&call.cluster, &name).await?.partitions;
    Ok(Json(match wanted {
        Some(id) => describe(partitions.get_key_value(&id).ok_or_else(|| unknown_partition(&name, id))?),
        None => partitions.iter().map(describe).collect(),
    }))
}

pub async fn brokers(call: Call) -> Result<Json<Value>> {
    let ids: Value = call.cluster.refresh_now(&[]).await?.brokers.keys().map(|id| id.raw()).collect();
    Ok(Json(json!({ "brokers": ids })))
}

pub async fn offsets(call: Call) -> Result<Json<Value>> {
    let topic = call.topic()?;
    let partition = call.partition()?.expect("the route has one");
    if !fresh(&call.cluster, &topic).await?.partitions.contains_key(&partition) {
        return Err(unknown_partition(&topic, partition));
    }

    let consumer = SimpleConsumer::with_cluster(call.cluster, ConsumerConfig::default());
    let id = TopicPartition { topic, partition };
    let start = consumer.offset(&id, OffsetSpec::Earliest).await?;
    let end = consumer.offset(&id, OffsetSpec::Latest).await?;
    Ok(Json(json!({ "beginning_offset": start.raw(), "end_offset": end.raw() })))
}

fn describe((id, partition): (&PartitionId, &PartitionMetadata)) -> Value {
    let replica = |broker: &BrokerId| {
        let leads = partition.leader == Some(*broker);
        let is_in_sync = partition.isr.contains(broker);
        json!({ "broker": broker.raw(), "leader": leads, "in_sync": is_in_sync })
    };
    let replicas: Value = partition.replicas.iter().map(replica).collect();
    json!({ "partition": id.raw(), "leader": partition.leader.map_or(-1, BrokerId::raw), "replicas": replicas })
}
