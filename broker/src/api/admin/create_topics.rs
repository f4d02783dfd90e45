//! CreateTopics: writes topics to the registry, and responds once this broker has applied them. A topic with
//! the config `loggos.fork.of` is created as a fork: a new topic that starts with the records of the topic
//! that the config names.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_protocol::acl::Operation::{Create, DescribeConfigs, Read};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{BrokerId, PartitionId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::create_topics_request::CreatableTopic;
use loggos_protocol::kafka::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use loggos_protocol::kafka::messages::{CreateTopicsRequest, CreateTopicsResponse};
use loggos_protocol::tiering::{self, FORK_OF, ForkReport, Tagged};
use loggos_registry::NewTopic;
use tokio::time::Instant;

use super::audit::{AuditedRequest, config_change, failure};
use super::describe_configs::TOPIC;
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, TOPIC_DENIED, take_denied};
use crate::api::results::WithError;
use crate::api::{BrokerContext, RequestContext, admin_timeout, names};
use crate::config::{Configs, TOPIC_KEYS};
use crate::controller::{AdminError, TopicPlacement, TopicSpec};
use crate::tier_tasks::Forker;

/// The first version that returns the new topic's configs.
const CONFIGS: i16 = 5;
/// The least time allowed for creating a fork (a new topic that starts with another topic's records), even if
/// the request's `timeout_ms` is shorter.
const FORK_TIMEOUT_MIN: Duration = Duration::from_secs(10);

/// The values of the config `loggos.fork.of` in `topic`, which names an existing topic whose records the new
/// topic starts with. A request can repeat the config; the last value then applies.
fn sources(topic: &CreatableTopic) -> impl Iterator<Item = &str> {
    topic
        .configs
        .iter()
        .filter(|config| config.name.as_str() == FORK_OF)
        .filter_map(|config| config.value.as_deref())
}

