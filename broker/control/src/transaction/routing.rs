//! Which broker coordinates a transactional id, and which broker receives a transaction marker. Both are
//! computed from this broker's cached cluster metadata, without I/O.

use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::transaction::Participant;

use super::machine::MarkerDestination;
use crate::group::ownership::routing::coordinator_of;
use crate::metadata::ClusterView;

/// The transaction coordinator for a bucket, one of the fixed sets into which transactional ids are hashed.
/// Chosen by rendezvous hashing over the brokers.
pub(super) fn coordinator_of_bucket(view: &ClusterView, bucket: &str) -> Option<BrokerId> {
    coordinator_of(view.transaction_coordinators().into_iter(), bucket)
}

/// Where the transaction marker for a partition or group goes; `None` while no live broker is responsible for
/// it.
///
/// The cached metadata in `view` may not have a new partition yet, so `Deleted` is only a suspicion. The
/// marker is dropped only once `confirm_deleted` has found the partition missing in the registry too.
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
