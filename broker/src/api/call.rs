//! The steps that surround every request handler: quotas, decoding, authorization, auditing and encoding.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use loggos_budget::Permit;
use loggos_protocol::error::WireError;
use loggos_protocol::kafka::fetch_response::Part;
use loggos_protocol::kafka::{ApiKey, Request, encode_response};

use super::entry_limit::EntryLimit;
use super::guard::{Amendment, Check, Verdict};
use super::{
    Connection, Context, ConvertedResponse, Handled, Lease, RequestContext, Source, dispatch, leader_change,
    throttling,
};
use crate::delegation;
use crate::log::LogSlice;
use crate::log_dirs::PartitionKey;
use crate::partition::Partition;
use crate::security::audit::{Event, EventKind, Transitions};
use crate::security::{Access, Enforcement, Principal, Throttle};

/// The API keys that get a response even though a required login is missing. ApiVersions is served, and the
/// others get an authorization error. Any other key closes the connection.
const BEFORE_LOGIN: [ApiKey; 4] =
    [ApiKey::ApiVersions, ApiKey::Metadata, ApiKey::FindCoordinator, ApiKey::InitProducerId];

/// The second phase of a request: a future that waits, for example for the disk, and yields the response.
pub type PendingOutcome = Pin<Box<dyn Future<Output = Outcome> + Send>>;

/// What a handler returns from a request's first phase: a finished response, or a future of the response.
pub enum Progress {
    Complete(Outcome),
    Pending(PendingOutcome),
}

/// What the connection does to answer a request.
#[derive(Debug)]
pub enum Outcome {
    Frame(Bytes),
    /// Send a Fetch response whose records are slices of segment files.
    Reply(Vec<Part<LogSlice>>),
    /// Send a large Fetch response that is down-converted for an old consumer while it is being sent.
    Converted(Box<ConvertedResponse>),
    /// Send nothing, as with `acks=0`.
    NoResponse,
    /// Close the connection, and log this reason.
    Close(String),
}

impl Outcome {
    fn of(frame: Result<Bytes, WireError>) -> Self {
        match frame {
            Ok(bytes) => Self::Frame(bytes),
            Err(error) => Self::Close(error.to_string()),
        }
    }
}

impl Progress {
    pub(super) fn pending(work: impl Future<Output = Outcome> + Send + 'static) -> Self {
        Self::Pending(Box::pin(work))
    }

    /// Holds `room`, a share of the request memory budget, until the response is ready.
    #[inline]
    pub(crate) fn holding(self, room: Option<Lease>) -> Self {
        match (self, room) {
            (Self::Pending(pending), Some(room)) => Self::pending(pending.inspect(|_| drop(room))),
            (progress, _) => progress,
        }
    }
}

/// Runs the first phase of a request. A connection must call this in the order of its requests. The call
/// waits only for a client quota, a leader change, a check of records, memory for a request with very many
/// entries, or a refresh of the ACLs before a denial.
pub async fn begin(
    broker: &Arc<Context>,
    connection: &Arc<Connection>,
    request: Request,
    source: Source,
    permit: &mut Option<Permit>,
) -> Progress {
    let security = &broker.security;
    let header = &request.header;
    let (identity, address) =
        delegation::sender(connection.identity(), connection.peer, header.client_id.as_deref());
    let access = Access::new(security, identity, address, header.client_id.clone());
    broker.facts.clients.count(&connection.client, connection.peer.ip(), header);

    // A request gets at most two attempts, not counting retries after a move between log directories or after
    // its entry limit was raised. Fresh ACLs can't help a client without a login, so its first attempt is
    // final.
    let mut is_final = access.lacks_login();
    if is_final && !BEFORE_LOGIN.contains(&header.key()) {
        return Progress::Complete(Outcome::Close("the client has not logged in".to_owned()));
    }

    // ApiVersions is exempt, because clients send it before they log in.
    let mut throttle = Throttle::default();
    if header.key() != ApiKey::ApiVersions {
        access.report_if_insecure();
        throttle = security.quotas.throttle(&connection.throttle, access.principal(), access.client_id());
        if security.store.has_quotas() {
            Box::pin(throttling::admit(&throttle, header, request.body.len(), permit)).await;
        }
    }

    let mut limit = match source {
        Source::Client => EntryLimit::of(broker, &access, &request),
        Source::Converter => EntryLimit::None,
    };
    let context = RequestContext {
        broker: Arc::clone(broker),
        connection: Arc::clone(connection),
        header: header.clone(),
        source,
        access,
        throttle,
        transitions: None,
    };

    loop {
        let call = Call { context: &context, request: &request, entries_max: limit.entries(), is_final };
        match throttling::timed(&context.throttle, || dispatch(&call)) {
            Ok(progress) => {
                let progress = throttling::timed_progress(context.throttle, progress);
                return connection.order.schedule(header.key(), progress).holding(limit.into_room());
            }
            Err(EarlyExit::Complete(outcome)) => return Progress::Complete(outcome),
            Err(EarlyExit::Paused(rest)) => {
                return throttling::timed_progress(context.throttle, rest.await).holding(limit.into_room());
            }
            Err(EarlyExit::TooManyEntries) => match Box::pin(limit.raise(&request)).await {
                Ok(()) => continue,
                Err(refusal) => return Progress::Complete(Outcome::Close(refusal.to_string())),
            },
            Err(EarlyExit::RefreshAcls) => Box::pin(security.store.refresh()).await,
            Err(EarlyExit::MayLead(partitions)) => Box::pin(leader_change::wait(broker, partitions)).await,
            Err(EarlyExit::Moving(partition)) => {
                Box::pin(broker.table.producer_pauses.wait(partition)).await;
                continue;
            }
        }
        is_final = true;
    }
}

