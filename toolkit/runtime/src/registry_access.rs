//! Connects a tool to the coordinator: as the user of a file, as the local server, or anonymously.

use std::path::Path;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_registry::{Registry, RegistrySecurity, SessionOptions};
use loggos_trust::{Mode, Trust};

use crate::credentials::Access;
use crate::exit::Failure;

/// Opens a session. A guessed data directory may belong to another cluster, so its secret is tried last.
#[boxed]
pub async fn connect(
    ensemble: &str,
    timeout: Duration,
    file: Option<&Path>,
    access: &Access,
) -> Result<Registry, Failure> {
    let open = async |security: RegistrySecurity| {
        let options = SessionOptions::new(timeout, security);
        Registry::connect_with(ensemble, options).await.map_err(Failure::failed)
    };

    match (file, &access.server) {
        (Some(file), _) => open(RegistrySecurity::from_file(file).map_err(Failure::Usage)?).await,
        (None, None) => open(RegistrySecurity::default()).await,
        (None, Some(server)) => {
            let is_local = access.local_address("coordinator").as_deref() == Some(ensemble);
            if access.is_guess
                && !is_local
                && let Ok(registry) = open(RegistrySecurity::default()).await
            {
                return Ok(registry);
            }

            let trust = Trust::fixed(Mode::Required, server.secret().clone());
            open(RegistrySecurity::of_server(&trust, false).map_err(Failure::Usage)?).await
        }
    }
}
