//! What an audit entry says. Names only: never config values, passwords or records.

use std::net::SocketAddr;

use serde::Serialize;

use crate::security::identity::Identity;

/// Characters of a name that are kept.
const NAME_MAX: usize = 400;

/// A text that a client chose, bounded and on one line.
pub(crate) fn printable(text: &str) -> String {
    one_line(text, NAME_MAX)
}

pub(super) fn one_line(text: &str, length: usize) -> String {
    text.chars().take(length).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EventKind {
    /// An administrative request was handled.
    Change,
    Denied,
    Allowed,
    LoginFailed,
}

/// Who did what.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Event {
    pub event: EventKind,
    pub principal: String,
    pub host: String,
    pub listener: String,
    pub mechanism: String,
    pub client_id: String,
    pub api: String,
    pub actions: Vec<String>,
    /// The deciding ACLs.
    pub reasons: Vec<String>,
    /// What failed of a change.
    pub errors: Vec<String>,
}

impl Event {
    pub(crate) fn new(event: EventKind, identity: &Identity, peer: SocketAddr) -> Self {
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
        }
    }
}
