//! The console and the lag sampler of `loggos serve`. They reach brokers at the replication addresses,
//! because the advertised ones may not work from inside a container.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Weak};

use axum::http::Extensions;
use loggos_broker::stats::StatsCollector;
use loggos_broker::{BrokerHandle, Dialer, delegation, security};
use loggos_client::{Cluster, ClusterConfig};
use loggos_console::{Backend, BrokerStopping, Console, Ensemble, Policy, User, cluster_config, routes};
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_runtime::essential;
use loggos_runtime::host_address::dialable;
use loggos_runtime::http::Port;
use loggos_schema_registry::Store;
use tokio::task::JoinHandle;

use crate::api::{Records, api_routes};
use crate::http_login::Caller;
use crate::monitor::Sampler;
use crate::schema_validation::Validator;

/// The broker of this process. Only the sampler's task owns it, so that open pages don't delay a shutdown.
struct Local {
    id: BrokerId,
    address: SocketAddr,
    facts: Arc<StatsCollector>,
    sampler: Sampler,
    dialer: Dialer,
    security: Arc<security::Security>,
}

pub struct Embedded(JoinHandle<()>);

impl Embedded {
    /// Adds the console, the routes for applications and the broker's metrics to `port`, and starts sampling.
    pub fn start(
        broker: &BrokerHandle,
        port: &Port,
        policy: Policy,
        data_dir: &Path,
        ensemble: Ensemble,
    ) -> Self {
        let id = broker.broker_id();
        let facts = broker.facts();
        facts.keep_history(data_dir.join("history"));

        let sampler = Sampler::new(id, Arc::clone(&facts));
        let listener = broker.listeners().iter().find(|listener| listener.is_inter_broker);
        let address = dialable(listener.map_or(broker.kafka_addr(), |listener| listener.listen));
        let local = Arc::new(Local {
            id,
            address,
            facts,
            sampler,
            dialer: broker.dialer(),
            security: broker.security(),
        });
        let weak = Arc::downgrade(&local);

        let server = Weak::clone(&weak);
        // The store has the server's rights on the schemas' topic. The schema registry checks each caller's
        // rights itself.
        let schemas =
            Store::new(move || server.upgrade().map(|local| local.connect(local.dialer.client_id())));
        broker.validate_with(Arc::new(Validator(schemas.clone())));

        let backend = Box::new(LocalBackend(Weak::clone(&weak)));
        let is_on_loopback = port.address().ip().is_loopback();
        port.add_api(api_routes(&schemas, Records { backend, policy, is_on_loopback }));
        port.add_console(routes(Console::new(
            Box::new(LocalBackend(Weak::clone(&weak))),
            policy,
            port.address(),
            ensemble,
            schemas,
        )));
        port.add_metrics(Box::new(move || {
            weak.upgrade().map(|local| local.sampler.metrics()).unwrap_or_default()
        }));

        let sample = async move { local.sampler.run(|| local.connect(local.dialer.client_id())).await };
        Self(essential::spawn("sampler", sample))
    }

    /// Stops sampling, and releases the broker.
    pub async fn stop(self) {
        self.0.abort();
        let _ = self.0.await;
    }
}

impl Local {
    fn connect(self: &Arc<Self>, client_id: String) -> Cluster {
        let config = ClusterConfig { client_id, ..cluster_config(vec![self.address.to_string()]) };
        let cluster = Cluster::with_security(config, self.dialer.security());
        LocalBackend(Arc::downgrade(self)).redirect(&cluster);
        cluster
    }

    fn client_id_for(&self, user: &User) -> String {
        delegation::client_id(&self.dialer.client_id(), &user.principal, user.host)
    }

    fn address_of(&self, broker: BrokerId) -> Option<String> {
        if broker == self.id {
            Some(self.address.to_string())
        } else {
            self.facts.replication_address(broker)
        }
    }
}

/// The console's view of the broker, which does not keep it alive.
struct LocalBackend(Weak<Local>);

impl Backend for LocalBackend {
    fn user(&self, request: &Extensions) -> User {
        let Some(local) = self.0.upgrade() else { return User::UNAUTHENTICATED };
        let Some(caller) = request.get::<Caller>() else { return User::UNAUTHENTICATED };

        let principal = caller.identity().principal.clone();
        let host = caller.address().ip();
        let may = |operation| local.security.allows(&principal, host, operation, Resource::CLUSTER);
        User {
            may_describe_cluster: may(Operation::Describe),
            may_alter_cluster: may(Operation::Alter),
            principal,
            host,
        }
    }

    /// The connection logs in as this server, and its client id names the user. Brokers authorize each of its
    /// requests as that user's ([`delegation`]), so the user gains none of the server's rights.
    fn connect(&self, user: &User) -> Result<Cluster, BrokerStopping> {
        let local = self.0.upgrade().ok_or(BrokerStopping)?;
        Ok(local.connect(local.client_id_for(user)))
    }

    fn share(&self, shared: &Cluster, user: &User) -> Result<Cluster, BrokerStopping> {
        let local = self.0.upgrade().ok_or(BrokerStopping)?;
        Ok(shared.sharing_connections(local.client_id_for(user)))
    }

    fn may_read(&self, user: &User, topic: &TopicName) -> bool {
        let topic = Resource::topic(topic.as_str());
        self.0
            .upgrade()
            .is_some_and(|local| local.security.allows(&user.principal, user.host, Operation::Read, topic))
    }

    fn redirect(&self, cluster: &Cluster) {
        let local = Weak::clone(&self.0);
        cluster.redirect(move |broker| local.upgrade()?.address_of(broker));
    }
}
