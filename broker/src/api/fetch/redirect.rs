//! Redirects a consumer with a rack id to a follower in its rack, and back to the leader (KIP-392).
//!
//! Redirects need care because of a race in librdkafka. If librdkafka applies a Metadata response just after
//! a redirect, it moves to the follower but records that it is at the leader. From then on, no error and no
//! closed connection makes it leave that follower. The race is likely, since librdkafka requests metadata at
//! startup and whenever a follower fails, which is just when it gets redirected.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{BrokerId, LeaderEpoch};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::fetch_response::FetchedPartition;
use loggos_registry::clock;

use super::result::FetchResult;
use super::session::{CachedPartition, FetchPartitionKey};
use crate::api::BrokerContext;
use crate::log::LogSlice;
use crate::partition::fencing::CONFIRMATION_INTERVAL;

/// Sets the preferred read replica in `result`, if a consumer in `rack` should continue at another broker.
pub(super) fn redirect(
    context: &BrokerContext,
    cached: &CachedPartition,
    rack: &str,
    result: &mut FetchedPartition<LogSlice>,
) {
    let CachedPartition { partition, requested, .. } = cached;
    if result.error == ErrorCode::NOT_LEADER_OR_FOLLOWER {
        result.preferred = known_leader(result.leader, requested.current_leader_epoch);
    } else if result.error.is_none()
        && let Some(partition) = partition
        && requested.offset >= partition.log().log_start()
        && let Some(follower) = context.preferred_replica(partition, requested.offset, rack)
    {
        result.preferred = Some(follower);
        result.records = None;
    }
}

/// The leader to name as the preferred read replica beside a `NOT_LEADER_OR_FOLLOWER` error; `None` unless
/// the consumer already knows the current leader epoch. librdkafka always follows a preferred replica and
/// ignores the error beside it, so a consumer that needs new metadata must get only the error.
fn known_leader(leader: Option<(BrokerId, LeaderEpoch)>, consumer_epoch: LeaderEpoch) -> Option<BrokerId> {
    let (leader, epoch) = leader?;
    (epoch == consumer_epoch).then_some(leader)
}

/// Waits until each follower that `results` redirect to has fetched again, and withdraws the redirects to
/// followers that have stopped. A dead or cut-off follower stays in the ISR for a while, and the consumer may
/// have just come from that follower.
pub(super) async fn confirm_followers(
    context: &BrokerContext,
    results: &mut BTreeMap<FetchPartitionKey, FetchResult>,
) {
    let followers: BTreeSet<BrokerId> =
        results.values().filter_map(|(result, _)| follower_in(result)).collect();
    if followers.is_empty() {
        return;
    }

    let fencing = context.table.fencing();
    let began = clock::moment();
    let has_fetched = |follower: BrokerId| fencing.confirmed_by(follower) > Some(began);
    for follower in followers {
        while !has_fetched(follower) && fencing.is_followed_by([follower].into_iter(), clock::moment()) {
            context.confirmation_needed.notify_waiters();
            tokio::time::sleep(CONFIRMATION_INTERVAL).await;
        }
    }

    for (result, _) in results.values_mut() {
        if follower_in(result).is_some_and(|follower| !has_fetched(follower)) {
            result.preferred = None;
        }
    }
}

/// The follower that `result` names as the preferred read replica. A result with an error redirects to the
/// leader instead, and so gives `None`.
fn follower_in(result: &FetchedPartition<LogSlice>) -> Option<BrokerId> {
    if result.error.is_none() { result.preferred } else { None }
}
