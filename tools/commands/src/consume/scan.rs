//! Reads ranges of offsets with the console's search, which filters records and merges partitions by time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use loggos_client::SimpleConsumer;
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{Offset, TopicPartition};
use loggos_runtime::progress;
use loggos_runtime::telemetry::complain;
use loggos_search::search::{Found, Order, Purpose, Query, Search, Step};

use super::filter::{Matcher, without_schemas};
use crate::Failure;
use crate::output::{self, Output};

/// A scan shows its progress once the terminal has been quiet for this long.
const PROGRESS_DELAY: Duration = Duration::from_millis(500);

pub type Ranges = BTreeMap<TopicPartition, Range<Offset>>;

/// Prints the matches in `ranges` that `is_chosen` accepts, oldest first. Returns why some partitions could
/// not be read to their end.
pub async fn print(
    consumer: &SimpleConsumer,
    ranges: Ranges,
    matcher: &mut Matcher,
    is_chosen: impl Fn(&TopicPartition, &Record) -> bool,
    output: &mut Output,
) -> Result<Vec<String>, Failure> {
    let mut scan = Scan::new(consumer, ranges, Order::OldestFirst, matcher);
    let mut progress = Progress::new();
    let mut missing = Vec::new();

    while !output.is_full()
        && let Some(step) = scan.search.step().await
    {
        match step {
            Step::Found(Found { record, .. }) if !is_chosen(scan.search.partition(), &record) => {}
            Step::Found(Found { record, uncommitted, .. }) => {
                progress.make_room_for_record();
                output.print(scan.search.partition(), &record, uncommitted).await?;
            }
            Step::Fetched => {
                output.flush()?;
                scan.matcher.check_decoding()?;
                progress.update(&scan.search);
            }
            Step::Deleted(offsets) => report_deleted(scan.search.partition(), offsets),
            Step::Failed(error) => missing.push(error.to_string()),
            Step::Incomplete(reason) => return Err(without_schemas(&reason)),
        }
    }

    output.flush()?;
    Ok(missing)
}

/// Says that retention or a deletion has overtaken the command.
pub fn report_deleted(id: &TopicPartition, offsets: Range<Offset>) {
    complain(&format!("records {} to before {} of {id} are deleted; skipping", offsets.start, offsets.end));
}

pub struct Scan<'a> {
    pub search: Search,
    matcher: &'a mut Matcher,
    progress: Option<Progress>,
}

impl<'a> Scan<'a> {
    /// A scan that shows no progress.
    pub fn new(consumer: &SimpleConsumer, ranges: Ranges, order: Order, matcher: &'a mut Matcher) -> Self {
        let filter = Arc::clone(&matcher.filter);
        let query =
            Query { ranges, order, filter, decoder: matcher.decoder.clone(), purpose: Purpose::Command };
        Self { search: Search::new(consumer.clone(), query), matcher, progress: None }
    }

    /// A scan from the ends of `ranges`, for a caller that takes about `count` matches.
    pub fn backward(consumer: &SimpleConsumer, ranges: Ranges, count: u64, matcher: &'a mut Matcher) -> Self {
        let mut scan = Self::new(consumer, ranges, Order::NewestFirst, matcher);
        scan.search.expect_at_most(count);
        scan
    }

    pub fn with_progress(self) -> Self {
        Self { progress: Some(Progress::new()), ..self }
    }

    /// The next match, which lies in `search.partition()`. Fails if any partition can't be read.
    pub async fn next_match(&mut self) -> Result<Option<Record>, Failure> {
        while let Some(step) = self.search.step().await {
            match step {
                Step::Found(Found { record, .. }) => return Ok(Some(record)),
                Step::Fetched | Step::Deleted(_) => {
                    self.matcher.check_decoding()?;
                    if let Some(progress) = &mut self.progress {
                        progress.update(&self.search);
                    }
                }
                Step::Failed(error) => return Err(error.into()),
                Step::Incomplete(reason) => return Err(without_schemas(&reason)),
            }
        }
        Ok(None)
    }
}

/// A bar on stderr, if that is a terminal. Dropping the bar erases it.
struct Progress {
    bar: Option<ProgressBar>,
    /// Whether records go to the terminal too.
    shares_terminal: bool,
    quiet_since: Instant,
}

impl Progress {
    fn new() -> Self {
        Self { bar: None, shares_terminal: output::is_terminal(), quiet_since: Instant::now() }
    }

    fn make_room_for_record(&mut self) {
        if self.shares_terminal {
            self.bar = None;
            self.quiet_since = Instant::now();
        }
    }

    fn update(&mut self, search: &Search) {
        let done = search.progress();
        if let Some(bar) = &self.bar {
            bar.set_position(done.searched.unsigned_abs());
        } else if self.quiet_since.elapsed() >= PROGRESS_DELAY {
            let bar = progress::records(done.total.unsigned_abs());
            bar.set_position(done.searched.unsigned_abs());
            // The jump to this position is no rate.
            bar.reset_eta();
            self.bar = Some(bar);
        }
    }
}