pub(crate) fn guard(
    request: &mut CreateTopicsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<CreateTopicsResponse> {
    let denied = take_denied(&mut request.topics, |topic| {
        let denial = check.deny_topic_and_cluster(Create, &topic.name);
        let denial = denial.or_else(|| sources(topic).find_map(|source| check.deny_topic(Read, source)))?;
        Some(CreatableTopicResult::default().with_name(topic.name.clone()).with_error(denial))
    });

    let has_configs = check.version >= CONFIGS;
    AuthorizationResult::amend(move |response: &mut CreateTopicsResponse, access| {
        for topic in &mut response.topics {
            if has_configs && !access.allows(DescribeConfigs, Resource::topic(&topic.name)) {
                topic.configs = Some(Vec::new());
                topic.topic_config_error_code = TOPIC_DENIED;
                topic.num_partitions = -1;
                topic.replication_factor = -1;
            }
        }
        response.topics.extend(denied);
    })
}

impl AuditedRequest for CreateTopicsRequest {
    fn actions(&self) -> Vec<String> {
        if self.validate_only {
            return Vec::new();
        }

        let mut actions = Vec::new();
        for topic in &self.topics {
            let name = topic.name.as_str();
            actions.push(match sources(topic).last() {
                Some(source) => format!("fork topic {source} as {name}"),
                None => format!("create topic {name}"),
            });

            for config in topic.configs.iter().filter(|config| config.name.as_str() != FORK_OF) {
                let setting = config_change(TOPIC, &config.name, "=", config.value.as_deref());
                actions.push(format!("set configs of new topic {name}: {setting}"));
            }
        }
        actions
    }

    fn errors(response: &CreateTopicsResponse) -> Vec<String> {
        response.topics.iter().filter_map(|result| failure(&result.name, result.error_code)).collect()
    }
}

pub(crate) async fn handle(context: &RequestContext, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let mut results = Vec::with_capacity(request.topics.len());
    let mut created = Vec::new();
    let mut mentions: BTreeMap<&str, usize> = BTreeMap::new();
    for topic in &request.topics {
        *mentions.entry(topic.name.as_str()).or_default() += 1;
    }

    let deadline = Instant::now() + admin_timeout(request.timeout_ms).max(FORK_TIMEOUT_MIN);
    for topic in &request.topics {
        // If the request names a topic several times, only the first entry gets a result. Skip the others.
        let Some(mentioned) = mentions.remove(topic.name.as_str()) else { continue };
        let result = if mentioned > 1 {
            Err(AdminError::new(ErrorCode::INVALID_REQUEST, "Duplicate topic name."))
        } else {
            create(context, topic, request.validate_only, deadline).await
        };
        if result.is_ok() && !request.validate_only {
            created.push(names::topic(&topic.name));
        }
        let described = described(context, topic, result);
        results.push(if context.version() >= CONFIGS { described } else { described.with_configs(None) });
    }

    let all = |view: &crate::metadata::ClusterView| created.iter().all(|name| view.topics.contains_key(name));
    if !created.is_empty() && !context.wait_for_view(admin_timeout(request.timeout_ms), all).await {
        for result in results.iter_mut().filter(|result| result.error_code == 0) {
            result.error_code = ErrorCode::REQUEST_TIMED_OUT.raw();
            result.error_message =
                Some(names::text("The topic was created, but is not known to this broker yet."));
        }
    }
    CreateTopicsResponse::default().with_topics(results)
}

async fn create(
    context: &RequestContext,
    topic: &CreatableTopic,
    validate_only: bool,
    deadline: Instant,
) -> Result<(NewTopic, Option<ForkReport>), AdminError> {
    let invalid = |message: &str| Err(AdminError::new(ErrorCode::INVALID_REQUEST, message));
    let placement = if topic.assignments.is_empty() {
        TopicPlacement::Automatic { partitions: topic.num_partitions, factor: topic.replication_factor }
    } else if topic.replication_factor != -1 {
        return invalid(
            "A manual partition assignment was specified, but replication factor was not set to -1.",
        );
    } else if topic.num_partitions != -1 {
        return invalid("A manual partition assignment was specified, but numPartitions was not set to -1.");
    } else {
        let assigned = topic.assignments.iter().map(|assigned| {
            let brokers = assigned.broker_ids.iter().map(|id| BrokerId::new(id.0)).collect();
            (PartitionId::new(assigned.partition_index), brokers)
        });
        TopicPlacement::Explicit(assigned.collect())
    };

    let mut configs = Configs::new();
    let mut missing = Vec::new();
    for config in &topic.configs {
        match &config.value {
            Some(value) => {
                configs.insert(config.name.to_string(), value.to_string());
            }
            None => missing.push(config.name.as_str()),
        }
    }
    if !missing.is_empty() {
        let message = format!("Null value not supported for topic configs: {}", missing.join(","));
        return Err(AdminError::new(ErrorCode::INVALID_CONFIG, message));
    }

    let mut spec = TopicSpec { name: names::topic(&topic.name), placement, configs, is_internal: false };
    let BrokerContext { me, tier_reporter: reporter, admin, metadata, dialer, trust, .. } = &*context.broker;
    let access = &context.access;
    let forker = Forker { me: *me, reporter, admin, metadata, dialer, trust, deadline, access };

    // If the new topic is a fork of an existing topic, `source_of` adds that topic's configs to `spec`. So
    // remember first which configs the request itself has set.
    let requested = spec.configs.clone();
    let source = forker.source_of(&mut spec).await?;
    let mut checked = admin.check_topic(&spec).await?;
    if let Some(source) = &source {
        source.keep_layers(&mut checked.topic, &requested);
    }

    let mut report = None;
    if !validate_only {
        let creation = async {
            match &source {
                Some(source) => forker.create(&checked, source).await.map(Some),
                None => admin.create_topic(&checked).await.map(|()| None),
            }
        };
        report = context.create_topic_within_quota(&checked, creation).await?;
        tracing::info!(topic = %checked.topic.name, partitions = checked.topic.replicas.len(), "topic created");
    }
    Ok((checked.topic, report))
}

fn described(
    context: &BrokerContext,
    requested: &CreatableTopic,
    result: Result<(NewTopic, Option<ForkReport>), AdminError>,
) -> CreatableTopicResult {
    let mut entry = CreatableTopicResult::default().with_name(requested.name.clone());
    let (topic, report) = match result {
        Ok(created) => created,
        Err(error) => return entry.with_error(error).with_num_partitions(-1).with_replication_factor(-1),
    };
    entry.unknown_tagged_fields.extend(report.map(|report| (tiering::TAG, report.to_bytes())));

    let brokers = context.table.configs();
    let configs = TOPIC_KEYS.iter().filter_map(|key| {
        let first = brokers.sources().topic_synonyms(&topic.configs, key).into_iter().next()?;
        Some(
            CreatableTopicConfigs::default()
                .with_name(names::text(key.name))
                .with_value(Some(names::text(&first.converted())))
                .with_config_source(first.source.wire()),
        )
    });

    let factor = topic.replicas.values().next().map_or(0, Vec::len);
    entry
        .with_topic_id(topic.id.raw())
        .with_num_partitions(i32::try_from(topic.replicas.len()).unwrap_or(i32::MAX))
        .with_replication_factor(i16::try_from(factor).unwrap_or(i16::MAX))
        .with_configs(Some(configs.collect()))
}
