//! Which broker coordinates a transactional id, and which broker receives a marker. Both follow from the view
//! alone.

use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::transaction::Participant;

use super::machine::Destination;
use crate::group::ownership::routing::coordinator_of;
use crate::metadata::View;

/// The coordinator of all ids in a bucket, by rendezvous hashing.
pub(super) fn coordinator_of_bucket(view: &View, bucket: &str) -> Option<BrokerId> {
    coordinator_of(view.transaction_coordinators().into_iter(), bucket)
}

/// Where a participant's marker goes; `None` while no live broker is responsible for it.
///
/// The view may lag behind a new partition, so `Deleted` is only a suspicion. The marker is dropped only once
/// `confirm_deleted` has found the partition missing in the registry too.
pub(super) fn destination(view: &View, participant: &Participant) -> Option<Destination> {
    match participant {
        Participant::Group(group) => {
            coordinator_of(view.group_coordinators(), group.as_str()).map(Destination::GroupCoordinator)
        }
        Participant::Partition(topic, id) => {
            match view.topics.get(topic).and_then(|topic| topic.partitions.get(id)) {
                Some(partition) => view
                    .brokers
                    .contains_key(&partition.leader)
                    .then_some(Destination::Leader(partition.leader)),
                None => Some(Destination::Deleted),
            }
        }
    }
}
