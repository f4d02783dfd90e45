//! Who leads a partition instead of this broker, and where it is: told with a refusal, so that clients go there
//! without asking (KIP-951). Called by `produce` and `fetch`.

use std::collections::BTreeSet;

use loggos_protocol::ids::{BrokerId, LeaderEpoch};

use super::addresses::Told;
use super::{Context, Reached};
use crate::partition::Partition;

/// Who leads instead of `me`, as far as it knows: its role is newer than its view at times.
pub(super) fn successor(partition: &Partition, me: BrokerId) -> Option<(BrokerId, LeaderEpoch)> {
    let (leader, epoch) = partition.leader();
    (leader != BrokerId::NONE && leader != me).then_some((leader, epoch))
}

/// Those of `leader_hints` that live, each once, in the order of their ids; `endpoint` says it in the answer's own words.
pub(super) fn endpoints<E>(
    context: &Context,
    client: Reached,
    successors: impl Iterator<Item = BrokerId>,
    endpoint: impl Fn(Told) -> E,
) -> Vec<E> {
    let named: BTreeSet<BrokerId> = successors.collect();
    if named.is_empty() {
        return Vec::new();
    }
    let view = context.metadata.view();
    named
        .into_iter()
        .filter_map(|id| Some(endpoint(context.tell(client, id, view.brokers.get(&id)?))))
        .collect()
}
