//! Returns their positions to the groups of a topic that is undeleted under its own name.
//!
//! The positions are written before the topic exists, so no consumer finds it without them. They name the new
//! topic's id, which no coordinator knows yet: such positions are hidden from clients, but not removed.
//!
//! A group has one node for its offset in each partition of a *name*. So of two undeletes of a name, the
//! later one stops the earlier by raising the version of a node below [`UNDELETES`], which every write of
//! positions and the topic's creation check.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, TryStreamExt};
use loggos_protocol::ids::{BrokerId, GroupId, TopicName, TopicPartition};
use loggos_protocol::kafka::messages::offset_fetch_request::OffsetFetchRequestGroup;
use loggos_protocol::kafka::messages::{self, OffsetFetchRequest};
use loggos_protocol::kafka::{ErrorCode, StrBytes};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::Record;
use loggos_protocol::tiering::RestoredGroups;
use loggos_registry::{NewTopic, Op, RegistryError, clock};
use loggos_tier::catalog;
use loggos_tier::snapshot::Nodes;
use tokio::time::{Instant, timeout_at};

use super::positions::{GroupPositions, UndeletedTopic};
use super::{ForkError, ForkSource, ForkedHead, Forker};
use crate::controller::AdminError;
use crate::group::ownership::routing::coordinator_of;
use crate::group::record::{HeadRecord, Kind};
use crate::metadata::record_deletion;

/// The parent of one node for each topic name that is being undeleted.
const UNDELETES: &str = "/tier/undeletes";
const CONCURRENT_GROUPS: usize = 16;
const CONCURRENT_READS: usize = 64;
/// How often a group's positions are tried, while its coordinator keeps changing the group.
const ATTEMPTS: usize = 50;
/// How long an undelete waits for the coordinators to load the restored groups.
const RELOAD_WAIT: Duration = Duration::from_secs(2);

/// The positions that an undelete is to return, with its claim on the topic's name.
pub(super) struct GroupRestoration {
    groups: BTreeMap<GroupId, GroupPositions>,
    claim_path: String,
    claim_version: i32,
}

impl GroupRestoration {
    /// The registry check that fails once another undelete of the name has begun.
    pub(super) fn guard(&self) -> Op {
        Op::Check { path: self.claim_path.clone(), version: self.claim_version }
    }
}

