//! Requests to a server's HTTP port, with the TLS and the login that the tool would use for Kafka's.

use clap::Args;
use loggos_runtime::client_config::Target;
use loggos_runtime::credentials::{Access, Credentials};
use loggos_runtime::http::client::connect;
pub use loggos_runtime::http::client::{Error, Request, Response, send};
use loggos_trust::stream::Stream;
use tokio::sync::OnceCell;

use crate::{Failure, local_broker};

pub const DEFAULT_PORT: u16 = 9644;

/// The server to contact.
#[derive(Args)]
pub struct Server {
    /// The HTTP port of any server [default: that of the data directory, or 127.0.0.1:9644]
    #[arg(long, env = "LOGGOS_HTTP", value_name = "HOST:PORT")]
    http: Option<String>,

    #[command(flatten)]
    credentials: Credentials,

    /// Whether the client config's cluster has a broker on this machine. Found out once for all requests.
    #[arg(skip)]
    local_broker: OnceCell<Result<(), local_broker::NotFound>>,
}

impl Server {
    /// For a command that has these options itself.
    pub const fn new(http: Option<String>, credentials: Credentials) -> Self {
        Self { http, credentials, local_broker: OnceCell::const_new() }
    }

    /// Sends a request without a body. A rejected login is a failure; any other status is a response.
    pub async fn request(&self, method: &str, path: &str) -> Result<Response, Failure> {
        self.send(Request { method, path, ..Request::default() }).await
    }

    /// Sends a request. A rejected login is a failure; any other status is a response.
    pub async fn send(&self, request: Request<'_>) -> Result<Response, Failure> {
        let access = self.credentials.resolve()?;
        if self.http.is_none() {
            self.check_default_address(&access).await?;
        }

        let failed = |why: String| Failure::Failed(format!("--http: {} {why}", self.address(&access)));
        let response = self.exchange(&access, request).await;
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

    /// Refuses this machine's server if the client config names a cluster that isn't known to run here.
    /// Otherwise `schema delete --profile prod` would delete in whichever cluster has the default port.
    async fn check_default_address(&self, access: &Access) -> Result<(), Failure> {
        let Some(bootstrap) = access.file.bootstrap() else { return Ok(()) };
        // The handshake fails unless the client config trusts the server's certificate.
        if access.file.security.settings().tls.is_some() {
            return Ok(());
        }

        let search = || local_broker::find(Target::new(&access.file, None));
        match self.local_broker.get_or_init(search).await {
            Ok(()) => Ok(()),
            Err(why) => Err(Failure::Failed(format!(
                "name a server's HTTP port with --http HOST:PORT, because the client config's cluster at \
                 {bootstrap} is not known to run on this machine: {why}"
            ))),
        }
    }

    fn address(&self, access: &Access) -> String {
        self.http
            .clone()
            .or_else(|| access.local_address("http"))
            .unwrap_or_else(|| format!("127.0.0.1:{DEFAULT_PORT}"))
    }

    async fn connect(&self, access: &Access) -> Result<Stream, Error> {
        let address = self.address(access);
        let socket = connect(&address).await?;
        access.file.security.settings().wrap(socket, &address).await.map_err(Error::Handshake)
    }

    async fn exchange(&self, access: &Access, request: Request<'_>) -> Result<Response, Error> {
        let authorization = match access.file.security.settings().sasl {
            Some(sasl) => Some(sasl.http_authorization().await.map_err(Error::Login)?),
            None => None,
        };

        // A guessed identity comes from a data directory that no option named, and may be another cluster's.
        // The second attempt has no TLS, and so sends no login.
        let stream = match self.connect(access).await {
            Err(_) if access.is_guess => self.connect(&Access::default()).await?,
            connected => connected?,
        };

        // Unlike SCRAM, HTTP sends the password itself.
        let login = if stream.is_tls() { authorization } else { None };
        send(stream, Request { login, ..request }).await
    }
}
