//! Requests to a server's HTTP port, with the TLS and the login that the tool would use for Kafka's.
//!
//! The options that choose a cluster name its brokers, and not this port. So a command gets its [`Endpoint`]
//! from a [`Server`], which first compares the cluster ids of the two.

use std::net::SocketAddr;

use clap::Args;
use loggos_runtime::credentials::{Access, Credentials};
use loggos_runtime::http::client::connect;
pub use loggos_runtime::http::client::{Error, Request, Response, send};
use loggos_runtime::http::{CLUSTER_ID_PATH, parse_cluster_id, token};
use loggos_runtime::options::Bootstrap;
use loggos_runtime::telemetry::complain;
use loggos_trust::password::Password;
use loggos_trust::stream::Stream;

use crate::Failure;
use crate::cluster_id::{self, Comparison, UnknownId};

pub const DEFAULT_PORT: u16 = 9644;

/// The cluster, and the server of it to contact.
#[derive(Args)]
pub struct Server {
    /// The HTTP port of any server of the cluster [default: that of the data directory, or 127.0.0.1:9644]
    #[arg(long, env = "LOGGOS_HTTP", value_name = "HOST:PORT")]
    http: Option<String>,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// When a command needs to know that the HTTP port belongs to the chosen cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    /// The user has named a cluster, and the port is only a default. Both ids must be known and equal.
    Required,
    /// The user has named both or neither. A change is refused if the ids differ. It goes on if one is
    /// unknown, as on an older server, or while the brokers are down and the coordinator needs a repair.
    BeforeChange,
    /// The port's address is all that chooses the cluster.
    Never,
}

impl Server {
    /// For a command that has these options itself.
    pub const fn new(http: Option<String>, bootstrap: Bootstrap) -> Self {
        Self { http, bootstrap }
    }

    /// The port for a command that only reads.
    pub async fn for_query(&self) -> Result<Endpoint, Failure> {
        let (endpoint, check) = self.locate().await?;
        if check == Check::Required {
            self.check_cluster(&endpoint, check).await?;
        }
        Ok(endpoint)
    }

    /// The port for a command that changes the cluster. Prints its address.
    pub async fn for_change(&self) -> Result<Endpoint, Failure> {
        let (endpoint, check) = self.locate().await?;
        if check != Check::Never {
            self.check_cluster(&endpoint, check).await?;
        }

        endpoint.print_address();
        Ok(endpoint)
    }

    /// The port for a command that changes the coordinator's members or leader. Prints its address.
    pub async fn for_coordinator_change(&self) -> Result<Endpoint, Failure> {
        Ok(self.for_change().await?.with_data_dir(self.bootstrap.credentials()).await)
    }

    /// The port that `--http` or the data directory gives, for a diagnosis while no broker responds.
    pub async fn given(&self) -> Option<Endpoint> {
        let access = self.access().ok()?;
        // A data directory that was only found says nothing about a cluster that the user has named.
        let is_unrelated = access.is_guess && self.bootstrap.names_cluster(&access);
        let is_of_data_dir = access.local_address("http").is_some() && !is_unrelated;
        if self.http.is_none() && !is_of_data_dir {
            return None;
        }
        Some(Endpoint::new(self.http.as_deref(), access).await)
    }

    /// Whether an option, a variable or a profile names the brokers.
    pub fn names_cluster(&self) -> bool {
        self.bootstrap.is_given() || self.access().is_ok_and(|access| self.bootstrap.names_cluster(&access))
    }

    fn access(&self) -> Result<Access, Failure> {
        self.bootstrap.http_access(self.http.as_deref())
    }

    async fn locate(&self) -> Result<(Endpoint, Check), Failure> {
        let access = self.access()?;
        let names_cluster = self.bootstrap.names_cluster(&access);

        // This may give up a guessed data directory for the default port, which then needs the check.
        let endpoint = Endpoint::new(self.http.as_deref(), access).await;
        let check = match (names_cluster, &self.http) {
            (true, None) => Check::Required,
            (true, Some(_)) => Check::BeforeChange,
            (false, None) if endpoint.access.local_address("http").is_none() => Check::BeforeChange,
            (false, _) => Check::Never,
        };
        Ok((endpoint, check))
    }

    async fn check_cluster(&self, endpoint: &Endpoint, check: Check) -> Result<(), Failure> {
        match cluster_id::compare(endpoint.cluster_id().await, &self.bootstrap).await {
            Comparison::Same => Ok(()),
            Comparison::Unknown(_) if check != Check::Required => Ok(()),
            other => Err(Failure::Failed(format!(
                "{}. Name the HTTP port of one of the cluster's servers with --http HOST:PORT",
                other.describe(&endpoint.address)
            ))),
        }
    }
}

