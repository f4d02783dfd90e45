//! One HTTP request of a tool, on a connection that is open already.

use axum::BoxError;
use axum::body::{Body, to_bytes};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use loggos_boxed::boxed;
use loggos_trust::client::explain;
use loggos_trust::password::Password;
use loggos_trust::stream::Stream;

/// The longest response that is read.
const RESPONSE_MAX: usize = 64 << 20;

#[derive(Default)]
pub struct Request<'a> {
    pub method: &'a str,
    pub path: &'a str,
    /// By default the peer's address, which a Loggos server always accepts.
    pub host: Option<&'a str>,
    /// The value of `Authorization`.
    pub login: Option<Password>,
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

/// Sends one request, and reads the whole response.
#[boxed]
pub async fn send(stream: Stream, request: Request<'_>) -> Result<Response, Error> {
    let Request { method, path, host, login, json } = request;
    let exchange = async {
        let host = match host {
            Some(host) => host.to_owned(),
            None => stream.tcp().peer_addr()?.to_string(),
        };
        let mut request = axum::http::Request::builder().method(method).uri(path).header(HOST, host);
        if let Some(login) = login {
            request = request.header(AUTHORIZATION, login.expose());
        }
        let request = match json {
            Some(json) => request.header(CONTENT_TYPE, "application/json").body(Body::from(json))?,
            None => request.body(Body::empty())?,
        };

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
    use tokio::net::TcpStream;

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
