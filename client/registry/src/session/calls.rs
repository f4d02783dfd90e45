//! One request to the ensemble: its deadline, its retries while throttled, and its errors.

use std::time::Duration;

use loggos_limits::Backoff;
use zookeeper_client as zk;

use crate::RegistryError;

/// The timeout of a call, which is longer than a failover of the ensemble.
pub(super) const CALL_DEADLINE: Duration = Duration::from_secs(15);
/// The backoff after a server has throttled a call.
const BUSY: Backoff = Backoff::from_millis(50, 1_000);

/// Sends a request and waits for its response. A throttled call had no effect and is retried here; otherwise
/// a sequence of calls might never complete.
pub(super) async fn call<T, F: Future<Output = Result<T, zk::Error>>>(
    work: impl FnMut() -> F,
) -> Result<T, RegistryError> {
    call_raw(work).await?.map_err(|error| error_of(&error))
}

/// As `call`, but keeps the client library's error.
pub(super) async fn call_raw<T, F: Future<Output = Result<T, zk::Error>>>(
    // The client library sends a request when it is made, not when it is awaited.
    mut work: impl FnMut() -> F,
) -> Result<Result<T, zk::Error>, RegistryError> {
    let attempts = async {
        let mut pause = BUSY.first;
        loop {
            match work().await {
                Err(zk::Error::Throttled) => tokio::time::sleep(pause).await,
                result => return result,
            }
            pause = BUSY.after(pause);
        }
    };
    tokio::time::timeout(CALL_DEADLINE, attempts).await.map_err(|_| RegistryError::Timeout)
}

pub(super) fn error_of(error: &zk::Error) -> RegistryError {
    match error {
        zk::Error::NoNode => RegistryError::Absent,
        zk::Error::NodeExists => RegistryError::Exists,
        zk::Error::BadVersion => RegistryError::Conflict,
        zk::Error::NotEmpty => RegistryError::NotEmpty,
        zk::Error::Unimplemented => RegistryError::Unsupported,
        zk::Error::NoAuth => RegistryError::Unauthorized,
        zk::Error::QuotaExceeded => RegistryError::QuotaExceeded,
        zk::Error::InvalidAcl | zk::Error::MarshallingError | zk::Error::BadArguments(_) => {
            RegistryError::InvalidRequest { reason: error.to_string() }
        }
        zk::Error::Throttled => RegistryError::Timeout,
        zk::Error::SessionExpired | zk::Error::SessionMoved => RegistryError::Expired,
        zk::Error::ConnectionLoss | zk::Error::Timeout | zk::Error::NoHosts => RegistryError::Lost,
        // The library reports a reset or silent socket this way.
        zk::Error::Custom(_) => RegistryError::Lost,
        other => RegistryError::Other { reason: other.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_that_need_an_operator_are_permanent() {
        for error in [zk::Error::NoAuth, zk::Error::QuotaExceeded, zk::Error::BadArguments(&"path")] {
            let of_part = RegistryError::Refused { part: 1, source: Box::new(error_of(&error)) };
            assert!(error_of(&error).is_permanent() && of_part.is_permanent(), "{error}");
        }

        let quoting = zk::Error::UnexpectedError("it exceeds the limit of 1".to_owned());
        for error in [zk::Error::BadVersion, zk::Error::ConnectionLoss, quoting] {
            assert!(!error_of(&error).is_permanent(), "{error}");
        }
    }
}
