//! Makes clients refresh their metadata when another broker has stopped responding (decision 0044), and makes
//! them switch to another broker when this broker is cut off from the cluster (decision 0013).
//!
//! A paused or unplugged broker doesn't close its connections, and Kafka's clients look for new leaders only
//! after an error. So each client connection to this broker gets one harmless error, at its next Produce or
//! Fetch.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicId};
use loggos_protocol::kafka::messages::{MetadataResponse, ProduceRequest};
use loggos_protocol::kafka::{ApiKey, ErrorCode, PrivateTag, Request};
use loggos_registry::clock;

use super::result::{FetchResult, without_records};
use super::session::{CachedFetchSession, FetchPartitionKey};
use crate::api::departed_brokers::is_librdkafka;
use crate::api::{ApiConnection, BrokerContext, RequestContext, names};
use crate::partition::fencing::{BrokerLeaseState, UnleasedPhase};

/// The first version of Metadata with tagged fields.
const TAGGED_METADATA: i16 = 9;
/// The name that Loggos's own client gives in ApiVersions.
const OWN_SOFTWARE: &str = "loggos";

/// If this broker is cut off from the cluster, changes a Metadata response so that the client switches to
/// another broker.
///
/// Kafka's clients request metadata from a broker that they are connected to, and reconnect immediately to a
/// partition's leader. So the response shows this broker's replicated partitions as leaderless, and the
/// broker closes the connection at the client's next Metadata request. This broker stays in the list of
/// brokers, because it may be the only one still running. Loggos's own client just gets a tagged field that
/// says that the broker is cut off.
pub(crate) fn send_away_if_cut_off(context: &RequestContext, response: &mut MetadataResponse) {
    let BrokerLeaseState::CutOff(turn) = context.table.fencing().standing(clock::moment()) else { return };
    if context.connection.client.software().0 == OWN_SOFTWARE {
        if context.version() >= TAGGED_METADATA {
            response.unknown_tagged_fields.insert(PrivateTag::CutOff as i32, Bytes::new());
        }
        return;
    }
    if turn == UnleasedPhase::Serving {
        return;
    }

    for topic in &mut response.topics {
        let topic_id = TopicId::new(topic.topic_id);
        // Only a partition with several replicas can have another leader by now.
        for partition in topic.partitions.iter_mut().filter(|partition| partition.replica_nodes.len() > 1) {
            context.connection.is_sent_away.store(true, Ordering::Relaxed);

            let replica = context.table.get_by_id(topic_id, PartitionId::new(partition.partition_index));
            let is_confirmed = replica.is_some_and(|replica| replica.leader.is_confirmed());
            if partition.leader_id == names::broker(context.me) && !is_confirmed {
                partition.error_code = ErrorCode::LEADER_NOT_AVAILABLE.raw();
                partition.leader_id = names::broker(BrokerId::NONE);
            }
        }
    }
}

/// Whether the connection is to be closed instead of handling `request`, so that the client refreshes its
/// metadata. That is needed when this broker is cut off from the cluster, or when another broker has gone
/// silent (stopped responding without closing its connections).
///
/// A producer is made to refresh its metadata by a close, because an error for one batch would let later
/// batches overtake it. After a close, the producer resends every unanswered batch in order, and none of
/// those was appended.
///
/// The Java producer's connection is not closed. That producer keeps its requests to the silent broker in
/// flight, and once it knows the new leaders, the batches that wait for those requests stall the healthy
/// partitions too.
#[inline]
pub fn must_reconnect(context: &BrokerContext, connection: &ApiConnection, request: &Request) -> bool {
    if matches!(request.header.key(), ApiKey::Metadata | ApiKey::InitProducerId) {
        return connection.is_sent_away.swap(false, Ordering::Relaxed)
            && context.table.fencing().standing(clock::moment())
                == BrokerLeaseState::CutOff(UnleasedPhase::Redirecting);
    }

    request.header.key() == ApiKey::Produce
        && context.departed.take_news(&connection.knows_silent)
        && is_librdkafka(&connection.client.software().0)
        && request.decode::<ProduceRequest>().is_ok_and(|produce| produce.acks != 0)
}

/// If another broker has just stopped responding without closing its connections, fails one partition of a
/// consumer's response with a retriable error, so that the consumer refreshes its metadata.
///
/// The records that the error replaces are fetched again, since the consumer's offset doesn't move. A
/// follower never gets the error, because this applies only to connections of librdkafka and the Java client.
pub(super) fn fail_one_partition(
    context: &RequestContext,
    session: &mut CachedFetchSession,
    results: &mut BTreeMap<FetchPartitionKey, FetchResult>,
) {
    if let Some((key @ (.., partition), token)) = session.first()
        && context.departed.take_news(&context.connection.knows_silent)
    {
        results.insert(key.clone(), without_records(*partition, ErrorCode::NOT_LEADER_OR_FOLLOWER));
        session.make_due(token);
    }
}
