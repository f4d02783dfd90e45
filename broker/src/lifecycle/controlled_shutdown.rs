//! Controlled shutdown. The broker lets its followers catch up, and transfers leadership. The broker keeps
//! fetching until it has left all ISRs, and keeps serving until clients know the new leaders, so that no
//! client or leader waits for a stopped broker.

use std::time::Duration;

use loggos_protocol::ids::{BrokerId, PartitionId, TopicId};
use tokio::time::{Instant, sleep, timeout};

use crate::controller::{Admin, AdminError};
use crate::metadata::{ClusterView, Metadata, PartitionView};
use crate::partition::ReplicaManager;
use crate::share_delivery::SharePartitionManager;

/// How long the followers get to fetch the records that were acknowledged without them.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_CHECK_INTERVAL: Duration = Duration::from_millis(2);
/// The time limit for handing over leadership and leaving the ISRs, which starts after the wait for the
/// followers to catch up.
const DEADLINE: Duration = Duration::from_secs(3);
/// How long the shutdown waits for the followers of partitions whose leadership this broker has gained during
/// the shutdown. Counts towards `DEADLINE`.
const LATE_CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the shutdown waits until this broker has been removed from the ISRs. Counts towards `DEADLINE`.
const LEAVE_ISR_DEADLINE: Duration = Duration::from_secs(1);
/// `DEADLINE` and `LEAVE_ISR_DEADLINE` grow by this time for each partition, up to `EXTRA_MAX`.
const EXTRA_PER_PARTITION: Duration = Duration::from_micros(150);
const EXTRA_MAX: Duration = Duration::from_secs(15);
/// The pause between the leadership transfer and the deregistration. Producers wait for the new leaders, but
/// not for the ISR changes that deregistering causes, so the ISR changes come later.
const TAKEOVER_PAUSE: Duration = Duration::from_millis(100);
/// How long the deregistered broker keeps redirecting clients to the new leaders.
const REDIRECT_TIME: Duration = Duration::from_millis(200);

/// Runs the controlled shutdown, and returns when the broker may close its connections.
///
/// The shutdown first waits for followers to catch up, and for consumers of key-ordered share groups to
/// acknowledge the records that they hold. If this broker is the controller, it keeps electing leaders during
/// that wait. `stop_controlling`, which ends the controller role, is called after the wait.
pub async fn run(
    me: BrokerId,
    admin: &Admin,
    metadata: &Metadata,
    table: &ReplicaManager,
    shares: &SharePartitionManager,
    stop_controlling: impl FnOnce(),
) {
    if metadata.view().brokers.keys().all(|broker| *broker == me) {
        shares.drain().await;
        return;
    }

    table.begin_shutdown();
    let mut catch_up_deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let (behind, ()) = tokio::join!(await_successors(table, catch_up_deadline), shares.drain());
    if behind > 0 {
        tracing::warn!(partitions = behind, "no follower has caught up in time; acks=1 records may be lost");
    } else {
        // Renew the followers' deadline, since the wait for share consumers may have used it up. If this
        // broker has become the leader of another partition meanwhile, that partition's followers still need
        // time to catch up.
        catch_up_deadline = Instant::now() + CATCH_UP_TIMEOUT;
    }
    stop_controlling();

    let extra = EXTRA_PER_PARTITION.mul_f64(table.all().len() as f64).min(EXTRA_MAX);
    let handover = async {
        hand_over(admin, table, catch_up_deadline).await?;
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

/// Waits until each partition that can be handed over has a follower with all acknowledged records. Returns
/// how many partitions lack such a follower at `deadline`.
async fn await_successors(table: &ReplicaManager, deadline: Instant) -> usize {
    let mut awaited = table.all();
    loop {
        awaited.retain(|partition| partition.leader.is_ahead_of_all_successors());
        if awaited.is_empty() || Instant::now() >= deadline {
            return awaited.len();
        }
        sleep(CATCH_UP_CHECK_INTERVAL).await;
    }
}

/// Transfers leadership, and then deregisters. The deregistration also transfers any leadership gained
/// meanwhile.
async fn hand_over(
    admin: &Admin,
    table: &ReplicaManager,
    catch_up_deadline: Instant,
) -> Result<(), AdminError> {
    let is_caught_up = |topic: TopicId, id: PartitionId, follower: BrokerId| {
        table.get_by_id(topic, id).is_some_and(|partition| partition.leader.is_caught_up(follower))
    };

    let transferred = admin.transfer_leaderships(is_caught_up, |states| table.learn(states)).await?;
    if transferred > 0 {
        sleep(TAKEOVER_PAUSE).await;
    }

    // A leadership that was gained meanwhile may have come with records that no follower has yet.
    await_successors(table, catch_up_deadline.min(Instant::now() + LATE_CATCH_UP_TIMEOUT)).await;
    let rest = admin.deregister(is_caught_up).await?;
    table.learn(&rest);
    tracing::info!(partitions = transferred + rest.len(), "handed over partition leadership");
    Ok(())
}

async fn leave_isr(me: BrokerId, metadata: &Metadata, deadline: Duration) {
    let is_in_isr = |partition: &PartitionView| partition.isr.contains(&me) && partition.isr.len() > 1;
    let has_left =
        |view: &ClusterView| !view.topics.values().any(|topic| topic.partitions.values().any(is_in_isr));
    if metadata.wait_for(deadline, has_left).await.is_none() {
        tracing::warn!("timed out waiting to leave the ISR of other leaders; shutting down anyway");
    }
}
