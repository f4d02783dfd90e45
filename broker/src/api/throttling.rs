//! Applies client quotas to requests: what each is charged, and how long it is delayed.

use std::future::poll_fn;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use loggos_budget::Permit;
use loggos_protocol::kafka::fetch_response::Part;
use loggos_protocol::kafka::{ApiKey, ErrorCode, RequestHeader};
use loggos_protocol::quota::QuotaType;

use super::{ApiConnection, BrokerContext, HandlerResult, RequestContext, ResponseAction};
use crate::controller::{AdminError, CheckedTopic};
use crate::security::ConnectionThrottle;

/// The longest that a throttled fetch is delayed. If the client is then still over its quota, the fetch gets
/// an empty response, so that the connection's later requests aren't blocked.
const FETCH_HOLD: Duration = Duration::from_secs(1);

/// The quota specific to a request's API key, or `request_percentage` if the key has no specific quota.
const fn quota_of(header: &RequestHeader) -> QuotaType {
    match header.key() {
        ApiKey::Produce => QuotaType::Produce,
        ApiKey::Fetch | ApiKey::ShareFetch => QuotaType::Fetch,
        ApiKey::CreateTopics | ApiKey::DeleteTopics | ApiKey::CreatePartitions => QuotaType::Mutation,
        _ => QuotaType::Request,
    }
}

/// Whether the request's version has the error for an exceeded mutation quota (KIP-599).
const fn can_be_rejected(header: &RequestHeader) -> bool {
    matches!(
        (header.key(), header.version),
        (ApiKey::CreateTopics, 6..) | (ApiKey::DeleteTopics, 5..) | (ApiKey::CreatePartitions, 3..)
    )
}

/// The `throttle_time_ms` of a response.
#[inline]
pub(super) fn time_ms(throttle: &ConnectionThrottle, header: &RequestHeader) -> i32 {
    throttle.time_ms(quota_of(header))
}

/// How long a throttled client must wait before the broker reads the body of its next request, if at all.
pub fn throttle_time<'a>(
    context: &BrokerContext,
    connection: &ApiConnection,
    client_id: impl FnOnce() -> &'a str,
    is_produce: bool,
) -> Option<Duration> {
    let security = &context.security;
    if !security.store.has_quotas() {
        return None;
    }

    let identity = connection.identity();
    let throttle = security.quotas.throttle(&connection.throttle, &identity.principal, client_id());
    let of_bytes = if is_produce { throttle.remaining(QuotaType::Produce) } else { Duration::ZERO };
    Some(throttle.remaining(QuotaType::Request).max(of_bytes)).filter(|wait| !wait.is_zero())
}

/// Waits out the throttle time that applies to a request, and charges the bytes of a Produce.
pub(super) async fn admit(
    throttle: &ConnectionThrottle,
    header: &RequestHeader,
    bytes: usize,
    permit: &mut Option<Permit>,
) {
    let quota = quota_of(header);
    let mut wait = throttle.remaining(QuotaType::Request);
    // Also wait for the API's own quota, with two exceptions. A fetch waits in `fetch_allowance` instead. A
    // topic request whose version knows `THROTTLING_QUOTA_EXCEEDED` doesn't wait, and gets that error from
    // `check_mutation_quota`.
    if quota != QuotaType::Fetch && !can_be_rejected(header) {
        wait = wait.max(throttle.remaining(quota));
    }
    if !wait.is_zero() {
        // Give up the request's reservation in the shared memory budget during the wait, because one client's
        // quota must not delay other clients.
        *permit = None;
        tokio::time::sleep(wait).await;
    }

    if quota == QuotaType::Produce {
        throttle.charge(quota, bytes as f64);
    }
}

/// Runs `work`, and charges its time to `request_percentage`.
#[inline]
pub(super) fn timed<T>(throttle: &ConnectionThrottle, work: impl FnOnce() -> T) -> T {
    let began = throttle.limit(QuotaType::Request).map(|_| Instant::now());
    let result = work();
    if let Some(began) = began {
        throttle.charge(QuotaType::Request, began.elapsed().as_secs_f64() * 100.0);
    }
    result
}

