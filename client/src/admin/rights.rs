//! What the user may do (KIP-430). A cluster audits each denial, so a tool looks here before a request that
//! it can do without.

use std::collections::BTreeMap;

use loggos_boxed::boxed;
use loggos_protocol::acl::{Operation, ResourceType};
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;
use loggos_protocol::kafka::messages::{DescribeClusterRequest, DescribeGroupsRequest, MetadataRequest};
use loggos_protocol::kafka::{ApiKey, KafkaRequest};

use super::{Admin, BrokerAdmin};
use crate::wire::{wire_name, wire_text};

/// The first version of Metadata that reports authorized operations.
const METADATA_VERSION: i16 = 8;
/// The first version of DescribeGroups that reports authorized operations.
const DESCRIBE_GROUPS_VERSION: i16 = 3;

/// A response's bits for the operations that the user may do on a resource. Brokers set none for a user who
/// may not describe the resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthorizedOperations(pub i32);

impl AuthorizedOperations {
    /// The broker has not reported the operations.
    pub const UNKNOWN: Self = Self(i32::MIN);

    /// Whether the operation is known to be denied.
    pub const fn lacks(self, operation: Operation) -> bool {
        self.0 >= 0 && self.0 & (1 << operation.code()) == 0
    }

    /// Whether these operations on the cluster suggest that no ACL restricts the user. That spares the users
    /// of an open cluster all further lookups.
    pub fn is_unrestricted(self) -> bool {
        ResourceType::Cluster.operations().iter().all(|operation| !self.lacks(*operation))
    }
}

impl BrokerAdmin<'_> {
    /// The user's operations on these topics, or on all that the user may describe. `None` if the broker
    /// doesn't tell. Naming a topic that the user may not describe causes a denial.
    #[doc(hidden)]
    #[boxed]
    pub async fn topic_operations(
        self,
        topics: Option<&[TopicName]>,
    ) -> Option<BTreeMap<TopicName, AuthorizedOperations>> {
        let named = |topic: &TopicName| MetadataRequestTopic::default().with_name(Some(wire_name(topic)));
        let request = MetadataRequest::default()
            .with_topics(topics.map(|topics| topics.iter().map(named).collect()))
            .with_allow_auto_topic_creation(false)
            .with_include_topic_authorized_operations(true);
        let response = self.call_from_version(ApiKey::Metadata, METADATA_VERSION, &request).await?;

        let found = response.topics.iter().filter_map(|topic| {
            let name = TopicName::from(topic.name.as_ref()?.as_str());
            Some((name, AuthorizedOperations(topic.topic_authorized_operations)))
        });
        Some(found.collect())
    }

    /// The user's operations on a group that the user may describe, and that this broker coordinates.
    #[doc(hidden)]
    #[boxed]
    pub async fn group_operations(self, group: &GroupId) -> AuthorizedOperations {
        let request = DescribeGroupsRequest::default()
            .with_groups(vec![wire_text(group.as_str()).into()])
            .with_include_authorized_operations(true);
        let response =
            self.call_from_version(ApiKey::DescribeGroups, DESCRIBE_GROUPS_VERSION, &request).await;

        let described = response.and_then(|mut response| response.groups.pop());
        described
            .map_or(AuthorizedOperations::UNKNOWN, |group| AuthorizedOperations(group.authorized_operations))
    }

    async fn call_from_version<T: KafkaRequest>(
        self,
        key: ApiKey,
        version: i16,
        request: &T,
    ) -> Option<T::Response> {
        if self.connection().await.ok()?.version_of(key)? < version {
            return None;
        }
        self.call(request).await.ok()
    }
}

impl Admin {
    /// The user's operations on the cluster.
    #[doc(hidden)]
    #[boxed]
    pub async fn cluster_operations(&self) -> AuthorizedOperations {
        let request = DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
        match BrokerAdmin::new(&self.cluster, None).call(&request).await {
            Ok(response) => AuthorizedOperations(response.cluster_authorized_operations),
            Err(_) => AuthorizedOperations::UNKNOWN,
        }
    }

    /// The user's operations on a topic that the user may describe.
    #[doc(hidden)]
    #[boxed]
    pub async fn operations_on_visible_topic(&self, topic: &TopicName) -> AuthorizedOperations {
        let broker = BrokerAdmin::new(&self.cluster, None);
        let found = broker.topic_operations(Some(std::slice::from_ref(topic))).await;
        found.and_then(|mut found| found.remove(topic)).unwrap_or(AuthorizedOperations::UNKNOWN)
    }

    /// Whether the user is known to lack an operation on a topic. A topic that a restricted user doesn't see
    /// counts as denied, because only a denial could tell whether it exists.
    #[doc(hidden)]
    #[boxed]
    pub async fn lacks_on_topic(&self, topic: &TopicName, operation: Operation) -> bool {
        if self.cluster_operations().await.is_unrestricted() {
            return false;
        }

        let Some(visible) = BrokerAdmin::new(&self.cluster, None).topic_operations(None).await else {
            return false;
        };
        visible.get(topic).is_none_or(|operations| operations.lacks(operation))
    }

    /// Whether the user is known to lack an operation on a group that the user may describe.
    #[doc(hidden)]
    #[boxed]
    pub async fn lacks_on_group(&self, group: &GroupId, operation: Operation) -> bool {
        let Ok(coordinator) = self.group_coordinator(group).await else { return false };
        coordinator.group_operations(group).await.lacks(operation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reported_operations_can_be_lacking() {
        let describe_only = AuthorizedOperations(1 << Operation::Describe.code());
        assert!(!describe_only.lacks(Operation::Describe) && describe_only.lacks(Operation::Alter));
        assert!(!describe_only.is_unrestricted());

        assert!(!AuthorizedOperations::UNKNOWN.lacks(Operation::Alter));
        assert!(AuthorizedOperations::UNKNOWN.is_unrestricted());
    }
}
