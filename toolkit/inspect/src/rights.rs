//! What the user may do. A cluster audits each denial, so an inspection sends no request that it knows would
//! be denied. It notes the same blind spot as after a denial.

use std::collections::BTreeSet;

use futures::FutureExt;
use loggos_client::admin::{AuthorizedOperations, ConfigOwner};
use loggos_protocol::acl::Operation;
use loggos_protocol::facts::{ExtraFacts, Query};
use loggos_protocol::ids::{BrokerId, GroupId, TopicName};

use crate::inspector::Inspector;

/// The query whose facts tell whether the user may describe a group, without a denial.
pub(super) fn query_of(group: &GroupId) -> Query {
    Query { groups: vec![group.clone()], ..Query::default() }
}

/// Whether the facts for [`query_of`] leave the group out, because the user may not describe it.
pub(super) fn hides(facts: &ExtraFacts, group: &GroupId) -> bool {
    !facts.queues.contains_key(group)
}

impl Inspector {
    /// Whether the user is known not to be allowed to describe a group, which need not exist.
    pub(super) async fn is_group_hidden(&self, group: &GroupId) -> bool {
        let facts = self.extra_facts(self.any_broker(), &query_of(group)).await;
        facts.is_some_and(|facts| hides(&facts, group))
    }

    /// Whether the user is known to lack an operation on the cluster.
    pub fn lacks_cluster_permission(&self, operation: Operation) -> bool {
        // Apache Kafka reports no operation at all to a user who may not describe the cluster.
        let is_known = operation == Operation::Describe
            || !self.extra.is_empty()
            || !self.cluster_operations.lacks(Operation::Describe);
        is_known && self.cluster_operations.lacks(operation)
    }

    /// Whether the user is known to lack an operation on a topic.
    pub(super) async fn lacks_topic_permission(&self, name: &TopicName, operation: Operation) -> bool {
        !self.topics_lacking(std::slice::from_ref(name), operation).await.is_empty()
    }

    async fn topics_lacking(&self, names: &[TopicName], operation: Operation) -> BTreeSet<TopicName> {
        let found = self.call(self.any_broker(), |admin| admin.topic_operations(Some(names)).map(Ok)).await;
        let lacking =
            found.flatten().into_iter().flatten().filter(|(_, operations)| operations.lacks(operation));
        lacking.map(|(name, _)| name).collect()
    }

    /// The topics among `names` for which an optional request with this operation would be denied.
    pub(super) async fn denied_topics(
        &self,
        names: &[TopicName],
        operation: Operation,
    ) -> BTreeSet<TopicName> {
        // The rights on a topic that the user doesn't see can't be looked up.
        let visible = names.iter().filter(|name| self.metadata.topics.contains_key(*name));
        let visible = Vec::from_iter(visible.cloned().collect::<BTreeSet<_>>());
        if visible.is_empty() || self.cluster_operations.is_unrestricted() {
            return BTreeSet::new();
        }
        self.topics_lacking(&visible, operation).await
    }

    /// The `owners` whose configs the user may describe, as far as that is known.
    pub(super) async fn with_describable_configs(&self, owners: &[ConfigOwner]) -> Vec<ConfigOwner> {
        let mut topics = Vec::new();
        for owner in owners {
            if let ConfigOwner::Topic(name) = owner {
                topics.push(name.clone());
            }
        }
        let denied = self.denied_topics(&topics, Operation::DescribeConfigs).await;

        let is_describable = |owner: &&ConfigOwner| match owner {
            ConfigOwner::Topic(name) => !denied.contains(name),
            ConfigOwner::Broker(_) => !self.lacks_cluster_permission(Operation::DescribeConfigs),
        };
        owners.iter().filter(is_describable).cloned().collect()
    }

    /// Whether the user is known to lack an operation on a group.
    pub(super) async fn lacks_group_permission(
        &self,
        group: &GroupId,
        coordinator: BrokerId,
        operation: Operation,
    ) -> bool {
        let found = self.call(coordinator, |admin| admin.group_operations(group).map(Ok)).await;
        found.unwrap_or(AuthorizedOperations::UNKNOWN).lacks(operation)
    }
}
