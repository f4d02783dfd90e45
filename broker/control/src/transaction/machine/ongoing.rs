//! What a coordinator knows about an ongoing transaction beyond its stored record: its deadline, and which
//! connections may end the transaction.
//!
//! In transaction protocol version 1, nothing in an EndTxn request names its transaction. A request that its
//! client has given up on, delayed for example in the socket of a paused broker, could end the *next*
//! transaction halfway. So an EndTxn is accepted at once only from a connection that got a response during
//! this transaction. On any other connection the request is delayed briefly, to see whether its client has
//! since closed the connection (decision 0031).

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use loggos_protocol::registry::transaction::{Producer, TransactionRecord, TransactionState};

use super::event::{TransactionOperation, TransactionRequest, TransactionTime, TransactionVersion};
use crate::group::ClientConnection;

/// The most client connections that are remembered as having been used in one transaction, and so may end it
/// without a delay. Some clients use a pool of connections.
const CONNECTIONS_MAX: usize = 32;

pub(super) struct OngoingTransaction {
    producer: Producer,
    number: i32,
    pub expires: Instant,
    /// When this coordinator first saw the transaction.
    seen: Instant,
    /// Whether this is known to be the first transaction of its producer epoch. If so, no EndTxn with that
    /// epoch can be a delayed request for an earlier transaction.
    is_first: bool,
    connections: VecDeque<ClientConnection>,
}

/// Whether an EndTxn request, which its client may have abandoned, may end the ongoing transaction.
pub(super) enum EndTxnAdmission {
    Accept,
    HoldUntil(Instant),
    /// Fail the request with `CONCURRENT_TRANSACTIONS`. A client that still waits will retry, and a client
    /// that has given up on the request will not.
    Reject,
}

impl OngoingTransaction {
    /// Starts tracking the ongoing transaction in `record`. `before` is the transactional id's previous
    /// record, if this coordinator had it cached.
    pub(super) fn new(
        now: TransactionTime,
        before: Option<&TransactionRecord>,
        record: &TransactionRecord,
    ) -> Self {
        let is_first = before.is_some_and(|before| {
            before.state == TransactionState::Empty
                && before.producer == record.producer
                && before.number.wrapping_add(1) == record.number
        });

        // Compute how long the transaction has been open, and from that its deadline. Clamp the age at 0,
        // because the clock of the broker that began the transaction may be ahead.
        let age = now.wall.raw().saturating_sub(record.started.raw()).max(0);
        let left = u64::try_from(i64::from(record.timeout_ms).saturating_sub(age)).unwrap_or(0);
        let expires = now.instant + Duration::from_millis(left);

        Self {
            producer: record.producer,
            number: record.number,
            expires,
            seen: now.instant,
            is_first,
            connections: VecDeque::new(),
        }
    }

    pub(super) fn is_of(&self, record: &TransactionRecord) -> bool {
        (self.producer, self.number) == (record.producer, record.number)
    }

    pub(super) fn note_response(&mut self, connection: ClientConnection) {
        if connection.is_open() && !self.connections.contains(&connection) {
            self.connections.truncate(CONNECTIONS_MAX - 1);
            self.connections.push_front(connection);
        }
    }

    /// Decides whether to apply a request now, delay it or reject it. Only an EndTxn of transaction protocol
    /// version 1 can be delayed or rejected, since it may be meant for an earlier transaction. `draft` is the
    /// id's record with unwritten changes. `known` tracks the ongoing transaction, and is `None` while its
    /// beginning is not durable.
    pub(super) fn admit(
        known: Option<&Self>,
        draft: Option<&TransactionRecord>,
        request: &TransactionRequest,
        arrived: Instant,
        now: Instant,
    ) -> EndTxnAdmission {
        let TransactionOperation::End(producer, _, TransactionVersion::V1) = &request.operation else {
            return EndTxnAdmission::Accept;
        };
        let Some(connection) = &request.connection else { return EndTxnAdmission::Accept };
        if !draft
            .is_some_and(|record| record.state == TransactionState::Ongoing && record.producer == *producer)
        {
            return EndTxnAdmission::Accept;
        }

        let Some(known) = known else { return EndTxnAdmission::Reject };
        if known.is_first || known.connections.contains(connection) {
            return EndTxnAdmission::Accept;
        }

        // Delay the request until `HOLD` has passed since both its arrival and the time when this coordinator
        // first saw the transaction. If the connection is still open then, the client was waiting for this
        // EndTxn during this transaction, so the request isn't left over from an earlier one.
        let until = arrived.max(known.seen) + ClientConnection::HOLD;
        if connection.is_open() && now < until {
            return EndTxnAdmission::HoldUntil(until);
        }

        // An open connection isn't proof, since a proxy may keep it open after the client has left. So reject
        // the request if another connection that the producer has used in this transaction is still open.
        let is_only_connection =
            connection.is_open() && !known.connections.iter().any(ClientConnection::is_open);
        if is_only_connection { EndTxnAdmission::Accept } else { EndTxnAdmission::Reject }
    }
}
