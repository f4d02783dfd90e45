//! Metadata: brokers, topics and leaders. Auto-creates an unknown topic if that is allowed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_protocol::acl::Operation::{Create, Describe};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;
use loggos_protocol::kafka::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use loggos_protocol::kafka::messages::{self, MetadataRequest, MetadataResponse};
use loggos_protocol::kafka::{ErrorCode, PrivateTag};

use crate::api::fetch::stale_clients;
use crate::api::guard::{AuthorizationResult, Denial, RequestAuthorizer, restrict, take_denied};
use crate::api::{BrokerContext, RequestContext, departed_brokers, names, operations};
use crate::config::Configs;
use crate::controller::{TopicPlacement, TopicSpec};
use crate::metadata::{BrokerView, ClusterView, PartitionView, TopicView};
use crate::offsets_topic;
use crate::security::audit::{self, AuditEvent, EventKind};

/// The first version in which a topic's name may be null.
const NULL_NAMES: i16 = 12;
/// The tagged field that returns this broker's id. A client that has connected to a cached address uses it to
/// check which broker responds.
const RESPONDER_TAG: i32 = PrivateTag::Responder as i32;
/// The tagged field that marks partitions under reassignment, for a user who may not call
/// ListPartitionReassignments.
const REASSIGNING_TAG: i32 = PrivateTag::Reassigning as i32;
/// How long a request waits for a topic that it has created.
const CREATION_DEADLINE: Duration = Duration::from_secs(5);
/// The error for a topic whose auto-creation is delayed by the client's mutation quota. After this error
/// producers keep their records and retry, whereas they give up on an unknown topic.
const THROTTLED: ErrorCode = ErrorCode::LEADER_NOT_AVAILABLE;

