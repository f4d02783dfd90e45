//! One listener's TLS and SASL settings, read and checked before the broker joins its cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_trust::issuer::{Issuer, KeySource};
use loggos_trust::jaas::{self, JaasError};
use loggos_trust::jwt::Validator;
use loggos_trust::keystore::{Problem, StoreError, TrustStore};
use loggos_trust::password::Password;
use loggos_trust::principal::{MappingRules, RuleError};
use loggos_trust::sasl::Mechanism;
use loggos_trust::verifier::ServerCertificate;
use rustls::pki_types::CertificateDer;

use super::ReloadableConfigs;
use super::tls::{ListenerTls, TlsError};
use crate::listeners::{ListenerSpec, SecurityProtocol};
use loggos_config::ClientAuth;
use loggos_config::keys::{broker, listener as key};
use loggos_config::scope::{self, Scope};

/// The listener name with which configs address the HTTP port, as in `listener.name.http.ssl.client.auth`.
const HTTP: &str = "HTTP";
const ENABLED: &str = key::sasl_enabled_mechanisms.name;
const ISSUER: &str = key::sasl_oauthbearer_expected_issuer.name;
const AUDIENCE: &str = key::sasl_oauthbearer_expected_audience.name;
const JWKS_URL: &str = key::sasl_oauthbearer_jwks_endpoint_url.name;
const JAAS: &str = key::sasl_jaas_config.name;
const CLIENT_AUTH: &str = key::ssl_client_auth.name;

