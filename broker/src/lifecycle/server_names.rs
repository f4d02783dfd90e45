//! Records which broker id belongs to which combined server (a broker and a coordinator in one process), so
//! that a replacement server with the same name inherits the id.
//!
//! The registry stores the mapping, because the ensemble's membership forgets a server that a standby has
//! replaced or a quorum recovery has dropped. An inherited id is as safe as an id from `--broker-id`: a live
//! broker with that id keeps it, and a broker with an empty directory leaves the ISRs before registering.

use std::collections::BTreeMap;

use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::path::BROKER_SERVERS;
use loggos_registry::{Registry, RegistryError};

use crate::options::LocalCoordinator;

pub struct ServerNames(BTreeMap<BrokerId, String>);

impl ServerNames {
    pub async fn read(registry: &Registry) -> Result<Self, RegistryError> {
        Ok(Self(registry.broker_servers().await?))
    }

    /// The id of the broker that last ran under the name of `server`.
    pub fn inherited_by(&self, server: &LocalCoordinator) -> Option<BrokerId> {
        let id_of = |name: &String| self.0.iter().find(|(_, known)| *known == name).map(|(id, _)| *id);
        id_of(&server.name).or_else(|| id_of(&server.joined_as))
    }

    /// Records in the registry that the broker `id` runs in the same process as the coordinator `server`, and
    /// deletes the entries of other brokers with that server's name. With `None`, deletes the entry of `id`.
    pub async fn record(
        &self,
        registry: &Registry,
        id: BrokerId,
        server: Option<&LocalCoordinator>,
    ) -> Result<(), RegistryError> {
        let session = registry.session();
        let name = server.map(|server| &server.name);
        if self.0.get(&id) == name {
            return Ok(());
        }
        let Some(name) = name else { return session.delete(&path(id)).await };

        for (other, known) in &self.0 {
            if known == name {
                session.delete(&path(*other)).await?;
            }
        }
        if self.0.contains_key(&id) {
            return session.set(&path(id), name.as_bytes(), None).await.map(drop);
        }
        session.create_if_absent(BROKER_SERVERS, b"").await?;
        session.create_if_absent(&path(id), name.as_bytes()).await
    }
}

fn path(id: BrokerId) -> String {
    format!("{BROKER_SERVERS}/{id}")
}
