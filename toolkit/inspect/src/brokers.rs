//! Collects brokers with their disks and traffic, and the clients that are connected to them.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_client::ClientError;
use loggos_client::admin::ConfigOwner;
use loggos_planner::messages::{self, Status};
use loggos_protocol::acl::Operation;
use loggos_protocol::address;
use loggos_protocol::facts::{ClientFacts, Points, Query, Series};
use loggos_protocol::ids::{BrokerId, TopicPartition};
use loggos_protocol::kafka::ErrorCode;

use crate::balancer::Balancer;
use crate::inspector::Inspector;
use crate::model::broker::{self, Broker, BrokerSummary, Replica};
use crate::model::config;
use crate::model::moves::Moves;

/// Longer than the balancer waits for a silent broker's report.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

impl Inspector {
    /// The live brokers, and then the absent ones that have replicas.
    #[boxed]
    pub async fn brokers(&self) -> Vec<BrokerSummary> {
        let query = Query { traffic: true, ..Query::default() };
        let (dirs, mut facts, balance) = tokio::join!(self.log_dirs(), self.all_facts(query), self.balance());
        let mut forecasts = self.forecasts(&dirs, &facts).await;

        let mut brokers = broker::summaries(&self.metadata);
        for broker in &mut brokers {
            broker.responds = self.responsive.contains_key(&broker.broker);
            broker.other_cluster = self.other_clusters.get(&broker.broker).cloned();
            broker.state =
                balance.and_then(|status| status.brokers.get(&broker.broker)).map(|known| known.broker.state);
            if let Some(address) = &mut broker.address
                && let Some(advertised) = self.advertised.get(&broker.broker)
            {
                address.clone_from(advertised);
            }
            broker.host = match &broker.address {
                Some(advertised) => Some(address::host(advertised).to_owned()),
                None => self.extra.values().find_map(|extra| extra.absent_hosts.get(&broker.broker).cloned()),
            };

            if let Some(dirs) = dirs.get(&broker.broker) {
                broker.bytes = Some(dirs.replicas.iter().map(|(_, size)| size).sum());
                broker.disk = dirs.disk;
                broker.log_dirs.clone_from(&dirs.dirs);
                broker.log_dir_offline = dirs.is_offline;
                broker.disk_health.clone_from(&dirs.health);
            }
            if let Some(extra) = self.extra.get(&broker.broker) {
                broker.strays.clone_from(&extra.strays);
            }
            if let Some(forecast) = forecasts.remove(&broker.broker) {
                broker.set_forecast(forecast, self.now);
            }

            let Some(facts) = facts.remove(&broker.broker) else { continue };
            let rates = facts.traffic.values().flat_map(|partitions| partitions.values());
            broker.rates = self.has_rates(broker.broker).then(|| rates.sum());
            broker.process = facts.broker;
        }
        brokers
    }

    /// One broker, which may be absent.
    #[boxed]
    pub async fn broker(&self, id: BrokerId) -> Result<Broker, ClientError> {
        let (brokers, configs) = tokio::join!(self.brokers(), self.all_configs(ConfigOwner::Broker(id)));
        let unknown =
            || ClientError::refused(format!("broker {id} is not there"), ErrorCode::BROKER_ID_NOT_REGISTERED);
        let summary = brokers.into_iter().find(|broker| broker.broker == id).ok_or_else(unknown)?;

        let replicas = self.metadata.topics.iter().flat_map(|(name, topic)| {
            topic.partitions.iter().filter(|(_, known)| known.replicas.contains(&id)).map(
                |(number, known)| Replica {
                    id: TopicPartition::new(name.clone(), *number),
                    leads: known.leader == Some(id),
                    in_sync: known.isr.contains(&id),
                },
            )
        });
        Ok(Broker { summary, replicas: replicas.collect(), configs: config::changed(&configs) })
    }

    /// A broker's produced bytes, fetched bytes and disk use over time.
    #[boxed]
    pub async fn broker_history(&self, id: BrokerId, hours: u32) -> [Points; 3] {
        let series = vec![Series::BytesIn(None), Series::BytesOut(None), Series::DiskUsed];
        let facts = self.facts(id, &Query { series, hours, ..Query::default() }).await;
        facts.and_then(|facts| facts.history.try_into().ok()).unwrap_or_default()
    }

    /// The balancer's status; `None` without a balancer or a quorum, or if the user may not see it.
    #[boxed]
    pub async fn balance(&self) -> Option<&Status> {
        if self.lacks_cluster_permission(Operation::Describe) {
            return None;
        }

        let query = || async {
            let cut_off = self.cut_off();
            let can_respond = |id: &BrokerId| self.extra.contains_key(id) && !cut_off.contains(id);
            let broker =
                self.metadata.controller.into_iter().chain(self.extra.keys().copied()).find(can_respond)?;

            let balancer = Balancer::of(&self.cluster, broker).with_timeout(STATUS_TIMEOUT);
            balancer.status(messages::Query::default()).await.ok()?
        };
        self.balance.get_or_init(query).await.as_ref()
    }

    /// The reassignments that are under way, if there are any.
    #[boxed]
    pub async fn moves(&self) -> Option<Moves> {
        match self.balance().await {
            Some(status) => Moves::of_status(status, self.now),
            None => self.moves_by_sizes().await,
        }
    }

    /// Measures the reassignments of a cluster without a balancer.
    async fn moves_by_sizes(&self) -> Option<Moves> {
        let moving = self.reassignments().await;
        let moving = moving.filter(|moving| !moving.is_empty())?;

        let mut sizes = BTreeMap::<TopicPartition, BTreeMap<BrokerId, i64>>::new();
        for (broker, dirs) in self.log_dirs().await {
            for (partition, size) in dirs.replicas {
                sizes.entry(partition).or_default().insert(broker, size);
            }
        }

        let mut moves = Moves { bytes: Some(0), missing_bytes: Some(0), ..Moves::default() };
        for (partition, reassignment) in moving {
            let sizes = sizes.remove(&partition).unwrap_or_default();
            let full = sizes.values().copied().max();
            moves.partitions += 1;
            for broker in &reassignment.adding {
                let copied = sizes.get(broker).unwrap_or(&0);
                moves.bytes = moves.bytes.zip(full).map(|(sum, full)| sum + full);
                moves.missing_bytes = moves.missing_bytes.zip(full).map(|(sum, full)| sum + full - copied);
            }
        }
        Some(moves)
    }

    /// The connected clients; `None` if no broker shows them.
    #[boxed]
    pub async fn clients(&self) -> Option<Vec<ClientFacts>> {
        let facts = self.all_facts(Query { clients: true, ..Query::default() }).await;
        let lists: Vec<_> = facts.into_values().filter_map(|facts| facts.clients).collect();
        (!lists.is_empty()).then(|| ClientFacts::merge(lists.concat()))
    }
}
