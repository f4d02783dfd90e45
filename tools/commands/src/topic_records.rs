//! `loggos topic delete-records`: moves the log start offset of a topic's partitions.

use std::future;

use clap::Args;
use loggos_client::OffsetSpec;
use loggos_inspect::model::undo;
use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_runtime::instant::check_offset;
use loggos_runtime::options::{Bootstrap, now, partition, topic_name};
use loggos_runtime::telemetry::complain;
use loggos_runtime::typed_time::TypedPosition;

use crate::{Failure, ends, preview, table};

/// Options of `delete-records`.
#[derive(Args)]
pub struct Options {
    /// The topic
    #[arg(value_name = "NAME", value_parser = topic_name)]
    topic: TopicName,

    /// Delete the records before this offset, `end`, or time: 7d, '2024-01-31 12:00' (UTC), RFC 3339,
    /// @MILLISECONDS
    #[arg(long, short = 'o', aliases = ["offset", "until"], value_name = "POSITION")]
    before: TypedPosition,

    /// Only in these partitions
    #[arg(long, short = 'p', alias = "partitions", value_name = "P,...", value_delimiter = ',')]
    #[arg(value_parser = partition)]
    partition: Vec<PartitionId>,

    #[command(flatten)]
    execution: preview::Execution,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

pub async fn run(options: Options) -> Result<(), Failure> {
    let admin = options.bootstrap.admin().await?;
    let inspector = preview::inspector(&admin).await?;
    let before = options.before.accept_as_cutoff("--before", future::ready(Some(inspector.now))).await?;

    let consumer = ends::consumer(&admin);
    let partitions = ends::chosen_partitions(consumer.cluster(), &options.topic, &options.partition).await?;

    let look_up = |spec| ends::offsets(&consumer, partitions.iter().cloned(), spec);
    // The ends first: a record that arrives in between must not be deleted.
    let ends = look_up(OffsetSpec::Latest).await;
    let (firsts, targets) = tokio::join!(look_up(OffsetSpec::Earliest), look_up(before));
    if let Some(missing) = [&ends, &firsts, &targets].into_iter().find_map(ends::Ends::missing) {
        return Err(Failure::Failed(format!("{missing}; nothing was deleted")));
    }

    let mut rows = Vec::new();
    let mut ranges = Vec::new();
    for id in &partitions {
        let first = firsts.known[id];
        let end = ends.known[id];
        let target = targets.known[id];
        if before == OffsetSpec::Exactly(target) && target > end {
            check_offset(target, end, now()).map_err(|error| Failure::Usage(format!("--before: {error}")))?;
            let advice = "choose partitions with --partition, or give a time or `end`";
            return Err(Failure::Usage(format!("--before: {id} ends at offset {end}; {advice}")));
        }

        let new_start = target.min(end).max(first);
        rows.push([id.partition.to_string(), first.to_string(), new_start.to_string()]);
        if new_start > first {
            ranges.push((id.clone(), first..new_start));
        }
    }

    if !ranges.is_empty() {
        let topic = &options.topic;
        // With --execute, the broker's own denial says more.
        if !options.execution.execute && inspector.lacks_delete_permission(topic).await {
            return Err(Failure::Failed(format!("You lack the permission `delete` on topic {topic}.")));
        }
        if let Some(refusal) = inspector.record_deletion_refusal(topic).await {
            return Err(Failure::failed(refusal));
        }
    }
    let mut effects = vec![inspector.preview_deletion(&ranges).await];
    if !ranges.is_empty() {
        effects.push(inspector.preview_erasure(&options.topic).await);
    }

    // Every partition was looked up and checked before the first deletion. Each request names a fixed
    // offset, at most the end that was read above, so records that have arrived since then stay.
    if options.execution.execute {
        let cutoffs = ranges.iter().map(|(id, range)| (id.partition, range.end)).collect();
        let deletion = admin.delete_topic_records(&options.topic, cutoffs).await;
        let undo = undo::of_deletion(&options.topic, &deletion, inspector.now);

        if let Some(error) = deletion.error {
            undo.iter().for_each(|sentence| complain(sentence));
            let done = deletion.done;
            return Err(Failure::Failed(format!(
                "{error}; {done} of {} partitions were done before",
                ranges.len()
            )));
        }
        effects.extend(undo);
    }

    // The undo is printed also if nobody reads the table.
    let shown = table::show(["partition", "first", "new"], rows);
    options.execution.report(&effects).and(shown)
}
