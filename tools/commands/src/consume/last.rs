//! The last records of partitions. They are counted by reading them, since compaction and transaction markers
//! leave offsets without a record.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use futures::{StreamExt, stream};
use loggos_client::{ClientError, Marks, OffsetSpec, SimpleConsumer};
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{Offset, Timestamp, TopicPartition};

use crate::Failure;
use crate::output::Output;

/// Partitions that are searched at a time.
const PARALLEL: usize = 16;
/// The size of a fetch. It is small, because many partitions hold the records of one each at the same time.
const FETCH_BYTES: usize = 128 << 10;

/// The last records of each partition, oldest first.
pub type Tails = BTreeMap<TopicPartition, Vec<(Offset, Timestamp)>>;

/// The last `count` records before each of `ends`.
pub async fn tails(
    consumer: &SimpleConsumer,
    ends: &BTreeMap<TopicPartition, Offset>,
    count: u64,
) -> Result<Tails, ClientError> {
    let each = ends.iter().map(|(id, end)| async move { (id, tail(consumer, id, *end, count).await) });
    let mut each = stream::iter(each).buffer_unordered(PARALLEL);

    let mut tails = Tails::new();
    while let Some((id, tail)) = each.next().await {
        tails.insert(id.clone(), tail?);
    }
    Ok(tails)
}

/// Reads backwards in windows that double.
async fn tail(
    consumer: &SimpleConsumer,
    partition: &TopicPartition,
    mut end: Offset,
    count: u64,
) -> Result<Vec<(Offset, Timestamp)>, ClientError> {
    let first = consumer.offset(partition, OffsetSpec::Earliest).await?;
    let mut span = i64::try_from(count).unwrap_or(i64::MAX);
    let count = usize::try_from(count).unwrap_or(usize::MAX);

    let mut found = Vec::new();
    while found.len() < count && end > first {
        let start = Offset::new(end.raw().saturating_sub(span)).max(first);
        let mut range = consumer.range(partition, start..end, FETCH_BYTES);
        let mut window = Vec::new();
        while let Some(records) = range.read().await? {
            window.extend(records.iter().map(|record| (record.offset, record.timestamp)));
        }

        window.append(&mut found);
        found = window;
        end = start;
        span = span.saturating_mul(2);
    }
    Ok(found.split_off(found.len().saturating_sub(count)))
}

/// The newest `count` records of all partitions, oldest first. Each partition keeps its own order.
fn newest(tails: &Tails, count: u64) -> Vec<(&TopicPartition, Offset)> {
    let mut lasts: BinaryHeap<_> =
        tails.iter().filter_map(|(id, tail)| Some((tail.last()?.1, id, tail.len() - 1))).collect();

    let mut chosen = Vec::new();
    while (chosen.len() as u64) < count
        && let Some((_, id, index)) = lasts.pop()
    {
        chosen.push((id, tails[id][index].0));
        if let Some(previous) = index.checked_sub(1) {
            lasts.push((tails[id][previous].1, id, previous));
        }
    }

    chosen.reverse();
    chosen
}

/// Prints the newest `count` records before `ends`, in the order of their timestamps.
pub async fn print(
    consumer: &SimpleConsumer,
    ends: &BTreeMap<TopicPartition, Offset>,
    count: u64,
    output: &mut Output,
) -> Result<(), Failure> {
    let tails = tails(consumer, ends, count).await?;
    let mut fetched: BTreeMap<&TopicPartition, (VecDeque<Record>, Marks)> = BTreeMap::new();
    for (id, offset) in newest(&tails, count) {
        if output.is_full() {
            break;
        }

        let (records, marks) = fetched.entry(id).or_default();
        if records.is_empty() {
            let (more, more_marks) = consumer.fetch_available(id, offset, FETCH_BYTES).await?;
            *records = more.records.into();
            *marks = more_marks;
        }

        // Compaction may have removed it since it was counted.
        if let Some(record) = records.pop_front_if(|record| record.offset <= offset) {
            output.print(id, &record, marks.of(record.offset)).await?;
        }
    }
    output.flush()
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::PartitionId;

    use super::*;

    #[test]
    fn the_newest_are_merged_by_time_and_keep_their_order_in_a_partition() {
        let partition = |(number, times): (i32, &[i64])| {
            let records = (0..).zip(times).map(|(offset, time)| (Offset::new(offset), Timestamp::new(*time)));
            (TopicPartition::new("t", PartitionId::new(number)), records.collect())
        };
        let tails: Tails = [(0, &[1, 9, 5][..]), (1, &[2, 7]), (2, &[])].into_iter().map(partition).collect();
        let chosen = |count| -> Vec<_> {
            newest(&tails, count).iter().map(|(id, offset)| (id.partition.raw(), offset.raw())).collect()
        };
        assert_eq!(chosen(3), [(0, 1), (0, 2), (1, 1)]);
        assert_eq!((chosen(0).len(), chosen(u64::MAX).len()), (0, 5));
    }
}
