//! What a coordinator knows about an ongoing transaction beyond its record: its deadline, and who may end it.
//!
//! In protocol version 1, nothing in an EndTxn request names its transaction. A request that its client gave up on, for example in
//! the socket of a paused broker, could end the *next* transaction halfway. So it is accepted only from a connection that was opened
//! or answered during this transaction. Any other is told to retry, which an abandoned connection never does.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use loggos_protocol::registry::transaction::{Producer, TransactionRecord, TransactionState};

use super::event::{ConnectionId, Now, Operation, Protocol, Request};

/// Connections that are remembered per transaction; some clients use a pool.
const CONNECTIONS_MAX: usize = 32;

pub(super) struct OngoingTransaction {
    producer: Producer,
    number: i32,
    /// When it times out.
    pub expires: Instant,
    /// When this coordinator first saw it.
    seen: Instant,
    answered: VecDeque<ConnectionId>,
}

impl OngoingTransaction {
    pub(super) fn new(now: Now, record: &TransactionRecord) -> Self {
        // The clock of the broker that began it may be ahead of ours.
        let age = now.wall.raw().saturating_sub(record.started.raw()).max(0);
        let left = u64::try_from(i64::from(record.timeout_ms).saturating_sub(age)).unwrap_or(0);
        let expires = now.instant + Duration::from_millis(left);
        Self {
            producer: record.producer,
            number: record.number,
            expires,
            seen: now.instant,
            answered: VecDeque::new(),
        }
    }

    pub(super) fn is_of(&self, record: &TransactionRecord) -> bool {
        (self.producer, self.number) == (record.producer, record.number)
    }

    pub(super) fn answered(&mut self, connection: ConnectionId) {
        if !self.trusts(connection) {
            self.answered.truncate(CONNECTIONS_MAX - 1);
            self.answered.push_front(connection);
        }
    }

    /// Whether `request` would end the transaction in `draft`, but may have been meant for an earlier one. `known` is `None` while
    /// that transaction's beginning is not durable.
    pub(super) fn may_be_late(
        known: Option<&Self>,
        draft: Option<&TransactionRecord>,
        request: &Request,
    ) -> bool {
        let (Operation::End(producer, _, Protocol::V1), Some(connection)) =
            (&request.operation, request.connection)
        else {
            return false;
        };
        let would_end = draft
            .is_some_and(|record| record.state == TransactionState::Ongoing && record.producer == *producer);
        would_end && !known.is_some_and(|known| known.trusts(connection))
    }

    fn trusts(&self, connection: ConnectionId) -> bool {
        connection.0 > self.seen || self.answered.contains(&connection)
    }
}
