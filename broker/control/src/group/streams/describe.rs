//! Builds a streams group's StreamsGroupDescribe response, and its endpoints for interactive queries.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::MemberId;
use loggos_protocol::kafka::messages::streams_group_describe_response::{
    Assignment, DescribedGroup, Endpoint, KeyValue, Member, Subtopology, TaskIds, TopicInfo, Topology,
};
use loggos_protocol::kafka::messages::streams_group_heartbeat_response::{
    EndpointToPartitions, TopicPartition,
};
use loggos_protocol::kafka::messages::{streams_group_heartbeat_request, streams_group_heartbeat_response};
use loggos_protocol::kafka::{StrBytes, encode_body};

use super::assignor::{TaskAssignment, TaskRole};
use super::member::StreamsMember;
use super::state::StreamsGroupState;
use super::topology::inputs;

impl StreamsGroupState {
    /// The group's entry in a StreamsGroupDescribe response. The caller fills in the group id.
    pub fn describe(&self) -> DescribedGroup {
        let subtopologies = self.topology.subtopologies.iter().map(|one| {
            Subtopology::default()
                .with_subtopology_id(one.subtopology_id.clone())
                .with_source_topics(one.source_topics.clone())
                .with_repartition_sink_topics(one.repartition_sink_topics.clone())
                .with_state_changelog_topics(self.describe_topics(&one.state_changelog_topics))
                .with_repartition_source_topics(self.describe_topics(&one.repartition_source_topics))
        });
        let topology = Topology::default()
            .with_epoch(self.topology.epoch)
            .with_subtopologies(Some(subtopologies.collect()));

        DescribedGroup::default()
            .with_group_state(text(self.phase()))
            .with_group_epoch(self.epoch)
            .with_assignment_epoch(self.epoch)
            .with_topology(Some(topology))
            .with_members(self.members.iter().map(|(id, member)| self.describe_member(id, member)).collect())
    }

    /// Describes a topology's repartition or changelog topics, with the partition counts that the broker has
    /// derived, if known.
    fn describe_topics(&self, topics: &[streams_group_heartbeat_request::TopicInfo]) -> Vec<TopicInfo> {
        let described = topics.iter().map(|topic| {
            let configs = topic.topic_configs.iter().map(|config| {
                KeyValue::default().with_key(config.key.clone()).with_value(config.value.clone())
            });

            TopicInfo::default()
                .with_name(topic.name.clone())
                .with_partitions(self.partitions(topic.name.as_str()).unwrap_or(topic.partitions))
                .with_replication_factor(topic.replication_factor)
                .with_topic_configs(configs.collect())
        });
        described.collect()
    }

    fn describe_member(&self, id: &MemberId, member: &StreamsMember) -> Member {
        let StreamsMember { info, stored, target, .. } = member;
        let tags = stored
            .tags
            .iter()
            .map(|(key, value)| KeyValue::default().with_key(text(key)).with_value(text(value)));
        let endpoint = stored
            .endpoint
            .as_ref()
            .map(|(host, port)| Endpoint::default().with_host(text(host)).with_port(*port));

        Member::default()
            .with_member_id(text(id.as_str()))
            .with_member_epoch(stored.epoch)
            .with_instance_id(info.instance.as_deref().map(text))
            .with_rack_id(stored.rack.as_deref().map(text))
            .with_client_id(text(&info.client_id))
            .with_client_host(text(&info.client_host))
            .with_topology_epoch(stored.topology_epoch)
            .with_process_id(text(&stored.process))
            .with_user_endpoint(endpoint)
            .with_client_tags(tags.collect())
            .with_assignment(self.assignment(&member.assigned()))
            .with_target_assignment(self.assignment(target))
    }

    pub(super) fn assignment(&self, tasks: &TaskAssignment) -> Assignment {
        let mut assignment = Assignment::default();
        // `tasks` is sorted by subtopology, so each subtopology's tasks are adjacent. Indexing the topology
        // can't panic: `restore` drops tasks of unknown subtopologies, and the topology changes only while no
        // member has tasks.
        for (task, role) in tasks {
            let id = &self.topology.subtopologies[task.subtopology].subtopology_id;
            let lists = match role {
                TaskRole::Active => &mut assignment.active_tasks,
                TaskRole::Standby => &mut assignment.standby_tasks,
            };
            match lists.last_mut() {
                Some(last) if last.subtopology_id == *id => last.partitions.push(task.partition),
                _ => lists.push(
                    TaskIds::default().with_subtopology_id(id.clone()).with_partitions(vec![task.partition]),
                ),
            }
        }
        assignment
    }

    fn partitions(&self, topic: &str) -> Option<i32> {
        self.layout.as_ref().ok()?.partitions.get(topic).copied()
    }

    /// For interactive queries: the endpoint information epoch, and the input partitions that each
    /// application endpoint serves. Clients only compare that epoch for equality. So it is a checksum of the
    /// list and not a counter, and stays valid at the next group coordinator.
    pub(super) fn endpoints(&mut self) -> &(i32, Vec<EndpointToPartitions>) {
        let cached = self.endpoints.take().unwrap_or_else(|| {
            let mut by_endpoint: BTreeMap<&(String, u16), TaskAssignment> = BTreeMap::new();
            for member in self.members.values() {
                if let Some(address) = &member.stored.endpoint {
                    by_endpoint.entry(address).or_default().extend(member.assigned());
                }
            }

            let mut checksum = crc32fast::Hasher::new();
            let mut all = Vec::new();
            for ((host, port), tasks) in by_endpoint {
                let endpoint = streams_group_heartbeat_response::Endpoint::default()
                    .with_host(text(host))
                    .with_port(*port);
                let entry = EndpointToPartitions::default()
                    .with_user_endpoint(endpoint)
                    .with_active_partitions(self.input_partitions(&tasks, TaskRole::Active))
                    .with_standby_partitions(self.input_partitions(&tasks, TaskRole::Standby));
                checksum.update(&encode_body("an endpoint", 0, &entry).expect("version 0 has all fields"));
                all.push(entry);
            }
            ((checksum.finalize() >> 1).cast_signed(), all)
        });
        self.endpoints.insert(cached)
    }

    fn input_partitions(&self, tasks: &TaskAssignment, wanted: TaskRole) -> Vec<TopicPartition> {
        let mut found: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
        for (task, _) in tasks.iter().filter(|(_, role)| **role == wanted) {
            for topic in inputs(&self.topology.subtopologies[task.subtopology]) {
                // Skip a task whose partition doesn't exist in this topic. A subtopology has a task for each
                // partition of its largest input topic, and this topic may be smaller.
                if self.partitions(topic) > Some(task.partition) {
                    found.entry(topic).or_default().insert(task.partition);
                }
            }
        }

        let each = found.into_iter().map(|(topic, partitions)| {
            TopicPartition::default()
                .with_topic(text(topic).into())
                .with_partitions(Vec::from_iter(partitions))
        });
        each.collect()
    }
}

/// Converts tasks from the StreamsGroupDescribe struct to the equivalent struct of a heartbeat response.
pub(super) fn for_heartbeat(tasks: Vec<TaskIds>) -> Vec<streams_group_heartbeat_response::TaskIds> {
    let converted = tasks.into_iter().map(|ids| {
        streams_group_heartbeat_response::TaskIds::default()
            .with_subtopology_id(ids.subtopology_id)
            .with_partitions(ids.partitions)
    });
    converted.collect()
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}
