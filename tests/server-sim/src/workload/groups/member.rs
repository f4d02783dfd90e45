//! What a member owns and commits, in either protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_protocol::kafka::{ErrorCode, KafkaRequest};

use super::{classic, consumer};
use crate::oracle::{Commit, GroupPartition, MemberNumber};
use crate::plan::{Protocols, TopicPlan};
use crate::workload::connection::Connection;
use crate::workload::offsets;
use crate::workload::routing::{self, Coordinator};
use crate::world::World;

/// A partition that a member has lost, and the generation or epoch in which it last owned it.
#[derive(Clone, Copy)]
struct Lost {
    partition: i32,
    epoch: i32,
}

/// How many partitions a member owns, and since when that is unchanged.
#[derive(Clone, Copy)]
pub struct Share {
    pub count: usize,
    pub since: Duration,
}

pub struct Member<'a> {
    pub world: &'a World,
    pub topic: &'a TopicPlan,
    pub group: String,
    pub number: MemberNumber,
    /// Empty while a classic member has none.
    pub id: String,
    /// Its generation, or its member epoch; 0 until it has joined.
    pub epoch: i32,
    /// Since when it has had that one.
    epoch_since: Duration,
    is_classic: bool,
    /// Its partitions, each with the time at which it got it.
    owned: BTreeMap<i32, Duration>,
    changed_at: Duration,
    /// Whether it has yet to fetch the offsets of a new partition.
    needs_offsets: bool,
    lost: Option<Lost>,
    coordinator: Option<Connection<'a>>,
}

impl<'a> Member<'a> {
    pub fn new(world: &'a World, topic: &'a TopicPlan) -> Self {
        let is_classic = match topic.group.unwrap() {
            Protocols::Classic => true,
            Protocols::Consumer => false,
            Protocols::Both => world.one_in(2),
        };
        let number = world.kernel().agenda.new_id() as MemberNumber;

        Self {
            world,
            topic,
            group: super::group_of(topic),
            number,
            id: String::new(),
            epoch: 0,
            epoch_since: world.now(),
            is_classic,
            owned: BTreeMap::new(),
            changed_at: world.now(),
            needs_offsets: false,
            lost: None,
            coordinator: None,
        }
    }

    /// One turn of a consumer's loop.
    pub async fn poll(&mut self) {
        self.world.pause(50..250).await;
        self.commit_from_before_reset().await;

        let epoch = self.epoch;
        let is_member = if self.is_classic { classic::poll(self).await } else { consumer::poll(self).await };
        if self.epoch != epoch {
            self.epoch_since = self.world.now();
        }
        if is_member.is_none() {
            return;
        }

        if self.needs_offsets {
            self.fetch_offsets().await;
        }
        if self.world.one_in(2) {
            self.commit().await;
        }
        self.commit_late().await;
    }

    /// Has a result if the coordinator confirms it.
    pub async fn leave(&mut self) -> Option<()> {
        self.assign(BTreeSet::new());
        if self.is_classic { classic::leave(self).await } else { consumer::leave(self).await }
    }

    pub fn owned(&self) -> BTreeSet<i32> {
        self.owned.keys().copied().collect()
    }

    /// `None` unless it has joined.
    pub fn share(&self) -> Option<Share> {
        (self.epoch > 0).then_some(Share { count: self.owned.len(), since: self.changed_at })
    }

    /// Takes these partitions, and gives up all others.
    pub fn assign(&mut self, partitions: BTreeSet<i32>) {
        if partitions == self.owned() {
            return;
        }
        self.world.note(format_args!("member {} of {} owns {partitions:?}", self.number, self.group));
        self.changed_at = self.world.now();

        for (partition, _) in self.owned.extract_if(.., |partition, _| !partitions.contains(partition)) {
            self.lost = Some(Lost { partition, epoch: self.epoch });
        }
        for partition in partitions {
            assert!((0..self.topic.partitions).contains(&partition), "{partition} is no partition");
            if !self.owned.contains_key(&partition) {
                self.owned.insert(partition, self.changed_at);
                self.needs_offsets = true;
            }
        }
    }

    /// The coordinator no longer knows this member, which gives up everything and joins anew.
    pub fn expel(&mut self) {
        self.world.reach("group: a member is fenced");
        self.assign(BTreeSet::new());
        self.changed_at = self.world.now();
        self.lost = None;
        self.epoch = 0;
    }

    /// The coordinator has accepted a request that this member sent at that time.
    pub fn confirm(&self, sent_at: Duration) {
        for (partition, since) in &self.owned {
            self.with_oracle(*partition, |oracle| oracle.confirm_owner(self.number, *since..sent_at));
        }
    }

    fn with_oracle<T>(&self, partition: i32, call: impl FnOnce(&mut GroupPartition) -> T) -> T {
        call(self.world.oracle().group_partition(&self.group, partition))
    }

    async fn connect(&mut self) -> Option<Connection<'a>> {
        if let Some(coordinator) = self.coordinator.take() {
            return Some(coordinator);
        }

