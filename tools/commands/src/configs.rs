//! Reads and changes the configs of any of Kafka's config resources. The client's `Admin` knows only some.

use std::fmt;

use loggos_client::ClientError;
use loggos_client::admin::{Admin, ConfigChange};
use loggos_config::keys::stored_only_key;
use loggos_inspect::model::config::Config;
use loggos_inspect::{remark_on_compaction_lag, wire_text};
use loggos_protocol::ids::{BrokerId, GroupId, TopicName};
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;
use loggos_protocol::kafka::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use loggos_protocol::kafka::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use loggos_protocol::kafka::{ErrorCode, KafkaRequest, StrBytes};
use loggos_runtime::config_units;
use loggos_runtime::exit::Failure;
use loggos_runtime::telemetry::complain;

/// Kafka's codes of the operations on a config.
const SET: i8 = 0;
const DELETE: i8 = 1;

/// What configs belong to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resource {
    Topic(TopicName),
    Group(GroupId),
    /// The defaults of all brokers.
    Cluster,
    Broker(BrokerId),
    /// A broker's log levels.
    Loggers(BrokerId),
    /// A subscription to clients' metrics (KIP-714).
    ClientMetrics(String),
}

impl fmt::Display for Resource {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(name) => write!(out, "topic {name}"),
            Self::Group(id) => write!(out, "group {id}"),
            Self::Cluster => write!(out, "all brokers"),
            Self::Broker(id) => write!(out, "broker {id}"),
            Self::Loggers(id) => write!(out, "the loggers of broker {id}"),
            Self::ClientMetrics(name) => write!(out, "the client metrics subscription {name}"),
        }
    }
}

impl Resource {
    /// The resource's configs in force, the changed ones first.
    pub async fn describe(&self, admin: &Admin) -> Result<Vec<Config>, ClientError> {
        let (kind, name) = self.on_the_wire();
        let resource = DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(name)
            .with_configuration_keys(None);
        let request =
            DescribeConfigsRequest::default().with_resources(vec![resource]).with_include_documentation(true);

        let what = format!("describing the configuration of {self}");
        let Some(result) = self.send(admin, &request).await?.results.pop() else {
            return Err(ClientError::refused(what, ErrorCode::UNKNOWN_SERVER_ERROR));
        };
        check(what, result.error_code, result.error_message)?;
        Ok(Config::list(&result.configs))
    }

    /// Makes all of the changes or none, and leaves its other configs alone.
    pub async fn alter(&self, admin: &Admin, changes: &[ConfigChange]) -> Result<(), ClientError> {
        self.request_changes(admin, changes, false).await
    }

    /// Has a broker check the changes, without making them.
    pub async fn validate(&self, admin: &Admin, changes: &[ConfigChange]) -> Result<(), ClientError> {
        self.request_changes(admin, changes, true).await
    }

    async fn request_changes(
        &self,
        admin: &Admin,
        changes: &[ConfigChange],
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let configs = changes.iter().map(key_and_value).map(|(key, value)| {
            AlterableConfig::default()
                .with_name(wire_text(key))
                .with_config_operation(if value.is_some() { SET } else { DELETE })
                .with_value(value.map(wire_text))
        });
        let (kind, name) = self.on_the_wire();
        let resource = AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(name)
            .with_configs(configs.collect());
        let request = IncrementalAlterConfigsRequest::default()
            .with_resources(vec![resource])
            .with_validate_only(validate_only);

        let what = format!("changing the configuration of {self}");
        match self.send(admin, &request).await?.responses.pop() {
            Some(result) => check(what, result.error_code, result.error_message),
            None => Err(ClientError::refused(what, ErrorCode::UNKNOWN_SERVER_ERROR)),
        }
    }

    /// Only a broker itself knows its startup configs and its loggers. It must be in the cached metadata.
    async fn send<T: KafkaRequest>(&self, admin: &Admin, request: &T) -> Result<T::Response, ClientError> {
        if let Self::Broker(id) | Self::Loggers(id) = self {
            return admin.broker(*id).call(request).await;
        }
        let cluster = admin.cluster();
        cluster.any().await?.call(request, cluster.config().request_timeout).await
    }

    /// Kafka's code of its type, and its name.
    fn on_the_wire(&self) -> (i8, StrBytes) {
        match self {
            Self::Topic(name) => (2, wire_text(name.as_str())),
            Self::Cluster => (4, wire_text("")),
            Self::Broker(id) => (4, wire_text(&id.to_string())),
            Self::Loggers(id) => (8, wire_text(&id.to_string())),
            Self::ClientMetrics(name) => (16, wire_text(name)),
            Self::Group(id) => (32, wire_text(id.as_str())),
        }
    }
}

/// Turns the error code in a response into an error.
pub fn check(what: String, code: i16, message: Option<StrBytes>) -> Result<(), ClientError> {
    let message = message.map(|text| text.to_string());
    ErrorCode::new(code).ok().map_err(|code| ClientError::Refused { what, code, message })
}

/// A reset has no value.
pub fn key_and_value(change: &ConfigChange) -> (&str, Option<&str>) {
    match change {
        ConfigChange::Set(key, value) => (key, Some(value)),
        ConfigChange::Delete(key) => (key, None),
    }
}

/// A sentence for a config that brokers accept and only store.
pub fn stored_only_remark(name: &str) -> Option<String> {
    stored_only_key(name).map(|key| format!("{name} has no effect in Loggos. {}", key.doc))
}

/// Names those of `configs` that have no effect, on standard error.
pub fn warn_of_stored_only(configs: &[(String, String)]) {
    for remark in configs.iter().filter_map(|(name, _)| stored_only_remark(name)) {
        complain(&remark);
    }
}

/// Says on standard error if a new topic's `configs` set a deadline for a compaction that never runs.
pub async fn warn_of_compaction_lag(admin: &Admin, topic: &TopicName, configs: &[(String, String)]) {
    let changes = Vec::from_iter(configs.iter().map(|(key, value)| (key.as_str(), Some(value.as_str()))));
    if let Some(remark) = remark_on_compaction_lag(admin, topic, &changes).await {
        complain(&remark);
    }
}

/// The configs with durations and sizes as numbers. A wrong unit fails like a value that a broker rejects.
pub fn with_units(configs: Vec<(String, String)>) -> Result<Vec<(String, String)>, Failure> {
    let convert = |(key, typed): (String, String)| match config_units::to_number(&key, &typed) {
        Ok(value) => Ok((key, value)),
        Err(error) => Err(Failure::Failed(format!("{key}={typed}: {error}"))),
    };
    configs.into_iter().map(convert).collect()
}

/// The live brokers, or the one of `--broker`, which must be live.
pub async fn chosen_brokers(admin: &Admin, chosen: Option<i32>) -> Result<Vec<BrokerId>, Failure> {
    let live = Vec::from_iter(admin.cluster().refresh_all().await?.brokers.keys().copied());
    match chosen.map(BrokerId::new) {
        None => Ok(live),
        Some(id) if live.contains(&id) => Ok(vec![id]),
        Some(id) => Err(Failure::Failed(format!("broker {id} is not there"))),
    }
}
