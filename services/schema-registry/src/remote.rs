//! A client of any schema registry with Confluent's API.

use std::fmt;
use std::str::FromStr;

use axum::http::Uri;
use base64::prelude::{BASE64_STANDARD, Engine};
use loggos_boxed::boxed;
use loggos_client::Security;
use loggos_runtime::http::client::{self, Request, Response};
use loggos_trust::password::Password;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Where a schema registry is. It prints without its login.
#[derive(Clone, Debug)]
pub struct Url {
    is_tls: bool,
    /// The host, with the port if the URL has one.
    host: String,
    address: String,
    path: String,
    login: Option<Password>,
}

#[derive(Debug, thiserror::Error)]
pub enum RemoteError {
    #[error(
        "it must be http://HOST:PORT or https://USER:PASSWORD@HOST:PORT, with reserved characters percent-encoded"
    )]
    InvalidUrl,
    #[error("{url} can't be reached: {reason}")]
    Unreachable { url: String, reason: String },
    /// `code` is Confluent's.
    #[error("{message} (error {code})")]
    Rejected { code: u32, message: String },
    #[error("the response is not that of a schema registry (status {status}): {body:.200}")]
    Unexpected { status: u16, body: String },
}

impl FromStr for Url {
    type Err = RemoteError;

    fn from_str(text: &str) -> Result<Self, RemoteError> {
        let uri: Uri = text.trim().parse().map_err(|_| RemoteError::InvalidUrl)?;
        let Some(scheme @ ("http" | "https")) = uri.scheme_str() else {
            return Err(RemoteError::InvalidUrl);
        };
        let authority = uri.authority().ok_or(RemoteError::InvalidUrl)?;

        let (user, host) = authority.as_str().rsplit_once('@').unzip();
        let basic =
            |user| format!("Basic {}", BASE64_STANDARD.encode(percent_decode_str(user).collect::<Vec<u8>>()));
        let is_tls = scheme == "https";

        Ok(Self {
            is_tls,
            host: host.unwrap_or(authority.as_str()).to_owned(),
            address: format!(
                "{}:{}",
                authority.host(),
                authority.port_u16().unwrap_or(if is_tls { 443 } else { 80 })
            ),
            path: uri.path().trim_end_matches('/').to_owned(),
            login: user.map(|user| basic(user).into()),
        })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}://{}{}", if self.is_tls { "https" } else { "http" }, self.host, self.path)
    }
}

pub struct Remote {
    url: Url,
    security: Security,
}

impl Remote {
    /// For `https`, the TLS settings of `security` are tried before the system's authorities. Its login is
    /// never sent, since the URL may be another party's.
    pub const fn new(url: Url, security: Security) -> Self {
        Self { url, security }
    }

    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, RemoteError> {
        match self.exchange(path).await {
            Ok(response) => parse_response(response),
            Err(error) => {
                Err(RemoteError::Unreachable { url: self.url.to_string(), reason: error.to_string() })
            }
        }
    }

    #[boxed]
    async fn exchange(&self, path: &str) -> Result<Response, client::Error> {
        let Url { is_tls, host, address, login, .. } = &self.url;
        let connect = |security: Security| async move {
            let socket = client::connect(address).await?;
            security.settings().wrap(socket, address).await.map_err(client::Error::Handshake)
        };
        let system =
            || Security::from_properties(&[("security.protocol", "SSL")]).map_err(client::Error::Settings);

        let stream = match (is_tls, self.security.settings().tls.is_some()) {
            (false, _) => connect(Security::plaintext()).await?,
            (true, false) => connect(system()?).await?,
            (true, true) => match connect(self.security.clone()).await {
                Ok(stream) => stream,
                Err(error) => connect(system()?).await.map_err(|_| error)?,
            },
        };

        let path = format!("{}{path}", self.url.path);
        client::send(stream, Request { host: Some(host), login: login.clone(), ..Request::get(&path) }).await
    }
}

/// The JSON of a successful response, or the error that it reports.
pub fn parse_response<T: DeserializeOwned>(Response { status, body }: Response) -> Result<T, RemoteError> {
    #[derive(Deserialize)]
    struct Rejection {
        error_code: u32,
        message: String,
    }

    let parsed = match status {
        200 => serde_json::from_str(&body).map(Ok),
        _ => serde_json::from_str(&body)
            .map(|Rejection { error_code: code, message }| Err(RemoteError::Rejected { code, message })),
    };
    parsed.unwrap_or_else(|_| Err(RemoteError::Unexpected { status, body: body.trim().to_owned() }))
}

/// A subject as a part of a path.
pub fn path_segment(subject: &str) -> String {
    utf8_percent_encode(subject, NON_ALPHANUMERIC).to_string()
}
