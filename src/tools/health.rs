//! `loggos health`: asks `/readyz`, for container images that have no shell and no curl.

use std::io::{self, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use clap::Args;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::endpoints;
use crate::exit::Failure;

/// Bytes of the response that are read.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// Options of `loggos health`.
#[derive(Args)]
pub struct Options {
    /// The server's HTTP address; a wildcard address means this machine
    #[arg(long, env = "LOGGOS_HTTP_LISTEN", value_name = "HOST:PORT", default_value = "127.0.0.1:9644")]
    http: String,

    /// Ask only whether the process answers, also while it starts
    #[arg(long)]
    live: bool,

    /// How long to wait for the answer, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 2000)]
    timeout_ms: u64,
}

/// Prints the server's answer, and fails unless it is healthy.
pub async fn run(options: &Options) -> Result<(), Failure> {
    let address = dialable(&options.http);
    let asking = get(&address, if options.live { "/healthz" } else { "/readyz" });
    let response = tokio::time::timeout(Duration::from_millis(options.timeout_ms), asking)
        .await
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .map_err(|error| Failure::Failed(format!("{address} does not answer: {error}")))?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1) == Some("200") => {
            Ok(io::stdout().write_all(body.as_bytes())?)
        }
        Some((_, body)) => Err(Failure::Failed(body.trim_end().to_owned())),
        None => {
            Err(Failure::Failed(format!("{address} does not speak HTTP; give the address of --http-listen")))
        }
    }
}

fn dialable(text: &str) -> String {
    let text = text.trim_start_matches("http://").trim_end_matches('/');
    match endpoints::listen(text) {
        Ok(SocketAddr::V4(any)) if any.ip().is_unspecified() => {
            format!("{}:{}", Ipv4Addr::LOCALHOST, any.port())
        }
        Ok(SocketAddr::V6(any)) if any.ip().is_unspecified() => {
            format!("[{}]:{}", Ipv6Addr::LOCALHOST, any.port())
        }
        Ok(address) => address.to_string(),
        Err(_) => text.to_owned(),
    }
}

async fn get(address: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).await?;
    Ok(response)
}
