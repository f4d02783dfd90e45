//! Guards of the requests that need an operation on the cluster.

use std::collections::BTreeSet;

use loggos_protocol::acl::Operation::{Alter, AlterConfigs, Describe, DescribeConfigs};
use loggos_protocol::acl::Resource;
use loggos_protocol::kafka::messages::*;

use super::check::{Check, Verdict, restrict};
use crate::api::client_quotas;

pub(super) fn describe(_: &DescribeClusterRequest, _: &mut Check<'_>) -> Verdict<DescribeClusterResponse> {
    Verdict::amend(|response: &mut DescribeClusterResponse, access| {
        restrict(&mut response.cluster_authorized_operations, access, Resource::CLUSTER);
    })
}

pub(super) fn describe_quorum(
    _: &DescribeQuorumRequest,
    check: &mut Check<'_>,
) -> Verdict<DescribeQuorumResponse> {
    check.whole(Describe, Resource::CLUSTER, |denial| {
        DescribeQuorumResponse::default().with_error_code(denial.code).with_error_message(denial.message)
    })
}

pub(super) fn describe_log_dirs(
    _: &DescribeLogDirsRequest,
    check: &mut Check<'_>,
) -> Verdict<DescribeLogDirsResponse> {
    check.whole(Describe, Resource::CLUSTER, |denial| {
        DescribeLogDirsResponse::default().with_error_code(denial.code)
    })
}

pub(super) fn alter_log_dirs(
    request: &AlterReplicaLogDirsRequest,
    check: &mut Check<'_>,
) -> Verdict<AlterReplicaLogDirsResponse> {
    check.whole(Alter, Resource::CLUSTER, |denial| {
        use alter_replica_log_dirs_response::{
            AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
        };
        let failed = AlterReplicaLogDirPartitionResult::default().with_error_code(denial.code);
        let topics = request.dirs.iter().flat_map(|dir| &dir.topics).map(|topic| {
            let partitions = topic.partitions.iter().map(|index| failed.clone().with_partition_index(*index));
            AlterReplicaLogDirTopicResult::default()
                .with_topic_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        AlterReplicaLogDirsResponse::default().with_results(topics.collect())
    })
}

pub(super) fn elect_leaders(
    request: &ElectLeadersRequest,
    check: &mut Check<'_>,
) -> Verdict<ElectLeadersResponse> {
    let has_code = check.version > 0;
    check.whole(Alter, Resource::CLUSTER, |denial| {
        use elect_leaders_response::{PartitionResult, ReplicaElectionResult};
        let failed = PartitionResult::default().with_error_code(denial.code);
        let topics = request.topic_partitions.iter().flatten().map(|topic| {
            let partitions = topic.partitions.iter().map(|index| failed.clone().with_partition_id(*index));
            ReplicaElectionResult::default()
                .with_topic(topic.topic.clone())
                .with_partition_result(partitions.collect())
        });
        ElectLeadersResponse::default()
            .with_error_code(if has_code { denial.code } else { 0 })
            .with_replica_election_results(topics.collect())
    })
}

pub(super) fn list_reassignments(
    _: &ListPartitionReassignmentsRequest,
    check: &mut Check<'_>,
) -> Verdict<ListPartitionReassignmentsResponse> {
    check.whole(Describe, Resource::CLUSTER, |denial| {
        ListPartitionReassignmentsResponse::default()
            .with_error_code(denial.code)
            .with_error_message(denial.message)
    })
}

pub(super) fn alter_reassignments(
    _: &AlterPartitionReassignmentsRequest,
    check: &mut Check<'_>,
) -> Verdict<AlterPartitionReassignmentsResponse> {
    check.whole(Alter, Resource::CLUSTER, |denial| {
        AlterPartitionReassignmentsResponse::default()
            .with_error_code(denial.code)
            .with_error_message(denial.message)
    })
}

pub(super) fn describe_acls(_: &DescribeAclsRequest, check: &mut Check<'_>) -> Verdict<DescribeAclsResponse> {
    check.whole(Describe, Resource::CLUSTER, |denial| {
        DescribeAclsResponse::default().with_error_code(denial.code).with_error_message(denial.message)
    })
}

pub(super) fn create_acls(request: &CreateAclsRequest, check: &mut Check<'_>) -> Verdict<CreateAclsResponse> {
    check.whole(Alter, Resource::CLUSTER, |denial| {
        let failed = create_acls_response::AclCreationResult::default()
            .with_error_code(denial.code)
            .with_error_message(denial.message);
        CreateAclsResponse::default().with_results(vec![failed; request.creations.len()])
    })
}

pub(super) fn delete_acls(request: &DeleteAclsRequest, check: &mut Check<'_>) -> Verdict<DeleteAclsResponse> {
    check.whole(Alter, Resource::CLUSTER, |denial| {
        let failed = delete_acls_response::DeleteAclsFilterResult::default()
            .with_error_code(denial.code)
            .with_error_message(denial.message);
        DeleteAclsResponse::default().with_filter_results(vec![failed; request.filters.len()])
    })
}

pub(super) fn describe_quotas(
    _: &DescribeClientQuotasRequest,
    check: &mut Check<'_>,
) -> Verdict<DescribeClientQuotasResponse> {
    check.whole(DescribeConfigs, Resource::CLUSTER, |denial| {
        DescribeClientQuotasResponse::default()
            .with_error_code(denial.code)
            .with_error_message(denial.message)
    })
}

pub(super) fn alter_quotas(
    request: &AlterClientQuotasRequest,
    check: &mut Check<'_>,
) -> Verdict<AlterClientQuotasResponse> {
    check.whole(AlterConfigs, Resource::CLUSTER, |denial| {
        let entries = request.entries.iter().map(|entry| {
            client_quotas::result_for(entry)
                .with_error_code(denial.code)
                .with_error_message(denial.message.clone())
        });
        AlterClientQuotasResponse::default().with_entries(entries.collect())
    })
}

pub(super) fn describe_users(
    _: &DescribeUserScramCredentialsRequest,
    check: &mut Check<'_>,
) -> Verdict<DescribeUserScramCredentialsResponse> {
    check.whole(Describe, Resource::CLUSTER, |denial| {
        DescribeUserScramCredentialsResponse::default()
            .with_error_code(denial.code)
            .with_error_message(denial.message)
    })
}

pub(super) fn alter_users(
    request: &AlterUserScramCredentialsRequest,
    check: &mut Check<'_>,
) -> Verdict<AlterUserScramCredentialsResponse> {
    check.whole(Alter, Resource::CLUSTER, |denial| {
        let failed = alter_user_scram_credentials_response::AlterUserScramCredentialsResult::default()
            .with_error_code(denial.code)
            .with_error_message(denial.message);
        let deleted = request.deletions.iter().map(|deletion| &deletion.name);
        let users: BTreeSet<_> =
            deleted.chain(request.upsertions.iter().map(|upsertion| &upsertion.name)).collect();
        let results = users.into_iter().map(|user| failed.clone().with_user(user.clone()));
        AlterUserScramCredentialsResponse::default().with_results(results.collect())
    })
}
