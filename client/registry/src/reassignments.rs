//! Writes changes of a topic's replica assignment.
//!
//! A partition's replicas and its state change in one write. Between two writes, its leader could return a
//! removed replica to the ISR, although that replica is about to delete its log.

use std::collections::{BTreeMap, BTreeSet};

use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicId, TopicName};
use loggos_protocol::registry::path;
use loggos_protocol::registry::placement::PlacementNotes;
use loggos_protocol::registry::record::{Record, TopicRecord};

use super::states::check_identity;
use super::topics::OPS_MAX;
use super::{Assignment, Fence, NewState, Op, Registry, RegistryError};

impl Registry {
    /// Changes a topic's replica assignment and partition states, if the topic's node still has `version`.
    /// The change is atomic if it fits one request, and otherwise for each partition.
    ///
    /// # Errors
    /// `Conflict` or `Refused` after a concurrent change.
    #[boxed]
    pub async fn reassign(
        &self,
        topic: (&TopicName, TopicId, i32),
        changed: &BTreeMap<PartitionId, Assignment>,
        states: &[NewState],
        fence: &Fence,
    ) -> Result<(), RegistryError> {
        self.reassign_with_notes(topic, changed, None, states, fence).await
    }

    /// Reassigns as [`Registry::reassign`] does, and replaces the topic's `notes` if any are given.
    ///
    /// # Errors
    /// `Conflict` or `Refused` after a concurrent change.
    #[boxed]
    pub async fn reassign_with_notes(
        &self,
        (name, id, mut version): (&TopicName, TopicId, i32),
        changed: &BTreeMap<PartitionId, Assignment>,
        notes: Option<&PlacementNotes>,
        states: &[NewState],
        fence: &Fence,
    ) -> Result<(), RegistryError> {
        let found: Option<(TopicRecord, _)> = self.record(&path::topic(name)).await?;
        let (before, node) = found.ok_or(RegistryError::Absent)?;
        if node.version != version {
            return Err(RegistryError::Conflict);
        }
        let notes = notes.unwrap_or(&before.placement);

        let mut written = 0;
        let mut batch_size = OPS_MAX;
        loop {
            let end = states.len().min(written + batch_size);
            let batch = &states[written..end];
            let is_last = end == states.len();

            // Partitions without a new state wait for the last write: they gain replicas, and the node may
            // have room for those only once the others have lost theirs.
            let done: BTreeSet<PartitionId> = states[..end].iter().map(|state| state.partition).collect();
            let record =
                reassigned(&before, changed, notes, |partition| is_last || done.contains(&partition));

            let mut ops = vec![fence.check(), check_identity(name, id)];
            ops.extend(batch.iter().map(NewState::op));
            ops.push(Op::Set { path: path::topic(name), data: record.to_bytes(), version: Some(version) });

            // The node of a very wide topic leaves room for fewer states.
            if batch.len() > 1 && !self.session().fits_one_request(&ops) {
                batch_size = batch.len() / 2;
                continue;
            }

            self.session().multi(&ops).await?;
            if is_last {
                return Ok(());
            }
            written = end;
            version = version.wrapping_add(1);
        }
    }
}

/// The topic's record with the changes and `notes` of those partitions that are done.
fn reassigned(
    before: &TopicRecord,
    changed: &BTreeMap<PartitionId, Assignment>,
    notes: &PlacementNotes,
    is_done: impl Fn(PartitionId) -> bool,
) -> TopicRecord {
    let mut record = before.clone();
    record.placement = notes.clone();

    for (&partition, assignment) in changed {
        if is_done(partition) {
            record.partitions.insert(partition, assignment.replicas.clone());
            set_list(&mut record.adding_replicas, partition, &assignment.adding);
            set_list(&mut record.removing_replicas, partition, &assignment.removing);
        } else {
            copy_notes(&before.placement, &mut record.placement, partition);
        }
    }

    forget_ended_moves(&mut record);
    record
}

/// Empty lists are not stored.
fn set_list(lists: &mut BTreeMap<PartitionId, Vec<BrokerId>>, partition: PartitionId, list: &[BrokerId]) {
    if list.is_empty() {
        lists.remove(&partition);
    } else {
        lists.insert(partition, list.to_vec());
    }
}

fn copy_notes(from: &PlacementNotes, to: &mut PlacementNotes, partition: PartitionId) {
    to.pinned.set(partition, from.pinned.contains(partition));
    match from.reasons.get(&partition) {
        Some(reason) => to.reasons.insert(partition, reason.clone()),
        None => to.reasons.remove(&partition),
    };
}

/// A reason and a throttle end with their reassignments, whether those were completed or cancelled.
fn forget_ended_moves(record: &mut TopicRecord) {
    let TopicRecord { adding_replicas, removing_replicas, placement, .. } = record;
    placement.reasons.retain(|id, _| adding_replicas.contains_key(id) || removing_replicas.contains_key(id));
    if adding_replicas.is_empty() && removing_replicas.is_empty() {
        placement.throttle = None;
    }
}
