//! Accepts clients, up to a limit, and gives each connection a task.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::admission::{ClientPortAdmission, ClientPortCapacity};
use super::connection::{self, ClientConnectionSettings, DriverChannels};
use crate::client_log::ClientProblem;
use crate::error::CoordinatorError;
use crate::watches::ConnectionId;
use crate::wire::BACKLOG;

/// The pause after a failed accept, such as for lack of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// At shutdown, connections have this long to send what is queued.
const DRAIN_DEADLINE: Duration = Duration::from_millis(500);

/// Listens on `address`. An error names the command-line `option` that set the address.
pub(crate) fn bind(option: &'static str, address: SocketAddr) -> Result<TcpListener, CoordinatorError> {
    let listen = || -> io::Result<TcpListener> {
        loggos_platform::socket::check_not_listening(address)?;
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        // A restart must not wait for the old connections' TIME_WAIT. Two servers still can't share a port.
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    listen().map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => CoordinatorError::AddressInUse { option, address },
        _ => CoordinatorError::Listen { option, address, source },
    })
}

/// The limits on all connections, and on those from one address (0 is no limit).
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionLimits {
    pub all: ClientPortCapacity,
    pub per_address: usize,
}

/// The number of connections from each address.
#[derive(Debug, Default)]
struct ByAddress(Mutex<HashMap<IpAddr, usize>>);

/// One connection's share of its address's limit.
struct AddressPermit {
    of: Arc<ByAddress>,
    address: IpAddr,
}

impl ByAddress {
    fn take(self: &Arc<Self>, address: IpAddr, most: usize) -> Option<AddressPermit> {
        let mut taken = self.0.lock();
        let count = taken.entry(address).or_default();
        if most > 0 && *count >= most {
            return None;
        }
        *count += 1;
        Some(AddressPermit { of: Arc::clone(self), address })
    }
}

impl Drop for AddressPermit {
    fn drop(&mut self) {
        let mut taken = self.of.0.lock();
        if let Some(count) = taken.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                taken.remove(&self.address);
            }
        }
    }
}

/// Serves the `waiting` clients, which connected before the server was ready, and then accepts new clients
/// until `stop` fires or is dropped. By then the driver (the task that runs the tree) has told the
/// connections to close. They get `DRAIN_DEADLINE` to send their queued replies.
pub(crate) async fn accept(
    listener: TcpListener,
    waiting: Vec<(TcpStream, SocketAddr)>,
    driver: DriverChannels,
    limits: ClientConnectionSettings,
    most: ConnectionLimits,
    mut stop: oneshot::Receiver<()>,
) {
    let mut admission = ClientPortAdmission::new(most.all);
    let by_address = Arc::new(ByAddress::default());
    let mut connections = JoinSet::new();
    let mut id = ConnectionId::default();
    let mut waiting = waiting.into_iter();

    loop {
        while connections.try_join_next().is_some() {}
        let accepted = match waiting.next() {
            Some(client) => Ok(client),
            None => tokio::select! {
                accepted = listener.accept() => accepted,
                _ = &mut stop => break,
            },
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a client connection; retrying shortly");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        let Some(address_permit) = by_address.take(peer.ip().to_canonical(), most.per_address) else {
            limits.client_log.report(peer, &ClientProblem::FullOfAddress { most: most.per_address });
            continue;
        };
        let mut permit = match admission.admit().await {
            Ok(permit) => permit,
            Err(why) => {
                limits.client_log.report(peer, &why);
                continue;
            }
        };

        id = id.next();
        let driver = driver.clone();
        let limits = limits.clone();
        connections.spawn(async move {
            connection::serve(stream, peer, id, &driver, limits, &mut permit).await;
            drop((permit, address_permit));
        });
    }

    let all = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(DRAIN_DEADLINE, all).await.is_err() {
        tracing::debug!("some clients didn't take their last replies");
    }
}
