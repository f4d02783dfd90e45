//! What a client's properties mean. Each error names the line to add or change.

use std::sync::Arc;

use loggos_boxed::boxed;
use rustls::ClientConfig;
use tokio::net::TcpStream;

use super::error::SettingsError;
use super::login::Sasl;
use super::properties::{Properties, unquote};
use super::tls;
use super::tls_error::TlsError;
use super::token::{Grant, TokenEndpoint, TokenSource};
use crate::jaas::{self, LoginModule};
use crate::password::Password;
use crate::sasl::Mechanism;
use crate::stream::Stream;

const MECHANISMS: &str = "SCRAM-SHA-512, SCRAM-SHA-256, PLAIN or OAUTHBEARER";
/// Ignoring these would weaken a check, or send a placeholder as the password.
const UNSUPPORTED: [&str; 3] = ["config.providers", "ssl.crl.location", "ssl.engine.factory.class"];

/// How to secure one connection.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Settings {
    /// `None` for plain TCP.
    pub tls: Option<Arc<ClientConfig>>,
    /// `None` for no login.
    pub sasl: Option<Sasl>,
}

impl Settings {
    pub(super) fn of(properties: &Properties) -> Result<Self, SettingsError> {
        if let Some(key) = UNSUPPORTED.into_iter().find(|key| properties.any(&[key]).is_some()) {
            return Err(SettingsError::Unsupported(key));
        }

        let has = |prefix| properties.keys().any(|key| key.starts_with(prefix));
        let (with_tls, with_sasl) = match properties.any(&["security.protocol"]) {
            None if has("sasl.") => {
                return Err(SettingsError::MissingProtocol { prefix: "sasl.", protocol: "SASL_SSL" });
            }
            None if has("ssl.") => {
                return Err(SettingsError::MissingProtocol { prefix: "ssl.", protocol: "SSL" });
            }
            None => (false, false),
            Some(protocol) => match protocol.to_uppercase().replace('-', "_").as_str() {
                "PLAINTEXT" => (false, false),
                "SSL" => (true, false),
                "SASL_PLAINTEXT" => (false, true),
                "SASL_SSL" => (true, true),
                _ => {
                    return Err(SettingsError::Invalid {
                        key: "security.protocol",
                        expected: "SASL_SSL, SSL, SASL_PLAINTEXT or PLAINTEXT",
                    });
                }
            },
        };

        let sasl = if with_sasl { Some(sasl(properties)?) } else { None };
        let tls = if with_tls { Some(tls::config(properties)?) } else { None };
        Ok(Self { tls, sasl })
    }

    /// Starts TLS, if configured, on a connection to `address` (`host:port`).
    ///
    /// # Errors
    /// The handshake fails.
    #[boxed]
    pub async fn wrap(&self, socket: TcpStream, address: &str) -> Result<Stream, TlsError> {
        match &self.tls {
            Some(config) => Box::pin(tls::handshake(socket, Arc::clone(config), address)).await,
            None => Ok(socket.into()),
        }
    }
}

/// The `sasl.*` properties together with the options of `sasl.jaas.config`.
struct LoginOptions<'a> {
    properties: &'a Properties,
    module: LoginModule,
}

fn sasl(properties: &Properties) -> Result<Sasl, SettingsError> {
    let name = properties.any(&["sasl.mechanism", "sasl.mechanisms"]).unwrap_or_default();
    let mechanism = Mechanism::from_name(&name.to_uppercase().replace('_', "-"))
        .ok_or(SettingsError::Missing { key: "sasl.mechanism", expected: MECHANISMS })?;
    let module = properties.any(&["sasl.jaas.config"]).map(jaas::parse).transpose()?.unwrap_or_default();
    let options = LoginOptions { properties, module };

    if options.get(&[], "tokenauth") == Some("true") {
        return Err(SettingsError::Unsupported("a delegation token (tokenauth in sasl.jaas.config)"));
    }
    if mechanism == Mechanism::OAuthBearer {
        return Ok(Sasl::with_token(options.token_source()?, options.extensions()?));
    }

    let user = options.require(&["sasl.username"], "username")?;
    let password = options.require(&["sasl.password"], "password")?;
    if unquote(password) != password {
        tracing::warn!("the quotes around the password in the client config count as part of it");
    }
    Ok(Sasl::with_password(mechanism, user, password))
}

