//! The steps that surround every request handler: quotas, decoding, authorization, auditing and encoding.

use std::pin::Pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use loggos_budget::Permit;
use loggos_protocol::error::WireError;
use loggos_protocol::kafka::fetch_response::Part;
use loggos_protocol::kafka::{ApiKey, Request, RequestHeader, encode_response};

use super::entry_limit::EntryLimit;
use super::guard::{AuthorizationResult, RequestAuthorizer, ResponseAmendment};
use super::{
    ApiConnection, BrokerContext, ConvertedResponse, MemoryLease, RequestContext, RequestSource,
    ServedRequest, dispatch, leader_change, throttling,
};
use crate::log::LogSlice;
use crate::log_dirs::ReplicaKey;
use crate::partition::Partition;
use crate::security::audit::{AuditEvent, AuditedChanges, EventKind};
use crate::security::{ClientAccess, ConnectionThrottle, Enforcement, Principal};

/// The API keys that get a response even though a required login is missing. ApiVersions is served, and the
/// others get an authorization error. Any other key closes the connection.
const BEFORE_LOGIN: [ApiKey; 4] =
    [ApiKey::ApiVersions, ApiKey::Metadata, ApiKey::FindCoordinator, ApiKey::InitProducerId];

/// A future that yields a request's response. It is the request's second phase, which waits, for example for
/// the disk, while the connection's later requests begin.
pub type PendingResponse = Pin<Box<dyn Future<Output = ResponseAction> + Send>>;

/// What a handler returns after a request's first phase, which runs in the order of the connection's
/// requests: a finished response, or a future of the response.
pub enum HandlerResult {
    Complete(ResponseAction),
    Pending(PendingResponse),
}

/// What the connection does to answer a request.
#[derive(Debug)]
pub enum ResponseAction {
    Frame(BytesMut),
    /// Send a Fetch response whose records are slices of segment files.
    Reply(Vec<Part<LogSlice>>),
    /// Send a large Fetch response that is down-converted for an old consumer while it is being sent.
    Converted(Box<ConvertedResponse>),
    /// Send nothing, as with `acks=0`.
    NoResponse,
    /// Close the connection, and log this reason.
    Close(String),
}

impl ResponseAction {
    fn of(frame: Result<Bytes, WireError>) -> Self {
        match frame {
            Ok(bytes) => Self::Frame(bytes.into()),
            Err(error) => Self::Close(error.to_string()),
        }
    }
}

impl HandlerResult {
    pub(super) fn pending(work: impl Future<Output = ResponseAction> + Send + 'static) -> Self {
        Self::Pending(Box::pin(work))
    }

    /// Keeps `room`, a reservation in the broker's memory budget for requests, until the response is ready.
    #[inline(always)]
    pub(crate) fn holding(self, room: Option<MemoryLease>) -> Self {
        match (self, room) {
            (Self::Pending(pending), Some(room)) => Self::pending(pending.inspect(|_| drop(room))),
            (progress, _) => progress,
        }
    }
}

/// Runs the first phase of a request: decodes and authorizes it, and for Produce appends its records. A
/// connection must call this in the order of its requests. The call waits only for a client quota, a leader
/// change, the validation of records, memory for a request that names very many partitions or other items, or
/// a refresh of the ACLs before a denial.
pub async fn begin(
    broker: &Arc<BrokerContext>,
    connection: &Arc<ApiConnection>,
    request: &Request,
    source: RequestSource,
    permit: &mut Option<Permit>,
) -> HandlerResult {
    let security = &broker.security;
    let header = &request.header;
    let access = connection.access(security, header.client_id.as_ref());
    broker.facts.clients.count(&connection.client, connection.peer.ip(), header);

    // A request is tried once more after a refresh of the ACLs or a wait for a leader change, and `is_final`
    // marks that last attempt. Retries after a move between log directories, or with a higher limit on the
    // request's items, don't count. Fresh ACLs can't help a client without a login, so its first attempt is
    // final.
    let mut is_final = access.lacks_login();
    if is_final && !BEFORE_LOGIN.contains(&header.key()) {
        return HandlerResult::Complete(ResponseAction::Close("the client has not logged in".to_owned()));
    }

    // ApiVersions is exempt from quotas, and is not reported for lacking TLS or a login, because clients send
    // it before they log in.
    let mut throttle = ConnectionThrottle::default();
    if header.key() != ApiKey::ApiVersions {
        access.report_if_insecure();
        if security.store.has_quotas() {
            throttle = security.quotas.throttle(&connection.throttle, access.principal(), access.client_id());
            Box::pin(throttling::admit(&throttle, header, request.body.len(), permit)).await;
        }
    }

    let mut limit = match source {
        RequestSource::Client => EntryLimit::of(broker, &access, request),
        RequestSource::Converter => EntryLimit::None,
    };
    let context = RequestContext {
        broker: Arc::clone(broker),
        connection: Arc::clone(connection),
        header: RequestHeader { client_id: None, ..*header },
        source,
        access,
        throttle,
        transitions: None,
    };

    loop {
        let call = RequestAttempt { context: &context, request, entries_max: limit.entries(), is_final };
        match throttling::timed(&context.throttle, || dispatch(&call)) {
            Ok(AttemptOutcome::Begun(progress)) => {
                let progress = throttling::timed_progress(context.throttle, progress);
                return connection.order.schedule(header.key(), progress).holding(limit.into_room());
            }
            Ok(AttemptOutcome::Paused(rest)) => {
                return throttling::timed_progress(context.throttle, rest.await).holding(limit.into_room());
            }
            Ok(AttemptOutcome::AwaitsSlowCodec(resume)) => {
                let rest = resume(permit.take());
                return throttling::timed_progress(context.throttle, rest.await).holding(limit.into_room());
            }
            Ok(AttemptOutcome::AwaitsLeadership(partitions)) => {
                Box::pin(leader_change::wait(broker, partitions)).await;
                is_final = true;
            }
            Ok(AttemptOutcome::AwaitsMove(partition)) => {
                Box::pin(broker.table.producer_pauses.wait(partition)).await;
            }
            Err(AdmissionError::Refused(response)) => return HandlerResult::Complete(response),
            Err(AdmissionError::Denied) => {
                Box::pin(security.store.refresh()).await;
                is_final = true;
            }
            Err(AdmissionError::TooManyEntries) => {
                if let Err(refusal) = Box::pin(limit.raise(request)).await {
                    return HandlerResult::Complete(ResponseAction::Close(refusal.to_string()));
                }
            }
        }
    }
}

