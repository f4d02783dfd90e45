//! Checks in the background whether brokers are reachable and topics exist, so that the sender never waits
//! for the network. Reports why records are not delivered.

use std::sync::Arc;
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
    /// At most one lookup runs at a time.
    lookup: JoinSet<Option<(TopicName, ClientError)>>,
    /// The topic whose last lookup failed, and why.
    missing: Option<(TopicName, ClientError)>,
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
        Self { cluster, status, lookup: JoinSet::new(), missing: None, _probe: task }
    }

    pub async fn probe(&self) {
        probe(&self.cluster, &self.status).await;
    }

    /// Whether records for `topic` can be queued without waiting. If not, a lookup starts, which may create
    /// it.
    pub fn is_ready(&mut self, topic: &TopicName) -> bool {
        if self.cluster.known().topics.get(topic).is_some_and(|known| known.error.is_none()) {
            return true;
        }

        if self.lookup.is_empty() {
            let cluster = self.cluster.clone();
            let topic = topic.clone();
            let again = self.missing.is_some();
            self.lookup.spawn(async move {
                if again {
                    sleep(LOOKUP_BACKOFF).await;
                }
                let found = cluster.topic_until(&topic, Instant::now() + LOOKUP_DEADLINE).await;
                found.err().map(|error| (topic, error))
            });
        }
        false
    }

    /// Waits until a lookup ends; forever if none runs.
    pub async fn lookup_done(&mut self) {
        let Some(outcome) = self.lookup.join_next().await else { return std::future::pending().await };
        let missing = outcome.ok().flatten();
        if let Some((before, _)) = self.missing.take()
            && missing.as_ref().is_none_or(|(topic, _)| *topic != before)
        {
            self.status.faults.clear(&subject(&before));
        }

        if let Some((topic, ClientError::Refused { code, .. })) = &missing {
            let reason = match *code {
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => format!(
                    "it does not exist and the brokers do not create it ({code}); records wait until you run \
                     `loggos topic create {topic}`"
                ),
                ErrorCode::TOPIC_AUTHORIZATION_FAILED => format!(
                    "this user may not write or create it ({code}); records wait until you run \
                     `loggos acl allow USER write,create topic {topic}`"
                ),
                _ => format!("the brokers can't create or serve it ({code}); records wait"),
            };
            self.status.faults.report(&subject(topic), reason);
        }
        self.missing = missing;
    }

    /// Reports stalled delivery, unless another fault explains it. Returns whether a cause is known.
    pub fn report_stall(&self, cause: Option<String>) -> bool {
        let lookup_error = self.missing.as_ref().map(|(_, error)| error);
        if lookup_error.is_some_and(|error| error.code().is_some())
            || self.status.faults.current().contains_key(BROKERS)
        {
            return true;
        }

        let cause = cause.or_else(|| lookup_error.map(ToString::to_string));
        let bootstrap = self.cluster.config().bootstrap.join(",");
        let why = cause.as_deref().unwrap_or("no response");
        let reason = format!("the brokers at {bootstrap} acknowledge nothing ({why}); records wait");
        self.status.faults.report(DELIVERY, reason);
        cause.is_some()
    }

    /// Ends what `report_stall` reported.
    pub fn clear_stall(&self) {
        self.status.faults.clear(DELIVERY);
    }
}

fn subject(topic: &TopicName) -> String {
    format!("topic {topic}")
}

async fn probe(cluster: &Cluster, status: &Status) {
    match cluster.any().await {
        Ok(_) => status.faults.clear(BROKERS),
        Err(error) => status.faults.report(BROKERS, format!("{error}; records wait until one responds")),
    }
}
