//! Guards of the requests that describe, create and delete topics.

use loggos_protocol::acl::Operation::{Alter, Create, Delete, Describe, DescribeConfigs};
use loggos_protocol::acl::Resource;
use loggos_protocol::kafka::messages::delete_topics_response::DeletableTopicResult;
use loggos_protocol::kafka::messages::metadata_response::MetadataResponseTopic;
use loggos_protocol::kafka::messages::*;

use super::check::{Check, Denial, TOPIC_DENIED, Verdict, restrict, take_denied};
use crate::api::names;

/// The first version of Metadata in which a topic's name may be null.
const NULL_NAMES: i16 = 12;
/// The first version of CreateTopics that returns configs.
const CONFIGS: i16 = 5;

pub(super) fn metadata(request: &mut MetadataRequest, check: &mut Check<'_>) -> Verdict<MetadataResponse> {
    let auto_creates = request.allow_auto_topic_creation;
    let denied = match &mut request.topics {
        Some(asked) => take_denied(asked, |topic| metadata_refusal(topic, auto_creates, check)),
        None => Vec::new(),
    };
    if check.access.lacks_login() {
        return before_login(request, names::broker(check.context.me), denied);
    }
    // In version 0, the handler takes an emptied list for "all topics".
    let is_emptied = !denied.is_empty() && request.topics.as_ref().is_some_and(Vec::is_empty);
    Verdict::amend(move |response: &mut MetadataResponse, access| {
        response.topics.retain_mut(|topic| {
            let Some(name) = &topic.name else { return true };
            restrict(&mut topic.topic_authorized_operations, access, Resource::topic(name));
            !is_emptied && access.allows(Describe, Resource::topic(name))
        });
        response.topics.extend(denied);
        restrict(&mut response.cluster_authorized_operations, access, Resource::CLUSTER);
    })
}

/// Only the denials and this broker: Java's and Python's clients ignore a response without brokers.
fn before_login(
    request: &mut MetadataRequest,
    me: BrokerId,
    denied: Vec<MetadataResponseTopic>,
) -> Verdict<MetadataResponse> {
    // A topic without a name or id costs the handler nothing, in any version.
    request.topics = Some(vec![metadata_request::MetadataRequestTopic::default().with_name(None)]);
    Verdict::amend(move |response: &mut MetadataResponse, _| {
        let brokers = response
            .brokers
            .drain(..)
            .filter(|broker| broker.node_id == me)
            .map(|broker| broker.with_rack(None))
            .collect();
        *response = MetadataResponse::default().with_brokers(brokers).with_topics(denied);
    })
}

fn metadata_refusal(
    topic: &metadata_request::MetadataRequestTopic,
    auto_creates: bool,
    check: &mut Check<'_>,
) -> Option<MetadataResponseTopic> {
    let answer = |denial: Denial| MetadataResponseTopic::default().with_error_code(denial.code);
    let Some(name) = topic.name.as_ref().filter(|_| topic.topic_id.is_nil()) else {
        let denial = match check.topic_name(topic.topic_id).filter(|_| !check.access.lacks_login()) {
            Some(name) => check.deny_topic(Describe, name.as_str())?,
            None => Denial::UNKNOWN_ID,
        };
        let no_name = (check.version < NULL_NAMES).then(TopicName::default);
        return Some(answer(denial).with_topic_id(topic.topic_id).with_name(no_name));
    };
    let denial = check.deny_topic(Describe, name).or_else(|| {
        let creates = auto_creates
            && !check.context.metadata.view().topics.contains_key(&names::topic(name))
            && check.context.table.configs().flag("auto.create.topics.enable");
        if creates { check.deny_topic_and_cluster(Create, name) } else { None }
    })?;
    Some(answer(denial).with_name(Some(name.clone())))
}

/// The handler leaves denied topics out itself, because they must not count towards a page or become its cursor.
pub(super) fn describe_partitions(
    request: &DescribeTopicPartitionsRequest,
    check: &mut Check<'_>,
) -> Verdict<DescribeTopicPartitionsResponse> {
    for topic in &request.topics {
        check.deny_topic(Describe, &topic.name);
    }
    Verdict::amend(|response: &mut DescribeTopicPartitionsResponse, access| {
        for topic in &mut response.topics {
            let Some(name) = &topic.name else { continue };
            restrict(&mut topic.topic_authorized_operations, access, Resource::topic(name));
        }
    })
}

pub(super) fn create(
    request: &mut CreateTopicsRequest,
    check: &mut Check<'_>,
) -> Verdict<CreateTopicsResponse> {
    use create_topics_response::CreatableTopicResult;
    let denied = take_denied(&mut request.topics, |topic| {
        let Denial { code, message } = check.deny_topic_and_cluster(Create, &topic.name)?;
        Some(
            CreatableTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(code)
                .with_error_message(message),
        )
    });
    let has_configs = check.version >= CONFIGS;
    Verdict::amend(move |response: &mut CreateTopicsResponse, access| {
        for topic in &mut response.topics {
            if has_configs && !access.allows(DescribeConfigs, Resource::topic(&topic.name)) {
                (topic.configs, topic.topic_config_error_code) = (Some(Vec::new()), TOPIC_DENIED);
                (topic.num_partitions, topic.replication_factor) = (-1, -1);
            }
        }
        response.topics.extend(denied);
    })
}

pub(super) fn delete(
    request: &mut DeleteTopicsRequest,
    check: &mut Check<'_>,
) -> Verdict<DeleteTopicsResponse> {
    let answer = |denial: Denial| {
        DeletableTopicResult::default().with_error_code(denial.code).with_error_message(denial.message)
    };
    let mut denied = take_denied(&mut request.topic_names, |name| {
        Some(answer(check.deny_topic_and_cluster(Delete, name)?).with_name(Some(name.clone())))
    });
    denied.extend(take_denied(&mut request.topics, |topic| {
        let denial = match (&topic.name, check.topic_name(topic.topic_id)) {
            (Some(name), _) => check.deny_topic_and_cluster(Delete, name)?,
            // The message would reveal the name.
            (None, Some(name)) => {
                Denial { message: None, ..check.deny_topic_and_cluster(Delete, name.as_str())? }
            }
            (None, None) => Denial::UNKNOWN_ID,
        };
        Some(answer(denial).with_name(topic.name.clone()).with_topic_id(topic.topic_id))
    }));
    Verdict::append(denied, |response| &mut response.responses)
}

pub(super) fn create_partitions(
    request: &mut CreatePartitionsRequest,
    check: &mut Check<'_>,
) -> Verdict<CreatePartitionsResponse> {
    use create_partitions_response::CreatePartitionsTopicResult;
    let denied = take_denied(&mut request.topics, |topic| {
        let Denial { code, message } = check.deny_topic(Alter, &topic.name)?;
        Some(
            CreatePartitionsTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(code)
                .with_error_message(message),
        )
    });
    Verdict::append(denied, |response| &mut response.results)
}
