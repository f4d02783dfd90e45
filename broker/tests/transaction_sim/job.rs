//! A client that copies its input exactly once: each transaction writes a few records and commits the offset
//! after them.

use std::cell::Cell;
use std::pin::pin;

use futures::future::{Either, select};
use loggos_broker::transaction::machine::{InitProducerParams, TransactionOperation, TransactionVersion};
use loggos_protocol::ids::TransactionalId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::transaction::{Outcome, Producer};

use crate::connection::Connection;
use crate::history::{Attempt, Record};
use crate::world::{PARTITIONS, Sim};
use crate::{broker, group, partition};

pub const TIMEOUT_MS: i32 = 2000;
/// Attempts at a request to the coordinator. Writes get fewer, so that some are abandoned.
const RETRIES: u64 = 50;

/// What a write says about its producer.
#[derive(Clone, Debug)]
pub struct Sender {
    pub id: TransactionalId,
    pub producer: Producer,
    pub protocol: TransactionVersion,
}

/// One process of a job.
pub struct Instance {
    sim: Sim,
    serial: u64,
    sender: Sender,
    /// To the coordinators of the transaction and of the group.
    connections: [Cell<Option<Connection>>; 2],
    /// Whether a record may still be in flight.
    is_producing: bool,
    sequences: [i32; PARTITIONS],
    position: i64,
}

impl Instance {
    pub async fn start(sim: Sim, id: TransactionalId) -> Result<Self, ErrorCode> {
        let sender = Sender {
            id,
            producer: Producer::NONE,
            protocol: [TransactionVersion::V1, TransactionVersion::V2][sim.index(2)],
        };
        let mut instance = Self {
            serial: sim.serial(),
            sim,
            sender,
            connections: Default::default(),
            is_producing: false,
            sequences: [0; PARTITIONS],
            position: 0,
        };
        instance.init(None).await?;
        let Self { sim, sender, .. } = &instance;
        instance.position =
            retry(sim, RETRIES, || sim.call(|sim| group::fetch(sim, sender.id.clone()))).await?;
        Ok(instance)
    }

    /// Runs one transaction, and returns how it ended. After an error the process must exit.
    pub async fn transact(&mut self, intended: Outcome) -> Result<Outcome, ErrorCode> {
        let attempt = self.begin();
        // An abort doesn't wait for the writes.
        let (sim, limit) =
            (self.sim.clone(), if intended == Outcome::Abort { self.sim.pick(1..100) } else { 100_000 });
        let is_written = matches!(
            select(pin!(self.write(attempt)), pin!(sim.sleep(limit))).await,
            Either::Left((Ok(()), _))
        );
        self.break_connection().await;
        let outcome = if is_written { intended } else { Outcome::Abort };
        self.sim.history.borrow_mut().attempts[attempt].requested = Some(outcome);
        let Sender { producer, protocol, .. } = self.sender;
        self.adopt(self.request(TransactionOperation::End(producer, outcome, protocol)).await?);
        if is_written {
            self.sim.history.borrow_mut().acknowledged(attempt, outcome);
        } else if protocol == TransactionVersion::V1 && self.is_producing {
            // An abandoned record may still arrive, so the epoch has to change (KIP-360).
            self.sim.sleep(self.sim.pick(0..300)).await;
            self.init(Some(producer)).await?;
        }
        if outcome == Outcome::Commit {
            self.position = self.sim.history.borrow().attempts[attempt].next_offset;
        }
        Ok(outcome)
    }

    pub fn begin(&self) -> usize {
        let attempts = &mut self.sim.history.borrow_mut().attempts;
        attempts.push(Attempt {
            id: self.sender.id.clone(),
            next_offset: self.position + self.sim.pick(1..4) as i64,
            transaction: None,
            requested: None,
        });
        attempts.len() - 1
    }

    pub async fn write(&mut self, attempt: usize) -> Result<(), ErrorCode> {
        let (sim, sender, next_offset) =
            (&self.sim, &self.sender, self.sim.history.borrow().attempts[attempt].next_offset);
        self.is_producing = true;
        for input in self.position..next_offset {
            let (index, record) = (sim.index(PARTITIONS), Record { attempt, input });
            if sender.protocol == TransactionVersion::V1 {
                self.request(TransactionOperation::Add(sender.producer, vec![partition::participant(index)]))
                    .await?;
            }
            let sequence = self.sequences[index];
            retry(sim, sim.pick(1..4), || {
                sim.call(move |sim| partition::produce(sim, index, sender.clone(), sequence, record))
            })
            .await?;
            self.sequences[index] += 1;
        }
        self.is_producing = false;
        if sender.protocol == TransactionVersion::V1 {
            self.request(TransactionOperation::Add(sender.producer, vec![group::participant()])).await?;
        }
        let commit =
            |connection| sim.call(move |sim| group::commit(sim, sender.clone(), attempt, connection));
        retry(sim, sim.pick(1..4), || on(&self.connections[1], commit)).await
    }

    /// Sometimes the producer is without a connection to its coordinator for a while.
    async fn break_connection(&self) {
        if self.sim.fault_rate.get() > 0 && self.sim.index(4) == 0 {
            self.connections[0].take();
            self.sim.sleep(self.sim.pick(0..200)).await;
        }
    }

    /// Sends one EndTxn, as a client does that never retries it.
    pub async fn commit_once(&self, attempt: usize) -> Result<Producer, ErrorCode> {
        self.sim.history.borrow_mut().attempts[attempt].requested = Some(Outcome::Commit);
        self.request_once(TransactionOperation::End(
            self.sender.producer,
            Outcome::Commit,
            self.sender.protocol,
        ))
        .await
    }

    async fn init(&mut self, expected: Option<Producer>) -> Result<(), ErrorCode> {
        self.adopt(
            self.request(TransactionOperation::Init(InitProducerParams {
                timeout_ms: TIMEOUT_MS,
                expected,
                may_create: true,
            }))
            .await?,
        );
        Ok(())
    }

    fn adopt(&mut self, producer: Producer) {
        if producer != self.sender.producer {
            self.sim.history.borrow_mut().granted(producer, self.serial);
            (self.sender.producer, self.sequences) = (producer, [0; PARTITIONS]);
        }
    }

    async fn request(&self, operation: TransactionOperation) -> Result<Producer, ErrorCode> {
        retry(&self.sim, RETRIES, || self.request_once(operation.clone())).await
    }

    async fn request_once(&self, operation: TransactionOperation) -> Result<Producer, ErrorCode> {
        on(&self.connections[0], |connection| {
            broker::request(&self.sim, &self.sender.id, operation, Some(connection))
        })
        .await
    }
}

/// Sends a request on a kept connection or a new one. A request that times out or is cancelled takes its
/// connection with it.
async fn on<T, F: Future<Output = Result<T, ErrorCode>>>(
    kept: &Cell<Option<Connection>>,
    send: impl FnOnce(Connection) -> F,
) -> Result<T, ErrorCode> {
    let connection = kept.take().unwrap_or_default();
    let result = send(connection.clone()).await;
    kept.set((!matches!(result, Err(ErrorCode::REQUEST_TIMED_OUT))).then_some(connection));
    result
}

async fn retry<T, F: Future<Output = Result<T, ErrorCode>>>(
    sim: &Sim,
    attempts: u64,
    call: impl Fn() -> F,
) -> Result<T, ErrorCode> {
    for _ in 1..attempts {
        match call().await {
            Err(code) if code.retriable() || code == ErrorCode::CONCURRENT_TRANSACTIONS => {
                sim.sleep(10).await
            }
            result => return result,
        }
    }
    call().await
}
