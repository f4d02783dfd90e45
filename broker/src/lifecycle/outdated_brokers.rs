//! Keeps a broker out of a cluster in which a broker of 0.6.0 or older runs (decision 0058).
//!
//! Only live brokers count, or else a lost broker would block every start. A start waits instead of failing,
//! because the registration of a killed broker lasts until its session expires.

use std::time::{Duration, Instant};

use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::record::BrokerRecord;
use loggos_registry::{Registry, RegistryError};

use crate::features::BASELINE;

/// The pause between two reads of the registrations.
const PAUSE: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Finds a live broker that is too old to run beside this broker, because it lacks a feature of the
/// [`BASELINE`]. A registration with this broker's own id, `me`, is ignored: it has to end before this broker
/// can register anyway.
pub(super) async fn find(
    registry: &Registry,
    me: Option<BrokerId>,
) -> Result<Option<BrokerId>, RegistryError> {
    let mut live = registry.brokers().await?.into_iter();
    let outdated = live.find(|(id, broker)| Some(*id) != me && !has_baseline(&broker.record));
    Ok(outdated.map(|(id, _)| id))
}

fn has_baseline(record: &BrokerRecord) -> bool {
    BASELINE.iter().all(|(name, _)| record.features().any(|feature| feature == *name))
}

/// Waits until no broker of 0.6.0 or older is registered. An operator has to stop or upgrade those brokers,
/// so the wait has no deadline.
pub(super) async fn await_departure(registry: &Registry, me: Option<BrokerId>) -> Result<(), RegistryError> {
    let mut log_at = Instant::now();
    loop {
        match find(registry, me).await {
            Ok(None) => return Ok(()),
            Ok(Some(broker)) if Instant::now() >= log_at => {
                log_at = Instant::now() + LOG_INTERVAL;
                tracing::warn!(
                    "broker {broker} runs Loggos 0.6.0 or older, so this broker waits until it has left. Either \
                     upgrade one server at a time to 0.8.0 and then to 0.9.0 first, beginning with this one, or stop \
                     all servers and start them on this release"
                );
            }
            Ok(Some(_)) => {}
            // Keep retrying: while the operator stops the old servers, the coordinator may have no quorum for
            // a long time.
            Err(error) if error.retriable() => tracing::debug!(%error, "can't read the registrations"),
            Err(error) => return Err(error),
        }
        tokio::time::sleep(PAUSE).await;
    }
}
