//! What the audit log says of each administrative request. Configs appear by name only, and credentials not at all.

use loggos_protocol::ids::TopicId;
use loggos_protocol::kafka::messages::*;

use loggos_protocol::kafka::{ErrorCode, KafkaRequest};

use crate::api::describe_configs::{BROKER, GROUP, TOPIC};
use crate::api::{acls, client_quotas};

/// An administrative request.
pub(super) trait Change: KafkaRequest {
    /// What it asks for; nothing if it only validates.
    fn describe(&self) -> Vec<String>;

    /// What failed.
    fn failures(response: &Self::Response) -> Vec<String>;
}

fn failure(subject: &str, code: i16) -> Option<String> {
    (code != 0).then(|| format!("{subject}: {}", ErrorCode::new(code)))
}

fn config_owner(resource_type: i8, name: &str) -> String {
    match resource_type {
        TOPIC => format!("topic {name}"),
        GROUP => format!("group {name}"),
        BROKER if name.is_empty() => "all brokers".to_owned(),
        BROKER => format!("broker {name}"),
        other => format!("{name} (resource type {other})"),
    }
}

fn name_or_id(name: Option<&TopicName>, id: uuid::Uuid) -> String {
    name.map_or_else(|| format!("with id {}", TopicId::new(id)), |name| name.to_string())
}

impl Change for CreateTopicsRequest {
    fn describe(&self) -> Vec<String> {
        let topics = self.topics.iter().filter(|_| !self.validate_only);
        topics.map(|topic| format!("create topic {}", topic.name.0)).collect()
    }

    fn failures(response: &CreateTopicsResponse) -> Vec<String> {
        response.topics.iter().filter_map(|result| failure(&result.name, result.error_code)).collect()
    }
}

impl Change for DeleteTopicsRequest {
    fn describe(&self) -> Vec<String> {
        let topics = self.topics.iter().map(|topic| name_or_id(topic.name.as_ref(), topic.topic_id));
        let names = self.topic_names.iter().map(|name| name.to_string());
        topics.chain(names).map(|topic| format!("delete topic {topic}")).collect()
    }

    fn failures(response: &DeleteTopicsResponse) -> Vec<String> {
        response
            .responses
            .iter()
            .filter_map(|result| {
                failure(&name_or_id(result.name.as_ref(), result.topic_id), result.error_code)
            })
            .collect()
    }
}

impl Change for CreatePartitionsRequest {
    fn describe(&self) -> Vec<String> {
        let topics = self.topics.iter().filter(|_| !self.validate_only);
        topics.map(|topic| format!("grow topic {} to {} partitions", topic.name.0, topic.count)).collect()
    }

    fn failures(response: &CreatePartitionsResponse) -> Vec<String> {
        response.results.iter().filter_map(|result| failure(&result.name, result.error_code)).collect()
    }
}

impl Change for DeleteRecordsRequest {
    fn describe(&self) -> Vec<String> {
        let partitions = self
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|asked| (topic.name.as_str(), asked)));
        partitions
            .map(|(topic, asked)| {
                format!("delete records of {topic:.249}-{} before {}", asked.partition_index, asked.offset)
            })
            .collect()
    }

    fn failures(response: &DeleteRecordsResponse) -> Vec<String> {
        let topics = response.topics.iter().filter_map(|topic| {
            topic.partitions.iter().find_map(|partition| failure(topic.name.as_str(), partition.error_code))
        });
        topics.collect()
    }
}

impl Change for DeleteGroupsRequest {
    fn describe(&self) -> Vec<String> {
        self.groups_names.iter().map(|group| format!("delete group {}", group.0)).collect()
    }

    fn failures(response: &DeleteGroupsResponse) -> Vec<String> {
        response.results.iter().filter_map(|result| failure(&result.group_id, result.error_code)).collect()
    }
}

impl Change for OffsetDeleteRequest {
    fn describe(&self) -> Vec<String> {
        let group = self.group_id.as_str();
        self.topics
            .iter()
            .map(|topic| format!("delete offsets of group {group:.249} in topic {}", topic.name.0))
            .collect()
    }

    fn failures(response: &OffsetDeleteResponse) -> Vec<String> {
        let topics = response.topics.iter().filter_map(|topic| {
            topic.partitions.iter().find_map(|partition| failure(topic.name.as_str(), partition.error_code))
        });
        topics.chain(failure("request", response.error_code)).collect()
    }
}

impl Change for WriteTxnMarkersRequest {
    fn describe(&self) -> Vec<String> {
        let topics = self
            .markers
            .iter()
            .flat_map(|marker| marker.topics.iter().map(|topic| (marker.producer_id.0, topic)));
        topics
            .map(|(producer, topic)| {
                format!(
                    "end the transaction of producer {producer} in {} {:?}",
                    topic.name.0, topic.partition_indexes
                )
            })
            .collect()
    }

    fn failures(response: &WriteTxnMarkersResponse) -> Vec<String> {
        let topics = response.markers.iter().flat_map(|marker| &marker.topics).filter_map(|topic| {
            topic.partitions.iter().find_map(|partition| failure(topic.name.as_str(), partition.error_code))
        });
        topics.collect()
    }
}

impl Change for AlterConfigsRequest {
    fn describe(&self) -> Vec<String> {
        let resources = self.resources.iter().filter(|_| !self.validate_only);
        resources
            .map(|resource| {
                let names: Vec<&str> = resource.configs.iter().map(|config| config.name.as_str()).collect();
                format!(
                    "replace configs of {}: {}",
                    config_owner(resource.resource_type, &resource.resource_name),
                    names.join(", ")
                )
            })
            .collect()
    }

