//! A transactional producer that sends single requests, and what consumers see of its work.

use loggos_harness::wire::{Client, name, text};
use loggos_harness::{STEADY, Server, eventually, loggos_ok};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, BatchProducer, RecordView};
use loggos_protocol::ids::Sequence;
use loggos_protocol::kafka::messages::*;
use loggos_protocol::kafka::{ErrorCode, KafkaRequest};
use loggos_protocol::registry::transaction::Producer;

use crate::support::requests;

/// The topic of all these tests, with two partitions.
pub const TOPIC: &str = "shared";
pub const COMMIT: bool = true;
pub const ABORT: bool = false;
pub const OK: ErrorCode = ErrorCode::NONE;

pub fn server(settings: &[&str]) -> Server {
    let server = Server::start(&[&STEADY, settings].concat());
    loggos_ok(&["topic", "create", TOPIC, "--partitions", "2", "--bootstrap", &server.bootstrap()]);
    server
}

pub fn init_request(id: &str, timeout_ms: i32, expected: Producer) -> InitProducerIdRequest {
    InitProducerIdRequest::default()
        .with_transactional_id(Some(text(id).into()))
        .with_transaction_timeout_ms(timeout_ms)
        .with_producer_id(expected.id.raw().into())
        .with_producer_epoch(expected.epoch.raw())
}

pub struct RawProducer {
    pub client: Client,
    pub id: String,
    pub producer: Producer,
    pub timeout_ms: i32,
}

impl RawProducer {
    pub fn start(server: &Server, id: &str) -> Self {
        let mut raw = Self::resume(server, id, Producer::NONE);
        eventually("the producer is initialized", || raw.init(Producer::NONE) == OK);
        raw
    }

    /// A producer that claims this id and epoch.
    pub fn resume(server: &Server, id: &str, producer: Producer) -> Self {
        Self { client: Client::connect(server), id: id.to_owned(), producer, timeout_ms: 600_000 }
    }

    pub fn init(&mut self, expected: Producer) -> ErrorCode {
        let request = init_request(&self.id, self.timeout_ms, expected);
        retried(|| {
            let response = self.client.call(5, &request);
            if response.error_code == 0 {
                self.producer = Producer::new(response.producer_id.0, response.producer_epoch);
            }
            response.error_code
        })
    }

    /// AddPartitionsToTxn; `verify_only` needs version 4.
    pub fn add_request(
        &self,
        version: i16,
        partitions: &[i32],
        verify_only: bool,
    ) -> AddPartitionsToTxnRequest {
        use add_partitions_to_txn_request::{AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction};
        let topics = vec![
            AddPartitionsToTxnTopic::default().with_name(name(TOPIC)).with_partitions(partitions.to_vec()),
        ];
        if version < 4 {
            return AddPartitionsToTxnRequest::default()
                .with_v3_and_below_transactional_id(text(&self.id).into())
                .with_v3_and_below_producer_id(self.producer.id.raw().into())
                .with_v3_and_below_producer_epoch(self.producer.epoch.raw())
                .with_v3_and_below_topics(topics);
        }
        let transaction = AddPartitionsToTxnTransaction::default()
            .with_transactional_id(text(&self.id).into())
            .with_producer_id(self.producer.id.raw().into())
            .with_producer_epoch(self.producer.epoch.raw())
            .with_verify_only(verify_only)
            .with_topics(topics);
        AddPartitionsToTxnRequest::default().with_transactions(vec![transaction])
    }

    pub fn add_each(&mut self, version: i16, partitions: &[i32], verify_only: bool) -> Vec<ErrorCode> {
        let response = self.client.call(version, &self.add_request(version, partitions, verify_only));
        let topics = response
            .results_by_transaction
            .first()
            .map_or(&response.results_by_topic_v3_and_below, |one| &one.topic_results);
        topics[0].results_by_partition.iter().map(|result| result.partition_error_code.into()).collect()
    }

    /// Adds partition 0.
    pub fn add(&mut self, version: i16) -> ErrorCode {
        retried(|| self.add_each(version, &[0], false)[0].raw())
    }

    pub fn add_group(&mut self, version: i16, group: &str) -> ErrorCode {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(text(&self.id).into())
            .with_producer_id(self.producer.id.raw().into())
            .with_producer_epoch(self.producer.epoch.raw())
            .with_group_id(text(group).into());
        retried(|| self.client.call(version, &request).error_code)
    }

    /// Writes an epoch's first record to partition 0, which that adds to the transaction.
    pub fn produce(&self, leader: &Server) {
        assert_eq!(self.try_produce(leader), OK);
    }

