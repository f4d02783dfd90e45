//! One member of a classic group: what it asked for, what it was given, and how long it may stay silent.
//! Pure; called by `state`.

use std::time::Instant;

use bytes::Bytes;
use loggos_protocol::ids::MemberId;
use loggos_protocol::kafka::consumer_protocol;

use crate::group::event::{MemberInfo, Waiting};
use crate::group::record::MemberRecord;

/// A member of the group.
#[derive(Clone, Debug)]
pub struct Member {
    /// Its id, drawn by the broker.
    pub id: MemberId,
    /// The details from its last JoinGroup.
    pub info: MemberInfo,
    /// Its assignment in the current generation.
    pub assignment: Bytes,
    /// The JoinGroup that waits for the rebalance to complete.
    pub joining: Option<Waiting>,
    /// The SyncGroup that waits for the leader's assignment.
    pub syncing: Option<Waiting>,
    /// Whether it asked for its assignment in this generation.
    pub synced: bool,
    /// When it is given up unless heard from.
    pub deadline: Instant,
}

impl Member {
    /// A member that was heard of at `now`.
    pub fn new(id: MemberId, info: MemberInfo, now: Instant) -> Self {
        let deadline = now + info.session_timeout;
        Self { id, info, assignment: Bytes::new(), joining: None, syncing: None, synced: false, deadline }
    }

    /// Whether the member outlives its connection under a name of its own.
    pub fn is_static(&self) -> bool {
        self.info.instance.is_some()
    }

    /// It was heard from.
    pub fn touch(&mut self, now: Instant) {
        self.deadline = now + self.info.session_timeout;
    }

    /// Whether it is silent for too long: one that waits in JoinGroup or SyncGroup is known to be there.
    pub fn is_expired(&self, now: Instant) -> bool {
        self.joining.is_none() && self.syncing.is_none() && self.deadline <= now
    }

    /// The bytes that it offers for `protocol`.
    pub fn metadata(&self, protocol: &str) -> Bytes {
        self.info
            .protocols
            .iter()
            .find(|offered| offered.name == protocol)
            .map_or_else(Bytes::new, |offered| offered.metadata.clone())
    }

    /// The first of its protocols that all members share.
    pub fn vote(&self, shared: &[String]) -> Option<&str> {
        self.info
            .protocols
            .iter()
            .map(|offered| offered.name.as_str())
            .find(|name| shared.iter().any(|candidate| candidate == name))
    }
}

impl MemberRecord {
    /// The stored form of a classic member.
    pub fn of(member: &Member) -> Self {
        let first = member.info.protocols.first();
        let subscription = first.and_then(|protocol| consumer_protocol::subscription(&protocol.metadata));
        let topics = subscription.unwrap_or_default().topics;
        let record = member.info.clone().into_record(member.id.clone(), &topics, "static");
        Self { assignment: member.assignment.clone(), ..record }
    }
}
