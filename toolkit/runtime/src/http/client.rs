//! One HTTP request of a tool.

use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use futures::StreamExt;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use loggos_boxed::boxed;
use loggos_trust::client::{ConfigError, TlsError, TokenError};
use loggos_trust::password::Password;
use loggos_trust::stream::Stream;
use tokio::net::TcpStream;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

/// The longest response that is read.
const RESPONSE_MAX: usize = 64 << 20;
/// How long a server may be silent. A change of the coordinator's members takes up to 30 s.
const SILENCE_MAX: Duration = Duration::from_secs(40);

#[derive(Default)]
pub struct Request<'a> {
    pub method: &'a str,
    pub path: &'a str,
    /// By default the peer's address, which a Loggos server always accepts.
    pub host: Option<&'a str>,
    /// The value of `Authorization`.
    pub login: Option<Password>,
    /// The [token](super::token) of the server's data directory.
    pub token: Option<Password>,
    pub json: Option<String>,
}

impl<'a> Request<'a> {
    pub fn get(path: &'a str) -> Self {
        Self { method: "GET", path, ..Self::default() }
    }
}

pub struct Response {
    pub status: u16,
    pub body: String,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}", .0.step)]
    Connect(loggos_dial::DialError),
    #[error(transparent)]
    Settings(ConfigError),
    #[error(transparent)]
    Handshake(TlsError),
    #[error(transparent)]
    Login(TokenError),
    #[error("its response is not HTTP")]
    NotHttp,
    #[error("it has not responded for {} s", SILENCE_MAX.as_secs())]
    Silent,
    #[error("{}", explain_cause(&**.0))]
    Exchange(BoxError),
}

/// Connects to `HOST:PORT`.
pub async fn connect(address: &str) -> Result<TcpStream, Error> {
    loggos_dial::connect(address, SILENCE_MAX).await.map_err(Error::Connect)
}

/// Sends one request, and reads the whole response, for as long as it keeps arriving.
#[boxed]
pub async fn send(stream: Stream, request: Request<'_>) -> Result<Response, Error> {
    let Request { method, path, host, login, token, json } = request;
    let exchange = async {
        let host = match host {
            Some(host) => host.to_owned(),
            None => stream.tcp().peer_addr()?.to_string(),
        };
        let mut request = axum::http::Request::builder().method(method).uri(path).header(HOST, host);
        if let Some(login) = login {
            request = request.header(AUTHORIZATION, login.expose());
        }
        if let Some(token) = token {
            request = request.header(super::token::HEADER, token.expose());
        }
        let request = match json {
            Some(json) => request.header(CONTENT_TYPE, "application/json").body(Body::from(json))?,
            None => request.body(Body::empty())?,
        };

        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let response = async move {
            let (head, body) = timeout(SILENCE_MAX, sender.send_request(request)).await??.into_parts();
            let body = read_body(Body::new(body)).await?;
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
        _ if error.is::<Elapsed>() => Error::Silent,
        _ => Error::Exchange(error),
    })
}

async fn read_body(body: Body) -> Result<Vec<u8>, BoxError> {
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::new();
    while let Some(chunk) = timeout(SILENCE_MAX, chunks.next()).await? {
        bytes.extend_from_slice(&chunk?);
        if bytes.len() > RESPONSE_MAX {
            return Err(format!("its response is longer than {} MiB", RESPONSE_MAX >> 20).into());
        }
    }
    Ok(bytes)
}

/// The I/O error that caused an error, with advice if it comes from TLS.
fn explain_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    let Some(cause) = causes.find_map(|cause| cause.downcast_ref::<std::io::Error>()) else {
        return error.to_string();
    };
    TlsError::of(cause).map_or_else(|| cause.to_string(), |failure| failure.to_string())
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
        Ok(tokio::join!(send(client.into(), Request::get("/")), server).0?.body)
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
