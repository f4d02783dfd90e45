//! Tests transaction verification on a real partition, with the test as the transaction coordinator.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use loggos_budget::{Budget, Lane};
use loggos_disk_sim::{Faults, SimDisk};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, BatchProducer, Marker, RecordView};
use loggos_protocol::ids::*;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::produce_in_place::{Target, Topic};
use loggos_registry::clock;
use tokio::sync::{mpsc, oneshot};

use super::fencing::LeaderFencing;
use super::replication::ReplicaRole;
use super::{
    AckTicket, Acks, FetchOrigin, Partition, ProducerOrder, RETRY_BATCH, ReadRequest, TransactionalBatch,
};
use crate::config::{BrokerConfig, TopicConfig};
use crate::log::{LogDir, LogDirOptions, MarkerSource};

const ME: BrokerId = BrokerId::new(1);

type Verification = oneshot::Sender<Result<(), ErrorCode>>;

struct Leader {
    partition: Arc<Partition>,
    requests: mpsc::Sender<Verification>,
    received: mpsc::Receiver<Verification>,
    producer_epoch: ProducerEpoch,
    order: Arc<ProducerOrder>,
    _dir: LogDir,
}

impl Leader {
    fn new() -> Self {
        let disk = Arc::new(SimDisk::new(0, Faults::default()));
        let options = LogDirOptions { inline: true, journal_bytes: 8 << 20, ..LogDirOptions::default() };
        let dir = LogDir::open(disk, Path::new("/data"), options, clock::now).unwrap();
        let config = Arc::new(TopicConfig::new(&BTreeMap::new(), &BrokerConfig::default()));
        let logs = [(TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0))];
        let log = dir.create(&logs, &config).unwrap().remove(0);
        let fencing = Arc::new(LeaderFencing::default());
        fencing.lease().extend(clock::moment().plus(Duration::from_secs(3600)));
        let (requests, received) = mpsc::channel(8);
        let leader = Self {
            partition: Partition::new(ME, log, config, fencing),
            requests,
            received,
            producer_epoch: ProducerEpoch::new(0),
            order: Arc::default(),
            _dir: dir,
        };
        leader.elect(1);
        leader
    }

    fn elect(&self, epoch: i32) {
        let leader_epoch = LeaderEpoch::new(epoch);
        self.partition.set_role(ReplicaRole {
            leader: ME,
            leader_epoch,
            elr: Default::default(),
            isr: [ME].into(),
            successor: None,
            unclean_epoch: None,
            replicas: vec![ME],
            replication_factor: 1,
            version: epoch,
        });
    }

    /// Sends a batch and returns its offset.
    fn send(&self, producer: i64, sequence: i32) -> impl Future<Output = Result<i64, ErrorCode>> + use<> {
        self.send_grown(producer, sequence, &[])
    }

    /// Sends a batch that has gained `growth` in its topic's codec.
    fn send_grown(
        &self,
        producer: i64,
        sequence: i32,
        growth: &[u8],
    ) -> impl Future<Output = Result<i64, ErrorCode>> + use<> {
        let producer = Some(BatchProducer {
            id: ProducerId::new(producer),
            epoch: self.producer_epoch,
            base_sequence: Sequence::new(sequence),
        });
        let mut batch =
            BatchBuilder::new(BatchOptions { producer, transactional: true, ..BatchOptions::default() });
        batch.push(&RecordView { value: Some(growth), ..RecordView::default() });
        let batch = batch.build();
        let requests = self.requests.clone();
        let verify = Box::new(move || {
            let (verification, response) = oneshot::channel();
            requests.try_send(verification).unwrap();
            response.map(Result::unwrap).boxed()
        });
        let batch = TransactionalBatch {
            sent_bytes: batch.len() - growth.len(),
            batch,
            acks: Acks::All,
            restarts_sequence: false,
            verify,
            order: Arc::clone(&self.order),
            target: Target { topic: Topic::Id(self.partition.topic_id()), partition: self.partition.id() },
        };
        let appended = self.partition.appender.append_transactional(batch, AckTicket::new(1).waiter(0));
        appended.map(|appended| appended.unwrap().map(|appended| appended.offsets.base_offset.raw()))
    }

    /// Aborts the transaction of producer 1.
    fn abort(&self) {
        let marker = Marker {
            producer_id: ProducerId::new(1),
            producer_epoch: self.producer_epoch,
            committed: false,
            coordinator_epoch: 1,
        };
        self.partition.appender.append_marker(&marker, MarkerSource::CoordinatorV1, clock::now()).unwrap();
    }

    async fn verification(&mut self) -> Verification {
        tokio::time::timeout(Duration::from_secs(30), self.received.recv()).await.unwrap().unwrap()
    }
}

