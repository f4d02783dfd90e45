//! Every served key, in its lowest and highest version, against the permissions that Kafka requires.

use futures::future::{LocalBoxFuture, join_all};
use loggos_broker::api::served;
use loggos_client::Connection;
use loggos_harness::wire::{describe_quorum, name, text};
use loggos_harness::{DEADLINE, Server};
use loggos_protocol::acl::{Operation, Permission};
use loggos_protocol::ids::TopicId;
use loggos_protocol::kafka::KafkaRequest;
use loggos_protocol::kafka::messages::*;

use super::fixture::{Fixture, acls, call, connect};
use super::requests::{commit, create, fetch, metadata, share_acknowledge, share_fetch};
use crate::queues::membership::{alter_request, delete_request, join_request, offsets_request};
use crate::support::requests::write;

/// Stands for the response when the broker closes the connection.
const CLOSED: &str = "closed";

fn needs(key: ApiKey, version: i16) -> &'static str {
    use ApiKey::*;
    match key {
        DescribeCluster | ListGroups | ListTransactions | GetTelemetrySubscriptions | PushTelemetry => "",
        Produce => "write topic",
        Fetch | DescribeProducers => "read topic",
        ListOffsets | Metadata | OffsetForLeaderEpoch | DescribeTopicPartitions => "describe topic",
        CreateTopics => "create topic",
        DeleteTopics | DeleteRecords => "delete topic",
        CreatePartitions => "alter topic",
        DescribeConfigs => "describe-configs topic",
        AlterConfigs | IncrementalAlterConfigs => "alter-configs topic",
        FindCoordinator | DescribeGroups | ConsumerGroupDescribe => "describe group",
        JoinGroup | Heartbeat | LeaveGroup | SyncGroup => "read group",
        ConsumerGroupHeartbeat => "read group, describe topic",
        OffsetCommit | ShareFetch | ShareAcknowledge => "read group, read topic",
        StreamsGroupHeartbeat => "read group, describe topic",
        StreamsGroupDescribe => "describe group",
        OffsetFetch => "describe group, describe topic",
        OffsetDelete => "delete group, read topic",
        ShareGroupHeartbeat => "read group, describe topic",
        ShareGroupDescribe => "describe group",
        DescribeShareGroupOffsets => "describe group, describe topic",
        AlterShareGroupOffsets => "read group, read topic",
        DeleteShareGroupOffsets => "delete group, read topic",
        DeleteGroups => "delete group",
        InitProducerId | EndTxn => "write transactional-id",
        AddPartitionsToTxn if version < 4 => "write transactional-id, write topic",
        AddPartitionsToTxn => "cluster-action cluster",
        AddOffsetsToTxn => "write transactional-id, read group",
        TxnOffsetCommit => "write transactional-id, read group, read topic",
        DescribeTransactions => "describe transactional-id",
        DescribeAcls
        | DescribeLogDirs
        | DescribeQuorum
        | ListPartitionReassignments
        | DescribeUserScramCredentials => "describe cluster",
        CreateAcls
        | DeleteAcls
        | AlterReplicaLogDirs
        | ElectLeaders
        | AlterPartitionReassignments
        | AlterUserScramCredentials
        | UnregisterBroker
        | UpdateFeatures
        | WriteTxnMarkers => "alter cluster",
        DescribeClientQuotas | ListConfigResources => "describe-configs cluster",
        AlterClientQuotas => "alter-configs cluster",
        _ => panic!("{key:?} is served: say here what it needs"),
    }
}

struct Sender<'a>(&'a Connection, i16);

impl<'a> Sender<'a> {
    fn send<T: KafkaRequest<Response: std::fmt::Debug> + 'a>(self, request: T) -> LocalBoxFuture<'a, String> {
        Box::pin(async move {
            match self.0.call_at(&request, self.1, DEADLINE).await {
                Ok(response) => format!("{response:?}"),
                Err(loggos_client::ClientError::Disconnected { .. }) => CLOSED.to_owned(),
                Err(error) => panic!("key {} version {}: {error}", T::KEY, self.1),
            }
        })
    }
}

fn one<T: Default>() -> Vec<T> {
    vec![T::default()]
}

