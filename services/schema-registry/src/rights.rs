//! A subject has the ACLs of its topic, and all that is wider than a subject those of the cluster. Pure.

use std::fmt;

use futures::future::BoxFuture;
use loggos_protocol::acl::{Operation, Resource};

use crate::subject;

/// What a port allows, whatever a caller's ACLs are.
#[derive(Clone, Copy, Debug)]
pub struct Access {
    pub reads: bool,
    pub writes: bool,
}

/// What a caller may do.
pub trait Rights: Send + Sync {
    fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool;

    /// Checks a denied permission again with current ACLs, and reports it if it is still denied.
    fn recheck<'a>(&'a self, _denied: &'a Permission) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }

    /// Records a change as the caller's, with an `error` if the change has failed or its outcome is unknown.
    fn audit(&self, _action: &str, _error: Option<&str>) {}
}

impl<F: Fn(Operation, Resource<'_>) -> bool + Send + Sync> Rights for F {
    fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self(operation, resource)
    }
}

/// The rights of a server, and of a tool that reads the topic itself.
pub struct Unrestricted;

impl Rights for Unrestricted {
    fn allows(&self, _: Operation, _: Resource<'_>) -> bool {
        true
    }
}

/// Audits a change whose append may have taken effect. It does so on drop, so that neither a timeout nor a
/// disconnect avoids the entry.
pub(crate) struct PendingAudit<'a> {
    pub rights: &'a dyn Rights,
    /// The change of an append whose outcome is unknown so far.
    pub action: Option<String>,
}

impl PendingAudit<'_> {
    pub fn succeeded(&mut self, action: &str) {
        self.action = None;
        self.rights.audit(action, None);
    }
}

impl Drop for PendingAudit<'_> {
    fn drop(&mut self) {
        if let Some(action) = &self.action {
            self.rights.audit(action, Some("outcome unknown"));
        }
    }
}

/// An operation on a topic, or on the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    pub operation: Operation,
    topic: Option<String>,
}

impl Permission {
    pub(crate) const ALTER_CLUSTER: Self = Self { operation: Operation::Alter, topic: None };

    pub(crate) fn on(operation: Operation, subject: &str) -> Self {
        let name = subject::split(subject).1;
        let topic = name.strip_suffix("-value").or_else(|| name.strip_suffix("-key")).unwrap_or(name);
        Self { operation, topic: Some(topic.to_owned()) }
    }

    pub(crate) fn describe(subject: &str) -> Self {
        Self::on(Operation::Describe, subject)
    }

    /// To change the config or mode of a subject, of a context, or the global one.
    pub(crate) fn configure(scope: &str) -> Self {
        match subject::split(scope).1 {
            "" => Self::ALTER_CLUSTER,
            _ => Self::on(Operation::AlterConfigs, scope),
        }
    }

    pub fn resource(&self) -> Resource<'_> {
        self.topic.as_deref().map_or(Resource::CLUSTER, Resource::topic)
    }

    pub(crate) fn is_in(&self, rights: &dyn Rights) -> bool {
        rights.allows(self.operation, self.resource())
    }

    pub(crate) fn require(self, rights: &dyn Rights) -> Result<(), Self> {
        if self.is_in(rights) { Ok(()) } else { Err(self) }
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} on {}", self.operation, self.resource())
    }
}
