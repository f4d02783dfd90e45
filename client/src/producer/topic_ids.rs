//! Which id of a recreated topic is the newer. The ids have no order, so the first use of each decides. Pure.

use loggos_protocol::ids::TopicId;

/// The last two ids under which records were queued for one topic's name.
#[derive(Debug, Default)]
pub(super) struct TopicIdHistory {
    newest: TopicId,
    /// A broker that still reports this id lags.
    replaced: TopicId,
}

impl TopicIdHistory {
    pub(super) fn record(&mut self, id: TopicId) {
        if ![TopicId::NONE, self.newest, self.replaced].contains(&id) {
            self.replaced = self.newest;
            self.newest = id;
        }
    }

    /// Whether the `reported` topic has replaced the topic that records were `queued_for`.
    pub(super) fn is_newer(&self, reported: TopicId, queued_for: TopicId) -> bool {
        queued_for != TopicId::NONE && ![TopicId::NONE, queued_for, self.replaced].contains(&reported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_id_that_is_used_again_stays_the_older() {
        let [old, new] = [1, 2].map(|byte| TopicId::from_bytes([byte; 16]));
        let mut history = TopicIdHistory::default();
        for id in [old, TopicId::NONE, new, old] {
            history.record(id);
        }

        assert!(history.is_newer(new, old));
        assert!(!history.is_newer(old, new));
        assert!(!history.is_newer(new, TopicId::NONE));
    }
}
