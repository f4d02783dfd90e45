//! How a broker connects to another, and proves that it is a broker (decision 0022).
//!
//! Where security is required, a broker presents a server certificate from the cluster's built-in CA.
//! Otherwise the broker logs in by SASL/PLAIN with a random token, whose digest it has published in its
//! broker registration. A token needs no cluster secret, and no TLS, so replication can use `sendfile`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use loggos_boxed::boxed;
use loggos_client::connection::{Connection, Responder};
use loggos_client::{ClientError, ConnectionError, Security};
use loggos_dial::PeerCheck;
use loggos_protocol::ids::BrokerId;
use loggos_trust::client::{ConfigError, Sasl};
use loggos_trust::password::Password;
use loggos_trust::sasl::scram::Hash;
use loggos_trust::{Mode, Trust};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::authentication::ReloadableConfigs;
use crate::listeners::{ListenerSpec, SecurityProtocol};
use crate::metadata::{BrokerView, ClusterView, Metadata};
use loggos_config::scope::Scope;
use loggos_config::{Configs, LISTENER_KEYS, keys};

/// The SASL/PLAIN user name with which a broker logs in to another broker. The password is the broker's
/// random token.
pub const TOKEN_USER: &str = "loggos:broker";
/// The prefix of the client id on connections between brokers. The prefix proves nothing, but only a client
/// with this prefix may try to log in with a broker's random token.
pub const CLIENT_ID_PREFIX: &str = "broker-";
/// When a peer logs in with an unknown broker token, this broker waits this long for a broker registration
/// with the token's digest to appear in its metadata.
const REGISTRATION_DEADLINE: Duration = Duration::from_secs(1);

/// What a broker uses to authenticate to other brokers when it has no certificate from the cluster's built-in
/// CA: a random login token, and perhaps the inter-broker listener's keystore.
pub struct BrokerCredentials {
    token: Password,
    /// The TLS settings from the inter-broker listener's own keystore and truststore.
    own_tls: Option<Security>,
    /// Whether this broker's login token must be kept from strangers. That is so if the cluster restricts
    /// access, so that the token grants more than an anonymous client has.
    is_token_secret: bool,
}

impl BrokerCredentials {
    pub fn new(configs: &Arc<ReloadableConfigs>, listeners: &[ListenerSpec]) -> Result<Self, ConfigError> {
        let listener = listeners
            .iter()
            .find(|spec| spec.is_inter_broker && spec.protocol.is_some_and(SecurityProtocol::has_tls));
        let own_tls =
            listener.map(|listener| own_tls(Arc::clone(configs), listener.name.clone())).transpose()?;

        let token = BASE64_STANDARD.encode(rand::random::<[u8; 24]>()).into();
        Ok(Self { token, own_tls, is_token_secret: restricts_access(&configs.start, listeners) })
    }

    /// The SHA-256 digest of this broker's login token. The broker publishes the digest in its registration,
    /// so that other brokers can verify the token.
    pub fn token_digest(&self) -> String {
        digest(&self.token)
    }
}

/// Whether ACLs, or a listener's logins or certificates, may keep a client out.
fn restricts_access(configs: &Configs, listeners: &[ListenerSpec]) -> bool {
    let authorizer = configs.get(keys::broker::authorizer_class_name.name);
    let mut protocols = listeners.iter().filter_map(|listener| listener.protocol);
    authorizer.is_some_and(|name| !name.is_empty())
        || protocols.any(|protocol| protocol != SecurityProtocol::Plaintext)
}

/// The client-side TLS settings for connections to other brokers, from the keystore and truststore of
/// `listener`. They are reloaded when the stores or their passwords change.
fn own_tls(configs: Arc<ReloadableConfigs>, listener: String) -> Result<Security, ConfigError> {
    let load = move |configs: &Configs| {
        let scope = Scope::new(configs, &listener);
        let names = LISTENER_KEYS.iter().map(|key| key.name).filter(|name| is_for_clients(name));
        let pairs = names.filter_map(|name| Some((name, scope.store_setting(name)?)));
        Security::from_properties(&pairs.chain([("security.protocol", "SSL")]).collect::<Vec<_>>())
    };

    let loaded = Mutex::new((configs.start.clone(), load(&configs.start)?));
    Ok(Security::tls_with(move || {
        let mut loaded = loaded.lock();
        // Use the current configs if they have changed and are usable. Otherwise keep the last TLS settings,
        // without logging: the listener reloads the same stores, and logs the failure.
        if let Ok(current) = configs.current()
            && current != loaded.0
            && let Ok(security) = load(&current)
        {
            *loaded = (current, security);
        }
        loaded.1.settings().tls
    }))
}

fn is_for_clients(config: &str) -> bool {
    config.starts_with("ssl.")
        && !["ssl.client.auth", "ssl.crl.location", "ssl.principal.mapping.rules"].contains(&config)
}

fn digest(token: &Password) -> String {
    BASE64_STANDARD.encode(Hash::Sha256.digest(token.expose().as_bytes()))
}

/// Why the link to a broker may be bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkSymptom {
    /// A response is late.
    Silence,
    /// A new connection has failed.
    NoConnection,
}

/// The brokers to which a connection has failed or a response is late, until the link prober picks them up
/// and tests the network links.
#[derive(Default)]
struct Suspects {
    symptoms: Mutex<BTreeMap<BrokerId, LinkSymptom>>,
    added: Notify,
}

/// Opens connections to the brokers of this cluster, as one of its servers.
#[derive(Clone)]
pub struct Dialer {
    me: BrokerId,
    metadata: Metadata,
    trust: Trust,
    credentials: Arc<BrokerCredentials>,
    suspects: Arc<Suspects>,
}

