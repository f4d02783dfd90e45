//! The configs of listeners, TLS and SASL. All are read at startup.

use std::time::Duration;

use super::configs;
use crate::typed::choice;
use crate::value::Kind::{self, Int, List, Long, OneOf, OneOfIgnoreCase, Text};
use crate::value::at_least;

configs! {
    /// One listener's effective configs. It holds passwords, so it is not `Debug`.
    pub struct ListenerConfig in LISTENER_KEYS of "listeners" {
        /// The addresses that clients get, as `NAME://HOST:PORT,…`.
        advertised_listeners: Vec<String> = ("advertised.listeners", List(&[])).read_only();
        /// Delay of a failed login; doubles per address up to 1 s.
        connection_failed_authentication_delay: Duration =
            ("connection.failed.authentication.delay.ms", Int(at_least(0)), "100").read_only();
        /// How long a SASL login lasts; 0 is unlimited.
        connections_max_reauth: Duration = ("connections.max.reauth.ms", Long(at_least(0)), "0").read_only();
        /// The listener that other brokers use.
        inter_broker_listener_name: Option<String> = ("inter.broker.listener.name", Text).read_only();
        /// The protocol of each listener, as `NAME:PROTOCOL,…`.
        listener_security_protocol_map: Option<String> = ("listener.security.protocol.map", Text).read_only();
        /// Where to listen, as `NAME://HOST:PORT,…`.
        listeners: Vec<String> = ("listeners", List(&[])).read_only();
        /// Only Kafka's own class, whose behaviour is built in.
        principal_builder_class: Option<String> = ("principal.builder.class", OneOf(PRINCIPAL_BUILDERS))
            .read_only();
        /// By default SCRAM, PLAIN and, with an issuer, OAUTHBEARER.
        sasl_enabled_mechanisms: Vec<String> = ("sasl.enabled.mechanisms", List(&[])).read_only();
        /// Fixed users for PLAIN, as `user_NAME="PASSWORD"`; the OAuth issuer's `ssl.truststore.*`.
        sasl_jaas_config: Option<String> = ("sasl.jaas.config", Text).read_only();
        /// Stored only; brokers need no user.
        sasl_mechanism_inter_broker_protocol: Option<String> = ("sasl.mechanism.inter.broker.protocol", Text)
            .read_only();
        /// Tolerance for a token's times.
        sasl_oauthbearer_clock_skew_seconds: i64 =
            ("sasl.oauthbearer.clock.skew.seconds", Int(at_least(0)), "30").read_only();
        /// A token's `aud` must hold one of these. Unset: it must have no `aud`.
        sasl_oauthbearer_expected_audience: Vec<String> = ("sasl.oauthbearer.expected.audience", List(&[]))
            .read_only();
        /// A token's exact `iss`.
        sasl_oauthbearer_expected_issuer: Option<String> = ("sasl.oauthbearer.expected.issuer", Text)
            .read_only();
        /// How often the issuer's keys are fetched.
        sasl_oauthbearer_jwks_endpoint_refresh: Duration =
            ("sasl.oauthbearer.jwks.endpoint.refresh.ms", Long(at_least(100)), "3600000").read_only();
        /// The issuer's keys; by default found by OpenID discovery.
        sasl_oauthbearer_jwks_endpoint_url: Option<String> = ("sasl.oauthbearer.jwks.endpoint.url", Text)
            .read_only();
        /// Stored only; ACLs decide, not scopes.
        sasl_oauthbearer_scope_claim_name: Option<String> = ("sasl.oauthbearer.scope.claim.name", Text)
            .read_only();
        /// The claim that names the user.
        sasl_oauthbearer_sub_claim_name: String = ("sasl.oauthbearer.sub.claim.name", Text, "sub")
            .read_only();
        /// Only Kafka's own class, whose behaviour is built in.
        sasl_server_callback_handler_class: Option<String> =
            ("sasl.server.callback.handler.class", OneOf(CALLBACK_HANDLERS)).read_only();
        /// The largest request before a login.
        sasl_server_max_receive_size: usize = ("sasl.server.max.receive.size", Int(at_least(1)), "524288")
            .read_only();
        /// Another name for inter.broker.listener.name.
        security_inter_broker_protocol: Option<String> = ("security.inter.broker.protocol", Text).read_only();
        /// A PEM file with the certificate chain, such as `tls.crt`.
        ssl_certificate_location: Option<String> = ("ssl.certificate.location", Text).read_only();
        /// By default all with forward secrecy and AEAD.
        ssl_cipher_suites: Vec<String> = ("ssl.cipher.suites", List(&[])).read_only();
        /// Whether clients present certificates.
        ssl_client_auth: ClientAuth = ("ssl.client.auth", OneOfIgnoreCase(ClientAuth::NAMES), "requested")
            .read_only();
        /// A PEM or DER file with the revocation lists of the truststore's authorities.
        ssl_crl_location: Option<String> = ("ssl.crl.location", Text).read_only();
        /// TLS versions; older ones are ignored.
        ssl_enabled_protocols: Vec<String> = ("ssl.enabled.protocols", List(&[]), "TLSv1.2,TLSv1.3")
            .read_only();
        /// Empty: the names in other brokers' keystores are not checked.
        ssl_endpoint_identification_algorithm: String =
            ("ssl.endpoint.identification.algorithm", OneOfIgnoreCase(&["https", ""]), "https").read_only();
        /// A PEM file with the private key, such as `tls.key`.
        ssl_key_location: Option<String> = ("ssl.key.location", Text).read_only();
        /// The password of the private key.
        ssl_key_password: Option<String> = ("ssl.key.password", Text).read_only();
        /// The certificate chain, as PEM text.
        ssl_keystore_certificate_chain: Option<String> = ("ssl.keystore.certificate.chain", Text).read_only();
        /// The private key, as PEM text.
        ssl_keystore_key: Option<String> = ("ssl.keystore.key", Text).read_only();
        /// A PEM, PKCS12 or JKS file with the key and its chain.
        ssl_keystore_location: Option<String> = ("ssl.keystore.location", Text).read_only();
        /// The password of the keystore.
        ssl_keystore_password: Option<String> = ("ssl.keystore.password", Text).read_only();
        /// Stored only; the format is detected from the content.
        ssl_keystore_type: Option<String> = ("ssl.keystore.type", STORE_TYPE).read_only();
        /// Turns a certificate's subject into a user name.
        ssl_principal_mapping_rules: String = ("ssl.principal.mapping.rules", Text, "DEFAULT").read_only();
        /// Stored only; see ssl.enabled.protocols.
        ssl_protocol: Option<String> = ("ssl.protocol", Text).read_only();
        /// Trusted authorities, as PEM text.
        ssl_truststore_certificates: Option<String> = ("ssl.truststore.certificates", Text).read_only();
        /// A PEM, PKCS12 or JKS file with trusted authorities.
        ssl_truststore_location: Option<String> = ("ssl.truststore.location", Text).read_only();
        /// The password of the truststore.
        ssl_truststore_password: Option<String> = ("ssl.truststore.password", Text).read_only();
        /// Stored only; the format is detected from the content.
        ssl_truststore_type: Option<String> = ("ssl.truststore.type", STORE_TYPE).read_only();
    }
    with {}
}

const STORE_TYPE: Kind = OneOfIgnoreCase(&["PEM", "PKCS12", "JKS"]);
const PRINCIPAL_BUILDERS: &[&str] =
    &["org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"];
const CALLBACK_HANDLERS: &[&str] = &[
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
    "org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
];

choice! {
    /// Whether TLS clients present a certificate.
    pub enum ClientAuth {
        /// They must.
        Required = "required",
        /// They may.
        Requested = "requested",
        /// The broker does not request one.
        None = "none",
    }
}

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

    // An unknown TLS or SASL name may be a mistyped secret. Connection limits are exempt, because a
    // listener's name alone can make them match: `listener.name.ssl.max.connections`.
    let is_misspelled = !name.contains(".max.connection")
        && (name.contains("ssl.") || name.contains("sasl."))
        && !LISTENER_KEYS.iter().chain(super::IGNORED_KEYS).any(|key| name.ends_with(key.name));
    is_misspelled || parts.iter().any(|part| name.contains(part))
}
