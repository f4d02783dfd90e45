//! Looks up the offsets of many partitions independently, so that one without a leader does not fail the
//! others.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_client::admin::Admin;
use loggos_client::{ClientError, Cluster, ConsumerConfig, OffsetSpec, SimpleConsumer};
use loggos_protocol::ids::{Offset, PartitionId, TopicName, TopicPartition};
use tokio::time::{Instant, sleep};

/// How long a partition without a leader is waited for; an election takes less.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub struct Ends {
    pub known: BTreeMap<TopicPartition, Offset>,
    /// The errors of the other partitions.
    pub unknown: BTreeMap<TopicPartition, ClientError>,
}

impl Ends {
    /// The offset, or a question mark.
    pub fn shown(&self, partition: &TopicPartition) -> String {
        self.known.get(partition).map_or_else(|| "?".to_owned(), ToString::to_string)
    }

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

/// Resolves `spec` in each of `partitions`.
pub async fn offsets(
    consumer: &SimpleConsumer,
    partitions: impl IntoIterator<Item = TopicPartition>,
    spec: OffsetSpec,
) -> Ends {
    let each = partitions.into_iter().map(|partition| async move {
        let found = tokio::select! {
            found = consumer.offset(&partition, spec) => found,
            () = stays_leaderless(consumer, &partition) => Err(ClientError::NoLeader { partition: partition.clone() }),
        };
        (partition, found)
    });
    let mut ends = Ends::default();
    for (partition, found) in futures::future::join_all(each).await {
        match found {
            Ok(offset) => drop(ends.known.insert(partition, offset)),
            Err(error) => drop(ends.unknown.insert(partition, error)),
        }
    }
    ends
}

/// Returns when a partition has had no leader for a while. The concurrent offset request refreshes the
/// metadata.
async fn stays_leaderless(consumer: &SimpleConsumer, partition: &TopicPartition) {
    let mut led = Instant::now();
    while led.elapsed() < LEADER_TIMEOUT {
        sleep(LEADER_POLL_INTERVAL).await;
        if consumer.cluster().known().leader(&partition.topic, partition.partition).is_some() {
            led = Instant::now();
        }
    }
}