/// Sends a request about the topic, group, transactional id or user named `target`; the response as text.
fn send_request<'a>(
    connection: &'a Connection,
    key: ApiKey,
    version: i16,
    target: &str,
    id: TopicId,
) -> LocalBoxFuture<'a, String> {
    let (topic, group, transaction) = (name(target), GroupId(text(target)), TransactionalId(text(target)));
    let to = Sender(connection, version);
    match key {
        ApiKey::Produce => {
            let mut request = write(target, -1);
            request.topic_data[0].topic_id = id.raw();
            to.send(request)
        }
        ApiKey::Fetch => {
            let mut request = fetch(target);
            request.topics[0].topic_id = id.raw();
            to.send(request)
        }
        ApiKey::ShareFetch => to.send(share_fetch(target, &rand::random::<u64>().to_string(), id)),
        ApiKey::ShareAcknowledge => {
            let member = rand::random::<u64>().to_string();
            let open = Sender(connection, version).send(share_fetch(target, &member, id));
            let acknowledge = to.send(share_acknowledge(target, &member, id, 1));
            Box::pin(async move { if open.await == CLOSED { CLOSED.to_owned() } else { acknowledge.await } })
        }
        ApiKey::ListOffsets => {
            let item =
                list_offsets_request::ListOffsetsTopic::default().with_name(topic).with_partitions(one());
            to.send(ListOffsetsRequest::default().with_topics(vec![item]).with_replica_id(BrokerId(-1)))
        }
        ApiKey::Metadata => to.send(metadata(target)),
        ApiKey::OffsetCommit => to.send(commit(target, target)),
        ApiKey::OffsetFetch if version < 8 => {
            let item = offset_fetch_request::OffsetFetchRequestTopic::default()
                .with_name(topic)
                .with_partition_indexes(one());
            to.send(OffsetFetchRequest::default().with_group_id(group).with_topics(Some(vec![item])))
        }
        ApiKey::OffsetFetch => {
            let item = offset_fetch_request::OffsetFetchRequestTopics::default()
                .with_name(topic)
                .with_partition_indexes(one());
            let item = offset_fetch_request::OffsetFetchRequestGroup::default()
                .with_group_id(group)
                .with_topics(Some(vec![item]));
            to.send(OffsetFetchRequest::default().with_groups(vec![item]))
        }
        ApiKey::FindCoordinator if version < 4 => {
            to.send(FindCoordinatorRequest::default().with_key(topic.0))
        }
        ApiKey::FindCoordinator => {
            to.send(FindCoordinatorRequest::default().with_coordinator_keys(vec![topic.0]))
        }
        ApiKey::JoinGroup => to.send(JoinGroupRequest::default().with_group_id(group)),
        ApiKey::Heartbeat => to.send(HeartbeatRequest::default().with_group_id(group)),
        ApiKey::LeaveGroup => to.send(LeaveGroupRequest::default().with_group_id(group)),
        ApiKey::SyncGroup => to.send(SyncGroupRequest::default().with_group_id(group)),
        ApiKey::DescribeGroups => to.send(DescribeGroupsRequest::default().with_groups(vec![group])),
        ApiKey::DeleteGroups => to.send(DeleteGroupsRequest::default().with_groups_names(vec![group])),
        ApiKey::ConsumerGroupDescribe => {
            to.send(ConsumerGroupDescribeRequest::default().with_group_ids(vec![group]))
        }
        ApiKey::ConsumerGroupHeartbeat => to.send(
            ConsumerGroupHeartbeatRequest::default()
                .with_group_id(group)
                .with_subscribed_topic_names(Some(vec![topic])),
        ),
        ApiKey::StreamsGroupDescribe => {
            to.send(StreamsGroupDescribeRequest::default().with_group_ids(vec![group]))
        }
        ApiKey::StreamsGroupHeartbeat => {
            let topology = vec![loggos_harness::streams::subtopology("0", target, None)];
            // Without a member id it passes the guard, but changes no group.
            to.send(loggos_harness::streams::Member::new(target, "", topology).request)
        }
        ApiKey::ShareGroupHeartbeat => to.send(join_request(target, target)),
        ApiKey::ShareGroupDescribe => {
            to.send(ShareGroupDescribeRequest::default().with_group_ids(vec![group]))
        }
        ApiKey::DescribeShareGroupOffsets => to.send(offsets_request(target, Some(target))),
        ApiKey::AlterShareGroupOffsets => to.send(alter_request(target, target)),
        ApiKey::DeleteShareGroupOffsets => to.send(delete_request(target, target)),
        ApiKey::OffsetDelete => {
            let item = offset_delete_request::OffsetDeleteRequestTopic::default()
                .with_name(topic)
                .with_partitions(one());
            to.send(OffsetDeleteRequest::default().with_group_id(group).with_topics(vec![item]))
        }
        ApiKey::CreateTopics => to.send(create(target, 1)),
        ApiKey::DeleteTopics if version < 6 => {
            to.send(DeleteTopicsRequest::default().with_topic_names(vec![topic]))
        }
        ApiKey::DeleteTopics => {
            let item = delete_topics_request::DeleteTopicState::default().with_name(Some(topic));
            to.send(DeleteTopicsRequest::default().with_topics(vec![item]))
        }
        ApiKey::DeleteRecords => {
            let item =
                delete_records_request::DeleteRecordsTopic::default().with_name(topic).with_partitions(vec![
                    delete_records_request::DeleteRecordsPartition::default().with_offset(-1),
                ]);
            to.send(DeleteRecordsRequest::default().with_topics(vec![item]))
        }
        ApiKey::CreatePartitions => {
            let item = create_partitions_request::CreatePartitionsTopic::default()
                .with_name(topic)
                .with_count(2)
                .with_assignments(None);
            to.send(CreatePartitionsRequest::default().with_topics(vec![item]))
        }
        ApiKey::OffsetForLeaderEpoch => {
            let item = offset_for_leader_epoch_request::OffsetForLeaderTopic::default()
                .with_topic(topic)
                .with_partitions(one());
            to.send(OffsetForLeaderEpochRequest::default().with_topics(vec![item]))
        }
        ApiKey::DescribeProducers => {
            let item = describe_producers_request::TopicRequest::default()
                .with_name(topic)
                .with_partition_indexes(one());
            to.send(DescribeProducersRequest::default().with_topics(vec![item]))
        }
        ApiKey::DescribeTopicPartitions => {
            let item = describe_topic_partitions_request::TopicRequest::default().with_name(topic);
            to.send(DescribeTopicPartitionsRequest::default().with_topics(vec![item]))
        }
        ApiKey::InitProducerId => {
            to.send(InitProducerIdRequest::default().with_transactional_id(Some(transaction)))
        }
        ApiKey::AddPartitionsToTxn if version < 4 => {
            let item = add_partitions_to_txn_request::AddPartitionsToTxnTopic::default()
                .with_name(topic)
                .with_partitions(one());
            to.send(
                AddPartitionsToTxnRequest::default()
                    .with_v3_and_below_transactional_id(transaction)
                    .with_v3_and_below_topics(vec![item]),
            )
        }
        ApiKey::AddPartitionsToTxn => to.send(AddPartitionsToTxnRequest::default().with_transactions(one())),
        ApiKey::AddOffsetsToTxn => {
            to.send(AddOffsetsToTxnRequest::default().with_transactional_id(transaction).with_group_id(group))
        }
        ApiKey::EndTxn => to.send(EndTxnRequest::default().with_transactional_id(transaction)),
        ApiKey::TxnOffsetCommit => {
            let item = txn_offset_commit_request::TxnOffsetCommitRequestTopic::default()
                .with_name(topic)
                .with_partitions(one());
            to.send(
                TxnOffsetCommitRequest::default()
                    .with_transactional_id(transaction)
                    .with_group_id(group)
                    .with_topics(vec![item]),
            )
        }
        ApiKey::WriteTxnMarkers => {
            let item = write_txn_markers_request::WritableTxnMarkerTopic::default()
                .with_name(topic)
                .with_partition_indexes(one());
            let item = write_txn_markers_request::WritableTxnMarker::default().with_topics(vec![item]);
            to.send(WriteTxnMarkersRequest::default().with_markers(vec![item]))
        }
        ApiKey::DescribeTransactions => {
            to.send(DescribeTransactionsRequest::default().with_transactional_ids(vec![transaction]))
        }
        ApiKey::DescribeConfigs => {
            let item = describe_configs_request::DescribeConfigsResource::default()
                .with_resource_type(2)
                .with_resource_name(topic.0);
            to.send(DescribeConfigsRequest::default().with_resources(vec![item]))
        }
        ApiKey::AlterConfigs => {
            let item = alter_configs_request::AlterConfigsResource::default()
                .with_resource_type(2)
                .with_resource_name(topic.0);
            to.send(AlterConfigsRequest::default().with_resources(vec![item]))
        }
        ApiKey::IncrementalAlterConfigs => {
            let item = incremental_alter_configs_request::AlterConfigsResource::default()
                .with_resource_type(2)
                .with_resource_name(topic.0);
            to.send(IncrementalAlterConfigsRequest::default().with_resources(vec![item]))
        }
        ApiKey::AlterReplicaLogDirs => {
            let item = alter_replica_log_dirs_request::AlterReplicaLogDirTopic::default()
                .with_name(topic)
                .with_partitions(one());
            let item = alter_replica_log_dirs_request::AlterReplicaLogDir::default().with_topics(vec![item]);
            to.send(AlterReplicaLogDirsRequest::default().with_dirs(vec![item]))
        }
        ApiKey::ElectLeaders => {
            let item =
                elect_leaders_request::TopicPartitions::default().with_topic(topic).with_partitions(one());
            to.send(ElectLeadersRequest::default().with_topic_partitions(Some(vec![item])))
        }
        ApiKey::AlterPartitionReassignments => {
            let item = alter_partition_reassignments_request::ReassignableTopic::default()
                .with_name(topic)
                .with_partitions(one());
            to.send(AlterPartitionReassignmentsRequest::default().with_topics(vec![item]))
        }
        ApiKey::CreateAcls => {
            let item = create_acls_request::AclCreation::default()
                .with_resource_type(2)
                .with_resource_name(topic.0)
                .with_principal(text("User:other"))
                .with_host(text("*"))
                .with_operation(2)
                .with_permission_type(3);
            to.send(CreateAclsRequest::default().with_creations(vec![item]))
        }
        ApiKey::DeleteAcls => to.send(DeleteAclsRequest::default().with_filters(one())),
        ApiKey::AlterClientQuotas => to.send(AlterClientQuotasRequest::default().with_entries(one())),
        ApiKey::AlterUserScramCredentials => {
            let item = alter_user_scram_credentials_request::ScramCredentialDeletion::default()
                .with_name(topic.0)
                .with_mechanism(1);
            to.send(AlterUserScramCredentialsRequest::default().with_deletions(vec![item]))
        }
        ApiKey::DescribeUserScramCredentials => {
            let item = describe_user_scram_credentials_request::UserName::default().with_name(topic.0);
            to.send(DescribeUserScramCredentialsRequest::default().with_users(Some(vec![item])))
        }
        ApiKey::DescribeLogDirs => to.send(DescribeLogDirsRequest::default().with_topics(None)),
        ApiKey::DescribeQuorum => to.send(describe_quorum()),
        ApiKey::GetTelemetrySubscriptions => {
            to.send(GetTelemetrySubscriptionsRequest::default().with_client_instance_id(id.raw()))
        }
        ApiKey::UpdateFeatures => to.send(UpdateFeaturesRequest::default()),
        ApiKey::UnregisterBroker => to.send(UnregisterBrokerRequest::default()),
        ApiKey::ListGroups => to.send(ListGroupsRequest::default()),
        ApiKey::ListTransactions => to.send(ListTransactionsRequest::default()),
        ApiKey::DescribeAcls => to.send(DescribeAclsRequest::default()),
        ApiKey::DescribeClientQuotas => to.send(DescribeClientQuotasRequest::default()),
        ApiKey::ListPartitionReassignments => to.send(ListPartitionReassignmentsRequest::default()),
        ApiKey::DescribeCluster => to.send(DescribeClusterRequest::default()),
        ApiKey::ListConfigResources => to.send(ListConfigResourcesRequest::default()),
        ApiKey::PushTelemetry => to.send(PushTelemetryRequest::default()),
        _ => panic!("{key:?} is served: build its request here"),
    }
}