        let mut coordinator = routing::coordinator(self.world, Coordinator::Group, &self.group).await?;
        // A JoinGroup waits for the other members.
        coordinator.timeout = super::session_timeout() * 2;
        Some(coordinator)
    }

    /// Sends a request to the coordinator. `error_of` finds the error in its response.
    pub async fn call<T: KafkaRequest>(
        &mut self,
        version: i16,
        request: &T,
        error_of: impl Fn(&T::Response) -> i16,
    ) -> Option<(T::Response, ErrorCode)> {
        let mut coordinator = self.connect().await?;
        let response = coordinator.call(version, request).await?;
        let error = ErrorCode::new(error_of(&response));

        let name = std::any::type_name::<T>().rsplit("::").next().unwrap();
        let Self { number, epoch, .. } = *self;
        self.world.note(format_args!(
            "member {number} in epoch {epoch}: {name} to server-{}: {error}",
            coordinator.broker
        ));

        // Otherwise another broker may have the group now.
        if !error.retriable() {
            self.coordinator = Some(coordinator);
        }
        Some((response, error))
    }

    pub async fn fetch_offsets(&mut self) -> Option<()> {
        let mut coordinator = self.connect().await?;
        let partitions = 0..self.topic.partitions;
        let acknowledged: Vec<i64> = partitions
            .clone()
            .map(|partition| self.with_oracle(partition, |oracle| oracle.acknowledged()))
            .collect();

        let fetched = offsets::fetch(&mut coordinator, &self.group, self.topic, true).await?;
        for ((partition, fetched), acknowledged) in partitions.zip(fetched).zip(acknowledged) {
            self.with_oracle(partition, |oracle| oracle.check_offset(fetched, acknowledged));
        }

        self.needs_offsets = false;
        self.coordinator = Some(coordinator);
        Some(())
    }

    /// Commits an offset for one of its partitions.
    pub async fn commit(&mut self) -> Option<Commit> {
        let owned = Vec::from_iter(self.owned());
        if owned.is_empty() {
            return None;
        }
        // After a reset, the coordinator drops the commits of an owner that has not fetched its offsets.
        if self.needs_offsets {
            self.fetch_offsets().await?;
        }

        let sent_at = self.world.now();
        let outcome = self.send_commit(self.world.pick(&owned), self.epoch).await?;
        if outcome == Commit::Acknowledged {
            self.world.reach("group: a member's commit");
            self.confirm(sent_at);
        }
        Some(outcome)
    }

    /// Sends a commit that was held up until the member had lost its partition, and reached a later epoch.
    async fn commit_late(&mut self) -> Option<()> {
        let Lost { partition, epoch } = self.lost.take_if(|lost| lost.epoch < self.epoch)?;
        if self.owned.contains_key(&partition) {
            return None;
        }

        let outcome = self.send_commit(partition, epoch).await?;
        assert_ne!(
            outcome,
            Commit::Acknowledged,
            "member {} has committed for partition {partition}, which it lost after epoch {epoch}",
            self.number
        );
        self.world.reach("group: a late commit");
        Some(())
    }

    /// Commits a position that is older than a reset, as applications do that keep positions themselves. The
    /// member has had no assignment since, though the pause may have ended.
    async fn commit_from_before_reset(&mut self) -> Option<()> {
        let partition = self.world.draw(0..self.topic.partitions);
        let is_outdated = self.with_oracle(partition, |oracle| oracle.is_reset_since(self.epoch_since));
        if self.epoch == 0 || !is_outdated {
            return None;
        }

        // It counts as refused whatever its response is, so no fetch may ever return it.
        let offset = self.with_oracle(partition, |oracle| oracle.begin_commit(self.number));
        self.with_oracle(partition, |oracle| oracle.end_commit(offset, Commit::Refused));
        self.request_commit(partition, offset, self.epoch).await?;
        self.world.reach("group: a commit from before a reset");
        Some(())
    }

    async fn send_commit(&mut self, partition: i32, epoch: i32) -> Option<Commit> {
        let offset = self.with_oracle(partition, |oracle| oracle.begin_commit(self.number));
        let error = self.request_commit(partition, offset, epoch).await?;

        let outcome = match error {
            ErrorCode::NONE => Commit::Acknowledged,
            _ if error.retriable() => Commit::Unacknowledged,
            _ => Commit::Refused,
        };
        self.with_oracle(partition, |oracle| oracle.end_commit(offset, outcome));
        Some(outcome)
    }

    async fn request_commit(&mut self, partition: i32, offset: i64, epoch: i32) -> Option<ErrorCode> {
        let request = offsets::commit_request(&self.group, self.topic, partition, offset)
            .with_member_id(crate::workload::text(&self.id))
            .with_generation_id_or_member_epoch(epoch);
        let (_, error) =
            self.call(9, &request, |response| response.topics[0].partitions[0].error_code).await?;
        Some(error)
    }

    /// Fails the seed at an error that would end a real consumer.
    pub fn check_retriable(&self, error: ErrorCode) {
        assert!(error.retriable(), "member {} of {} got {error}", self.number, self.group);
    }
}
