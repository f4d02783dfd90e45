//! `loggos consume`: records to stdout, as text, as JSON or by a template.
//!
//! | file | job |
//! |---|---|
//! | `topics` | the topics, by name or by pattern |
//! | `range` | the start and the end, as they are typed (pure) |
//! | `filter` | conditions on key, header, text and fields |
//! | `assigned`, `scan` | reading without a group; time ranges and filters |
//! | `last` | finding the last records |
//! | `group`, `share` | reading as a member of a consumer group; of a share group |

mod assigned;
mod filter;
mod group;
mod last;
mod range;
mod scan;
mod share;
mod topics;

use std::io::{self, IsTerminal};

use clap::Args;
use loggos_client::{ConsumerConfig, Isolation, OffsetReset, OffsetSpec, SimpleConsumer};
use loggos_protocol::ids::{GroupId, PartitionId, Timestamp};
use loggos_runtime::options::{Bootstrap, now, partition, position};
use loggos_runtime::{telemetry, typed_time};
use loggos_schema_registry::DecodeOptions;
use loggos_search::decoding::Decoder;

use self::filter::Matcher;
use self::range::{Bounds, Start};
use crate::Failure;
use crate::output::{self, Output};

pub const EXAMPLES: &str = r"Examples:
  loggos consume orders --last 10
  loggos consume orders --from 15m                  the last quarter of an hour, and what follows
  loggos consume orders --from '2024-01-31 12:00' --until '2024-01-31 13:00'
  loggos consume orders -e --key 4711
  loggos consume orders --last 5 --where '$.total > 100'
  loggos consume -r '^orders\.' -e -f '%t[%p]@%o %k=%s\n'
  loggos consume orders -e --decode                 Avro, Protobuf or JSON Schema as JSON
  loggos consume jobs --share workers -n 1          take one record of a queue
  loggos consume dead-letters -e --json | loggos produce orders --json";

/// Options of `loggos consume`.
#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    topics: topics::Options,

    #[command(flatten)]
    member: group::Member,

    /// Join this share group: each record goes to one of its members, and is accepted once it is printed
    #[arg(long, value_name = "GROUP")]
    #[arg(conflicts_with_all = ["group", "partition", "last", "until", "isolation_level", "read_committed"])]
    share: Option<GroupId>,

    /// Only these partitions
    #[arg(long, short = 'p', alias = "partitions", value_name = "P,...", value_delimiter = ',')]
    #[arg(conflicts_with = "group", value_parser = partition)]
    partition: Vec<PartitionId>,

    /// Where to start: beginning, end, an offset, -N for the last N records of each partition, or a time:
    /// 15m, '2024-01-31 12:00' (UTC), RFC 3339, @MILLISECONDS. In a group: beginning or end, for partitions
    /// without a committed offset [default: end, or beginning if it stops at the end without a group]
    #[arg(long, alias = "since", value_name = "POSITION", allow_hyphen_values = true)]
    #[arg(value_parser = |text: &str| range::start(text, now()))]
    from: Option<Start>,

    /// Equivalent to --from beginning
    #[arg(long)]
    from_beginning: bool,

    /// Stop before this offset, or print only records before this time. Timestamps can be out of order, so a
    /// time is searched up to the present end; with --follow, it stops a partition as with --quick-stop
    #[arg(long, alias = "to", value_name = "POSITION", allow_hyphen_values = true, value_parser = position)]
    until: Option<OffsetSpec>,

    /// Read each partition from its first record at or after the time of --from, and stop it before its first
    /// at or after that of --until. That is faster, but misses records whose timestamps are out of order
    #[arg(long, requires = "until")]
    quick_stop: bool,

    /// The start and the end as in kcat and rpk, where a time stops as with --quick-stop: -o -5, -o s@TIME -o
    /// e@TIME, -o 10:20, -o @-1h:end
    #[arg(long, short = 'o', value_name = "RANGE", allow_hyphen_values = true)]
    #[arg(value_parser = |text: &str| range::bounds(text, now()))]
    offset: Vec<Bounds>,

    /// The newest N records by timestamp, among the last N of each partition; then stop, unless --follow is
    /// given
    #[arg(long, alias = "tail", value_name = "N", conflicts_with = "group")]
    last: Option<u64>,

    /// Keep printing records as they arrive, which is the default without --last and --until
    #[arg(long, conflicts_with = "stop_at_end")]
    follow: bool,

    /// Stop after the last record that existed when the command started
    #[arg(long, short = 'e')]
    stop_at_end: bool,

    /// Stop after this many records
    #[arg(long, short = 'n', short_alias = 'c', aliases = ["num", "max-messages"], value_name = "N")]
    max: Option<u64>,

    /// Whether to print the records of open and aborted transactions, which JSON marks: read_uncommitted, or
    /// read_committed
    #[arg(long, value_name = "LEVEL", default_value = "read_uncommitted", value_parser = isolation)]
    isolation_level: Isolation,

    /// Equivalent to --isolation-level read_committed
    #[arg(long, conflicts_with = "isolation_level")]
    read_committed: bool,

    #[command(flatten)]
    filter: filter::Options,

    #[command(flatten)]
    output: output::Options,

    #[command(flatten)]
    schemas: DecodeOptions,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

fn isolation(text: &str) -> Result<Isolation, &'static str> {
    match text.to_ascii_lowercase().replace('-', "_").as_str() {
        "read_uncommitted" => Ok(Isolation::ReadUncommitted),
        "read_committed" => Ok(Isolation::ReadCommitted),
        _ => Err("use read_committed or read_uncommitted"),
    }
}

