//! What handlers work with: the broker's shared state, and the circumstances of one request.

use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{BrokerId, Offset};
use loggos_protocol::kafka::RequestHeader;
use loggos_registry::Registry;

use super::{Connection, DepartedBrokers};
use crate::config::Configs;
use crate::controller::{Admin, AdminError, Entity};
use crate::dialer::Dialer;
use crate::facts::Collector;
use crate::group::ownership::table::Groups;
use crate::listeners::ListenerSpec;
use crate::log::Backpressure;
use crate::metadata::Metadata;
use crate::partition::{Partition, Table};
use crate::security::audit::Transitions;
use crate::security::{Access, Security, Throttle};
use crate::transaction::Transactions;

/// How long an answer about changed configs waits for this broker to obey them.
const CONFIGS_DEADLINE: Duration = Duration::from_secs(5);

/// The state shared by all handlers.
pub struct Context {
    /// This broker.
    pub me: BrokerId,
    /// Its security mode and credentials.
    pub trust: loggos_trust::Trust,
    /// Its view of the cluster.
    pub metadata: Metadata,
    /// The brokers that have recently left that view.
    pub departed: Arc<DepartedBrokers>,
    /// Its session with the ensemble.
    pub registry: Registry,
    /// Requests on the registry.
    pub admin: Admin,
    /// ACLs, users, quotas and the audit log.
    pub security: Arc<Security>,
    /// Its partitions.
    pub table: Arc<Table>,
    /// What it knows for the console.
    pub facts: Arc<Collector>,
    /// Holds producers back while the disk is behind.
    pub backpressure: Backpressure,
    /// The consumer groups that it runs.
    pub groups: Arc<Groups>,
    /// Its transaction coordinator.
    pub transactions: Arc<Transactions>,
    /// Its listeners.
    pub listeners: Vec<ListenerSpec>,
    /// Its way to other brokers.
    pub dialer: Dialer,
}

impl Context {
    /// The log directory as tools name it: by its absolute path.
    pub(super) fn log_dir(&self) -> PathBuf {
        let path = self.table.dir().path();
        std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
    }

    /// Whether this broker knows where it is.
    pub(super) fn has_rack(&self) -> bool {
        self.metadata.view().brokers.get(&self.me).is_some_and(|broker| broker.rack.is_some())
    }

    /// The replica that a consumer in `rack` should read from instead of this one, the leader: one in sync, with all
    /// before `offset`, in that rack (KIP-392).
    pub(super) fn nearest(&self, partition: &Partition, offset: Offset, rack: &str) -> Option<BrokerId> {
        let view = self.metadata.view();
        let is_near = |broker: &BrokerId| {
            view.brokers
                .get(broker)
                .and_then(|known| known.rack.as_deref())
                .is_some_and(|known| known == rack)
        };
        if !partition.leads() || is_near(&self.me) {
            return None;
        }
        partition.holders_of(offset).into_iter().find(is_near)
    }

    /// Waits until this broker's view is as `wanted` and its partitions are what the view says.
    pub(super) async fn settled(
        &self,
        deadline: Duration,
        wanted: impl Fn(&crate::metadata::View) -> bool,
    ) -> bool {
        let Some(view) = self.metadata.wait_for(deadline, wanted).await else { return false };
        let mut applied = self.table.applied();
        tokio::time::timeout(deadline, applied.wait_for(|version| *version >= view.version)).await.is_ok()
    }

    /// Changes configs, and waits until this broker obeys them.
    pub(super) async fn change_configs(
        &self,
        entity: &Entity,
        change: impl Fn(Configs) -> Result<Configs, AdminError>,
        validate_only: bool,
    ) -> Result<(), AdminError> {
        if let Some(after) = self.admin.change_configs(entity, change, validate_only).await? {
            self.settled(CONFIGS_DEADLINE, |view| entity.configs(view) == Some(&after)).await;
        }
        Ok(())
    }
}

/// Everything about a request except its body. It dereferences to the broker's [`Context`].
#[derive(Clone)]
pub(super) struct RequestContext {
    pub broker: Arc<Context>,
    pub connection: Arc<Connection>,
    pub header: RequestHeader,
    /// The principal and its permissions.
    pub access: Access,
    /// The principal's quotas.
    pub throttle: Throttle,
    /// Present if the request is audited.
    pub transitions: Option<Transitions>,
}

impl Deref for RequestContext {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.broker
    }
}

impl RequestContext {
    pub(super) const fn version(&self) -> i16 {
        self.header.version
    }

    /// The `client.id`, and the client's host as Kafka shows it: `/127.0.0.1`.
    pub(super) fn client_id_and_host(&self) -> (String, String) {
        (self.access.client_id().to_owned(), format!("/{}", self.connection.peer.ip()))
    }

    /// Collects the values that the handler changes, for the audit log.
    pub(super) fn transitions(&self) -> Transitions {
        self.transitions.clone().unwrap_or_default()
    }
}
