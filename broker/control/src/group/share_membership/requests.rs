//! Serves ShareGroupHeartbeat, and the requests that read or change a share group's start offsets.
//!
//! Each share partition has a znode, and the group caches which znodes exist. Each request takes that cache
//! out of the group, and puts it back once its writes are done. So a failed or cancelled request leaves no
//! cache that differs from the registry.
//!
//! A znode's initial value decides where the group starts. A partition that is older than the subscription
//! gets an empty value, which leaves the start to `share.auto.offset.reset`. Only a younger partition gets
//! [`at_zero`], a state that starts at offset 0. A topic is *awaited* if the group subscribed before the
//! topic was created, so that all its partitions are younger.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use futures::{StreamExt, TryStreamExt};
use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, Offset, Timestamp, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::Record;
use loggos_registry::{GroupNodes, Op, RegistryError, clock};
use loggos_share::Stored;

use super::Backlogs;
use super::nodes::{NewNodes, ShareNodes};
use super::state::{ShareGroupState, ShareHeartbeat};
use super::tombstone::{self, ShareGroupTombstone};
use crate::group::assignor::{AssignableTopics, TopicIdPartition};
use crate::group::event::{GroupRejection, HeartbeatReply, JOINING, LEAVING};
use crate::group::machine::GroupStateMachine;
use crate::group::offsets::former::OffsetChangeCause;
use crate::group::ownership::group_coordinator::{Group, GroupCoordinator, LockedGroup, code_of};
use crate::group::record::{GroupRecordChange, Kind};
use crate::group::usage_by_user::{GroupCreator, GroupUsage};

/// How many start offsets a reset writes concurrently.
const RESETS: usize = 64;
/// How many times to try resetting a share partition's start offset, if the partition's leader keeps writing
/// the same znode.
const ATTEMPTS: usize = 10;
/// The most tombstones (znodes with an expired share group's start offsets) that a cluster keeps, so that
/// their names fit into one getChildren response.
const TOMBSTONES_MAX: usize = 10_000;

impl GroupCoordinator {
    /// Handles a ShareGroupHeartbeat. If the member subscribes to new topics, creates the znodes of their
    /// share partitions before assigning them.
    #[boxed]
    pub async fn share_heartbeat(
        &self,
        id: &GroupId,
        user: &GroupCreator,
        beat: ShareHeartbeat,
    ) -> Result<HeartbeatReply, GroupRejection> {
        let outcome = self.quarantine.catch_async(self.apply_share_heartbeat(id, user, beat)).await;
        outcome.map_err(|panicked| (ErrorCode::from(panicked), "The group is being reloaded.".to_owned()))?
    }

    async fn apply_share_heartbeat(
        &self,
        id: &GroupId,
        user: &GroupCreator,
        beat: ShareHeartbeat,
    ) -> Result<HeartbeatReply, GroupRejection> {
        let mut group = self.lock_share_group(id, beat.epoch == JOINING).await?;
        group.note_creator(user);
        let config = self.config(id);
        let mut nodes = self.take_nodes(id, &mut group).await?;

        let missing = match &beat.names {
            Some(names) if beat.epoch != LEAVING => {
                let new = names - &group.machine.subscribed_topics().unwrap_or_default();
                // These topics already exist when the group subscribes. So `share.auto.offset.reset` decides
                // where the group starts, instead of offset 0.
                let is_awaited = false;
                nodes.missing(&new, &config.topics, is_awaited, &at_zero())
            }
            _ => NewNodes::new(),
        };

        let mut admitted = match &group.machine {
            GroupStateMachine::Share(state) => state.check(&config.share, &beat),
            _ => Ok(()),
        };
        if admitted.is_ok() {
            admitted = self.reserve_shares(&group, &nodes, &missing);
        }
        if let Err(rejection) = admitted {
            group.shares = Some(nodes);
            return Err(rejection);
        }

        self.create_nodes(&mut group, &mut nodes, missing, &config.topics).await?;
        let Group { machine, activity, .. } = &mut *group;
        if beat.epoch == LEAVING {
            activity.depart(machine, &beat.member, "", beat.at);
        }
        let state = state_of(&mut group);
        state.follow_pause(config.is_paused);
        let reply = state.heartbeat(Instant::now(), &config.share, beat);

        self.persist_share_group(&mut group).await?;
        group.shares = Some(nodes);
        reply
    }