type PausedProduce = Pin<Box<dyn Future<Output = HandlerResult> + Send>>;

/// How far a handler has come with a request that was admitted.
pub(super) enum AttemptOutcome {
    /// The request's first phase is done.
    Begun(HandlerResult),
    /// A Produce request must wait before it appends, for slow validation or for the disk. The future does
    /// the append, and the connection begins no later request until the future has completed.
    Paused(PausedProduce),
    /// As `Paused`, for a Produce request that takes its reservation in the memory budget along.
    AwaitsSlowCodec(Box<dyn FnOnce(Option<Permit>) -> PausedProduce + Send>),
    /// This broker may just have been elected leader of these partitions, so wait for the metadata and retry.
    AwaitsLeadership(Vec<Arc<Partition>>),
    /// This partition is switching to another log directory, so retry after the switch.
    AwaitsMove(ReplicaKey),
}

impl From<HandlerResult> for AttemptOutcome {
    fn from(progress: HandlerResult) -> Self {
        Self::Begun(progress)
    }
}

/// Why a request doesn't reach its handler in this attempt.
pub(super) enum AdmissionError {
    /// An operation was denied, perhaps by stale ACLs, so refresh the ACLs and retry.
    Denied,
    /// The request names more partitions or other items than its [`EntryLimit`] allows. Retry with the higher
    /// limit, unless the request had that limit already.
    TooManyEntries,
    /// The request is malformed, not served or finally denied, and this is the answer.
    Refused(ResponseAction),
}

/// One attempt to handle a request. A handler gets the body only through [`RequestAttempt::admit`], which
/// authorizes it.
pub(super) struct RequestAttempt<'a> {
    pub context: &'a RequestContext,
    request: &'a Request,
    /// The most partitions or other entries that the request may have in this attempt.
    pub entries_max: usize,
    /// Whether this is the last attempt, whose denial or error goes to the client.
    pub is_final: bool,
}

impl<'a> RequestAttempt<'a> {
    /// Decodes the body, and returns it without the entries that the client is not authorized for.
    ///
    /// This function is compiled once per API key, so code that doesn't depend on `T` belongs in another
    /// function.
    pub(super) fn admit<T: ServedRequest>(&self) -> Result<(T, ResponseFinisher<T>), AdmissionError> {
        let mut body: T =
            self.request.decode_within(self.entries_max).map_err(|error| self.unreadable(error))?;
        if body.entries() > self.entries_max {
            return Err(AdmissionError::TooManyEntries);
        }

        let mut responder = ResponseFinisher { amendment: None, change: None };
        let is_audited = T::IS_AUDITED && self.audits_change() && !body.actions().is_empty();

        let mut reasons = Vec::new();
        if let Some(mut check) = self.check(is_audited) {
            let verdict = body.guard(&mut check);
            reasons = self.report(check)?;
            match verdict {
                AuthorizationResult::Pass => {}
                AuthorizationResult::Amend(amendment) => responder.amendment = Some(amendment),
                AuthorizationResult::Deny(response) => {
                    return Err(AdmissionError::Refused(responder.reply(self.context, response)));
                }
            }
        }

        if is_audited {
            responder.change = self.pending_change(body.actions(), reasons);
        }
        Ok((body, responder))
    }

