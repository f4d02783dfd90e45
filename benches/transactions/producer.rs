//! A transactional producer of protocol version 2 that borrows its connections, so that one process can run
//! thousands.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use loggos_client::{Cluster, ClusterConfig, Connection};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, BatchProducer, RecordView};
use loggos_protocol::ids::{BrokerId, PartitionId, ProducerEpoch, ProducerId, Sequence, TopicName};
use loggos_protocol::kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use loggos_protocol::kafka::messages::{
    EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest, ProduceRequest, TransactionalId,
};
use loggos_protocol::kafka::{ErrorCode, KafkaRequest, StrBytes};

pub const TOPIC: &str = "transactions";
const TIMEOUT_MS: i32 = 60_000;
const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS as u64);
/// The pause before a retry: that of Java's client after `CONCURRENT_TRANSACTIONS`.
const BACKOFF: Duration = Duration::from_millis(20);
const RECORD: [u8; 100] = [b'x'; 100];

pub type Failure = Box<dyn std::error::Error>;

/// One worker's connections. Kafka serves one request of a connection at a time, so workers share none.
pub struct Connections {
    cluster: Cluster,
    open: HashMap<BrokerId, Connection>,
}

impl Connections {
    pub async fn new(bootstrap: &str) -> Result<Self, Failure> {
        let cluster = Cluster::new(ClusterConfig::new(bootstrap));
        cluster.topic(&TopicName::new(TOPIC)).await?;
        Ok(Self { cluster, open: HashMap::new() })
    }

    async fn call<T: KafkaRequest>(
        &mut self,
        broker: BrokerId,
        version: i16,
        request: &T,
    ) -> Result<T::Response, Failure> {
        let connection = match self.open.remove(&broker) {
            Some(connection) => connection,
            None => {
                let address = self.cluster.known().brokers.get(&broker).ok_or("an unknown broker")?.address();
                Connection::open(&address, "bench", (Instant::now() + TIMEOUT).into()).await?
            }
        };
        let response = connection.call_at(request, version, TIMEOUT).await?;
        self.open.insert(broker, connection);
        Ok(response)
    }
}

pub struct Producer {
    name: StrBytes,
    identity: BatchProducer,
    pub coordinator: Option<BrokerId>,
}

impl Producer {
    pub async fn init(connections: &mut Connections, name: String) -> Result<Self, Failure> {
        let mut producer = Self { name: name.into(), identity: identity(-1, -1), coordinator: None };
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(producer.id()))
            .with_transaction_timeout_ms(TIMEOUT_MS);
        let response =
            producer.call_coordinator(connections, &request, |response| response.error_code).await?;
        producer.identity = identity(response.producer_id.0, response.producer_epoch);
        Ok(producer)
    }

    /// Begins a transaction with one record.
    pub async fn send(&self, connections: &mut Connections, partition: i32) -> Result<(), Failure> {
        let options =
            BatchOptions { producer: Some(self.identity), transactional: true, ..BatchOptions::default() };
        let mut batch = BatchBuilder::new(options);
        batch.push(&RecordView {
            value: Some(&RECORD),
            timestamp: loggos_registry::clock::now(),
            ..RecordView::default()
        });
        let data = PartitionProduceData::default()
            .with_index(partition)
            .with_records(Some(batch.build().to_bytes()));
        let topic = TopicProduceData::default()
            .with_name(StrBytes::from(TOPIC).into())
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_transactional_id(Some(self.id()))
            .with_acks(-1)
            .with_timeout_ms(TIMEOUT_MS)
            .with_topic_data(vec![topic]);
        let (topics, mut is_retry) = ([TopicName::new(TOPIC)], false);
        retrying(async || {
            if std::mem::replace(&mut is_retry, true) {
                connections.cluster.refresh_now(&topics).await?;
            }
            let leader = connections.cluster.known().leader(&topics[0], PartitionId::new(partition));
            let response = connections.call(leader.ok_or("no leader")?, 12, &request).await?;
            check(response.responses[0].partition_responses[0].error_code)
        })
        .await
    }

    pub async fn commit(&mut self, connections: &mut Connections) -> Result<(), Failure> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id())
            .with_producer_id(self.identity.id.raw().into())
            .with_producer_epoch(self.identity.epoch.raw())
            .with_committed(true);
        let response = self.call_coordinator(connections, &request, |response| response.error_code).await?;
        self.identity = identity(response.producer_id.0, response.producer_epoch);
        Ok(())
    }

    fn id(&self) -> TransactionalId {
        TransactionalId(self.name.clone())
    }

    /// Sends version 5 of a request to the coordinator, which is looked up again after each failure.
    async fn call_coordinator<T: KafkaRequest>(
        &mut self,
        connections: &mut Connections,
        request: &T,
        code: fn(&T::Response) -> i16,
    ) -> Result<T::Response, Failure> {
        retrying(async || {
            let coordinator = match self.coordinator.take() {
                Some(known) => known,
                None => self.find_coordinator(&connections.cluster).await?,
            };
            let response = connections.call(coordinator, 5, request).await?;
            check(code(&response))?;
            self.coordinator = Some(coordinator);
            Ok(response)
        })
        .await
    }

    async fn find_coordinator(&self, cluster: &Cluster) -> Result<BrokerId, Failure> {
        let request = FindCoordinatorRequest::default().with_key_type(1).with_key(self.name.clone());
        let response = cluster.any().await?.call_at(&request, 3, TIMEOUT).await?;
        check(response.error_code)?;
        let coordinator = BrokerId::new(response.node_id.0);
        if !cluster.known().brokers.contains_key(&coordinator) {
            cluster.refresh_now(&[]).await?;
        }
        Ok(coordinator)
    }
}

const fn identity(id: i64, epoch: i16) -> BatchProducer {
    BatchProducer {
        id: ProducerId::new(id),
        epoch: ProducerEpoch::new(epoch),
        base_sequence: Sequence::new(0),
    }
}

fn check(code: i16) -> Result<(), Failure> {
    ErrorCode::new(code).ok().map_err(|code| code.to_string().into())
}

async fn retrying<T>(mut attempt: impl AsyncFnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < TIMEOUT => tokio::time::sleep(BACKOFF).await,
            result => return result,
        }
    }
}
