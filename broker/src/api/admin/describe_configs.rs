//! DescribeConfigs: each config with its effective value, source and synonyms (KIP-226).

use std::collections::BTreeSet;

use loggos_protocol::acl::Operation::DescribeConfigs;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;
use loggos_protocol::kafka::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use loggos_protocol::kafka::messages::{DescribeConfigsRequest, DescribeConfigsResponse};

use super::broker_loggers;
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::results::WithError;
use crate::api::{LocalEndpoint, RequestContext, names, no_topic};
use crate::config::{
    BROKER_KEYS, BrokerConfig, ConfigSources, Configs, GROUP_KEYS, IGNORED_KEYS, Key, LISTENER_KEYS,
    OPTION_KEYS, STANDARD_AUTHORIZER, Source, Synonym, TOPIC_KEYS, TopicConfig, UpdateMode, is_sensitive,
    keys, scope,
};
use crate::controller::{AdminError, check_topic_name};
use crate::listeners::ListenerSpec;
use crate::listeners::address::shown;
use crate::offsets_topic;

/// Kafka's config resource types.
pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
pub(super) const BROKER_LOGGER: i8 = 8;
pub(super) const CLIENT_METRICS: i8 = 16;
pub(super) const GROUP: i8 = 32;

/// The config type of a secret.
const PASSWORD: i8 = 9;
/// The config source of a log level.
const LOGGER_SOURCE: i8 = 6;

pub(crate) fn guard(
    request: &mut DescribeConfigsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<DescribeConfigsResponse> {
    let denied = take_denied(&mut request.resources, |resource| {
        let kind = resource.resource_type;
        let name = &resource.resource_name;
        let denial = check.deny(DescribeConfigs, protected_by(kind, name))?;
        let result = DescribeConfigsResult::failed(denial);
        Some(result.with_resource_type(kind).with_resource_name(name.clone()))
    });
    AuthorizationResult::append(denied, |response| &mut response.results)
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let mut results = Vec::new();
    let mut seen = BTreeSet::new();
    for resource in &request.resources {
        // Describe a repeated resource only once, so that a small request can't cause a huge response.
        if !seen.insert((resource.resource_type, &resource.resource_name, &resource.configuration_keys)) {
            continue;
        }

        let result = DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone());
        let name = &resource.resource_name;
        let described =
            |entries: Vec<ConfigEntry>| entries.into_iter().map(|entry| entry.result(&request)).collect();
        let configs: Result<Vec<_>, _> = match resource.resource_type {
            BROKER_LOGGER => broker_loggers::describe(context, name)
                .map(|all| all.into_iter().map(|(logger, level)| of_logger(logger, level)).collect()),
            CLIENT_METRICS => {
                super::telemetry::describe(context, name).await.map(of_subscription).map(described)
            }
            _ => describe(context, resource).map(described),
        };

        results.push(match configs {
            Ok(mut configs) => {
                if let Some(requested) =
                    resource.configuration_keys.as_ref().filter(|names| !names.is_empty())
                {
                    configs.retain(|config| requested.contains(&config.name));
                    configs.shrink_to_fit();
                }
                result.with_configs(configs)
            }
            Err(error) => result.with_error(error),
        });
    }
    DescribeConfigsResponse::default().with_results(results)
}

struct ConfigEntry {
    name: String,
    key: &'static Key,
    value: Option<String>,
    read_only: bool,
    synonyms: Vec<Synonym>,
}

fn describe(
    context: &RequestContext,
    resource: &DescribeConfigsResource,
) -> Result<Vec<ConfigEntry>, AdminError> {
    let name = resource.resource_name.as_str();
    let brokers = context.table.configs();
    let invalid = |message: String| Err(AdminError::new(ErrorCode::INVALID_REQUEST, message));
    match resource.resource_type {
        TOPIC => {
            check_topic_name(name)?;
            let view = context.metadata.view();
            let topic = TopicName::new(name);
            let found = offsets_topic::listed(&view, &topic).ok_or_else(|| no_topic(&topic))?;
            Ok(of_topic(&found.configs, &brokers))
        }
        BROKER if name.is_empty() => {
            let entries = BROKER_KEYS.iter().chain(IGNORED_KEYS).map(|key| {
                let mut synonyms = brokers.sources().broker_synonyms(key);
                synonyms.retain(|synonym| synonym.source == Source::ClusterDefault);
                ConfigEntry::of_broker(key, synonyms)
            });
            let prefixed = of_prefixed(&brokers.sources().cluster_default, Source::ClusterDefault);
            Ok(entries.filter(|entry| !entry.synonyms.is_empty()).chain(prefixed).collect())
        }
        BROKER if name.parse() != Ok(context.me.raw()) => invalid(format!(
            "Unexpected broker id, expected {} or empty string, but received {name}",
            context.me
        )),
        BROKER => Ok(of_this_broker(context, &brokers)),
        GROUP if name.is_empty() => invalid("Group name must not be empty".to_owned()),
        GROUP => {
            let own =
                context.metadata.view().group_configs.get(&GroupId::new(name)).cloned().unwrap_or_default();
            let entries = GROUP_KEYS
                .iter()
                .map(|key| ConfigEntry::of_broker(key, brokers.sources().group_synonyms(&own, key)));
            Ok(entries.collect())
        }
        other => invalid(without_configs(other)),
    }
}

