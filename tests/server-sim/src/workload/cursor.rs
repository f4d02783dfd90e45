//! A consumer's position in one partition, and the checks of what it gets there.

use std::collections::BTreeSet;

use loggos_protocol::batch::{self, Marker, Record};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_response::PartitionData;
use loggos_protocol::kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use loggos_protocol::kafka::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use loggos_protocol::kafka::messages::{ListOffsetsRequest, OffsetForLeaderEpochRequest};

use super::connection::Connection;
use super::text;
use crate::oracle::{PartitionId, Sent, Table, Transaction};
use crate::plan::TopicPlan;
use crate::world::World;

pub const CONSUMER: i32 = -1;
pub const LATEST: i64 = -1;
pub const EARLIEST: i64 = -2;

pub struct Cursor<'a> {
    pub partition: PartitionId,
    pub position: i64,
    /// The position that the broker's fetch session has.
    pub position_in_session: Option<i64>,
    /// `None` if it reads from any replica.
    pub leader_epoch: Option<i32>,
    pub reads_committed: bool,
    /// The last record of each key that it has read, except for aborted ones.
    pub table: Table,
    world: &'a World,
    topic: &'a TopicPlan,
}

impl<'a> Cursor<'a> {
    pub const fn new(
        world: &'a World,
        topic: &'a TopicPlan,
        partition: PartitionId,
        leader_epoch: i32,
    ) -> Self {
        Self {
            partition,
            position: 0,
            position_in_session: None,
            leader_epoch: Some(leader_epoch),
            reads_committed: false,
            table: Table::new(),
            world,
            topic,
        }
    }

    pub async fn list_offset(&self, leader: &mut Connection<'_>, time: i64) -> Option<i64> {
        let broker = leader.broker;
        let before = self
            .world
            .oracle()
            .binding(self.partition)
            .map(|history| history.start_on(broker)..history.end());
        let partition = ListOffsetsPartition::default()
            .with_partition_index(self.partition.1)
            .with_current_leader_epoch(self.leader_epoch?)
            .with_timestamp(time);
        let topic =
            ListOffsetsTopic::default().with_name(text(&self.topic.name)).with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default().with_replica_id(CONSUMER.into()).with_topics(vec![topic]);

        let response = leader.call(7, &request).await?;
        let result = &response.topics[0].partitions[0];
        if result.error_code != 0 {
            return None;
        }

        let offset = result.offset;
        let now = self.world.now();
        self.world.note(format_args!(
            "{}-{}: offset {time} on server-{broker} is {offset}",
            self.topic.name, self.partition.1
        ));
        if let Some(history) = self.world.oracle().binding(self.partition)
            && let Some(before) = before
        {
            if time == LATEST {
                assert!(
                    offset >= before.end,
                    "{history}: the end has gone back from {} to {offset}",
                    before.end
                );
            } else {
                assert!(
                    offset >= before.start,
                    "{history}: the start has gone back from {} to {offset}",
                    before.start
                );
                assert!(
                    offset == 0 || history.may_be_gone(offset - 1, now),
                    "{history}: records before {offset} are gone"
                );
            }
        }
        Some(offset)
    }

    /// Asks where the leader's epoch ends, as a consumer does to detect a truncation.
    pub async fn check_epoch_end(&self, leader: &mut Connection<'_>) -> Option<()> {
        let committed = self.world.oracle().binding(self.partition).map_or(0, |history| history.end());
        let partition = OffsetForLeaderPartition::default()
            .with_partition(self.partition.1)
            .with_current_leader_epoch(self.leader_epoch?)
            .with_leader_epoch(self.leader_epoch?);
        let topic = OffsetForLeaderTopic::default()
            .with_topic(text(&self.topic.name))
            .with_partitions(vec![partition]);
        let request =
            OffsetForLeaderEpochRequest::default().with_replica_id(CONSUMER.into()).with_topics(vec![topic]);

        let response = leader.call(4, &request).await?;
        let result = &response.topics[0].partitions[0];
        if result.error_code == 0
            && let Some(history) = self.world.oracle().binding(self.partition)
        {
            history.epoch_ends(self.leader_epoch?, result.end_offset, committed);
        }
        Some(())
    }

