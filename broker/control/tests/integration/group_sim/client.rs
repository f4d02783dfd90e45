//! A simulated client of either protocol: its state, its requests, and its handling of responses.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use loggos_control::group::assignor::{TopicIdPartition, TopicIdPartitionSet};
use loggos_control::group::event::{
    CallingMember, ConsumerHeartbeat, GroupReply, GroupRequestId, HeartbeatReply, JoinGroupParams,
    MemberIdentity, MemberInfo, MemberProtocol,
};
use loggos_protocol::ids::{Generation, MemberId, PartitionId, Timestamp, TopicName};
use loggos_protocol::kafka::consumer_protocol;
use loggos_protocol::kafka::error_code::ErrorCode;
use loggos_protocol::kafka::messages::ConsumerProtocolSubscription;
use loggos_protocol::kafka::{Encodable, StrBytes};

use super::world::{REBALANCE, SESSION, partition_set};

/// A client's view of its membership.
#[derive(Clone, Debug, PartialEq)]
pub enum ClientState {
    Outside,
    /// In a consumer group, in this epoch.
    Member(i32),
    Joining(GroupRequestId),
    Joined(Generation, bool, Vec<MemberId>),
    Syncing(GroupRequestId, Generation),
    Holding(Generation),
}

pub struct Client {
    pub classic: bool,
    pub instance: Option<String>,
    pub id: Option<MemberId>,
    pub state: ClientState,
    pub owned: TopicIdPartitionSet,
    /// The next offset to read of what it has.
    pub positions: BTreeMap<TopicIdPartition, i64>,
    /// Whether its next heartbeat is a full one: after a lost response, and when its partitions changed.
    pub sends_full_request: bool,
    pub by_pattern: bool,
    pub alive: bool,
}

impl Client {
    pub fn beat(&mut self, epoch: i32) -> ConsumerHeartbeat {
        let id = self.id.clone().expect("it has one");
        self.beat_of(id, epoch)
    }

    pub fn beat_of(&mut self, member: MemberId, epoch: i32) -> ConsumerHeartbeat {
        let sends_full_request = std::mem::take(&mut self.sends_full_request) || epoch == 0;
        let names = BTreeSet::from([TopicName::new("t")]);
        ConsumerHeartbeat {
            authorized: None,
            member,
            epoch,
            instance: self.instance.clone(),
            rack: None,
            rebalance_timeout: sends_full_request.then_some(REBALANCE),
            names: (sends_full_request && !self.by_pattern).then_some(names),
            regex: (sends_full_request && self.by_pattern).then(|| "t.*".to_owned()),
            assignor: None,
            owned: sends_full_request.then(|| self.owned.clone()),
            client_id: "sim".to_owned(),
            client_host: "/127.0.0.1".to_owned(),
            at: Timestamp::NONE,
        }
    }

    pub fn reply(&mut self, reply: HeartbeatReply) {
        let awaits_response = matches!(self.state, ClientState::Member(_) | ClientState::Joining(_));
        if !awaits_response || self.id.as_ref() != Some(&reply.member) {
            return;
        }
        self.state = ClientState::Member(reply.epoch);
        if let Some(assignment) = reply.assignment {
            // It revokes and takes partitions at once, and reports that with the next heartbeat.
            self.sends_full_request |= self.owned != assignment;
            self.positions.retain(|topic_partition, _| assignment.contains(topic_partition));
            self.owned = assignment;
        }
    }

    /// Drops its partitions and positions: another member may own them now.
    pub fn lose_all(&mut self) {
        self.owned.clear();
        self.positions.clear();
    }

    pub fn fenced(&mut self, code: ErrorCode) {
        self.lose_all();
        self.state = ClientState::Outside;
        if code == ErrorCode::FENCED_INSTANCE_ID || code == ErrorCode::UNRELEASED_INSTANCE_ID {
            self.id = None;
        }
    }

    pub fn caller(&self, generation: Generation) -> CallingMember {
        let member = self.id.clone().expect("it has joined");
        CallingMember { member, instance: self.instance.clone(), generation }
    }

    pub fn identity(&self, id: &MemberId) -> MemberIdentity {
        MemberIdentity { member: id.as_str().to_owned(), instance: self.instance.clone() }
    }

    pub fn join(&self, new_member_id: MemberId) -> JoinGroupParams {
        let subscription =
            ConsumerProtocolSubscription::default().with_topics(vec![StrBytes::from_static_str("t")]);
        let mut metadata = BytesMut::new();
        metadata.put_i16(1);
        subscription.encode(&mut metadata, 1).expect("written");
        JoinGroupParams {
            member: self.id.clone(),
            new_member_id,
            info: MemberInfo {
                instance: self.instance.clone(),
                since: Timestamp::NONE,
                client_id: "sim".to_owned(),
                client_host: "/127.0.0.1".to_owned(),
                session_timeout: SESSION,
                rebalance_timeout: REBALANCE,
                protocols: vec![MemberProtocol { name: "range".to_owned(), metadata: metadata.freeze() }],
            },
            protocol_type: "consumer".to_owned(),
            require_known_member_id: true,
            supports_skipping_assignment: true,
        }
    }

    pub fn on_response(&mut self, reply: GroupReply) {
        match reply {
            GroupReply::Joined(joined) => {
                self.id = Some(joined.member.clone());
                let leads = joined.leader == joined.member && !joined.skip_assignment;
                let members = joined.members.into_iter().map(|(id, _, _)| id).collect();
                self.state = ClientState::Joined(joined.generation, leads, members);
            }
            GroupReply::NotJoined(ErrorCode::MEMBER_ID_REQUIRED, id) => {
                self.id = id;
                self.state = ClientState::Outside;
            }
            GroupReply::NotJoined(code, _) | GroupReply::NotSynced(code) => self.on_error(code),
            GroupReply::Synced(_, _, assignment) => {
                if let ClientState::Syncing(_, generation) = self.state {
                    self.positions.clear();
                    self.owned =
                        partition_set(&consumer_protocol::assignment(&assignment).unwrap_or_default());
                    self.state = ClientState::Holding(generation);
                }
            }
            _ => {}
        }
    }

    pub fn on_error(&mut self, code: ErrorCode) {
        self.lose_all();
        self.state = ClientState::Outside;
        if code == ErrorCode::UNKNOWN_MEMBER_ID || code == ErrorCode::FENCED_INSTANCE_ID {
            self.id = None;
        }
    }
}

/// The leader's assignor: round robin.
pub fn assign(members: &[MemberId], partitions: i32) -> Vec<(MemberId, Bytes)> {
    let share = |n: usize| {
        let mine = (0..partitions).filter(|id| *id as usize % members.len() == n).map(PartitionId::new);
        consumer_protocol::write_assignment(&[(TopicName::new("t"), mine.collect())].into())
    };
    members.iter().enumerate().map(|(n, id)| (id.clone(), share(n))).collect()
}
