//! Looks up the offsets of many partitions independently, so that one without a leader does not fail the
//! others.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_client::admin::Admin;
use loggos_client::{ClientError, Cluster, ConsumerConfig, OffsetSpec, SimpleConsumer};
use loggos_protocol::ids::{Offset, PartitionId, TopicName, TopicPartition};

/// How long a partition without a leader is waited for; an election takes less.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct Ends {
    pub known: BTreeMap<TopicPartition, Offset>,
    /// The errors of the other partitions.
    pub unknown: BTreeMap<TopicPartition, ClientError>,
}

impl Ends {
    /// Fails with the first error if no offset was found.
    pub fn or_error(self) -> Result<Self, ClientError> {
        match self.unknown.values().next() {
            Some(error) if self.known.is_empty() => Err(error.clone()),
            _ => Ok(self),
        }
    }

    /// The reasons for the missing offsets, as one message.
    pub fn missing(&self) -> Option<String> {
        let reasons: Vec<String> = self.unknown.values().map(ToString::to_string).collect();
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }
}

/// A consumer on the connections of `admin`.
pub fn consumer(admin: &Admin) -> SimpleConsumer {
    let config = ConsumerConfig { cluster: admin.cluster().config().clone(), ..ConsumerConfig::default() };
    SimpleConsumer::with_cluster(admin.cluster().clone(), config)
}

/// The partitions of a topic that have one of `numbers`, which must all exist; all if there are no numbers.
pub async fn chosen_partitions(
    cluster: &Cluster,
    topic: &TopicName,
    numbers: &[PartitionId],
) -> Result<Vec<TopicPartition>, ClientError> {
    let all = cluster.partitions(topic).await?;
    let at = |partition: &PartitionId| TopicPartition::new(topic.clone(), *partition);
    match numbers.iter().find(|one| !all.contains(one)) {
        Some(absent) => Err(ClientError::UnknownPartition { partition: at(absent) }),
        None => Ok(all.iter().filter(|one| numbers.is_empty() || numbers.contains(one)).map(at).collect()),
    }
}

/// Resolves `spec` in each of `partitions`. Starts and ends take one request per leader.
pub async fn offsets(
    consumer: &SimpleConsumer,
    partitions: impl IntoIterator<Item = TopicPartition>,
    spec: OffsetSpec,
) -> Ends {
    let cluster = consumer.cluster();
    let has_leader = |at: &TopicPartition| cluster.known().leader(&at.topic, at.partition).is_some();
    let mut ends = Ends::default();
    let mut pending = Vec::from_iter(partitions);
    let mut timeout = LEADER_TIMEOUT;
    let mut time_left = cluster.config().request_timeout;

    // Each round gives up on the partitions without a leader, and gives slow leaders more time.
    while !pending.is_empty() {
        let results = consumer.offsets_of(std::mem::take(&mut pending), spec, timeout.min(time_left)).await;
        time_left = time_left.saturating_sub(timeout);
        timeout += LEADER_TIMEOUT;

        for (partition, result) in results {
            match result {
                Ok(offset) => {
                    ends.known.insert(partition, offset);
                }
                Err(error) if error.retriable() && !has_leader(&partition) => {
                    ends.unknown.insert(partition.clone(), ClientError::NoLeader { partition });
                }
                Err(error) if error.retriable() && !time_left.is_zero() => pending.push(partition),
                Err(error) => {
                    ends.unknown.insert(partition, error);
                }
            }
        }
    }
    ends
}