    fn failures(response: &AlterConfigsResponse) -> Vec<String> {
        response
            .responses
            .iter()
            .filter_map(|result| failure(&result.resource_name, result.error_code))
            .collect()
    }
}

impl Change for IncrementalAlterConfigsRequest {
    fn describe(&self) -> Vec<String> {
        let resources = self.resources.iter().filter(|_| !self.validate_only);
        resources
            .map(|resource| {
                let names: Vec<&str> = resource.configs.iter().map(|config| config.name.as_str()).collect();
                format!(
                    "alter configs of {}: {}",
                    config_owner(resource.resource_type, &resource.resource_name),
                    names.join(", ")
                )
            })
            .collect()
    }

    fn failures(response: &IncrementalAlterConfigsResponse) -> Vec<String> {
        response
            .responses
            .iter()
            .filter_map(|result| failure(&result.resource_name, result.error_code))
            .collect()
    }
}

impl Change for AlterReplicaLogDirsRequest {
    fn describe(&self) -> Vec<String> {
        let topics = self.dirs.iter().flat_map(|dir| &dir.topics);
        topics
            .map(|topic| format!("change the log directory of {} {:?}", topic.name.0, topic.partitions))
            .collect()
    }

    fn failures(response: &AlterReplicaLogDirsResponse) -> Vec<String> {
        let topics = response.results.iter().filter_map(|topic| {
            topic
                .partitions
                .iter()
                .find_map(|partition| failure(topic.topic_name.as_str(), partition.error_code))
        });
        topics.collect()
    }
}

impl Change for ElectLeadersRequest {
    fn describe(&self) -> Vec<String> {
        let kind = if self.election_type == 0 { "preferred" } else { "unclean" };
        let Some(topics) = &self.topic_partitions else {
            return vec![format!("elect {kind} leaders of all partitions")];
        };
        topics
            .iter()
            .map(|topic| format!("elect {kind} leaders of {} {:?}", topic.topic.0, topic.partitions))
            .collect()
    }

    fn failures(response: &ElectLeadersResponse) -> Vec<String> {
        let topics = response.replica_election_results.iter().filter_map(|topic| {
            topic
                .partition_result
                .iter()
                .find_map(|partition| failure(topic.topic.as_str(), partition.error_code))
        });
        topics.chain(failure("request", response.error_code)).collect()
    }
}

impl Change for AlterPartitionReassignmentsRequest {
    fn describe(&self) -> Vec<String> {
        let partitions = self
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|asked| (topic.name.as_str(), asked)));
        partitions
            .map(|(topic, asked)| match &asked.replicas {
                Some(replicas) => format!("reassign {topic:.249}-{} to {replicas:?}", asked.partition_index),
                None => format!("cancel the reassignment of {topic:.249}-{}", asked.partition_index),
            })
            .collect()
    }

    fn failures(response: &AlterPartitionReassignmentsResponse) -> Vec<String> {
        let topics = response.responses.iter().filter_map(|topic| {
            topic.partitions.iter().find_map(|partition| failure(topic.name.as_str(), partition.error_code))
        });
        topics.chain(failure("request", response.error_code)).collect()
    }
}

impl Change for CreateAclsRequest {
    fn describe(&self) -> Vec<String> {
        let acls = self.creations.iter().map(acls::acl_of);
        acls.map(|acl| acl.map_or_else(|why| why, |acl| format!("create ACL: {acl}"))).collect()
    }

    fn failures(response: &CreateAclsResponse) -> Vec<String> {
        response
            .results
            .iter()
            .zip(1..)
            .filter_map(|(result, number)| failure(&format!("action {number}"), result.error_code))
            .collect()
    }
}

impl Change for DeleteAclsRequest {
    fn describe(&self) -> Vec<String> {
        let filters = self.filters.iter().map(acls::filter_of);
        filters
            .map(|filter| filter.map_or_else(|why| why, |filter| format!("delete ACLs: {filter}")))
            .collect()
    }

    fn failures(response: &DeleteAclsResponse) -> Vec<String> {
        response
            .filter_results
            .iter()
            .zip(1..)
            .filter_map(|(result, number)| failure(&format!("action {number}"), result.error_code))
            .collect()
    }
}

impl Change for AlterClientQuotasRequest {
    fn describe(&self) -> Vec<String> {
        let entries = self.entries.iter().filter(|_| !self.validate_only);
        entries
            .map(|entry| {
                let keys: Vec<&str> = entry.ops.iter().map(|op| op.key.as_str()).collect();
                client_quotas::entity_of(entry)
                    .map_or_else(|why| why, |entity| format!("alter quotas of {entity}: {}", keys.join(", ")))
            })
            .collect()
    }

    fn failures(response: &AlterClientQuotasResponse) -> Vec<String> {
        response
            .entries
            .iter()
            .zip(1..)
            .filter_map(|(result, number)| failure(&format!("action {number}"), result.error_code))
            .collect()
    }
}

impl Change for AlterUserScramCredentialsRequest {
    fn describe(&self) -> Vec<String> {
        let deleted = self.deletions.iter().map(|one| format!("delete a credential of user {}", one.name));
        deleted
            .chain(self.upsertions.iter().map(|one| format!("set a credential of user {}", one.name)))
            .collect()
    }

    fn failures(response: &AlterUserScramCredentialsResponse) -> Vec<String> {
        response.results.iter().filter_map(|result| failure(&result.user, result.error_code)).collect()
    }
}
