//! `--apply`: the file is read before anything starts, and applied through the server's own broker.

use std::path::Path;
use std::sync::Arc;

use loggos_broker::BrokerHandle;
use loggos_broker::controller::DeclaredTopics;
use loggos_client::{Cluster, ClusterConfig};
use loggos_runtime::data_dir::ADDRESSES_FILE;
use loggos_runtime::host_address::dialable;
use loggos_tools::{DeclaredFile, Start};

use crate::config::ServeOptions;
use crate::error::StartError;

/// A valid file that is yet to be applied.
pub struct Declared {
    file: DeclaredFile,
    start: Start,
    topics: DeclaredTopics,
}

impl Declared {
    /// Reads the file of `--apply` and its passwords, if the option is given.
    pub fn read(options: &ServeOptions) -> Result<Option<Self>, StartError> {
        if options.apply.is_empty() {
            return Ok(None);
        }

        let file = DeclaredFile::read(Path::new(&options.apply))?;
        let is_one_of_several = !options.coordinator.is_empty()
            || options.ensemble.servers.len() > 1
            || !options.ensemble.join.is_empty();
        let start = if options.common.data_dir.join(ADDRESSES_FILE).exists() {
            Start::Restart
        } else if is_one_of_several {
            Start::FirstOfSeveral
        } else {
            Start::FirstAlone
        };
        let topics = DeclaredTopics::new(file.topics());
        Ok(Some(Self { file, start, topics }))
    }

    /// The topics that the broker must not auto-create. Applying the file releases them.
    pub fn topics(&self) -> DeclaredTopics {
        self.topics.clone()
    }

    /// Applies the file with a server's rights. Brokers are dialled at their replication addresses, because
    /// the advertised ones may not work from inside a container.
    pub fn apply(self, broker: &BrokerHandle) -> impl Future<Output = Result<(), StartError>> + use<> {
        let listener = broker.listeners().iter().find(|listener| listener.is_inter_broker);
        let address = dialable(listener.map_or(broker.kafka_addr(), |listener| listener.listen)).to_string();
        let own_id = broker.broker_id();
        let dialer = broker.dialer();
        // A strong reference would keep the broker's session beyond its shutdown.
        let facts = Arc::downgrade(&broker.facts());

        let connect = move || {
            let config = ClusterConfig { client_id: dialer.client_id(), ..ClusterConfig::new(&address) };
            let cluster = Cluster::with_security(config, dialer.security());

            let own_address = address.clone();
            let facts = facts.clone();
            cluster.redirect(move |id| {
                if id == own_id {
                    Some(own_address.clone())
                } else {
                    facts.upgrade()?.replication_address(id)
                }
            });
            cluster
        };
        async move {
            let rejected = self.file.apply_at_start(&connect, self.start).await?;
            self.topics.release_except(rejected);
            Ok(())
        }
    }
}
