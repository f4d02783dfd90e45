//! The requests that set up topics and groups on any cluster that speaks Kafka's protocol.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use loggos_protocol::batch::{BatchBuilder, BatchOptions, Compression, Record, RecordView, records, split};
use loggos_protocol::ids::{Timestamp, TopicId};
use loggos_protocol::kafka::messages::*;
use loggos_protocol::kafka::{ErrorCode, GROUP_RESOURCE, KafkaRequest, StrBytes};

use crate::wait::{DEADLINE, eventually, until};
use crate::wire::{Client, name, text};

/// The bootstrap addresses of a cluster, of which some may be down.
#[derive(Clone, Debug)]
pub struct Brokers {
    addresses: Vec<SocketAddr>,
    /// The timeout of a connection and of each response.
    pub timeout: Duration,
}

/// A topic's metadata.
#[derive(Clone, Debug)]
pub struct Topic {
    /// Its id.
    pub id: TopicId,
    /// The address of each partition's leader.
    pub leaders: Vec<Option<SocketAddr>>,
}

impl Brokers {
    /// From `host:port,…`.
    pub fn new(bootstrap: &str) -> Self {
        let addresses = bootstrap.split(',').map(|address| address.parse().expect("an address")).collect();
        Self { addresses, timeout: DEADLINE }
    }

    /// Connects to one broker.
    pub fn connect(&self, address: SocketAddr) -> io::Result<Client> {
        Client::try_connect(address, self.timeout)
    }

    /// The response of the first broker that gives one.
    pub fn call_any<T: KafkaRequest>(&self, version: i16, request: &T) -> io::Result<T::Response> {
        let call = |address: &SocketAddr| self.connect(*address)?.try_call(version, request);
        self.addresses.iter().find_map(|address| call(address).ok()).ok_or(io::ErrorKind::NotConnected.into())
    }

    /// A topic's metadata, if a broker knows it.
    pub fn topic(&self, topic: &str) -> Option<Topic> {
        let requested = metadata_request::MetadataRequestTopic::default().with_name(Some(name(topic)));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![requested]))
            .with_allow_auto_topic_creation(false);
        let mut response = self.call_any(12, &request).ok()?;
        let mut topic = response.topics.pop().filter(|topic| topic.error_code == 0)?;
        topic.partitions.sort_by_key(|partition| partition.partition_index);
        let leaders = topic.partitions.iter().map(|partition| {
            let leader = response.brokers.iter().find(|broker| broker.node_id == partition.leader_id)?;
            address(&leader.host, leader.port)
        });
        Some(Topic { id: TopicId::new(topic.topic_id), leaders: leaders.collect() })
    }

    /// Connects to a partition's leader, if it has one that is up.
    pub fn try_leader(&self, topic: &str, partition: i32) -> Option<Client> {
        self.connect((*self.topic(topic)?.leaders.get(partition as usize)?)?).ok()
    }

    /// Connects to a group's coordinator, if it has one that is up.
    pub fn try_coordinator(&self, group: &str) -> Option<Client> {
        let found = self.call_any(3, &FindCoordinatorRequest::default().with_key(text(group))).ok()?;
        self.connect(address(&found.host, found.port).filter(|_| found.error_code == 0)?).ok()
    }

    /// Creates a topic, and waits until each partition has a leader.
    pub fn create(&self, topic: &str, partitions: i32, replicas: i16, configs: &[(&str, &str)]) -> Topic {
        use create_topics_request::{CreatableTopic, CreatableTopicConfig};
        let configs = configs.iter().map(|(key, value)| {
            CreatableTopicConfig::default().with_name(text(key)).with_value(Some(text(value)))
        });
        let requested = CreatableTopic::default()
            .with_name(name(topic))
            .with_num_partitions(partitions)
            .with_replication_factor(replicas)
            .with_configs(configs.collect());
        let request = CreateTopicsRequest::default().with_timeout_ms(30_000).with_topics(vec![requested]);
        until("the topic is created", || {
            let code = ErrorCode::new(self.call_any(7, &request).ok()?.topics[0].error_code);
            // A topic that is still being deleted also exists, but has no metadata.
            (code.is_none() || code == ErrorCode::TOPIC_ALREADY_EXISTS && self.topic(topic).is_some())
                .then_some(())
        });
        until("the topic has leaders", || {
            self.topic(topic).filter(|topic| topic.leaders.iter().all(Option::is_some))
        })
    }

    /// Produces a batch with `acks=all`, again after a retriable error. Returns its first offset.
    pub fn produce(&self, topic: &str, partition: i32, batch: &Bytes) -> i64 {
        let request = produce_request(topic, partition, batch.clone());
        until("the batch is written", || {
            let response = self.try_leader(topic, partition)?.try_call(9, &request).ok()?;
            let written = &response.responses[0].partition_responses[0];
            let code = ErrorCode::new(written.error_code);
            assert!(code.is_none() || code.retriable(), "{topic}-{partition}: {code}");
            code.is_none().then_some(written.base_offset)
        })
    }

    /// A partition's offset for a timestamp of ListOffsets: -1 is its end, -2 its start.
    pub fn list_offset(&self, topic: &str, partition: i32, timestamp: i64) -> i64 {
        use list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
        let requested =
            ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(timestamp);
        let requested = ListOffsetsTopic::default().with_name(name(topic)).with_partitions(vec![requested]);
        let request =
            ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![requested]);
        until("the leader lists offsets", || {
            let response = self.try_leader(topic, partition)?.try_call(9, &request).ok()?;
            let listed = &response.topics[0].partitions[0];
            (listed.error_code == 0).then_some(listed.offset)
        })
    }

    /// All records of a partition below its end, whether committed or not.
    pub fn read(&self, topic: &str, partition: i32) -> Vec<Record> {
        use fetch_request::{FetchPartition, FetchTopic};
        let (mut next, end) =
            (self.list_offset(topic, partition, -2), self.list_offset(topic, partition, -1));
        let mut found = Vec::new();
        while next < end {
            let requested = FetchPartition::default()
                .with_partition(partition)
                .with_fetch_offset(next)
                .with_partition_max_bytes(1 << 20);
            let requested = FetchTopic::default().with_topic(name(topic)).with_partitions(vec![requested]);
            let request =
                FetchRequest::default().with_min_bytes(1).with_max_wait_ms(500).with_topics(vec![requested]);
            let batches = until("the leader has records", || {
                let mut response = self.try_leader(topic, partition)?.try_call(12, &request).ok()?;
                response.responses.pop()?.partitions.pop()?.records.filter(|batches| !batches.is_empty())
            });
            for batch in split(batches).map(|batch| batch.expect("a batch")) {
                next = batch.header.next_offset().raw();
                if !batch.header.is_control() {
                    found.extend(records(&batch).expect("records").map(|record| record.expect("a record")));
                }
            }
        }
        found
    }

    /// Deletes a partition's records below `offset`.
    pub fn delete_records(&self, topic: &str, partition: i32, offset: i64) {
        use delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
        let requested = DeleteRecordsPartition::default().with_partition_index(partition).with_offset(offset);
        let requested = DeleteRecordsTopic::default().with_name(name(topic)).with_partitions(vec![requested]);
        let request = DeleteRecordsRequest::default().with_timeout_ms(30_000).with_topics(vec![requested]);
        until("the records are deleted", || {
            let response = self.try_leader(topic, partition)?.try_call(2, &request).ok()?;
            (response.topics[0].partitions[0].error_code == 0).then_some(())
        });
    }

    /// Sets a group's configs, and returns the error code.
    pub fn try_configure_group(&self, group: &str, configs: &[(&str, &str)]) -> ErrorCode {
        let request = group_configs_request(group, configs);
        until("the configs are altered", || {
            let code = ErrorCode::new(self.call_any(1, &request).ok()?.responses[0].error_code);
            (!code.retriable()).then_some(code)
        })
    }

    /// Sets a group's configs, and waits until each broker that is up has them.
    pub fn configure_group(&self, group: &str, configs: &[(&str, &str)]) {
        assert_eq!(self.try_configure_group(group, configs), ErrorCode::NONE, "{configs:?}");
        let resource = describe_configs_request::DescribeConfigsResource::default()
            .with_resource_type(GROUP_RESOURCE)
            .with_resource_name(text(group))
            .with_configuration_keys(None);
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        for mut client in self.addresses.iter().filter_map(|address| self.connect(*address).ok()) {
            eventually("the broker has the group's configs", || {
                let found = client.call(4, &request).results.remove(0).configs;
                configs.iter().all(|(key, value)| {
                    found.iter().any(|config| config.name == text(key) && config.value == Some(text(value)))
                })
            });
        }
    }
}

