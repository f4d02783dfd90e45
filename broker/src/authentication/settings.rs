//! One listener's TLS and SASL settings, read and checked before the broker joins its cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_trust::issuer::{Issuer, KeySource};
use loggos_trust::jaas;
use loggos_trust::jwt::Validator;
use loggos_trust::keystore::TrustStore;
use loggos_trust::password::Password;
use loggos_trust::principal::MappingRules;
use loggos_trust::sasl::Mechanism;

use super::tls::Tls;
use crate::config::Configs;
use crate::config::scope::{self, Scope};
use crate::listeners::{ListenerSpec, Protocol};

/// The HTTP port's name in `listener.name.…`.
const HTTP: &str = "HTTP";
const ENABLED: &str = "sasl.enabled.mechanisms";
const ISSUER: &str = "sasl.oauthbearer.expected.issuer";
const AUDIENCE: &str = "sasl.oauthbearer.expected.audience";
const JWKS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";

pub(crate) struct Settings {
    pub name: Arc<str>,
    /// `None` follows the cluster's mode.
    pub protocol: Option<Protocol>,
    pub is_inter_broker: bool,
    /// The enabled mechanisms, each with the time that a login lasts.
    pub mechanisms: BTreeMap<Mechanism, Option<Duration>>,
    /// The largest frame before a login.
    pub frame_limit: usize,
    pub(super) failure_delay: Duration,
    pub(super) tls: Option<Tls>,
    pub(super) mapping: MappingRules,
    pub(super) fixed_users: BTreeMap<String, Password>,
    pub(super) issuer: Option<Issuer>,
}

impl Settings {
    /// The settings of each listener in order, and then the HTTP port's.
    pub fn read_all(
        configs: &Configs,
        listeners: &[ListenerSpec],
        expects_secret: bool,
    ) -> Result<Vec<Self>, String> {
        let http =
            ListenerSpec { name: HTTP.to_owned(), ..ListenerSpec::default_at(([0; 4], 0).into(), None) };
        let all = || listeners.iter().chain([&http]);
        for (name, (listener, _)) in configs.keys().filter_map(|name| Some((name, scope::split(name)?))) {
            if !all().any(|spec| spec.name.eq_ignore_ascii_case(listener)) {
                return Err(format!("--set {name}: there is no listener '{listener}' in --set listeners"));
            }
        }
        let read = |spec: &ListenerSpec| {
            let settings = Self::read(spec, Scope::new(configs, &spec.name))?;
            let lacks_certificates = settings.tls.as_ref().is_some_and(|tls| tls.config(None).is_none());
            if lacks_certificates && spec.protocol.is_some() && !expects_secret {
                return Err("TLS needs --secret, or ssl.keystore.location and, for client certificates, \
                            ssl.truststore.location"
                    .to_owned());
            }
            Ok(settings)
        };
        all().map(|spec| read(spec).map_err(|why| format!("listener {}: {why}", spec.name))).collect()
    }

    fn read(spec: &ListenerSpec, scope: Scope<'_>) -> Result<Self, String> {
        // The general setting doesn't apply where clients have another way to log in (KIP-684).
        let client_auth = match spec.protocol {
            Some(Protocol::SaslSsl) => scope.own("ssl.client.auth").unwrap_or("none"),
            None if spec.name == HTTP => scope.own("ssl.client.auth").unwrap_or("requested"),
            _ => scope.text("ssl.client.auth"),
        };
        let tls =
            spec.protocol.is_none_or(Protocol::has_tls).then(|| Tls::load(&spec.name, scope, client_auth));
        let enabled = match spec.protocol {
            Some(protocol) if !protocol.has_sasl() => Vec::new(),
            None if spec.name == HTTP && scope.own(ENABLED).is_none() => {
                default_mechanisms(has_oauth(scope, ISSUER) && has_oauth(scope, AUDIENCE))
            }
            _ => mechanisms(scope)?,
        };
        let issuer =
            enabled.contains(&Mechanism::OAuthBearer).then(|| issuer(scope.of(Mechanism::OAuthBearer)));
        let lifetime =
            |mechanism| Duration::from_millis(scope.of(mechanism).number("connections.max.reauth.ms"));
        let mapping = scope.text("ssl.principal.mapping.rules").parse();
        Ok(Self {
            name: spec.name.as_str().into(),
            protocol: spec.protocol,
            is_inter_broker: spec.is_inter_broker,
            mechanisms: enabled
                .into_iter()
                .map(|one| (one, Some(lifetime(one)).filter(|time| !time.is_zero())))
                .collect(),
            frame_limit: scope.number("sasl.server.max.receive.size") as usize,
            failure_delay: Duration::from_millis(scope.number("connection.failed.authentication.delay.ms")),
            tls: tls.transpose()?,
            mapping: mapping.map_err(|why| format!("ssl.principal.mapping.rules: {why}"))?,
            fixed_users: fixed_users(scope.of(Mechanism::Plain))?,
            issuer: issuer.transpose()?,
        })
    }

