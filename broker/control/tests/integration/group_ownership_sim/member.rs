//! A static member of a classic group. It commits rising offsets of one partition without waiting for them,
//! and often rejoins.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use loggos_control::group::event::{
    CallingMember, GroupEvent, GroupReply, GroupRequestId, JoinGroupParams, JoinGroupResult, MemberInfo,
    MemberProtocol, SyncGroupParams,
};
use loggos_control::group::{CommittingClient, GroupCreator, TopicNamePartition};
use loggos_protocol::ids::{
    Generation, GroupId, LeaderEpoch, MemberId, Offset, PartitionId, Timestamp, TopicId,
};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::OffsetRecord;

use super::world::{TOPIC, World};

/// Far longer than a run takes.
const TIMEOUT: Duration = Duration::from_secs(1800);

pub struct Member {
    world: Rc<World>,
    group: GroupId,
    partition: TopicNamePartition,
    id: Option<MemberId>,
    generation: Generation,
    /// Makes its ids, subscriptions and offsets unique.
    serial: i64,
}

impl Member {
    pub fn new(world: Rc<World>, group: &str, partition: i32) -> Self {
        let partition = (TOPIC.into(), PartitionId::new(partition));
        Self { world, group: group.into(), partition, id: None, generation: Generation::new(-1), serial: 0 }
    }

    pub async fn run(mut self) {
        loop {
            if let Err(ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_INSTANCE_ID) = self.take_part().await
            {
                self.id = None;
            }
        }
    }

    /// One generation.
    async fn take_part(&mut self) -> Result<(), ErrorCode> {
        let joined = self.join().await?;
        self.sync(joined).await?;
        self.fetch().await?;
        while self.world.chance.below(8) > 0 {
            let heartbeat = self.request(|id| GroupEvent::Heartbeat(self.caller(), id)).await;
            self.commit_in_background();
            heartbeat?;
        }
        Ok(())
    }

    fn unique(&mut self) -> String {
        self.serial += 1;
        format!("{}-{}", self.partition.1, self.serial)
    }

    fn caller(&self) -> CallingMember {
        CallingMember {
            member: self.id.clone().expect("it has joined"),
            instance: Some(self.partition.1.to_string()),
            generation: self.generation,
        }
    }

    async fn request(
        &self,
        event: impl FnOnce(GroupRequestId) -> GroupEvent,
    ) -> Result<GroupReply, ErrorCode> {
        let called = self.world.call(async |groups| {
            match groups.request(&self.group, &GroupCreator::default(), event).await? {
                GroupReply::NotJoined(code, _)
                | GroupReply::NotSynced(code)
                | GroupReply::Heartbeat(code)
                    if !code.is_none() =>
                {
                    Err(code)
                }
                reply => Ok(reply),
            }
        });
        called.await
    }

    /// A changed subscription starts a rebalance.
    async fn join(&mut self) -> Result<JoinGroupResult, ErrorCode> {
        let info = MemberInfo {
            instance: Some(self.partition.1.to_string()),
            since: Timestamp::NONE,
            client_id: String::new(),
            client_host: String::new(),
            session_timeout: TIMEOUT,
            rebalance_timeout: TIMEOUT,
            protocols: vec![MemberProtocol { name: "any".to_owned(), metadata: self.unique().into() }],
        };
        let new_member_id = MemberId::new(self.unique());
        let join = JoinGroupParams {
            member: self.id.clone(),
            new_member_id,
            info,
            protocol_type: "test".to_owned(),
            require_known_member_id: false,
            supports_skipping_assignment: false,
        };
        let GroupReply::Joined(joined) = self.request(|id| GroupEvent::Join(join, id)).await? else {
            panic!("a response to JoinGroup")
        };
        (self.id, self.generation) = (Some(joined.member.clone()), joined.generation);
        Ok(joined)
    }

    /// The leader gives all members the same bytes, which no other generation has.
    async fn sync(&mut self, joined: JoinGroupResult) -> Result<(), ErrorCode> {
        let bytes = Bytes::from(self.unique());
        let assignments = joined.members.into_iter().map(|(id, ..)| (id, bytes.clone())).collect();
        let sync = SyncGroupParams { caller: self.caller(), protocol: (None, None), assignments };
        let GroupReply::Synced(.., assigned) = self.request(|id| GroupEvent::Sync(sync, id)).await? else {
            panic!("a response to SyncGroup")
        };
        let key = (self.group.clone(), self.generation);
        let first =
            self.world.history.borrow_mut().generations.entry(key).or_insert(assigned.clone()).clone();
        self.world.check(first == assigned, || {
            format!("generation {} of {} has two assignments", self.generation, self.group)
        });
        Ok(())
    }

    async fn fetch(&self) -> Result<(), ErrorCode> {
        let acknowledged = self
            .world
            .history
            .borrow()
            .acknowledged
            .get(&(self.group.clone(), self.partition.clone()))
            .copied();
        let offsets = self.world.call(async |groups| groups.committed(&self.group, None).await).await?;
        let fetched = offsets.get(&self.partition).map(|record| record.offset);
        self.world.check(fetched >= acknowledged, || {
            format!("fetched {fetched:?} after {acknowledged:?} was acknowledged")
        });
        Ok(())
    }

    /// A commit that another overtakes is held until the run ends, as no timer fires.
    fn commit_in_background(&mut self) {
        self.serial += 1;
        let (world, group, partition, caller) =
            (Rc::clone(&self.world), self.group.clone(), self.partition.clone(), self.caller());
        let offset = Offset::new(self.serial);
        let record =
            OffsetRecord::new(TopicId::NONE, (offset, LeaderEpoch::NONE), String::new(), Timestamp::new(0));
        self.world.tasks.spawn(async move {
            let offsets = [(partition.clone(), record)].into();
            if world
                .call(async |groups| {
                    groups.commit(&group, &caller, CommittingClient::default(), offsets).await
                })
                .await
                .is_ok()
            {
                let history = &mut *world.history.borrow_mut();
                let highest = history.acknowledged.entry((group, partition)).or_insert(offset);
                (*highest, history.commits) = (offset.max(*highest), history.commits + 1);
            }
        });
    }
}
