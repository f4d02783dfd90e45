//! Everything that a user's client needs, written for each family of clients. Pure.

use std::borrow::Cow;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use encoding_rs::{Encoding, UTF_8};
use loggos_trust::client::properties::escape;
use loggos_trust::jaas::quote;
use loggos_trust::password::Password;
use serde_json::json;

const MECHANISM: &str = "SCRAM-SHA-512";
const JAVA_PACKAGE: &str = "org.apache.kafka.common.security";
/// The properties in which Java's file holds the authority and the user's certificate.
pub const JAVA_AUTHORITY: &str = "ssl.truststore.certificates";
pub const JAVA_CERTIFICATE: &str = "ssl.keystore.certificate.chain";
/// The extensions of the PEM files.
pub const AUTHORITY: &str = "ca.pem";
pub const CERTIFICATE: &str = "crt.pem";
const KEY: &str = "key.pem";
const GUESSED_TARGETS: &str = "# The targets are guesses: check that they name each server's HTTP port.";

/// A family of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Format {
    /// NAME.properties, for Java clients and kafka-*.sh
    Java,
    /// NAME.conf, for kcat -F and other librdkafka clients
    #[value(alias = "kcat")]
    Librdkafka,
    /// NAME.env, with KAFKA_* variables
    Env,
    /// NAME.scrape.yml, for Prometheus
    Prometheus,
}

impl Format {
    /// The end of its file's name.
    pub const fn extension(self) -> &'static str {
        match self {
            Self::Java => "properties",
            Self::Librdkafka => "conf",
            Self::Env => "env",
            Self::Prometheus => "scrape.yml",
        }
    }
}

pub enum Login {
    /// By SCRAM.
    Password(Password),
    /// By a client certificate, in PEM.
    Certificate { chain: String, key: Password },
    /// By a token from this endpoint.
    OAuth { url: String, client_id: String, secret: Password },
}

/// A client's settings.
pub struct Profile {
    pub user: String,
    pub login: Login,
    pub brokers: Vec<String>,
    /// The servers' HTTP addresses.
    pub http_addresses: Vec<String>,
    /// Brokers don't tell their HTTP ports, so only that of a lone server on this machine is known.
    pub are_http_ports_guessed: bool,
    pub is_tls: bool,
    /// The authorities to trust, in PEM; the system's if `None`.
    pub authority: Option<String>,
    pub group: Option<String>,
    /// Whether the client is a Connect worker, whose connectors' clients don't inherit its settings.
    pub is_connect_worker: bool,
}

pub struct File {
    pub path: PathBuf,
    pub text: Password,
    /// Java reads properties as Latin-1, so such a file keeps that encoding. UTF-16 is saved as UTF-8.
    pub encoding: &'static Encoding,
    pub purpose: &'static str,
}

impl File {
    /// The text as it is saved.
    pub fn bytes(&self) -> Cow<'_, [u8]> {
        let (bytes, _, _) = self.encoding.encode(self.text.expose());
        bytes
    }
}

