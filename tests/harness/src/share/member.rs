//! A member that reads one partition, and sends nothing unless it is told to.

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{ShareAcknowledgeRequest, ShareFetchRequest};

use super::membership::Membership;
use super::session::{Ack, Acks, Fetched, Limits, Session};
use crate::brokers::Brokers;
use crate::wait::until;

/// A member with a session at the leader of one partition. Dropping it closes the connection.
pub struct Member {
    /// Its heartbeats.
    pub membership: Membership,
    /// Its session.
    pub session: Session,
    /// The partition that it reads, whatever its assignment.
    pub partition: i32,
    /// The limits of its fetches.
    pub limits: Limits,
}

impl Member {
    /// Joins `group`, to read partition 0 of `topic`.
    pub fn join(brokers: &Brokers, group: &str, topic: &str) -> Self {
        let mut membership = Membership::new(brokers, group, topic);
        membership.join();
        let session = connect(&membership, 0);
        Self { membership, session, partition: 0, limits: Limits::default() }
    }

    /// Drops its connection, and connects to the current leader of its partition.
    pub fn reconnect(&mut self) {
        self.session = connect(&self.membership, self.partition);
    }

    /// The next fetch, for up to `max_records`.
    pub fn fetch_request(&self, max_records: i32, acks: &[Ack]) -> ShareFetchRequest {
        let partitions = Acks::from([(self.partition, acks.to_vec())]);
        self.session.fetch_request(Limits { max_records, ..self.limits }, &partitions)
    }

    /// Sends one fetch. An error of the whole request is returned as the partition's.
    pub fn send_fetch(&mut self, request: &ShareFetchRequest) -> Fetched {
        self.try_fetch(request).expect("a response to ShareFetch")
    }

    fn try_fetch(&mut self, request: &ShareFetchRequest) -> Option<Fetched> {
        Some(match self.session.fetch(request).ok()? {
            Ok(all) => all.into_iter().find(|one| one.partition == self.partition).unwrap_or_default(),
            Err(error) => Fetched { error, ..Fetched::default() },
        })
    }

    /// Fetches until a response has no error, following the leader. It may acquire nothing.
    pub fn poll(&mut self, max_records: i32) -> Fetched {
        until("a fetch succeeds", || match self.try_fetch(&self.fetch_request(max_records, &[])) {
            Some(fetched) if fetched.error.is_none() => Some(fetched),
            failed => {
                assert!(failed.as_ref().is_none_or(|fetched| fetched.error.retriable()), "{failed:?}");
                self.reconnect();
                None
            }
        })
    }

    /// Fetches until it acquires something.
    pub fn fetch(&mut self, max_records: i32) -> Fetched {
        until("records are acquired", || Some(self.poll(max_records)).filter(|got| !got.acquired.is_empty()))
    }

    /// Fetches until it has acquired `count` offsets, and returns each with its delivery count.
    pub fn acquire(&mut self, count: usize) -> Vec<(i64, i16)> {
        let mut deliveries = Vec::new();
        while deliveries.len() < count {
            deliveries.extend(self.fetch((count - deliveries.len()) as i32).deliveries());
        }
        deliveries
    }

    /// The next ShareAcknowledge.
    pub fn acknowledge_request(&self, acks: &[Ack]) -> ShareAcknowledgeRequest {
        self.session.acknowledge_request(&Acks::from([(self.partition, acks.to_vec())]))
    }

    /// Sends one ShareAcknowledge, and returns the error of the request or else of the partition.
    pub fn send_acknowledge(&mut self, request: &ShareAcknowledgeRequest) -> ErrorCode {
        match self.session.acknowledge(request).expect("a response to ShareAcknowledge") {
            Ok(codes) => codes.get(&self.partition).copied().unwrap_or_default(),
            Err(error) => error,
        }
    }

    /// Acknowledges, and returns the error code.
    pub fn try_acknowledge(&mut self, acks: &[Ack]) -> ErrorCode {
        self.send_acknowledge(&self.acknowledge_request(acks))
    }

    /// Acknowledges, which must succeed.
    #[track_caller]
    pub fn acknowledge(&mut self, acks: &[Ack]) {
        assert_eq!(self.try_acknowledge(acks), ErrorCode::NONE, "{acks:?}");
    }

    /// Closes its session, which releases its records, and leaves the group.
    pub fn close(mut self) {
        if self.session.epoch > 0 {
            self.session.epoch = -1;
            assert_eq!(self.try_acknowledge(&[]), ErrorCode::NONE);
        }
        self.membership.leave();
    }
}

fn connect(membership: &Membership, partition: i32) -> Session {
    let Membership { brokers, group, topic, id, .. } = membership;
    until("the leader is up", || {
        Some(Session::new(brokers.try_leader(topic, partition)?, group, id, brokers.topic(topic)?.id))
    })
}
