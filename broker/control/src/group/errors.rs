//! Maps failures of the registry (the cluster's metadata in ZooKeeper) to the error codes that a group's
//! clients receive.

use loggos_protocol::kafka::ErrorCode;
use loggos_registry::RegistryError;

/// Logs a registry error, and returns the error code for clients.
pub fn code_of(error: &RegistryError) -> ErrorCode {
    if error.is_permanent() {
        tracing::warn!(%error, "the registry rejects a group's request, which a retry won't change");
        return ErrorCode::UNKNOWN_SERVER_ERROR;
    }
    tracing::warn!(%error, "can't access a group's state in the registry; clients must retry");
    ErrorCode::COORDINATOR_NOT_AVAILABLE
}
