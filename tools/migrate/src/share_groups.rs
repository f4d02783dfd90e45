//! Share groups (KIP-932), whose state no step copies. A share group without a start offset begins at the end
//! of a partition, and so skips every job that waits there.

use std::collections::BTreeMap;

use futures::{StreamExt, stream};
use loggos_client::group_admin::GroupListing;
use loggos_protocol::ids::{GroupId, Offset, TopicPartition};
use loggos_protocol::kafka::group_names::GroupState;

use crate::error::MigrateError;
use crate::finding::Finding;
use crate::groups;
use crate::migration::Migration;
use crate::model::Snapshot;
use crate::side::{IN_FLIGHT, Side};

/// A share group's partitions, each with its start offset unless no fetch has resolved that yet.
type Starts = BTreeMap<TopicPartition, Option<Offset>>;

/// A share group of the old cluster, as far as it concerns the topics that move.
#[derive(Debug, Default)]
struct ShareGroup {
    has_members: bool,
    old_starts: Starts,
    new_starts: Starts,
}

/// How the share groups of some topics stand in the new cluster.
#[derive(Debug, Default)]
pub struct Readiness {
    /// What keeps the topics from being promoted.
    pub blockers: Vec<Finding>,
    /// The starts that are earlier in the new cluster, so that finished jobs run again.
    pub differences: Vec<String>,
}

impl Readiness {
    fn add(&mut self, id: &GroupId, group: &ShareGroup) {
        // The starts are not final while workers run.
        if group.has_members {
            self.blockers.push(Finding::HasMembers(id.clone()));
            return;
        }

        for (partition, &old) in &group.old_starts {
            match (old, group.new_starts.get(partition).copied().flatten()) {
                (start, None) => {
                    let (group, partition) = (id.clone(), partition.clone());
                    self.blockers.push(Finding::NoShareStart { group, partition, start });
                }
                // A worker that has joined too early has begun at the end. The offsets can't tell that from a
                // worker that has run the jobs, so the user must.
                (Some(old), Some(new)) if new > old => {
                    let (group, partition) = (id.clone(), partition.clone());
                    self.blockers.push(Finding::LateShareStart { group, partition, old, new });
                }
                (Some(old), Some(new)) if new < old => {
                    self.differences.push(format!("{id} in {partition}: at {new} instead of {old}"));
                }
                _ => {}
            }
        }
    }
}

/// Checks the old cluster's share groups of the topics in `copies`, except those that are left out by name.
pub async fn readiness(
    migration: &Migration<'_>,
    copies: &Snapshot,
    ignore_members: bool,
) -> Result<Readiness, MigrateError> {
    let mut listed = groups::list(&migration.old).await?;
    listed.retain(|group| groups::is_share(group) && !migration.ignores_share_group(&group.id));

    let each = stream::iter(&listed).map(|listing| read(migration, listing, copies, ignore_members));
    let outcomes: Vec<_> = each.buffered(IN_FLIGHT).collect().await;

    let mut readiness = Readiness::default();
    for (GroupListing { id, .. }, outcome) in listed.iter().zip(outcomes) {
        match outcome {
            Ok(group) => readiness.add(id, &group),
            Err(error) => {
                readiness.blockers.push(Finding::UnreadableShareGroup(id.clone(), error.to_string()))
            }
        }
    }
    Ok(readiness)
}

async fn read(
    migration: &Migration<'_>,
    listing: &GroupListing,
    copies: &Snapshot,
    ignore_members: bool,
) -> Result<ShareGroup, MigrateError> {
    let old = &migration.old;
    let id = &listing.id;

    // The members come first, so that a worker that stops in between has left its last start.
    let mut has_members = false;
    if !ignore_members && GroupState::from_name(&listing.state) != Some(GroupState::Empty) {
        let members = old.retrying(|| old.admin.describe_group(id)).await?.members;
        let mut assigned = members.iter().flat_map(|member| &member.partitions);
        has_members = assigned.any(|partition| copies.topics.contains_key(&partition.topic));
    }

    let old_starts = starts(old, id, copies).await?;
    if old_starts.is_empty() {
        return Ok(ShareGroup { has_members, ..ShareGroup::default() });
    }

    let new_starts = starts(&migration.new, id, copies).await?;
    Ok(ShareGroup { has_members, old_starts, new_starts })
}

/// A group's starts in the partitions of `copies`. No job waits before a copy's log start, so an earlier
/// start counts as that offset.
async fn starts(side: &Side, id: &GroupId, copies: &Snapshot) -> Result<Starts, MigrateError> {
    let offsets = side.retrying(|| side.admin.share_group_offsets(id)).await?;

    let mut starts = Starts::new();
    for (partition, offset) in offsets {
        let Some(topic) = copies.topics.get(&partition.topic) else { continue };
        let log_start = topic.partitions.get(&partition).map_or(Offset::ZERO, |copy| copy.start);
        starts.insert(partition, offset.start.map(|start| start.max(log_start)));
    }
    Ok(starts)
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::PartitionId;

    use super::*;

    fn jobs(offsets: &[Option<i64>]) -> Starts {
        let partitions = (0..).map(|index| TopicPartition::new("jobs", PartitionId::new(index)));
        partitions.zip(offsets.iter().map(|offset| offset.map(Offset::new))).collect()
    }

    fn judge(old: &[Option<i64>], new: &[Option<i64>], has_members: bool) -> Readiness {
        let group = ShareGroup { has_members, old_starts: jobs(old), new_starts: jobs(new) };
        let mut readiness = Readiness::default();
        readiness.add(&GroupId::new("workers"), &group);
        readiness
    }

    #[test]
    fn each_partition_needs_a_start_and_an_earlier_start_is_only_named() {
        let found = judge(&[Some(1), Some(2), Some(3), None], &[Some(1), Some(0), None], false);
        assert_eq!(found.differences, ["workers in jobs-1: at 0 instead of 2"]);

        let [known, unresolved] = &found.blockers[..] else { panic!("{found:?}") };
        assert!(known.to_string().contains("--topic jobs:2 --to-offset 3 --execute"), "{known}");
        assert!(unresolved.to_string().contains("--topic jobs:3 --to-earliest --execute"), "{unresolved}");
        assert!(!known.is_transient());
    }

    #[test]
    fn a_start_after_the_waiting_jobs_blocks() {
        let found = judge(&[Some(2)], &[Some(9)], false);
        let [late] = &found.blockers[..] else { panic!("{found:?}") };
        assert!(late.to_string().contains("--topic jobs:0 --to-offset 2 --execute"), "{late}");
        assert!(!late.is_transient());
    }

    #[test]
    fn running_workers_are_waited_for_before_a_start_is_named() {
        assert_eq!(judge(&[Some(1)], &[], true).blockers, [Finding::HasMembers(GroupId::new("workers"))]);
    }
}