fn address(host: &StrBytes, port: i32) -> Option<SocketAddr> {
    format!("{}:{port}", host.as_str()).parse().ok()
}

/// The request that produces `batch` with `acks=all`.
pub fn produce_request(topic: &str, partition: i32, batch: Bytes) -> ProduceRequest {
    let data =
        produce_request::PartitionProduceData::default().with_index(partition).with_records(Some(batch));
    let topic =
        produce_request::TopicProduceData::default().with_name(name(topic)).with_partition_data(vec![data]);
    ProduceRequest::default()
        .with_transactional_id(None)
        .with_acks(-1)
        .with_timeout_ms(30_000)
        .with_topic_data(vec![topic])
}

/// The request that sets a group's configs.
pub fn group_configs_request(group: &str, configs: &[(&str, &str)]) -> IncrementalAlterConfigsRequest {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let configs = configs
        .iter()
        .map(|(key, value)| AlterableConfig::default().with_name(text(key)).with_value(Some(text(value))));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(group))
        .with_configs(configs.collect());
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

/// The wall clock's time.
pub fn now() -> Timestamp {
    Timestamp::new(SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as i64)
}

/// One batch with these values, no keys and the current time.
pub fn batch_of<V: AsRef<[u8]>>(values: impl IntoIterator<Item = V>) -> Bytes {
    let (mut builder, timestamp) = (BatchBuilder::new(BatchOptions::default()), now());
    for value in values {
        builder.push(&RecordView { timestamp, key: None, value: Some(value.as_ref()), headers: &[] });
    }
    builder.build().to_bytes()
}

/// One batch with these keys and values.
pub fn keyed_batch_of<K: AsRef<[u8]>, V: AsRef<[u8]>>(
    compression: Compression,
    records: impl IntoIterator<Item = (Option<K>, V)>,
) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions { compression, ..BatchOptions::default() });
    let timestamp = now();
    for (key, value) in records {
        let key = key.as_ref().map(AsRef::as_ref);
        builder.push(&RecordView { timestamp, key, value: Some(value.as_ref()), headers: &[] });
    }
    builder.build().to_bytes()
}