#[tokio::test]
async fn parked_batches_keep_their_order_and_hold_up_no_other_producer() {
    let mut leader = Leader::new();
    let first = leader.send(1, 0);
    let second = leader.send(1, 1);
    let slow = leader.verification().await;
    let other = leader.send(2, 0);
    leader.verification().await.send(Ok(())).unwrap();
    assert_eq!(other.await, Ok(0));
    slow.send(Ok(())).unwrap();
    assert_eq!([first.await, second.await, leader.send(1, 2).await], [Ok(1), Ok(2), Ok(3)]);
}

#[tokio::test]
async fn a_verification_that_crossed_a_marker_or_an_election_is_void() {
    let mut leader = Leader::new();
    let late = leader.send(1, 0);
    let verification = leader.verification().await;
    leader.elect(2);
    verification.send(Ok(())).unwrap();
    let verification = leader.verification().await;
    leader.abort();
    verification.send(Ok(())).unwrap();
    leader.verification().await.send(Err(ErrorCode::TRANSACTION_ABORTABLE)).unwrap();
    assert_eq!(late.await, Err(ErrorCode::TRANSACTION_ABORTABLE));
}

#[tokio::test]
async fn no_batch_overtakes_one_whose_coordinator_was_unavailable() {
    let mut leader = Leader::new();
    let first = leader.send(1, 0);
    let parked = leader.send(1, 1);
    leader.verification().await.send(Err(RETRY_BATCH)).unwrap();
    assert_eq!([first.await, parked.await], [Err(RETRY_BATCH); 2]);
    for (sequence, expected) in [(2, Err(RETRY_BATCH)), (0, Ok(0))] {
        let sent = leader.send(1, sequence);
        leader.verification().await.send(Ok(())).unwrap();
        assert_eq!(sent.await, expected);
    }
}

#[tokio::test]
async fn an_expanded_batch_waits_only_if_the_budget_has_room_and_is_not_overtaken() {
    let mut leader = Leader::new();
    let growth = [0; 1000];
    let budget = Budget::of_process();
    let full = budget.charge(Lane::Expansion, budget.limit());

    assert_eq!(leader.send_grown(1, 0, &growth).await, Err(RETRY_BATCH));
    let ordinary = leader.send(1, 1);
    assert_eq!(leader.send_grown(1, 2, &growth).await, Err(RETRY_BATCH));
    leader.verification().await.send(Ok(())).unwrap();
    assert_eq!(ordinary.await, Err(RETRY_BATCH));

    drop(full);
    let retried = leader.send_grown(1, 0, &growth);
    leader.verification().await.send(Ok(())).unwrap();
    assert_eq!(retried.await, Ok(0));

    // In an open transaction, no batch waits.
    let _full = budget.charge(Lane::Expansion, budget.limit());
    assert_eq!(leader.send_grown(1, 1, &growth).await, Ok(1));
}

#[tokio::test]
async fn the_next_transaction_waits_for_the_marker_and_never_joins_the_open_one() {
    let mut leader = Leader::new();
    for expected in [Ok(0), Err(ErrorCode::INVALID_TXN_STATE)] {
        let sent = leader.send(1, 0);
        leader.verification().await.send(Ok(())).unwrap();
        assert_eq!(sent.await, expected);
        leader.producer_epoch = ProducerEpoch::new(1);
    }
    let next = leader.send(1, 0);
    let verification = leader.verification().await;
    leader.abort();
    verification.send(Ok(())).unwrap();
    assert_eq!(next.await, Ok(2));
}

#[tokio::test]
async fn a_leader_that_nothing_confirms_lets_no_consumer_wait_for_an_open_transaction() {
    let mut leader = Leader::new();
    let sent = leader.send(1, 0);
    leader.verification().await.send(Ok(())).unwrap();
    assert_eq!(sent.await, Ok(0));

    let partition = &leader.partition;
    partition.replica.progress.change(|replication| replication.flushed(Offset::new(1)));
    let both = [ME, BrokerId::new(2)];
    let role = partition.replica.role();
    partition.set_role(ReplicaRole { isr: both.into(), replicas: both.into(), version: 2, ..role });
    assert_eq!(partition.high_watermark(), Offset::new(1));

    let request = ReadRequest {
        offset: Offset::ZERO,
        last_epoch: LeaderEpoch::NONE,
        is_ahead: false,
        log_start: Offset::ZERO,
        max_bytes: 1 << 20,
        at_least_one: true,
        origin: FetchOrigin::Consumer,
        read_committed: true,
    };
    assert_eq!(partition.read(request, LeaderEpoch::NONE).err(), None);
    partition.replica.progress.fencing.lease().end();
    assert_eq!(partition.read(request, LeaderEpoch::NONE).err(), Some(ErrorCode::NOT_LEADER_OR_FOLLOWER));
}