#[derive(Debug, thiserror::Error)]
pub enum AuthenticationConfigError {
    #[error("--set {config}: there is no listener '{listener}' in --set listeners")]
    UnknownListener { config: String, listener: String },
    #[error("listener {0}: {1}")]
    Listener(String, #[source] Box<SettingsError>),
}

impl AuthenticationConfigError {
    /// Whether this error says that a keystore's certificate has expired, or is not valid yet.
    pub fn is_about_dates(&self) -> bool {
        let Self::Listener(_, error) = self else { return false };
        matches!(&**error, SettingsError::Tls(TlsError::Store(error)) if error.is_about_dates())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(
        "TLS needs --secret, or ssl.keystore.location and, for client certificates, ssl.truststore.location"
    )]
    NoCertificates,
    #[error("ssl.principal.mapping.rules: {0}")]
    Rules(#[from] RuleError),
    #[error("{JAAS}: {0}")]
    Jaas(#[from] JaasError),
    #[error("{ENABLED}: {0} is not one of {supported}", supported = Mechanism::ALL.map(Mechanism::name).join(", "))]
    UnknownMechanism(String),
    #[error("OAUTHBEARER needs {ISSUER}, so that tokens meant for others are refused")]
    NoIssuer,
    #[error("'{0}' is no https, http or file URL; set {JWKS_URL} to the issuer's keys")]
    KeysUrl(String),
    #[error("the OAuth issuer's truststore: {0}")]
    IssuerTruststore(#[from] StoreError),
}

/// One listener's security protocol, TLS and SASL settings.
pub struct AuthenticationSettings {
    pub name: Arc<str>,
    /// The listener's security protocol. `None` for the default listener and the HTTP port, which accept
    /// plaintext and anonymous clients until the operator makes security required in the cluster.
    pub protocol: Option<SecurityProtocol>,
    pub is_inter_broker: bool,
    /// The enabled SASL mechanisms, each with its session lifetime (`connections.max.reauth.ms`).
    pub mechanisms: BTreeMap<Mechanism, Option<Duration>>,
    /// The largest request that is accepted before authentication.
    pub frame_limit: usize,
    /// This listener's own connection limits (this field and the next), which apply besides the broker-wide
    /// limits.
    pub max_connections: Option<usize>,
    pub max_connection_creation_rate: Option<u32>,
    pub(super) failure_delay: Duration,
    pub(super) tls: Option<ListenerTls>,
    pub(super) mapping: MappingRules,
    pub(super) fixed_users: BTreeMap<String, Password>,
    /// Whether PLAIN accepts only the users of the JAAS config, as in Kafka, and not the SCRAM users.
    pub(super) has_only_fixed_users: bool,
    pub(super) issuer: Option<Issuer>,
}

impl AuthenticationSettings {
    /// The settings of each listener in order, and then the HTTP port's.
    pub fn read_all(
        configs: &Arc<ReloadableConfigs>,
        listeners: &[ListenerSpec],
        expects_secret: bool,
    ) -> Result<Vec<Self>, AuthenticationConfigError> {
        let http =
            ListenerSpec { name: HTTP.to_owned(), ..ListenerSpec::default_at(([0; 4], 0).into(), None) };
        let all = || listeners.iter().chain([&http]);
        for (name, (listener, _)) in configs.start.keys().filter_map(|name| Some((name, scope::split(name)?)))
        {
            if !all().any(|spec| spec.name.eq_ignore_ascii_case(listener)) {
                return Err(AuthenticationConfigError::UnknownListener {
                    config: name.clone(),
                    listener: listener.to_owned(),
                });
            }
        }

        let mut read: Vec<Self> = Vec::new();
        for spec in all() {
            let issuers = || read.iter().filter_map(|settings| settings.issuer.as_ref());
            let audience_is_optional = issuers().any(|issuer| issuer.validator().audiences.is_empty());
            let of_listener =
                |error: SettingsError| AuthenticationConfigError::Listener(spec.name.clone(), error.into());
            let settings = Self::read(spec, configs, audience_is_optional).map_err(of_listener)?;

            // A TLS listener needs a keystore, with two exceptions. A server with the cluster's secret gets a
            // certificate from the built-in CA. And a listener without a configured protocol can serve
            // plaintext.
            let lacks_certificates = settings.tls.as_ref().is_some_and(|tls| tls.config(None).is_none());
            if lacks_certificates && spec.protocol.is_some() && !expects_secret {
                return Err(of_listener(SettingsError::NoCertificates));
            }
            read.push(settings);
        }
        Ok(read)
    }

    /// Reads one listener's settings. `audience_is_optional` matters only for the HTTP port, and says that
    /// some Kafka listener has OAuth without an expected audience. Only in that case does the HTTP port
    /// enable OAuth by default without an expected audience of its own.
    fn read(
        spec: &ListenerSpec,
        configs: &Arc<ReloadableConfigs>,
        audience_is_optional: bool,
    ) -> Result<Self, SettingsError> {
        let scope = Scope::new(&configs.start, &spec.name);
        let config = scope.config();

        // A SASL_SSL listener and the HTTP port ignore the broker-wide `ssl.client.auth`, since their clients
        // can log in without a certificate. Only the listener-prefixed config counts there (KIP-684).
        let own_client_auth = scope.listener_override(key::ssl_client_auth);
        let client_auth = match spec.protocol {
            Some(SecurityProtocol::SaslSsl) => own_client_auth.unwrap_or(ClientAuth::None),
            None if spec.name == HTTP => own_client_auth.unwrap_or(ClientAuth::Requested),
            _ => config.ssl_client_auth,
        };

        let own_mechanisms: Option<Vec<String>> = scope.listener_override(key::sasl_enabled_mechanisms);
        let oauth = scope.for_mechanism(Mechanism::OAuthBearer.name());
        let has_issuer = oauth.is_set(key::sasl_oauthbearer_expected_issuer);
        let has_audience = oauth.is_set(key::sasl_oauthbearer_expected_audience);

        let tls = spec
            .protocol
            .is_none_or(SecurityProtocol::has_tls)
            .then(|| ListenerTls::load(&spec.name, configs, client_auth));

        let enabled = match spec.protocol {
            Some(protocol) if !protocol.has_sasl() => Vec::new(),
            None if spec.name == HTTP && own_mechanisms.is_none() => {
                default_mechanisms(has_issuer && (has_audience || audience_is_optional))
            }
            _ if config.sasl_enabled_mechanisms.is_empty() => default_mechanisms(
                has_issuer || has_audience || oauth.is_set(key::sasl_oauthbearer_jwks_endpoint_url),
            ),
            _ => {
                config.sasl_enabled_mechanisms.iter().map(|name| mechanism(name)).collect::<Result<_, _>>()?
            }
        };
        let issuer = enabled.contains(&Mechanism::OAuthBearer).then(|| issuer(spec, configs));

        let lifetime =
            |mechanism: Mechanism| scope.for_mechanism(mechanism.name()).config().connections_max_reauth;
        Ok(Self {
            name: spec.name.as_str().into(),
            protocol: spec.protocol,
            is_inter_broker: spec.is_inter_broker,
            mechanisms: enabled
                .into_iter()
                .map(|one| (one, Some(lifetime(one)).filter(|time| !time.is_zero())))
                .collect(),
            frame_limit: config.sasl_server_max_receive_size,
            max_connections: scope.listener_override(broker::max_connections),
            max_connection_creation_rate: scope.listener_override(broker::max_connection_creation_rate),
            failure_delay: config.connection_failed_authentication_delay,
            tls: tls.transpose()?,
            mapping: config.ssl_principal_mapping_rules.parse()?,
            fixed_users: fixed_users(scope.for_mechanism(Mechanism::Plain.name()))?,
            has_only_fixed_users: jaas_options(scope.for_mechanism(Mechanism::Plain.name()))?
                .get("fixed_users_only")
                .is_some_and(|value| !value.expose().eq_ignore_ascii_case("false")),
            issuer: issuer.transpose()?,
        })
    }

    /// The certificate in the listener's keystore; `None` without TLS, or without a keystore.
    pub fn own_certificate(&self) -> Option<ServerCertificate> {
        self.tls.as_ref()?.server_certificate()
    }

    /// Whether the listener admits clients that neither log in nor have a certificate.
    pub fn admits_anonymous(&self) -> bool {
        match self.protocol {
            None | Some(SecurityProtocol::Plaintext) => true,
            Some(protocol) => {
                !protocol.has_sasl() && !self.tls.as_ref().is_some_and(ListenerTls::requires_certificate)
            }
        }
    }
}

fn mechanism(name: &str) -> Result<Mechanism, SettingsError> {
    Mechanism::from_name(name).ok_or_else(|| SettingsError::UnknownMechanism(name.to_owned()))
}

fn default_mechanisms(with_oauth: bool) -> Vec<Mechanism> {
    Mechanism::ALL
        .into_iter()
        .filter(|mechanism| with_oauth || *mechanism != Mechanism::OAuthBearer)
        .collect()
}

fn jaas_options(scope: Scope<'_>) -> Result<BTreeMap<String, Password>, JaasError> {
    Ok(scope.config().sasl_jaas_config.as_deref().map(jaas::parse).transpose()?.unwrap_or_default().options)
}

fn fixed_users(scope: Scope<'_>) -> Result<BTreeMap<String, Password>, JaasError> {
    let options = jaas_options(scope)?.into_iter();
    Ok(options
        .filter_map(|(key, password)| Some((key.strip_prefix("user_")?.to_owned(), password)))
        .collect())
}

/// The truststore for the OAuth issuer. As in Kafka, it is set in the OAUTHBEARER module's JAAS options.
fn issuer_truststore(scope: Scope<'_>) -> Result<Option<TrustStore>, StoreError> {
    let options = jaas_options(scope).map_err(|error| StoreError::Unusable {
        origin: JAAS.to_owned(),
        problem: Problem::Unreadable(error.to_string()),
    })?;
    TrustStore::from_config(&|name| Some(options.get(name)?.expose().to_owned()))
}

fn listener_truststore(scope: Scope<'_>) -> Result<Option<TrustStore>, StoreError> {
    TrustStore::from_config(&|name| scope.store_setting(name).map(str::to_owned))
}

/// The root certificates for connecting to the OAuth issuer; empty to use the system's roots. Never uses the
/// listener's truststore, because an authority listed there is also trusted for client certificates.
fn issuer_roots(
    configs: &ReloadableConfigs,
    listener: &str,
) -> Result<Vec<CertificateDer<'static>>, StoreError> {
    let configs = configs.current()?;
    let scope = Scope::new(&configs, listener).for_mechanism(Mechanism::OAuthBearer.name());
    issuer_truststore(scope)?.map_or_else(|| Ok(Vec::new()), |own| own.certificates())
}

fn issuer(spec: &ListenerSpec, configs: &Arc<ReloadableConfigs>) -> Result<Issuer, SettingsError> {
    let listener = &spec.name;
    let scope = Scope::new(&configs.start, &spec.name).for_mechanism(Mechanism::OAuthBearer.name());
    let config = scope.config();

    let issuer = config
        .sasl_oauthbearer_expected_issuer
        .filter(|issuer| !issuer.is_empty())
        .ok_or(SettingsError::NoIssuer)?;
    if config.sasl_oauthbearer_expected_audience.is_empty() {
        tracing::warn!(
            listener,
            "{AUDIENCE} is not set, so all of the issuer's tokens without an audience log in"
        );
    }

    let url = config.sasl_oauthbearer_jwks_endpoint_url.as_deref().unwrap_or(&issuer);
    match url.split_once(':') {
        Some(("https" | "file", _)) => {}
        Some(("http", _)) => {
            tracing::warn!(url, "the OAuth issuer's keys are fetched without TLS; prefer https")
        }
        _ => return Err(SettingsError::KeysUrl(url.to_owned())),
    }

    let requests_certificates_by_default = spec.protocol.is_none() && !scope.is_set(key::ssl_client_auth);
    if url.starts_with("https:")
        && requests_certificates_by_default
        && issuer_truststore(scope)?.is_none()
        && let Some(truststore) = listener_truststore(scope)?
    {
        tracing::warn!(
            listener,
            "every client certificate from the authorities in {truststore} logs in; if they are meant for the \
             OAuth issuer only, name that file among the options of {JAAS} instead, or else set {CLIENT_AUTH}"
        );
    }

    // Read the OAuth issuer's truststore once now, so that the broker fails to start if it is unusable.
    issuer_roots(configs, listener)?;

    let configs = Arc::clone(configs);
    let listener = listener.clone();
    let source = KeySource {
        jwks_url: config.sasl_oauthbearer_jwks_endpoint_url,
        roots: Arc::new(move || issuer_roots(&configs, &listener)),
        refresh_interval: config.sasl_oauthbearer_jwks_endpoint_refresh,
    };
    let validator = Validator {
        issuer,
        audiences: config.sasl_oauthbearer_expected_audience,
        subject_claim: config.sasl_oauthbearer_sub_claim_name,
        clock_skew: config.sasl_oauthbearer_clock_skew_seconds,
    };
    Ok(Issuer::new(validator, source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_config_prefix_can_name_every_mechanism() {
        let mut names = Mechanism::ALL.map(Mechanism::name);
        names.sort_unstable();
        assert_eq!(names, scope::MECHANISMS);
    }
}
