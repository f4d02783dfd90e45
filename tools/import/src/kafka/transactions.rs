//! Replays a partition of `__transaction_state` into the registry's records. Pure.

use std::collections::BTreeMap;

use loggos_protocol::batch::{Batch, records};
use loggos_protocol::ids::{PartitionId, Timestamp, TopicName, TransactionalId};
use loggos_protocol::registry::transaction::{
    Marker, Outcome, Participant, Producer, TransactionRecord, TransactionState,
};

use super::metadata::OFFSETS_TOPIC;
use super::reader::{DecodeError, Decoded, Reader};

/// The records have no number yet, and no groups among their participants.
pub type Transactions = BTreeMap<TransactionalId, TransactionRecord>;

pub fn replay(transactions: &mut Transactions, batch: &Batch) -> Decoded<()> {
    if batch.header.is_control() {
        return Ok(());
    }
    for record in records(batch)? {
        let record = record?;
        let key = record.key.as_deref().ok_or(DecodeError::Malformed)?;
        let id = TransactionalId::new(Reader::versioned(key, "TransactionLogKey", 0, 1)?.1.string()?);
        match record.value.as_deref().map(transaction).transpose()?.flatten() {
            Some(record) => transactions.insert(id, record),
            None => transactions.remove(&id),
        };
    }
    Ok(())
}

/// `None` for an id that has expired.
fn transaction(value: &[u8]) -> Decoded<Option<TransactionRecord>> {
    let (_, mut reader) = Reader::versioned(value, "TransactionLogValue", 1, 1)?;
    let id = reader.i64()?;
    let epoch = reader.i16()?;
    let timeout_ms = reader.i32()?;
    let status = reader.i8()?;
    let topics = reader.list(|reader| {
        let topic = (TopicName::new(reader.string()?), reader.list(Reader::i32)?);
        reader.tags()?;
        Ok(topic)
    })?;

    let producer = Producer::new(id, epoch);
    let mut record = TransactionRecord::new(producer, timeout_ms, Timestamp::new(reader.i64()?));
    record.started = Timestamp::new(reader.i64()?);

    let mut previous_id = -1;
    let mut next_id = -1;
    let mut protocol_version = 0;
    for (tag, mut field) in reader.tags()? {
        match tag {
            0 => previous_id = field.i64()?,
            1 => next_id = field.i64()?,
            2 => protocol_version = field.i16()?,
            _ => {}
        }
    }

    let prepare = |outcome| TransactionState::Prepare(Marker { producer, number: 0, outcome });
    record.state = match status {
        0 => TransactionState::Empty,
        1 => TransactionState::Ongoing,
        2 => prepare(Outcome::Commit),
        // 7 is PrepareEpochFence, which Kafka ends with an abort.
        3 | 7 => prepare(Outcome::Abort),
        4 => TransactionState::Complete(Outcome::Commit),
        5 => TransactionState::Complete(Outcome::Abort),
        6 => return Ok(None),
        other => return Err(DecodeError::Unknown("transaction state", other.into())),
    };

    // In protocol version 2 a decision bumps the epoch, and a repeated EndTxn has the one before.
    if protocol_version >= 2 && record.state.outcome().is_some() {
        record.previous = match epoch {
            1.. => Some(Producer::new(id, epoch - 1)),
            _ => (previous_id >= 0 && previous_id != id).then(|| Producer::new(previous_id, i16::MAX - 1)),
        };
        if epoch == i16::MAX && next_id >= 0 {
            record.producer = Producer::new(next_id, 0);
        }
    }

    if !record.state.is_unfinished() {
        return Ok(Some(record));
    }

    // The offsets topic is not imported. In its place, `registry` makes each group with a pending offset of
    // this transaction a participant.
    for (topic, partitions) in topics.iter().filter(|(topic, _)| topic.as_str() != OFFSETS_TOPIC) {
        for partition in partitions {
            record.participants.insert(Participant::Partition(topic.clone(), PartitionId::new(*partition)));
        }
    }
    Ok(Some(record))
}