    /// Updates a share group's nodes and assignments to match the current topics.
    pub(crate) async fn follow_topics(&self, id: &GroupId, mut group: LockedGroup) -> Result<(), ErrorCode> {
        let nodes = self.take_nodes(id, &mut group).await.map_err(|(code, _)| code)?;
        group.shares = Some(nodes);
        Ok(())
    }

    /// The registry paths of a group's share partitions; empty unless the group is a share group.
    #[boxed]
    pub async fn share_partitions(
        &self,
        id: &GroupId,
    ) -> Result<BTreeMap<TopicIdPartition, String>, GroupRejection> {
        let mut group = match self.lock_share_group(id, false).await {
            Err((ErrorCode::GROUP_ID_NOT_FOUND, _)) => return Ok(BTreeMap::new()),
            locked => locked?,
        };
        let nodes = self.take_nodes(id, &mut group).await?;
        Ok(group.shares.insert(nodes).paths())
    }

    /// Tells a share group how many records wait in each partition. Members whose own partitions have no
    /// backlog then get an extra partition that has a backlog.
    #[boxed]
    pub async fn set_backlogs(&self, id: &GroupId, backlogs: Backlogs) -> Result<(), GroupRejection> {
        let mut group = self.lock_share_group(id, false).await?;
        state_of(&mut group).set_backlogs(backlogs);
        self.persist_share_group(&mut group).await
    }

    /// Expires a share group: deletes it, and leaves a tombstone znode with the start offsets from `states`.
    /// Does so only if the group has been empty since `oldest`, and its share partitions' znodes are still
    /// exactly `paths`. Returns whether the group expired.
    ///
    /// The tombstone is durable before the group is deleted, so members that return resume at their start
    /// offsets. The group's lock keeps members from joining in between.
    #[boxed]
    pub async fn expire_share_group(
        &self,
        id: &GroupId,
        oldest: Timestamp,
        paths: BTreeMap<TopicIdPartition, String>,
        states: BTreeMap<TopicIdPartition, Stored>,
    ) -> Result<bool, GroupRejection> {
        let mut group = require_empty(self.lock_share_group(id, false).await?)?;
        let nodes = self.take_nodes(id, &mut group).await?;
        let is_due = group.head.empty_since.is_some_and(|since| since <= oldest)
            && !self.was_paused_after(id, &group, oldest)
            && nodes.paths() == paths;
        let topics = match &nodes.synced_with {
            Some(topics) if is_due => Arc::clone(topics),
            _ => {
                group.shares = Some(nodes);
                return Ok(false);
            }
        };

        self.log_share_starts(id, OffsetChangeCause::Expiry, |_| true).await;
        let names = Vec::from_iter(nodes.topic_names().cloned());
        if let Some(tombstone) = ShareGroupTombstone::new(names, &states, &topics) {
            let parent = self.store.session().create_if_absent(path::EXPIRED_SHARE_GROUPS, b"").await;
            parent.map_err(|error| failed(&group, &error))?;
            let ops = [Op::create(path::expired_share_group(id), tombstone.to_bytes())];
            self.store.write_fenced(&group.nodes, &ops).await.map_err(|error| failed(&group, &error))?;
        }

        Ok(self.delete_locked(id, group).await.is_ok())
    }

    /// Deletes the oldest tombstones (znodes with an expired share group's start offsets) if there are too
    /// many.
    #[boxed]
    pub async fn prune_share_tombstones(&self) -> Result<(), RegistryError> {
        tombstone::prune(self.store.session(), TOMBSTONES_MAX.min(self.limits().share_partitions.count)).await
    }