pub(crate) fn guard(
    request: &mut MetadataRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<MetadataResponse> {
    let auto_creates = request.allow_auto_topic_creation;
    let denied = match &mut request.topics {
        Some(requested) => take_denied(requested, |topic| deny_topic(topic, auto_creates, check)),
        None => Vec::new(),
    };
    if check.access.lacks_login() {
        return before_login(request, names::broker(check.context.me), denied);
    }

    // If every requested topic was denied, the request's list is now empty. In version 0 an empty list means
    // "all topics", so the topics in the handler's response must then be removed.
    let is_emptied = !denied.is_empty() && request.topics.as_ref().is_some_and(Vec::is_empty);
    AuthorizationResult::amend(move |response: &mut MetadataResponse, access| {
        response.topics.retain_mut(|topic| {
            let Some(name) = &topic.name else { return true };
            restrict(&mut topic.topic_authorized_operations, access, Resource::topic(name));
            !is_emptied && access.allows(Describe, Resource::topic(name))
        });
        response.topics.extend(denied);
        restrict(&mut response.cluster_authorized_operations, access, Resource::CLUSTER);
    })
}

/// Handles a client that has not logged in: the response has only the errors in `denied`, and this broker as
/// the only broker. The list of brokers can't be empty, because the Java and Python clients ignore a response
/// without brokers.
fn before_login(
    request: &mut MetadataRequest,
    me: messages::BrokerId,
    denied: Vec<MetadataResponseTopic>,
) -> AuthorizationResult<MetadataResponse> {
    // The handler still runs, but its topics are discarded. So give it a single topic without a name or id,
    // which is cheap to look up. An empty list would mean "all topics" in version 0.
    request.topics = Some(vec![MetadataRequestTopic::default().with_name(None)]);
    AuthorizationResult::amend(move |response: &mut MetadataResponse, _| {
        let brokers = response
            .brokers
            .drain(..)
            .filter(|broker| broker.node_id == me)
            .map(|broker| broker.with_rack(None))
            .collect();
        *response = MetadataResponse::default().with_brokers(brokers).with_topics(denied);
    })
}

fn deny_topic(
    topic: &MetadataRequestTopic,
    auto_creates: bool,
    check: &mut RequestAuthorizer<'_>,
) -> Option<MetadataResponseTopic> {
    let failed = |denial: Denial| MetadataResponseTopic::default().with_error_code(denial.code);
    let name = if topic.topic_id.is_nil() { topic.name.as_ref() } else { None };
    let Some(name) = name else {
        let denial = match check.topic_name(topic.topic_id) {
            Some(name) if !check.access.lacks_login() => check.deny_topic(Describe, name.as_str())?,
            _ => Denial::UNKNOWN_ID,
        };
        let no_name = (check.version < NULL_NAMES).then(messages::TopicName::default);
        return Some(failed(denial).with_topic_id(topic.topic_id).with_name(no_name));
    };

    let denial = check.deny_topic(Describe, name).or_else(|| {
        let creates = auto_creates
            && is_auto_created(check.context, &check.context.metadata.view(), &names::topic(name));
        if creates { check.deny_topic_and_cluster(Create, name) } else { None }
    })?;
    Some(failed(denial).with_name(Some(name.clone())))
}

pub(crate) async fn handle(context: &RequestContext, request: MetadataRequest) -> MetadataResponse {
    // When a broker stops responding, each client gets one error that forces it to refresh its metadata. This
    // request is such a refresh, so cancel that error for this connection.
    context.departed.take_news(&context.connection.knows_silent);

    let mut view = context.metadata.view();
    let mut topics = Vec::new();
    // Version 0 has no null list, so an empty one means all topics.
    match request.topics.as_ref().filter(|requested| context.version() > 0 || !requested.is_empty()) {
        None => {
            let placeholder = offsets_topic::placeholder(&view);
            topics.extend(view.topics.values().chain(&placeholder).map(|topic| described(topic, &view)));
        }
        Some(requested) => {
            // Describe a repeated topic only once, so that a small request can't cause a huge response.
            let mut seen = BTreeSet::new();
            for topic in requested {
                if !seen.insert((topic.topic_id, &topic.name)) {
                    continue;
                }
                topics.push(look_up(context, topic, request.allow_auto_topic_creation, &mut view).await);
            }
        }
    }

    for topic in &mut topics {
        topic.topic_authorized_operations =
            operations::if_requested(request.include_topic_authorized_operations, operations::TOPIC);
    }
    if context.version() == 0 {
        topics.iter_mut().flat_map(|topic| &mut topic.partitions).for_each(hide_offline_replicas);
    }

    let listed = |id: BrokerId, broker: &BrokerView| {
        context.advertised(context.connection.local, id, broker).map(|endpoint| {
            MetadataResponseBroker::default()
                .with_node_id(endpoint.id)
                .with_host(endpoint.host)
                .with_port(endpoint.port)
                .with_rack(endpoint.rack)
        })
    };
    let mut brokers: Vec<_> = view.brokers.iter().filter_map(|(id, broker)| listed(*id, broker)).collect();
    if brokers.len() < view.brokers.len() {
        hide_unreachable_leaders(&mut topics, &brokers, context);
    }
    if departed_brokers::are_listed_for(&context.connection.client.software().0, &request) {
        let mut departed = context.departed.missing_from(&view, Instant::now());
        if context.connection.is_rack_consumer.load(Ordering::Relaxed) {
            departed.retain(|(_, _, is_silent)| *is_silent);
        }
        for (id, broker, is_silent) in &departed {
            let Some(entry) = listed(*id, broker) else { continue };
            // A silent broker has two entries, and the true address must be last; see `departed_brokers`.
            if *is_silent {
                brokers.push(entry.clone().with_port(0));
            }
            brokers.push(entry);
        }
    }

    let mut response = MetadataResponse::default()
        .with_brokers(brokers)
        .with_cluster_id(Some(names::text(&view.cluster_id)))
        .with_controller_id(names::broker(view.controller.unwrap_or(BrokerId::NONE)))
        .with_topics(topics)
        .with_cluster_authorized_operations(operations::if_requested(
            request.include_cluster_authorized_operations,
            operations::CLUSTER,
        ));
    if request.unknown_tagged_fields.contains_key(&RESPONDER_TAG) {
        response.unknown_tagged_fields.insert(RESPONDER_TAG, context.me.raw().to_be_bytes().to_vec().into());
    }
    if request.unknown_tagged_fields.contains_key(&REASSIGNING_TAG) {
        mark_reassignments(&mut response, &view);
    }
    stale_clients::send_away_if_cut_off(context, &mut response);
    response
}

/// Adds a tagged field to each partition that is being reassigned, and whose replica list therefore has both
/// the old and the new replicas. The response itself gets the field too, to show that this broker supports
/// it.
fn mark_reassignments(response: &mut MetadataResponse, view: &ClusterView) {
    response.unknown_tagged_fields.insert(REASSIGNING_TAG, Bytes::new());

    for topic in &mut response.topics {
        let Some(known) = topic.name.as_ref().and_then(|name| view.topics.get(&names::topic(name))) else {
            continue;
        };
        for partition in &mut topic.partitions {
            let id = PartitionId::new(partition.partition_index);
            if known.partitions.get(&id).is_some_and(PartitionView::is_reassigning) {
                partition.unknown_tagged_fields.insert(REASSIGNING_TAG, Bytes::new());
            }
        }
    }
}

/// Describes a requested topic, auto-creating it if allowed. After an auto-creation, `view` is refreshed.
async fn look_up(
    context: &RequestContext,
    topic: &MetadataRequestTopic,
    may_create: bool,
    view: &mut Arc<ClusterView>,
) -> MetadataResponseTopic {
    let id = TopicId::new(topic.topic_id);
    // Ignore the name if the request has a topic id, because Java's client sends an empty name with the id.
    let name = if id == TopicId::NONE { topic.name.as_ref().map(names::topic) } else { None };
    let Some(name) = name else {
        return match offsets_topic::listed_by_id(view, id) {
            Some(topic) => described(&topic, view),
            None => MetadataResponseTopic::default()
                .with_error_code(ErrorCode::UNKNOWN_TOPIC_ID.raw())
                .with_name(None)
                .with_topic_id(id.raw()),
        };
    };

    let mut if_absent = unknown_code(&name);
    if may_create && is_auto_created(context, view, &name) && TopicName::is_valid(name.as_str()) {
        if_absent = auto_create(context, &name).await;
        *view = context.metadata.view();
    }
    offsets_topic::listed(view, &name)
        .map_or_else(|| absent(&name, if_absent), |topic| described(&topic, view))
}

fn is_auto_created(context: &BrokerContext, view: &ClusterView, name: &TopicName) -> bool {
    offsets_topic::listed(view, name).is_none() && context.table.configs().auto_create_topics_enable
}

/// Removes offline replicas for Metadata version 0, whose clients look up every replica among the live
/// brokers.
fn hide_offline_replicas(partition: &mut MetadataResponsePartition) {
    let offline = std::mem::take(&mut partition.offline_replicas);
    partition.replica_nodes.retain(|replica| !offline.contains(replica));
    partition.isr_nodes.retain(|replica| !offline.contains(replica));
    if partition.error_code == 0 && !offline.is_empty() {
        partition.error_code = ErrorCode::REPLICA_NOT_AVAILABLE.raw();
    }
}

/// Reports a partition as leaderless if its leader doesn't have the client's listener.
fn hide_unreachable_leaders(
    topics: &mut [MetadataResponseTopic],
    brokers: &[MetadataResponseBroker],
    context: &RequestContext,
) {
    for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        if partition.error_code == 0 && brokers.iter().all(|broker| broker.node_id != partition.leader_id) {
            let leader = std::mem::replace(&mut partition.leader_id, names::broker(BrokerId::NONE)).0;
            partition.error_code = ErrorCode::LISTENER_NOT_FOUND.raw();
            let remedy = "give all brokers the same listener names";
            context.log_error_with(
                ErrorCode::LISTENER_NOT_FOUND,
                format_args!("a partition on broker {leader}"),
                remedy,
            );
        }
    }
}

