//! A request between its connection and its handler: decoding, authorization, the audit entry and the throttle time.

use std::sync::Arc;

use loggos_protocol::kafka::{ApiKey, Request, RequestHeader};

use super::guard::{Amendment, Check, Guarded, Verdict};
use super::{Context, Outcome, reply, throttling};
use crate::partition::Partition;
use crate::security::audit::{Event, EventKind, Transitions};
use crate::security::{Access, Enforcement, Principal, Throttle};

/// Why a request doesn't reach its handler.
pub(super) enum Stopped {
    /// Something was denied. The request is to begin again once the ACLs have been refreshed.
    Recheck,
    /// This broker may just have been elected for these partitions. The request is to begin again once that is known.
    MayLead(Vec<Arc<Partition>>),
    /// It ends like this.
    With(Outcome),
}

/// A request, whose body a handler gets only through [`Call::admit`].
pub(super) struct Call<'a> {
    pub header: &'a RequestHeader,
    pub access: &'a Access,
    pub throttle: &'a Throttle,
    request: &'a Request,
    context: &'a Context,
    /// Whether a denial or a refusal stands.
    pub is_final: bool,
}

impl<'a> Call<'a> {
    pub(super) const fn new(
        context: &'a Context,
        request: &'a Request,
        access: &'a Access,
        throttle: &'a Throttle,
        is_final: bool,
    ) -> Self {
        Self { header: &request.header, access, throttle, request, context, is_final }
    }

    /// Decodes the body, and returns the part of it that is authorized.
    pub(super) fn admit<T: Guarded>(&self) -> Result<(T, Responder<T>), Stopped> {
        let mut body: T =
            self.request.decode().map_err(|error| Stopped::With(Outcome::Close(error.to_string())))?;
        let mut responder = Responder {
            header: self.header.clone(),
            throttle: self.throttle.clone(),
            amendment: None,
            change: None,
        };
        let is_audited = T::IS_CHANGE && self.audits_change();
        let mut reasons = Vec::new();
        if let Some(mut check) = self.check(is_audited) {
            let verdict = body.guard(&mut check);
            reasons = self.report(check)?;
            match verdict {
                Verdict::Pass => {}
                Verdict::Amend(amendment) => responder.amendment = Some((amendment, self.access.clone())),
                Verdict::Refuse(response) => return Err(Stopped::With(responder.reply(response))),
            }
        }
        if is_audited {
            responder.change = self.pending_change(body.actions(), reasons);
        }
        Ok((body, responder))
    }

    /// The markers that servers send end ordinary transactions.
    fn audits_change(&self) -> bool {
        let is_routine =
            self.header.key() == ApiKey::WriteTxnMarkers && *self.access.principal() == Principal::Server;
        !is_routine && self.context.security.audit.records(EventKind::Change)
    }

    fn check(&self, is_audited: bool) -> Option<Check<'a>> {
        (self.access.enforcement() != Enforcement::Off).then(|| Check {
            context: self.context,
            access: self.access,
            version: self.header.version,
            denials: Vec::new(),
            grants: (is_audited || self.context.security.audit.records(EventKind::Allowed)).then(Vec::new),
        })
    }

    /// Reports the decisions, unless they are to be made again. Returns the reasons of the grants.
    fn report(&self, Check { denials, grants, .. }: Check<'_>) -> Result<Vec<String>, Stopped> {
        if !denials.is_empty() && !self.is_final && self.access.enforcement() == Enforcement::On {
            return Err(Stopped::Recheck);
        }
        for ruling in denials.iter().chain(grants.iter().flatten()) {
            self.access.report(self.header.api.name, ruling);
        }
        let mut reasons: Vec<String> = grants.into_iter().flatten().map(|grant| grant.reason).collect();
        reasons.dedup();
        Ok(reasons)
    }

    fn pending_change(&self, actions: Vec<String>, reasons: Vec<String>) -> Option<Box<PendingChange>> {
        (!actions.is_empty()).then(|| {
            let errors = vec!["outcome unknown: the connection closed".to_owned()];
            let event = Event {
                actions,
                reasons,
                errors,
                ..self.access.event(EventKind::Change, self.header.api.name)
            };
            Box::new(PendingChange {
                access: self.access.clone(),
                event,
                transitions: Transitions::default(),
            })
        })
    }
}

/// The audit event of a change under way. It is recorded when dropped, so a client can't avoid it by hanging up.
struct PendingChange {
    access: Access,
    event: Event,
    transitions: Transitions,
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        self.access.audit(Event { changes: self.transitions.take(), ..self.event.clone() });
    }
}

/// Completes and encodes a handler's response.
pub(super) struct Responder<T: Guarded> {
    header: RequestHeader,
    throttle: Throttle,
    amendment: Option<(Amendment<T::Response>, Access)>,
    change: Option<Box<PendingChange>>,
}

impl<T: Guarded> Responder<T> {
    /// Whether the guard has something to add to the response.
    pub(super) const fn is_amended(&self) -> bool {
        self.amendment.is_some()
    }

    /// Where the handler notes the values that it changes.
    pub(super) fn transitions(&self) -> Transitions {
        self.change.as_ref().map(|change| change.transitions.clone()).unwrap_or_default()
    }

    pub(super) fn reply(self, mut response: T::Response) -> Outcome {
        if let Some(mut change) = self.change {
            change.event.errors = T::errors(&response);
        }
        if let Some((amendment, access)) = self.amendment {
            amendment(&mut response, &access);
        }
        T::set_throttle(&mut response, throttling::time_ms(&self.throttle, &self.header));
        reply(&self.header, &response)
    }
}
