//! The client's side of the brokers' balancer: its status, and requests to it. Both travel in a tagged field,
//! which older brokers and Apache Kafka ignore.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_client::{ClientError, Cluster, Lane};
use loggos_planner::BrokerState;
use loggos_planner::messages::{self, Pin, Query, Request, Status};
use loggos_protocol::ids::{BrokerId, PartitionId, TopicPartition};
use loggos_protocol::kafka::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use loggos_protocol::kafka::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    ListPartitionReassignmentsRequest,
};
use loggos_protocol::kafka::{ErrorCode, KafkaRequest, StrBytes};
use loggos_protocol::tiering::Tagged;

use crate::inspector::wire_text;

/// The replicas of partitions, with the preferred leader first.
pub type Moves = BTreeMap<TopicPartition, Vec<BrokerId>>;

/// The balancer of one broker. A status reflects the requests that were sent to the same broker.
#[derive(Clone, Copy)]
pub struct Balancer<'a> {
    cluster: &'a Cluster,
    /// `None` for any broker.
    broker: Option<BrokerId>,
    timeout: Duration,
}

impl<'a> Balancer<'a> {
    /// The balancer of any broker, which is enough for brokers' states and for reassignments.
    pub fn any(cluster: &'a Cluster) -> Self {
        Self { cluster, broker: None, timeout: cluster.config().request_timeout }
    }

    pub fn of(cluster: &'a Cluster, broker: BrokerId) -> Self {
        Self { broker: Some(broker), ..Self::any(cluster) }
    }

    /// The controller's balancer, whose timers count; any broker's while the controller can't be reached.
    #[boxed]
    pub async fn of_controller(cluster: &'a Cluster) -> Result<Self, ClientError> {
        if let Some(controller) = cluster.refresh_now(&[]).await?.controller
            && cluster.connection(controller, Lane::Control).await.is_ok()
        {
            return Ok(Self::of(cluster, controller));
        }
        Ok(Self::any(cluster))
    }

    #[must_use]
    pub const fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// The status; `None` if the broker has no balancer.
    #[boxed]
    pub async fn status(self, query: Query) -> Result<Option<Status>, ClientError> {
        let request = ListPartitionReassignmentsRequest::default()
            .with_topics(Some(Vec::new()))
            .with_timeout_ms(self.timeout_ms())
            .with_unknown_tagged_field(messages::TAG, query.to_bytes());
        let response = self.call(&request).await?;

        // Only a Kafka on ZooKeeper insists on its controller.
        if ErrorCode::new(response.error_code) == ErrorCode::NOT_CONTROLLER {
            return Ok(None);
        }
        check("reading the balancer's status", response.error_code, response.error_message.as_ref())?;
        Ok(response.unknown_tagged_fields.get(&messages::TAG).and_then(Status::from_bytes))
    }

    /// The status, for a command that can't work without a balancer.
    pub async fn require_status(self, query: Query) -> Result<Status, ClientError> {
        self.status(query).await?.ok_or_else(|| unsupported("reading the balancer's status"))
    }

    /// Declares a broker's state. It fails with `UNSUPPORTED_VERSION` unless all brokers have a balancer.
    #[boxed]
    pub async fn set_state(self, broker: BrokerId, state: BrokerState) -> Result<(), ClientError> {
        let what = format!("changing the state of broker {broker}");
        self.send(&what, Request::SetState { broker, state }, Vec::new()).await?;
        Ok(())
    }

    #[boxed]
    pub async fn balance_once(self) -> Result<(), ClientError> {
        self.send("balancing", Request::BalanceOnce, Vec::new()).await?;
        Ok(())
    }

    #[boxed]
    pub async fn end_balance_once(self) -> Result<(), ClientError> {
        self.send("ending the balancing", Request::EndBalanceOnce, Vec::new()).await?;
        Ok(())
    }

    /// Starts reassignments, and fails with the error of the first partition that has one.
    #[boxed]
    pub(crate) async fn reassign(
        self,
        moves: &Moves,
        pin: Pin,
        throttle: Option<u64>,
        sets_factor: bool,
    ) -> Result<(), ClientError> {
        let response = self
            .send("moving partitions", Request::Reassign { pin, throttle, sets_factor }, by_topic(moves))
            .await?;

        for topic in &response.responses {
            for result in &topic.partitions {
                let id = TopicPartition::new(topic.name.as_str(), PartitionId::new(result.partition_index));
                check(&id.to_string(), result.error_code, result.error_message.as_ref())?;
            }
        }
        Ok(())
    }

    async fn send(
        self,
        what: &str,
        request: Request,
        topics: Vec<ReassignableTopic>,
    ) -> Result<AlterPartitionReassignmentsResponse, ClientError> {
        let request = AlterPartitionReassignmentsRequest::default()
            .with_topics(topics)
            .with_timeout_ms(self.timeout_ms())
            .with_unknown_tagged_field(messages::TAG, request.to_bytes());
        let response = self.call(&request).await?;

        check(what, response.error_code, response.error_message.as_ref())?;
        if !response.unknown_tagged_fields.contains_key(&messages::TAG) {
            return Err(unsupported(what));
        }
        Ok(response)
    }

    async fn call<T: KafkaRequest>(self, request: &T) -> Result<T::Response, ClientError> {
        let connection = match self.broker {
            Some(broker) => self.cluster.connection(broker, Lane::Control).await?,
            None => self.cluster.any().await?,
        };
        connection.call(request, self.timeout).await
    }

    fn timeout_ms(self) -> i32 {
        i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX)
    }
}

fn by_topic(moves: &Moves) -> Vec<ReassignableTopic> {
    let mut topics: Vec<ReassignableTopic> = Vec::new();
    for (id, replicas) in moves {
        let replicas = replicas.iter().map(|broker| broker.raw().into()).collect();
        let partition = ReassignablePartition::default()
            .with_partition_index(id.partition.raw())
            .with_replicas(Some(replicas));

        match topics.last_mut() {
            Some(topic) if topic.name.as_str() == id.topic.as_str() => topic.partitions.push(partition),
            _ => {
                let topic = ReassignableTopic::default().with_name(wire_text(id.topic.as_str()));
                topics.push(topic.with_partitions(vec![partition]));
            }
        }
    }
    topics
}

fn check(what: &str, code: i16, message: Option<&StrBytes>) -> Result<(), ClientError> {
    let code = ErrorCode::new(code);
    if code.is_none() {
        return Ok(());
    }
    Err(ClientError::Refused { what: what.to_owned(), code, message: message.map(ToString::to_string) })
}

fn unsupported(what: &str) -> ClientError {
    let message = "the broker has no balancer; it needs a newer version of Loggos".to_owned();
    ClientError::Refused {
        what: what.to_owned(),
        code: ErrorCode::UNSUPPORTED_VERSION,
        message: Some(message),
    }
}
