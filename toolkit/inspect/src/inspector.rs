//! One inspection of a cluster. It first finds the brokers that respond, and then queries only those, so that
//! a lost broker delays it once and briefly. What can't be learned is listed, and hides nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use loggos_boxed::boxed;
use loggos_client::admin::{Admin, AuthorizedOperations, BrokerAdmin, ConfigOwner, Reassignment, Results};
use loggos_client::metadata::{Metadata, Node};
use loggos_client::{ClientError, Cluster, Isolation, Lane};
use loggos_dial::Addresses;
use loggos_planner::messages::Status;
use loggos_protocol::acl::Operation;
use loggos_protocol::facts::{self, Commit, ExtraFacts, Facts, Points, Query, Series};
use loggos_protocol::ids::{BrokerId, GroupId, Offset, Timestamp, TopicPartition};
use loggos_protocol::kafka::disk_health::DiskHealth;
use loggos_protocol::kafka::messages::{DescribeClusterRequest, DescribeClusterResponse};
use loggos_protocol::kafka::{ErrorCode, KafkaRequest, StrBytes};
use loggos_registry::clock;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout_at};

use crate::model::blind_spot::BlindSpot;
use crate::model::config::Config;
use crate::model::log_dir::LogDirs;

/// How long a broker that has responded may take for a request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a command waits for a slow broker, or for an election to end.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a command waits for the brokers' names: the time that a resolver takes for two dead name servers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(11);
/// The pause between a command's attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The noun for groups in notes on what is missing. A denied group gets a note of its own.
pub(super) const GROUPS: &str = "groups";

/// The commits that earlier inspections saw. They show a group's progress where brokers have no facts.
pub type SeenCommits = Arc<Mutex<BTreeMap<GroupId, BTreeMap<TopicPartition, Commit>>>>;

pub struct Inspector {
    pub cluster: Cluster,
    pub(super) admin: Admin,
    /// The cluster's brokers and topics.
    pub metadata: Arc<Metadata>,
    /// The brokers' time if they report it, or else the local time.
    pub now: Timestamp,
    /// The brokers that respond, with their basic facts.
    pub(super) responsive: BTreeMap<BrokerId, Option<Facts>>,
    /// The extra facts of the brokers that have them.
    pub(super) extra: BTreeMap<BrokerId, ExtraFacts>,
    /// The brokers at whose address another cluster responds, with that cluster's id.
    pub(super) other_clusters: BTreeMap<BrokerId, String>,
    /// The brokers at whose address another broker of this cluster responds, with that broker's id.
    pub(super) other_brokers: BTreeMap<BrokerId, BrokerId>,
    /// What the user may do on the cluster.
    pub(super) cluster_operations: AuthorizedOperations,
    /// Why the connections to some brokers have failed.
    pub(super) failures: BTreeMap<BrokerId, ClientError>,
    /// Whether a broker has failed to list or describe its groups.
    pub(super) lacks_groups: AtomicBool,
    /// The addresses that clients are given. Those in `metadata` may be redirected.
    pub advertised: BTreeMap<BrokerId, String>,
    pub(super) seen: SeenCommits,
    /// The balancer's status, once a model has needed it.
    pub(super) balance: OnceCell<Option<Status>>,
    blind_spots: Mutex<BTreeSet<BlindSpot>>,
}

