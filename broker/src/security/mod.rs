//! Who may do what, how much, and the record of it. Called by `api` and `server`.
//!
//! | file | job |
//! |---|---|
//! | `identity` | principals |
//! | [`authorizer`] | decisions by ACLs |
//! | `store` | the watched copy of ACLs, users and quotas |
//! | `access` | one client's rights in the cluster's mode, and the reporting of denials |
//! | `quotas`, `token_bucket` | client quotas |
//! | `report` | who is throttled, and who would be refused if security were required |
//! | [`audit`] | the audit log |

mod access;
pub mod audit;
pub mod authorizer;
mod identity;
mod quotas;
mod report;
mod store;
mod token_bucket;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::ids::BrokerId;
use loggos_registry::Registry;
use loggos_trust::{Mode, Trust};

use crate::config::BrokerConfigs;
use crate::error::BrokerError;
pub(crate) use access::{Access, Enforcement, Ruling};
use audit::Audit;
use authorizer::Policy;
pub use identity::{Identity, Principal};
use quotas::Quotas;
pub(crate) use quotas::Throttle;
use report::Refusals;
pub use store::{AclChange, ConfigChange, State, Store};
pub use token_bucket::TokenBucket;

/// The config that, as in Kafka, has ACLs enforced whatever the mode.
pub const AUTHORIZER_CONFIG: &str = "authorizer.class.name";
/// Its usual value.
pub const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// A broker's authorizer, quotas and audit log.
pub struct Security {
    /// ACLs, users and quotas.
    pub store: Store,
    /// The audit log.
    pub audit: Audit,
    pub(crate) quotas: Quotas,
    refusals: Refusals,
    trust: Trust,
    has_authorizer: bool,
}

impl Security {
    /// Reads the ACLs, users and quotas. The returned future is the background work.
    pub(crate) async fn start(
        me: BrokerId,
        registry: Registry,
        cluster_id: String,
        configs: &BrokerConfigs,
        trust: Trust,
    ) -> Result<(Arc<Self>, BoxFuture<'static, ()>), BrokerError> {
        let (store, watching) = Store::load(registry.clone(), cluster_id, policy(configs, &trust)?).await?;
        let has_authorizer = !configs.text(AUTHORIZER_CONFIG).is_empty();
        let seconds = configs.number("quota.window.num") * configs.number("quota.window.size.seconds");
        let level = audit::Level::new(&configs.text("loggos.audit"), has_authorizer);
        let security = Arc::new(Self {
            audit: Audit::new(me, level, trust.clone()),
            quotas: Quotas::new(store.clone(), Duration::from_secs(seconds.unsigned_abs())),
            refusals: Refusals::default(),
            store,
            trust,
            has_authorizer,
        });
        let own = Arc::clone(&security);
        let work = async move {
            let reporting = report::publish(me, registry, &own.refusals, &own.quotas);
            tokio::join!(watching, reporting, own.audit.merge_repeats());
        };
        Ok((security, Box::pin(work)))
    }

    /// Whether ACLs are enforced now.
    pub fn is_enforcing(&self) -> bool {
        self.has_authorizer || self.trust.mode() == Mode::Required
    }

    /// Whether a principal may do this, for filtering lists. Nothing is logged.
    pub fn allows(
        self: &Arc<Self>,
        principal: &Principal,
        host: IpAddr,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        let identity = Arc::new(Identity { principal: principal.clone(), ..Identity::default() });
        Access::new(self, identity, SocketAddr::new(host, 0), None).allows(operation, resource)
    }

    /// Authorizes an HTTP request. A denial is checked again with current ACLs, and then reported.
    pub async fn authorize(
        self: &Arc<Self>,
        identity: &Identity,
        peer: SocketAddr,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        let access = Access::new(self, Arc::new(identity.clone()), peer, None);
        if !access.allows(operation, resource) {
            self.store.refresh().await;
        }
        let ruling = access.ruling(operation, resource);
        access.report("HTTP", &ruling);
        ruling.is_allowed || access.enforcement() != Enforcement::On
    }
}

fn policy(configs: &BrokerConfigs, trust: &Trust) -> Result<Policy, BrokerError> {
    let policy = Policy::new(&configs.text("super.users"), configs.flag("allow.everyone.if.no.acl.found"))
        .map_err(BrokerError::Config)?;
    if trust.mode() != Mode::Local && policy.is_super_user(Principal::Guest.name()) {
        let message = "super.users has User:ANONYMOUS, which gives everything to every client without a login: \
                       remove it, brokers don't need it";
        return Err(BrokerError::Config(message.to_owned()));
    }
    Ok(policy)
}
