//! Requests to the broker that coordinates one group or transactional id. It is looked up once, and again
//! after a failure.

use std::sync::Arc;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::ids::{BrokerId, GroupId, TransactionalId};
use loggos_protocol::kafka::messages::{FindCoordinatorRequest, FindCoordinatorResponse};
use loggos_protocol::kafka::{ErrorCode, KafkaRequest};

use crate::cluster::{Cluster, Lane};
use crate::connection::Connection;
use crate::error::ClientError;
use crate::metadata::Metadata;
use crate::wire::{check, wire_text};

/// The first version of FindCoordinator with a list of keys.
pub const BATCHED_VERSION: i16 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Key {
    Group(GroupId),
    Transaction(TransactionalId),
}

impl Key {
    fn parts(&self) -> (i8, &'static str, &str) {
        match self {
            Self::Group(group) => (0, "group", group.as_str()),
            Self::Transaction(id) => (1, "transactional id", id.as_str()),
        }
    }

    pub fn resource(&self) -> Resource<'_> {
        match self {
            Self::Group(group) => Resource::group(group.as_str()),
            Self::Transaction(id) => Resource::transactional_id(id.as_str()),
        }
    }

    /// The right that a group's member or a transactional producer needs. It includes Describe, which the
    /// lookup of the coordinator needs.
    const fn member_operation(&self) -> Operation {
        match self {
            Self::Group(_) => Operation::Read,
            Self::Transaction(_) => Operation::Write,
        }
    }

    pub fn request(&self, is_batched: bool) -> FindCoordinatorRequest {
        let (key_type, _, name) = self.parts();
        let request = FindCoordinatorRequest::default().with_key_type(key_type);
        match is_batched {
            true => request.with_coordinator_keys(vec![wire_text(name)]),
            false => request.with_key(wire_text(name)),
        }
    }

    pub fn coordinator(
        &self,
        response: &FindCoordinatorResponse,
        is_batched: bool,
    ) -> Result<BrokerId, ClientError> {
        let (code, id) = match response.coordinators.first() {
            Some(found) => (found.error_code, found.node_id),
            None if is_batched => (ErrorCode::COORDINATOR_NOT_AVAILABLE.raw(), response.node_id),
            None => (response.error_code, response.node_id),
        };

        let (_, kind, name) = self.parts();
        check(code, format_args!("finding the coordinator of {kind} '{name}'"))?;
        Ok(BrokerId::new(id.0))
    }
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
    pub const fn invalidate(&mut self) {
        self.known = None;
    }

    /// Sends a request in the highest common version up to `max_version`. Gives up if the broker leaves the
    /// cluster.
    pub async fn send<T: KafkaRequest>(
        &mut self,
        cluster: &Cluster,
        request: &T,
        max_version: i16,
        timeout: Duration,
    ) -> Result<T::Response, ClientError> {
        let connection = self.connection(cluster).await?;
        let pending = connection.begin_up_to(request, max_version, timeout).await?;

        let is_live = |metadata: &Metadata| self.known.is_some_and(|id| metadata.brokers.contains_key(&id));
        cluster.response_unless_replaced(&connection, pending, Duration::ZERO, Vec::new, is_live).await
    }

    #[boxed]
    async fn connection(&mut self, cluster: &Cluster) -> Result<Arc<Connection>, ClientError> {
        let broker = match self.known {
            Some(broker) => broker,
            None => {
                let response = cluster.call_any(&self.key.request(true), Some(BATCHED_VERSION)).await?;
                let found = self.key.coordinator(&response, true);
                found.map_err(|error| error.needing(self.key.member_operation(), self.key.resource()))?
            }
        };
        if !cluster.known().brokers.contains_key(&broker) {
            cluster.refresh(&[]).await?;
        }

        let connection = cluster.connection(broker, Lane::Control).await?;
        self.known = Some(broker);
        Ok(connection)
    }
}
