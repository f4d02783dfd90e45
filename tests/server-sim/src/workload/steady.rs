//! Clients that write, commit, transact and read without an end, and report each success to [`Gaps`].

use std::cell::{Cell, RefCell};

use futures::FutureExt;
use futures::future::join_all;
use loggos_protocol::batch::Compression;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::messages::{EndTxnRequest, FetchRequest, InitProducerIdRequest, ProduceRequest};

use super::batches::{Batch, Batches, Identity, new_identity};
use super::cursor::{CONSUMER, Cursor};
use super::routing::Coordinator;
use super::session::{REQUEST_TIMEOUT, Session, Target};
use super::{consumer, offsets, producer, text, transactions};
use crate::oracle::{Gaps, Operation, PartitionId, Transaction, TransactionId};
use crate::plan::TopicPlan;
use crate::world::World;

const GROUP: Target = Target::Coordinator(Coordinator::Group);
const TRANSACTION: Target = Target::Coordinator(Coordinator::Transaction);
/// The clients' default of `transaction.timeout.ms`.
const TRANSACTION_TIMEOUT_MS: i32 = 60_000;
/// The number of groups, and of transactional ids. Their drawn names give them drawn coordinators.
const NAMES: usize = 2;

pub struct SteadyClients<'a> {
    pub gaps: RefCell<Gaps>,
    world: &'a World,
    topic: &'a TopicPlan,
    is_stopping: Cell<bool>,
}

impl<'a> SteadyClients<'a> {
    pub fn new(world: &'a World, topic: &'a TopicPlan) -> Self {
        Self { gaps: RefCell::default(), world, topic, is_stopping: Cell::new(false) }
    }

    /// Returns after [`Self::stop`], once no transaction is open.
    pub async fn run(&self) {
        let world = self.world;
        let partitions = world.oracle().partitions_of(self.topic);
        let mut clients = Vec::new();

        for partition in partitions {
            clients.push(self.write(partition).boxed_local());
            clients.push(self.read(partition).boxed_local());
        }
        for number in 0..NAMES {
            let suffix = format!("{number}-{}", world.draw(0..1_000_u32));
            clients.push(self.commit(format!("group-{suffix}")).boxed_local());
            clients.push(self.transact(format!("transactor-{suffix}")).boxed_local());
        }
        join_all(clients).await;
    }

    pub fn stop(&self) {
        self.is_stopping.set(true);
    }

