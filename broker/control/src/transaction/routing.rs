//! Which broker coordinates a transactional id, and which broker receives a marker. Both follow from the view
//! alone.

use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::transaction::Participant;

use super::machine::MarkerDestination;
use crate::group::ownership::routing::coordinator_of;
use crate::metadata::ClusterView;

/// The coordinator of all ids in a bucket, by rendezvous hashing.
pub(super) fn coordinator_of_bucket(view: &ClusterView, bucket: &str) -> Option<BrokerId> {
    coordinator_of(view.transaction_coordinators().into_iter(), bucket)
}

/// Where a participant's marker goes; `None` while no live broker is responsible for it.
///
/// The view may lag behind a new partition, so `Deleted` is only a suspicion. The marker is dropped only once
/// `confirm_deleted` has found the partition missing in the registry too.
pub(super) fn destination(view: &ClusterView, participant: &Participant) -> Option<MarkerDestination> {
    match participant {
        Participant::Group(group) => {
            coordinator_of(view.group_coordinators(), group.as_str()).map(MarkerDestination::GroupCoordinator)
        }
        Participant::Partition(topic, id) => {
            match view.topics.get(topic).and_then(|topic| topic.partitions.get(id)) {
                Some(partition) => view
                    .brokers
                    .contains_key(&partition.leader)
                    .then_some(MarkerDestination::Leader(partition.leader)),
                None => Some(MarkerDestination::Deleted),
            }
        }
    }
}
