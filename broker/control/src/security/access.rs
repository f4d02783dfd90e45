//! Authorizes one client's requests, and reports denials. Whether ACLs are enforced depends on the authorizer
//! config, and on whether the cluster's security mode is `required`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use loggos_protocol::acl::{Operation, Resource, ResourceType};
use loggos_protocol::kafka::{ErrorCode, StrBytes};
use loggos_protocol::registry::access::{Refusal, pattern_at};
use loggos_trust::Mode;

use super::Security;
use super::audit::{self, AuditEvent, EventKind};
use super::authorizer::{AclAction, AclDecision, Authorizer, allow_command};
use super::identity::{ClientIdentity, Principal};
use super::store::acl_entries;
use crate::client_text::printable;
use crate::rejection_log::{self, ClientRejection, RejectionKind};

loggos_metrics::declare! {
    AUTHORIZATION_DENIALS_TOTAL: Counter(Count) = "loggos_authorization_denials_total",
        "Operations that were denied";
}

/// Whether authorization decisions about a client are made and enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Enforcement {
    Off,
    /// ACLs are evaluated but not enforced: a denial is counted and reported, and the request is served
    /// anyway.
    DryRun,
    On,
}

#[derive(Clone, Copy)]
enum Basis<'a> {
    Unchecked,
    NoLogin,
    AuditTopic,
    Acls(AclDecision<'a>),
}

impl Basis<'_> {
    fn is_allowed(self) -> bool {
        match self {
            Self::Unchecked => true,
            Self::NoLogin | Self::AuditTopic => false,
            Self::Acls(decision) => decision.is_allowed(),
        }
    }
}

impl fmt::Display for Basis<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unchecked => f.write_str("not subject to ACLs"),
            Self::NoLogin => f.write_str("the client has not logged in"),
            Self::AuditTopic => f.write_str(audit::TOPIC_RULE),
            Self::Acls(decision) => decision.fmt(f),
        }
    }
}

/// An authorization decision in words, for the log and the audit log.
pub struct AccessRuling {
    pub is_allowed: bool,
    /// The error code to return if the request is denied.
    pub code: ErrorCode,
    /// The requested action, such as `write topic orders`.
    pub action: String,
    pub reason: String,
    remedy: String,
}

impl AccessRuling {
    /// Kafka's error for a denied resource.
    pub const fn code_for(resource: Resource<'_>) -> ErrorCode {
        match resource.resource_type {
            ResourceType::Topic => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            ResourceType::Group => ErrorCode::GROUP_AUTHORIZATION_FAILED,
            ResourceType::TransactionalId => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            _ => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        }
    }
}

/// The client that sent a request, with the methods that authorize its operations.
#[derive(Clone)]
pub struct ClientAccess {
    security: Arc<Security>,
    identity: Arc<ClientIdentity>,
    peer: SocketAddr,
    client_id: Option<StrBytes>,
}

impl ClientAccess {
    #[inline]
    pub fn new(
        security: &Arc<Security>,
        identity: Arc<ClientIdentity>,
        peer: SocketAddr,
        client_id: Option<StrBytes>,
    ) -> Self {
        Self { security: Arc::clone(security), identity, peer, client_id }
    }

    #[inline]
    pub fn principal(&self) -> &Principal {
        &self.identity.principal
    }

    #[inline]
    pub fn client_id(&self) -> &str {
        self.client_id.as_deref().unwrap_or_default()
    }

    #[inline]
    pub fn enforcement(&self) -> Enforcement {
        match self.principal() {
            Principal::Server => Enforcement::Off,
            Principal::Unauthenticated => Enforcement::On,
            _ if self.security.is_enforcing() => Enforcement::On,
            Principal::User(_) if self.security.trust.mode() == Mode::Open => Enforcement::DryRun,
            _ => Enforcement::Off,
        }
    }

    /// Whether the client must log in before any request is served.
    #[inline]
    pub fn lacks_login(&self) -> bool {
        match self.principal() {
            Principal::Unauthenticated => true,
            Principal::Guest => self.security.trust.mode() == Mode::Required,
            Principal::User(_) | Principal::Server => false,
        }
    }