    /// Sets start offsets of a share group that is empty or paused, and creates the group if necessary. Where
    /// a start is `None`, the next fetch applies `share.auto.offset.reset`.
    #[boxed]
    pub async fn alter_share_offsets(
        &self,
        id: &GroupId,
        user: &GroupCreator,
        starts: BTreeMap<TopicIdPartition, Option<Offset>>,
    ) -> Result<(), GroupRejection> {
        let mut group = self.lock_share_group(id, true).await?;
        group.note_creator(user);
        if !self.is_pause_complete(id, &group) {
            group = require_empty(group)?;
        }

        let mut nodes = self.take_nodes(id, &mut group).await?;
        self.log_share_starts(id, OffsetChangeCause::Reset, |partition| starts.contains_key(partition)).await;

        let mut missing = NewNodes::new();
        let mut existing = Vec::new();
        for (partition, start) in starts {
            let value = start.map(starting_at).unwrap_or_default();
            match nodes.path(partition) {
                Some(path) => existing.push((path, value)),
                None => {
                    missing.insert(partition, value);
                }
            }
        }

        if let Err(rejection) = self.reserve_shares(&group, &nodes, &missing) {
            group.shares = Some(nodes);
            return Err(rejection);
        }

        self.create_nodes(&mut group, &mut nodes, missing, &self.config(id).topics).await?;
        self.postpone_expiry(&mut group).await?;

        let claimed = &group.nodes;
        let resets = futures::stream::iter(existing).map(|(path, value)| self.reset(claimed, path, value));
        resets.buffer_unordered(RESETS).try_collect::<()>().await.map_err(|error| failed(&group, &error))?;
        group.shares = Some(nodes);
        Ok(())
    }

    /// Deletes an empty share group's state in these topics. Returns for each topic whether it had any state.
    #[boxed]
    pub async fn delete_share_offsets(
        &self,
        id: &GroupId,
        topics: &[TopicId],
    ) -> Result<Vec<bool>, GroupRejection> {
        let mut group = require_empty(self.lock_share_group(id, false).await?)?;
        let mut nodes = self.take_nodes(id, &mut group).await?;

        self.log_share_starts(id, OffsetChangeCause::Deletion, |(topic, _)| topics.contains(topic)).await;

        let mut deleted = Vec::with_capacity(topics.len());
        for topic in topics {
            let had_state = nodes.delete(&self.store, &group.nodes, *topic).await;
            deleted.push(had_state.map_err(|error| failed(&group, &error))?);
        }

        state_of(&mut group).set_topics(&Arc::new(nodes.assignable(&self.config(id).topics)));
        group.shares = Some(nodes);
        Ok(deleted)
    }

    /// Locks a share group. With `may_be_new`, an id that no group uses yet is accepted too.
    async fn lock_share_group(&self, id: &GroupId, may_be_new: bool) -> Result<LockedGroup, GroupRejection> {
        let not_found = |message| (ErrorCode::GROUP_ID_NOT_FOUND, message);
        let other_type = || not_found(format!("Group {id} is not a share group."));
        if id.as_str().is_empty() {
            return Err((ErrorCode::INVALID_GROUP_ID, "The group id must not be empty.".to_owned()));
        }

        let group = self.lock_group(id).await.map_err(|code| match code {
            ErrorCode::INCONSISTENT_GROUP_PROTOCOL => other_type(),
            ErrorCode::NOT_COORDINATOR => (code, "Another broker coordinates this group.".to_owned()),
            _ => (code, "The group can't be reached.".to_owned()),
        })?;
        match group.machine.kind() {
            Kind::Share => Ok(group),
            _ if !group.is_unused() => Err(other_type()),
            _ if may_be_new => Ok(group),
            _ => Err(not_found(format!("Share group {id} not found."))),
        }
    }

