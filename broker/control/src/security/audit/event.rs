//! The contents of an audit entry. An entry never contains secrets, passwords or records.

use std::net::SocketAddr;

use serde::Serialize;

use crate::client_text::{one_line, printable};
use crate::security::identity::{ClientIdentity, Principal};

/// The most characters of an action, a reason, an error or a changed value.
pub(super) const ITEM_LENGTH_MAX: usize = 2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// An administrative request was handled, or a change was seen in the registry.
    Change,
    Denied,
    Allowed,
    LoginFailed,
}

/// One changed value in an audit entry. `before` or `after` is `None` where the value didn't exist.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct AuditedChange {
    subject: String,
    before: Option<String>,
    after: Option<String>,
}

impl AuditedChange {
    pub fn new(subject: &str, before: Option<String>, after: Option<String>) -> Self {
        let [before, after] = [before, after].map(|value| value.map(|text| one_line(&text, ITEM_LENGTH_MAX)));
        Self { subject: printable(subject), before, after }
    }
}

/// An audited action: who did or attempted what, through which listener, and with what result.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct AuditEvent {
    pub event: EventKind,
    pub principal: String,
    pub host: String,
    pub listener: String,
    pub mechanism: String,
    pub client_id: String,
    pub api: String,
    pub actions: Vec<String>,
    /// The reasons for the authorization decisions, such as the deciding ACLs.
    pub reasons: Vec<String>,
    /// The errors of the parts of a change that failed.
    pub errors: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<AuditedChange>,
}

impl AuditEvent {
    pub fn new(event: EventKind, identity: &ClientIdentity, peer: SocketAddr) -> Self {
        Self {
            event,
            principal: printable(&identity.principal.to_string()),
            host: peer.ip().to_canonical().to_string(),
            listener: identity.listener.to_string(),
            mechanism: identity.mechanism.to_owned(),
            client_id: String::new(),
            api: String::new(),
            actions: Vec::new(),
            reasons: Vec::new(),
            errors: Vec::new(),
            changes: Vec::new(),
        }
    }

    /// The event for a change that this broker has only seen in the registry, without handling a request for
    /// it. The principal is the server principal, since only a holder of the cluster's secret can make such a
    /// change.
    pub(super) fn observed(action: String, change: AuditedChange) -> Self {
        let identity = ClientIdentity { principal: Principal::Server, ..ClientIdentity::default() };
        Self {
            host: String::new(),
            listener: String::new(),
            mechanism: String::new(),
            api: "Registry".to_owned(),
            actions: vec![action],
            changes: vec![change],
            ..Self::new(EventKind::Change, &identity, SocketAddr::from(([0; 4], 0)))
        }
    }
}
