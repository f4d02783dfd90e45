//! Renews a member's lease while the coordinator confirms its session.

use std::sync::Arc;
use std::time::Duration;

use loggos_registry::Session;
use loggos_registry::keep_alive::KeepAlive;
use tokio::time::{Instant, timeout_at};

use crate::consumer::prefetch::Prefetch;

const PAUSE_MIN: Duration = Duration::from_millis(100);

/// Runs until session `id` is replaced. Delivery pauses while the lease has lapsed, and continues if the
/// session turns out to be alive.
pub async fn renew(session: Session, id: i64, prefetch: Arc<Prefetch>) {
    let mut keep_alive = KeepAlive::new(session);
    let mut expiry: Option<Instant> = None;
    loop {
        // The lease counts from before the probe, so a late response can't extend it beyond the session.
        let sent = Instant::now();
        let probed = {
            let mut probe = std::pin::pin!(keep_alive.probe(id));
            // This timeout only serves the warning. Delivery compares the lease with the clock itself.
            let in_time = match expiry {
                Some(at) if at > sent => timeout_at(at, &mut probe).await.ok(),
                _ => None,
            };
            if in_time.is_none() && expiry.is_some() {
                expiry = None;
                tracing::warn!(group = %prefetch.config.group, "the coordinator has not confirmed the session in time; delivery stops until it does");
            }
            match in_time {
                Some(probed) => probed,
                None => probe.await,
            }
        };

        match probed {
            // A ZooKeeper follower may take a quarter of the timeout to tell its leader of the probe.
            Ok(Some((_, timeout))) => {
                let until = sent + timeout * 7 / 10;
                expiry = Some(until);
                prefetch.renew_lease(until);
            }
            Ok(None) => return,
            Err(error) => tracing::debug!(%error, "failed to probe the session; retrying"),
        }
        keep_alive.pause(PAUSE_MIN).await;
    }
}
