//! Overrides for one listener: `listener.name.<listener>.[<mechanism>.]<config>`. The most specific name
//! wins.

use crate::keys::listener::{
    ssl_certificate_location, ssl_key_location, ssl_keystore_certificate_chain, ssl_keystore_key,
    ssl_keystore_location, ssl_truststore_certificates, ssl_truststore_location,
};
use crate::{ConfigValue, Configs, Key, ListenerConfig, broker_key, typed};

pub(crate) const PREFIX: &str = "listener.name.";
/// The SASL mechanisms that a prefix may name.
pub const MECHANISMS: [&str; 4] = ["OAUTHBEARER", "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];
/// The configs that give a keystore, and those that give a truststore.
const STORE_FORMS: [&[&Key]; 2] = [
    &[
        ssl_keystore_location,
        ssl_keystore_key,
        ssl_keystore_certificate_chain,
        ssl_key_location,
        ssl_certificate_location,
    ],
    &[ssl_truststore_location, ssl_truststore_certificates],
];

/// The listener and the config that a prefixed name stands for.
pub fn split(name: &str) -> Option<(&str, &'static Key)> {
    let (listener, rest) = name.strip_prefix(PREFIX)?.split_once('.')?;
    let is_mechanism = |name: &str| MECHANISMS.iter().any(|mechanism| mechanism.eq_ignore_ascii_case(name));
    let of_mechanism = rest.split_once('.').filter(|(first, _)| is_mechanism(first));
    let key = broker_key(of_mechanism.map_or(rest, |(_, rest)| rest))?;

    let is_scoped = match key.name {
        "connections.max.reauth.ms" | "sasl.jaas.config" | "sasl.server.callback.handler.class" => true,
        name if name.starts_with("sasl.oauthbearer.") => true,
        _ if of_mechanism.is_some() => false,
        "max.connections" | "max.connection.creation.rate" | "principal.builder.class" => true,
        name => name.starts_with("ssl.") || name.starts_with("sasl."),
    };
    is_scoped.then_some((listener, key))
}

/// The broker config of that name, with or without a listener's prefix.
pub(crate) fn any_broker_key(name: &str) -> Option<&'static Key> {
    broker_key(name).or_else(|| Some(split(name)?.1))
}

/// The static configs as one listener sees them.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    configs: &'a Configs,
    listener: &'a str,
    mechanism: Option<&'static str>,
}

impl<'a> Scope<'a> {
    /// The view of `listener` on validated `configs`.
    pub const fn new(configs: &'a Configs, listener: &'a str) -> Self {
        Self { configs, listener, mechanism: None }
    }

    /// Narrows it to one of the listener's SASL mechanisms.
    pub const fn for_mechanism(self, mechanism: &'static str) -> Self {
        Self { mechanism: Some(mechanism), ..self }
    }

    /// The effective configs.
    pub fn config(self) -> ListenerConfig {
        ListenerConfig::default().overridden(&|key| self.get(key.name).map(str::to_owned))
    }

    /// The value that is set with the listener's prefix.
    pub fn listener_override<T: ConfigValue>(self, key: &Key) -> Option<T> {
        Some(typed::parse(key, self.prefixed(key.name)?))
    }

    /// Whether the config is set, with or without the prefix.
    pub fn is_set(self, key: &Key) -> bool {
        self.prefixed(key.name).is_some() || self.configs.contains_key(key.name)
    }

    /// The effective text of an `ssl.*` config, for code that reads stores by name. A listener's own store
    /// replaces the general one even if it is given in another form.
    pub fn store_setting(self, name: &str) -> Option<&'a str> {
        let forms = STORE_FORMS.iter().find(|forms| forms.iter().any(|form| form.name == name));
        let has_own = forms.is_some_and(|forms| forms.iter().any(|form| self.prefixed(form.name).is_some()));
        if has_own { self.prefixed(name) } else { self.get(name) }
    }

    fn prefixed(self, name: &str) -> Option<&'a str> {
        let get =
            |rest: &str| self.configs.get(&format!("{PREFIX}{}.{rest}", self.listener).to_ascii_lowercase());
        let of_mechanism = self.mechanism.and_then(|mechanism| get(&format!("{mechanism}.{name}")));
        of_mechanism.or_else(|| get(name)).map(String::as_str)
    }

    fn get(self, name: &str) -> Option<&'a str> {
        self.prefixed(name)
            .or_else(|| self.configs.get(name).map(String::as_str))
            .or_else(|| broker_key(name)?.default)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BrokerConfig;

    #[test]
    fn the_most_specific_name_wins() {
        let name = "connections.max.reauth.ms";
        let given = [("", 1), ("listener.name.OUT.", 2), ("listener.name.out.scram-sha-256.", 3)];
        let given = given.map(|(prefix, value)| (format!("{prefix}{name}"), value.to_string()));
        let configs = BrokerConfig::from_startup(given.into()).unwrap().sources.startup;
        let out = Scope::new(&configs, "OUT");
        let scopes =
            [Scope::new(&configs, "IN"), out.for_mechanism("PLAIN"), out.for_mechanism("SCRAM-SHA-256")];
        assert_eq!(scopes.map(|scope| scope.config().connections_max_reauth.as_millis()), [1, 2, 3]);
        assert!(split("listener.name.out.num.partitions").is_none());
        assert!(split("listener.name.out.plain.ssl.client.auth").is_none());
    }
}
