//! Detects clock skew by comparing this broker's wall clock with the other brokers' clocks. The result tells
//! the whole process whether it can trust its clock: nothing expires by time unless a majority of the brokers
//! agrees with the clock (decision 0055).

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use loggos_clock::{Agreement, Reference};
use loggos_protocol::facts::{self, ExtraFacts, Facts, Query};
use loggos_protocol::ids::{BrokerId, Timestamp};
use loggos_protocol::kafka::messages::DescribeClusterRequest;
use loggos_registry::clock;

use crate::metadata::{ClusterView, Metadata};
use crate::planted::Bug;
use crate::transaction::BrokerConnectionPool;

loggos_metrics::declare! {
    CLOCK_UNCONFIRMED: Gauge(Number) = "loggos_clock_unconfirmed",
        "Whether this broker expires nothing by time, because no majority of brokers confirms its clock";
}

/// The pause between two checks for a jump of the wall clock.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest that startup waits to learn the time on which a majority of the brokers agrees. The wait is
/// short because brokers that start together can't answer each other yet.
const START_DEADLINE: Duration = Duration::from_millis(200);
const START_PAUSE: Duration = Duration::from_millis(2);

/// The number of clocks of which a majority must agree: those of the live brokers. If this is the last live
/// broker and a stopped broker has replicas, returns 2, so that this clock alone is no majority.
pub fn servers(me: BrokerId, view: &ClusterView) -> usize {
    let peers = view.brokers.keys().filter(|broker| **broker != me).count();
    let mut partitions = view.topics.values().flat_map(|topic| topic.partitions.values());
    let is_left = peers == 0 && partitions.any(|partition| partition.replicas.iter().any(|id| *id != me));
    1 + peers + usize::from(is_left)
}

/// Adds a peer's response to the running comparison: the peer's `wall` clock, and whether a majority has
/// confirmed that clock.
pub fn record(agreement: &mut Agreement, wall: Timestamp, is_confirmed: bool) {
    agreement.record(wall.raw(), clock::reading());
    if is_confirmed {
        agreement.follow(wall.raw(), clock::reading());
    }
}

/// The result of comparing clocks with the other brokers: the cluster's time, if known, against which this
/// process checks its own wall clock. A bug that tests can plant skips the check.
pub fn reference_of(agreement: &Agreement) -> Reference {
    if Bug::TrustsOwnClock.is_planted() { Reference::Unchecked } else { agreement.reference() }
}

/// Suspends all expiry by time, and returns the task that confirms the clock and so resumes expiry.
pub(crate) fn start(
    me: BrokerId,
    metadata: Metadata,
    peers: BrokerConnectionPool,
) -> impl Future<Output = ()> {
    clock::set_reference(Reference::Unknown);
    run(me, metadata, peers)
}

/// Waits up to `START_DEADLINE` until this broker's clock has been compared with the other brokers' clocks,
/// so that a wrong local clock doesn't affect the first timestamps that the broker assigns.
pub(crate) async fn await_first() {
    let known = async {
        while clock::reference() == Reference::Unknown {
            tokio::time::sleep(START_PAUSE).await;
        }
    };
    let _ = tokio::time::timeout(START_DEADLINE, known).await;
}

async fn run(me: BrokerId, metadata: Metadata, peers: BrokerConnectionPool) {
    let mut agreement = Agreement::default();
    let mut was_confirmed = true;
    let mut backoff = START_PAUSE;
    loop {
        let view = metadata.view();
        let brokers: Vec<_> = view.brokers.keys().copied().filter(|id| *id != me).collect();
        agreement.begin(servers(me, &view), clock::reading());
        drop(view);
        clock::set_reference(reference_of(&agreement));

        let mut responses: FuturesUnordered<_> =
            brokers.iter().map(|id| wall_clock_of(&peers, *id)).collect();
        while let Some(response) = responses.next().await {
            if let Some((wall, is_confirmed)) = response {
                record(&mut agreement, wall, is_confirmed);
                clock::set_reference(reference_of(&agreement));
            }
        }

        // If too few brokers have responded to determine the cluster's time, retry soon. Brokers that are
        // starting too refuse connections for a moment.
        if agreement.reference() == Reference::Unknown && backoff < PAUSE {
            tokio::time::sleep(backoff).await;
            backoff = backoff * 3 / 2;
            continue;
        }

        loop {
            was_confirmed = report(agreement.reference(), was_confirmed);
            tokio::time::sleep(PAUSE).await;
            let has_changed = !metadata.view().brokers.keys().filter(|id| **id != me).eq(&brokers);
            if has_changed || agreement.is_due(clock::reading()) {
                break;
            }
        }
    }
}

/// Asks `broker` for its wall clock, and whether a majority has confirmed that clock.
async fn wall_clock_of(peers: &BrokerConnectionPool, broker: BrokerId) -> Option<(Timestamp, bool)> {
    let request = DescribeClusterRequest::default()
        .with_unknown_tagged_field(facts::TAG, Query::default().to_bytes())
        .with_unknown_tagged_field(facts::EXTRA_TAG, Query::default().to_bytes());
    let response = peers.call(broker, &request, 0).await?;

    let fields = &response.unknown_tagged_fields;
    let extra = fields.get(&facts::EXTRA_TAG).and_then(|bytes| ExtraFacts::from_bytes(bytes));
    let is_confirmed = extra.is_some_and(|extra| !extra.has_unconfirmed_clock);
    Some((Facts::from_bytes(fields.get(&facts::TAG)?)?.now, is_confirmed))
}

/// Reports whether a majority of the brokers agrees with this broker's clock: sets the gauge, and logs if
/// that differs from `was_confirmed`. Returns the new value.
fn report(reference: Reference, was_confirmed: bool) -> bool {
    let now = clock::reading();
    let is_confirmed = reference.confirmed(now).is_some();
    CLOCK_UNCONFIRMED.set(f64::from(!is_confirmed));
    match reference.time(now) {
        _ if is_confirmed == was_confirmed => {}
        _ if is_confirmed => tracing::info!("the clock is confirmed; expiry by time resumes"),
        None => tracing::info!("nothing expires by time until a majority of brokers confirms the clock"),
        Some(time) => tracing::warn!(
            ahead_ms = now.wall.saturating_sub(time),
            "the clock disagrees with the cluster's time, so this broker expires nothing by time; check NTP"
        ),
    }
    is_confirmed
}
