//! The errors of the HTTP port.

use std::io;
use std::net::SocketAddr;

use metrics_exporter_prometheus::BuildError;

#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("--http-listen: {0} is in use by another process; choose another port, or 0 for a free one")]
    InUse(SocketAddr),
    #[error("--http-listen: can't listen on {0}: {1}")]
    Bind(SocketAddr, #[source] io::Error),
    #[error("--http-listen: {0}")]
    Start(#[source] io::Error),
    #[error("can't record metrics: {0}")]
    Metrics(#[from] BuildError),
    #[error(transparent)]
    Serve(io::Error),
}

impl HttpError {
    /// Whether a later start may succeed with the same options.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::InUse(_)) || crate::exit::has_transient_source(self)
    }
}
