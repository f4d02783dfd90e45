//! Kafka's requests: one handler per file and API key. The table here is what ApiVersions tells clients.
//!
//! A handler has two halves. The first runs at once, in the order of the connection's requests: it decodes, and
//! appends where there is something to append. The second, if there is one, is a future: it waits for the disk, the
//! registry or more records, while later requests begin. It starts when the earlier requests are answered, or sooner
//! as `request_order` allows. Called by `server::connection`.

mod acls;
mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod addresses;
mod alter_configs;
mod alter_partition_reassignments;
mod alter_replica_log_dirs;
mod alter_user_scram_credentials;
mod api_versions;
mod call;
mod client_quotas;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod create_partitions;
mod create_topics;
mod delete_groups;
mod delete_records;
mod delete_topics;
mod departed;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
mod describe_topic_partitions;
mod describe_transactions;
mod describe_user_scram_credentials;
mod early_batches;
mod elect_leaders;
mod end_txn;
mod fetch;
mod fetch_session;
mod find_coordinator;
mod guard;
mod heartbeat;
mod incremental_alter_configs;
mod init_producer_id;
mod join_group;
mod leader_change;
mod leader_hints;
mod leave_group;
mod list_config_resources;
mod list_groups;
mod list_offsets;
mod list_partition_reassignments;
mod list_transactions;
mod metadata;
mod names;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
mod operations;
mod origin;
mod produce;
mod produce_transaction;
mod replicas;
mod request_order;
mod sync_group;
mod telemetry;
mod throttling;
mod transactional;
mod txn_offset_commit;
mod write_txn_markers;

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use loggos_protocol::ids::{BrokerId, Offset, TopicName};
use loggos_protocol::kafka::fetch_response::Part;
use loggos_protocol::kafka::{
    ApiKey, Encodable, ErrorCode, HeaderVersion, Request, RequestHeader, encode_response,
};
use loggos_registry::Registry;

use crate::config::Configs;
use crate::controller::{Admin, AdminError, Entity};
use crate::delegation;
use crate::dialer::Dialer;
use crate::facts::Collector;
use crate::group::ownership::table::Groups;
use crate::listeners::ListenerSpec;
use crate::log::{Backpressure, LogSlice};
use crate::metadata::Metadata;
use crate::partition::{Partition, Table};
use crate::security::audit::Transitions;
use crate::security::{Access, Security, Throttle};
use crate::transaction::Transactions;

pub use addresses::Reached;
use call::{Call, Stopped};
pub use departed::DepartedBrokers;
pub use fetch_session::Sessions;
use guard::Guarded;
use origin::Origin;
use throttling::MutationQuota;
use transactional::ProducerCall;

/// The keys that are served, each in all versions that `protocol::kafka::api` has.
pub const SERVED: &[ApiKey] = &[
    ApiKey::Produce,
    ApiKey::Fetch,
    ApiKey::ListOffsets,
    ApiKey::Metadata,
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::FindCoordinator,
    ApiKey::JoinGroup,
    ApiKey::Heartbeat,
    ApiKey::LeaveGroup,
    ApiKey::SyncGroup,
    ApiKey::DescribeGroups,
    ApiKey::ListGroups,
    ApiKey::SaslHandshake,
    ApiKey::ApiVersions,
    ApiKey::CreateTopics,
    ApiKey::DeleteTopics,
    ApiKey::DeleteRecords,
    ApiKey::InitProducerId,
    ApiKey::OffsetForLeaderEpoch,
    ApiKey::AddPartitionsToTxn,
    ApiKey::AddOffsetsToTxn,
    ApiKey::EndTxn,
    ApiKey::WriteTxnMarkers,
    ApiKey::TxnOffsetCommit,
    ApiKey::DescribeAcls,
    ApiKey::CreateAcls,
    ApiKey::DeleteAcls,
    ApiKey::DescribeConfigs,
    ApiKey::AlterConfigs,
    ApiKey::AlterReplicaLogDirs,
    ApiKey::DescribeLogDirs,
    ApiKey::SaslAuthenticate,
    ApiKey::CreatePartitions,
    ApiKey::DeleteGroups,
    ApiKey::ElectLeaders,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::AlterPartitionReassignments,
    ApiKey::ListPartitionReassignments,
    ApiKey::OffsetDelete,
    ApiKey::DescribeClientQuotas,
    ApiKey::AlterClientQuotas,
    ApiKey::DescribeUserScramCredentials,
    ApiKey::AlterUserScramCredentials,
    ApiKey::DescribeQuorum,
    ApiKey::DescribeCluster,
    ApiKey::DescribeProducers,
    ApiKey::DescribeTransactions,
    ApiKey::ListTransactions,
    ApiKey::ConsumerGroupHeartbeat,
    ApiKey::ConsumerGroupDescribe,
    ApiKey::GetTelemetrySubscriptions,
    ApiKey::PushTelemetry,
    ApiKey::ListConfigResources,
    ApiKey::DescribeTopicPartitions,
];

