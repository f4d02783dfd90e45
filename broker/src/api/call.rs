//! What surrounds every handler: quotas, decoding, authorization, auditing and encoding.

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

/// The keys that get a response before a required login: a denial, except for ApiVersions.
const BEFORE_LOGIN: [ApiKey; 4] =
    [ApiKey::ApiVersions, ApiKey::Metadata, ApiKey::FindCoordinator, ApiKey::InitProducerId];

/// The second phase of a request.
pub type PendingOutcome = Pin<Box<dyn Future<Output = Outcome> + Send>>;

/// The result of a request's first phase.
pub enum Progress {
    Complete(Outcome),
    Pending(PendingOutcome),
}

#[derive(Debug)]
pub enum Outcome {
    Frame(Bytes),
    /// A frame with records from files.
    Reply(Vec<Part<LogSlice>>),
    /// A frame with many messages for an older consumer.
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

    /// Keeps `room` in the budget during the second phase.
    #[inline]
    pub(crate) fn holding(self, room: Option<Lease>) -> Self {
        match (self, room) {
            (Self::Pending(pending), Some(room)) => Self::pending(pending.inspect(|_| drop(room))),
            (progress, _) => progress,
        }
    }
}

/// Runs the first phase of a request. A connection must call this in the order of its requests. It waits only
/// if the client is throttled, for a leader change, a check of records or room for very many entries, or to
/// refresh the ACLs before a denial.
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

    // A request gets at most two attempts, apart from waits for a move or for room. Fresh ACLs can't help a
    // client without a login, so it gets one.
    let mut is_final = access.lacks_login();
    if is_final && !BEFORE_LOGIN.contains(&header.key()) {
        return Progress::Complete(Outcome::Close("the client has not logged in".to_owned()));
    }

    // Clients that are about to log in send ApiVersions too.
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

/// Why a request doesn't reach its handler.
pub(super) enum EarlyExit {
    /// Something was denied, so retry with fresh ACLs.
    RefreshAcls,
    /// This broker may just have been elected for these partitions, so retry once that is known.
    MayLead(Vec<Arc<Partition>>),
    /// This partition switches to another log directory, so retry afterwards.
    Moving(PartitionKey),
    /// It exceeds its [`EntryLimit`], so retry with a higher one if there is any.
    TooManyEntries,
    /// The rest of a Produce request's first phase, for which the connection's later requests wait.
    Paused(Pin<Box<dyn Future<Output = Progress> + Send>>),
    Complete(Outcome),
}

/// A request, whose body a handler gets only through [`Call::admit`].
pub(super) struct Call<'a> {
    pub context: &'a RequestContext,
    request: &'a Request,
    /// The most partitions or other entries that it may have in this attempt.
    pub entries_max: usize,
    /// Whether this is the last attempt, whose denial or error goes to the client.
    pub is_final: bool,
}

impl<'a> Call<'a> {
    /// Decodes the body, and returns the part of it that is authorized.
    ///
    /// This is compiled once per key, so whatever doesn't depend on `T` belongs in another function.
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

    /// As [`Call::admit`], for a handler that reads the body itself. `read` gets a check unless all is
    /// allowed, and must have no effect, because it runs again after a denial.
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

    /// Markers from brokers end ordinary transactions, and are not audited.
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

    /// Reports the decisions, unless the request will be retried. Returns the reasons of the grants.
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

/// The audit event of a change in progress. It is recorded on drop, so a disconnect can't avoid it.
pub(super) struct PendingChange {
    access: Access,
    event: Event,
    transitions: Transitions,
}

impl PendingChange {
    /// Records the change, with what has failed of it.
    pub(super) fn finish(mut self, errors: Vec<String>) {
        self.event.errors = errors;
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        self.access.audit(Event { changes: self.transitions.take(), ..self.event.clone() });
    }
}

/// Completes and encodes a handler's response.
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
