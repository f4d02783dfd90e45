//! Producers with every `acks`. An idempotent one has up to five batches in flight and retries them.
//! The producers of a copy are mirrors, which compete for its next offset.

use std::collections::VecDeque;

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::ProduceRequest;

use super::batches::{ALL, Batch, Batches, new_identity};
use super::connection::Connection;
use super::cursor::LATEST;
use super::{checks, consumer, routing, text};
use crate::kernel::agenda::Host;
use crate::oracle::PartitionId;
use crate::plan::TopicPlan;
use crate::world::World;

pub const IN_FLIGHT_MAX: usize = 5;
pub const VERSION: i16 = 13;
/// The most requests of a stream. They outlast a handover.
const STREAM_REQUESTS: usize = 150;

/// Writes to one partition.
pub struct Producer<'a> {
    pub batches: Batches<'a>,
    /// The version of its requests. From 12 on, they add their partition to a transaction.
    pub version: i16,
    /// The bytes of all its batches.
    pub bytes: usize,
    world: &'a World,
    connection: Option<Connection<'a>>,
    unacknowledged: VecDeque<Batch>,
}

/// Runs one short-lived producer after another.
pub async fn run(world: &World, topic: &TopicPlan) {
    loop {
        world.pause(0..100).await;
        let partitions = world.oracle().partitions_of(topic);
        if partitions.is_empty() {
            continue;
        }

        let mut producer = Producer::new(world, topic, world.pick(&partitions));
        if topic.is_copy && world.one_in(8) {
            world.reach("mirror: an ordinary producer");
            producer.batches.is_mirror = false;
        } else if topic.is_copy || world.one_in(3) {
            producer.batches.acks = world.pick(&[0, 1, 1, ALL]);
        } else {
            producer.batches.identity = new_identity(world).await;
        }

        let longest_pause = world.pick(&[5, 200, 500]);
        for _ in 0..world.draw(1..10) {
            if producer.produce(world.pick(&[1, 1, 2, IN_FLIGHT_MAX])).await.is_err() {
                break;
            }
            world.pause(0..longest_pause).await;
        }
    }
}

/// Returns once a record is acknowledged with `acks=all`, or its topic is deleted.
pub async fn write_one(world: &World, topic: &TopicPlan, partition: PartitionId) {
    while Producer::new(world, topic, partition).produce(1).await.is_err() {
        if !world.oracle().histories.contains_key(&partition) {
            return;
        }
    }
}

/// Writes with `acks=1` and without a pause, to a partition that `host` leads or is the first replica of. A
/// handover takes milliseconds, and the other producers seldom hit those.
pub async fn stream(world: &World, host: Host) -> Option<()> {
    let metadata = routing::metadata(world, host).await?;
    let broker = world.oracle().broker_of(host);
    let is_handed_over = |id: PartitionId| {
        metadata
            .partition(id)
            .is_some_and(|one| one.leader == Some(host) || one.replicas.first() == Some(&broker))
    };

    // A queue would have to deliver all these records, and a copy takes none.
    let mut partitions = checks::partitions(world).into_iter();
    let (topic, id) =
        partitions.find(|(topic, id)| !topic.is_queue && !topic.is_copy && is_handed_over(*id))?;
    let topic = TopicPlan { value_bytes: 50, ..topic };

    let mut producer = Producer::new(world, &topic, id);
    producer.batches.acks = 1;
    for _ in 0..STREAM_REQUESTS {
        producer.produce(1).await.ok()?;
    }
    Some(())
}

impl<'a> Producer<'a> {
    pub fn new(world: &'a World, topic: &'a TopicPlan, partition: PartitionId) -> Self {
        Self {
            batches: Batches::new(world, topic, partition),
            version: VERSION,
            bytes: 0,
            world,
            connection: None,
            unacknowledged: VecDeque::new(),
        }
    }

    /// Sends so many new batches. After an error the producer must not be used again.
    pub async fn produce(&mut self, batches: usize) -> Result<(), ErrorCode> {
        if self.batches.is_mirror && self.batches.next_offset.is_none() {
            self.resume_at_end().await?;
        }

        for _ in 0..batches {
            if let Some(offset) = self.batches.next_offset
                && self.world.one_in(5)
            {
                self.unacknowledged.push_back(self.batches.empty(offset));
            }

            let batch = self.batches.next();
            self.bytes += batch.len();
            self.unacknowledged.push_back(batch);
        }

        loop {
            let error = self.send_unacknowledged().await.unwrap_or(ErrorCode::NETWORK_EXCEPTION);
            if error.is_none() {
                return Ok(());
            }

            let may_retry = self.batches.may_retry(error);
            self.world.pause(10..300).await;
            if !may_retry {
                return Err(error);
            }
        }
    }

    async fn resume_at_end(&mut self) -> Result<(), ErrorCode> {
        let Batches { topic, partition, .. } = self.batches;
        let Some((cursor, leader)) = consumer::seek(self.world, topic, partition, LATEST).await else {
            self.world.pause(10..300).await;
            return Err(ErrorCode::NETWORK_EXCEPTION);
        };

        self.batches.next_offset = Some(cursor.position);
        self.connection = Some(leader);
        Ok(())
    }

    fn request(&self, batch: &Batch) -> ProduceRequest {
        let mut request = ProduceRequest::default()
            .with_acks(self.batches.acks)
            .with_timeout_ms(self.world.pick(&[300, 30_000]))
            .with_topic_data(vec![self.batches.topic_data(self.version, batch)]);

        if self.batches.transaction.is_some() {
            request.transactional_id = Some(text(&self.batches.topic.name));
        }
        request
    }

    /// Returns the first error; `None` if the connection has failed.
    async fn send_unacknowledged(&mut self) -> Option<ErrorCode> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => routing::leader(self.world, self.batches.partition).await?.0,
        };

        for (index, batch) in self.unacknowledged.iter().enumerate() {
            // A request is held up on its way, so the broker meets it in another state than the one before.
            if index > 0 && !self.batches.is_bulk && self.world.one_in(12) {
                self.world.pause(0..self.world.pick(&[300, 300, 3_000, 20_000])).await;
            }
            connection.send(self.version, &self.request(batch)).await?;
        }
        if self.batches.acks == 0 {
            self.unacknowledged.clear();
        }

        let mut first_error = ErrorCode::NONE;
        let in_flight: Vec<_> = self.unacknowledged.iter().map(|batch| batch.records.clone()).collect();
        for records in in_flight {
            let response = connection.receive::<ProduceRequest>(self.version).await?;
            let result = &response.responses[0].partition_responses[0];
            let error = self.batches.note_result(records, result, connection.broker);

            // librdkafka would renumber its batches, and duplicate those that were appended.
            let is_overtaken = first_error.retriable() && error == ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER;
            assert!(!is_overtaken, "a batch that got {first_error} is overtaken by one that got {error}");

            if first_error.is_none() {
                first_error = error;
            }
            if first_error.is_none() {
                self.unacknowledged.pop_front();
            }
        }

        if first_error.is_none() || self.world.one_in(2) {
            self.connection = Some(connection);
        }
        Some(first_error)
    }
}