    /// Like [`RequestAttempt::admit`], for a handler that parses the body itself. `read` parses and
    /// authorizes the request, and gets a [`RequestAuthorizer`] for that unless authorization is off. `read`
    /// must have no side effects, because after a denial the ACLs are refreshed and `read` runs again.
    #[inline(always)]
    pub(super) fn admit_in_place<T>(
        &self,
        read: impl FnOnce(&Request, Option<&mut RequestAuthorizer<'_>>) -> Result<T, WireError>,
    ) -> Result<T, AdmissionError> {
        let mut check = self.check(false);
        let body = read(self.request, check.as_mut()).map_err(|error| self.unreadable(error))?;
        if let Some(check) = check {
            self.report(check)?;
        }
        Ok(body)
    }

    #[cold]
    fn unreadable(&self, error: WireError) -> AdmissionError {
        match error {
            WireError::TooManyElements { .. } if self.entries_max < usize::MAX => {
                AdmissionError::TooManyEntries
            }
            error => AdmissionError::Refused(ResponseAction::of(Err(error))),
        }
    }

    pub(super) fn handler_context(&self, transitions: Option<AuditedChanges>) -> RequestContext {
        RequestContext { transitions, ..self.context.clone() }
    }

    /// Whether a change made by this request goes to the audit log. WriteTxnMarkers from a broker doesn't,
    /// because that is how every ordinary transaction ends.
    pub(super) fn audits_change(&self) -> bool {
        let is_routine = self.context.header.key() == ApiKey::WriteTxnMarkers
            && *self.context.access.principal() == Principal::Server;
        !is_routine && self.context.security.audit.records(EventKind::Change)
    }

    #[inline]
    fn check(&self, is_audited: bool) -> Option<RequestAuthorizer<'a>> {
        (self.context.access.enforcement() != Enforcement::Off).then(|| RequestAuthorizer {
            context: self.context,
            access: &self.context.access,
            version: self.context.header.version,
            denials: Vec::new(),
            grants: (is_audited || self.context.security.audit.records(EventKind::Allowed)).then(Vec::new),
        })
    }

    /// Logs the authorization decisions, unless the request will be retried with fresh ACLs. Returns the
    /// reasons why its operations were allowed.
    fn report(
        &self,
        RequestAuthorizer { denials, grants, .. }: RequestAuthorizer<'_>,
    ) -> Result<Vec<String>, AdmissionError> {
        if !denials.is_empty() && !self.is_final && self.context.access.enforcement() == Enforcement::On {
            return Err(AdmissionError::Denied);
        }

        for ruling in denials.iter().chain(grants.iter().flatten()) {
            self.context.access.report(self.context.header.api.name, ruling);
        }
        let mut reasons: Vec<String> = grants.into_iter().flatten().map(|grant| grant.reason).collect();
        reasons.dedup();
        Ok(reasons)
    }

    /// Creates the audit event for `actions`, the descriptions of the requested changes; `None` if there are
    /// none. `reasons` say why the changes were authorized. The event says "outcome unknown" unless
    /// [`PendingAuditEvent::finish`] is called.
    pub(super) fn pending_change(
        &self,
        actions: Vec<String>,
        reasons: Vec<String>,
    ) -> Option<Box<PendingAuditEvent>> {
        if actions.is_empty() {
            return None;
        }

        let errors = vec!["outcome unknown: the connection closed".to_owned()];
        let event = AuditEvent {
            actions,
            reasons,
            errors,
            ..self.context.access.event(EventKind::Change, self.context.header.api.name)
        };
        Some(Box::new(PendingAuditEvent {
            access: Arc::clone(&self.context.access),
            event,
            transitions: AuditedChanges::default(),
        }))
    }
}

/// The audit event of a change in progress. The event is recorded on drop, so a client can't evade the audit
/// log by disconnecting.
pub(super) struct PendingAuditEvent {
    access: Arc<ClientAccess>,
    event: AuditEvent,
    transitions: AuditedChanges,
}

impl PendingAuditEvent {
    /// Sets the event's `errors`, one for each requested change that failed, and drops the event, which
    /// writes it to the audit log.
    pub(super) fn finish(mut self, errors: Vec<String>) {
        self.event.errors = errors;
    }
}

impl Drop for PendingAuditEvent {
    fn drop(&mut self) {
        self.access.audit(AuditEvent { changes: self.transitions.take(), ..self.event.clone() });
    }
}

/// Completes a handler's response: writes the audit event, adds the errors of the items that authorization
/// had removed from the request, sets the throttle time, and encodes the response.
pub(super) struct ResponseFinisher<T: ServedRequest> {
    amendment: Option<ResponseAmendment<T::Response>>,
    change: Option<Box<PendingAuditEvent>>,
}

impl<T: ServedRequest> ResponseFinisher<T> {
    pub(super) fn transitions(&self) -> Option<AuditedChanges> {
        self.change.as_ref().map(|change| change.transitions.clone())
    }

    pub(super) fn reply(self, context: &RequestContext, mut response: T::Response) -> ResponseAction {
        if let Some(change) = self.change {
            change.finish(T::errors(&response));
        }
        if let Some(amendment) = self.amendment {
            amendment(&mut response, &context.access);
        }
        T::set_throttle_time(&mut response, throttling::time_ms(&context.throttle, &context.header));
        ResponseAction::of(encode_response(&context.header, &response))
    }
}