/// One HTTP port and one identity, for all requests of a command.
pub struct Endpoint {
    address: String,
    access: Access,
    token: Option<LocalToken>,
}

/// The [`token`] of the local server's data directory, and that server's HTTP port.
#[derive(Clone)]
struct LocalToken {
    token: Password,
    port: u16,
}

impl LocalToken {
    /// The token, if `stream` leads to its server. Any other server could misuse it.
    fn for_stream(&self, stream: &Stream) -> Option<Password> {
        let peer = stream.tcp().peer_addr().ok()?;
        let is_local = peer.ip().is_loopback() || peer.ip() == stream.tcp().local_addr().ok()?.ip();
        (is_local && peer.port() == self.port).then(|| self.token.clone())
    }
}

impl Endpoint {
    /// The port at `http`, or else that of the data directory or the default one.
    pub async fn new(http: Option<&str>, access: Access) -> Self {
        let with = |access: Access| {
            let address = http.map(str::to_owned).or_else(|| access.local_address("http"));
            let address = address.unwrap_or_else(|| format!("127.0.0.1:{DEFAULT_PORT}"));
            Self { address, access, token: None }
        };

        // No option named a guessed identity, so it may be another cluster's. The alternative has no TLS, and
        // so sends no login.
        let endpoint = with(access);
        if endpoint.access.is_guess && endpoint.connect().await.is_err() {
            return with(Access::default());
        }
        endpoint
    }

    /// Adds the proof that this command can read a server's data directory, if it can. A read-only port
    /// changes the coordinator only with that proof. The directory's own server takes its token, and the
    /// other servers its cluster secret.
    pub async fn with_data_dir(mut self, credentials: &Credentials) -> Self {
        let Some(data_dir) = credentials.data_dir() else { return self };
        let Ok(access) = Credentials::of_data_dir(Some(data_dir.clone())).resolve() else { return self };

        let own = access.local_address("http").and_then(|address| address.parse::<SocketAddr>().ok());
        self.token =
            token::read(&data_dir).zip(own).map(|(token, own)| LocalToken { token, port: own.port() });

        let has_identity = self.access.file.security.settings().tls.is_some();
        if has_identity || access.server.is_none() {
            return self;
        }

        // The directory may be another cluster's, and then the handshake fails.
        let as_server = Self { address: self.address.clone(), access, token: self.token.clone() };
        if as_server.connect().await.is_ok() { as_server } else { self }
    }

    /// Prints where a change goes, on stderr because scripts read a command's result from stdout.
    pub fn print_address(&self) {
        complain(&format!("using the server at {}", self.address));
    }

    /// The id of the cluster that the server belongs to.
    pub async fn cluster_id(&self) -> Result<String, UnknownId> {
        let Response { status, body } = self.request("GET", CLUSTER_ID_PATH).await?;
        match parse_cluster_id(&body) {
            Some(id) if status == 200 => Ok(id),
            _ if status == 404 => Err(UnknownId::NotServed),
            _ => Err(UnknownId::Status(status)),
        }
    }

    /// Sends a request without a body. A rejected login is a failure; any other status is a response.
    pub async fn request(&self, method: &str, path: &str) -> Result<Response, Failure> {
        self.send(Request { method, path, ..Request::default() }).await
    }

    /// Sends a request. A rejected login is a failure; any other status is a response.
    pub async fn send(&self, request: Request<'_>) -> Result<Response, Failure> {
        let failed = |why: String| Failure::Failed(format!("--http: {} {why}", self.address));
        let response = self.exchange(request).await;
        let response = response.map_err(|error| failed(format!("can't be reached: {error}")))?;

        match response.status {
            // The schema registry's own errors name the missing right.
            403 if response.body.starts_with("{\"error_code\"") => Ok(response),
            401 | 403 | 426 => Err(failed(format!(
                "refuses ({}): use --client-config FILE, or --data-dir DIR on a server",
                response.body.trim()
            ))),
            _ => Ok(response),
        }
    }

    async fn connect(&self) -> Result<Stream, Error> {
        let socket = connect(&self.address).await?;
        self.access.file.security.settings().wrap(socket, &self.address).await.map_err(Error::Handshake)
    }

    async fn exchange(&self, request: Request<'_>) -> Result<Response, Error> {
        let authorization = match self.access.file.security.settings().sasl {
            Some(sasl) => Some(sasl.http_authorization().await.map_err(Error::Login)?),
            None => None,
        };
        let stream = self.connect().await?;

        // Unlike SCRAM, HTTP sends the password itself.
        let login = if stream.is_tls() { authorization } else { None };
        let token = self.token.as_ref().and_then(|token| token.for_stream(&stream));
        send(stream, Request { login, token, ..request }).await
    }
}
