//! The record of copied ACLs and quotas: a compacted topic of the new cluster, since offsets expire.

use futures::future::try_join_all;
use loggos_client::admin::NewTopic;
use loggos_client::{ClientError, Isolation, Message, OffsetSpec, Producer, ProducerConfig};
use loggos_protocol::ids::{PartitionId, TopicName, TopicPartition};
use loggos_protocol::internal::MIGRATION_TOPIC as TOPIC;
use loggos_protocol::kafka::ErrorCode;

use crate::access::Records;
use crate::side::Side;

const FETCH_BYTES: usize = 1 << 20;

/// What was copied from the old cluster with this id.
pub async fn read(new: &Side, cluster: &str) -> Result<Records, ClientError> {
    let partition = TopicPartition::new(TOPIC, PartitionId::new(0));
    let mut records = Records::new();
    if !new.admin.cluster().refresh_all().await?.topics.contains_key(&partition.topic) {
        return Ok(records);
    }

    let consumer = new.consumer(Isolation::ReadUncommitted);
    let start = consumer.offset(&partition, OffsetSpec::Earliest).await?;
    let end = consumer.offset(&partition, OffsetSpec::Latest).await?;
    let mut range = consumer.range(&partition, start..end, FETCH_BYTES);
    while let Some(fetched) = range.read().await? {
        records.extend(fetched.iter().filter_map(|record| {
            let name = str::from_utf8(record.key.as_ref()?).ok()?.strip_prefix(cluster)?.strip_prefix(' ')?;
            Some((name.to_owned(), serde_json::from_slice(record.value.as_ref()?).ok()?))
        }));
    }

    // With a part of the records, a copied ACL could pass for an operator's. This error makes the caller
    // retry.
    if range.position() < end { Err(ClientError::NoLeader { partition }) } else { Ok(records) }
}

pub async fn append(new: &Side, cluster: &str, records: &Records) -> Result<(), ClientError> {
    if records.is_empty() {
        return Ok(());
    }

    let configs = [("cleanup.policy".to_owned(), "compact".to_owned())].into();
    let topic =
        NewTopic { name: TopicName::from(TOPIC), partitions: Some(1), replication_factor: None, configs };
    match new.admin.create_topic(&topic).await {
        Err(error) if error.code() != Some(ErrorCode::TOPIC_ALREADY_EXISTS) => return Err(error),
        _ => {}
    }

    let config = ProducerConfig { cluster: new.target.cluster.clone(), ..ProducerConfig::default() };
    let producer = Producer::with_security(config, new.target.security.clone());
    let mut deliveries = Vec::new();
    for (name, copied) in records {
        let value = serde_json::to_string(copied).expect("strings are JSON");
        deliveries.push(producer.send_one(TOPIC, Message::of(value).with_key(format!("{cluster} {name}"))));
    }
    try_join_all(deliveries).await.map(drop)
}