impl LoginOptions<'_> {
    fn get(&self, keys: &[&str], option: &str) -> Option<&str> {
        let in_module = || self.module.options.get(option).map(Password::expose);
        self.properties.any(keys).or_else(in_module).filter(|value| !value.is_empty())
    }

    fn require(&self, keys: &[&'static str], option: &'static str) -> Result<&str, SettingsError> {
        self.get(keys, option).ok_or(SettingsError::MissingLogin { key: keys[0], option })
    }

    fn encodes_credentials(&self) -> Result<bool, SettingsError> {
        let key = "sasl.oauthbearer.header.urlencode";
        let value = self.properties.any(&[key]).unwrap_or("false").to_lowercase();
        value.parse().map_err(|_| SettingsError::Invalid { key, expected: "true or false" })
    }

    fn token_source(&self) -> Result<TokenSource, SettingsError> {
        let url = self.properties.get("sasl.oauthbearer.token.endpoint.url").unwrap_or_default();
        if let Some(path) = url.strip_prefix("file:") {
            return Ok(TokenSource::File(path.trim_prefix("//").into()));
        }
        if !url.starts_with("https://") && !url.starts_with("http://") {
            return Err(SettingsError::Missing {
                key: "sasl.oauthbearer.token.endpoint.url",
                expected: "an https: or file: URL",
            });
        }

        let id = ["sasl.oauthbearer.client.id", "sasl.oauthbearer.client.credentials.client.id"];
        let secret = ["sasl.oauthbearer.client.secret", "sasl.oauthbearer.client.credentials.client.secret"];
        // Java has the issuer's truststore among the module's options, librdkafka under `https.ca.*`.
        let roots =
            tls::read_truststore(&|key| self.get(&[&key.replace("ssl.", "https.")], key).map(str::to_owned))?;
        Ok(TokenSource::Endpoint(Arc::new(TokenEndpoint::new(Grant {
            url: url.to_owned(),
            client_id: self.require(&id, "clientId")?.to_owned(),
            client_secret: self.require(&secret, "clientSecret")?.into(),
            encodes_credentials: self.encodes_credentials()?,
            scope: self.get(&["sasl.oauthbearer.scope"], "scope").map(str::to_owned),
            roots: roots.unwrap_or_default(),
        }))))
    }

    fn extensions(&self) -> Result<Vec<(String, String)>, SettingsError> {
        let in_module = self.module.options.iter();
        let mut pairs: Vec<_> = in_module
            .filter_map(|(name, value)| Some((name.strip_prefix("extension_")?, value.expose())))
            .collect();
        for pair in
            self.properties.get("sasl.oauthbearer.extensions").unwrap_or_default().split_terminator(',')
        {
            pairs.push(pair.split_once('=').ok_or(SettingsError::Invalid {
                key: "sasl.oauthbearer.extensions",
                expected: "NAME=VALUE,...",
            })?);
        }

        Ok(pairs.into_iter().map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn id_and_secret_are_form_encoded_on_request() {
        use std::io::{BufRead, BufReader};

        use base64::prelude::{BASE64_STANDARD, Engine};

        for (value, expected) in [("TRUE", "a%3Ab:%2B+%25%C3%BC"), ("", "a:b:+ %ü")] {
            let issuer = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
            let text = format!(
                "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.header.urlencode={value}\n\
                 sasl.oauthbearer.client.id=a:b\nsasl.oauthbearer.client.secret=+ %ü\n\
                 sasl.oauthbearer.token.endpoint.url=http://{}/",
                issuer.local_addr().expect("an address")
            );
            let head = std::thread::spawn(move || {
                let lines = BufReader::new(issuer.accept().expect("a request").0).lines();
                lines.map_while(Result::ok).take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
            });
            let settings = Settings::of(&Properties::parse(text.as_bytes()).expect("valid")).expect("valid");
            assert!(settings.sasl.expect("a login").http_authorization().await.is_err());
            let head = head.join().expect("it has read the request");
            assert!(head.contains(&format!("Basic {}", BASE64_STANDARD.encode(expected))), "{head}");
        }
    }

    #[test]
    fn an_incomplete_file_is_rejected_with_the_missing_line() {
        let sasl = "security.protocol=sasl_plaintext\nsasl.mechanism";
        for (text, expected) in [
            ("security.protocl=SASL_SSL\nsasl.username=a".to_owned(), "add security.protocol=SASL_SSL"),
            ("security.protocol=TLS".to_owned(), "security.protocol must be"),
            (format!("{sasl}=GSSAPI"), "set sasl.mechanism to"),
            (format!("{sasl}=PLAIN\nsasl.username=a"), "set sasl.password"),
            (format!("{sasl}=PLAIN\nsasl.jaas.config=a.B required\n username=a;"), "a continued line"),
            (format!("{sasl}=OAUTHBEARER"), "token.endpoint.url"),
            (
                "security.protocol=SSL\nssl.ca.location=absent.pem".to_owned(),
                "ssl.ca.location=absent.pem: No such",
            ),
            ("config.providers=env".to_owned(), "config.providers is not supported"),
        ] {
            let error =
                Settings::of(&Properties::parse(text.as_bytes()).expect(&text)).expect_err(&text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
