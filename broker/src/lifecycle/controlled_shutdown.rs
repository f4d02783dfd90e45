//! Controlled shutdown. The broker transfers leadership, keeps following until it has left all ISRs, and
//! keeps serving until clients know the new leaders, so that no client or leader waits for a stopped broker.

use std::time::Duration;

use loggos_protocol::ids::BrokerId;
use tokio::time::{sleep, timeout};

use crate::controller::{Admin, AdminError};
use crate::metadata::{Metadata, PartitionView, View};
use crate::partition::Table;

/// The deadline of the whole shutdown.
const DEADLINE: Duration = Duration::from_secs(3);
/// The part of `DEADLINE` for leaving the ISRs.
const LEAVE_ISR_DEADLINE: Duration = Duration::from_secs(1);
/// Both deadlines are longer by this for each partition, up to the maximum.
const EXTRA_PER_PARTITION: Duration = Duration::from_micros(150);
const EXTRA_MAX: Duration = Duration::from_secs(15);
/// Producers wait for the new leaders, but not for the ISR changes that deregistering causes. So those come
/// later.
const TAKEOVER_PAUSE: Duration = Duration::from_millis(100);
/// How long the broker then keeps redirecting clients to the new leaders.
const REDIRECT_TIME: Duration = Duration::from_millis(200);

/// Returns when the broker may close its connections.
pub async fn run(me: BrokerId, admin: &Admin, metadata: &Metadata, table: &Table) {
    if metadata.view().brokers.keys().all(|broker| *broker == me) {
        return;
    }

    let extra = EXTRA_PER_PARTITION.mul_f64(table.all().len() as f64).min(EXTRA_MAX);
    let handover = async {
        retire(admin, table).await?;
        tokio::join!(sleep(REDIRECT_TIME), leave_isr(me, metadata, LEAVE_ISR_DEADLINE + extra));
        Ok::<(), AdminError>(())
    };

    match timeout(DEADLINE + extra, handover).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            tracing::warn!(%error, "leadership handover failed; the controller elects new leaders after this shutdown");
        }
        Err(_) => {
            tracing::warn!("leadership handover timed out; shutting down, the controller elects the rest")
        }
    }
}

/// Transfers leadership, and then deregisters, together with any leadership gained meanwhile.
async fn retire(admin: &Admin, table: &Table) -> Result<(), AdminError> {
    table.retire();
    let transferred = admin.transfer_leaderships(|states| table.learn(states)).await?;
    if transferred > 0 {
        sleep(TAKEOVER_PAUSE).await;
    }

    let rest = admin.retire().await?;
    table.learn(&rest);
    tracing::info!(partitions = transferred + rest.len(), "handed over partition leadership");
    Ok(())
}

async fn leave_isr(me: BrokerId, metadata: &Metadata, deadline: Duration) {
    let is_in_isr = |partition: &PartitionView| partition.isr.contains(&me) && partition.isr.len() > 1;
    let has_left = |view: &View| !view.topics.values().any(|topic| topic.partitions.values().any(is_in_isr));
    if metadata.wait_for(deadline, has_left).await.is_none() {
        tracing::warn!("timed out waiting to leave the ISR of other leaders; shutting down anyway");
    }
}
