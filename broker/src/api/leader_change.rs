//! Holds a Produce request for a partition that this broker has been elected to lead, until it has the role.
//!
//! All brokers learn of an election at about the same time, so the old leader's hint can bring a producer
//! here before the new role. An error would cost the producer its retry backoff, 100 ms in Kafka's clients.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{PartitionId, TopicId};
use loggos_protocol::kafka::messages::ProduceRequest;
use loggos_registry::RegistryError;

use super::{Context, names};
use crate::partition::Partition;

/// The longest that a request is held.
const HOLD_MAX: Duration = Duration::from_millis(100);

/// The request's partitions in which this broker is an in-sync follower, as far as it knows. Normally none.
pub(super) fn candidates(context: &Context, request: &ProduceRequest) -> Vec<Arc<Partition>> {
    let mut found = Vec::new();
    for data in &request.topic_data {
        let by_id = Some(TopicId::new(data.topic_id)).filter(|id| *id != TopicId::NONE);
        if let Some(topic) = by_id.or_else(|| context.table.topic_id(&names::topic(&data.name))) {
            let ids = data.partition_data.iter().map(|data| PartitionId::new(data.index));
            found.extend(context.table.in_sync_followers(topic, ids));
        }
    }
    found
}

/// Waits until this broker leads all `candidates`, or the registry says that it isn't going to.
pub(super) async fn wait(context: &Context, candidates: Vec<Arc<Partition>>) {
    let mut applied = context.table.applied();
    let leading = async {
        for partition in candidates {
            tokio::select! {
                biased;
                _ = applied.wait_for(|_| partition.leads()) => {}
                Ok(false) | Err(_) = is_elected(context, &partition) => return,
            }
        }
    };
    let _ = tokio::time::timeout(HOLD_MAX, leading).await;
}

async fn is_elected(context: &Context, partition: &Partition) -> Result<bool, RegistryError> {
    context.registry.session().sync().await?;
    let states = context.registry.states(&[(partition.topic().clone(), partition.id())]).await?;
    Ok(states.iter().flatten().any(|stored| stored.state.leader == context.me))
}
