//! Requests to a server's HTTP port, with the TLS and the login that the tool would use for Kafka's.

use std::time::Duration;

use axum::BoxError;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use axum::http::header::{AUTHORIZATION, HOST};
use clap::Args;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use loggos_runtime::credentials::{Access, Credentials};
use loggos_trust::client::explain;
use loggos_trust::password::Password;
use loggos_trust::stream::Stream;
use tokio::net::TcpStream;

use crate::Failure;

const DEFAULT_ADDRESS: &str = "127.0.0.1:9644";
/// Long enough for a membership change; other requests complete at once.
const DEADLINE: Duration = Duration::from_secs(40);
/// The longest response that is read.
const RESPONSE_MAX: usize = 64 << 20;

/// The server to contact.
#[derive(Args)]
pub struct Server {
    /// The HTTP port of any server [default: that of the data directory, or 127.0.0.1:9644]
    #[arg(long, env = "LOGGOS_HTTP", value_name = "HOST:PORT")]
    http: Option<String>,

    #[command(flatten)]
    credentials: Credentials,
}

pub struct Response {
    pub status: u16,
    pub body: String,
}

impl Server {
    /// For a command that has these options itself.
    pub const fn new(http: Option<String>, credentials: Credentials) -> Self {
        Self { http, credentials }
    }

    /// Sends a request without a body. A rejected login is a failure; any other status is a response.
    pub async fn request(&self, method: &str, path: &str) -> Result<Response, Failure> {
        let access = self.credentials.resolve()?;
        let failed = |why: String| Failure::Failed(format!("--http: {} {why}", self.address(&access)));
        let response = tokio::time::timeout(DEADLINE, self.exchange(&access, method, path))
            .await
            .map_err(|_| failed(format!("didn't respond within {} s", DEADLINE.as_secs())))?
            .map_err(|error| failed(format!("can't be reached: {error}")))?;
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

    async fn connect(&self, access: &Access) -> Result<Stream, Error> {
        let address = self.address(access);
        let socket = TcpStream::connect(&address).await.map_err(Error::Connect)?;
        access.file.security.settings().wrap(socket, &address).await.map_err(Error::Handshake)
    }

    async fn exchange(&self, access: &Access, method: &str, path: &str) -> Result<Response, Error> {
        let authorization = match access.file.security.settings().sasl {
            Some(sasl) => Some(sasl.http_authorization().await.map_err(Error::Login)?),
            None => None,
        };
        let stream = match self.connect(access).await {
            Err(_) if access.is_guess => self.connect(&Access::default()).await?,
            connected => connected?,
        };
        // Unlike SCRAM, HTTP sends the password itself.
        let login = authorization.filter(|_| stream.is_tls());
        send(stream, method, path, login).await
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Connect(std::io::Error),
    /// The released API of `loggos-trust` gives this cause and the next as text.
    #[error("{0}")]
    Handshake(String),
    #[error("{0}")]
    Login(String),
    #[error("its response is not HTTP")]
    NotHttp,
    #[error("{}", explain_cause(&**.0))]
    Exchange(BoxError),
}

/// Sends one request without a body, and reads the whole response.
pub async fn send(
    stream: Stream,
    method: &str,
    path: &str,
    login: Option<Password>,
) -> Result<Response, Error> {
    let exchange = async {
        // A server always accepts its address as `Host`.
        let host = stream.tcp().peer_addr()?.to_string();
        let mut request = Request::builder().method(method).uri(path).header(HOST, host);
        if let Some(login) = login {
            request = request.header(AUTHORIZATION, login.expose());
        }
        let request = request.body(Body::empty())?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let response = async move {
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = to_bytes(Body::new(body), RESPONSE_MAX).await?;
            Ok::<_, BoxError>(Response {
                status: head.status.as_u16(),
                body: String::from_utf8_lossy(&body).into(),
            })
        };
        // When the connection fails, the request may only learn that it was cancelled.
        match tokio::join!(response, connection) {
            (Err(_), Err(cause)) => Err(cause.into()),
            (response, _) => response,
        }
    };
    exchange.await.map_err(|error: BoxError| match error.downcast_ref::<hyper::Error>() {
        Some(error) if error.is_parse() => Error::NotHttp,
        _ => Error::Exchange(error),
    })
}

/// The I/O error that caused an error, with advice if it comes from TLS.
fn explain_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.find_map(|cause| cause.downcast_ref()).map_or_else(|| error.to_string(), explain)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn body_of(response: &str) -> Result<String, Error> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("it listens");
        let server = async {
            let (mut socket, _) = listener.accept().await.expect("the client");
            assert!(socket.read(&mut [0; 1024]).await.expect("a request") > 0);
            socket.write_all(response.as_bytes()).await.expect("the client waits");
        };
        Ok(tokio::join!(send(client.into(), "GET", "/", None), server).0?.body)
    }

    #[tokio::test]
    async fn only_a_whole_response_counts() {
        let chunked = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n";
        assert_eq!(body_of(chunked).await.expect("whole"), "ok");
        let truncated = "HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nrea";
        assert!(matches!(body_of(truncated).await, Err(Error::Exchange(_))));
        assert!(matches!(body_of("imok\r\n\r\n").await, Err(Error::NotHttp)));
    }
}