impl Forker<'_> {
    /// Finds the positions that groups had in the source, and claims the name. `None` unless the new `topic`
    /// has the name of its deleted source.
    pub(super) async fn begin_restoration(
        &self,
        topic: &NewTopic,
        source: &ForkSource,
        heads: &[ForkedHead],
    ) -> Result<Option<GroupRestoration>, AdminError> {
        let Some(kept) = &source.snapshot else { return Ok(None) };
        if topic.name != source.name {
            return Ok(None);
        }

        let mut ends = BTreeMap::new();
        for (id, forked) in source.partitions.iter().zip(heads) {
            ends.insert(TopicPartition::new(topic.name.clone(), *id), forked.head.end);
        }
        let undeleted = UndeletedTopic { name: &topic.name, old_id: source.id, new_id: topic.id, ends };
        let groups = undeleted.positions(&kept.positions, &kept.decisions, clock::now());
        let groups = groups.map_err(|error| ForkError::Store(error.to_string()))?;

        let claim_path = format!("{UNDELETES}/{}", topic.name);
        let claim_version = catalog::overwrite(self.registry(), &claim_path, &[]).await?;
        Ok(Some(GroupRestoration { groups, claim_path, claim_version }))
    }

    /// Writes the positions of the groups that still exist.
    pub(super) async fn restore_groups(
        &self,
        topic: &TopicName,
        restoration: &GroupRestoration,
    ) -> Result<RestoredGroups, AdminError> {
        let guard = restoration.guard();
        let mut writes = Vec::new();
        for (group, positions) in &restoration.groups {
            writes.push(self.restore_group(topic, group, positions, &guard));
        }
        let are_restored: Vec<bool> =
            futures::stream::iter(writes).buffered(CONCURRENT_GROUPS).try_collect().await?;

        let mut restored = Vec::new();
        for (group, is_restored) in restoration.groups.keys().zip(are_restored) {
            if is_restored {
                tracing::info!(%topic, %group, "an undelete has returned a group's positions");
                restored.push(group);
            } else {
                tracing::info!(%topic, %group, "an undelete leaves out a group that no longer exists");
            }
        }

        self.reload_groups(&restored).await;
        Ok(RestoredGroups { restored: restored.len(), gone: restoration.groups.len() - restored.len() })
    }

    /// Returns false if the group no longer exists.
    async fn restore_group(
        &self,
        topic: &TopicName,
        group: &GroupId,
        positions: &GroupPositions,
        guard: &Op,
    ) -> Result<bool, AdminError> {
        let store = self.registry().groups();
        for _ in 0..ATTEMPTS {
            let Some(node) = store.session().get_latest(&path::group(group)).await? else { return Ok(false) };
            // A group of another type may have taken the name.
            let is_share_group =
                HeadRecord::from_bytes(&node.data).is_ok_and(|head| head.kind == Kind::Share);
            if is_share_group != positions.is_share_group {
                return Ok(false);
            }

            // Replacing offsets is safe, because the name was still free after they were read, and each write
            // requires the version that was read. So none of them belongs to a topic that exists.
            let ops = self.writes_of(&positions.nodes).await?;
            if self.live_id(topic).await?.is_some() {
                return Err(name_taken(topic));
            }

            match store.write_unclaimed(group, &node, guard, &ops).await {
                Ok(()) => return Ok(true),
                Err(RegistryError::Refused { part: 0, .. }) => break,
                Err(RegistryError::Refused { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(ForkError::GroupChanged(topic.clone()).into())
    }

    /// The operations after which the registry has these `nodes`.
    async fn writes_of(&self, nodes: &Nodes) -> Result<Vec<Op>, RegistryError> {
        let mut reads = Vec::new();
        for path in nodes.keys() {
            reads.push(self.registry().session().get(path));
        }
        let stored: Vec<_> = futures::stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await?;

        let mut ops = Vec::new();
        for ((path, data), stored) in nodes.iter().zip(stored) {
            match stored {
                None => ops.push(Op::create(path.clone(), data.clone())),
                Some(stored) if data.is_empty() || stored.data == *data => {}
                Some(stored) => {
                    ops.push(Op::Set {
                        path: path.clone(),
                        data: data.clone(),
                        version: Some(stored.version),
                    });
                }
            }
        }
        Ok(ops)
    }

    /// Sends an OffsetFetch for the `groups`, by which their coordinators notice the new positions. Each
    /// would at the group's next request anyway, but would show no lag until then.
    async fn reload_groups(&self, groups: &[&GroupId]) {
        let view = self.metadata.view();
        let mut requests = BTreeMap::<BrokerId, OffsetFetchRequest>::new();
        for group in groups {
            let Some(broker) = coordinator_of(view.group_coordinators(), group.as_str()) else { continue };
            let id = messages::GroupId(StrBytes::from_string(group.as_str().to_owned()));
            let all_offsets = OffsetFetchRequestGroup::default().with_group_id(id).with_topics(None);
            requests.entry(broker).or_default().groups.push(all_offsets);
        }

        let deadline = Instant::now() + RELOAD_WAIT;
        let mut calls = Vec::new();
        for (broker, request) in requests {
            calls.push(timeout_at(deadline, async move {
                if let Ok(connection) = self.dialer.connect(broker, deadline).await {
                    let _ = connection.call(&request, RELOAD_WAIT).await;
                }
            }));
        }
        join_all(calls).await;
    }

    /// Gives up the claim on the name, and returns the `outcome` of the topic's creation.
    pub(super) async fn end_restoration<T>(
        &self,
        topic: &NewTopic,
        restoration: GroupRestoration,
        outcome: Result<T, AdminError>,
    ) -> Result<T, AdminError> {
        // A claim that stays behind stops nobody, since the next undelete of the name takes it over.
        let release = Op::Delete { path: restoration.claim_path, version: Some(restoration.claim_version) };
        let _ = self.registry().session().multi(&[release]).await;

        let Err(error) = outcome else { return outcome };
        if !matches!(self.live_id(&topic.name).await, Ok(Some(id)) if id != topic.id) {
            return Err(error);
        }

        // Another topic has the name, so this undelete's topic doesn't exist.
        self.discard_positions(topic).await;
        Err(name_taken(&topic.name))
    }

    /// Records the id of a `topic` that will never exist as deleted, so that the coordinators remove the
    /// positions that were written for it.
    pub(super) async fn discard_positions(&self, topic: &NewTopic) {
        if let Err(error) = record_deletion(self.registry(), topic.id).await {
            tracing::warn!(topic = %topic.name, %error, "a failed undelete leaves unused positions in its groups");
        }
    }
}

fn name_taken(topic: &TopicName) -> AdminError {
    AdminError::new(ErrorCode::TOPIC_ALREADY_EXISTS, format!("Topic '{topic}' already exists."))
}