/// All but the keys of logging in.
fn cases() -> impl Iterator<Item = (ApiKey, i16)> {
    let login = [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];
    served().filter(move |api| !login.contains(&api.key)).flat_map(|api| {
        let versions = api.versions;
        std::collections::BTreeSet::from([versions.min, versions.max])
            .into_iter()
            .map(|version| (api.key, version))
    })
}

fn is_denial(response: &str) -> bool {
    let response = response.replace("topic_config_error_code", "");
    // The first versions of DescribeLogDirs have no error code.
    [29, 30, 31, 53].iter().any(|code| response.contains(&format!("error_code: {code}")))
        || response.starts_with("DescribeLogDirs") && response.contains("results: []")
}

/// A server with a topic, a group and a user named `real`.
async fn populated() -> (Fixture, TopicId) {
    let fixture = Fixture::new(Server::secured(&["--set", "loggos.audit=off"]));
    fixture.output("topic create real --config retention.ms=86400000");
    fixture.run("user create real", 0, &[]);
    let server = fixture.admin.cluster().any().await.expect("a connection");
    call(&server, 9, &write("real", -1)).await;
    call(&server, 8, &commit("real", "real")).await;
    let id = TopicId::new(call(&server, 12, &metadata("real")).await.topics[0].topic_id);
    (fixture, id)
}