/// Why an attempt to dispatch a request ended without a result from its handler.
pub(super) enum EarlyExit {
    /// An operation was denied, perhaps by stale ACLs, so refresh the ACLs and retry.
    RefreshAcls,
    /// This broker may just have been elected leader of these partitions, so wait for the metadata and retry.
    MayLead(Vec<Arc<Partition>>),
    /// This partition is switching to another log directory, so retry after the switch.
    Moving(PartitionKey),
    /// The request exceeds its [`EntryLimit`], so retry with a higher limit if the client may have one.
    TooManyEntries,
    /// A Produce request must wait before it appends. The future finishes the first phase, and the
    /// connection's later requests wait for it.
    Paused(Pin<Box<dyn Future<Output = Progress> + Send>>),
    Complete(Outcome),
}

/// One attempt to handle a request. A handler gets the body only through [`Call::admit`], which authorizes
/// it.
pub(super) struct Call<'a> {
    pub context: &'a RequestContext,
    request: &'a Request,
    /// The most partitions or other entries that the request may have in this attempt.
    pub entries_max: usize,
    /// Whether this is the last attempt, whose denial or error goes to the client.
    pub is_final: bool,
}

impl<'a> Call<'a> {
    /// Decodes the body, and returns it without the entries that the client is not authorized for.
    ///
    /// This function is compiled once per API key, so code that doesn't depend on `T` belongs in another
    /// function.
    pub(super) fn admit<T: Handled>(&self) -> Result<(T, Responder<T>), EarlyExit> {
        let mut body: T =
            self.request.decode_within(self.entries_max).map_err(|error| self.unreadable(error))?;
        if body.entries() > self.entries_max {
            return Err(EarlyExit::TooManyEntries);
        }

        let mut responder = Responder { amendment: None, change: None };
        let is_audited = T::IS_AUDITED && self.audits_change() && !body.actions().is_empty();

        let mut reasons = Vec::new();
        if let Some(mut check) = self.check(is_audited) {
            let verdict = body.guard(&mut check);
            reasons = self.report(check)?;
            match verdict {
                Verdict::Pass => {}
                Verdict::Amend(amendment) => responder.amendment = Some(amendment),
                Verdict::Deny(response) => {
                    return Err(EarlyExit::Complete(responder.reply(self.context, response)));
                }
            }
        }

        if is_audited {
            responder.change = self.pending_change(body.actions(), reasons);
        }
        Ok((body, responder))
    }

