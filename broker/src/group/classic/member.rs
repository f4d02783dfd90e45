//! One member of a classic group: what it asked for, what it was given, and how long it may stay silent.
//! Pure; called by `state`.

use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_protocol::ids::{MemberId, Timestamp};
use loggos_protocol::kafka::consumer_protocol;
use loggos_protocol::registry::group::ConsumerRecord;

use crate::group::event::{MemberInfo, Protocol, Waiting};
use crate::group::record::{MemberRecord, Text};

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
    /// A classic member as the registry keeps it.
    pub fn of(member: &Member) -> Self {
        let said = &member.info;
        let topics =
            said.protocols.first().and_then(|offered| consumer_protocol::subscription(&offered.metadata));
        let streams =
            topics.unwrap_or_default().topics.into_iter().map(|topic| (topic.as_str().to_owned(), 1));
        Self {
            consumer: ConsumerRecord::new(streams.collect(), "static", said.since.raw()),
            id: member.id.clone(),
            instance: said.instance.clone(),
            client_id: said.client_id.clone(),
            client_host: said.client_host.clone(),
            session_timeout_ms: said.session_timeout.as_millis() as u64,
            rebalance_timeout_ms: said.rebalance_timeout.as_millis() as u64,
            protocols: said
                .protocols
                .iter()
                .map(|offered| (offered.name.clone(), Text(offered.metadata.clone())))
                .collect(),
            assignment: member.assignment.clone(),
            reconciling: None,
        }
    }

    /// The member's details as it sent them.
    pub fn into_info(self) -> MemberInfo {
        MemberInfo {
            since: Timestamp::new(self.consumer.timestamp.parse().unwrap_or(-1)),
            instance: self.instance,
            client_id: self.client_id,
            client_host: self.client_host,
            session_timeout: Duration::from_millis(self.session_timeout_ms),
            rebalance_timeout: Duration::from_millis(self.rebalance_timeout_ms),
            protocols: self
                .protocols
                .into_iter()
                .map(|(name, Text(metadata))| Protocol { name, metadata })
                .collect(),
        }
    }
}
