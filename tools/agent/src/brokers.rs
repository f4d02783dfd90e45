//! Checks in the background whether brokers are reachable and topics exist, so that the sender never waits
//! for the network. Reports why records are not delivered.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use loggos_client::{ClientError, Cluster};
use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::ErrorCode;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::status::Status;

/// How often the connection is checked. An open connection costs no request.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a lookup waits for a topic that is being created.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(3);
const LOOKUP_BACKOFF: Duration = Duration::from_millis(500);
/// The subject of the fault when no broker responds.
const BROKERS: &str = "brokers";
/// The subject of the fault when brokers respond but acknowledge nothing.
const DELIVERY: &str = "delivery";

/// The agent's view of the cluster.
#[derive(Debug)]
pub struct Brokers {
    cluster: Cluster,
    status: Arc<Status>,
    _probe: JoinSet<()>,
}

impl Brokers {
    /// Starts to watch the connection. Must be called within a runtime.
    pub fn new(cluster: Cluster, status: Arc<Status>) -> Self {
        cluster.mute_warnings();
        let mut task = JoinSet::new();
        let probed = cluster.clone();
        let reported = Arc::clone(&status);
        task.spawn(async move {
            loop {
                probe(&probed, &reported).await;
                sleep(PROBE_INTERVAL).await;
            }
        });
        Self { cluster, status, _probe: task }
    }

    pub async fn probe(&self) {
        probe(&self.cluster, &self.status).await;
    }

    /// Whether no broker responded to the last probe.
    pub fn are_unreachable(&self) -> bool {
        self.status.faults.current().contains_key(BROKERS)
    }

    /// Reports the topics whose delivery has stalled, each with its cause, or that there are none.
    pub fn report_stalls(&self, stalls: &[String]) {
        if stalls.is_empty() {
            self.status.faults.clear(DELIVERY);
            return;
        }

        let bootstrap = self.cluster.config().bootstrap.join(",");
        let topics = stalls.join(", ");
        let reason = format!("the brokers at {bootstrap} acknowledge nothing for {topics}; records wait");
        self.status.faults.report(DELIVERY, reason);
    }
}

/// Finds out whether one topic can be written to.
#[derive(Debug)]
pub struct Lookup {
    topic: TopicName,
    status: Arc<Status>,
    /// At most one lookup runs at a time.
    running: JoinSet<Option<ClientError>>,
    /// Why the last lookup failed.
    error: Option<ClientError>,
    /// What `partition_count` has found since `expire`, which saves a search of the metadata for each record.
    cached_count: Option<i32>,
}

impl Lookup {
    pub fn new(topic: TopicName, status: Arc<Status>) -> Self {
        Self { topic, status, running: JoinSet::new(), error: None, cached_count: None }
    }

    /// Why the last lookup failed. If the error has a code, it is reported as the topic's fault.
    pub const fn error(&self) -> Option<&ClientError> {
        self.error.as_ref()
    }

    /// Makes `partition_count` look at the metadata again.
    pub const fn expire(&mut self) {
        self.cached_count = None;
    }

    /// The topic's number of partitions, if records can be queued without waiting. If not, a lookup starts,
    /// which may create the topic.
    pub fn partition_count(&mut self, cluster: &Cluster) -> Option<i32> {
        if self.cached_count.is_some() {
            return self.cached_count;
        }

        if let Some(known) = cluster.known().topics.get(&self.topic).filter(|known| known.error.is_none()) {
            // Another request may have found the topic first.
            if self.error.is_some() {
                self.record(None);
            }
            self.cached_count = Some(known.partitions.len() as i32);
            return self.cached_count;
        }

        if self.running.is_empty() {
            let cluster = cluster.clone();
            let topic = self.topic.clone();
            let is_repeated = self.error.is_some();
            self.running.spawn(async move {
                if is_repeated {
                    sleep(LOOKUP_BACKOFF).await;
                }
                cluster.topic_until(&topic, Instant::now() + LOOKUP_DEADLINE).await.err()
            });
        }
        None
    }

    /// Records the result of a lookup when it ends. Stays pending if none runs.
    pub fn poll_done(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(outcome) = ready!(self.running.poll_join_next(context)) else { return Poll::Pending };
        self.record(outcome.ok().flatten());
        Poll::Ready(())
    }

    fn record(&mut self, error: Option<ClientError>) {
        let topic = &self.topic;
        let subject = format!("topic {topic}");
        match &error {
            None => self.status.faults.clear(&subject),
            Some(ClientError::Refused { code, .. }) => {
                self.status.faults.report(&subject, remedy(topic, *code))
            }
            Some(_) => {}
        }
        self.error = error;
    }
}

/// What to tell the user about a topic that the brokers refuse.
fn remedy(topic: &TopicName, code: ErrorCode) -> String {
    match code {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => format!(
            "it does not exist and the brokers do not create it ({code}); records wait until you run \
             `loggos topic create {topic}`"
        ),
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => format!(
            "this user may not write or create it ({code}); records wait until you run \
             `loggos acl allow USER write,create topic {topic}`"
        ),
        _ => format!("the brokers can't create or serve it ({code}); records wait"),
    }
}

async fn probe(cluster: &Cluster, status: &Status) {
    match cluster.any().await {
        Ok(_) => status.faults.clear(BROKERS),
        Err(error) => status.faults.report(BROKERS, format!("{error}; records wait until one responds")),
    }
}