impl Inspector {
    /// Begins an inspection. Once one broker has responded, the others have `timeout`.
    #[boxed]
    pub async fn begin(cluster: &Cluster, timeout: Duration, seen: SeenCommits) -> Result<Self, ClientError> {
        let mut inspector = Self {
            cluster: cluster.clone(),
            admin: Admin::new(cluster.clone()),
            metadata: cluster.refresh_all().await?,
            now: clock::now(),
            responsive: BTreeMap::new(),
            extra: BTreeMap::new(),
            other_clusters: BTreeMap::new(),
            other_brokers: BTreeMap::new(),
            cluster_operations: AuthorizedOperations::UNKNOWN,
            failures: BTreeMap::new(),
            lacks_groups: AtomicBool::new(false),
            advertised: BTreeMap::new(),
            seen,
            balance: OnceCell::new(),
            blind_spots: Mutex::default(),
        };

        // As tasks, so that a slow connection is there for the next inspection.
        let brokers = inspector.metadata.brokers.keys();
        let start_ping = |&id| tokio::spawn(ping(cluster.clone(), id).map(move |outcome| (id, outcome)));
        let mut pings: FuturesUnordered<_> = brokers.map(start_ping).collect();
        let mut deadline = Instant::now() + REQUEST_TIMEOUT;
        while let Ok(Some(outcome)) = timeout_at(deadline, pings.next()).await {
            match outcome {
                Ok((id, Ok(response))) => {
                    inspector.note_response(id, &response);
                    deadline = deadline.min(Instant::now() + timeout);
                }
                Ok((id, Err(error))) => {
                    inspector.failures.insert(id, error);
                }
                Err(_) => {}
            }
        }

        for node in
            inspector.metadata.brokers.values().filter(|node| !inspector.responsive.contains_key(&node.id))
        {
            inspector.note(BlindSpot::SilentBroker { broker: node.id, address: node.address() });
        }
        if inspector.lacks_quorum() {
            inspector.note(BlindSpot::NoQuorum);
        }
        Ok(inspector)
    }

    /// Looks up the brokers' names before a command's first inspection, which would otherwise take a slow
    /// lookup for a silent broker.
    #[boxed]
    pub async fn await_lookups(cluster: &Cluster) -> Result<(), ClientError> {
        let mut metadata = cluster.known();
        if metadata.brokers.is_empty() {
            metadata = cluster.refresh_now(&[]).await?;
        }

        // A name that isn't found shows in the inspection, as a broker that doesn't respond.
        let mut lookups = Vec::new();
        for node in metadata.brokers.values() {
            lookups.push(loggos_dial::lookup(&node.host, 0, Addresses::Remembered, LOOKUP_TIMEOUT));
        }
        join_all(lookups).await;
        Ok(())
    }

