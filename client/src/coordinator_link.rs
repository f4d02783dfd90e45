//! Requests to the broker that coordinates one group or transactional id. It is looked up once, and again after a failure.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{BrokerId, GroupId, TransactionalId};
use loggos_protocol::kafka::messages::FindCoordinatorRequest;
use loggos_protocol::kafka::{ErrorCode, KafkaRequest};

use crate::cluster::{Cluster, Lane, wire_text};
use crate::connection::Connection;
use crate::error::ClientError;
use crate::metadata::Metadata;

/// The version of FindCoordinator that asks with a list, and gives a message.
const FIND_VERSION: i16 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Key {
    Group(GroupId),
    Transaction(TransactionalId),
}

#[derive(Debug)]
pub struct CoordinatorLink {
    pub key: Key,
    known: Option<BrokerId>,
}

impl CoordinatorLink {
    pub const fn new(key: Key) -> Self {
        Self { key, known: None }
    }

    /// Another broker may be the coordinator by now, so the next request looks it up.
    pub const fn forget(&mut self) {
        self.known = None;
    }

    /// Sends a request in the highest common version up to `max_version`. Gives up if the broker leaves the cluster.
    pub async fn send<T: KafkaRequest>(
        &mut self,
        cluster: &Cluster,
        request: &T,
        max_version: i16,
        timeout: Duration,
    ) -> Result<T::Response, ClientError> {
        let connection = self.connection(cluster).await?;
        let pending = connection.begin_up_to(request, max_version, timeout).await?;
        let lives = |metadata: &Metadata| self.known.is_some_and(|id| metadata.brokers.contains_key(&id));
        cluster.answer_unless_replaced((&connection, pending), Duration::ZERO, Vec::new, lives).await
    }

    async fn connection(&mut self, cluster: &Cluster) -> Result<Arc<Connection>, ClientError> {
        let broker = match self.known {
            Some(broker) => broker,
            None => self.find(cluster).await?,
        };
        if !cluster.known().brokers.contains_key(&broker) {
            cluster.refresh(&[]).await?;
        }
        let connection = cluster.connection(broker, Lane::Control).await?;
        self.known = Some(broker);
        Ok(connection)
    }

    async fn find(&self, cluster: &Cluster) -> Result<BrokerId, ClientError> {
        let (key_type, kind, name) = match &self.key {
            Key::Group(group) => (0, "group", group.as_str()),
            Key::Transaction(id) => (1, "transactional id", id.as_str()),
        };
        let request = FindCoordinatorRequest::default()
            .with_key_type(key_type)
            .with_coordinator_keys(vec![wire_text(name)]);
        let response = cluster.ask_any(&request, Some(FIND_VERSION)).await?;
        let refused = |code| ClientError::refused(format!("finding the broker of {kind} '{name}'"), code);
        let found =
            response.coordinators.first().ok_or_else(|| refused(ErrorCode::COORDINATOR_NOT_AVAILABLE))?;
        ErrorCode::new(found.error_code).ok().map_err(refused)?;
        Ok(BrokerId::new(found.node_id.0))
    }
}
