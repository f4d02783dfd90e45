//! `loggos group reset-offsets`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use loggos_client::OffsetSpec;
use loggos_client::admin::{Admin, GroupPause};
use loggos_client::group_admin::GroupDescription;
use loggos_inspect::Inspector;
use loggos_inspect::model::humanize::{count, some_of};
use loggos_inspect::model::pause::until_text;
use loggos_inspect::pause::{self, Pause};
use loggos_inspect::reset::{Offsets, ResetPlan, ResetTarget};
use loggos_protocol::facts::NextRecord;
use loggos_protocol::ids::{GroupId, Offset, PartitionId, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_runtime::instant::duration;
use loggos_runtime::options::{now, partition, topic_name};
use loggos_runtime::signals::Shutdown;
use loggos_runtime::telemetry::complain;
use loggos_runtime::typed_time::{TypedPosition, TypedTime};

use crate::group_pause::{self, Pausing};
use crate::{Failure, ends, group_configure, group_offsets_file, preview, table};

pub const EXAMPLES: &str = "Examples:
  Show what a replay of the last six hours would read:
    loggos group reset-offsets billing --to-time 6h
  Run that replay, while the group's consumers keep running:
    loggos group reset-offsets billing --to-time 6h --pause --execute
  Skip the record on which the group is stuck in partition 2:
    loggos group reset-offsets billing -t orders:2 --shift-by 1 --pause --execute
  Start a new group at the offsets of another group:
    loggos group reset-offsets billing-v2 --to-group billing --execute";

/// How long the command waits for resumed consumers to fetch their new offsets. The brokers guard the reset
/// for longer, so a slower consumer still follows it.
const UPTAKE_TIMEOUT: Duration = Duration::from_secs(15);
const UPTAKE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Which offsets are reset, and to where.
#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// Only this topic, or some of its partitions as in orders:0,2; may be given several times. By default
    /// all topics in which the group, or --from-file or --to-group, has offsets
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

    /// Pause a running group for the reset, and resume it afterwards
    #[arg(long)]
    pause: bool,

    #[command(flatten)]
    pausing: Pausing,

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
    #[arg(long, alias = "to-datetime", value_name = "TIME")]
    to_time: Option<TypedTime>,

    /// To this offset of each partition, or the nearest valid one
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    to_offset: Option<i64>,

    /// To a position: beginning, end, an offset or a time
    #[arg(long, value_name = "POSITION")]
    to: Option<TypedPosition>,

    /// To the first record at or after this long ago: 90s, 15m, 1h30m, 2d
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    by_duration: Option<Duration>,

    /// Move the committed offset forward by N, or back if N is negative. A positive N skips at least one real
    /// record, even across transaction markers and compaction's gaps
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    shift_by: Option<i64>,

    /// To the offsets in a file, or in stdin with -. Each line is [GROUP,]TOPIC,PARTITION,OFFSET, or a
    /// `former offsets` line from a broker's log
    #[arg(long, value_name = "FILE")]
    from_file: Option<PathBuf>,

    /// To the offsets of another group
    #[arg(long, value_name = "GROUP", value_parser = NonEmptyStringValueParser::new())]
    to_group: Option<String>,
}

fn topic_partitions(text: &str) -> Result<(TopicName, Vec<PartitionId>), String> {
    let Some((name, numbers)) = text.split_once(':') else { return Ok((topic_name(text)?, Vec::new())) };
    let numbers: Result<_, _> = numbers.split(',').map(partition).collect();
    Ok((topic_name(name)?, numbers?))
}

