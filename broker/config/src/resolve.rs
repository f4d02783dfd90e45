//! Builds the typed broker and topic configs from their sources.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::keys::topic::{confluent_value_schema_validation, flush_messages, flush_ms};
use crate::planted::Bug;
use crate::value::InvalidValue;
use crate::{
    BrokerConfig, ConfigSources, Configs, Expose, GroupConfig, Key, LISTENER, SchemaValidation, TopicConfig,
    UpdateMode, is_sensitive, scope,
};

/// An invalid static broker config.
#[derive(Debug, thiserror::Error)]
#[error("--set {name}={value}: {problem}")]
pub struct StartupConfigError {
    name: String,
    /// Masked if the config is sensitive.
    value: String,
    problem: Box<StartupProblem>,
}

#[derive(Debug, thiserror::Error)]
enum StartupProblem {
    #[error("Loggos has no broker config of that name")]
    Unknown,
    #[error("that is said by {0}")]
    SetByOption(&'static str),
    #[error(transparent)]
    Invalid(#[from] InvalidValue),
}

fn validate_startup(name: &str, value: &str) -> Result<String, StartupProblem> {
    let key = scope::any_broker_key(name).ok_or(StartupProblem::Unknown)?;
    match key.update_mode {
        UpdateMode::ByOption(option) => Err(StartupProblem::SetByOption(option)),
        UpdateMode::Dynamic | UpdateMode::ReadOnly => Ok(key.validate(value)?),
    }
}

impl BrokerConfig {
    /// Resolves all broker configs, and the defaults of topics and groups.
    pub fn new(sources: ConfigSources) -> Self {
        let mut config = Self::default().overridden(&|key| sources.in_effect(key));

        config.topic_defaults =
            config.topic_defaults.overridden(&|key| Some(sources.defaults(key).first()?.converted()));
        config.topic_defaults.producer_id_expiration_ms = config.producer_id_expiration_ms;

        let of_groups = |key: &'static Key| sources.in_effect(key.synonyms.first()?);
        config.group_defaults = Arc::new(GroupConfig::default().overridden(&of_groups));
        Self { sources, ..config }
    }

    /// Validates and resolves the configs of `--set` and the config file.
    ///
    /// # Errors
    /// A name is unknown, or a value invalid.
    pub fn from_startup(startup: Configs) -> Result<Self, StartupConfigError> {
        let validate = |(name, value): (String, String)| {
            let name = if name.starts_with(scope::PREFIX) { name.to_ascii_lowercase() } else { name };
            match validate_startup(&name, &value) {
                Ok(value) => Ok((name, value)),
                Err(problem) => {
                    let value = if is_sensitive(&name) { "***".to_owned() } else { value };
                    Err(StartupConfigError { name, value, problem: Box::new(problem) })
                }
            }
        };

        let startup = startup.into_iter().map(validate).collect::<Result<_, _>>()?;
        Ok(Self::new(ConfigSources { startup, ..ConfigSources::default() }))
    }

    /// Adds the configs from which tools read this broker's listener and coordinator.
    pub fn with_addresses(
        mut self,
        listen: SocketAddr,
        coordinator: &str,
        session_timeout: Duration,
    ) -> Self {
        let startup = &mut self.sources.startup;
        startup.insert("zookeeper.session.timeout.ms".to_owned(), session_timeout.as_millis().to_string());
        startup.insert("listeners".to_owned(), format!("{LISTENER}://{listen}"));
        startup.insert("zookeeper.connect".to_owned(), coordinator.to_owned());
        self
    }

    /// The sources that these configs were resolved from.
    pub const fn sources(&self) -> &ConfigSources {
        &self.sources
    }
}

impl TopicConfig {
    /// Applies a topic's overrides to the broker's defaults.
    pub fn new(overrides: &Configs, broker: &BrokerConfig) -> Self {
        let overridden = |key: &Key| key.read_stored(overrides.get(key.name)?);
        let is_set = |key: &Key| overridden(key).is_some() || broker.sources.sets_default(key);
        let mut config = broker.topic_defaults.clone().overridden(&overridden);

        // `payload` alone would check nothing, so it means the values.
        if config.loggos_schema_validation == SchemaValidation::Payload
            && !config.confluent_key_schema_validation
            && !is_set(confluent_value_schema_validation)
        {
            config.confluent_value_schema_validation = true;
        }

        config.segment_bytes = config.internal_segment_bytes.unwrap_or(config.segment_bytes);

        // Setting `flush.ms` alone means that interval, and not "at once".
        if is_set(flush_ms) && !is_set(flush_messages) {
            config.flush_messages = i64::MAX.unsigned_abs();
        }

        if Bug::ExposesUnflushedRecords.is_planted() {
            config.loggos_expose = Expose::Appended;
        }
        if Bug::IgnoresMinInSync.is_planted() {
            config.min_insync_replicas = 1;
        }
        config
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configs(pairs: &[(&str, &str)]) -> Configs {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn the_most_specific_value_wins_and_units_are_converted() {
        let start = configs(&[("log.retention.hours", "2"), ("log.segment.bytes", "1000000")]);
        let broker = BrokerConfig::from_startup(start).expect("valid");
        let topic = TopicConfig::new(&configs(&[("segment.bytes", "5000")]), &broker);
        assert_eq!((topic.retention_ms, topic.segment_bytes), (Some(7_200_000), 5000));
        let both = configs(&[("segment.bytes", "5000"), ("internal.segment.bytes", "100")]);
        assert_eq!(TopicConfig::new(&both, &broker).segment_bytes, 100);
        let cluster_default = configs(&[("log.retention.ms", "-1")]);
        let broker = BrokerConfig::new(ConfigSources { cluster_default, ..broker.sources });
        assert_eq!(TopicConfig::new(&Configs::new(), &broker).retention_ms, None);
    }

    #[test]
    fn every_default_is_the_one_that_is_reported() {
        let sources = ConfigSources::default();
        let reported = |key| Some(sources.topic_synonyms(&Configs::new(), key).first()?.converted());
        assert_eq!(TopicConfig::default().overridden(&reported), TopicConfig::default());
        assert_eq!(BrokerConfig::new(sources).topic_defaults, TopicConfig::default());
    }

    #[test]
    fn flush_ms_alone_flushes_by_time_only() {
        let broker = BrokerConfig::default();
        let flush = |pairs: &[(&str, &str)]| {
            let topic = TopicConfig::new(&configs(pairs), &broker);
            (topic.flush_messages, topic.flush_ms)
        };
        assert_eq!(flush(&[]), (1, i64::MAX));
        assert_eq!(flush(&[("flush.messages", "1000")]), (1000, i64::MAX));
        assert_eq!(flush(&[("flush.ms", "500")]), (i64::MAX as u64, 500));
        assert_eq!(flush(&[("flush.ms", "500"), ("flush.messages", "10")]), (10, 500));
    }

    #[test]
    fn addresses_are_reported_but_cannot_be_set() {
        let error =
            BrokerConfig::from_startup(configs(&[("log.dirs", "/data")])).err().expect("invalid").to_string();
        assert!(error.contains("--log-dirs"), "{error}");
        let broker = BrokerConfig::default().with_addresses(
            ([127, 0, 0, 1], 9092).into(),
            "zk1:2181,zk2:2181/kafka",
            Duration::from_secs(1),
        );
        assert_eq!(broker.sources.startup["listeners"], "PLAINTEXT://127.0.0.1:9092");
        assert_eq!(broker.sources.startup["zookeeper.connect"], "zk1:2181,zk2:2181/kafka");
    }

    #[test]
    fn stored_values_need_not_be_canonical() {
        let config = |pairs| TopicConfig::new(&configs(pairs), &BrokerConfig::default());
        let kafkas = config(&[("retention.ms", " 5000 "), ("cleanup.policy", "compact, delete")]);
        assert_eq!((kafkas.retention_ms, kafkas.cleanup_policy.delete), (Some(5000), true));
        // An invalid value must not get records deleted.
        assert_eq!(config(&[("retention.ms", "soon")]).retention_ms, Some(604_800_000));
    }

    #[test]
    fn the_error_names_an_unknown_or_invalid_startup_config() {
        let error = |pair| BrokerConfig::from_startup(configs(&[pair])).err().expect("invalid").to_string();
        assert!(error(("num.partitions", "many")).contains("num.partitions"));
        assert!(
            error(("group.coordinator.rebalance.protocols", "classic,consumr")).contains("must be one of")
        );
        assert!(error(("nonsense", "1")).contains("nonsense"));
        assert!(!error(("ssl.key.pasword", "hunter2")).contains("hunter2"));
    }
}
