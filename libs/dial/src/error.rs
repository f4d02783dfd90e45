//! Why a connection could not be opened.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// A failed connect.
#[derive(Debug, thiserror::Error)]
#[error("can't connect to {address}: {step}")]
pub struct DialError {
    /// The `HOST:PORT` as it was given.
    pub address: String,
    /// The cause alone, for a message that names the address already.
    pub step: Step,
}

/// The step of a connect that failed.
#[derive(Debug, thiserror::Error)]
pub enum Step {
    #[error("the address is not HOST:PORT")]
    Address,
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error("the TCP connection to {tried} failed: {cause}")]
    Connect { tried: SocketAddr, cause: io::Error },
    #[error("the TCP connection to {tried} got no response in time")]
    ConnectTimeout { tried: SocketAddr },
}

/// Why a host has no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    #[error("the DNS lookup of {host} failed: {cause}")]
    Failed { host: String, cause: String },
    #[error("the DNS lookup of {host} got no response within {} ms", after.as_millis())]
    Timeout { host: String, after: Duration },
}

impl From<DialError> for io::Error {
    fn from(error: DialError) -> Self {
        let kind = match &error.step {
            Step::Address => io::ErrorKind::InvalidInput,
            Step::Lookup(LookupError::Failed { .. }) => io::ErrorKind::NotFound,
            Step::Lookup(LookupError::Timeout { .. }) | Step::ConnectTimeout { .. } => {
                io::ErrorKind::TimedOut
            }
            Step::Connect { cause, .. } => cause.kind(),
        };
        Self::new(kind, error)
    }
}
