//! Random requests to a group. Ids come from small pools, so that they collide, and epochs are mostly those
//! of earlier responses, so that requests get past the first checks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{BufMut, Bytes};
use loggos_control::group::assignor::AssignableTopics;
use loggos_control::group::event::{
    CallingMember, ConsumerHeartbeat, GroupEvent, GroupReply, GroupRequestId, JOINING, JoinGroupParams,
    LEAVING, LEAVING_STATIC, MemberIdentity, MemberInfo, MemberProtocol, SyncGroupParams,
};
use loggos_control::group::share_membership::state::ShareHeartbeat;
use loggos_control::group::streams::StreamsHeartbeat;
use loggos_protocol::ids::{Generation, MemberId, PartitionId, Timestamp, TopicId, TopicName};
use loggos_protocol::kafka::consumer_protocol;
use loggos_protocol::kafka::messages::streams_group_heartbeat_request::{
    CopartitionGroup, Endpoint, Subtopology,
};

use super::Dice;
use crate::streams_groups::group::{self as streams, SESSION, Tasks, text};

pub const TOPICS: [&str; 3] = ["a", "b", "c"];
pub const INSTANCES: [&str; 2] = ["pod-0", "pod-1"];
const PARTITIONS: [i32; 7] = [0, 0, 1, 2, 7, -1, i32::MAX];
const PROTOCOLS: [&str; 3] = ["range", "range", "cooperative-sticky"];
const REBALANCE_TIMEOUTS: [Duration; 4] =
    [Duration::ZERO, Duration::from_secs(5), SESSION, Duration::from_millis(i32::MAX as u64)];

pub struct Clients {
    pub dice: Dice,
    /// The member ids in use, most recently confirmed last.
    members: Vec<MemberId>,
    epochs: BTreeMap<MemberId, i32>,
    /// The topology that most joins send.
    topology: Vec<Subtopology>,
}

impl Clients {
    pub fn new(dice: Dice) -> Self {
        let members = ["m0", "m1", "m2"].map(MemberId::new).to_vec();
        let topology = vec![streams::subtopology("0", "a +c"), streams::subtopology("1", "b")];
        Self { dice, members, epochs: BTreeMap::new(), topology }
    }

    pub fn learn(&mut self, reply: &GroupReply) {
        let (member, epoch) = match reply {
            GroupReply::Joined(joined) => (joined.member.clone(), joined.generation.raw()),
            GroupReply::NotJoined(_, Some(member)) if !member.as_str().is_empty() => {
                (member.clone(), JOINING)
            }
            GroupReply::ConsumerHeartbeat(Ok(reply)) => (reply.member.clone(), reply.epoch),
            GroupReply::StreamsHeartbeat(Ok(reply)) => {
                (MemberId::new(reply.response.member_id.as_str()), reply.response.member_epoch)
            }
            _ => return,
        };

        let replaced = self.members.iter().position(|known| *known == member).unwrap_or(0);
        self.members.remove(replaced);
        self.members.push(member.clone());
        self.epochs.insert(member, epoch.max(JOINING));
    }

    /// The cluster's topics, of which some are deleted, recreated or larger.
    pub fn topics(&mut self) -> AssignableTopics {
        let mut topics = Vec::new();
        for (name, id) in TOPICS.into_iter().zip(1..) {
            if !self.dice.one_in(8) {
                let id = self.dice.pick(&[id, id, id + 10]);
                topics.push((
                    TopicName::new(name),
                    TopicId::from_bytes([id; 16]),
                    self.dice.pick(&[3, 3, 3, 1, 5]),
                ));
            }
        }
        AssignableTopics::new(topics.into_iter())
    }

    pub fn caller(&mut self) -> CallingMember {
        let member = self.dice.pick(&self.members);
        let mut epoch = self.epochs.get(&member).copied().unwrap_or(JOINING);
        if self.dice.one_in(3) {
            epoch = self.dice.pick(&[JOINING, JOINING, LEAVING, LEAVING_STATIC, epoch - 1, i32::MAX]);
        }

        let instance = self.dice.maybe(&INSTANCES).map(str::to_owned);
        CallingMember { member, instance, generation: Generation::new(epoch) }
    }

    pub fn partitions(&mut self) -> BTreeSet<(TopicId, PartitionId)> {
        let indexes = self.dice.some(4, &PARTITIONS).into_iter().map(PartitionId::new);
        indexes.map(|index| (TopicId::from_bytes([self.dice.pick(&[1, 2, 9]); 16]), index)).collect()
    }

    pub fn classic(&mut self, request: GroupRequestId) -> GroupEvent {
        let caller = self.caller();
        match self.dice.below(8) {
            0 => GroupEvent::Heartbeat(caller, request),
            1 => {
                let member = self.dice.pick(&[caller.member.as_str(), ""]).to_owned();
                let identity = MemberIdentity { member, instance: caller.instance };
                GroupEvent::Leave(self.dice.some(2, &[identity]), request)
            }
            2..5 => {
                let recipients = self.dice.some(4, &self.members);
                let assignments = recipients.into_iter().map(|id| (id, self.assignment())).collect();
                let protocol = (None, self.dice.maybe(&PROTOCOLS).map(str::to_owned));
                GroupEvent::Sync(SyncGroupParams { caller, protocol, assignments }, request)
            }
            _ => GroupEvent::Join(self.join(caller, request), request),
        }
    }

