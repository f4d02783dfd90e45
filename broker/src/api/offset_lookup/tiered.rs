//! Runs the offset lookups of ListOffsets and OffsetForLeaderEpoch, and retries the lookups that wait for a
//! download from tiered storage.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::kafka::ErrorCode;
use tokio::time::{Instant, timeout};

use crate::api::BrokerContext;
use crate::api::replicas::MissingReplica;
use crate::partition::Partition;
use crate::partition::purgatory::FetchWatch;
use crate::partition::remote_log::cold::{ColdReads, RemoteReadError};

/// A request stops waiting for tiered storage once none of its lookups has finished for this long, because
/// the connection's later responses wait behind this request.
const STALL_MAX: Duration = Duration::from_secs(5);
/// The longest total wait of a request, which is below the clients' default request timeout.
const WAIT_MAX: Duration = Duration::from_secs(25);
const POLL: Duration = Duration::from_millis(250);

/// Calls `look_up` for each pair of a local replica and a requested partition in `lookups`, and returns the
/// results in the same order. A lookup that tiered storage doesn't serve in time gets a retriable error, and
/// its downloads continue in the background.
pub(super) async fn run<R: Send + Sync + 'static, T: Send + 'static>(
    context: &BrokerContext,
    lookups: Vec<(Result<Arc<Partition>, MissingReplica>, R)>,
    look_up: impl Fn(&ColdReads, &Arc<Partition>, &R) -> Result<T, RemoteReadError> + Copy + Send + 'static,
) -> Vec<Result<T, ErrorCode>> {
    let mut results = Vec::new();
    let mut pending = Vec::new();
    for (at, (partition, requested)) in lookups.into_iter().enumerate() {
        match partition {
            Ok(partition) => {
                // A placeholder, which the client gets if the lookup doesn't finish in time.
                results.push(Err(ErrorCode::KAFKA_STORAGE_ERROR));
                pending.push((at, partition, requested));
            }
            Err(absent) => results.push(Err(absent.code)),
        }
    }

    let arrived = Instant::now();
    let mut watch = None::<Arc<FetchWatch>>;
    let mut progressed = arrived;
    loop {
        let cold = Arc::clone(context.tier.cold());
        // A lookup by time reads files, which must not block a network thread.
        let round = tokio::task::spawn_blocking(move || {
            let mut ended = Vec::new();
            pending.retain(|(at, partition, requested)| {
                let result = match look_up(&cold, partition, requested) {
                    Ok(found) => Ok(found),
                    Err(RemoteReadError::Failed(code)) => Err(code),
                    Err(RemoteReadError::Pending) => return true,
                };
                ended.push((*at, result));
                false
            });
            (pending, ended)
        });

        let Ok((left, ended)) = round.await else { return results };
        pending = left;
        for (at, result) in ended {
            results[at] = result;
            progressed = Instant::now();
        }
        if pending.is_empty() || progressed.elapsed() >= STALL_MAX || arrived.elapsed() >= WAIT_MAX {
            return results;
        }

        if let Some(watch) = &watch {
            let _ = timeout(POLL, watch.moved()).await;
            watch.take_moved();
        } else {
            // After the first try, subscribe to the partitions' notifications of finished downloads. Then
            // retry without waiting, since a download may have finished before the subscription.
            let watch = watch.insert(Arc::default());
            pending.iter().for_each(|(_, partition, _)| partition.watch(watch, 0, false));
        }
    }
}
