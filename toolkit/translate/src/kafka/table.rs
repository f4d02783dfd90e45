//! The verdict on a key of Kafka, whether it comes from a file, a variable or the cluster's metadata.

use loggos_config::{Key, UpdateMode, broker_key, scope, topic_key};

use crate::unknown::looks_like_security;

pub(super) const NO_KERBEROS: &str =
    "Loggos has no Kerberos; use SCRAM, OAUTHBEARER or certificates, and remove this";
pub(super) const CLIENTS: &str = "it is a setting of clients, which a broker ignores";
const NO_USER: &str = "servers need no user";
const NO_TOKENS: &str = "without a secret key Kafka has no delegation tokens either";
const NO_POOLS: &str = "tiering has no thread pools";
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
    ("delegation.token.expiry.", NO_TOKENS),
    ("delegation.token.max.", NO_TOKENS),
    ("enable.kraft", "process.roles decides"),
    ("inter.broker.password", NO_USER),
    ("inter.broker.user", NO_USER),
    ("kafka.timeline.metrics.", REPORTERS),
    ("password", CLIENTS),
    ("password.encoder.", "no password is set dynamically"),
    ("sasl.login.connect.", NO_USER),
    ("sasl.login.read.", NO_USER),
    ("sasl.login.refresh.", NO_USER),
    ("sasl.login.retry.", NO_USER),
    ("sasl.mechanism", CLIENTS),
    ("sasl.mechanism.controller.protocol", NO_USER),
    ("sasl.mechanisms", CLIENTS),
    ("sasl.oauthbearer.allow.unverified.", "the expected issuer and audience decide"),
    ("sasl.oauthbearer.assertion.", NO_USER),
    ("sasl.oauthbearer.client.credentials.", NO_USER),
    ("sasl.oauthbearer.jwks.endpoint.retry.", "a failed download is repeated anyway"),
    ("sasl.oauthbearer.jwt.retriever.class", NO_USER),
    ("sasl.password", CLIENTS),
    ("sasl.username", CLIENTS),
    ("security.protocol", CLIENTS),
    ("ssl.allow.", "a keystore is reloaded whatever its names"),
    ("ssl.ca.", CLIENTS),
    ("ssl.enabled.mechanisms", "Kafka has no such setting either"),
    ("ssl.keymanager.algorithm", "a keystore has one key"),
    ("ssl.secure.random.implementation", "random numbers come from the system"),
    ("username", CLIENTS),
    ("zookeeper.connection.timeout.ms", "a broker keeps trying"),
];

/// Defaults of Kafka that need no warning, although other values of their keys do.
const DEFAULTS: [(&str, &str, &str); 4] = [
    ("remote.log.manager.copier.thread.pool.size", "-1", NO_POOLS),
    ("remote.log.manager.expiration.thread.pool.size", "-1", NO_POOLS),
    (
        "sasl.oauthbearer.jwt.validator.class",
        "org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator",
        "this validation is built in",
    ),
    ("ssl.trustmanager.algorithm", "PKIX", "this validation is built in"),
];
const ZOOKEEPER_LOGIN: [&str; 4] =
    ["zookeeper.password", "zookeeper.ssl.", "zookeeper.tls.", "zookeeper.user"];
/// Settings of security without which a broker lets nobody else in.
const OWN_CREDENTIALS: [&str; 5] =
    ["sasl.kerberos.", "ssl.key.", "ssl.keystore.", "ssl.truststore.password", "ssl.truststore.type"];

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
    Verdict::LeftBehind("Loggos exposes records after their flush, so this would delay those with acks=0");

impl Verdict {
    pub fn of_broker_key(key: &str, value: &str) -> Self {
        let matches = |name: &str| is_named(key, name);
        let defaults = DEFAULTS.iter().filter(|row| row.1 == value).map(|row| (row.0, row.2));
        if let Some((_, why)) = WITHOUT_EFFECT.iter().copied().chain(defaults).find(|(name, _)| matches(name))
        {
            return Self::Harmless(why);
        }

        match key {
            "log.flush.interval.ms" => DELAYS,
            "create.topics" => {
                Self::LeftBehind("only the image's start script creates topics; run `loggos topic create`")
            }
            _ if ZOOKEEPER_LOGIN.into_iter().any(matches) => {
                Self::LeftBehind("TLS and login for an external ZooKeeper go into --coordinator-config")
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
        match key {
            "flush.messages" | "flush.ms" => DELAYS,
            _ => topic_key(key).map_or(Self::Unknown, Self::Honoured),
        }
    }
}

/// The topic configs that have replaced one that Kafka 4 removed. Their own values win.
pub fn successors(key: &str) -> &'static [&'static str] {
    match key {
        "message.timestamp.difference.max.ms" => {
            &["message.timestamp.after.max.ms", "message.timestamp.before.max.ms"]
        }
        _ => &[],
    }
}

/// Whether dropping a broker's setting could let somebody in.
pub fn is_restriction(key: &str, value: &str) -> bool {
    !matches!(Verdict::of_broker_key(key, value), Verdict::Harmless(_) | Verdict::LeftBehind(_))
        && !OWN_CREDENTIALS.iter().any(|name| is_named(key, name))
        && (looks_like_security(unscoped(key)) || key.ends_with("connections.max.reauth.ms"))
}

fn is_named(key: &str, name: &str) -> bool {
    let key = unscoped(key);
    name == key || name.ends_with('.') && key.starts_with(name)
}

/// The key without the prefixes of a listener and a mechanism.
fn unscoped(key: &str) -> &str {
    let Some((_, rest)) = key.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.')) else {
        return key;
    };
    let is_mechanism = |name: &str| scope::MECHANISMS.iter().any(|known| known.eq_ignore_ascii_case(name));
    rest.split_once('.').filter(|(first, _)| is_mechanism(first)).map_or(rest, |(_, rest)| rest)
}
