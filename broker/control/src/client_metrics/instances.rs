//! The client instances that push metrics to this broker: when each may push again, and its latest values.
//! Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_protocol::facts::ClientName;
use loggos_protocol::kafka::ErrorCode;
use uuid::Uuid;

use super::otlp::ClientMetricValues;
use super::subscription::{RequestedMetrics, TelemetryClient};

/// The most client instances that are tracked. Further clients are throttled.
const INSTANCES_MAX: usize = 16_384;
/// The most metric values of all clients together. A push that would exceed the limit is acknowledged and
/// dropped.
const VALUES_MAX: usize = 65_536;
/// Characters of a client id that are kept.
const CLIENT_ID_MAX: usize = 255;
/// A client instance is forgotten after it has pushed nothing for this many push intervals.
const INTERVALS_KEPT: u32 = 3;
/// The shortest time between two scans that remove the client instances that have stopped pushing.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct ClientReport {
    pub name: ClientName,
    pub metrics: ClientMetricValues,
}

/// The header fields of a PushTelemetry request.
#[derive(Clone, Copy, Debug)]
pub struct TelemetryPush {
    pub subscription_id: i32,
    pub terminating: bool,
}

#[derive(Debug, Default)]
struct Instance {
    next_push: Duration,
    expires: Duration,
    terminated: bool,
    report: Option<ClientReport>,
}

impl Instance {
    fn values(&self) -> usize {
        self.report.as_ref().map_or(0, |report| report.metrics.len())
    }
}

/// The client instances that have pushed metrics recently. A GetTelemetrySubscriptions request alone creates
/// no entry.
#[derive(Debug, Default)]
pub struct ClientInstances {
    by_id: BTreeMap<Uuid, Instance>,
    values: usize,
    next_sweep: Duration,
}

impl ClientInstances {
    /// Decides whether a PushTelemetry request is accepted. The errors are checked in Kafka's order.
    pub fn admit(
        &mut self,
        now: Duration,
        id: Uuid,
        terms: &RequestedMetrics,
        push: TelemetryPush,
    ) -> Result<(), ErrorCode> {
        self.sweep(now);

        let known = self.by_id.get(&id);
        if id.is_nil() || known.is_some_and(|known| known.terminated) {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let is_throttled = match known {
            Some(known) => now < known.next_push && !push.terminating,
            None => self.by_id.len() >= INSTANCES_MAX,
        };
        if is_throttled {
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }
        if push.subscription_id != terms.id() {
            return Err(ErrorCode::UNKNOWN_SUBSCRIPTION_ID);
        }

        let instance = self.by_id.entry(id).or_default();
        // Accept the next push after only half the interval, because clients add up to 50 % of jitter.
        instance.next_push = now + terms.interval / 2;
        instance.expires =
            now + if push.terminating { SWEEP_INTERVAL } else { terms.interval * INTERVALS_KEPT };
        instance.terminated = push.terminating;
        Ok(())
    }

    /// Stores the values of an admitted push.
    pub fn store(&mut self, client: &TelemetryClient, metrics: ClientMetricValues) {
        let Some(instance) = self.by_id.get_mut(&client.instance_id) else { return };
        self.values -= instance.values();
        instance.report = None;
        if instance.terminated || self.values + metrics.len() > VALUES_MAX {
            return;
        }

        let name = ClientName {
            client_id: crate::client_text::truncate(&client.client_id, CLIENT_ID_MAX),
            host: client.address.ip().to_string(),
        };
        instance.report = Some(ClientReport { name, metrics });
        self.values += instance.values();
    }

    /// The latest push of each live client.
    pub fn reports(&mut self, now: Duration) -> Vec<ClientReport> {
        self.sweep(now);
        self.by_id.values().filter_map(|instance| instance.report.clone()).collect()
    }

    fn sweep(&mut self, now: Duration) {
        if now >= self.next_sweep {
            self.by_id.retain(|_, instance| now < instance.expires);
            self.values = self.by_id.values().map(Instance::values).sum();
            self.next_sweep = now + SWEEP_INTERVAL;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::subscription::tests::client;
    use super::*;

    fn terms() -> RequestedMetrics {
        RequestedMetrics { metrics: ["*".to_owned()].into(), interval: Duration::from_secs(60) }
    }

    fn valid() -> TelemetryPush {
        TelemetryPush { subscription_id: terms().id(), terminating: false }
    }

    #[test]
    fn pushes_are_rejected_in_kafkas_order() {
        let mut instances = ClientInstances::default();
        let stale = TelemetryPush { subscription_id: 0, ..valid() };
        for (second, push, expected) in [
            (0, valid(), Ok(())),
            (1, stale, Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED)),
            (60, stale, Err(ErrorCode::UNKNOWN_SUBSCRIPTION_ID)),
            (61, valid(), Ok(())),
            (62, TelemetryPush { terminating: true, ..valid() }, Ok(())),
            (63, stale, Err(ErrorCode::INVALID_REQUEST)),
        ] {
            let now = Duration::from_secs(second);
            assert_eq!(instances.admit(now, Uuid::max(), &terms(), push), expected, "at {second} s");
        }
    }

    #[test]
    fn memory_is_bounded_and_freed_when_clients_fall_silent() {
        let mut instances = ClientInstances::default();
        let metrics: ClientMetricValues = (0..8).map(|number| (number.to_string(), 1.0)).collect();
        for client in (1..20_000).map(client) {
            if instances.admit(Duration::ZERO, client.instance_id, &terms(), valid()).is_ok() {
                instances.store(&client, metrics.clone());
            }
        }
        assert_eq!((instances.by_id.len(), instances.values), (INSTANCES_MAX, VALUES_MAX));
        assert!(instances.reports(Duration::from_secs(180)).is_empty());
        assert_eq!((instances.by_id.len(), instances.values), (0, 0));
    }
}
