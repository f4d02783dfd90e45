//! A transactional producer for partition 0 of one topic, request by request, and the requests that show its
//! effect.

use loggos_harness::wire::{Client, batch, name, text};
use loggos_harness::{DEADLINE, STEADY, Server, eventually, loggos_ok};
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, BatchProducer, RecordView};
use loggos_protocol::ids;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;
use loggos_protocol::registry::transaction;

use crate::support::requests::{code, end, write};
use crate::transactions::raw::RawProducer;

pub const TOPIC: &str = "in";
/// The committed records of [`mixed_history`].
pub const COMMITTED: [&str; 4] = ["a", "b", "c", "last"];

pub struct Producer {
    pub leader: Client,
    coordinator: RawProducer,
    pub id: ProducerId,
    pub epoch: i16,
    pub sequence: i32,
}

impl Producer {
    pub fn new(leader: &Server, id: &str) -> Self {
        Self::with_timeout(leader, id, 600_000)
    }

    pub fn with_timeout(leader: &Server, id: &str, timeout_ms: i32) -> Self {
        let none = transaction::Producer::NONE;
        let mut coordinator = RawProducer { timeout_ms, ..RawProducer::resume(leader, id, none) };
        let find = FindCoordinatorRequest::default().with_key_type(1).with_key(text(id));
        let mut leader = Client::connect(leader);
        eventually("the coordinator is found", || {
            let port = u16::try_from(leader.call(3, &find).port).ok();
            let found =
                port.and_then(|port| Client::try_connect(([127, 0, 0, 1], port).into(), DEADLINE).ok());
            found.is_some_and(|client| {
                coordinator.client = client;
                !ErrorCode::new(coordinator.describe().error_code).retriable()
            })
        });
        eventually("the producer is initialised", || coordinator.init(none).is_none());
        let transaction::Producer { id, epoch } = coordinator.producer;
        Self { leader, coordinator, id: id.raw().into(), epoch: epoch.raw(), sequence: 0 }
    }

    pub fn batch(&self, value: &str, transactional: bool) -> Batch {
        let producer = Some(BatchProducer {
            id: ids::ProducerId::new(self.id.0),
            epoch: ids::ProducerEpoch::new(self.epoch),
            base_sequence: ids::Sequence::new(self.sequence),
        });
        let mut builder =
            BatchBuilder::new(BatchOptions { producer, transactional, ..BatchOptions::default() });
        let timestamp = batch().header.max_timestamp;
        builder.push(&RecordView { value: Some(value.as_bytes()), timestamp, ..RecordView::default() });
        builder.build()
    }

    pub fn request(&self, value: &str) -> ProduceRequest {
        let mut request = write(TOPIC, -1).with_transactional_id(Some(text(&self.coordinator.id).into()));
        request.topic_data[0].partition_data[0].records = Some(self.batch(value, true).to_bytes());
        request
    }

    pub fn try_send(&mut self, version: i16, value: &str) -> ErrorCode {
        let request = self.request(value);
        let response = retried(|| code(&self.leader.call(version, &request)));
        self.sequence += i32::from(response.is_none());
        response
    }

    /// Sends a record with transaction version 2.
    pub fn send(&mut self, value: &str) -> &mut Self {
        assert_eq!(self.try_send(12, value), ErrorCode::NONE);
        self
    }

    /// Ends the transaction with version 2, and waits for its marker.
    pub fn end(&mut self, committed: bool) -> &mut Self {
        assert_eq!(self.coordinator.end(5, committed), ErrorCode::NONE);
        (self.epoch, self.sequence) = (self.epoch + 1, 0);
        eventually("the marker is written", || self.described().current_txn_start_offset == -1);
        self
    }

    /// Writes an abort marker as a coordinator of `transaction_version` does, or with 0 as a tool does.
    pub fn mark(&mut self, transaction_version: i8, epoch: i16, coordinator_epoch: i32) -> ErrorCode {
        let topic = write_txn_markers_request::WritableTxnMarkerTopic::default()
            .with_name(name(TOPIC))
            .with_partition_indexes(vec![0]);
        let marker = write_txn_markers_request::WritableTxnMarker::default()
            .with_producer_id(self.id)
            .with_producer_epoch(epoch)
            .with_coordinator_epoch(coordinator_epoch)
            .with_topics(vec![topic])
            .with_transaction_version(transaction_version);
        let response = self.leader.call(2, &WriteTxnMarkersRequest::default().with_markers(vec![marker]));
        ErrorCode::new(response.markers[0].topics[0].partitions[0].error_code)
    }

    pub fn described(&mut self) -> describe_producers_response::ProducerState {
        let producers = describe(&mut self.leader, 0).active_producers;
        producers.into_iter().find(|state| state.producer_id == self.id).expect("a known producer")
    }
}

/// Repeats a request for as long as a slow machine may be the reason for its error.
pub fn retried(mut request: impl FnMut() -> ErrorCode) -> ErrorCode {
    let passing =
        [ErrorCode::NOT_ENOUGH_REPLICAS, ErrorCode::REQUEST_TIMED_OUT, ErrorCode::NOT_LEADER_OR_FOLLOWER];
    let mut code = ErrorCode::NONE;
    eventually("a final response", || {
        code = request();
        !passing.contains(&code)
    });
    code
}

pub fn describe(client: &mut Client, partition: i32) -> describe_producers_response::PartitionResponse {
    let topic = describe_producers_request::TopicRequest::default()
        .with_name(name(TOPIC))
        .with_partition_indexes(vec![partition]);
    client.call(0, &DescribeProducersRequest::default().with_topics(vec![topic])).topics[0]
        .partitions
        .remove(0)
}

/// ListOffsets with `read_committed`.
pub fn committed_offset(server: &Server, timestamp: i64) -> i64 {
    let requested = list_offsets_request::ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic = list_offsets_request::ListOffsetsTopic::default()
        .with_name(name(TOPIC))
        .with_partitions(vec![requested]);
    let request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_isolation_level(1)
        .with_topics(vec![topic]);
    Client::connect(server).call(7, &request).topics[0].partitions[0].offset
}

pub fn await_stable_offset(server: &Server, offset: i64) {
    eventually(&format!("the last stable offset is {offset}"), || committed_offset(server, -1) == offset);
}

/// The lines of `loggos consume` with these arguments.
pub fn consume(server: &Server, arguments: &str) -> Vec<String> {
    let line =
        format!("consume {arguments} --from beginning --stop-at-end --bootstrap {}", server.bootstrap());
    loggos_ok(&line.split(' ').collect::<Vec<_>>()).lines().map(str::to_owned).collect()
}

pub fn read_committed(server: &Server, topic: &str) -> Vec<String> {
    consume(server, &format!("{topic} --isolation-level read_committed"))
}

pub fn server_with_topic() -> Server {
    let server = Server::start(
        &[&STEADY[..], &["--broker-id", "1", "--set", "group.initial.rebalance.delay.ms=0"]].concat(),
    );
    Client::connect(&server).create(TOPIC, &[1], &[]);
    eventually("the topic is served", || end(&server, TOPIC) == 0);
    server
}

/// Commits [`COMMITTED`] among nested aborted transactions. `last` has offset 10, and the log ends with a
/// marker at 13.
pub fn mixed_history(server: &Server) {
    let (mut outer, mut inner) = (Producer::new(server, "outer"), Producer::new(server, "inner"));
    outer.send("a").end(true).send("aborted");
    inner.send("aborted").end(false).send("b").send("c").end(true);
    outer.send("aborted").end(false).send("last").end(true).send("aborted").end(false);
    await_stable_offset(server, 14);
}