    /// Whether the operation may proceed: the ACLs grant it, or they are not enforced for this client.
    /// Nothing is logged.
    pub fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.enforcement() != Enforcement::On || self.is_granted(operation, resource)
    }

    /// Whether the ACLs grant the operation. Unlike `allows`, also returns false if the denial would only be
    /// reported and not enforced (`Enforcement::DryRun`).
    pub fn is_granted(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.basis(&self.security.store.state().authorizer, operation, resource).is_allowed()
    }

    /// Whether the ACLs among these registry `nodes`, as a backup has them, grant one of the operations.
    pub fn was_granted_any(
        &self,
        nodes: &BTreeMap<String, Vec<u8>>,
        operations: &[Operation],
        resource: Resource<'_>,
    ) -> bool {
        let policy = self.security.store.state().authorizer.policy().clone();
        let mut authorizer = Authorizer::new(policy, Vec::new());
        for (path, data) in nodes.iter().filter(|(_, data)| !data.is_empty()) {
            if let Some(pattern) = pattern_at(path).filter(|pattern| pattern.matches(resource.name)) {
                authorizer.set(pattern, acl_entries(path, data));
            }
        }
        operations.iter().any(|operation| self.basis(&authorizer, *operation, resource).is_allowed())
    }

    /// Whether the ACLs grant the operation on some topic.
    pub fn is_granted_any_topic(&self, operation: Operation) -> bool {
        !self.lacks_login()
            && self.security.store.state().authorizer.allows_any(self.action(operation), ResourceType::Topic)
    }

    /// The resource to authorize for creating or deleting a topic: the cluster if the operation is granted on
    /// the cluster, else the topic.
    pub fn cluster_or_topic<'a>(&self, operation: Operation, topic: &'a str) -> Resource<'a> {
        // Always authorize the audit topic as a topic. `audit::protects` checks only the topic resource, so a
        // permission on the cluster would bypass that protection.
        if topic != audit::TOPIC && self.is_granted(operation, Resource::CLUSTER) {
            Resource::CLUSTER
        } else {
            Resource::topic(topic)
        }
    }

    fn action(&self, operation: Operation) -> AclAction<'_> {
        AclAction { user: self.principal().name(), host: self.peer.ip(), operation }
    }

    fn basis<'a>(
        &self,
        authorizer: &'a Authorizer,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Basis<'a> {
        if self.enforcement() == Enforcement::Off {
            Basis::Unchecked
        } else if self.lacks_login() {
            Basis::NoLogin
        } else if audit::protects(authorizer, self.action(operation), resource) {
            Basis::AuditTopic
        } else {
            Basis::Acls(authorizer.decide(self.action(operation), resource))
        }
    }

    /// Decides whether the operation is allowed, with the reason and a remedy.
    pub fn ruling(&self, operation: Operation, resource: Resource<'_>) -> AccessRuling {
        let state = self.security.store.state();
        let basis = self.basis(&state.authorizer, operation, resource);

        let command = allow_command(self.principal().name(), operation, resource);
        let resource = Resource { name: &printable(resource.name), ..resource };
        let remedy = match (basis, command) {
            (Basis::NoLogin, _) => LOGIN_REMEDY.to_owned(),
            (Basis::AuditTopic, _) => "use another topic".to_owned(),
            (Basis::Acls(AclDecision::Acl(..)), _) => {
                "to allow it, remove that ACL with `loggos acl delete`".to_owned()
            }
            _ if operation == Operation::IdempotentWrite => "allow it to write a topic".to_owned(),
            (_, None) => "let the client use an ordinary name".to_owned(),
            // If Describe is denied, the suggested ACL command also mentions Read and Write. A consumer or
            // producer is denied Describe first, and would need one of those next.
            (_, Some(command)) if operation == Operation::Describe && resource != Resource::CLUSTER => {
                format!("{command} (or read for a consumer, write for a producer)")
            }
            (_, Some(command)) => command,
        };

        let code = AccessRuling::code_for(resource);
        let action = format!("{} {resource}", operation.word());
        AccessRuling {
            is_allowed: basis.is_allowed(),
            code,
            action,
            reason: printable(&basis.to_string()),
            remedy,
        }
    }

    /// Reports an authorization decision. An allowed action only goes to the audit log, if that records such
    /// events. A denial is counted, logged and audited. A denial that isn't enforced is only noted for the
    /// report of clients that required security would deny.
    pub fn report(&self, api: &str, ruling: &AccessRuling) {
        let AccessRuling { is_allowed, code, action, reason, remedy } = ruling;
        let event = |kind| AuditEvent {
            actions: vec![action.clone()],
            reasons: vec![reason.clone()],
            ..self.event(kind, api)
        };

        match self.enforcement() {
            Enforcement::Off => {}
            _ if *is_allowed => self.security.audit.record(event(EventKind::Allowed)),
            Enforcement::DryRun => {
                self.record_unenforced_denial(&format!("may not {action} ({reason})"), remedy)
            }
            // Don't report a denial that is only due to a missing login, which the listener has already
            // logged.
            Enforcement::On if self.lacks_login() => {}
            Enforcement::On => {
                AUTHORIZATION_DENIALS_TOTAL.increment(1);
                let what =
                    format!("{} may not {action} ({reason})", printable(&self.principal().to_string()));
                rejection_log::report(
                    self.peer,
                    self.client_id.as_deref(),
                    &ClientRejection::new(RejectionKind::ErrorCode(code.raw()), what, remedy),
                );
                self.security.audit.record(event(EventKind::Denied));
            }
        }
    }

    /// While the cluster's security mode is `open` (security is available but not required), notes a client
    /// that lacks TLS or a login. Operators see such clients before they make security required.
    pub fn report_if_insecure(&self) {
        if self.security.trust.mode() != Mode::Open {
            return;
        }

        let reason = match (self.principal(), self.identity.is_encrypted) {
            (Principal::Guest, true) => "has no login",
            (Principal::Guest, false) => "has neither TLS nor a login",
            (Principal::User(_), false) if self.security.has_default_listener => "logs in without TLS",
            _ => return,
        };
        self.record_unenforced_denial(reason, LOGIN_REMEDY);
    }

    /// Records that the client would be denied if security were required.
    fn record_unenforced_denial(&self, reason: &str, remedy: &str) {
        let key = (self.principal(), self.peer.ip(), self.client_id(), reason);
        self.security.unenforced.count(key, || Refusal {
            principal: printable(&self.principal().to_string()),
            host: self.peer.ip().to_canonical().to_string(),
            client_id: printable(self.client_id()),
            reason: reason.to_owned(),
            remedy: remedy.to_owned(),
            count: 0,
            last_seen_ms: 0,
        });
    }

    pub fn audit(&self, event: AuditEvent) {
        self.security.audit.record(event);
    }

    /// An audit event about this client.
    pub fn event(&self, kind: EventKind, api: &str) -> AuditEvent {
        AuditEvent {
            client_id: printable(self.client_id()),
            api: api.to_owned(),
            ..AuditEvent::new(kind, &self.identity, self.peer)
        }
    }
}

const LOGIN_REMEDY: &str = "give it the file that `loggos user create` writes";
