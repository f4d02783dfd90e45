//! Brokers that have recently left the cluster. Metadata still lists them to librdkafka's producers and
//! consumers.
//!
//! librdkafka drops a broker that Metadata omits, but keeps it cached as a group's coordinator.
//! `send_offsets_to_transaction` then waits for it for ever (librdkafka#5511). For a broker that is listed
//! and unreachable, it finds the new coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::messages::MetadataRequest;
use parking_lot::Mutex;

use crate::metadata::{BrokerView, Metadata, View};

/// How long a broker stays listed: librdkafka's default `metadata.max.age.ms`, after which an unused cache
/// entry expires.
const LISTED_FOR: Duration = Duration::from_secs(15 * 60);

/// The brokers of earlier views.
#[derive(Default)]
pub struct DepartedBrokers(Mutex<BTreeMap<BrokerId, Known>>);

struct Known {
    broker: BrokerView,
    /// When it left; `None` while it is live.
    left: Option<Instant>,
}

impl Known {
    fn is_expired(&self, now: Instant) -> bool {
        self.left.is_some_and(|left| left + LISTED_FOR <= now)
    }
}

/// Whether a request is from librdkafka or one of its bindings. Its admin calls name no topics, and get only
/// the live brokers.
pub(super) fn are_listed_for(software: &str, request: &MetadataRequest) -> bool {
    let is_librdkafka =
        ["rdkafka", "confluent-kafka", "karafka", "waterdrop"].iter().any(|name| software.contains(name));
    is_librdkafka && request.topics.as_ref().is_some_and(|topics| !topics.is_empty())
}

impl DepartedBrokers {
    /// Follows the views until the task is ended.
    pub async fn follow(self: Arc<Self>, metadata: Metadata) {
        let mut views = metadata.changes();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            self.update(&view, Instant::now());
            if views.changed().await.is_err() {
                return;
            }
        }
    }

    fn update(&self, view: &View, now: Instant) {
        let mut known = self.0.lock();
        known.retain(|_, one| !one.is_expired(now));
        for (_, one) in known.iter_mut().filter(|(id, _)| !view.brokers.contains_key(id)) {
            one.left.get_or_insert(now);
        }
        for (id, broker) in &view.brokers {
            if known.get(id).is_none_or(|one| one.left.is_some() || one.broker != *broker) {
                known.insert(*id, Known { broker: broker.clone(), left: None });
            }
        }
    }

    /// The recent brokers that `view` lacks, except those whose address a live broker has taken.
    pub(super) fn missing_from(&self, view: &View, now: Instant) -> Vec<(BrokerId, BrokerView)> {
        let is_replaced = |old: &BrokerView| {
            view.brokers.values().any(|live| (&live.host, live.port) == (&old.host, old.port))
        };
        let known = self.0.lock();
        let missing = known.iter().filter(|(id, one)| {
            !view.brokers.contains_key(id) && !one.is_expired(now) && !is_replaced(&one.broker)
        });
        missing.map(|(id, one)| (*id, one.broker.clone())).collect()
    }
}
