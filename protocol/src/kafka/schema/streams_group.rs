//! StreamsGroupHeartbeat and StreamsGroupDescribe (KIP-1071), which have most of their structs in common.

use kafka_protocol::messages::{GroupId, TopicName};
use kafka_protocol::protocol::StrBytes;

super::message! {
    versions 0..=0, flexible 0..;

    /// A member's heartbeat. Most fields are null, or -1, while they are unchanged.
    struct StreamsGroupHeartbeatRequest {
        group_id / with_group_id: GroupId, 0..;
        member_id / with_member_id: StrBytes, 0..;
        member_epoch / with_member_epoch: i32, 0..;
        endpoint_information_epoch / with_endpoint_information_epoch: i32, 0..;
        instance_id / with_instance_id: Option<StrBytes>, 0..;
        rack_id / with_rack_id: Option<StrBytes>, 0..;
        rebalance_timeout_ms / with_rebalance_timeout_ms: i32 = -1, 0..;
        topology / with_topology: Option<Topology>, 0..;
        active_tasks / with_active_tasks: Option<Vec<TaskIds>>, 0..;
        standby_tasks / with_standby_tasks: Option<Vec<TaskIds>>, 0..;
        warmup_tasks / with_warmup_tasks: Option<Vec<TaskIds>>, 0..;
        process_id / with_process_id: Option<StrBytes>, 0..;
        user_endpoint / with_user_endpoint: Option<Endpoint>, 0..;
        client_tags / with_client_tags: Option<Vec<KeyValue>>, 0..;
        task_offsets / with_task_offsets: Option<Vec<TaskOffset>>, 0..;
        task_end_offsets / with_task_end_offsets: Option<Vec<TaskOffset>>, 0..;
        shutdown_application / with_shutdown_application: bool, 0..;
    }

    /// An application's topology, which a member sends when it joins.
    struct Topology {
        epoch / with_epoch: i32, 0..;
        subtopologies / with_subtopologies: Vec<Subtopology>, 0..;
    }

    /// A part of a topology, which runs as one task per partition.
    struct Subtopology {
        subtopology_id / with_subtopology_id: StrBytes, 0..;
        source_topics / with_source_topics: Vec<TopicName>, 0..;
        source_topic_regex / with_source_topic_regex: Vec<StrBytes>, 0..;
        state_changelog_topics / with_state_changelog_topics: Vec<TopicInfo>, 0..;
        repartition_sink_topics / with_repartition_sink_topics: Vec<TopicName>, 0..;
        repartition_source_topics / with_repartition_source_topics: Vec<TopicInfo>, 0..;
        copartition_groups / with_copartition_groups: Vec<CopartitionGroup>, 0..;
    }

    /// Topics that need equal partition counts, as indexes into the subtopology's lists.
    struct CopartitionGroup {
        source_topics / with_source_topics: Vec<i16>, 0..;
        source_topic_regex / with_source_topic_regex: Vec<i16>, 0..;
        repartition_source_topics / with_repartition_source_topics: Vec<i16>, 0..;
    }

    /// An internal topic. A count of 0 leaves the choice to the broker.
    struct TopicInfo {
        name / with_name: TopicName, 0..;
        partitions / with_partitions: i32, 0..;
        replication_factor / with_replication_factor: i16, 0..;
        topic_configs / with_topic_configs: Vec<KeyValue>, 0..;
    }

    /// A topic config or a client tag.
    struct KeyValue {
        key / with_key: StrBytes, 0..;
        value / with_value: StrBytes, 0..;
    }

    /// Where an instance serves interactive queries.
    struct Endpoint {
        host / with_host: StrBytes, 0..;
        port / with_port: u16, 0..;
    }

    /// The sum of a task's changelog offsets.
    struct TaskOffset {
        subtopology_id / with_subtopology_id: StrBytes, 0..;
        partition / with_partition: i32, 0..;
        offset / with_offset: i64, 0..;
    }

    /// Tasks of one subtopology.
    struct TaskIds {
        subtopology_id / with_subtopology_id: StrBytes, 0..;
        partitions / with_partitions: Vec<i32>, 0..;
    }

    /// A member's epoch and tasks. Tasks and endpoints are null while they are unchanged.
    struct StreamsGroupHeartbeatResponse {
        throttle_time_ms / with_throttle_time_ms: i32, 0..;
        error_code / with_error_code: i16, 0..;
        error_message / with_error_message: Option<StrBytes>, 0..;
        member_id / with_member_id: StrBytes, 0..;
        member_epoch / with_member_epoch: i32, 0..;
        heartbeat_interval_ms / with_heartbeat_interval_ms: i32, 0..;
        acceptable_recovery_lag / with_acceptable_recovery_lag: i32, 0..;
        task_offset_interval_ms / with_task_offset_interval_ms: i32, 0..;
        status / with_status: Option<Vec<Status>> = Some(Vec::new()), 0..;
        active_tasks / with_active_tasks: Option<Vec<TaskIds>>, 0..;
        standby_tasks / with_standby_tasks: Option<Vec<TaskIds>>, 0..;
        warmup_tasks / with_warmup_tasks: Option<Vec<TaskIds>>, 0..;
        endpoint_information_epoch / with_endpoint_information_epoch: i32, 0..;
        partitions_by_user_endpoint / with_partitions_by_user_endpoint:
            Option<Vec<EndpointToPartitions>>, 0..;
    }

    /// A condition of the group, such as a missing source topic.
    struct Status {
        status_code / with_status_code: i8, 0..;
        status_detail / with_status_detail: StrBytes, 0..;
    }

    /// The input partitions of the tasks at one endpoint.
    struct EndpointToPartitions {
        user_endpoint / with_user_endpoint: Endpoint, 0..;
        active_partitions / with_active_partitions: Vec<TopicPartition>, 0..;
        standby_partitions / with_standby_partitions: Vec<TopicPartition>, 0..;
    }

    /// Partitions of one topic.
    struct TopicPartition {
        topic / with_topic: TopicName, 0..;
        partitions / with_partitions: Vec<i32>, 0..;
    }

    /// Describes streams groups.
    struct StreamsGroupDescribeRequest {
        group_ids / with_group_ids: Vec<GroupId>, 0..;
        include_authorized_operations / with_include_authorized_operations: bool, 0..;
    }

    /// A description or an error for each group.
    struct StreamsGroupDescribeResponse {
        throttle_time_ms / with_throttle_time_ms: i32, 0..;
        groups / with_groups: Vec<DescribedGroup>, 0..;
    }

    /// One streams group.
    struct DescribedGroup {
        error_code / with_error_code: i16, 0..;
        error_message / with_error_message: Option<StrBytes>, 0..;
        group_id / with_group_id: GroupId, 0..;
        group_state / with_group_state: StrBytes, 0..;
        group_epoch / with_group_epoch: i32, 0..;
        assignment_epoch / with_assignment_epoch: i32, 0..;
        topology / with_topology: Option<DescribedTopology>, 0..;
        members / with_members: Vec<Member>, 0..;
        authorized_operations / with_authorized_operations: i32 = i32::MIN, 0..;
    }

    /// A group's topology, with the partition counts of its internal topics once they are known.
    struct DescribedTopology {
        epoch / with_epoch: i32, 0..;
        subtopologies / with_subtopologies: Option<Vec<DescribedSubtopology>>, 0..;
    }

    /// The topics of one subtopology.
    struct DescribedSubtopology {
        subtopology_id / with_subtopology_id: StrBytes, 0..;
        source_topics / with_source_topics: Vec<TopicName>, 0..;
        repartition_sink_topics / with_repartition_sink_topics: Vec<TopicName>, 0..;
        state_changelog_topics / with_state_changelog_topics: Vec<TopicInfo>, 0..;
        repartition_source_topics / with_repartition_source_topics: Vec<TopicInfo>, 0..;
    }

    /// One stream thread.
    struct Member {
        member_id / with_member_id: StrBytes, 0..;
        member_epoch / with_member_epoch: i32, 0..;
        instance_id / with_instance_id: Option<StrBytes>, 0..;
        rack_id / with_rack_id: Option<StrBytes>, 0..;
        client_id / with_client_id: StrBytes, 0..;
        client_host / with_client_host: StrBytes, 0..;
        topology_epoch / with_topology_epoch: i32, 0..;
        process_id / with_process_id: StrBytes, 0..;
        user_endpoint / with_user_endpoint: Option<Endpoint>, 0..;
        client_tags / with_client_tags: Vec<KeyValue>, 0..;
        task_offsets / with_task_offsets: Vec<TaskOffset>, 0..;
        task_end_offsets / with_task_end_offsets: Vec<TaskOffset>, 0..;
        assignment / with_assignment: Assignment, 0..;
        target_assignment / with_target_assignment: Assignment, 0..;
        is_classic / with_is_classic: bool, 0..;
    }

    /// A member's tasks.
    struct Assignment {
        active_tasks / with_active_tasks: Vec<TaskIds>, 0..;
        standby_tasks / with_standby_tasks: Vec<TaskIds>, 0..;
        warmup_tasks / with_warmup_tasks: Vec<TaskIds>, 0..;
    }
}

super::field::nullable_structs!(Topology, DescribedTopology, Endpoint);