    /// Checks the partition's part of a response, and moves past its records; `None` after an error.
    pub fn advance(&mut self, fetched: &PartitionData, broker: usize) -> Option<()> {
        let error = ErrorCode::new(fetched.error_code);
        self.world.note(format_args!(
            "{}-{}: fetch at {} from server-{}: {error}, {} bytes, high watermark {}, stable {}",
            self.topic.name,
            self.partition.1,
            self.position,
            broker,
            fetched.records.as_ref().map_or(0, |records| records.len()),
            fetched.high_watermark,
            fetched.last_stable_offset
        ));
        if !error.is_none() {
            self.world.reach(format_args!("Fetch: {error}"));
            self.check_error(error);
            return None;
        }

        self.check_batches(fetched);
        if fetched.preferred_read_replica.0 >= 0 { None } else { Some(()) }
    }

    fn check_error(&self, error: ErrorCode) {
        let now = self.world.now();
        let mut oracle = self.world.oracle();
        let expects_corruption = oracle.expects_corruption;
        let Some(history) = oracle.binding(self.partition) else { return };

        let is_justified = match error {
            // A follower may lag.
            ErrorCode::OFFSET_OUT_OF_RANGE => {
                self.leader_epoch.is_none() || history.may_be_gone(self.position, now)
            }
            ErrorCode::CORRUPT_MESSAGE => expects_corruption,
            _ => error.retriable(),
        };
        assert!(is_justified, "{history}: a fetch at offset {} got {error}", self.position);
    }

    fn check_batches(&mut self, fetched: &PartitionData) {
        let limit = if self.reads_committed { fetched.last_stable_offset } else { fetched.high_watermark };
        let mut aborted = fetched.aborted_transactions.clone().unwrap_or_default();
        let mut aborting_producers = BTreeSet::new();

        for batch in batch::split(fetched.records.clone().unwrap_or_default()) {
            let batch = batch.expect("a valid batch");
            batch.check_crc().expect("an intact batch");
            let producer = batch.header.producer_id.raw();
            let next_offset = batch.header.next_offset().raw();
            assert!(
                next_offset > self.position,
                "a fetch at {} has a batch that ends before it",
                self.position
            );
            assert!(next_offset <= limit, "a fetch has exposed offsets up to {next_offset}, beyond {limit}");

            // As Kafka's clients do it: a listed transaction is aborted from its first offset to its marker.
            let begun = aborted.extract_if(.., |transaction| transaction.first_offset < next_offset);
            aborting_producers.extend(begun.map(|transaction| transaction.producer_id.0));
            if Marker::of(&batch).is_some_and(|marker| !marker.committed) {
                aborting_producers.remove(&producer);
            }

            for record in batch::records(&batch).unwrap().map(Result::unwrap) {
                self.skip_to(record.offset.raw());
                self.position = self.position.max(record.offset.raw() + 1);
                if let Some(history) = self.world.oracle().binding(self.partition) {
                    history.check_epoch(record.offset.raw(), batch.header.leader_epoch.raw());
                }
                if !batch.header.is_control() {
                    self.check_record(&record, aborting_producers.contains(&producer));
                }
            }
            self.skip_to(next_offset);
        }
    }

    fn check_record(&mut self, record: &Record, is_aborted: bool) {
        let mut oracle = self.world.oracle();
        let sent = oracle.records[Sent::id_of(record)];
        assert!(sent.partition == self.partition && sent.matches(record), "{sent:?} has changed or moved");
        if !is_aborted {
            self.table.insert(sent.key, record.offset.raw());
        }

        oracle.committed(sent.id, record.offset.raw());
        if self.reads_committed
            && let Some(transaction) = sent.transaction
        {
            oracle.transaction_ended(
                transaction,
                if is_aborted { Transaction::Aborted } else { Transaction::Committed },
            );
        }
    }

    fn skip_to(&mut self, offset: i64) {
        if offset <= self.position {
            return;
        }

        let now = self.world.now();
        if let Some(history) = self.world.oracle().binding(self.partition) {
            history.note_gap(self.position..offset, now);
        }
        self.position = offset;
    }
}
