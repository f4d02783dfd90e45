//! Authorization, quotas and the audit log.
//!
//! | file | job |
//! |---|---|
//! | `config` | the broker configs that are read at startup |
//! | `identity` | principals |
//! | [`authorizer`] | decisions by ACLs |
//! | `store` | the watched copy of ACLs, users and quotas |
//! | `access` | one client's rights in the cluster's mode, and the reporting of denials |
//! | `quotas` | client quotas |
//! | `certificates` | which of the cluster's certificates are Kafka users', and the record of those in use |
//! | `registry_users` | the audit of the coordinator's users |
//! | `report` | the clients that would be denied if security were required |
//! | [`audit`] | the audit log |

mod access;
pub mod audit;
pub mod authorizer;
mod certificates;
mod config;
mod identity;
mod quotas;
mod registry_users;
mod report;
mod store;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures::future::BoxFuture;
use loggos_boxed::boxed;
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::ids::BrokerId;
use loggos_registry::{Registry, RegistryError};
use loggos_trust::{Mode, Trust};

pub use access::{AccessRuling, ClientAccess, Enforcement};
use audit::AuditLog;
pub use config::SecurityConfig;
pub use identity::{ClientIdentity, Principal};
use quotas::ClientQuotaManager;
pub use quotas::ConnectionThrottle;
use report::UnenforcedDenials;
pub use store::{AclChange, ConfigChange, SecurityState, SecurityStore};

/// A broker's authorizer, quotas and audit log.
pub struct Security {
    pub store: SecurityStore,
    pub audit: AuditLog,
    pub quotas: ClientQuotaManager,
    unenforced: UnenforcedDenials,
    trust: Trust,
    has_authorizer: bool,
    has_default_listener: bool,
}

impl Security {
    /// Reads the ACLs, users and quotas. The caller must also run the returned future, which keeps them
    /// current, and runs the background tasks of auditing and quotas.
    #[boxed]
    pub async fn start(
        me: BrokerId,
        registry: Registry,
        SecurityConfig { policy, has_authorizer, quota_window, audit_level, has_default_listener }: SecurityConfig,
        trust: Trust,
    ) -> Result<(Arc<Self>, BoxFuture<'static, ()>), RegistryError> {
        let (store, watching) = SecurityStore::load(registry.clone(), policy).await?;

        let security = Arc::new(Self {
            audit: AuditLog::new(me, audit_level, trust.clone()),
            quotas: ClientQuotaManager::new(store.clone(), quota_window),
            unenforced: UnenforcedDenials::default(),
            store,
            trust,
            has_authorizer,
            has_default_listener,
        });

        let own = Arc::clone(&security);
        let registry_users = own.store.state().registry_users.clone();
        let work = async move {
            tokio::join!(
                watching,
                report::publish(me, registry.clone(), &own.unenforced),
                own.record_certificates(&registry),
                own.quotas.expire(),
                own.audit_registry_users(registry_users),
                own.audit.run(),
            );
        };
        Ok((security, Box::pin(work)))
    }

    /// Whether ACLs are enforced now.
    pub fn is_enforcing(&self) -> bool {
        self.has_authorizer || self.trust.mode() == Mode::Required
    }

    /// Whether a principal may do this operation. Serves to hide from a listing the resources that the
    /// principal may not see, so a denial is not logged.
    pub fn allows(
        self: &Arc<Self>,
        principal: &Principal,
        host: IpAddr,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        let identity = Arc::new(ClientIdentity { principal: principal.clone(), ..ClientIdentity::default() });
        ClientAccess::new(self, identity, SocketAddr::new(host, 0), None).allows(operation, resource)
    }

    /// Authorizes an HTTP request. Before a denial, syncs the cached ACLs with the registry and checks again,
    /// in case an ACL was just created. The final decision is logged and audited.
    #[boxed]
    pub async fn authorize(
        self: &Arc<Self>,
        identity: &ClientIdentity,
        peer: SocketAddr,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        let access = ClientAccess::new(self, Arc::new(identity.clone()), peer, None);
        if !access.allows(operation, resource) {
            self.store.refresh().await;
        }

        let ruling = access.ruling(operation, resource);
        access.report("HTTP", &ruling);
        ruling.is_allowed || access.enforcement() != Enforcement::On
    }
}