type Lines = Vec<(&'static str, String)>;

impl Profile {
    /// The file at `path`, followed by those that it refers to.
    pub fn files(&self, format: Format, path: &Path) -> Result<Vec<File>, Unquotable> {
        let mut files = if format == Format::Java { Vec::new() } else { self.pem_files(path) };
        let (lines, purpose): (Vec<String>, _) = match format {
            Format::Java => (
                self.java_file(),
                "addresses, certificate and login, for Java clients, kafka-*.sh and --client-config",
            ),
            Format::Librdkafka => (
                self.librdkafka(path).iter().map(|(key, value)| format!("{key}={value}")).collect(),
                "addresses and login, for kcat -F and other librdkafka clients",
            ),
            Format::Env => (
                self.librdkafka(path)
                    .iter()
                    .map(|(key, value)| variable(key, value))
                    .collect::<Result<_, _>>()?,
                "addresses and login, as environment variables",
            ),
            Format::Prometheus if self.are_http_ports_guessed => (
                vec![GUESSED_TARGETS.to_owned(), self.prometheus(path)],
                "a scrape job for Prometheus; its targets are guesses, so check that they name each server's \
                 HTTP port",
            ),
            Format::Prometheus => (vec![self.prometheus(path)], "a scrape job for Prometheus"),
        };

        let text = format!(
            "# The credentials of User:{}. Keep this file private.\n{}\n",
            self.user,
            lines.join("\n")
        );
        files.insert(0, File { path: path.to_owned(), text: text.into(), encoding: UTF_8, purpose });
        Ok(files)
    }

    /// The lines that are equal for all Kafka clients.
    fn shared(&self) -> Lines {
        let sasl = if self.is_tls { "SASL_SSL" } else { "SASL_PLAINTEXT" };
        let lines: &[_] = match &self.login {
            Login::Password(_) => &[("security.protocol", sasl), ("sasl.mechanism", MECHANISM)],
            Login::Certificate { .. } => &[("security.protocol", "SSL")],
            Login::OAuth { url, .. } => &[
                ("security.protocol", sasl),
                ("sasl.mechanism", "OAUTHBEARER"),
                ("sasl.oauthbearer.token.endpoint.url", url.as_str()),
            ],
        };

        let lines = lines.iter().map(|(key, value)| (*key, (*value).to_owned()));
        [("bootstrap.servers", self.brokers.join(","))].into_iter().chain(lines).collect()
    }

    /// The properties for Java, which refer to no file.
    pub fn java(&self) -> Lines {
        let mut lines = self.shared();
        let jaas =
            |module, options| ("sasl.jaas.config", format!("{JAVA_PACKAGE}.{module} required {options};"));
        match &self.login {
            Login::Password(password) => {
                let options = format!("username={} password={}", quote(&self.user), quote(password.expose()));
                lines.push(jaas("scram.ScramLoginModule", options));
            }
            Login::Certificate { chain, key } => lines.extend([
                ("ssl.keystore.type", "PEM".to_owned()),
                (JAVA_CERTIFICATE, chain.clone()),
                ("ssl.keystore.key", key.expose().to_owned()),
            ]),
            Login::OAuth { client_id, secret, .. } => {
                let options =
                    format!("clientId={} clientSecret={}", quote(client_id), quote(secret.expose()));
                let handler = format!("{JAVA_PACKAGE}.oauthbearer.OAuthBearerLoginCallbackHandler");
                lines.push(jaas("oauthbearer.OAuthBearerLoginModule", options));
                lines.push(("sasl.login.callback.handler.class", handler));
            }
        }

        lines.extend(self.group.clone().map(|group| ("group.id", group)));
        if let Some(pem) = &self.authority {
            lines.extend([("ssl.truststore.type", "PEM".to_owned()), (JAVA_AUTHORITY, pem.clone())]);
        }
        lines
    }

    fn java_file(&self) -> Vec<String> {
        let lines = self.java();
        let line = |prefix, (key, value): &(_, String)| format!("{prefix}{key}={}", escape(value));
        let mut file: Vec<_> = lines.iter().map(|pair| line("", pair)).collect();

        if !self.is_connect_worker {
            return file;
        }
        for prefix in ["producer.", "consumer.", "admin."] {
            let login = lines.iter().filter(|(key, _)| !["bootstrap.servers", "group.id"].contains(key));
            file.extend(login.map(|pair| line(prefix, pair)));
        }
        file
    }

    /// The PEM files beside `path`, for the formats that can't hold them.
    fn pem_files(&self, path: &Path) -> Vec<File> {
        let file = |extension, text: &str, purpose| File {
            path: beside(path, extension).into(),
            text: text.into(),
            encoding: UTF_8,
            purpose,
        };

        let mut files = Vec::from_iter(
            self.authority.as_deref().map(|pem| file(AUTHORITY, pem, "the certificate authority to trust")),
        );
        if let Login::Certificate { chain, key } = &self.login {
            files.push(file(CERTIFICATE, chain, "the user's certificate, valid for a year"));
            files.push(file(KEY, key.expose(), "the user's private key"));
        }
        files
    }

    fn librdkafka(&self, path: &Path) -> Lines {
        let mut lines = self.shared();
        match &self.login {
            Login::Password(password) => {
                lines.extend([
                    ("sasl.username", self.user.clone()),
                    ("sasl.password", password.expose().to_owned()),
                ]);
            }
            Login::Certificate { .. } => lines.extend([
                ("ssl.certificate.location", beside(path, CERTIFICATE)),
                ("ssl.key.location", beside(path, KEY)),
            ]),
            Login::OAuth { client_id, secret, .. } => lines.extend([
                ("sasl.oauthbearer.method", "oidc".to_owned()),
                ("sasl.oauthbearer.client.id", client_id.clone()),
                ("sasl.oauthbearer.client.secret", secret.expose().to_owned()),
            ]),
        }

        if self.authority.is_some() {
            lines.push(("ssl.ca.location", beside(path, AUTHORITY)));
        }
        lines
    }

    /// JSON, which is YAML too.
    fn prometheus(&self, path: &Path) -> String {
        let targets = &self.http_addresses;
        let scheme = if self.is_tls { "https" } else { "http" };
        let mut job =
            json!({ "job_name": "loggos", "scheme": scheme, "static_configs": [{ "targets": targets }] });

        match &self.login {
            Login::Password(password) => {
                job["basic_auth"] = json!({ "username": self.user, "password": password.expose() })
            }
            Login::Certificate { .. } => {
                job["tls_config"] =
                    json!({ "cert_file": beside(path, CERTIFICATE), "key_file": beside(path, KEY) });
            }
            Login::OAuth { url, client_id, secret } => {
                job["oauth2"] =
                    json!({ "token_url": url, "client_id": client_id, "client_secret": secret.expose() });
            }
        }

        if self.authority.is_some() {
            job["tls_config"]["ca_file"] = json!(beside(path, AUTHORITY));
        }
        format!("{:#}", json!({ "scrape_configs": [job] }))
    }
}

pub fn beside(path: &Path, extension: &str) -> String {
    path.with_extension(extension).display().to_string()
}

/// A value that no quoting makes the same for a shell and for Docker.
#[derive(Debug, thiserror::Error)]
#[error("--for env: {key} contains ', which readers of such files don't agree on")]
pub struct Unquotable {
    key: String,
}

/// Quotes only where a shell needs it, because `docker run --env-file` keeps quotes.
fn variable(key: &str, value: &str) -> Result<String, Unquotable> {
    if value.contains('\'') {
        return Err(Unquotable { key: key.to_owned() });
    }
    let is_plain = value.chars().all(|next| next.is_alphanumeric() || "_-+=.,:/@[]".contains(next));
    let quote = if is_plain { "" } else { "'" };
    Ok(format!("KAFKA_{}={quote}{value}{quote}", key.to_uppercase().replace('.', "_")))
}
