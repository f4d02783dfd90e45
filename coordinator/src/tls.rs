//! Accepts plain and TLS connections on one port, and notices when the security policy stops allowing a
//! connection.

use loggos_trust::stream::{Stream, handshake_advice, has_hung_up, starts_with_tls};
use loggos_trust::{Credentials, Subject, Trust};
use std::os::fd::AsFd;
use std::sync::Arc;
use tokio::net::TcpStream;

use crate::client_log::ClientProblem;

/// Performs the TLS handshake if the client begins one. The caller sets the deadline.
pub(crate) async fn accept(
    tcp: TcpStream,
    credentials: Option<Arc<Credentials>>,
) -> Result<Stream, ClientProblem> {
    // A socket error is ignored here, because it recurs at the first read.
    if !starts_with_tls(&tcp).await.unwrap_or(false) {
        return Ok(tcp.into());
    }

    let stream = Stream::accept(tcp, credentials.ok_or(ClientProblem::Tls)?.server_config()).await.map_err(
        |error| {
            let (what, remedy) = handshake_advice(&error);
            let advice = format!("{what}: {remedy}");
            if has_hung_up(&error) { ClientProblem::HungUp(advice) } else { ClientProblem::Handshake(advice) }
        },
    )?;

    // Send the TCP ACK at once, because a client with Nagle's algorithm holds its first request back until
    // the end of its TLS handshake is acknowledged.
    loggos_platform::socket::acknowledge_now(stream.tcp().as_fd());
    Ok(stream)
}

/// The holder of the client's certificate, if that is valid under these credentials.
pub(crate) fn subject(stream: &Stream, credentials: Option<Arc<Credentials>>) -> Option<Subject> {
    credentials?
        .authority()
        .identify(&stream.peer_certificates())
        .filter(|subject| *subject != Subject::Superseded)
}

/// Returns when `is_allowed` is false. It is checked now and after each change of the security policy.
pub(crate) async fn until_disallowed(trust: &Trust, is_allowed: impl Fn() -> bool) {
    let mut changes = trust.changes();
    while is_allowed() {
        // This can't fail, since the sender lives as long as `trust`.
        let _ = changes.changed().await;
    }
}
