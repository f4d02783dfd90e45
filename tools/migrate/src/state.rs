//! What a migration stores, as committed offsets in the new cluster: each topic's last cutover, and the lease
//! of `reverse`.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_client::group_admin::{CommittedOffsets, OffsetAndMetadata};
use loggos_mirror::Origin;
use loggos_protocol::ids::{Offset, PartitionId, TopicName, TopicPartition};
use loggos_protocol::internal::{CUTOVERS_GROUP, LEASE_GROUP, ORIGINS_GROUP};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::error::MigrateError;
use crate::model::{Cutover, Names, Snapshot, Stage};
use crate::side::Side;

const RENEWAL: Duration = Duration::from_secs(1);
/// A lease that isn't renewed for so long belongs to a killed process.
const LEASE_TIMEOUT: Duration = Duration::from_secs(4);

/// The metadata of a partition's offset, which is its end in the old cluster.
#[derive(Serialize, Deserialize)]
struct Stored {
    stage: Stage,
    /// The old cluster's id.
    cluster: String,
    topic_id: String,
}

/// The cutovers of topics that have come from `cluster`.
pub async fn read(new: &Side, cluster: &str) -> Result<BTreeMap<TopicName, Cutover>, MigrateError> {
    let mut cutovers = BTreeMap::new();
    for (partition, committed) in new.retrying(|| new.groups.committed(CUTOVERS_GROUP)).await? {
        let stored = serde_json::from_str::<Stored>(&committed.metadata).ok();
        if let Some(Stored { stage, topic_id, .. }) = stored.filter(|stored| stored.cluster == cluster) {
            let cutover = Cutover { stage, topic_id, ends: BTreeMap::new() };
            cutovers
                .entry(partition.topic.clone())
                .or_insert(cutover)
                .ends
                .insert(partition, committed.offset);
        }
    }
    Ok(cutovers)
}

/// Where the closed topics among `copies` have come from.
pub async fn origins(new: &Side, copies: &Snapshot) -> Result<BTreeMap<TopicName, Origin>, MigrateError> {
    let stored = new.retrying(|| new.groups.committed(ORIGINS_GROUP)).await?.into_iter();
    let origins = stored.filter_map(|(partition, committed)| {
        let copy = copies.topics.get(&partition.topic)?;
        let origin = Origin::parse(&committed.metadata)?;
        (copy.is_closed() && origin.ids.target == Some(copy.id.to_string()))
            .then_some((partition.topic, origin))
    });
    Ok(origins.collect())
}

/// Stores that `topics`, as the new cluster has them, have reached `stage` at these ends.
pub async fn store(new: &Side, cluster: &str, stage: Stage, topics: &Snapshot) -> Result<(), MigrateError> {
    let mut offsets = CommittedOffsets::new();
    for topic in topics.topics.values() {
        let stored = Stored { stage, cluster: cluster.to_owned(), topic_id: topic.id.to_string() };
        let metadata = serde_json::to_string(&stored).expect("strings are JSON");
        for (partition, offset) in topic.ends() {
            offsets.insert(partition, OffsetAndMetadata { offset, metadata: metadata.clone() });
        }
    }
    new.retrying(|| new.groups.commit(CUTOVERS_GROUP, &offsets)).await
}

/// Keeps a second `reverse` away from the same topics, because Apache Kafka can't fence a second mirror. The
/// holder counts up an offset, so no clocks are compared.
///
/// It is no fence, since an offset commit has no compare-and-set. Runs that start together both work until a
/// renewal shows the other's name, and so does a holder that resumes after a pause. Both may then append the
/// same records in Kafka. The mirror reports a batch that lands at another offset, and the new cluster keeps
/// all its records.
pub struct Lease<'a> {
    new: &'a Side,
    topics: &'a Names,
    holder: String,
}

impl<'a> Lease<'a> {
    pub async fn acquire(new: &'a Side, topics: &'a Names) -> Result<Self, MigrateError> {
        let lease = Self { new, topics, holder: format!("{:016x}", rand::random::<u64>()) };
        let held = lease.held().await?;
        if !held.is_empty() {
            sleep(LEASE_TIMEOUT).await;
            if lease.held().await?.iter().any(|(partition, now)| held.get(partition) != Some(now)) {
                return Err(MigrateError::LeaseTaken);
            }
        }

        lease.write(&lease.holder, 0).await?;
        Ok(lease)
    }

    /// Runs `work` unless the lease is lost, and then releases it.
    pub async fn hold<T>(
        self,
        work: impl Future<Output = Result<T, MigrateError>>,
    ) -> Result<T, MigrateError> {
        let outcome = tokio::select! {
            outcome = work => outcome,
            error = self.renew() => return Err(error),
        };

        // If this fails, the next holder waits for the timeout.
        let _ = self.write("", 0).await;
        outcome
    }

    async fn renew(&self) -> MigrateError {
        let mut count = 0;
        loop {
            sleep(RENEWAL).await;
            count += 1;
            let renewed = match self.held().await {
                Ok(held) if held.values().any(|one| one.metadata != self.holder) => {
                    Err(MigrateError::LeaseTaken)
                }
                Ok(_) => self.write(&self.holder, count).await,
                Err(error) => Err(error),
            };
            if let Err(error) = renewed {
                return error;
            }
        }
    }

    async fn held(&self) -> Result<CommittedOffsets, MigrateError> {
        let mut held = self.new.retrying(|| self.new.groups.committed(LEASE_GROUP)).await?;
        held.retain(|partition, one| self.topics.contains(&partition.topic) && !one.metadata.is_empty());
        Ok(held)
    }

    async fn write(&self, holder: &str, count: i64) -> Result<(), MigrateError> {
        let entry = OffsetAndMetadata { offset: Offset::new(count), metadata: holder.to_owned() };
        let first =
            |topic: &TopicName| (TopicPartition::new(topic.clone(), PartitionId::new(0)), entry.clone());
        let offsets = self.topics.iter().map(first).collect();
        self.new.retrying(|| self.new.groups.commit(LEASE_GROUP, &offsets)).await
    }
}