fn state(fixture: &Fixture) -> [String; 7] {
    [
        "topic list",
        "topic describe real",
        "consume real --from beginning --stop-at-end",
        "group list",
        "acl list",
        "quota list",
        "user list",
    ]
    .map(|line| fixture.output(line))
}

async fn gets_nothing(user: Option<&str>) {
    let (fixture, id) = populated().await;
    if user.is_none() {
        fixture.allow("*", "all topic, all group, all transactional-id, all cluster").await;
    }
    let (before, security) = (state(&fixture), fixture.security(user));

    // On a busy machine, hundreds of handshakes at once would time each other out.
    let one_login = tokio::sync::Mutex::new(());
    let connect_in_turn = async || {
        let _turn = one_login.lock().await;
        connect(&fixture.server, &security).await
    };

    join_all(cases().map(async |(key, version)| {
        let real = send_request(&connect_in_turn().await, key, version, "real", id).await;
        let fake = send_request(&connect_in_turn().await, key, version, "fake", id).await;
        assert_eq!(real.replace("real", "fake"), fake, "{key:?} {version}");
        let is_harmless = match user {
            Some(_) => needs(key, version).is_empty() && real != CLOSED,
            None => real == CLOSED,
        };
        assert!(is_denial(&real) || is_harmless, "{key:?} {version}: {real}");
        assert!(user.is_some() || !real.contains("cluster_id: Some"), "{real}");
    }))
    .await;
    assert_eq!(state(&fixture), before);
}