    /// Collects a model for a command, again for a few seconds while a part of it is missing.
    pub async fn collect<T>(
        cluster: &Cluster,
        collect: impl AsyncFn(&Self) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        Self::await_lookups(cluster).await?;

        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            let inspector = Self::begin(cluster, RETRY_TIMEOUT, SeenCommits::default()).await?;
            let model = collect(&inspector).await;
            if inspector.missing().is_empty() || Instant::now() >= deadline {
                inspector.missing().iter().for_each(|message| loggos_runtime::telemetry::complain(message));
                return model;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn note_response(&mut self, id: BrokerId, response: &DescribeClusterResponse) {
        // Another cluster's response says nothing about this broker, which so counts as silent.
        let responder = response.cluster_id.as_str();
        if !responder.is_empty() && self.metadata.cluster_id.as_deref().is_some_and(|own| own != responder) {
            self.other_clusters.insert(id, responder.to_owned());
            return;
        }

        let extra = extra_facts_of(response);
        if let Some(responder) = extra.as_ref().and_then(|extra| extra.responder)
            && responder != id
        {
            self.other_brokers.insert(id, responder);
            return;
        }

        let facts = facts_of(response);
        if let Some(facts) = &facts {
            self.now = facts.now;
        }
        self.responsive.insert(id, facts);
        if response.error_code == 0 {
            self.cluster_operations = AuthorizedOperations(response.cluster_authorized_operations);
        }
        if let Some(extra) = extra {
            self.extra.insert(id, extra);
        }

        for broker in &response.brokers {
            let id = BrokerId::new(broker.broker_id.0);
            let host = broker.host.to_string();
            self.advertised.insert(id, Node { id, host, port: broker.port, rack: None }.address());
        }
    }

    /// The failures so far, which a later inspection may not have. [`Self::blind_spots()`] adds the denials.
    pub fn missing(&self) -> Vec<String> {
        self.blind_spots.lock().iter().filter(|spot| !spot.is_denial()).map(ToString::to_string).collect()
    }

    pub(super) fn noted(&self) -> Vec<BlindSpot> {
        self.blind_spots.lock().iter().cloned().collect()
    }

    pub(super) fn note(&self, spot: BlindSpot) {
        self.blind_spots.lock().insert(spot);
    }

    pub(super) fn note_missing(&self, message: String) {
        self.note(BlindSpot::Failed(message));
    }

    /// Whether `code` is a success. A failure or a denial is noted.
    pub(super) fn is_ok(&self, code: ErrorCode, what: &'static str) -> bool {
        if code.is_none() {
            return true;
        }

        if code == ErrorCode::GROUP_AUTHORIZATION_FAILED && what == GROUPS {
            self.note(BlindSpot::HiddenGroups);
        } else if code.is_authorization_failure() {
            self.note(BlindSpot::Denied(what));
        } else {
            let reason = loggos_client::error::explain(code, None);
            self.note_missing(format!("some {what} are unknown: {reason}"));
        }
        false
    }

    /// The value of a result. A rejection is noted as by [`is_ok`](Self::is_ok).
    pub(super) fn accept<T>(&self, result: Result<T, ClientError>, what: &'static str) -> Option<T> {
        if let Err(error) = &result
            && let Some(code) = error.code()
        {
            self.is_ok(code, what);
        }
        result.ok()
    }

    /// The successful items of a batched call.
    pub(super) fn accept_all<K, V>(&self, results: Option<Results<K, V>>, what: &'static str) -> Vec<(K, V)> {
        let results = results.into_iter().flatten();
        results.filter_map(|(key, result)| Some((key, self.accept(result, what)?))).collect()
    }

    pub fn has_facts(&self) -> bool {
        self.responsive.values().any(Option::is_some)
    }

    /// The brokers that respond, but reach no quorum of the coordination servers.
    pub(super) fn cut_off(&self) -> Vec<BrokerId> {
        self.extra.iter().filter(|(_, extra)| extra.lacks_quorum).map(|(id, _)| *id).collect()
    }

    /// Whether brokers respond, and none of them reaches a quorum of the coordination servers.
    pub fn lacks_quorum(&self) -> bool {
        !self.responsive.is_empty() && self.cut_off().len() == self.responsive.len()
    }

    /// Whether a broker responds, and has measured its traffic.
    pub(super) fn has_rates(&self, broker: BrokerId) -> bool {
        matches!(self.responsive.get(&broker), Some(Some(_)))
            && self.extra.get(&broker).is_none_or(|extra| !extra.lacks_rates)
    }

    /// Since when partitions have no leader, as far as brokers know.
    pub(super) fn leaderless_since(&self) -> BTreeMap<TopicPartition, Timestamp> {
        let mut known: Vec<_> =
            self.responsive.values().flatten().flat_map(|facts| facts.leaderless.clone()).collect();
        // The map keeps a partition's last entry, which is then the earliest time.
        known.sort_by_key(|(_, since)| std::cmp::Reverse(*since));
        known.into_iter().collect()
    }

    /// Runs `call` on a broker. `None` if it doesn't respond, which is noted; a rejection is returned.
    pub async fn try_call<'a, T, F: Future<Output = Result<T, ClientError>>>(
        &'a self,
        broker: BrokerId,
        call: impl FnOnce(BrokerAdmin<'a>) -> F,
    ) -> Option<Result<T, ClientError>> {
        if !self.responsive.contains_key(&broker) {
            return None;
        }

        match call(self.admin.broker(broker).with_timeout(REQUEST_TIMEOUT)).await {
            Err(error) if error.code().is_none() || error.is_login_failure() => {
                self.note_missing(format!("broker {broker}: {error}"));
                None
            }
            result => Some(result),
        }
    }

    /// As [`try_call`](Self::try_call), where a rejection of the whole request is noted too.
    pub(super) async fn call<'a, T, F: Future<Output = Result<T, ClientError>>>(
        &'a self,
        broker: BrokerId,
        call: impl FnOnce(BrokerAdmin<'a>) -> F,
    ) -> Option<T> {
        match self.try_call(broker, call).await? {
            // Apache Kafka and older brokers lack some requests, and so what those would report.
            Err(error) if error.code() == Some(ErrorCode::UNSUPPORTED_VERSION) => None,
            result => self.accept(result, "details"),
        }
    }

    /// Sends a request to a broker, unless it doesn't respond.
    pub async fn send<T: KafkaRequest>(&self, broker: BrokerId, request: &T) -> Option<T::Response> {
        self.call(broker, |admin| admin.call(request)).await
    }

    /// Sends a request to every broker that responds.
    pub(super) async fn send_to_all<T: KafkaRequest>(&self, request: &T) -> Vec<(BrokerId, T::Response)> {
        let each =
            self.responsive.keys().map(|id| async move { Some((*id, self.send(*id, request).await?)) });
        join_all(each).await.into_iter().flatten().collect()
    }

    pub fn any_broker(&self) -> BrokerId {
        self.responsive.keys().next().copied().unwrap_or(BrokerId::NONE)
    }

    #[boxed]
    pub async fn facts(&self, broker: BrokerId, query: &Query) -> Option<Facts> {
        let has_facts = matches!(self.responsive.get(&broker), Some(Some(_)));
        if !has_facts {
            return None;
        }
        facts_of(&self.send(broker, &facts_request(query)).await?)
    }

    #[boxed]
    pub async fn extra_facts(&self, broker: BrokerId, query: &Query) -> Option<ExtraFacts> {
        if !self.extra.contains_key(&broker) {
            return None;
        }

        extra_facts_of(&self.send(broker, &extra_facts_request(query)).await?)
    }

    pub(super) async fn all_facts(&self, query: Query) -> BTreeMap<BrokerId, Facts> {
        let responses = self.send_to_all(&facts_request(&query)).await;
        responses.iter().filter_map(|(id, response)| Some((*id, facts_of(response)?))).collect()
    }

    /// The history of two series, over all brokers.
    #[boxed]
    pub async fn history(&self, series: [Series; 2], hours: u32) -> [Points; 2] {
        self.summed_history(series.into(), hours).await.try_into().unwrap_or_default()
    }

    /// The history of each series, over all brokers.
    pub(super) async fn summed_history(&self, series: Vec<Series>, hours: u32) -> Vec<Points> {
        let facts = self.all_facts(Query { series: series.clone(), hours, ..Query::default() }).await;

        let mut histories = Vec::new();
        for (index, series) in series.iter().enumerate() {
            // Two brokers may have sampled a group around its move.
            let is_lag = matches!(series, Series::LagRecords(_) | Series::LagSeconds(_));
            let mut sums: BTreeMap<Timestamp, f64> = BTreeMap::new();
            for (at, value) in facts.values().filter_map(|facts| facts.history.get(index)).flatten() {
                let sum = sums.entry(*at).or_default();
                *sum = if is_lag { value.max(*sum) } else { *sum + value };
            }
            histories.push(sums.into_iter().collect());
        }
        histories
    }

    /// The offset of each partition at a time, `EARLIEST` or `LATEST`; -1 where no record is that new.
    #[boxed]
    pub async fn offsets(
        &self,
        partitions: &[TopicPartition],
        at: Timestamp,
    ) -> BTreeMap<TopicPartition, Offset> {
        self.timed_offsets(partitions, at)
            .await
            .into_iter()
            .map(|(partition, offset, _)| (partition, offset))
            .collect()
    }

    /// The offset of each partition at a time, with its record's time. It takes one request for each leader.
    pub(super) async fn timed_offsets(
        &self,
        partitions: &[TopicPartition],
        at: Timestamp,
    ) -> Vec<(TopicPartition, Offset, Timestamp)> {
        let mut by_leader: BTreeMap<BrokerId, Vec<TopicPartition>> = BTreeMap::new();
        for id in partitions {
            match self.metadata.leader(&id.topic, id.partition) {
                Some(leader) => by_leader.entry(leader).or_default().push(id.clone()),
                None => {
                    self.note_missing("the offsets of partitions without a leader are unknown".to_owned())
                }
            }
        }

        let calls = by_leader.iter().map(|(leader, ids)| {
            self.call(*leader, move |admin| admin.list_offsets(ids, at, Isolation::ReadUncommitted))
        });
        let found = join_all(calls).await.into_iter().flat_map(|results| self.accept_all(results, "offsets"));
        found.map(|(id, (offset, time))| (id, offset, time)).collect()
    }

    /// The configs of some topics or of one broker, by the owner's name: those in `keys`, or all with their
    /// meaning.
    #[boxed]
    pub async fn configs(&self, owners: &[ConfigOwner], keys: &[&str]) -> BTreeMap<String, Vec<Config>> {
        let broker = match owners.first() {
            Some(ConfigOwner::Broker(id)) => *id,
            Some(ConfigOwner::Topic(_)) => self.any_broker(),
            None => return BTreeMap::new(),
        };
        self.configs_on(broker, owners, keys).await
    }

    /// The configs as this broker has them. A topic's defaults are those of the broker that is asked.
    pub(super) async fn configs_on(
        &self,
        broker: BrokerId,
        owners: &[ConfigOwner],
        keys: &[&str],
    ) -> BTreeMap<String, Vec<Config>> {
        let describable = self.with_describable_configs(owners).await;
        if describable.len() < owners.len() {
            self.note(BlindSpot::Denied("configs"));
        }
        if describable.is_empty() {
            return BTreeMap::new();
        }

        let owners = &describable;
        let results = self.call(broker, |admin| admin.describe_configs(owners, keys, keys.is_empty())).await;
        let found = self.accept_all(results, "configs").into_iter();
        found.map(|(name, configs)| (name, Config::list(&configs))).collect()
    }

    /// The reassignments in progress.
    pub(super) async fn reassignments(&self) -> Option<BTreeMap<TopicPartition, Reassignment>> {
        if self.lacks_cluster_permission(Operation::Describe) {
            self.note(BlindSpot::Denied("details"));
            return None;
        }
        self.call(self.any_broker(), BrokerAdmin::reassignments).await
    }

    /// The disks of the brokers, and the sizes of their replicas.
    pub(super) async fn log_dirs(&self) -> BTreeMap<BrokerId, LogDirs> {
        if self.lacks_cluster_permission(Operation::Describe) {
            self.note(BlindSpot::Denied("sizes"));
            return BTreeMap::new();
        }

        let responses = self.send_to_all(&DiskHealth::request()).await;
        let allowed = responses
            .into_iter()
            .filter(|(_, response)| self.is_ok(ErrorCode::new(response.error_code), "sizes"));
        allowed.map(|(id, response)| (id, LogDirs::new(&response.results))).collect()
    }
}

/// A name as the message structs carry it.
pub fn wire_text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

async fn ping(cluster: Cluster, broker: BrokerId) -> Result<DescribeClusterResponse, ClientError> {
    // Inspections don't produce, so on this lane the ping doesn't queue behind another one's large request.
    let connection = cluster.connection(broker, Lane::Produce).await?;
    let query = Query::default();
    let request = facts_request(&query)
        .with_unknown_tagged_field(facts::EXTRA_TAG, query.to_bytes())
        .with_include_cluster_authorized_operations(true);
    connection.call(&request, REQUEST_TIMEOUT).await
}

fn facts_request(query: &Query) -> DescribeClusterRequest {
    DescribeClusterRequest::default().with_unknown_tagged_field(facts::TAG, query.to_bytes())
}

fn facts_of(response: &DescribeClusterResponse) -> Option<Facts> {
    Facts::from_bytes(response.unknown_tagged_fields.get(&facts::TAG)?)
}

pub(super) fn extra_facts_request(query: &Query) -> DescribeClusterRequest {
    DescribeClusterRequest::default().with_unknown_tagged_field(facts::EXTRA_TAG, query.to_bytes())
}

pub(super) fn extra_facts_of(response: &DescribeClusterResponse) -> Option<ExtraFacts> {
    ExtraFacts::from_bytes(response.unknown_tagged_fields.get(&facts::EXTRA_TAG)?)
}
