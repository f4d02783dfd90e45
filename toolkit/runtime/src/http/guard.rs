//! The hooks through which a server adds TLS, authentication and authorization to its HTTP port.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::Extensions;
use axum::middleware::Next;
use axum::response::Response;
use futures::future::BoxFuture;
use loggos_trust::stream::{Stream, starts_with_tls};
use tokio::net::TcpStream;

/// What a [`Guard`] learned about a connection when it opened it.
#[derive(Clone, Debug, Default)]
pub struct Peer(pub Extensions);

/// Decides who may use the port.
pub trait Guard: Send + Sync {
    /// Performs the TLS handshake, if the client begins one. `None` closes the connection.
    fn open(&self, tcp: TcpStream, address: SocketAddr) -> BoxFuture<'_, Option<(Stream, Peer)>>;

    /// Passes the request to `next`, or rejects it.
    fn check(&self, peer: Peer, request: Request, next: Next) -> BoxFuture<'_, Response>;

    /// Whether the sender of a checked request may see the details of `/readyz`, which name topics.
    fn shows_details(&self, request: &Extensions) -> bool;
}

/// The guard of a port without TLS and logins.
pub fn unauthenticated() -> Arc<dyn Guard> {
    Arc::new(Unauthenticated)
}

struct Unauthenticated;

impl Guard for Unauthenticated {
    fn open(&self, tcp: TcpStream, _: SocketAddr) -> BoxFuture<'_, Option<(Stream, Peer)>> {
        Box::pin(async {
            let wants_tls = starts_with_tls(&tcp).await.ok()?;
            if wants_tls { None } else { Some((Stream::from(tcp), Peer::default())) }
        })
    }

    fn check(&self, _: Peer, request: Request, next: Next) -> BoxFuture<'_, Response> {
        Box::pin(next.run(request))
    }

    fn shows_details(&self, _: &Extensions) -> bool {
        true
    }
}