#[tokio::test]
async fn a_user_without_rights_gets_nothing() {
    gets_nothing(Some("nobody")).await;
}

#[tokio::test]
async fn a_connection_without_a_login_gets_nothing_even_if_every_user_may_do_all() {
    gets_nothing(None).await;
}

#[tokio::test]
async fn each_right_is_necessary_and_together_they_suffice() {
    let (fixture, id) = populated().await;
    // For each case: a user with just its needs, and for each need one with all operations on the resource
    // but that.
    let (mut users, mut all) = (Vec::new(), Vec::new());
    for (key, version) in cases() {
        let rules = needs(key, version);
        for lacking in (0..rules.split_terminator(',').count()).map(Some).chain([None]) {
            let user = format!("user{}", users.len());
            let mut own = acls(&user, rules);
            if let Some(lacking) = lacking {
                for mut denied in
                    acls(&user, "cluster-action cluster").into_iter().chain([own[lacking].clone()])
                {
                    denied.entry.permission = Permission::Deny;
                    own.push(denied);
                }
                own[lacking].entry.operation = Operation::All;
            }
            all.extend(own);
            users.push((user, key, version, lacking));
        }
    }
    fixture.admin.create_acls(&all).await.expect("ACLs are created");

    // Issuing a certificate blocks this thread, so hundreds of logins at once would time each other out.
    let one_login = tokio::sync::Mutex::new(());
    let check = async |(user, key, version, lacking): (String, ApiKey, i16, Option<usize>)| {
        let turn = one_login.lock().await;
        let connection = fixture.login(&user).await;
        drop(turn);

        let target = if key == ApiKey::DeleteTopics && lacking.is_none() { "other" } else { "real" };
        let response = send_request(&connection, key, version, target, id).await;
        assert!(
            response != CLOSED && is_denial(&response) == lacking.is_some(),
            "{key:?} {version} without need {lacking:?}: {response}"
        );
    };

    // Once a heartbeat has subscribed the share group, describing it needs the right to its topic too.
    let (heartbeats, others): (Vec<_>, Vec<_>) =
        users.into_iter().partition(|(_, key, ..)| *key == ApiKey::ShareGroupHeartbeat);
    join_all(others.into_iter().map(&check)).await;
    join_all(heartbeats.into_iter().map(&check)).await;
}
