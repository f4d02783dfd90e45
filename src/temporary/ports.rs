//! Chooses a temporary server's free ports, and keeps them through an outage.
//!
//! Each is held by a socket that is bound but doesn't listen. Connections to it are refused, and the kernel
//! gives the port to nobody who asks for a free one. Linux lets the server listen beside that socket.
//! Elsewhere the sockets are closed while the server runs.

use std::io;
use std::net::SocketAddr;

use tokio::net::TcpSocket;

use crate::config::ServeOptions;
use crate::error::StartError;
use crate::{endpoints, settings};

#[derive(Default)]
pub struct Ports {
    addresses: Vec<SocketAddr>,
    sockets: Vec<TcpSocket>,
}

impl Ports {
    /// Replaces each port 0 in the options by a free one.
    pub fn choose(options: &mut ServeOptions) -> Result<Self, StartError> {
        let mut ports = Self::default();
        for address in [
            &mut options.listen,
            &mut options.common.http_listen,
            &mut options.ensemble.coordinator_listen,
            &mut options.ensemble.peer_listen,
        ] {
            address.set_port(ports.choose_for(*address)?);
        }
        for text in [&mut options.api_listen, &mut options.ensemble.bulk_listen] {
            *text = ports.choose_in(text)?;
        }

        if let Some(listeners) = settings::resolved(&options.set)?.get("listeners") {
            let chosen: Result<Vec<_>, _> = listeners.split(',').map(|one| ports.choose_in(one)).collect();
            options.set.push(format!("listeners={}", chosen?.join(",")));
        }
        Ok(ports)
    }

    /// The address's own port, or a free one for port 0.
    fn choose_for(&mut self, address: SocketAddr) -> Result<u16, StartError> {
        if address.port() != 0 {
            return Ok(address.port());
        }

        let failed = |error| StartError::FreePort(address, error);
        let socket = bind(address).map_err(failed)?;
        let bound = socket.local_addr().map_err(failed)?;

        self.addresses.push(bound);
        self.sockets.push(socket);
        Ok(bound.port())
    }

    /// Chooses the port of `[NAME://]ADDR:0`. The server's start reports a text that is no address.
    fn choose_in(&mut self, text: &str) -> Result<String, StartError> {
        let text = text.trim();
        let address = text.split_once("://").map_or(text, |(_, address)| address);
        match (text.strip_suffix(":0"), endpoints::listen(address)) {
            (Some(start), Ok(address)) => Ok(format!("{start}:{}", self.choose_for(address)?)),
            _ => Ok(text.to_owned()),
        }
    }

    pub fn before_start(&mut self) {
        if !loggos_platform::IS_LINUX {
            self.sockets.clear();
        }
    }

    /// The next start reports a port that another process has taken meanwhile.
    pub fn after_stop(&mut self) {
        if self.sockets.is_empty() {
            self.sockets = self.addresses.iter().filter_map(|address| bind(*address).ok()).collect();
        }
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}