fn of_this_broker(context: &RequestContext, brokers: &BrokerConfig) -> Vec<ConfigEntry> {
    let mut sources = brokers.sources().clone();
    sources.startup.extend(identity(context));
    if context.security.is_enforcing() && brokers.authorizer_class_name.is_empty() {
        // Tools read `authorizer.class.name` to learn whether ACLs are enforced.
        sources
            .startup
            .insert(keys::broker::authorizer_class_name.name.to_owned(), STANDARD_AUTHORIZER.to_owned());
    }

    let entry = |key| ConfigEntry::of_broker(key, sources.broker_synonyms(key));
    let known = OPTION_KEYS.iter().chain(IGNORED_KEYS).map(entry).filter(|entry| !entry.synonyms.is_empty());
    let listeners = of_listeners(&sources.startup).chain(of_prefixed(&sources.broker, Source::Broker));
    let own = BROKER_KEYS.iter().map(entry).filter(|entry| !entry.is_unset_throttle());
    own.chain(known).chain(listeners).collect()
}

/// The error message for a resource type that the calling API doesn't support, such as `BROKER_LOGGER` in
/// AlterConfigs.
pub(super) fn without_configs(resource_type: i8) -> String {
    match resource_type {
        BROKER_LOGGER => "Use IncrementalAlterConfigs for log levels.".to_owned(),
        CLIENT_METRICS => "Use IncrementalAlterConfigs for client metrics subscriptions.".to_owned(),
        other => format!("Unsupported resource type: {other}"),
    }
}

fn of_logger(logger: String, level: &str) -> DescribeConfigsResourceResult {
    DescribeConfigsResourceResult::default()
        .with_name(logger.into())
        .with_value(Some(names::text(level)))
        .with_config_source(LOGGER_SOURCE)
}

fn of_subscription(start: Configs) -> Vec<ConfigEntry> {
    let stored = ConfigSources { startup: start, ..ConfigSources::default() };
    let entry = |key| {
        let mut candidates = stored.broker_synonyms(key);
        candidates
            .iter_mut()
            .filter(|one| one.source != Source::Default)
            .for_each(|one| one.source = Source::Subscription);
        candidates.truncate(1);
        ConfigEntry::of_broker(key, candidates)
    };
    crate::client_metrics::subscription::KEYS.iter().map(entry).collect()
}

fn of_topic(own: &Configs, brokers: &BrokerConfig) -> Vec<ConfigEntry> {
    let flush_messages = TopicConfig::new(own, brokers).flush_messages.to_string();
    let entries = TOPIC_KEYS.iter().map(|key| {
        let all = brokers.sources().topic_synonyms(own, key);
        // Setting only `flush.ms` also changes `flush.messages`, so report the effective value.
        let is_count = key.name == keys::topic::flush_messages.name;
        let value = if is_count { Some(flush_messages.clone()) } else { all.first().map(Synonym::converted) };

        // As in Kafka, the list of synonyms starts at the topic config or at its main broker synonym
        // (`log.retention.ms`). Skip leading values that are set under a secondary name
        // (`log.retention.hours`).
        let first = key.synonyms.first().map(|synonym| synonym.name);
        let is_secondary = |synonym: &Synonym| synonym.name != Some(key.name) && synonym.name != first;
        let synonyms =
            all.into_iter().skip_while(is_secondary).filter(|synonym| synonym.name.is_some()).collect();

        // Report a topic's override of a Loggos-only config as read-only, so that MirrorMaker doesn't copy
        // it. MirrorMaker copies every writable override, and a Kafka target refuses to create a topic with
        // an unknown config. MirrorMaker would then write to a target topic that has none of the source's
        // configs.
        let read_only = key.is_extension() && own.contains_key(key.name);
        ConfigEntry { name: key.name.to_owned(), key, value, read_only, synonyms }
    });
    entries.filter(|entry| entry.value.is_some()).collect()
}

/// Describes the listener configs among the broker's startup configs `start`, both those with the prefix
/// `listener.name.NAME.` and those without.
fn of_listeners(start: &Configs) -> impl Iterator<Item = ConfigEntry> {
    start.iter().filter_map(|(name, value)| {
        let key =
            LISTENER_KEYS.iter().find(|key| key.name == name).or_else(|| Some(scope::split(name)?.1))?;
        let alone =
            ConfigSources { startup: [(key.name.to_owned(), value.clone())].into(), ..Default::default() };
        Some(ConfigEntry {
            name: name.clone(),
            read_only: true,
            ..ConfigEntry::of_broker(key, alone.broker_synonyms(key))
        })
    })
}

