//! While security is optional, publishes in the registry the clients that would be denied if it were
//! required. `loggos security required` reads these reports. A broker with nothing to report writes nothing.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::time::{Duration, Instant};

use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::access::{ClientReport, Refusal};
use loggos_protocol::registry::record::Record;
use loggos_registry::{Registry, clock};
use parking_lot::Mutex;

loggos_metrics::declare! {
    AUTHORIZATION_UNENFORCED_DENIALS_TOTAL: Counter(Count) = "loggos_authorization_unenforced_denials_total",
        "Requests that open mode served and required mode would deny";
}

/// How often the broker checks for further clients that required security would deny, and publishes them in
/// the registry.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the report is rewritten if only the request counts of the clients in it have changed.
const COUNTS_INTERVAL: Duration = Duration::from_secs(60);
const DENIALS_MAX: usize = 500;
const REPORT_BYTES_MAX: usize = 256 << 10;

/// The requests of the last hour that were served only because the cluster doesn't require security yet,
/// counted by client and reason.
#[derive(Default)]
pub(super) struct UnenforcedDenials(Mutex<Tally>);

#[derive(Default)]
struct Tally {
    /// The denials, keyed by the hash of their identifying fields, so that a repeat allocates nothing.
    denials: HashMap<u64, Refusal>,
    /// When a denial was last dropped because the map was full.
    overflow_ms: i64,
    /// The number of denials that have not been added to the metric yet.
    uncounted: u64,
}

impl UnenforcedDenials {
    pub(super) fn count(&self, key: impl Hash, new: impl FnOnce() -> Refusal) {
        let now = clock::now().raw();
        let mut tally = self.0.lock();
        tally.uncounted += 1;

        let key = tally.denials.hasher().hash_one(key);
        if tally.denials.len() >= DENIALS_MAX && !tally.denials.contains_key(&key) {
            tally.overflow_ms = now;
            return;
        }

        let denial = tally.denials.entry(key).or_insert_with(new);
        denial.count += 1;
        denial.last_seen_ms = now;
    }

    fn sweep(&self) -> ClientReport {
        let since = clock::now().raw() - ClientReport::REFUSALS_KEPT_MS;
        let mut tally = self.0.lock();
        AUTHORIZATION_UNENFORCED_DENIALS_TOTAL.increment(std::mem::take(&mut tally.uncounted));

        tally.denials.retain(|_, denial| denial.last_seen_ms > since);
        let refusals = tally.denials.values().cloned().collect();
        ClientReport { refusals, is_truncated: tally.overflow_ms > since }
    }
}

/// Keeps this broker's report in the registry current. The report lists the clients that would be denied if
/// security were required.
pub(super) async fn publish(me: BrokerId, registry: Registry, denials: &UnenforcedDenials) {
    let mut published = ClientReport::default();
    let mut published_at = Instant::now();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let report = denials.sweep();
        let is_due =
            report.refusals.len() != published.refusals.len() || published_at.elapsed() >= COUNTS_INTERVAL;
        if is_due && report != published {
            match registry.set_client_report(me, &truncated(report.clone())).await {
                Ok(()) => {
                    published = report;
                    published_at = Instant::now();
                }
                Err(error) => tracing::debug!(%error, "can't publish the client report; retrying"),
            }
        }
    }
}

fn truncated(mut report: ClientReport) -> ClientReport {
    while report.to_bytes().len() > REPORT_BYTES_MAX {
        report.is_truncated = true;
        report.refusals.truncate(report.refusals.len() / 2);
    }
    report
}