/// A [`Target`] whose time, file or group has been read.
enum Destination {
    Position(OffsetSpec),
    Shift(i64),
    /// An offset for each of some partitions, and the flag that gave them.
    Offsets(Offsets, &'static str),
}

impl Target {
    async fn resolve(&self, admin: &Admin, group: &GroupId) -> Result<Destination, Failure> {
        if let Some(by) = self.shift_by {
            return Ok(Destination::Shift(by));
        }
        if let Some(path) = &self.from_file {
            return Ok(Destination::Offsets(read_file(path, group)?, "--from-file"));
        }
        if let Some(name) = &self.to_group {
            let other = &GroupId::new(name.as_str());
            if other == group {
                return Err(Failure::usage("--to-group must name another group"));
            }
            let is_share = admin.describe_group(other).await?.is_share();
            return Ok(Destination::Offsets(pause::offsets_of(admin, other, is_share).await?, "--to-group"));
        }

        let brokers_time = preview::brokers_time(admin);
        let spec = if let Some(position) = &self.to {
            position.accept_as_cutoff("--to", brokers_time).await?
        } else if let Some(time) = self.to_time {
            TypedPosition::from(time).accept_as_cutoff("--to-time", brokers_time).await?
        } else if let Some(span) = self.by_duration {
            TypedPosition::from(TypedTime::ago(span)).accept_as_cutoff("--by-duration", brokers_time).await?
        } else if let Some(raw) = self.to_offset {
            OffsetSpec::Exactly(Offset::new(raw))
        } else if self.to_earliest {
            OffsetSpec::Earliest
        } else {
            assert!(self.to_latest, "clap requires one target");
            OffsetSpec::Latest
        };
        Ok(Destination::Position(spec))
    }
}

fn read_file(path: &Path, group: &GroupId) -> Result<Offsets, Failure> {
    let invalid = |why: &dyn Display| Failure::Usage(format!("--from-file {}: {why}", path.display()));

    let mut bytes = Vec::new();
    let result = if path == Path::new("-") {
        io::stdin().read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|mut file| file.read_to_end(&mut bytes))
    };
    result.map_err(|error| invalid(&error))?;

    group_offsets_file::parse(&bytes, group).map_err(|error| invalid(&error))
}

/// The reset of one group.
struct Reset<'a> {
    admin: &'a Admin,
    group: &'a GroupId,
    options: &'a Options,
    destination: Destination,
    is_share: bool,
}

/// What a reset does to the offsets as they were at one moment.
struct Plan {
    partitions: BTreeSet<TopicPartition>,
    before: Offsets,
    /// The new offsets, but for the partitions whose lookups have failed.
    after: Offsets,
    /// The start and the end of each partition in `after`.
    logs: BTreeMap<TopicPartition, Range<Offset>>,
    /// For a skip, the offset of the next record where that is known, or the end if there is none.
    next: Offsets,
    /// The errors of the lookups.
    missing: Vec<String>,
    notes: Vec<String>,
}

pub async fn run(admin: &Admin, group: &GroupId, options: Options) -> Result<(), Failure> {
    let destination = options.target.resolve(admin, group).await?;
    let described = match admin.describe_group(group).await {
        Ok(described) => Some(described),
        Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => None,
        Err(error) => return Err(error.into()),
    };
    let is_share = options.share || described.as_ref().is_some_and(GroupDescription::is_share);
    let reset = Reset { admin, group, options: &options, destination, is_share };

    // A reset under a pause is planned again. This first plan keeps bad input from pausing a group.
    let mut plan = reset.plan(None).await?;
    let is_new = described.is_none() && plan.before.is_empty();
    let status = admin.group_pause(group).await?;
    let pauses = options.pause && !is_new;
    if pauses {
        pause::check_pausable(group, &status)?;
    }

    // Without members, nobody has a position to lose in the moment of a temporary pause.
    let has_members = described.is_some_and(|described| !described.members.is_empty());
    let is_running = has_members && status.until.is_none();
    let mut starts = Offsets::new();
    if pauses && is_running {
        let mut uncommitted = options.pausing.uncommitted(admin, group, &status).await?;
        uncommitted.exclude(&plan.after);
        options.pausing.check(&uncommitted)?;
        group_pause::announce(&uncommitted);
        starts = uncommitted.empty;
    }

    let mut released = Ok(());
    if !options.execution.execute {
        if pauses && status.until.is_none() {
            plan.notes.push(format!(
                "Group '{group}' keeps consuming until it is paused, so these numbers may change."
            ));
        } else if is_running {
            let remedy = remedy_for_members(&status);
            plan.notes.push(format!("Group '{group}' has members, so --execute is refused; {remedy}."));
        }
    } else if pauses || status.until.is_some() {
        let mut pause = if pauses { Pause::temporary(admin, group) } else { Pause::existing(admin, group) };
        pause.commit_starts(&starts).await?;
        let result = reset.execute_paused(&mut pause, plan).await;
        released = pause.release().await.map_err(|error| {
            format!("group '{group}' resumes by itself within {} s: {error}", pause::LEASE.as_secs())
        });
        if let (Err(_), Err(message)) = (&result, &released) {
            complain(message);
        }
        plan = result?;
    } else {
        reset.execute(&plan, &status).await?;
    }

    if is_new {
        plan.notes.push(format!("Group '{group}' is new. If you meant another, see `loggos group list`."));
    }
    if let Some(until) = status.until {
        plan.notes.push(format!("Group '{group}' stays paused {}.", until_text(until, status.now)));
    }
    plan.notes.extend(pause::standalone_warning(group, &status));
    if let Some(source) = &options.target.to_group {
        let source = GroupId::new(source.as_str());
        plan.notes.extend(group_configure::note_on_uncopied(admin, &source, group).await);
    }
    reset.print(&plan)?;

    if options.execution.execute && pauses && is_running && released.is_ok() {
        reset.warn_unless_fetched(&plan).await;
    }

    plan.missing.extend(released.err());
    if plan.missing.is_empty() { Ok(()) } else { Err(Failure::Failed(plan.missing.join("; "))) }
}

