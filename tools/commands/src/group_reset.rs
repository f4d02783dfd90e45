//! `loggos group reset-offsets`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use loggos_client::OffsetSpec;
use loggos_client::admin::Admin;
use loggos_inspect::Inspector;
use loggos_inspect::model::humanize::count;
use loggos_inspect::reset::{ResetPlan, ResetTarget};
use loggos_protocol::ids::{GroupId, Offset, PartitionId, Timestamp, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_runtime::instant::duration;
use loggos_runtime::options::{now, partition, position, time, topic_name};

use crate::{Failure, ends, preview, table};

/// Which offsets are reset, and to where.
#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// Only this topic, or some of its partitions as in orders:0,2; may be given several times. By default
    /// all topics for which the group has committed offsets
    #[arg(long = "topic", short = 't', value_name = "TOPIC[:P,...]", value_parser = topic_partitions)]
    topics: Vec<(TopicName, Vec<PartitionId>)>,

    /// Only these partitions of each topic
    #[arg(long, short = 'p', alias = "partitions", value_name = "P,...", value_delimiter = ',')]
    #[arg(value_parser = partition)]
    partition: Vec<PartitionId>,

    /// The default, as Kafka's tool spells it
    #[arg(long, hide = true, conflicts_with = "topics")]
    all_topics: bool,

    /// If the group doesn't exist yet, create it as a share group
    #[arg(long)]
    share: bool,

    #[command(flatten)]
    target: Target,

    #[command(flatten)]
    execution: preview::Execution,
}

/// The target of a reset.
#[derive(Args)]
#[group(required = true, multiple = false)]
struct Target {
    /// To the earliest record that is retained
    #[arg(long)]
    to_earliest: bool,

    /// To the end: only records that arrive from now on
    #[arg(long)]
    to_latest: bool,

    /// To the first record at or after a time: 15m, '2024-01-31 12:00' (UTC), RFC 3339, @MILLISECONDS
    #[arg(long, alias = "to-datetime", value_name = "TIME", value_parser = time)]
    to_time: Option<Timestamp>,

    /// To this offset of each partition, or the nearest valid one
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    to_offset: Option<i64>,

    /// To any of these: beginning, end, an offset or a time
    #[arg(long, value_name = "POSITION", value_parser = position)]
    to: Option<OffsetSpec>,

    /// To the first record of this long ago: 90s, 15m, 1h30m, 2d
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    by_duration: Option<Duration>,

    /// This many offsets on from the committed one, or back if it is negative
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    shift_by: Option<i64>,
}

fn topic_partitions(text: &str) -> Result<(TopicName, Vec<PartitionId>), String> {
    let Some((name, numbers)) = text.split_once(':') else { return Ok((topic_name(text)?, Vec::new())) };
    let numbers: Result<_, _> = numbers.split(',').map(partition).collect();
    Ok((topic_name(name)?, numbers?))
}

impl Target {
    /// `None` for a shift.
    fn spec(&self) -> Option<OffsetSpec> {
        let ago = self.by_duration.map(|span| {
            Timestamp::new(
                now().raw().saturating_sub(i64::try_from(span.as_millis()).unwrap_or(i64::MAX)).max(0),
            )
        });
        self.to
            .or(self.to_earliest.then_some(OffsetSpec::Earliest))
            .or(self.to_latest.then_some(OffsetSpec::Latest))
            .or(self.to_time.or(ago).map(OffsetSpec::At))
            .or(self.to_offset.map(|raw| OffsetSpec::Exactly(Offset::new(raw))))
    }
}

