//! Delays a Produce request for a partition that this broker has just been elected to lead, until the local
//! replica has become the leader.
//!
//! All brokers learn of an election at about the same time, so the old leader's error response, which names
//! the new leader (KIP-951), can bring a producer here before this broker has applied the election. An error
//! would cost the producer its retry backoff, 100 ms in Kafka's clients.

use std::sync::Arc;
use std::time::Duration;

use loggos_registry::RegistryError;

use super::BrokerContext;
use crate::partition::Partition;

/// The longest that a Produce request waits for this broker to become the partition's leader.
const HOLD_MAX: Duration = Duration::from_millis(100);

/// Waits until this broker leads all `candidates`, which are in-sync followers, or the registry shows that it
/// has not been elected.
pub(super) async fn wait(context: &BrokerContext, candidates: Vec<Arc<Partition>>) {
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

async fn is_elected(context: &BrokerContext, partition: &Partition) -> Result<bool, RegistryError> {
    context.registry.session().sync().await?;
    let states = context.registry.states(&[(partition.topic().clone(), partition.id())]).await?;
    Ok(states.iter().flatten().any(|stored| stored.state.leader == context.me))
}
