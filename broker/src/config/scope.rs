//! Configs for one listener: `listener.name.<listener>.[<mechanism>.]<config>`. The narrowest name wins.

use loggos_trust::sasl::Mechanism;

use super::Configs;
use super::keys::{Key, broker_key};

const PREFIX: &str = "listener.name.";
/// The configs that give a keystore, and those that give a truststore.
const STORE_FORMS: [&[&str]; 2] = [
    &[
        "ssl.keystore.location",
        "ssl.keystore.key",
        "ssl.keystore.certificate.chain",
        "ssl.key.location",
        "ssl.certificate.location",
    ],
    &["ssl.truststore.location", "ssl.truststore.certificates"],
];

/// The listener and the config that a prefixed name stands for.
pub fn split(name: &str) -> Option<(&str, &'static Key)> {
    let (listener, rest) = name.strip_prefix(PREFIX)?.split_once('.')?;
    let of_mechanism = rest.split_once('.').filter(|(first, _)| Mechanism::from_name(first).is_some());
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

/// The start configs as one listener sees them.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    configs: &'a Configs,
    listener: &'a str,
    mechanism: Option<Mechanism>,
}

impl<'a> Scope<'a> {
    pub const fn new(configs: &'a Configs, listener: &'a str) -> Self {
        Self { configs, listener, mechanism: None }
    }

    /// The same for one of its mechanisms.
    pub const fn of(self, mechanism: Mechanism) -> Self {
        Self { mechanism: Some(mechanism), ..self }
    }

    /// The value that is set with the listener's prefix.
    pub fn own(self, name: &str) -> Option<&'a str> {
        let get =
            |rest: &str| self.configs.get(&format!("{PREFIX}{}.{rest}", self.listener).to_ascii_lowercase());
        let narrowest = self.mechanism.and_then(|mechanism| get(&format!("{}.{name}", mechanism.name())));
        narrowest.or_else(|| get(name)).map(String::as_str)
    }

    /// The value in force.
    pub fn get(self, name: &str) -> Option<&'a str> {
        self.own(name)
            .or_else(|| self.configs.get(name).map(String::as_str))
            .or_else(|| broker_key(name)?.default)
    }

    /// As [`get`](Self::get), but a listener's own store replaces the general one even if it is given in another form.
    pub fn store_setting(self, name: &str) -> Option<&'a str> {
        let forms = STORE_FORMS.iter().find(|forms| forms.contains(&name));
        let has_own = forms.is_some_and(|forms| forms.iter().any(|form| self.own(form).is_some()));
        if has_own { self.own(name) } else { self.get(name) }
    }

    /// The value in force; empty if there is none.
    pub fn text(self, name: &str) -> &'a str {
        self.get(name).unwrap_or_default()
    }

    /// A number, whose bounds were checked at the start.
    pub fn number(self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or_default()
    }

    pub fn list(self, name: &str) -> Vec<&'a str> {
        super::value::words(self.text(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::BrokerConfigs;

    #[test]
    fn the_narrowest_name_wins() {
        let name = "connections.max.reauth.ms";
        let given = [("", 1), ("listener.name.OUT.", 2), ("listener.name.out.scram-sha-256.", 3)];
        let given = given.map(|(prefix, value)| (format!("{prefix}{name}"), value.to_string()));
        let configs = BrokerConfigs::from_start(given.into()).unwrap().start;
        let out = Scope::new(&configs, "OUT");
        let scopes = [Scope::new(&configs, "IN"), out.of(Mechanism::Plain), out.of(Mechanism::ScramSha256)];
        assert_eq!(scopes.map(|scope| scope.number(name)), [1, 2, 3]);
        assert!(split("listener.name.out.num.partitions").is_none());
        assert!(split("listener.name.out.plain.ssl.client.auth").is_none());
    }
}
