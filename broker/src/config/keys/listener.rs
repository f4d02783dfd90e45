//! The configs of listeners, TLS and SASL. All are read at startup. Called by `keys`.

use super::{Key, Set};
use crate::config::value::{Kind, at_least};

const fn key(name: &'static str, kind: Kind, default: &'static str, doc: &'static str) -> Key {
    Key::new(name, kind, default, doc).only(Set::AtStart)
}

const fn unset(name: &'static str, kind: Kind, doc: &'static str) -> Key {
    Key::unset(name, kind, doc).only(Set::AtStart)
}

const fn text(name: &'static str, doc: &'static str) -> Key {
    unset(name, Kind::Text, doc)
}

const LIST: Kind = Kind::List(&[]);
const STORE_TYPE: Kind = Kind::AnyCase(&["PEM", "PKCS12", "JKS"]);
const BY_CONTENT: &str = "Stored only; the format is told by the content.";
const KAFKAS_CLASS: &str = "Only Kafka's own class, whose behaviour is built in.";
const PRINCIPAL_BUILDERS: &[&str] =
    &["org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"];
const CALLBACK_HANDLERS: &[&str] = &[
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
    "org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
];

/// In the order of their names.
pub const LISTENER_KEYS: &[Key] = &[
    unset("advertised.listeners", LIST, "Where clients are told to connect, as `NAME://HOST:PORT,…`."),
    key(
        "connection.failed.authentication.delay.ms",
        Kind::Int(at_least(0)),
        "100",
        "Delay of a failed login; doubles per address up to 1 s.",
    ),
    key(
        "connections.max.reauth.ms",
        Kind::Long(at_least(0)),
        "0",
        "How long a SASL login lasts; 0 is unlimited.",
    ),
    text("inter.broker.listener.name", "The listener that other brokers use."),
    text("listener.security.protocol.map", "The protocol of each listener, as `NAME:PROTOCOL,…`."),
    unset("listeners", LIST, "Where to listen, as `NAME://HOST:PORT,…`."),
    unset("principal.builder.class", Kind::Word(PRINCIPAL_BUILDERS), KAFKAS_CLASS),
    unset("sasl.enabled.mechanisms", LIST, "By default SCRAM, PLAIN and, with an issuer, OAUTHBEARER."),
    text(
        "sasl.jaas.config",
        "Fixed users for PLAIN, as `user_NAME=\"PASSWORD\"`; the OAuth issuer's `ssl.truststore.*`.",
    ),
    text("sasl.mechanism.inter.broker.protocol", "Stored only; brokers need no user."),
    key(
        "sasl.oauthbearer.clock.skew.seconds",
        Kind::Int(at_least(0)),
        "30",
        "Tolerance for a token's times.",
    ),
    unset(
        "sasl.oauthbearer.expected.audience",
        LIST,
        "A token's `aud` must hold one of these. Unset: it must have no `aud`.",
    ),
    text("sasl.oauthbearer.expected.issuer", "A token's exact `iss`."),
    key(
        "sasl.oauthbearer.jwks.endpoint.refresh.ms",
        Kind::Long(at_least(100)),
        "3600000",
        "How often the issuer's keys are fetched.",
    ),
    text("sasl.oauthbearer.jwks.endpoint.url", "The issuer's keys; by default found by OpenID discovery."),
    text("sasl.oauthbearer.scope.claim.name", "Stored only; ACLs decide, not scopes."),
    key("sasl.oauthbearer.sub.claim.name", Kind::Text, "sub", "The claim that names the user."),
    unset("sasl.server.callback.handler.class", Kind::Word(CALLBACK_HANDLERS), KAFKAS_CLASS),
    key(
        "sasl.server.max.receive.size",
        Kind::Int(at_least(1)),
        "524288",
        "The largest request before a login.",
    ),
    text("security.inter.broker.protocol", "Another name for inter.broker.listener.name."),
    text("ssl.certificate.location", "A PEM file with the certificate chain, such as `tls.crt`."),
    unset("ssl.cipher.suites", LIST, "By default all with forward secrecy and AEAD."),
    key(
        "ssl.client.auth",
        Kind::AnyCase(&["required", "requested", "none"]),
        "requested",
        "Whether clients present certificates.",
    ),
    key("ssl.enabled.protocols", LIST, "TLSv1.2,TLSv1.3", "TLS versions; older ones are ignored."),
    key(
        "ssl.endpoint.identification.algorithm",
        Kind::AnyCase(&["https", ""]),
        "https",
        "Empty: the names in other brokers' keystores are not checked.",
    ),
    text("ssl.key.location", "A PEM file with the private key, such as `tls.key`."),
    text("ssl.key.password", "The password of the private key."),
    text("ssl.keystore.certificate.chain", "The certificate chain, as PEM text."),
    text("ssl.keystore.key", "The private key, as PEM text."),
    text("ssl.keystore.location", "A PEM, PKCS12 or JKS file with the key and its chain."),
    text("ssl.keystore.password", "The password of the keystore."),
    unset("ssl.keystore.type", STORE_TYPE, BY_CONTENT),
    key(
        "ssl.principal.mapping.rules",
        Kind::Text,
        "DEFAULT",
        "Turns a certificate's subject into a user name.",
    ),
    text("ssl.protocol", "Stored only; see ssl.enabled.protocols."),
    text("ssl.truststore.certificates", "Trusted authorities, as PEM text."),
    text("ssl.truststore.location", "A PEM, PKCS12 or JKS file with trusted authorities."),
    text("ssl.truststore.password", "The password of the truststore."),
    unset("ssl.truststore.type", STORE_TYPE, BY_CONTENT),
];

/// Whether a config's value must never be shown. True also for unknown names that look like a secret's.
pub fn is_sensitive(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let parts = [
        "passw",
        "secret",
        "jaas",
        "keystore.key",
        "key.pem",
        "certificate.chain",
        "truststore.certificates",
    ];
    let is_misspelled = !name.contains(".max.connection")
        && (name.contains("ssl.") || name.contains("sasl."))
        && !LISTENER_KEYS.iter().any(|key| name.ends_with(key.name));
    is_misspelled || parts.iter().any(|part| name.contains(part))
}