    fn begin(&self, operation: Operation, name: String) -> Session<'a> {
        self.gaps.borrow_mut().note_progress(operation, &name, self.world.now());
        Session::new(self.world, name)
    }

    async fn note_success(&self, operation: Operation, session: &Session<'_>) {
        self.gaps.borrow_mut().note_progress(operation, &session.name, self.world.now());
        self.world.pause(300..700).await;
    }

    fn batches(&self, partition: PartitionId, identity: Identity) -> Batches<'a> {
        let mut batches = Batches::new(self.world, self.topic, partition);
        batches.identity = Some(identity);
        batches.is_bulk = true;
        batches.compression = Compression::None;
        batches
    }

    async fn write(&self, partition: PartitionId) {
        let world = self.world;
        let mut session = self.begin(Operation::Write, format!("writer-{}", partition.1));
        let identity = world.retry(async || new_identity(world).await).await;
        let mut batches = self.batches(partition, identity);

        while !self.is_stopping.get() {
            let written = produce(&mut session, &mut batches).await;
            assert_eq!(written, Ok(()), "{} has failed", session.name);
            self.note_success(Operation::Write, &session).await;
        }
    }

    async fn read(&self, partition: PartitionId) {
        let mut session = self.begin(Operation::Read, format!("reader-{}", partition.1));
        let target = Target::Leader(partition);
        let mut cursor = Cursor::new(self.world, self.topic, partition, 0);
        cursor.reads_committed = true;

        while !self.is_stopping.get() {
            let route = session.route(target).await;
            let before = cursor.position;
            cursor.leader_epoch = Some(route.leader_epoch);

            let request = fetch_request(partition, before, route.leader_epoch);
            let response = session.call_once(route.broker, consumer::VERSION, &request).await;
            let fetched = response.and_then(|mut response| response.responses.pop()?.partitions.pop());

            if fetched.and_then(|fetched| cursor.advance(&fetched, route.broker)).is_none() {
                session.back_off(target).await;
            } else if cursor.position > before {
                self.note_success(Operation::Read, &session).await;
            }
        }
    }

    async fn commit(&self, group: String) {
        let mut session = self.begin(Operation::Commit, group);
        let mut offset = 0;

        while !self.is_stopping.get() {
            offset += 1;
            let request = offsets::commit_request(&session.name, self.topic, 0, offset);
            let response =
                session.call(GROUP, 8, &request, |response, _| offsets::commit_error(response)).await;

            assert_eq!(response.err(), None, "{} has failed", session.name);
            self.note_success(Operation::Commit, &session).await;
        }
    }

    /// After an error the application starts anew, which aborts its transaction.
    async fn transact(&self, transactional_id: String) {
        let mut session = self.begin(Operation::Transaction, transactional_id);
        while let Err(error) = self.transact_until_error(&mut session).await {
            self.world.reach(format_args!("a steady transactor starts anew after {error}"));
            session.back_off(TRANSACTION).await;
        }
    }

    async fn transact_until_error(&self, session: &mut Session<'_>) -> Result<(), ErrorCode> {
        let world = self.world;
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(text(&session.name)))
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
        let response =
            session.call(TRANSACTION, 4, &request, |response, _| ErrorCode::new(response.error_code)).await?;
        let mut identity = (response.producer_id.0, response.producer_epoch);

        while !self.is_stopping.get() {
            let id = world.oracle().transactions.len();
            world.oracle().transactions.push(Transaction::Open);

            self.fill_transaction(session, identity, id).await?;
            identity = self.commit_transaction(session, identity, id).await?;
            self.note_success(Operation::Transaction, session).await;
        }
        Ok(())
    }

    /// Writes to each partition, and commits offsets.
    async fn fill_transaction(
        &self,
        session: &mut Session<'_>,
        identity: Identity,
        id: TransactionId,
    ) -> Result<(), ErrorCode> {
        let partitions = self.world.oracle().partitions_of(self.topic);
        for partition in partitions {
            let mut batches = self.batches(partition, identity);
            batches.transaction = Some(id);
            produce(session, &mut batches).await?;
        }

        let request = transactions::offsets_request(&session.name, &session.name, self.topic, identity, id);
        session.call(GROUP, 5, &request, |response, _| transactions::first_error(response)).await?;
        Ok(())
    }

    /// Returns the producer's identity for its next transaction.
    async fn commit_transaction(
        &self,
        session: &mut Session<'_>,
        identity: Identity,
        id: TransactionId,
    ) -> Result<Identity, ErrorCode> {
        let world = self.world;
        if world.oracle().transactions[id] == Transaction::Open {
            world.oracle().transactions[id] = Transaction::Ending { may_commit: true };
        }

        let request = EndTxnRequest::default()
            .with_transactional_id(text(&session.name))
            .with_producer_id(identity.0.into())
            .with_producer_epoch(identity.1)
            .with_committed(true);
        let response =
            session.call(TRANSACTION, 5, &request, |response, _| ErrorCode::new(response.error_code)).await?;

        world.oracle().transaction_ended(id, Transaction::Committed);
        Ok((response.producer_id.0, response.producer_epoch))
    }
}

/// Writes the next batch with `acks=all`.
async fn produce(session: &mut Session<'_>, batches: &mut Batches<'_>) -> Result<(), ErrorCode> {
    let batch = batches.next();
    send(session, batches, &batch).await
}

/// Sends a batch until it is acknowledged, or gets an error that no client retries.
pub(super) async fn send(
    session: &mut Session<'_>,
    batches: &Batches<'_>,
    batch: &Batch,
) -> Result<(), ErrorCode> {
    let mut request = ProduceRequest::default()
        .with_acks(batches.acks)
        .with_timeout_ms(REQUEST_TIMEOUT.as_millis() as i32)
        .with_topic_data(vec![batches.topic_data(producer::VERSION, batch)]);
    if batches.transaction.is_some() {
        request.transactional_id = Some(text(&session.name));
    }

    session
        .call(Target::Leader(batches.partition), producer::VERSION, &request, |response, broker| {
            batches.note_result(batch.records.clone(), &response.responses[0].partition_responses[0], broker)
        })
        .await?;
    Ok(())
}

/// A fetch with `read_committed`, and the clients' default wait and limit.
pub(super) fn fetch_request((topic, number): PartitionId, offset: i64, leader_epoch: i32) -> FetchRequest {
    let partition = FetchPartition::default()
        .with_partition(number)
        .with_current_leader_epoch(leader_epoch)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(1 << 20);

    FetchRequest::default()
        .with_replica_id(CONSUMER.into())
        .with_session_epoch(consumer::NO_SESSION)
        .with_isolation_level(1)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_max_wait_ms(500)
        .with_topics(vec![FetchTopic::default().with_topic_id(topic).with_partitions(vec![partition])])
}
