//! The count, size and latency of requests, by API key.

use std::sync::OnceLock;
use std::time::Duration;

use loggos_metrics::{Counter, Histogram};
use loggos_protocol::kafka::{ApiKey, api};

loggos_metrics::declare! {
    REQUESTS_TOTAL: Counter(Count) = "loggos_requests_total",
        "Requests of Kafka clients and other brokers that were completed";
    REQUEST_BYTES_TOTAL: Counter(Bytes) = "loggos_request_bytes_total",
        "Bytes of requests of Kafka clients and other brokers";
    RESPONSE_BYTES_TOTAL: Counter(Bytes) = "loggos_response_bytes_total",
        "Bytes of responses to Kafka clients and other brokers";
    REQUEST_SECONDS: Histogram(Seconds) = "loggos_request_seconds",
        "From a request's arrival to its response; fetches, which wait for records, aren't in it";
}

/// An upper bound on Kafka's API key numbers.
const KEYS_MAX: usize = 128;

/// The metric handles of one API key, cached so that a request needs no look-up.
struct KeyMetrics {
    requests: Counter,
    bytes_in: Counter,
    bytes_out: Counter,
    seconds: Histogram,
}

static METRICS: [OnceLock<KeyMetrics>; KEYS_MAX] = [const { OnceLock::new() }; KEYS_MAX];

fn key_metrics(key: ApiKey) -> Option<&'static KeyMetrics> {
    let slot = METRICS.get(usize::try_from(key as i16).ok()?)?;
    Some(slot.get_or_init(|| {
        let name = api::of(key).map_or("other", |api| api.name);
        KeyMetrics {
            requests: REQUESTS_TOTAL.with([("api", name)]),
            bytes_in: REQUEST_BYTES_TOTAL.with([("api", name)]),
            bytes_out: RESPONSE_BYTES_TOTAL.with([("api", name)]),
            seconds: REQUEST_SECONDS.with([("api", name)]),
        }
    }))
}

/// Records a completed request. A fetch's latency is left out, because it is mostly the wait for records.
#[inline]
pub(super) fn record(key: ApiKey, bytes_in: usize, bytes_out: usize, took: Duration) {
    let Some(key_metrics) = key_metrics(key) else { return };
    key_metrics.requests.increment(1);
    key_metrics.bytes_in.increment(bytes_in as u64);
    key_metrics.bytes_out.increment(bytes_out as u64);
    if key != ApiKey::Fetch {
        key_metrics.seconds.record(took.as_secs_f64());
    }
}
