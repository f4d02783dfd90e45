//! The building blocks of request authorization. Each request needs the same permissions as in Kafka 4's
//! `KafkaApis`.
//!
//! A *guard* is the function that authorizes a request before its handler runs. The guard denies the whole
//! request, or removes the denied items and adds their errors to the response afterwards. So a handler never
//! sees a denied name, and can't reveal whether that resource exists.

use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::ids::{TopicId, TopicName};
use loggos_protocol::kafka::{ErrorCode, StrBytes};

use super::BrokerContext;
use super::results::{ApiError, WithError};
use crate::offsets_topic;
use crate::security::{AccessRuling, ClientAccess, Enforcement};

pub(super) const TOPIC_DENIED: i16 = ErrorCode::TOPIC_AUTHORIZATION_FAILED.raw();

/// The most denied operations, and separately the most allowed operations, that are logged for one request.
const RULINGS_MAX: usize = 100;

/// A change that authorization makes to the handler's response afterwards, such as adding the errors of the
/// denied items that were removed from the request.
pub(super) type ResponseAmendment<R> = Box<dyn FnOnce(&mut R, &ClientAccess) + Send + Sync>;

/// The result of authorizing a request whose response type is `R`.
pub(super) enum AuthorizationResult<R> {
    Pass,
    /// Handle the request, from which any denied items have been removed, and then apply this change to the
    /// response.
    Amend(ResponseAmendment<R>),
    /// Send this response instead of handling the request.
    Deny(R),
}

impl<R: 'static> AuthorizationResult<R> {
    /// Denies the whole request, if there is a denial.
    pub(super) fn of(denial: Option<Denial>) -> Self
    where
        R: WithError,
    {
        denial.map(R::failed).map_or(Self::Pass, Self::Deny)
    }

    pub(super) fn amend(change: impl FnOnce(&mut R, &ClientAccess) + Send + Sync + 'static) -> Self {
        Self::Amend(Box::new(change))
    }

    /// Lets the request proceed, and afterwards appends `denied`, the error results of the removed items, to
    /// the response's list that `list` selects.
    pub(super) fn append<T: Send + Sync + 'static>(denied: Vec<T>, list: fn(&mut R) -> &mut Vec<T>) -> Self {
        if denied.is_empty() {
            Self::Pass
        } else {
            Self::amend(move |response, _| list(response).extend(denied))
        }
    }
}

/// The error code and message that a response has for a denied operation. The message doesn't reveal the
/// ACLs.
pub(super) type Denial = ApiError;

impl Denial {
    /// The error for a topic id that this broker doesn't know. Such an id must not reach the handler, because
    /// this broker might learn of the topic a moment later, and the handler would then serve a topic that was
    /// never authorized.
    pub(super) const UNKNOWN_ID: Self = Self { code: ErrorCode::UNKNOWN_TOPIC_ID.raw(), message: None };
}

/// Removes the items for which `denied_result` returns a result, and returns those results.
pub(super) fn take_denied<T, D>(
    items: &mut Vec<T>,
    mut denied_result: impl FnMut(&T) -> Option<D>,
) -> Vec<D> {
    let mut denied = Vec::new();
    items.retain(|item| match denied_result(item) {
        Some(result) => {
            denied.push(result);
            false
        }
        None => true,
    });
    denied
}

/// Clears the bits in `operations`, a response's `authorized_operations` field (KIP-430), that this client
/// isn't allowed on `resource`. Without Describe on the resource, all bits are cleared.
pub(super) fn restrict(operations: &mut i32, access: &ClientAccess, resource: Resource<'_>) {
    for operation in resource.resource_type.operations() {
        let bit = 1 << operation.code();
        if *operations & bit != 0
            && !(access.allows(*operation, resource) && access.allows(Operation::Describe, resource))
        {
            *operations &= !bit;
        }
    }
}

/// Authorizes the operations of one request, and collects the decisions for the logs.
pub(super) struct RequestAuthorizer<'a> {
    pub context: &'a BrokerContext,
    pub access: &'a ClientAccess,
    pub version: i16,
    pub denials: Vec<AccessRuling>,
    /// The allowed operations; `None` unless the audit log records them.
    pub grants: Option<Vec<AccessRuling>>,
}

impl RequestAuthorizer<'_> {
    /// Authorizes `operation` on `resource`, and returns the denial if it is not allowed. When ACLs are in
    /// dry-run mode, a denial is only recorded, and `None` is returned.
    pub(super) fn deny(&mut self, operation: Operation, resource: Resource<'_>) -> Option<Denial> {
        let is_granted = self.access.is_granted(operation, resource);
        let kept = if is_granted { self.grants.as_mut() } else { Some(&mut self.denials) };
        if let Some(kept) = kept.filter(|kept| kept.len() < RULINGS_MAX) {
            kept.push(self.access.ruling(operation, resource));
        }
        if is_granted || self.access.enforcement() != Enforcement::On {
            return None;
        }

        let message = format!(
            "{:.200} may not {} {:.300}",
            self.access.principal().to_string(),
            operation.word(),
            resource.to_string()
        );
        Some(Denial {
            code: AccessRuling::code_for(resource).raw(),
            message: Some(StrBytes::from_string(message)),
        })
    }

    pub(super) fn deny_topic(&mut self, operation: Operation, topic: &str) -> Option<Denial> {
        self.deny(operation, Resource::topic(topic))
    }

    /// Authorizes an operation that may be granted either on the topic or on the cluster. Returns the denial,
    /// if any.
    pub(super) fn deny_topic_and_cluster(&mut self, operation: Operation, topic: &str) -> Option<Denial> {
        self.deny(operation, self.access.cluster_or_topic(operation, topic))
    }

    /// Authorizes a group member: Read on the group, and Describe on each of `topics`. Returns the first
    /// denial.
    pub(super) fn deny_member<'t>(
        &mut self,
        group: &str,
        mut topics: impl Iterator<Item = &'t str>,
    ) -> Option<Denial> {
        self.deny(Operation::Read, Resource::group(group))
            .or_else(|| topics.find_map(|topic| self.deny_topic(Operation::Describe, topic)))
    }

    /// Authorizes one operation for the whole request. `denied_result` builds the response if it is denied.
    pub(super) fn whole<R>(
        &mut self,
        operation: Operation,
        resource: Resource<'_>,
        denied_result: impl FnOnce(Denial) -> R,
    ) -> AuthorizationResult<R> {
        self.deny(operation, resource)
            .map(denied_result)
            .map_or(AuthorizationResult::Pass, AuthorizationResult::Deny)
    }

    pub(super) fn topic_name(&self, id: uuid::Uuid) -> Option<TopicName> {
        offsets_topic::listed_by_id(&self.context.metadata.view(), TopicId::new(id))
            .map(|topic| topic.name.clone())
    }
}