impl Options {
    /// The start and the end, each of which has several spellings.
    fn bounds(&self) -> Result<Bounds, Failure> {
        let beginning = self.from_beginning.then_some(Start::At(OffsetSpec::Earliest));
        let starts = self.offset.iter().map(|bounds| bounds.start).chain([self.from, beginning]);
        let untils = self.offset.iter().map(|bounds| bounds.until).chain([self.until]);
        let starts: Vec<_> = starts.flatten().collect();
        let untils: Vec<_> = untils.flatten().collect();
        if starts.len() + usize::from(self.last.is_some()) > 1 || untils.len() > 1 {
            return Err(Failure::usage("give one start (--from, --last or --offset) and one end at most"));
        }

        let is_empty = match (starts.first(), untils.first()) {
            (Some(Start::At(OffsetSpec::At(from))), Some(OffsetSpec::At(until))) => from > until,
            (Some(Start::At(OffsetSpec::Exactly(from))), Some(OffsetSpec::Exactly(until))) => from > until,
            _ => false,
        };
        if is_empty {
            return Err(Failure::usage(
                "--until lies before --from; a duration such as 15m means that long ago",
            ));
        }

        Ok(Bounds { start: starts.first().copied(), until: untils.first().copied() })
    }
}

pub async fn run(options: Options) -> Result<(), Failure> {
    telemetry::report_retried_failures();

    let topics = options.topics.topics()?;
    let Bounds { start, until } = options.bounds()?;
    let mut filter = options.filter.filter()?;
    if !filter.is_empty() && (options.share.is_some() || options.member.group.is_some()) {
        let why = "a filter can't be used with --group or --share: the group would lose the other records";
        return Err(Failure::usage(why));
    }
    let isolation = if options.read_committed { Isolation::ReadCommitted } else { options.isolation_level };

    let mut output = Output::new(options.output, options.max, options.schemas.decode)?;
    if options.schemas.decode {
        // Its own connections, on which no fetch waits for records.
        output.resolver = options.schemas.resolver(&options.bootstrap.cluster().await?);
    }

    if let Some(group) = options.share {
        let start = match (start, until) {
            (None, None) => None,
            (Some(Start::At(spec @ (OffsetSpec::Earliest | OffsetSpec::Latest))), None) => Some(spec),
            _ => {
                let why = "a share group begins at the beginning or at the end, and stops with --stop-at-end or --max";
                return Err(Failure::usage(why));
            }
        };
        let selection =
            share::Selection { topics, start, stop_at_end: options.stop_at_end, max: options.max };
        return share::run(group, selection, options.bootstrap, output).await;
    }

    if let Some(group) = options.member.group.clone() {
        let reset = match (start, until) {
            (None, None | Some(OffsetSpec::Latest)) => None,
            (Some(Start::At(OffsetSpec::Earliest)), None | Some(OffsetSpec::Latest)) => {
                Some(OffsetReset::Earliest)
            }
            (Some(Start::At(OffsetSpec::Latest)), None | Some(OffsetSpec::Latest)) => {
                Some(OffsetReset::Latest)
            }
            (_, None) => {
                let why = "--from: a group begins at the beginning or at the end; for another start, \
                           use `loggos group reset-offsets`";
                return Err(Failure::usage(why));
            }
            _ => return Err(Failure::usage("--until: a group stops only with --stop-at-end or --max")),
        };
        let stop_at_end = options.stop_at_end || until.is_some();
        let selection = group::Selection { topics, reset, stop_at_end, isolation };
        return group::run(options.member, group, selection, options.bootstrap, output).await;
    }

    if let Some(Start::At(OffsetSpec::At(time))) = start {
        typed_time::warn_if_future("the start", time);
    }

    let follows = options.follow || !(options.stop_at_end || until.is_some() || options.last.is_some());

    // A time range selects records by their timestamps, wherever they lie in the log. In all other reads, a
    // time stands for the offset of the first record from then on.
    let mut until = until;
    if !follows && !options.quick_stop {
        if let Some(Start::At(OffsetSpec::At(time))) = options.from {
            filter.since = Some(time);
        }
        if let Some(OffsetSpec::At(time)) = options.until {
            // The filter includes its end, and --until doesn't.
            filter.until = Some(Timestamp::new(time.raw().saturating_sub(1)));
            until = None;
        }
    }

    let cluster = options.bootstrap.cluster().await?;
    let mut decoder = Decoder::default();
    if !options.filter.raw && (filter.reads_key() || filter.reads_value()) {
        let resolver = match &output.resolver {
            Some(resolver) => resolver.clone(),
            None => options.schemas.source.resolver(&options.bootstrap.cluster().await?),
        };
        decoder = Decoder::of_resolver(resolver);
    }

    let selection = assigned::Selection {
        topics,
        partitions: options.partition,
        start: start.unwrap_or(Start::At(if follows { OffsetSpec::Latest } else { OffsetSpec::Earliest })),
        explains_start: follows && start.is_none() && options.last.is_none() && io::stderr().is_terminal(),
        last: options.last,
        until,
        matcher: Matcher::new(filter, decoder),
        follows,
    };
    let config = ConsumerConfig { cluster: cluster.config().clone(), isolation, ..ConsumerConfig::default() };
    assigned::run(SimpleConsumer::with_cluster(cluster, config), selection, output).await
}
