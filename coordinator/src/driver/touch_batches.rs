//! Collects the sessions that this server has heard from, in numbered batches for the leader. Pure.
//!
//! A batch is sent without waiting until the leader has confirmed (*registered*) the previous batch, because
//! a confirmation waits for earlier writes, which may take longer than a session's timeout. Each batch
//! replaces the previous batch, so it repeats all sessions that aren't confirmed yet.

use std::collections::BTreeMap;

use loggos_protocol::ids::SessionId;

#[derive(Default)]
pub(super) struct TouchBatches {
    /// The sessions whose latest keep-alive the leader hasn't confirmed yet, each with the number of the
    /// first batch that carries that keep-alive.
    unregistered: BTreeMap<SessionId, u64>,
    last: u64,
    is_due: bool,
}

impl TouchBatches {
    /// Adds keep-alives for `sessions` to the next batch for the leader, marks that batch as due, and returns
    /// its number.
    pub fn touch(&mut self, sessions: impl IntoIterator<Item = SessionId>) -> u64 {
        let next = self.last + 1;
        self.unregistered.extend(sessions.into_iter().map(|session| (session, next)));
        self.is_due = true;
        next
    }

    pub const fn is_due(&self) -> bool {
        self.is_due
    }

    /// The number and the sessions of the next batch.
    pub fn take(&mut self) -> (u64, impl Iterator<Item = SessionId>) {
        self.last += 1;
        self.is_due = false;
        (self.last, self.unregistered.keys().copied())
    }

    /// Drops the sessions whose keep-alives went out in the batches up to number `batch`, which the leader
    /// has confirmed.
    ///
    /// A session that was heard from again since then has a higher batch number, and stays.
    pub fn registered(&mut self, batch: u64) {
        self.unregistered.retain(|_, first| *first > batch);
    }

    pub fn remove(&mut self, session: SessionId) {
        self.unregistered.remove(&session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_registrations_neither_hold_back_a_live_session_nor_keep_a_silent_one() {
        let live = SessionId::new(1);
        let silent = SessionId::new(2);
        for delay in 0..5 {
            let mut batches = TouchBatches::default();
            batches.touch([silent]);
            for _ in 0..10 {
                let next = batches.touch([live]);
                assert!(batches.is_due());
                let expected = if next <= delay + 1 { vec![live, silent] } else { vec![live] };
                let (number, sessions) = batches.take();
                assert_eq!((number, sessions.collect()), (next, expected));
                batches.registered(number.saturating_sub(delay));
                assert!(!batches.is_due());
            }
        }
    }
}
