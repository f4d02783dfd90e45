//! The verdict on a key of Kafka, whether it comes from a file, a variable or the cluster's metadata.

use loggos_config::{Key, UpdateMode, broker_key, scope, topic_key};

pub(super) const NO_KERBEROS: &str =
    "Loggos has no Kerberos; use SCRAM, OAUTHBEARER or certificates, and remove this";
pub(super) const CLIENTS: &str = "it is a setting of clients, which a broker ignores";
const NO_USER: &str = "servers need no user";
const REPORTERS: &str = "metrics are served on the HTTP port";
/// The settings of Kafka's plug-ins for tiered storage.
const PLUG_IN_PREFIXES: [&str; 4] =
    ["remote.log.metadata.", "remote.log.storage.manager.", "rlmm.config.", "rsm.config."];
/// Keys that look like security or need no warning, each with the reason. A final dot makes it a prefix.
const WITHOUT_EFFECT: &[(&str, &str)] = &[
    ("api.key", CLIENTS),
    ("api.secret", CLIENTS),
    ("bootstrap.", CLIENTS),
    ("broker", CLIENTS),
    ("brokers", CLIENTS),
    ("confluent.license.", "Loggos needs no license key"),
    ("confluent.metrics.", REPORTERS),
    ("confluent.support.", REPORTERS),
    ("confluent.telemetry.", REPORTERS),
    ("controller.password", NO_USER),
    ("controller.user", NO_USER),
    ("cruise.control.metrics.", REPORTERS),
    ("enable.kraft", "process.roles decides"),
    ("inter.broker.password", NO_USER),
    ("inter.broker.user", NO_USER),
    ("kafka.timeline.metrics.", REPORTERS),
    ("password", CLIENTS),
    ("password.encoder.", "no password is set dynamically"),
    ("sasl.login.refresh.", NO_USER),
    ("sasl.mechanism", CLIENTS),
    ("sasl.mechanism.controller.protocol", NO_USER),
    ("sasl.mechanisms", CLIENTS),
    ("sasl.password", CLIENTS),
    ("sasl.username", CLIENTS),
    ("security.protocol", CLIENTS),
    ("ssl.ca.", CLIENTS),
    ("ssl.enabled.mechanisms", "Kafka has no such setting either"),
    ("ssl.keymanager.algorithm", "a keystore has one key"),
    ("ssl.secure.random.implementation", "random numbers come from the system"),
    ("username", CLIENTS),
    ("zookeeper.connection.timeout.ms", "a broker keeps trying"),
];

/// The dynamic configs that decide who logs in, without a listener's prefix.
const RESTRICTIONS: [&str; 8] = [
    "principal.builder.class",
    "sasl.enabled.mechanisms",
    "sasl.jaas.config",
    "ssl.cipher.suites",
    "ssl.client.auth",
    "ssl.enabled.protocols",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
];

#[derive(Clone, Copy)]
pub enum Verdict {
    Honoured(&'static Key),
    /// Nothing is lost without it.
    Harmless(&'static str),
    /// It would do harm here, so it is named and not applied.
    LeftBehind(&'static str),
    Refused(&'static str),
    Unknown,
}

const DELAYS: Verdict =
    Verdict::LeftBehind("Loggos flushes before it acknowledges, so this would only delay producers");

impl Verdict {
    pub fn of_broker_key(key: &str) -> Self {
        let matches = |name: &str| name == key || name.ends_with('.') && key.starts_with(name);
        if let Some((_, why)) = WITHOUT_EFFECT.iter().find(|(name, _)| matches(name)) {
            return Self::Harmless(why);
        }
        match key {
            "log.flush.interval.ms" => DELAYS,
            "create.topics" => {
                Self::LeftBehind("only the image's start script creates topics; run `loggos topic create`")
            }
            _ if key.contains("sasl.kerberos.") || key.contains(".gssapi.") => Self::Refused(NO_KERBEROS),
            _ if key == "remote.log.storage.system.enable" || PLUG_IN_PREFIXES.into_iter().any(matches) => {
                Self::Harmless("--tier takes the place of the plug-ins for tiered storage")
            }
            // Kafka's keys are case-sensitive, so it has ignored one with capitals.
            _ if key != key.to_lowercase() => Self::Unknown,
            _ => broker_key(key)
                .or_else(|| Some(scope::split(key)?.1))
                .filter(|known| !matches!(known.update_mode, UpdateMode::ByOption(_)))
                .map_or(Self::Unknown, Self::Honoured),
        }
    }

    pub fn of_topic_key(key: &str) -> Self {
        if key == "flush.ms" { DELAYS } else { topic_key(key).map_or(Self::Unknown, Self::Honoured) }
    }
}

/// The key without a listener's prefix, if dropping it could let somebody in.
pub fn restriction(key: &str) -> Option<&'static str> {
    RESTRICTIONS.into_iter().find(|name| key.ends_with(name))
}
