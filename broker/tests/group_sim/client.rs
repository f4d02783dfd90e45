//! A client of the simulated group, of either protocol: what it believes, says, and makes of answers.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use loggos_broker::group::assignor::{Held, TopicIdPartition};
use loggos_broker::group::event::{
    Caller, ConsumerHeartbeat, HeartbeatReply, Join, Leaver, MemberInfo, Protocol, Reply, Waiting,
};
use loggos_protocol::ids::{Generation, MemberId, PartitionId, Timestamp, TopicName};
use loggos_protocol::kafka::consumer_protocol;
use loggos_protocol::kafka::error_code::ErrorCode;
use loggos_protocol::kafka::messages::ConsumerProtocolSubscription;
use loggos_protocol::kafka::{Encodable, StrBytes};

use crate::world::{REBALANCE, SESSION, spots};

/// A client's view of its membership.
#[derive(Clone, Debug, PartialEq)]
pub enum Belief {
    Outside,
    /// In a consumer group, in this epoch.
    Member(i32),
    Joining(Waiting),
    Joined(Generation, bool, Vec<MemberId>),
    Syncing(Waiting, Generation),
    Holding(Generation),
}

pub struct Client {
    pub classic: bool,
    pub instance: Option<String>,
    pub id: Option<MemberId>,
    pub belief: Belief,
    pub owned: Held,
    /// The next offset to read of what it has.
    pub positions: BTreeMap<TopicIdPartition, i64>,
    /// Whether it says what it has with its next heartbeat: after an answer was lost, and when that changed.
    pub tells: bool,
    pub by_pattern: bool,
    pub alive: bool,
}

impl Client {
    pub fn beat(&mut self, epoch: i32) -> ConsumerHeartbeat {
        let id = self.id.clone().expect("it has one");
        self.beat_of(id, epoch)
    }

    pub fn beat_of(&mut self, member: MemberId, epoch: i32) -> ConsumerHeartbeat {
        let tells = std::mem::take(&mut self.tells) || epoch == 0;
        let names = BTreeSet::from([TopicName::new("t")]);
        ConsumerHeartbeat {
            authorized: None,
            member,
            epoch,
            instance: self.instance.clone(),
            rack: None,
            rebalance_timeout: tells.then_some(REBALANCE),
            names: (tells && !self.by_pattern).then_some(names),
            regex: (tells && self.by_pattern).then(|| "t.*".to_owned()),
            assignor: None,
            owned: tells.then(|| self.owned.clone()),
            client_id: "sim".to_owned(),
            client_host: "/127.0.0.1".to_owned(),
            at: Timestamp::NONE,
        }
    }

    pub fn reply(&mut self, reply: HeartbeatReply) {
        let asks = matches!(self.belief, Belief::Member(_) | Belief::Joining(_));
        if !asks || self.id.as_ref() != Some(&reply.member) {
            return;
        }
        self.belief = Belief::Member(reply.epoch);
        if let Some(assignment) = reply.assignment {
            // It gives up and takes at once, and says so with the next heartbeat.
            self.tells |= self.owned != assignment;
            self.positions.retain(|spot, _| assignment.contains(spot));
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
        self.belief = Belief::Outside;
        if code == ErrorCode::FENCED_INSTANCE_ID || code == ErrorCode::UNRELEASED_INSTANCE_ID {
            self.id = None;
        }
    }

    pub fn caller(&self, generation: Generation) -> Caller {
        let member = self.id.clone().expect("it has joined");
        Caller { member, instance: self.instance.clone(), generation }
    }

    pub fn leaver(&self, id: &MemberId) -> Leaver {
        Leaver { member: id.as_str().to_owned(), instance: self.instance.clone() }
    }

    pub fn join(&self, fresh: MemberId) -> Join {
        let subscription =
            ConsumerProtocolSubscription::default().with_topics(vec![StrBytes::from_static_str("t")]);
        let mut metadata = BytesMut::new();
        metadata.put_i16(1);
        subscription.encode(&mut metadata, 1).expect("written");
        Join {
            member: self.id.clone(),
            fresh,
            info: MemberInfo {
                instance: self.instance.clone(),
                since: Timestamp::NONE,
                client_id: "sim".to_owned(),
                client_host: "/127.0.0.1".to_owned(),
                session_timeout: SESSION,
                rebalance_timeout: REBALANCE,
                protocols: vec![Protocol { name: "range".to_owned(), metadata: metadata.freeze() }],
            },
            protocol_type: "consumer".to_owned(),
            must_return: true,
            may_skip_assignment: true,
        }
    }

    pub fn answered(&mut self, reply: Reply) {
        match reply {
            Reply::Joined(joined) => {
                self.id = Some(joined.member.clone());
                let leads = joined.leader == joined.member && !joined.skip_assignment;
                let members = joined.members.into_iter().map(|(id, _, _)| id).collect();
                self.belief = Belief::Joined(joined.generation, leads, members);
            }
            Reply::NotJoined(ErrorCode::MEMBER_ID_REQUIRED, id) => {
                self.id = id;
                self.belief = Belief::Outside;
            }
            Reply::NotJoined(code, _) | Reply::NotSynced(code) => self.refused(code),
            Reply::Synced(_, _, assignment) => {
                if let Belief::Syncing(_, generation) = self.belief {
                    self.positions.clear();
                    self.owned = spots(&consumer_protocol::assignment(&assignment).unwrap_or_default());
                    self.belief = Belief::Holding(generation);
                }
            }
            _ => {}
        }
    }

    pub fn refused(&mut self, code: ErrorCode) {
        self.lose_all();
        self.belief = Belief::Outside;
        if code == ErrorCode::UNKNOWN_MEMBER_ID || code == ErrorCode::FENCED_INSTANCE_ID {
            self.id = None;
        }
    }
}

/// A leader's work: partitions in turn.
pub fn assign(members: &[MemberId], partitions: i32) -> Vec<(MemberId, Bytes)> {
    let share = |n: usize| {
        let mine = (0..partitions).filter(|id| *id as usize % members.len() == n).map(PartitionId::new);
        consumer_protocol::write_assignment(&[(TopicName::new("t"), mine.collect())].into())
    };
    members.iter().enumerate().map(|(n, id)| (id.clone(), share(n))).collect()
}