/// Describes the configs in `dynamic` that have the prefix `listener.name.NAME.`. Loggos stores and reports
/// such dynamic configs, but they have no effect.
fn of_prefixed(dynamic: &Configs, source: Source) -> impl Iterator<Item = ConfigEntry> {
    dynamic.iter().filter_map(move |(name, value)| {
        let key = keys::ignored_key(name).filter(|key| key.name != name)?;
        let alone =
            ConfigSources { broker: [(key.name.to_owned(), value.clone())].into(), ..Default::default() };
        let mut synonyms = alone.broker_synonyms(key);
        for synonym in &mut synonyms {
            synonym.source = source;
            synonym.name = None;
        }
        Some(ConfigEntry { name: name.clone(), ..ConfigEntry::of_broker(key, synonyms) })
    })
}

/// The read-only configs with this broker's id and addresses.
fn identity(context: &RequestContext) -> Configs {
    let view = context.metadata.view();
    let mut identity = Configs::new();
    let mut set = |name: &str, value: String| identity.insert(name.to_owned(), value);
    set("broker.id", context.me.to_string());
    set("node.id", context.me.to_string());
    set("log.dirs", context.table.dirs().names().join(","));

    let list = |entry: fn(&ListenerSpec) -> Option<String>| {
        context.listeners.iter().filter_map(entry).collect::<Vec<_>>().join(",")
    };
    set("listeners", list(|one| Some(format!("{}://{}", one.name, one.listen))));
    set("inter.broker.listener.name", list(|one| one.is_inter_broker.then(|| one.name.clone())));
    set("listener.security.protocol.map", list(|one| Some(format!("{}:{}", one.name, one.protocol_name()))));

    if let Some(me) = view.brokers.get(&context.me) {
        let advertised = context.listeners.iter().enumerate().filter_map(|(listener, spec)| {
            let local = context.connection.local;
            let address = if listener == local.listener { local.address } else { None };
            let endpoint = context.advertised(LocalEndpoint { address, listener }, context.me, me)?;
            Some(format!("{}://{}", spec.name, shown(&endpoint.host, endpoint.port.try_into().ok()?)))
        });
        set("advertised.listeners", advertised.collect::<Vec<_>>().join(","));
        if let Some(rack) = &me.rack {
            set("broker.rack", rack.clone());
        }
    }
    identity
}

impl ConfigEntry {
    fn of_broker(key: &'static Key, synonyms: Vec<Synonym>) -> Self {
        let value = synonyms.first().map(Synonym::converted);
        Self {
            name: key.name.to_owned(),
            key,
            value,
            read_only: key.update_mode != UpdateMode::Dynamic,
            synonyms,
        }
    }

    /// Whether this is a replication throttle rate that nobody has set. Such an entry is hidden, because
    /// tools treat any listed rate as an active throttle.
    fn is_unset_throttle(&self) -> bool {
        let rates = [
            keys::broker::leader_replication_throttled_rate,
            keys::broker::follower_replication_throttled_rate,
            keys::broker::replica_alter_log_dirs_io_max_bytes_per_second,
        ];
        rates.iter().any(|rate| rate.name == self.name)
            && self.synonyms.iter().all(|synonym| synonym.source == Source::Default)
    }

    fn result(self, request: &DescribeConfigsRequest) -> DescribeConfigsResourceResult {
        let source = self.synonyms.first().map_or(Source::Default, |first| first.source);
        let is_secret = is_sensitive(self.key.name);
        let mut result = DescribeConfigsResourceResult::default()
            .with_name(names::text(&self.name))
            .with_value(if is_secret { None } else { names::optional(self.value) })
            .with_is_sensitive(is_secret)
            .with_read_only(self.read_only)
            .with_config_source(source.wire())
            .with_config_type(if is_secret { PASSWORD } else { self.key.kind.wire() });

        if request.include_synonyms {
            let synonyms = self.synonyms.into_iter().map(|synonym| {
                DescribeConfigsSynonym::default()
                    .with_name(names::text(synonym.name.unwrap_or(&self.name)))
                    .with_value((!is_secret).then(|| names::text(&synonym.value)))
                    .with_source(synonym.source.wire())
            });
            result.synonyms = synonyms.collect();
        }
        result.documentation = request.include_documentation.then(|| names::text(self.key.doc));
        result
    }
}

/// Names a config resource in the audit log.
pub(super) fn config_owner(resource_type: i8, name: &str) -> String {
    match resource_type {
        TOPIC => format!("topic {name}"),
        GROUP => format!("group {name}"),
        BROKER if name.is_empty() => "all brokers".to_owned(),
        BROKER => format!("broker {name}"),
        BROKER_LOGGER => format!("the loggers of broker {name}"),
        other => format!("{name} (resource type {other})"),
    }
}

/// The resource whose ACLs protect a config resource: the cluster's for brokers, loggers and client metrics.
pub(super) fn protected_by(resource_type: i8, name: &str) -> Resource<'_> {
    match resource_type {
        TOPIC => Resource::topic(name),
        GROUP => Resource::group(name),
        _ => Resource::CLUSTER,
    }
}