impl Dialer {
    pub fn new(me: BrokerId, metadata: Metadata, trust: Trust, credentials: BrokerCredentials) -> Self {
        Self { me, metadata, trust, credentials: Arc::new(credentials), suspects: Arc::default() }
    }

    /// The id of this broker, which opens the connections.
    pub const fn me(&self) -> BrokerId {
        self.me
    }

    /// Asks the link prober to test the network link to `broker`, because of `symptom`. Only a failed test
    /// marks a link as bad, so a false alarm does no harm.
    pub fn suspect(&self, broker: BrokerId, symptom: LinkSymptom) {
        let mut symptoms = self.suspects.symptoms.lock();
        let worst = symptoms.entry(broker).or_insert(symptom);
        *worst = symptom.max(*worst);
        self.suspects.added.notify_one();
    }

    /// Waits until `suspect` has been called, and takes the suspected brokers, each with its worst symptom.
    /// Cancel-safe.
    pub(crate) async fn suspects(&self) -> BTreeMap<BrokerId, LinkSymptom> {
        self.suspects.added.notified().await;
        std::mem::take(&mut *self.suspects.symptoms.lock())
    }

    /// Connects to a live broker's inter-broker listener.
    #[boxed]
    pub async fn connect(&self, broker: BrokerId, deadline: Instant) -> Result<Connection, ClientError> {
        let absent = || ClientError::Unreachable { last: ConnectionError::UnknownBroker(broker) };
        let peer = self.metadata.view().brokers.get(&broker).cloned().ok_or_else(absent)?;
        let client_id = self.client_id();
        let responder = Responder::new(self.metadata.view().cluster_id.clone(), Some(broker));
        let (address, expected) = (&peer.replication, Some(&responder));

        if let Some(security) = self.by_certificate(&[&peer]) {
            let opened = Connection::open_expecting(address, &client_id, &security, expected, deadline).await;
            // If connecting with the built-in CA's certificate fails, fall through to the token login below,
            // unless the cluster requires security. The peer may use a keystore of its own, and not know the
            // built-in CA.
            if opened.is_ok() || self.trust.mode() == Mode::Required {
                return opened;
            }
        }

        let security = self.by_token(&[&peer]);
        let has_tls = security.settings().tls.is_some();
        let check = PeerCheck::Ids { has_tls, sends_secret: self.credentials.is_token_secret };
        let expected = if check.allows_remembered() { expected } else { None };
        Connection::open_expecting(address, &client_id, &security, expected, deadline).await
    }

    /// The client id for connections to other brokers. A client that uses the settings of
    /// [`security`](Self::security) must send this id, or its token login is refused.
    pub fn client_id(&self) -> String {
        format!("{CLIENT_ID_PREFIX}{}", self.me)
    }

    /// The TLS and SASL settings for a client inside this broker that may connect to any live broker. They
    /// use this server's certificate if the cluster requires security or its brokers expect TLS, and
    /// otherwise the broker's login token.
    pub fn security(&self) -> Security {
        let view = self.metadata.view();
        let peers: Vec<_> = view.brokers.values().collect();
        self.by_certificate(&peers).unwrap_or_else(|| self.by_token(&peers))
    }

    fn by_certificate(&self, peers: &[&BrokerView]) -> Option<Security> {
        let applies = self.trust.mode() == Mode::Required || expect_tls(peers);
        if !applies {
            return None;
        }

        let trust = self.trust.clone();
        let first = self.trust.credentials()?;
        // The cluster's secret may be rotated while the client lives, so each connection uses the current
        // credentials.
        Some(Security::tls_with(move || Some(trust.credentials().as_ref().unwrap_or(&first).client_config())))
    }

    fn by_token(&self, peers: &[&BrokerView]) -> Security {
        let transport = match &self.credentials.own_tls {
            Some(tls) if expect_tls(peers) => tls.clone(),
            _ => Security::default(),
        };

        transport.with_sasl(Sasl::plain(TOKEN_USER, self.credentials.token.expose()))
    }

    /// Whether `token`, which a peer has sent as its password, matches the token digest in a live broker's
    /// registration. Waits briefly, in case the peer has only just registered.
    #[boxed]
    pub async fn is_registered(&self, token: &Password) -> bool {
        // The comparison need not take constant time: it can reveal only a digest of a random token.
        let digest = Some(digest(token));
        let has_it =
            |view: &ClusterView| view.brokers.values().any(|broker| broker.endpoints.token_digest == digest);
        self.metadata.wait_for(REGISTRATION_DEADLINE, has_it).await.is_some()
    }
}

fn expect_tls(peers: &[&BrokerView]) -> bool {
    let mut protocols =
        peers.iter().filter_map(|peer| SecurityProtocol::from_name(&peer.endpoints.for_brokers()?.protocol));
    protocols.any(SecurityProtocol::has_tls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_a_secret_wherever_a_client_could_be_kept_out() {
        let open = ListenerSpec::default_at(([127, 0, 0, 1], 9092).into(), None);
        let with_login = ListenerSpec { protocol: Some(SecurityProtocol::SaslPlaintext), ..open.clone() };
        let authorizer = |name: &str| Configs::from([("authorizer.class.name".to_owned(), name.to_owned())]);

        let only_open = [open.clone()];
        assert!(!restricts_access(&Configs::new(), &only_open));
        assert!(!restricts_access(&authorizer(""), &only_open));
        assert!(restricts_access(&authorizer(keys::broker::STANDARD_AUTHORIZER), &only_open));
        assert!(restricts_access(&Configs::new(), &[open, with_login]));
    }
}
