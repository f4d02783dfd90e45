//! Requests to a server's HTTP port, with the TLS and the login that the tool would use for Kafka's.

use std::time::Duration;

use clap::Args;
use loggos_trust::client::explain;
use loggos_trust::stream::Stream;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::Failure;
use super::credentials::{Access, Credentials};

const DEFAULT_ADDRESS: &str = "127.0.0.1:9644";
/// A change of the membership takes its time; anything else is answered at once.
const DEADLINE: Duration = Duration::from_secs(40);
/// The longest response that is read.
const RESPONSE_MAX: u64 = 64 << 20;

/// The server to ask.
#[derive(Args)]
pub struct Server {
    /// The HTTP port of any server [default: that of the data directory, or 127.0.0.1:9644]
    #[arg(long, env = "LOGGOS_HTTP", value_name = "HOST:PORT")]
    http: Option<String>,

    #[command(flatten)]
    credentials: Credentials,
}

/// A server's response.
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The body.
    pub body: String,
}

impl Server {
    /// For a command that has these options itself.
    pub const fn new(http: Option<String>, credentials: Credentials) -> Self {
        Self { http, credentials }
    }

    /// Sends a request without a body. A refused login is a failure; any other status is a response.
    pub async fn request(&self, method: &str, path: &str) -> Result<Response, Failure> {
        let access = self.credentials.resolve()?;
        let failed = |why: String| Failure::Failed(format!("--http: {} {why}", self.address(&access)));
        let response = tokio::time::timeout(DEADLINE, self.exchange(&access, method, path))
            .await
            .map_err(|_| failed(format!("didn't answer within {} s", DEADLINE.as_secs())))?
            .map_err(|error| failed(format!("can't be asked: {error}")))?;
        match response.status {
            401 | 403 | 426 => Err(failed(format!(
                "refuses ({}): use --client-config FILE, or --data-dir DIR on a server",
                response.body.trim()
            ))),
            _ => Ok(response),
        }
    }

    fn address(&self, access: &Access) -> String {
        self.http
            .clone()
            .or_else(|| access.local_address("http"))
            .unwrap_or_else(|| DEFAULT_ADDRESS.to_owned())
    }

    async fn connect(&self, access: &Access) -> Result<Stream, String> {
        let address = self.address(access);
        let socket = TcpStream::connect(&address).await.map_err(|error| error.to_string())?;
        access.file.security.settings().wrap(socket, &address).await
    }

    async fn exchange(&self, access: &Access, method: &str, path: &str) -> Result<Response, String> {
        let authorization = match access.file.security.settings().sasl {
            Some(sasl) => Some(sasl.http_authorization().await?),
            None => None,
        };
        let stream = match self.connect(access).await {
            Err(_) if access.is_guess => self.connect(&Access::default()).await?,
            connected => connected?,
        };
        // Unlike SCRAM, HTTP sends the password itself.
        let login = authorization.filter(|_| stream.is_tls());
        let login = login.map(|value| format!("Authorization: {}\r\n", value.expose())).unwrap_or_default();
        let mut text = String::new();
        let asking = async {
            // By its address, under which each server may be asked.
            let host = stream.tcp().peer_addr()?;
            let request =
                format!("{method} {path} HTTP/1.0\r\nHost: {host}\r\n{login}Content-Length: 0\r\n\r\n");
            stream.send(request.as_bytes()).await?;
            (&stream).take(RESPONSE_MAX).read_to_string(&mut text).await
        };
        asking.await.map_err(|error| explain(&error))?;
        Response::parse(&text).ok_or_else(|| "its answer is not HTTP".to_owned())
    }
}

impl Response {
    fn parse(text: &str) -> Option<Self> {
        let (head, body) = text.strip_prefix("HTTP/")?.split_once("\r\n\r\n")?;
        Some(Self { status: head.split_whitespace().nth(1)?.parse().ok()?, body: body.to_owned() })
    }
}
