//! Listen addresses, which servers and commands parse alike.

use std::net::{Ipv4Addr, SocketAddr};

/// The text is not a listen address.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "it must be an address of this machine and a port, as in 127.0.0.1:9092, or 0.0.0.0:9092 for all of them; \
     names are for --advertise"
)]
pub struct InvalidListenAddress;

/// Parses `ADDR:PORT`. `:PORT` and `*:PORT` mean all interfaces.
pub fn parse(text: &str) -> Result<SocketAddr, InvalidListenAddress> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let port = text.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    match port {
        Some(("" | "*", port)) => Ok((Ipv4Addr::UNSPECIFIED, port).into()),
        Some(("localhost", port)) => Ok((Ipv4Addr::LOCALHOST, port).into()),
        _ => Err(InvalidListenAddress),
    }
}