/// What lets a group with members be reset.
fn remedy_for_members(status: &GroupPause) -> String {
    match &status.obstacle {
        None => "add --pause, or stop them first".to_owned(),
        Some(reason) => format!("stop them first, since it can't be paused: {reason}"),
    }
}

impl Reset<'_> {
    /// Whether the reset is meant only for the records at which the group stands.
    fn is_skip(&self) -> bool {
        matches!(self.destination, Destination::Shift(1..))
    }

    /// Plans the reset. Under a pause, it keeps to the partitions and the ends of the `first` plan, so that
    /// it skips no record that has arrived since the command began.
    async fn plan(&self, first: Option<&Plan>) -> Result<Plan, Failure> {
        let before = pause::offsets_of(self.admin, self.group, self.is_share).await?;
        let partitions = match first {
            Some(first) => first.partitions.clone(),
            None => self.partitions(&before).await?,
        };
        let mut limits = Offsets::new();
        for (id, log) in first.iter().flat_map(|first| &first.logs) {
            limits.insert(id.clone(), before.get(id).map_or(log.end, |committed| log.end.max(*committed)));
        }

        let consumer = &ends::consumer(self.admin);
        let missing = &RefCell::new(Vec::new());
        let limits = &limits;
        let look_up = |ids: Vec<TopicPartition>, spec: OffsetSpec| async move {
            let mut found = ends::offsets(consumer, ids, spec).await;
            missing.borrow_mut().extend(found.missing());
            if spec == OffsetSpec::Latest {
                for (id, end) in &mut found.known {
                    *end = limits.get(id).map_or(*end, |limit| (*limit).min(*end));
                }
            }
            found.known
        };
        let target = match &self.destination {
            Destination::Position(spec) => ResetTarget::Position(*spec),
            Destination::Shift(by) => ResetTarget::Shift { committed: &before, by: *by },
            Destination::Offsets(offsets, _) => ResetTarget::Offsets(offsets),
        };
        let plan = ResetPlan::new(partitions.iter().cloned().collect(), target, now(), look_up).await;
        let ResetPlan { offsets: mut after, short, logs } =
            plan.map_err(|error| Failure::Usage(format!("{error} (--to-time, --to-latest)")))?;
        let missing = missing.take();
        if after.is_empty() && !missing.is_empty() {
            return Err(Failure::Failed(missing.join("; ")));
        }

        let inspector = preview::inspector(self.admin).await?;
        let mut next = Offsets::new();
        if self.is_skip() {
            next = self.next_offsets(&inspector, &before, &logs).await;
        }

        // Markers and compaction's gaps take offsets, and are no records to skip or to report.
        let mut moved_from = before.clone();
        for (id, target) in &mut after {
            let Some(&record) = next.get(id) else { continue };
            if *target <= record && record < logs[id].end {
                *target = record.next();
            }
            moved_from.insert(id.clone(), record.min(*target));
        }

        let mut notes = self.notes_on_absent_offsets(&after, &short);
        notes.extend(inspector.preview_offsets(&moved_from, &after).await);
        if self.is_share && !before.is_empty() {
            notes.push(
                "Records after the new start that were already finished are delivered again.".to_owned(),
            );
        }
        Ok(Plan { partitions, before, after, logs, next, missing, notes })
    }

    /// The offset of the record that the group gets next, or the end, in each partition where that is known.
    async fn next_offsets(
        &self,
        inspector: &Inspector,
        committed: &Offsets,
        logs: &BTreeMap<TopicPartition, Range<Offset>>,
    ) -> Offsets {
        let mut from = Offsets::new();
        for (id, log) in logs {
            if let Some(offset) = committed.get(id).filter(|offset| **offset < log.end) {
                from.insert(id.clone(), log.start.max(*offset));
            }
        }

        let mut next = Offsets::new();
        for (id, record) in inspector.next_records(self.group, &from).await {
            let offset = match record {
                NextRecord::Found { offset, .. } => offset,
                NextRecord::None => logs[&id].end,
                NextRecord::Unknown => continue,
            };
            next.insert(id, offset);
        }
        next
    }

    /// Sentences about the offsets that the user has named, and that the partitions don't have.
    fn notes_on_absent_offsets(&self, after: &Offsets, short: &Offsets) -> Vec<String> {
        let mut notes = Vec::new();
        match &self.destination {
            Destination::Position(OffsetSpec::Exactly(offset)) if !short.is_empty() => {
                let short = count(short.len(), "partition");
                notes.push(format!("Offset {offset} is beyond the end of {short}; the end is taken."));
            }
            Destination::Offsets(wanted, _) => {
                if !short.is_empty() {
                    let short = some_of(&Vec::from_iter(short.keys()));
                    notes.push(format!("The offset is beyond the end of {short}; the end is taken."));
                }

                let deleted = Vec::from_iter(after.keys().filter(|id| wanted.get(*id) < after.get(*id)));
                if !deleted.is_empty() {
                    let deleted = some_of(&deleted);
                    notes.push(format!("The offset is already deleted in {deleted}; the earliest is taken."));
                }
            }
            _ => {}
        }
        notes
    }

    /// The partitions that the options choose. A shift, a file and another group move only those for which
    /// they have an offset.
    async fn partitions(&self, committed: &Offsets) -> Result<BTreeSet<TopicPartition>, Failure> {
        let Self { admin, group, options, .. } = self;
        let source = match &self.destination {
            Destination::Offsets(offsets, _) => offsets,
            _ => committed,
        };

        let mut topics: BTreeSet<_> = options.topics.iter().cloned().collect();
        if topics.is_empty() {
            topics.extend(source.keys().map(|id| (id.topic.clone(), Vec::new())));
        }
        let mut partitions = BTreeSet::new();
        for (topic, own) in &topics {
            if !own.is_empty() && !options.partition.is_empty() {
                return Err(Failure::usage("name partitions either after --topic or with --partition"));
            }
            let numbers = if own.is_empty() { &options.partition } else { own };
            partitions.extend(ends::chosen_partitions(admin.cluster(), topic, numbers).await?);

            // A file's partition that the topic lacks is a mistake, and must not be left out in silence.
            let is_absent = |id: &&TopicPartition| id.topic == *topic && !partitions.contains(*id);
            if numbers.is_empty()
                && let Destination::Offsets(offsets, flag) = &self.destination
                && let Some(absent) = offsets.keys().find(is_absent)
            {
                return Err(Failure::Failed(format!("{flag}: there is no partition {absent}")));
            }
        }

        if !matches!(self.destination, Destination::Position(_)) {
            partitions.retain(|id| source.contains_key(id));
        }
        if !partitions.is_empty() {
            return Ok(partitions);
        }
        Err(Failure::Usage(match &self.destination {
            Destination::Offsets(_, flag) => format!("{flag} has no offset for any chosen partition"),
            _ if topics.is_empty() => {
                format!("group '{group}' has committed nothing; say which topics with --topic")
            }
            _ => format!("--shift-by: group '{group}' has committed nothing in the chosen partitions"),
        }))
    }

    /// Resets a group that is not paused, which the broker allows only without members.
    async fn execute(&self, plan: &Plan, status: &GroupPause) -> Result<(), Failure> {
        let result = pause::set_offsets(self.admin, self.group, self.is_share, &plan.after, None).await;
        result.map_err(|error| match error.code() {
            Some(ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::NON_EMPTY_GROUP) => {
                Failure::Failed(format!("group '{}' has members; {}", self.group, remedy_for_members(status)))
            }
            _ => Failure::from(error),
        })
    }

    /// Resets the group once its pause is complete. `first` was planned before that.
    async fn execute_paused(&self, pause: &mut Pause, first: Plan) -> Result<Plan, Failure> {
        // From here on a signal doesn't end the process, so that the caller resumes the group.
        let mut shutdown = Shutdown::handle()?;
        let prepare = async {
            self.options.pausing.wait(pause).await?;
            // Members commit as they give up their partitions.
            if self.is_skip() { self.confirm_skip(first).await } else { self.plan(Some(&first)).await }
        };
        let plan = tokio::select! {
            plan = prepare => plan?,
            signal = shutdown.signal() => return Err(Failure::Failed(format!("{signal}: no offset was set"))),
        };

        pause.set_offsets(self.is_share, &plan.after).await?;
        Ok(plan)
    }

    /// Fails unless the paused group still stands before the records that a skip was planned for.
    async fn confirm_skip(&self, plan: Plan) -> Result<Plan, Failure> {
        let now = pause::offsets_of(self.admin, self.group, self.is_share).await?;
        let has_moved = |id: &&TopicPartition| {
            // A member may commit a position behind a marker, which passes no record.
            let seen = plan.before.get(*id);
            !(seen..=seen.max(plan.next.get(*id))).contains(&now.get(*id))
        };

        let moved = Vec::from_iter(plan.partitions.iter().filter(has_moved));
        if !moved.is_empty() {
            return Err(Failure::Failed(format!(
                "group '{}' has moved on in {} while it was being paused, so nothing was skipped; see where it \
                 stands with `loggos group describe`",
                self.group,
                some_of(&moved)
            )));
        }
        Ok(Plan { before: now, ..plan })
    }

    /// Waits for the resumed consumers to fetch their new offsets. It only warns if they don't, because a
    /// script would repeat a failed command, and a repeated shift skips twice.
    async fn warn_unless_fetched(&self, plan: &Plan) {
        let mut unfetched = Vec::new();
        let watch = async {
            // The offsets are set, so an error here only ends the watch.
            while let Ok(status) = self.admin.group_pause(self.group).await {
                unfetched = status.unfetched;
                unfetched.retain(|id| plan.after.contains_key(id));
                if unfetched.is_empty() || status.until.is_some() {
                    return;
                }
                tokio::time::sleep(UPTAKE_POLL_INTERVAL).await;
            }
        };

        let Ok(mut shutdown) = Shutdown::handle() else { return };
        tokio::select! {
            () = watch => {}
            () = tokio::time::sleep(UPTAKE_TIMEOUT.min(self.options.pausing.timeout)) => {}
            _ = shutdown.signal() => {}
        }

        if !unfetched.is_empty() {
            complain(&format!(
                "warning: the reset is stored, but no consumer has fetched the new offset of {} yet. \
                 Either the application has not polled since, and will follow the reset, or it seeks to its \
                 own positions, which overrides the reset. \
                 See `loggos group describe` before you repeat the reset",
                some_of(&unfetched)
            ));
        }
    }

    fn print(&self, plan: &Plan) -> Result<(), Failure> {
        let shown =
            |offset: Option<&Offset>, absent: &str| offset.map_or(absent.to_owned(), Offset::to_string);
        let rows = plan.partitions.iter().map(|id| {
            [
                id.topic.to_string(),
                id.partition.to_string(),
                shown(plan.before.get(id), "-"),
                shown(plan.after.get(id), "?"),
            ]
        });
        table::show(["topic", "partition", if self.is_share { "start" } else { "committed" }, "new"], rows)?;
        self.options.execution.report(&plan.notes)
    }
}