    pub fn try_produce(&self, leader: &Server) -> ErrorCode {
        let producer = BatchProducer {
            id: self.producer.id,
            epoch: self.producer.epoch,
            base_sequence: Sequence::new(0),
        };
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: Some(producer),
            transactional: true,
            ..BatchOptions::default()
        });
        builder.push(&RecordView { timestamp: loggos_registry::clock::now(), ..RecordView::default() });
        let mut request = requests::write(TOPIC, -1).with_transactional_id(Some(text(&self.id).into()));
        request.topic_data[0].partition_data[0].records = Some(builder.build().to_bytes());
        let mut client = Client::connect(leader);
        retried(|| requests::code(&client.call(12, &request)).raw())
    }

    pub fn end_request(&self, committed: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(text(&self.id).into())
            .with_producer_id(self.producer.id.raw().into())
            .with_producer_epoch(self.producer.epoch.raw())
            .with_committed(committed)
    }

    pub fn end(&mut self, version: i16, committed: bool) -> ErrorCode {
        let request = self.end_request(committed);
        retried(|| {
            let response = self.client.call(version, &request);
            if response.producer_id.0 >= 0 {
                self.producer = Producer::new(response.producer_id.0, response.producer_epoch);
            }
            response.error_code
        })
    }

    /// TxnOffsetCommit for partition 0, without a member.
    pub fn offset_request(&self, group: &str, offset: i64) -> TxnOffsetCommitRequest {
        use txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic};
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        TxnOffsetCommitRequest::default()
            .with_transactional_id(text(&self.id).into())
            .with_producer_id(self.producer.id.raw().into())
            .with_producer_epoch(self.producer.epoch.raw())
            .with_group_id(text(group).into())
            .with_topics(vec![
                TxnOffsetCommitRequestTopic::default()
                    .with_name(name(TOPIC))
                    .with_partitions(vec![partition]),
            ])
    }

    pub fn send_offsets(&mut self, version: i16, request: &TxnOffsetCommitRequest) -> ErrorCode {
        retried(|| self.client.call(version, request).topics[0].partitions[0].error_code)
    }

    pub fn commit_offset(&mut self, version: i16, group: &str, offset: i64) -> ErrorCode {
        self.send_offsets(version, &self.offset_request(group, offset))
    }

    pub fn describe(&mut self) -> describe_transactions_response::TransactionState {
        let request =
            DescribeTransactionsRequest::default().with_transactional_ids(vec![text(&self.id).into()]);
        self.client.call(0, &request).transaction_states.remove(0)
    }

    pub fn wait_for_state(&mut self, state: &str) {
        eventually(state, || self.describe().transaction_state.as_str() == state);
    }
}

/// Delivers a request together with the close of its connection, and returns the response that its client
/// would have missed.
pub fn abandon<T: KafkaRequest>(server: &Server, version: i16, request: &T) -> T::Response {
    server.pause();
    let mut client = Client::connect(server);
    client.send(version, request).expect("the request is sent");
    client.hang_up();
    server.resume();
    client.receive::<T>(version).expect("a response")
}

/// Repeats a call as long as a client would.
fn retried(mut call: impl FnMut() -> i16) -> ErrorCode {
    let mut code = OK;
    eventually("a final response", || {
        code = call().into();
        !code.retriable() && code != ErrorCode::CONCURRENT_TRANSACTIONS
    });
    code
}

/// A group's offset for partition 0.
pub fn offset(server: &Server, group: &str, require_stable: bool) -> Result<i64, ErrorCode> {
    let topic = offset_fetch_request::OffsetFetchRequestTopic::default()
        .with_name(name(TOPIC))
        .with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default()
        .with_group_id(text(group).into())
        .with_topics(Some(vec![topic]))
        .with_require_stable(require_stable);
    let found = &Client::connect(server).call(7, &request).topics[0].partitions[0];
    ErrorCode::new(found.error_code).ok().map(|()| found.committed_offset)
}

/// Waits until partition 0 is stable up to `offset`, and returns the first offsets of its aborted
/// transactions.
pub fn aborted_below(leader: &Server, offset: i64) -> Vec<i64> {
    let partition = fetch_request::FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = fetch_request::FetchTopic::default().with_topic(name(TOPIC)).with_partitions(vec![partition]);
    let request = FetchRequest::default().with_isolation_level(1).with_topics(vec![topic]);
    let mut found = fetch_response::PartitionData::default();
    eventually("the last stable offset advances", || {
        found = Client::connect(leader).call(12, &request).responses.remove(0).partitions.remove(0);
        found.last_stable_offset >= offset
    });
    assert_eq!(found.last_stable_offset, offset, "one marker per transaction");
    found.aborted_transactions.iter().flatten().map(|aborted| aborted.first_offset).collect()
}

/// Replaces the value of an id's node, without its coordinator's knowledge.
pub fn edit_record(server: &Server, id: &str, edit: impl Fn(&str) -> String) {
    let path = loggos_protocol::registry::path::transaction(&id.into());
    let coordinator = server.addresses().coordinator.expect("a combined server").to_string();
    let value = loggos_ok(&["registry", "get", &path, "--coordinator", &coordinator]);
    loggos_ok(&["registry", "set", &path, &edit(&value), "--coordinator", &coordinator]);
}