    /// Whether its configs let clients in that neither log in nor have a certificate.
    pub fn admits_anonymous(&self) -> bool {
        match self.protocol {
            None | Some(Protocol::Plaintext) => true,
            Some(protocol) => {
                !protocol.has_sasl() && !self.tls.as_ref().is_some_and(Tls::requires_certificate)
            }
        }
    }
}

fn mechanisms(scope: Scope<'_>) -> Result<Vec<Mechanism>, String> {
    let supported = Mechanism::ALL.map(Mechanism::name).join(", ");
    let named = |name| {
        Mechanism::from_name(name).ok_or_else(|| format!("{ENABLED}: {name} is not one of {supported}"))
    };
    let names = scope.list(ENABLED);
    let wants_oauth = [ISSUER, AUDIENCE, JWKS_URL].iter().any(|name| has_oauth(scope, name));
    if names.is_empty() {
        Ok(default_mechanisms(wants_oauth))
    } else {
        names.into_iter().map(named).collect()
    }
}

fn has_oauth(scope: Scope<'_>, name: &str) -> bool {
    scope.of(Mechanism::OAuthBearer).get(name).is_some()
}

fn default_mechanisms(with_oauth: bool) -> Vec<Mechanism> {
    Mechanism::ALL
        .into_iter()
        .filter(|mechanism| with_oauth || *mechanism != Mechanism::OAuthBearer)
        .collect()
}

fn fixed_users(scope: Scope<'_>) -> Result<BTreeMap<String, Password>, String> {
    let module = scope.get("sasl.jaas.config").map(jaas::parse).transpose();
    let options = module
        .map_err(|why| format!("sasl.jaas.config: {why}"))?
        .into_iter()
        .flat_map(|module| module.options);
    Ok(options
        .filter_map(|(key, password)| Some((key.strip_prefix("user_")?.to_owned(), password)))
        .collect())
}

fn issuer(scope: Scope<'_>) -> Result<Issuer, String> {
    if let Some(missing) = [ISSUER, AUDIENCE].iter().find(|name| scope.text(name).is_empty()) {
        return Err(format!("OAUTHBEARER needs {missing}, so that tokens meant for others are refused"));
    }
    let url = scope.get(JWKS_URL).unwrap_or_else(|| scope.text(ISSUER));
    match url.split_once(':') {
        Some(("https" | "file", _)) => {}
        Some(("http", _)) => {
            tracing::warn!(url, "the OAuth issuer's keys are fetched without TLS; prefer https")
        }
        _ => {
            return Err(format!(
                "'{url}' is no https, http or file URL; set {JWKS_URL} to the issuer's keys"
            ));
        }
    }
    let truststore = TrustStore::from_config(&|name| scope.store_setting(name).map(str::to_owned));
    let roots = truststore.and_then(|store| store.as_ref().map(TrustStore::certificates).transpose());
    let source = KeySource {
        jwks_url: scope.get(JWKS_URL).map(str::to_owned),
        roots: roots.map_err(|error| error.to_string())?.unwrap_or_default(),
        refresh_interval: Duration::from_millis(scope.number("sasl.oauthbearer.jwks.endpoint.refresh.ms")),
    };
    let validator = Validator {
        issuer: scope.text(ISSUER).to_owned(),
        audiences: scope.list(AUDIENCE).into_iter().map(str::to_owned).collect(),
        subject_claim: scope.text("sasl.oauthbearer.sub.claim.name").to_owned(),
        clock_skew: scope.number("sasl.oauthbearer.clock.skew.seconds") as i64,
    };
    Ok(Issuer::new(validator, source))
}