/// The isolation level of consumers that want only committed records.
const READ_COMMITTED: i8 = 1;

/// The keys that are answered, with a denial but for the first, when a client has yet to log in.
const BEFORE_LOGIN: [ApiKey; 4] =
    [ApiKey::ApiVersions, ApiKey::Metadata, ApiKey::FindCoordinator, ApiKey::InitProducerId];

/// No request of an administrator waits longer than this, whatever it says.
const MAX_WAIT: Duration = Duration::from_secs(60);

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
    fn log_dir(&self) -> PathBuf {
        let path = self.table.dir().path();
        std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
    }

    /// Whether this broker knows where it is.
    fn has_rack(&self) -> bool {
        self.metadata.view().brokers.get(&self.me).is_some_and(|broker| broker.rack.is_some())
    }

    /// The replica that a consumer in `rack` should read from instead of this one, the leader: one in sync, with all
    /// before `offset`, in that rack (KIP-392).
    fn nearest(&self, partition: &Partition, offset: Offset, rack: &str) -> Option<BrokerId> {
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
    async fn settled(&self, deadline: Duration, wanted: impl Fn(&crate::metadata::View) -> bool) -> bool {
        let Some(view) = self.metadata.wait_for(deadline, wanted).await else { return false };
        let mut applied = self.table.applied();
        tokio::time::timeout(deadline, applied.wait_for(|version| *version >= view.version)).await.is_ok()
    }
}

/// How long an answer about changed configs waits for this broker to obey them.
const CONFIGS_DEADLINE: Duration = Duration::from_secs(5);