/// Auto-creates a topic with the defaults. Returns the error to report if it is still absent.
async fn auto_create(context: &RequestContext, name: &TopicName) -> ErrorCode {
    // Check Create again. The authorization before the handler checked it only if the topic was missing then,
    // but the topic may have been deleted since.
    let access = &context.access;
    if !access.allows(Create, access.cluster_or_topic(Create, name.as_str())) {
        return unknown_code(name);
    }

    // Check the mutation quota before anything reads the registry, because a throttled producer repeats its
    // Metadata request at once.
    if context.check_mutation_quota().is_err() {
        return THROTTLED;
    }

    let placement = TopicPlacement::Automatic { partitions: -1, factor: -1 };
    let spec = TopicSpec { name: name.clone(), placement, configs: Configs::new(), is_internal: false };
    let checked = context.admin.check_auto_created_topic(&spec).await;
    let is_new = checked.is_ok();
    let created = match checked {
        Ok(topic) => context.create_topic_within_quota(&topic, context.admin.create_topic(&topic)).await,
        Err(error) => Err(error),
    };

    match created {
        Ok(()) => {
            tracing::info!(topic = %name, "auto-created topic");
            let actions = vec![format!("create topic {name}")];
            access.audit(AuditEvent { actions, ..access.event(EventKind::Change, "Metadata") });
            context.wait_for_view(CREATION_DEADLINE, |view| view.topics.contains_key(name)).await;
        }
        // A concurrent request has just created the topic. Wait until this broker's metadata shows the topic
        // here too, because the client may act on this response and not on the response to that request.
        Err(error) if error.code == ErrorCode::TOPIC_ALREADY_EXISTS && is_new => {
            let is_seen =
                |view: &ClusterView| view.topics.contains_key(name) || view.deletions.contains(name);
            context.wait_for_view(CREATION_DEADLINE, is_seen).await;
        }
        Err(error) if error.code == ErrorCode::TOPIC_ALREADY_EXISTS => {}
        Err(error) if error.code == ErrorCode::THROTTLING_QUOTA_EXCEEDED => return THROTTLED,
        Err(error) => {
            let what = format!("the automatic creation of topic {name}");
            context.log_error_with(error.code, what, error.message);
            // `LEADER_NOT_AVAILABLE` here means that the `--apply` file of a server declares this topic, and
            // that server has yet to create it. Pass that retriable error on, because librdkafka would give
            // up on an unknown topic after 30 s.
            if error.code == ErrorCode::LEADER_NOT_AVAILABLE {
                return error.code;
            }
        }
    }
    unknown_code(name)
}