    fn join(&mut self, caller: CallingMember, request: GroupRequestId) -> JoinGroupParams {
        let names = self.dice.some(4, &PROTOCOLS).into_iter().map(str::to_owned);
        let info = MemberInfo {
            instance: caller.instance,
            session_timeout: SESSION,
            rebalance_timeout: self.dice.pick(&REBALANCE_TIMEOUTS),
            protocols: names.map(|name| MemberProtocol { name, metadata: self.subscription() }).collect(),
            ..MemberInfo::default()
        };
        JoinGroupParams {
            member: (!self.dice.one_in(3)).then_some(caller.member),
            new_member_id: MemberId::new(format!("new-{}", request.0)),
            info,
            protocol_type: if self.dice.one_in(12) { "connect" } else { "consumer" }.to_owned(),
            require_known_member_id: self.dice.one_in(2),
            supports_skipping_assignment: self.dice.one_in(2),
        }
    }

    /// A subscription in version 0, which is sometimes truncated.
    fn subscription(&mut self) -> Bytes {
        let topics = self.dice.some(3, &TOPICS);
        let mut bytes = vec![0, 0];
        bytes.put_i32(topics.len() as i32);
        for topic in topics {
            bytes.put_i16(topic.len() as i16);
            bytes.put_slice(topic.as_bytes());
        }
        if !self.dice.one_in(12) {
            // The length of its user data.
            bytes.put_i32(0);
        }
        bytes.into()
    }

    fn assignment(&mut self) -> Bytes {
        let topics = self.topic_names().into_iter();
        let partitions = topics.map(|topic| (topic, self.dice.some(4, &PARTITIONS.map(PartitionId::new))));
        consumer_protocol::write_assignment(&partitions.collect())
    }

    fn topic_names(&mut self) -> BTreeSet<TopicName> {
        self.dice.some(3, &TOPICS).into_iter().map(TopicName::new).collect()
    }

    pub fn consumer(&mut self) -> ConsumerHeartbeat {
        let CallingMember { member, instance, generation } = self.caller();
        ConsumerHeartbeat {
            member,
            epoch: generation.raw(),
            instance,
            rack: self.dice.maybe(&["east", "west"]).map(str::to_owned),
            rebalance_timeout: self.dice.maybe(&REBALANCE_TIMEOUTS),
            names: self.dice.one_in(2).then(|| self.topic_names()),
            regex: self.dice.one_in(30).then(|| self.dice.pick(&["", "a|b", "("]).to_owned()),
            authorized: None,
            assignor: self.dice.maybe(&["uniform", "range"]).map(str::to_owned),
            owned: self.dice.one_in(2).then(|| self.partitions()),
            client_id: String::new(),
            client_host: String::new(),
            at: Timestamp::new(0),
        }
    }

    pub fn share(&mut self) -> ShareHeartbeat {
        let ConsumerHeartbeat { member, epoch, rack, names, client_id, client_host, at, .. } =
            self.consumer();
        ShareHeartbeat { member, epoch, rack, names, client_id, client_host, at }
    }

    /// `None` if the request is rejected before it reaches its group.
    pub fn streams(&mut self) -> Option<StreamsHeartbeat> {
        let CallingMember { member, instance, generation } = self.caller();
        let mut request = match generation.raw() {
            JOINING if self.dice.one_in(3) => streams::join(
                member.as_str(),
                &[self.subtopology("0"), self.subtopology("2")][self.dice.below(2)..],
            ),
            JOINING => streams::join(member.as_str(), &self.topology),
            epoch if self.dice.one_in(3) => streams::beat(member.as_str(), epoch),
            epoch => streams::report(member.as_str(), epoch, &self.tasks(), &self.tasks()),
        };

        if let Some(topology) = &mut request.topology {
            topology.epoch = self.dice.pick(&[0, 0, 0, 0, i32::MIN, i32::MAX]);
        }
        request.process_id = instance.as_deref().map(text);
        request.instance_id = self.dice.maybe(&INSTANCES).map(text);
        request.rebalance_timeout_ms = self.dice.pick(&[0, 5000, i32::MAX]);
        request.user_endpoint = self.dice.maybe(&[1, 2]).map(|port| Endpoint::default().with_port(port));
        request.shutdown_application = self.dice.one_in(20);
        StreamsHeartbeat::new(request, Default::default(), Timestamp::new(0)).ok()
    }

    fn subtopology(&mut self, id: &str) -> Subtopology {
        let words = self.dice.some(4, &["a", "a", "b", "<a", "<b", "<new", ">b", ">new", "+a", "+c"]);
        let mut subtopology = streams::subtopology(id, &words.join(" "));
        for topic in &mut subtopology.repartition_source_topics {
            topic.partitions = self.dice.pick(&[0, 3, i32::MAX]);
        }

        let copartitioned = CopartitionGroup::default()
            .with_source_topics(self.dice.some(2, &[0, 0, 1]))
            .with_repartition_source_topics(self.dice.some(1, &[0]));
        subtopology.with_copartition_groups(self.dice.some(1, &[copartitioned]))
    }

    fn tasks(&mut self) -> Tasks {
        let partitions = self.dice.some(3, &PARTITIONS).into_iter();
        partitions.map(|partition| (self.dice.pick(&["0", "1"]).to_owned(), partition)).collect()
    }
}