    /// Takes the cache of share partition znodes out of the group, loading it if necessary. First brings the
    /// znodes and the assignments up to date with the cluster's topics. The caller puts the cache back after
    /// its own writes have succeeded.
    async fn take_nodes(&self, id: &GroupId, group: &mut Group) -> Result<ShareNodes, GroupRejection> {
        let topics = self.config(id).topics;
        let mut nodes = match group.shares.take() {
            Some(nodes) => nodes,
            None => self.load_nodes(id, group, &topics).await?,
        };
        if group.machine.kind() != Kind::Share || nodes.synced_with.as_ref() == Some(&topics) {
            return Ok(nodes);
        }

        if nodes.lacks_record {
            // The group was stored by a release in which share groups never expired. Restart its retention
            // period, so that the time for which it was empty before the upgrade doesn't count.
            self.postpone_expiry(group).await?;
        }
        let deleted = self.metadata.view().deleted.clone();
        let purged = nodes.purge(&self.store, &group.nodes, &topics, &deleted).await;
        purged.map_err(|error| failed(group, &error))?;

        // A subscription is stored only after the znodes of its partitions. So a subscribed partition without
        // a znode was created after the subscription. Such a partition starts at offset 0, so that the group
        // misses none of its records.
        let is_awaited = true;
        let mut missing =
            nodes.missing(&state_of(group).subscribed_topics(), &topics, is_awaited, &at_zero());
        missing.append(&mut nodes.gained(&topics, &at_zero()));
        let capacity = self.reserve_shares(group, &nodes, &missing);
        let was_blocked = std::mem::replace(&mut nodes.is_blocked, capacity.is_err());
        match capacity {
            Ok(()) => {
                let created = nodes.create(&self.store, &group.nodes, missing, &topics, is_awaited).await;
                created.map_err(|error| failed(group, &error))?;
                let updated = nodes.update_deleted(&self.store, &group.nodes, None).await;
                updated.map_err(|error| failed(group, &error))?;
            }
            Err(_) if was_blocked => {}
            Err((_, reason)) => {
                tracing::warn!(group = %id, reason, "a share group's new partitions are not assigned")
            }
        }

        state_of(group).set_topics(&Arc::new(nodes.assignable(&topics)));
        self.persist_share_group(group).await?;
        nodes.synced_with = (!nodes.is_blocked).then_some(topics);
        Ok(nodes)
    }

    /// Loads the group's share partition znodes. If the group had expired, recreates them from its tombstone
    /// (the znode that kept its start offsets). The tombstone is deleted last, so loading also repairs an
    /// expiry or a recreation that was interrupted.
    async fn load_nodes(
        &self,
        id: &GroupId,
        group: &mut Group,
        topics: &AssignableTopics,
    ) -> Result<ShareNodes, GroupRejection> {
        let path = path::expired_share_group(id);
        let loaded = futures::try_join!(
            ShareNodes::load(
                &self.store,
                id,
                GroupUsage::new(&self.loaded_shares, group.head.creator.clone())
            ),
            self.store.session().get_latest(&path)
        );
        let (mut nodes, tombstone) = loaded.map_err(|error| failed(group, &error))?;
        let Some(tombstone) = tombstone else { return Ok(nodes) };

        let tombstone =
            ShareGroupTombstone::from_bytes(&tombstone.data).map_err(|error| failed(group, &error.into()))?;
        let mut missing = tombstone.nodes(topics);
        missing.retain(|partition, _| nodes.path(*partition).is_none());
        self.reserve_shares(group, &nodes, &missing)?;
        self.create_nodes(group, &mut nodes, missing, topics).await?;

        let ops = [Op::Delete { path, version: None }];
        self.store.write_fenced(&group.nodes, &ops).await.map_err(|error| failed(group, &error))?;
        tracing::info!(group = %id, "an expired share group resumes at its start offsets");
        Ok(nodes)
    }

    /// Creates the `missing` share partition nodes, and first the group itself if it is new.
    async fn create_nodes(
        &self,
        group: &mut Group,
        nodes: &mut ShareNodes,
        missing: NewNodes,
        topics: &AssignableTopics,
    ) -> Result<(), GroupRejection> {
        if !group.nodes.exist() {
            group.machine = GroupStateMachine::Share(ShareGroupState::default());
            let change = GroupRecordChange { head: group.machine.head(), members: BTreeMap::new() };
            self.persist(group, change).await.map_err(|error| failed(group, &error))?;
        } else if missing.is_empty() {
            return Ok(());
        }

        let created = nodes.create(&self.store, &group.nodes, missing, topics, false).await;
        created.map_err(|error| failed(group, &error))?;
        state_of(group).set_topics(&Arc::new(nodes.assignable(topics)));
        Ok(())
    }

