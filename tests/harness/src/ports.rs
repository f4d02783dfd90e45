//! Ports for servers that are restarted or named before they start.
//!
//! They lie below the kernel's ephemeral range, where any `connect` or `bind` to port 0 could take one while
//! its server is down. `tests/harness/ports.py` claims the same blocks for scripts.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::Mutex;

use socket2::{Domain, Socket, Type};

const PORTS: Range<u16> = 10_000..30_000;
const BLOCK: u16 = 100;
/// Without `--bulk-listen`, a server also binds the port this far above its peer port.
const BULK_PORT_OFFSET: u16 = 1000;

/// A process owns a block of ports by listening on the first, so test runs on one machine share none.
struct Blocks {
    owned: Vec<TcpListener>,
    unused: Range<u16>,
}

/// A port that no other caller gets, in this process or another.
pub fn free_port() -> u16 {
    static BLOCKS: Mutex<Blocks> = Mutex::new(Blocks { owned: Vec::new(), unused: 0..0 });
    let mut blocks = BLOCKS.lock().expect("no panic while a port was chosen");
    loop {
        if let Some(port) = blocks.unused.find(|port| is_free(*port)) {
            return port;
        }
        let claim = |first| Some((first, TcpListener::bind((Ipv4Addr::LOCALHOST, first)).ok()?));
        let (first, listener) = block_starts().find_map(claim).expect("a free block of ports");
        blocks.owned.push(listener);
        blocks.unused = first + 1..first + BLOCK;
    }
}

/// A loopback address with a [`free_port`].
pub fn free_address() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()))
}

/// Every other thousand has no blocks, so that a default bulk port is never another test's port.
fn block_starts() -> impl Iterator<Item = u16> {
    PORTS.step_by(BLOCK.into()).filter(|first| (first / BULK_PORT_OFFSET).is_multiple_of(2))
}

/// The probe never listens, because a child that another thread is spawning would keep the port until its
/// `exec`.
fn is_free(port: u16) -> bool {
    let probe = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    probe.set_reuse_address(true).expect("a socket option");
    probe.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_block_holds_the_default_bulk_ports_of_another() {
        for first in block_starts() {
            assert!(block_starts().all(|other| other.abs_diff(first + BULK_PORT_OFFSET) >= BLOCK), "{first}");
        }
    }
}