impl Context {
    /// Changes configs, and waits until this broker obeys them.
    async fn change_configs(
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

/// An answer on its way.
pub type Later = Pin<Box<dyn Future<Output = Outcome> + Send>>;

/// The result of a handler's first half.
pub enum Answer {
    /// Complete already.
    Now(Outcome),
    /// To be awaited.
    Later(Later),
}

/// The final outcome of a request.
#[derive(Debug)]
pub enum Outcome {
    /// An answer: its pieces in order.
    Reply(Vec<Part<LogSlice>>),
    /// No answer, as with `acks=0`.
    Silence,
    /// The connection is to be closed: the sentence is for the log.
    Close(String),
}

impl Answer {
    fn later(work: impl Future<Output = Outcome> + Send + 'static) -> Self {
        Self::Later(Box::pin(work))
    }
}

/// Encodes an answer.
fn reply<T: Encodable + HeaderVersion>(header: &RequestHeader, body: &T) -> Outcome {
    match encode_response(header, body) {
        Ok(bytes) => Outcome::Reply(vec![Part::Bytes(bytes)]),
        Err(error) => Outcome::Close(error.to_string()),
    }
}

/// A handler that has all it needs at once.
fn at_once<T: Guarded>(
    request: &Call<'_>,
    handler: impl FnOnce(T) -> T::Response,
) -> Result<Answer, Stopped> {
    let (body, responder) = request.admit::<T>()?;
    Ok(Answer::Now(responder.reply(handler(body))))
}

/// A handler that waits for something.
fn in_time<T, F>(request: Call<'_>, handler: impl FnOnce(T) -> F) -> Result<Answer, Stopped>
where
    T: Guarded + Send + 'static,
    T::Response: Send,
    F: Future<Output = T::Response> + Send + 'static,
{
    let (body, responder) = request.admit::<T>()?;
    let work = handler(body);
    Ok(Answer::later(work.map(|response| responder.reply(response))))
}

/// The same for a handler that tells the audit log which values it has changed.
fn changing<T, F>(request: Call<'_>, handler: impl FnOnce(T, Transitions) -> F) -> Result<Answer, Stopped>
where
    T: Guarded + Send + 'static,
    T::Response: Send,
    F: Future<Output = T::Response> + Send + 'static,
{
    let (body, responder) = request.admit::<T>()?;
    let work = handler(body, responder.transitions());
    Ok(Answer::later(work.map(|response| responder.reply(response))))
}

/// How long an administrator's request may take.
fn patience(timeout_ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0)).min(MAX_WAIT)
}

/// Begins a request; called in the order in which a connection's requests came. Waits only if the client is
/// throttled, for a change of leaders, or to refresh the ACLs before a denial.
pub async fn begin(context: &Arc<Context>, sessions: &Arc<Sessions>, request: Request) -> Answer {
    let (security, header) = (&context.security, &request.header);
    let (identity, address) =
        delegation::sender(sessions.identity(), sessions.peer(), header.client_id.as_deref());
    let access = Access::new(security, identity, address, header.client_id.clone());
    context.facts.clients.count(&sessions.client, sessions.peer().ip(), header);
    let mut is_final = access.lacks_login();
    if is_final && !BEFORE_LOGIN.contains(&header.key()) {
        return Answer::Now(Outcome::Close("the client has not logged in".to_owned()));
    }
    // Clients that are about to log in send ApiVersions too.
    let mut throttle = Throttle::default();
    if header.key() != ApiKey::ApiVersions {
        access.report_if_insecure();
        throttle = security.quotas.throttle(&sessions.throttle, access.principal(), access.client_id());
        throttling::admit(&throttle, header, request.body.len()).await;
    }
    loop {
        let call = Call::new(context, &request, &access, &throttle, is_final);
        let dispatched = throttling::timed(&throttle, || dispatch(context, sessions, call));
        match dispatched {
            Ok(answer) => {
                return sessions.order.schedule(header.key(), throttling::timed_answer(throttle, answer));
            }
            Err(Stopped::With(outcome)) => return Answer::Now(outcome),
            Err(Stopped::Recheck) => security.store.refresh().await,
            Err(Stopped::MayLead(partitions)) => Box::pin(leader_change::wait(context, partitions)).await,
        }
        is_final = true;
    }
}

/// Runs the first half of a request's handler.
fn dispatch(context: &Arc<Context>, sessions: &Arc<Sessions>, request: Call<'_>) -> Result<Answer, Stopped> {
    let context = Arc::clone(context);
    let version = request.header.version;
    let client = sessions.reached();
    let origin = Origin {
        address: sessions.peer(),
        client_id: request.header.client_id.clone(),
        access: request.access.clone(),
    };
    let quota = MutationQuota::new(request.throttle, request.header);
    match request.header.key() {
        ApiKey::Produce => produce::begin(&context, sessions, &origin, &request),
        ApiKey::Fetch => fetch::begin(context, Arc::clone(sessions), request),
        ApiKey::ApiVersions => {
            at_once(&request, |body| api_versions::handle(&sessions.client, &context, version, body))
        }
        ApiKey::Metadata => {
            let software = sessions.client.software().0;
            in_time(request, move |body| metadata::handle(context, (client, origin, software), version, body))
        }
        ApiKey::ListOffsets => in_time(request, move |body| list_offsets::handle(context, version, body)),
        ApiKey::FindCoordinator => {
            at_once(&request, |body| find_coordinator::handle(&context, (client, &origin), version, body))
        }
        ApiKey::CreateTopics => {
            in_time(request, move |body| create_topics::handle(context, quota, version, body))
        }
        ApiKey::DeleteTopics => in_time(request, move |body| delete_topics::handle(context, quota, body)),
        ApiKey::DeleteRecords => in_time(request, move |body| delete_records::handle(context, body)),
        ApiKey::OffsetForLeaderEpoch => {
            at_once(&request, |body| offset_for_leader_epoch::handle(&context, body))
        }
        ApiKey::DescribeConfigs => {
            in_time(request, move |body| describe_configs::handle(context, client, body))
        }
        ApiKey::DescribeAcls => in_time(request, move |body| acls::describe(context, body)),
        ApiKey::CreateAcls => changing(request, move |body, log| acls::create(context, body, log)),
        ApiKey::DeleteAcls => changing(request, move |body, log| acls::delete(context, body, log)),
        ApiKey::DescribeClientQuotas => in_time(request, move |body| client_quotas::describe(context, body)),
        ApiKey::AlterClientQuotas => {
            changing(request, move |body, log| client_quotas::alter(context, body, log))
        }
        ApiKey::AlterConfigs => in_time(request, move |body| alter_configs::handle(context, body)),
        ApiKey::IncrementalAlterConfigs => {
            in_time(request, move |body| incremental_alter_configs::handle(context, body))
        }
        ApiKey::WriteTxnMarkers => in_time(request, move |body| write_txn_markers::handle(context, body)),
        ApiKey::DescribeProducers => at_once(&request, |body| describe_producers::handle(&context, body)),
        ApiKey::DescribeLogDirs => at_once(&request, |body| describe_log_dirs::handle(&context, body)),
        ApiKey::CreatePartitions => {
            in_time(request, move |body| create_partitions::handle(context, quota, body))
        }
        ApiKey::ElectLeaders => in_time(request, move |body| elect_leaders::handle(context, version, body)),
        ApiKey::AlterPartitionReassignments => {
            in_time(request, move |body| alter_partition_reassignments::handle(context, version, body))
        }
        ApiKey::ListPartitionReassignments => {
            at_once(&request, |body| list_partition_reassignments::handle(&context, body))
        }
        ApiKey::DescribeCluster => {
            in_time(request, move |body| describe_cluster::handle(context, client, origin, body))
        }
        ApiKey::AlterReplicaLogDirs => {
            at_once(&request, |body| alter_replica_log_dirs::handle(&context, body))
        }
        ApiKey::DescribeUserScramCredentials => {
            in_time(request, move |body| describe_user_scram_credentials::handle(context, body))
        }
        ApiKey::AlterUserScramCredentials => {
            changing(request, move |body, log| alter_user_scram_credentials::handle(context, body, log))
        }
        ApiKey::DescribeQuorum => {
            in_time(request, move |body| describe_quorum::handle(context, version, body))
        }
        ApiKey::GetTelemetrySubscriptions => in_time(request, |body| {
            telemetry::subscriptions(context, telemetry::client(sessions, &origin), body)
        }),
        ApiKey::PushTelemetry => {
            in_time(request, |body| telemetry::push(context, telemetry::client(sessions, &origin), body))
        }
        ApiKey::ListConfigResources => {
            in_time(request, move |body| list_config_resources::handle(context, version, body))
        }
        ApiKey::DescribeTopicPartitions => {
            at_once(&request, |body| describe_topic_partitions::handle(&context, request.access, body))
        }
        _ => begin_group(context, sessions, origin, request),
    }
}

/// The requests of consumer groups.
fn begin_group(
    context: Arc<Context>,
    sessions: &Sessions,
    origin: Origin,
    request: Call<'_>,
) -> Result<Answer, Stopped> {
    let version = request.header.version;
    match request.header.key() {
        ApiKey::JoinGroup => in_time(request, move |body| join_group::handle(context, version, origin, body)),
        ApiKey::SyncGroup => in_time(request, move |body| sync_group::handle(context, version, body)),
        ApiKey::Heartbeat => in_time(request, move |body| heartbeat::handle(context, origin, body)),
        ApiKey::LeaveGroup => in_time(request, move |body| leave_group::handle(context, version, body)),
        ApiKey::OffsetCommit => in_time(request, |body| {
            offset_commit::handle(context, origin, sessions.presence(), sessions.order.take_turn(), body)
        }),
        ApiKey::OffsetFetch => in_time(request, move |body| offset_fetch::handle(context, version, body)),
        ApiKey::ConsumerGroupHeartbeat => {
            in_time(request, move |body| consumer_group_heartbeat::handle(context, version, origin, body))
        }
        ApiKey::ConsumerGroupDescribe => {
            in_time(request, move |body| consumer_group_describe::handle(context, version, body))
        }
        ApiKey::OffsetDelete => in_time(request, move |body| offset_delete::handle(context, body)),
        ApiKey::DeleteGroups => in_time(request, move |body| delete_groups::handle(context, body)),
        ApiKey::ListGroups => in_time(request, move |body| list_groups::handle(context, version, body)),
        ApiKey::DescribeGroups => {
            in_time(request, move |body| describe_groups::handle(context, version, body))
        }
        _ => begin_transaction(context, sessions, origin, request),
    }
}

/// The requests of transactions.
fn begin_transaction(
    context: Arc<Context>,
    sessions: &Sessions,
    origin: Origin,
    request: Call<'_>,
) -> Result<Answer, Stopped> {
    let call = ProducerCall { origin, presence: sessions.presence(), version: request.header.version };
    match request.header.key() {
        ApiKey::InitProducerId => in_time(request, move |body| init_producer_id::handle(context, call, body)),
        ApiKey::AddPartitionsToTxn => {
            in_time(request, move |body| add_partitions_to_txn::handle(context, call, body))
        }
        ApiKey::AddOffsetsToTxn => {
            in_time(request, move |body| add_offsets_to_txn::handle(context, call, body))
        }
        ApiKey::EndTxn => in_time(request, move |body| end_txn::handle(context, call, body)),
        ApiKey::TxnOffsetCommit => {
            in_time(request, move |body| txn_offset_commit::handle(context, call, body))
        }
        ApiKey::DescribeTransactions => {
            in_time(request, move |body| describe_transactions::handle(context, body))
        }
        ApiKey::ListTransactions => in_time(request, move |body| list_transactions::handle(context, body)),
        other => Err(Stopped::With(Outcome::Close(format!("{other:?} is not served")))),
    }
}

/// Lets the transaction coordinator write this broker's markers without a connection.
pub(crate) fn local_markers(context: Arc<Context>) -> crate::transaction::LocalMarkers {
    Arc::new(move |request| Box::pin(write_txn_markers::handle(Arc::clone(&context), request)))
}

/// An error as administrators' answers carry it.
fn told(result: Result<(), AdminError>) -> (ErrorCode, Option<String>) {
    match result {
        Ok(()) => (ErrorCode::NONE, None),
        Err(error) => (error.code, Some(error.message)),
    }
}

/// The error of a topic that isn't there.
fn no_topic(name: &TopicName) -> AdminError {
    AdminError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, format!("There is no topic '{name}'."))
}

fn invalid_request(message: String) -> AdminError {
    AdminError::new(ErrorCode::INVALID_REQUEST, message)
}