/// Wraps the future of a pending response, so that the time spent polling it is charged to the
/// `request_percentage` quota. Time spent waiting is not charged.
#[inline(always)]
pub(super) fn timed_progress(throttle: ConnectionThrottle, progress: HandlerResult) -> HandlerResult {
    match progress {
        HandlerResult::Pending(mut future) if throttle.limit(QuotaType::Request).is_some() => {
            HandlerResult::pending(poll_fn(move |task| timed(&throttle, || future.as_mut().poll(task))))
        }
        progress => progress,
    }
}

/// Delays a throttled fetch. Returns the bytes that the fetch may read, one second of its quota, or `None` if
/// the client is still throttled after the delay.
pub(super) async fn fetch_allowance(throttle: &ConnectionThrottle) -> Option<usize> {
    let Some(rate) = throttle.limit(QuotaType::Fetch) else { return Some(usize::MAX) };
    let wait = throttle.remaining(QuotaType::Fetch);
    if !wait.is_zero() {
        tokio::time::sleep(wait.min(FETCH_HOLD)).await;
    }
    (wait <= FETCH_HOLD).then_some(rate as usize)
}

/// Sets `throttle_time_ms`, the first field after the header, in an encoded fetch response.
pub(super) fn stamp_fetch(
    throttle: &ConnectionThrottle,
    header: &RequestHeader,
    mut outcome: ResponseAction,
) -> ResponseAction {
    let ms = time_ms(throttle, header);
    if ms > 0
        && let ResponseAction::Reply(parts) = &mut outcome
        && let Some(Part::Bytes(first)) = parts.first_mut()
    {
        // The field follows the frame's length, the correlation id and, in flexible versions, the header's
        // count of tagged fields.
        let at = 2 * size_of::<i32>() + usize::from(header.api.is_flexible(header.version));
        let mut bytes = BytesMut::from(std::mem::take(first));
        bytes[at..at + size_of::<i32>()].copy_from_slice(&ms.to_be_bytes());
        *first = bytes.freeze();
    }
    outcome
}

impl RequestContext {
    /// Runs `creation`, which creates the topic `checked`, unless the client exceeds its
    /// `controller_mutation_rate` quota, and charges the topic's partitions to that quota. Every request that
    /// creates a topic for a client must go through this function.
    pub(super) async fn create_topic_within_quota<T>(
        &self,
        checked: &CheckedTopic,
        creation: impl Future<Output = Result<T, AdminError>>,
    ) -> Result<T, AdminError> {
        self.check_mutation_quota()?;

        // Charge the quota before creating the topic. Otherwise concurrent creations would all pass
        // `check_mutation_quota`.
        let partitions = checked.topic.replicas.len();
        self.charge_mutations(partitions);
        creation.await.inspect_err(|_| self.refund_mutations(partitions))
    }

    /// Fails while the client exceeds its mutation quota, unless the request has already waited out the
    /// throttle time in [`admit`].
    pub(super) fn check_mutation_quota(&self) -> Result<(), AdminError> {
        let has_waited = quota_of(&self.header) == QuotaType::Mutation && !can_be_rejected(&self.header);
        if !has_waited && !self.throttle.remaining(QuotaType::Mutation).is_zero() {
            let message = "The quota controller_mutation_rate is exceeded; retry later.";
            return Err(AdminError::new(ErrorCode::THROTTLING_QUOTA_EXCEEDED, message));
        }
        Ok(())
    }

    /// Charges created or deleted partitions to the client's `controller_mutation_rate` quota.
    pub(super) fn charge_mutations(&self, partitions: usize) {
        self.throttle.charge(QuotaType::Mutation, partitions as f64);
    }

    /// Refunds `partitions` to the client's `controller_mutation_rate` quota, after their creation or
    /// deletion has failed.
    pub(super) fn refund_mutations(&self, partitions: usize) {
        self.throttle.refund(QuotaType::Mutation, partitions as f64);
    }
}
