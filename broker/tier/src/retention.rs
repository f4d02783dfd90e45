//! Retention of tiered data. It only moves a head's start; garbage collection deletes the objects.

use std::ops::ControlFlow;

use loggos_config::{BrokerConfig, Configs, TOPIC_KEYS};
use loggos_log::TopicConfig;
use loggos_protocol::ids::{Offset, Timestamp};

use crate::snapshot::RETENTION_KEYS;
use crate::{Head, History, TierError};

/// The values of the [`RETENTION_KEYS`] for a topic with these configs of its `own`.
pub fn effective_retention(own: &Configs, broker: &BrokerConfig) -> Configs {
    let keys = TOPIC_KEYS.iter().filter(|key| RETENTION_KEYS.contains(&key.name));
    keys.filter_map(|key| {
        Some((key.name.to_owned(), broker.sources().topic_synonyms(own, key).first()?.converted()))
    })
    .collect()
}

/// Adds the values of a snapshot's `retention` that a topic wouldn't inherit from `broker`, and returns them.
pub fn keep_retention(own: &mut Configs, retention: &Configs, broker: &BrokerConfig) -> Configs {
    let effective = effective_retention(own, broker);
    let mut added = retention.clone();
    added.retain(|key, value| !own.contains_key(key) && effective.get(key) != Some(value));
    own.extend(added.clone());
    added
}

/// A topic's retention at one time.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// Parts whose records are all older than this have expired.
    horizon: Option<Timestamp>,
    limit: Option<u64>,
    /// The partition's bytes after the tiered end, so that each offset counts once.
    untiered_bytes: u64,
}

impl Retention {
    pub fn new(config: &TopicConfig, untiered_bytes: u64, now: Timestamp) -> Self {
        if !config.cleanup_policy.delete {
            return Self { horizon: None, limit: None, untiered_bytes };
        }

        let horizon = config.retention_ms.map(|ms| Timestamp::new(now.raw().saturating_sub(ms)));
        Self { horizon, limit: config.retention_bytes, untiered_bytes }
    }

    /// Whether [`Retention::apply`] may change the head. Needs no request.
    pub fn is_due(&self, head: &Head) -> bool {
        head.root.is_some()
            && (head.oldest == Timestamp::NONE || self.is_old(head.oldest) || self.excess(head.bytes) > 0)
    }

    /// The head without its expired parts.
    ///
    /// Parts expire from the oldest on, up to the first that must stay. A part or a whole page expires if its
    /// newest record is too old, or if the partition has at least `retention.bytes` without it.
    pub fn apply(&self, history: &History, head: Head) -> Result<Head, TierError> {
        // The head's own count of bytes is too high after DeleteRecords.
        let mut bytes = 0_u64;
        history.walk::<()>(&head, |entry| {
            let is_partial = entry.is_page() && entry.start < head.start;
            if !is_partial {
                bytes += entry.bytes;
            }
            ControlFlow::Continue(is_partial)
        })?;

        let mut start = head.start;
        let oldest = history.walk(&head, |entry| {
            let is_whole = !entry.is_page() || entry.start >= head.start;
            if is_whole && (self.is_old(entry.newest) || self.excess(bytes) >= entry.bytes) {
                start = entry.end;
                bytes = bytes.saturating_sub(entry.bytes);
                ControlFlow::Continue(false)
            } else if entry.is_page() {
                ControlFlow::Continue(true)
            } else {
                ControlFlow::Break(entry.newest)
            }
        })?;

        Ok(oldest.map_or(head.emptied(head.end), |oldest| Head { start, bytes, oldest, ..head }))
    }

    fn is_old(&self, newest: Timestamp) -> bool {
        self.horizon.is_some_and(|horizon| newest < horizon)
    }

    fn excess(&self, tiered_bytes: u64) -> u64 {
        self.limit.map_or(0, |limit| (tiered_bytes + self.untiered_bytes).saturating_sub(limit))
    }
}

/// The latest time that retention goes by in those parts of `head` that end at or before `start`.
pub fn newest_before(history: &History, head: &Head, start: Offset) -> Result<Option<Timestamp>, TierError> {
    let mut newest = None;
    history.walk::<()>(head, |entry| {
        let is_expired = entry.end <= start && (!entry.is_page() || entry.start >= head.start);
        if is_expired {
            newest = newest.max(Some(entry.newest));
        }
        ControlFlow::Continue(!is_expired && entry.is_page() && entry.start < start)
    })?;
    Ok(newest)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::history::tests::{builder, upload};
    use crate::store_sim::MemoryStore;

    #[test]
    fn it_removes_the_parts_that_a_plain_list_would() {
        let store = Arc::new(MemoryStore::default());
        let mut builder = builder();
        (0..50).for_each(|at| drop(upload(&mut builder, &store, 1 + at % 3)));
        let history = History::new(store);
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..2000 {
            let head = builder.head.starting_at(Offset::new(random.random_range(0..60)));
            let retention = Retention {
                horizon: random.random_bool(0.5).then(|| Timestamp::new(random.random_range(0..1100))),
                limit: random.random_bool(0.5).then(|| random.random_range(0..9000)),
                untiered_bytes: random.random_range(0..500),
            };
            let mut parts = history.parts_from(&head, head.start, usize::MAX).expect("parts");
            let mut start = head.start;
            let bytes = |parts: &[crate::Entry]| parts.iter().map(|part| part.bytes).sum::<u64>();
            let mut newest = None;
            while parts.first().is_some_and(|first| {
                retention.is_old(first.newest) || retention.excess(bytes(&parts)) >= first.bytes
            }) {
                let part = parts.remove(0);
                start = part.end;
                newest = newest.max(Some(part.newest));
            }
            let kept = retention.apply(&history, head).expect("a head");
            assert_eq!(
                (kept.start, kept.bytes, kept.root.is_none()),
                (start, bytes(&parts), parts.is_empty())
            );
            assert_eq!(newest_before(&history, &head, start).expect("a time"), newest);
            assert!(retention.is_due(&head) || kept == head);
        }
    }
}