    async fn postpone_expiry(&self, group: &mut Group) -> Result<(), GroupRejection> {
        if group.head.empty_since.is_some() {
            group.head.empty_since = Some(clock::now());
        }
        state_of(group).members.is_head_dirty = true;
        self.persist_share_group(group).await
    }

    async fn persist_share_group(&self, group: &mut Group) -> Result<(), GroupRejection> {
        let Some(change) = state_of(group).take_change() else { return Ok(()) };
        self.persist(group, change).await.map_err(|error| failed(group, &error))
    }

    /// Checks that the `missing` share partitions fit into this broker's limit. Nothing is set aside: they
    /// count towards the limit only once their znodes are created.
    fn reserve_shares(
        &self,
        group: &Group,
        nodes: &ShareNodes,
        missing: &NewNodes,
    ) -> Result<(), GroupRejection> {
        if missing.is_empty() {
            return Ok(());
        }

        self.check_room_for_shares(&group.head.creator, nodes.growth(missing)).map_err(|code| {
            let message = match code {
                ErrorCode::GROUP_MAX_SIZE_REACHED => format!(
                    "{} more share partitions would exceed loggos.group.offsets.max; raise it, or delete unused groups.",
                    missing.len()
                ),
                _ => "The coordinator is still counting the share partitions.".to_owned(),
            };
            (code, message)
        })
    }

    /// Overwrites the state in a share partition's znode with `data`. That raises the znode's version, so the
    /// partition's leader can't write its old state back.
    async fn reset(&self, claimed: &GroupNodes, path: String, data: Vec<u8>) -> Result<(), RegistryError> {
        let session = self.store.session();

        // A large state is stored as a snapshot in the child znode `base`, and the share partition's own
        // znode has only the later changes. The new value is a whole state, so the same `multi` deletes the
        // child.
        let base = path::share_base(&path);
        for _ in 0..ATTEMPTS {
            let version = session.get_latest(&path).await?.ok_or(RegistryError::Absent)?.version;
            let mut ops = vec![Op::Set { path: path.clone(), data: data.clone(), version: Some(version) }];
            if session.get(&base).await?.is_some() {
                ops.push(Op::Delete { path: base.clone(), version: None });
            }

            match self.store.write_fenced(claimed, &ops).await {
                // Operation 0 of the `multi` checks the group's version. If a later operation failed, the
                // reset has lost a race with the partition's leader, so retry.
                Err(RegistryError::Refused { part: 1.., .. }) => {}
                done => return done,
            }
        }
        Err(RegistryError::Conflict)
    }
}

fn starting_at(offset: Offset) -> Vec<u8> {
    Stored::starting_at(offset).encode()
}

fn at_zero() -> Vec<u8> {
    starting_at(Offset::new(0))
}

fn state_of(group: &mut Group) -> &mut ShareGroupState {
    let GroupStateMachine::Share(state) = &mut group.machine else {
        unreachable!("its kind was checked under its lock")
    };
    state
}

fn require_empty(group: LockedGroup) -> Result<LockedGroup, GroupRejection> {
    if group.machine.is_empty() {
        return Ok(group);
    }
    Err((ErrorCode::NON_EMPTY_GROUP, "The group is not empty.".to_owned()))
}

/// Handles a failed registry access, and returns the error for the client. Forces the next request to load
/// the group again. That raises the version of the group's znode, so a write whose outcome is unknown can't
/// take effect afterwards.
fn failed(group: &Group, error: &RegistryError) -> GroupRejection {
    group.committed.invalidate();
    (code_of(error), "The group's state in the registry can't be reached.".to_owned())
}
