//! Connects a tool to the coordinator: as the user of a file, as the local server, or anonymously.

use std::path::Path;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_client::lock::{LockOptions, LockService};
use loggos_registry::{Registry, RegistrySecurity, SessionOptions};
use loggos_trust::{Mode, Trust};

use crate::credentials::Access;
use crate::exit::Failure;

/// Opens a session.
#[boxed]
pub async fn connect(
    ensemble: &str,
    timeout: Duration,
    file: Option<&Path>,
    access: &Access,
) -> Result<Registry, Failure> {
    let open = |security: RegistrySecurity| async move {
        let options = SessionOptions::new(timeout, security);
        Registry::connect_with(ensemble, options).await.map_err(Failure::failed)
    };
    open_as_tool(ensemble, file, access, open).await
}

/// Opens a session for locks.
#[boxed]
pub async fn connect_for_locks(
    ensemble: &str,
    options: &LockOptions,
    file: Option<&Path>,
    access: &Access,
) -> Result<LockService, Failure> {
    let open = |security: RegistrySecurity| async move {
        LockService::with_security(ensemble, options.clone(), security).await.map_err(Failure::failed)
    };
    open_as_tool(ensemble, file, access, open).await
}

/// Calls `open` with the tool's identity. A guessed data directory may belong to another cluster, so its
/// secret is tried last.
async fn open_as_tool<T, F: Future<Output = Result<T, Failure>>>(
    ensemble: &str,
    file: Option<&Path>,
    access: &Access,
    open: impl Fn(RegistrySecurity) -> F,
) -> Result<T, Failure> {
    match (file, &access.server) {
        (Some(file), _) => open(RegistrySecurity::for_file(file).map_err(Failure::of_settings)?).await,
        (None, None) => open(RegistrySecurity::default()).await,
        (None, Some(server)) => {
            let is_local = access.local_address("coordinator").as_deref() == Some(ensemble);
            if access.is_guess
                && !is_local
                && let Ok(opened) = open(RegistrySecurity::default()).await
            {
                return Ok(opened);
            }

            let trust = Trust::fixed(Mode::Required, server.secret().clone());
            open(RegistrySecurity::for_server(&trust, false).map_err(Failure::usage)?).await
        }
    }
}
