//! Makes clients refresh their metadata when a broker has gone silent (decision 0044).
//!
//! A paused or unplugged broker closes no connection, and Kafka's clients look for new leaders only after an
//! error. So their connections to this broker get one harmless error, at the next Produce or Fetch.

use std::collections::BTreeMap;

use loggos_protocol::kafka::messages::ProduceRequest;
use loggos_protocol::kafka::{ApiKey, ErrorCode, Request};

use super::departed::is_librdkafka;
use super::fetch_result::{FetchResult, without_records};
use super::fetch_session::{PartitionKey, Session};
use super::{Connection, Context, RequestContext};

/// Whether the connection is to be closed instead of beginning `request`.
///
/// An error for one batch would let later ones overtake it. After a close, the producer sends all that has no
/// response again, in order, and none of that was appended.
///
/// The Java producer is left alone. It keeps its requests to the silent broker, and once it knows the new
/// leaders, the batches that wait for those requests stall the healthy partitions too.
pub fn must_reconnect(context: &Context, connection: &Connection, request: &Request) -> bool {
    request.header.key() == ApiKey::Produce
        && context.departed.take_news(&connection.knows_silent)
        && is_librdkafka(&connection.client.software().0)
        && request.decode::<ProduceRequest>().is_ok_and(|produce| produce.acks != 0)
}

/// Fails one partition of a consumer's response with an error that it retries.
///
/// Records that the error replaces are fetched again, since the consumer's offset stays. A follower never
/// gets the error, because only Kafka's clients are subscribed to silences.
pub(super) fn fail_one_partition(
    context: &RequestContext,
    session: &mut Session,
    results: &mut BTreeMap<PartitionKey, FetchResult>,
) {
    if let Some((key @ (.., partition), token)) = session.first()
        && context.departed.take_news(&context.connection.knows_silent)
    {
        results.insert(key.clone(), without_records(*partition, ErrorCode::NOT_LEADER_OR_FOLLOWER));
        session.make_due(token);
    }
}
