//! Connects a tool to the coordinator: as the user of a file, as the local server, or anonymously.

use std::path::Path;
use std::time::Duration;

use loggos_registry::{Registry, RegistrySecurity, SessionOptions};
use loggos_trust::{Mode, Trust};

use crate::Failure;
use crate::credentials::Access;

/// Opens a session. A data directory that nobody named may belong to another cluster, so its secret is tried last.
pub async fn connect(
    ensemble: &str,
    timeout: Duration,
    file: Option<&Path>,
    access: &Access,
) -> Result<Registry, Failure> {
    let open = async |security: Result<RegistrySecurity, String>| {
        let options = SessionOptions::new(timeout, security.map_err(Failure::Refused)?);
        Registry::connect_with(ensemble, options).await.map_err(|error| Failure::Failed(error.to_string()))
    };
    match (file, &access.server) {
        (Some(file), _) => open(RegistrySecurity::from_file(file)).await,
        (None, None) => open(Ok(RegistrySecurity::default())).await,
        (None, Some(server)) => {
            let is_local = access.local_address("coordinator").as_deref() == Some(ensemble);
            if access.is_guess
                && !is_local
                && let Ok(registry) = open(Ok(RegistrySecurity::default())).await
            {
                return Ok(registry);
            }
            open(RegistrySecurity::of_server(&Trust::fixed(Mode::Required, server.secret().clone()), false))
                .await
        }
    }
}
