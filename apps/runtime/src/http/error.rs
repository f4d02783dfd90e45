//! The errors of the HTTP port.

use std::io;
use std::net::SocketAddr;

use metrics_exporter_prometheus::BuildError;

/// Why the HTTP port can't be served.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// Another process has the address.
    #[error("--http-listen: {0} is in use by another process; choose another port, or 0 for a free one")]
    InUse(SocketAddr),
    /// The address can't be bound for another reason.
    #[error("--http-listen: can't listen on {0}: {1}")]
    Bind(SocketAddr, #[source] io::Error),
    /// The bound socket or its thread can't be set up.
    #[error("--http-listen: {0}")]
    Start(#[source] io::Error),
    /// The metrics recorder can't be installed.
    #[error("can't record metrics: {0}")]
    Metrics(#[from] BuildError),
    /// The server failed while it ran.
    #[error(transparent)]
    Serve(io::Error),
}