pub async fn run(admin: &Admin, group: &GroupId, options: Options) -> Result<(), Failure> {
    let described = admin.describe_group(group).await.ok();
    let is_share = options.share || described.as_ref().is_some_and(|described| described.kind == "share");

    let before = if is_share {
        admin
            .share_group_offsets(group)
            .await
            .map(|offsets| offsets.into_iter().filter_map(|(id, offset)| Some((id, offset.start?))).collect())
    } else {
        admin.group_offsets(group).await
    };
    let before = match before {
        Ok(offsets) => offsets,
        Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => BTreeMap::new(),
        Err(error) => return Err(error.into()),
    };

    let partitions = partitions(admin, group, &options, &before).await?;
    let consumer = &ends::consumer(admin);
    let missing = &RefCell::new(Vec::new());
    let look_up = |ids: Vec<TopicPartition>, spec| async move {
        let found = ends::offsets(consumer, ids, spec).await;
        missing.borrow_mut().extend(found.missing());
        found.known
    };

    let shift = ResetTarget::Shift { committed: &before, by: options.target.shift_by.unwrap_or(0) };
    let target = options.target.spec().map_or(shift, ResetTarget::Position);
    let plan = ResetPlan::new(partitions.iter().cloned().collect(), target, now(), look_up).await;
    let ResetPlan { offsets: after, short } =
        plan.map_err(|error| Failure::Usage(format!("{error} (--to-time, --to-latest)")))?;
    let missing = missing.take();

    let mut notes = Vec::new();
    if let ResetTarget::Position(OffsetSpec::Exactly(offset)) = target
        && !short.is_empty()
    {
        let short = count(short.len(), "partition");
        notes.push(format!("Offset {offset} is beyond the end of {short}; the end is taken."));
    }
    if after.is_empty() && !missing.is_empty() {
        return Err(Failure::Failed(missing.join("; ")));
    }

    let describe = async |inspector: &Inspector| inspector.preview_offsets(&before, &after).await;
    notes.extend(preview::effects(admin, describe).await?);
    if is_share && !before.is_empty() {
        notes.push("Records after the new start that were already finished are delivered again.".to_owned());
    }

    if options.execution.execute {
        let result = if is_share {
            admin.set_share_group_offsets(group, &after).await
        } else {
            admin.set_group_offsets(group, &after).await
        };
        result.map_err(|error| match error.code() {
            Some(ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::NON_EMPTY_GROUP) => Failure::Failed(format!(
                "group '{group}' has members; stop them first, then reset its offsets"
            )),
            _ => Failure::from(error),
        })?;
    } else if described.is_some_and(|described| !described.members.is_empty()) {
        notes.push(format!("Group '{group}' has members; stop them first, or --execute is refused."));
    }

    let shown = |offset: Option<&Offset>, absent: &str| offset.map_or(absent.to_owned(), Offset::to_string);
    let rows = partitions.iter().map(|id| {
        [
            id.topic.to_string(),
            id.partition.to_string(),
            shown(before.get(id), "-"),
            shown(after.get(id), "?"),
        ]
    });
    table::show(["topic", "partition", if is_share { "start" } else { "committed" }, "new"], rows)?;
    options.execution.report(&notes)?;
    if missing.is_empty() { Ok(()) } else { Err(Failure::Failed(missing.join("; "))) }
}

/// The partitions that the options choose. Only those with a committed offset can be shifted.
async fn partitions(
    admin: &Admin,
    group: &GroupId,
    options: &Options,
    committed: &BTreeMap<TopicPartition, Offset>,
) -> Result<BTreeSet<TopicPartition>, Failure> {
    let mut topics: BTreeSet<_> = options.topics.iter().cloned().collect();
    if topics.is_empty() {
        topics.extend(committed.keys().map(|id| (id.topic.clone(), Vec::new())));
    }
    if topics.is_empty() {
        let why = format!("group '{group}' has committed nothing; say which topics with --topic");
        return Err(Failure::Usage(why));
    }

    let mut partitions = BTreeSet::new();
    for (topic, own) in &topics {
        if !own.is_empty() && !options.partition.is_empty() {
            return Err(Failure::usage("name partitions either after --topic or with --partition"));
        }
        let numbers = if own.is_empty() { &options.partition } else { own };
        partitions.extend(ends::chosen_partitions(admin.cluster(), topic, numbers).await?);
    }

    if options.target.shift_by.is_some() {
        partitions.retain(|id| committed.contains_key(id));
    }
    if partitions.is_empty() {
        return Err(Failure::Usage(format!("--shift-by: group '{group}' has committed nothing there")));
    }
    Ok(partitions)
}