/// The error for a topic that doesn't exist.
pub(super) fn unknown_code(name: &TopicName) -> ErrorCode {
    if TopicName::is_valid(name.as_str()) {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
    } else {
        ErrorCode::INVALID_TOPIC_EXCEPTION
    }
}

pub(crate) fn is_internal(name: &TopicName) -> bool {
    [audit::TOPIC, offsets_topic::TOPIC].contains(&name.as_str())
}

fn absent(name: &TopicName, code: ErrorCode) -> MetadataResponseTopic {
    MetadataResponseTopic::default().with_error_code(code.raw()).with_name(Some(names::wire_topic(name)))
}

fn described(topic: &TopicView, view: &ClusterView) -> MetadataResponseTopic {
    let partitions = topic.partitions.iter().map(|(id, found)| partition(topic.id, *id, found, view));
    MetadataResponseTopic::default()
        .with_name(Some(names::wire_topic(&topic.name)))
        .with_topic_id(topic.id.raw())
        .with_is_internal(is_internal(&topic.name))
        .with_partitions(partitions.collect())
}

/// A partition's leader and replicas.
pub(super) fn partition(
    topic: TopicId,
    id: PartitionId,
    partition: &PartitionView,
    view: &ClusterView,
) -> MetadataResponsePartition {
    let has_leader = view.is_online(partition.leader, topic, id);
    let code = if has_leader { ErrorCode::NONE } else { ErrorCode::LEADER_NOT_AVAILABLE };
    let leader = if has_leader { partition.leader } else { BrokerId::NONE };
    let offline: Vec<BrokerId> =
        partition.replicas.iter().copied().filter(|broker| !view.is_online(*broker, topic, id)).collect();
    MetadataResponsePartition::default()
        .with_error_code(code.raw())
        .with_partition_index(id.raw())
        .with_leader_id(names::broker(leader))
        .with_leader_epoch(partition.leader_epoch.raw())
        .with_replica_nodes(names::brokers(&partition.replicas))
        .with_isr_nodes(names::brokers(&partition.isr))
        .with_offline_replicas(names::brokers(&offline))
}