    /// Like [`Call::admit`], for a handler that parses the body itself. `read` gets a [`Check`] unless
    /// authorization is off. `read` must have no side effects, because it runs again after a denial.
    pub(super) fn admit_in_place<T>(
        &self,
        read: impl FnOnce(&Request, Option<&mut Check<'_>>) -> Result<T, WireError>,
    ) -> Result<T, EarlyExit> {
        let mut check = self.check(false);
        let body = read(self.request, check.as_mut()).map_err(|error| self.unreadable(error))?;
        if let Some(check) = check {
            self.report(check)?;
        }
        Ok(body)
    }

    #[cold]
    fn unreadable(&self, error: WireError) -> EarlyExit {
        match error {
            WireError::TooManyElements { .. } if self.entries_max < usize::MAX => EarlyExit::TooManyEntries,
            error => EarlyExit::Complete(Outcome::of(Err(error))),
        }
    }

    pub(super) fn handler_context(&self, transitions: Option<Transitions>) -> RequestContext {
        RequestContext { transitions, ..self.context.clone() }
    }

    /// Whether a change made by this request goes to the audit log. WriteTxnMarkers from a broker doesn't,
    /// because that is how every ordinary transaction ends.
    pub(super) fn audits_change(&self) -> bool {
        let is_routine = self.context.header.key() == ApiKey::WriteTxnMarkers
            && *self.context.access.principal() == Principal::Server;
        !is_routine && self.context.security.audit.records(EventKind::Change)
    }

    fn check(&self, is_audited: bool) -> Option<Check<'a>> {
        (self.context.access.enforcement() != Enforcement::Off).then(|| Check {
            context: self.context,
            access: &self.context.access,
            version: self.context.header.version,
            denials: Vec::new(),
            grants: (is_audited || self.context.security.audit.records(EventKind::Allowed)).then(Vec::new),
        })
    }

    /// Logs the authorization decisions, unless the request will be retried with fresh ACLs. Returns the
    /// reasons why its operations were allowed.
    fn report(&self, Check { denials, grants, .. }: Check<'_>) -> Result<Vec<String>, EarlyExit> {
        if !denials.is_empty() && !self.is_final && self.context.access.enforcement() == Enforcement::On {
            return Err(EarlyExit::RefreshAcls);
        }

        for ruling in denials.iter().chain(grants.iter().flatten()) {
            self.context.access.report(self.context.header.api.name, ruling);
        }
        let mut reasons: Vec<String> = grants.into_iter().flatten().map(|grant| grant.reason).collect();
        reasons.dedup();
        Ok(reasons)
    }

    /// The audit event for `actions`, whose outcome is unknown until [`PendingChange::finish`].
    pub(super) fn pending_change(
        &self,
        actions: Vec<String>,
        reasons: Vec<String>,
    ) -> Option<Box<PendingChange>> {
        if actions.is_empty() {
            return None;
        }

        let errors = vec!["outcome unknown: the connection closed".to_owned()];
        let event = Event {
            actions,
            reasons,
            errors,
            ..self.context.access.event(EventKind::Change, self.context.header.api.name)
        };
        Some(Box::new(PendingChange {
            access: self.context.access.clone(),
            event,
            transitions: Transitions::default(),
        }))
    }
}

/// The audit event of a change in progress. The event is recorded on drop, so a client can't evade the audit
/// log by disconnecting.
pub(super) struct PendingChange {
    access: Access,
    event: Event,
    transitions: Transitions,
}

impl PendingChange {
    /// Records the change in the audit log, with the errors of the parts that failed.
    pub(super) fn finish(mut self, errors: Vec<String>) {
        self.event.errors = errors;
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        self.access.audit(Event { changes: self.transitions.take(), ..self.event.clone() });
    }
}

/// Finishes a handler's response: audits the change, adds the denied entries and the throttle time, and
/// encodes.
pub(super) struct Responder<T: Handled> {
    amendment: Option<Amendment<T::Response>>,
    change: Option<Box<PendingChange>>,
}

impl<T: Handled> Responder<T> {
    pub(super) fn transitions(&self) -> Option<Transitions> {
        self.change.as_ref().map(|change| change.transitions.clone())
    }

    pub(super) fn reply(self, context: &RequestContext, mut response: T::Response) -> Outcome {
        if let Some(change) = self.change {
            change.finish(T::errors(&response));
        }
        if let Some(amendment) = self.amendment {
            amendment(&mut response, &context.access);
        }
        T::set_throttle_time(&mut response, throttling::time_ms(&context.throttle, &context.header));
        Outcome::of(encode_response(&context.header, &response))
    }
}
