//! Makes a user's new password or certificate, and gathers what else its client must know.

use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;
use loggos_client::cluster::Node;
use loggos_client::{Admin, Cluster, ClusterConfig, Security};
use loggos_inspect::address_facts;
use loggos_protocol::acl::Acl;
use loggos_protocol::address;
use loggos_runtime::credentials::Access;
use loggos_runtime::exit::Failure;
use loggos_runtime::options::Bootstrap;
use loggos_runtime::telemetry::complain;
use loggos_trust::client::ClientConfigFile;
use loggos_trust::password::Password;

use super::grants;
use super::profile::{Login, Profile};
use crate::http::DEFAULT_PORT as DEFAULT_HTTP_PORT;

const PASSWORD_FILE_LIMIT: u64 = 16 * 1024;

/// How the user logs in. The default is a generated password.
#[derive(Args)]
pub struct LoginOptions {
    /// Take the password, or the OAuth client's secret, from this file (- for stdin)
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,

    /// Log in with a client certificate, valid for a year (needs a server's data directory)
    #[arg(long, conflicts_with_all = ["password_file", "oauth"])]
    certificate: bool,

    /// Log in with tokens from this token endpoint; NAME is their subject
    #[arg(long, value_name = "URL", requires = "password_file", value_parser = endpoint)]
    oauth: Option<String>,

    /// The OAuth client's id [default: NAME]
    #[arg(long, value_name = "ID", requires = "oauth")]
    oauth_client_id: Option<String>,

    /// The authority for the client to trust, if the listener has its own certificate
    #[arg(long, value_name = "FILE")]
    ca: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum LoginError {
    #[error("--certificate needs the --data-dir of a secured server")]
    NoAuthority,
    #[error(transparent)]
    Certificate(#[from] loggos_trust::TrustError),
    #[error("--password-file {path}: {1}", path = .0.display())]
    PasswordFile(PathBuf, #[source] PasswordFileError),
}

#[derive(Debug, thiserror::Error)]
pub enum PasswordFileError {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Encoding(#[from] loggos_trust::text::TextError),
    #[error("expected one line with the password")]
    NotOneLine,
}

fn endpoint(url: &str) -> Result<String, &'static str> {
    let is_url = url.starts_with("https://") || url.starts_with("http://");
    if is_url { Ok(url.to_owned()) } else { Err("it must begin with https://") }
}

impl LoginOptions {
    /// The settings of the client of a user with these ACLs. Changes nothing in the cluster.
    pub async fn profile(
        &self,
        user: &str,
        acls: &[Acl],
        admin: &Admin,
        access: &Access,
        bootstrap: &Bootstrap,
    ) -> Result<Profile, Failure> {
        let metadata = admin.cluster().refresh_now(&[]).await?;
        let described = Vec::from_iter(metadata.brokers.values());
        let dialled = Vec::from_iter(metadata.brokers.values().map(Node::address));

        // A lone server describes itself by the address that was dialled. Unless the operator has chosen
        // that, it is loopback, which leads a client on another machine to itself.
        let mut brokers = dialled.clone();
        if let [only] = &described[..]
            && !bootstrap.names_cluster(access)
            && let Some(remote) =
                address_facts(admin.broker(only.id)).await.and_then(|facts| facts.remote_address)
        {
            brokers = vec![remote];
        }

        let http = access.local_address("http").unwrap_or_default();
        let local_port = address::split(&http).map(|(_, port)| port);
        let http_port = local_port.unwrap_or(DEFAULT_HTTP_PORT);
        let http_hosts = if access.listens_everywhere("http") { &brokers } else { &dialled };
        let http_addresses = http_hosts.iter().map(|host| address::with_port(host, http_port)).collect();

        let connect_group = grants::connect_group(acls);
        Ok(Profile {
            user: user.to_owned(),
            login: self.login(user, access).map_err(Failure::usage)?,
            brokers,
            http_addresses,
            are_http_ports_guessed: local_port.is_none() || described.len() > 1,
            is_tls: self.ca.is_some() || access.file.security.settings().tls.is_some(),
            authority: authority(self.ca.as_deref(), access)?,
            is_connect_worker: connect_group.is_some(),
            group: connect_group.or_else(|| grants::only_group(acls)),
        })
    }

    fn login(&self, user: &str, access: &Access) -> Result<Login, LoginError> {
        if self.certificate {
            let server = access.server.as_ref().ok_or(LoginError::NoAuthority)?;
            let issued = server.authority().issue_client(user)?;
            return Ok(Login::Certificate {
                chain: issued.chain_pem.clone(),
                key: issued.key_pem.as_str().into(),
            });
        }

        let secret = match &self.password_file {
            Some(path) => {
                read_password(path).map_err(|error| LoginError::PasswordFile(path.clone(), error))?
            }
            None => Password::generate(),
        };
        let client_id = self.oauth_client_id.as_deref().unwrap_or(user).to_owned();
        Ok(match self.oauth.clone() {
            Some(url) => Login::OAuth { url, client_id, secret },
            None => Login::Password(secret),
        })
    }
}

/// The authorities for a client to trust, in PEM: those of `--ca`, or else those that this tool trusts.
pub fn authority(ca: Option<&str>, access: &Access) -> Result<Option<String>, Failure> {
    let pem = match (ca, &access.server) {
        (Some(path), _) => {
            let mut file = ClientConfigFile::default();
            file.properties.set("ssl.ca.location", path);
            file.trusted_pem()
        }
        (None, Some(server)) => Ok(Some(server.authority().pem().to_owned())),
        (None, None) => access.file.trusted_pem(),
    };
    pem.map_err(Failure::usage)
}

pub fn read_password(path: &Path) -> Result<Password, PasswordFileError> {
    let mut bytes = Vec::new();
    let read = if path == Path::new("-") {
        std::io::stdin().take(PASSWORD_FILE_LIMIT).read_to_end(&mut bytes)
    } else {
        std::fs::File::open(path).and_then(|file| file.take(PASSWORD_FILE_LIMIT).read_to_end(&mut bytes))
    };
    let is_truncated = read? as u64 == PASSWORD_FILE_LIMIT;

    let text = Password::from(loggos_trust::text::decode(&bytes)?);
    let line = text.expose().trim();
    if is_truncated || line.is_empty() || line.contains(char::is_control) {
        return Err(PasswordFileError::NotOneLine);
    }
    Ok(line.into())
}

/// Connects as the user's client will, and warns of what would stop it.
pub async fn test_login(profile: &Profile) {
    if let Login::OAuth { url, .. } = &profile.login {
        complain(&format!(
            "Java clients from 4.0 on also need -Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}"
        ));
        return;
    }
    if !profile.is_tls {
        complain(
            "this connection has no TLS, so the file has none; `loggos serve --secure` starts a secured cluster",
        );
    }

    let lines = profile.java();
    let pairs: Vec<_> = lines.iter().map(|(key, value)| (*key, value.as_str())).collect();
    let login = async {
        let config = ClusterConfig::new(&profile.brokers.join(","));
        Ok::<_, loggos_client::AnyError>(
            Cluster::with_security(config, Security::from_properties(&pairs)?).any().await?,
        )
    };
    if let Err(error) = login.await {
        complain(&format!("warning: the new login does not work from here: {error}"));
        complain("if the listener has its own certificate, run `loggos user renew` with --ca FILE");
    }
}
