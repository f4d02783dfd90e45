//! What a client's properties mean. Each error names the line to add or change.

use std::sync::Arc;

use rustls::ClientConfig;
use tokio::net::TcpStream;

use super::login::Sasl;
use super::properties::{Properties, unquote};
use super::tls;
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
    pub(super) fn of(properties: &Properties) -> Result<Self, String> {
        if let Some(key) = properties.keys().find(|key| UNSUPPORTED.contains(key)) {
            return Err(format!("{key} is not supported"));
        }
        let has = |prefix| properties.keys().any(|key| key.starts_with(prefix));
        let (with_tls, with_sasl) = match properties.any(&["security.protocol"]) {
            None if has("sasl.") => {
                return Err("it has sasl.* settings: add security.protocol=SASL_SSL".to_owned());
            }
            None if has("ssl.") => return Err("it has ssl.* settings: add security.protocol=SSL".to_owned()),
            None => (false, false),
            Some(protocol) => match protocol.to_uppercase().replace('-', "_").as_str() {
                "PLAINTEXT" => (false, false),
                "SSL" => (true, false),
                "SASL_PLAINTEXT" => (false, true),
                "SASL_SSL" => (true, true),
                _ => {
                    return Err(
                        "security.protocol must be SASL_SSL, SSL, SASL_PLAINTEXT or PLAINTEXT".to_owned()
                    );
                }
            },
        };
        let sasl = with_sasl.then(|| sasl(properties)).transpose()?;
        Ok(Self { tls: with_tls.then(|| tls::config(properties)).transpose()?, sasl })
    }

    /// Starts TLS, if configured, on a connection to `address` (`host:port`).
    ///
    /// # Errors
    /// A sentence with the cause and the remedy.
    pub async fn wrap(&self, socket: TcpStream, address: &str) -> Result<Stream, String> {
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

fn sasl(properties: &Properties) -> Result<Sasl, String> {
    let name = properties.any(&["sasl.mechanism", "sasl.mechanisms"]).unwrap_or_default();
    let mechanism = Mechanism::from_name(&name.to_uppercase().replace('_', "-"))
        .ok_or_else(|| format!("set sasl.mechanism to {MECHANISMS}"))?;
    let module = properties.any(&["sasl.jaas.config"]).map(jaas::parse).transpose();
    let module = module.map_err(|error| format!("sasl.jaas.config: {error}"))?.unwrap_or_default();
    let options = LoginOptions { properties, module };
    if options.get(&[], "tokenauth") == Some("true") {
        return Err("sasl.jaas.config: delegation tokens (tokenauth) are not supported".to_owned());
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

    fn require(&self, keys: &[&str], option: &str) -> Result<&str, String> {
        self.get(keys, option).ok_or_else(|| {
            format!("set {}, or {option}=\"...\" in sasl.jaas.config (a continued line ends in \\)", keys[0])
        })
    }

    fn token_source(&self) -> Result<TokenSource, String> {
        let url = self.properties.get("sasl.oauthbearer.token.endpoint.url").unwrap_or_default();
        if let Some(path) = url.strip_prefix("file:") {
            return Ok(TokenSource::File(path.strip_prefix("//").unwrap_or(path).into()));
        }
        if !url.starts_with("https://") && !url.starts_with("http://") {
            return Err("set sasl.oauthbearer.token.endpoint.url to an https: or file: URL".to_owned());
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
            scope: self.get(&["sasl.oauthbearer.scope"], "scope").map(str::to_owned),
            roots: roots.unwrap_or_default(),
        }))))
    }

    fn extensions(&self) -> Result<Vec<(String, String)>, String> {
        let in_module = self.module.options.iter();
        let mut pairs: Vec<_> = in_module
            .filter_map(|(name, value)| Some((name.strip_prefix("extension_")?, value.expose())))
            .collect();
        for pair in
            self.properties.get("sasl.oauthbearer.extensions").unwrap_or_default().split_terminator(',')
        {
            pairs.push(pair.split_once('=').ok_or("sasl.oauthbearer.extensions must be NAME=VALUE,...")?);
        }
        Ok(pairs.into_iter().map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_file_is_refused_with_the_missing_line() {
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
            let error = Settings::of(&Properties::parse(text.as_bytes()).expect(&text)).expect_err(&text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
