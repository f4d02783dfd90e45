//! The unfinished records as runs of equal state. An index by what each run waits for keeps every step
//! logarithmic, however many records back off.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{Offset, Timestamp};

use crate::stored::{Cause, Next, OpenRun};
use crate::{AT_ONCE, MemberId, OFFSET_MAX, Offsets, Uptime, len};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecordState {
    Available { due: Timestamp },
    Acquired { holder: MemberId, deadline: Uptime },
    Archiving(Cause),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub offsets: Offsets,
    /// The deliveries, with the current one.
    pub count: u16,
    pub state: RecordState,
    /// The write that stores this state. The run is not delivered or dead-lettered before that is durable.
    pub sequence: u64,
    /// The time of its first delivery by this leader, or of the claim.
    pub since: Timestamp,
}

impl Run {
    /// The run's offsets that lie in `range`.
    pub fn within(&self, range: &Offsets) -> Offsets {
        self.offsets.start.max(range.start)..self.offsets.end.min(range.end)
    }

    /// Whether the run waits to be dead-lettered, and has not changed after the write `sequence`.
    pub const fn is_archiving_since(&self, sequence: u64) -> bool {
        matches!(self.state, RecordState::Archiving(_)) && self.sequence <= sequence
    }

    pub const fn is_available(&self) -> bool {
        matches!(self.state, RecordState::Available { .. })
    }

    pub const fn holder(&self) -> Option<&MemberId> {
        match &self.state {
            RecordState::Acquired { holder, .. } => Some(holder),
            RecordState::Available { .. } | RecordState::Archiving(_) => None,
        }
    }
}

/// What a run waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Queue {
    /// Ordered by sequence.
    Write,
    /// Ordered by deadline.
    Acknowledgement,
    /// Ordered by due time.
    Retry,
    /// Ordered by end offset, like `Letter`.
    Fetch,
    Letter,
}

#[derive(Debug, Default)]
pub(crate) struct Runs {
    by_start: BTreeMap<Offset, Run>,
    /// Each run's queue, its rank there, and its start.
    index: BTreeSet<(Queue, i64, Offset)>,
    /// The sequence of the last durable write.
    durable: u64,
    /// The number of records in this state, like `acquired` and `archiving`.
    pub available: i64,
    pub acquired: i64,
    pub archiving: i64,
}

impl Runs {
    pub fn len(&self) -> usize {
        self.by_start.len()
    }

    pub fn first(&self) -> Option<&Run> {
        self.by_start.values().next()
    }

    /// The runs of a queue in its order, from `rank` on.
    pub fn queue(&self, queue: Queue, rank: i64) -> impl Iterator<Item = &Run> {
        let keys = self.index.range((queue, rank, Offset::ZERO)..=(queue, i64::MAX, OFFSET_MAX));
        keys.map(|(_, _, start)| &self.by_start[start])
    }

    /// The lowest rank in a queue.
    pub fn first_rank(&self, queue: Queue) -> Option<i64> {
        let mut keys = self.index.range((queue, i64::MIN, Offset::ZERO)..=(queue, i64::MAX, OFFSET_MAX));
        keys.next().map(|(_, rank, _)| *rank)
    }

    /// The first run of a queue, if its rank is at most `rank`.
    pub fn due(&self, queue: Queue, rank: i64) -> Option<Offsets> {
        let (_, _, start) =
            self.index.range((queue, i64::MIN, Offset::ZERO)..=(queue, rank, OFFSET_MAX)).next()?;
        Some(self.by_start[start].offsets.clone())
    }

    /// The runs that have any of `offsets`.
    pub fn overlapping(&self, offsets: Offsets) -> impl Iterator<Item = &Run> {
        let before = self.by_start.range(..offsets.start).next_back();
        let before = before.filter(|(_, run)| run.offsets.end > offsets.start && !offsets.is_empty());
        let within = self.by_start.range(offsets.start..offsets.end.max(offsets.start));
        before.into_iter().chain(within).map(|(_, run)| run)
    }

    /// Removes and returns the parts of the selected runs that lie within `offsets`.
    pub fn take(&mut self, offsets: Offsets, is_selected: impl Fn(&Run) -> bool) -> Vec<Run> {
        let selected = self.overlapping(offsets.clone()).filter(|run| is_selected(run));
        let starts: Vec<_> = selected.map(|run| run.offsets.start).collect();

        let mut parts = Vec::with_capacity(starts.len());
        for start in starts {
            let run = self.remove(start);
            let Offsets { start, end } = run.offsets;
            for rest in [start..offsets.start, offsets.end..end].into_iter().filter(|rest| !rest.is_empty()) {
                self.add(Run { offsets: rest, ..run.clone() });
            }
            parts.push(Run { offsets: start.max(offsets.start)..end.min(offsets.end), ..run });
        }
        parts
    }

    /// Adds a run, or extends the one before it.
    pub fn insert(&mut self, mut run: Run) {
        let before = self.by_start.range(..run.offsets.end).next_back().map(|(_, before)| before);
        assert!(before.is_none_or(|before| before.offsets.end <= run.offsets.start), "runs don't overlap");

        if let Some(before) = before.filter(|before| before.offsets.end == run.offsets.start)
            && (before.count, &before.state, before.sequence) == (run.count, &run.state, run.sequence)
        {
            let before = self.remove(before.offsets.start);
            run.offsets.start = before.offsets.start;
            run.since = before.since;
        }
        self.add(run);
    }

    /// Moves the runs that waited for the write `sequence` to their next queues.
    pub fn written(&mut self, sequence: u64) {
        // A run's key depends on `durable`, so the runs leave the index before that changes.
        let mut runs = Vec::new();
        while let Some(offsets) = self.due(Queue::Write, sequence as i64) {
            runs.push(self.remove(offsets.start));
        }

        self.durable = sequence;
        for run in runs {
            self.add(run);
        }
    }

    /// The stored form of these ascending ranges. It has no locks, and doesn't count their deliveries.
    pub fn stored(&self, ranges: impl Iterator<Item = Offsets>) -> Vec<OpenRun> {
        let mut stored: Vec<OpenRun> = Vec::new();
        for range in ranges {
            for run in self.overlapping(range.clone()) {
                let offsets = run.within(&range);
                let (count, next) = match run.state {
                    RecordState::Available { due } => (run.count, Next::Deliver { due }),
                    RecordState::Acquired { .. } => (run.count - 1, Next::Deliver { due: AT_ONCE }),
                    RecordState::Archiving(cause) => (run.count, Next::DeadLetter(cause)),
                };

                match stored.last_mut() {
                    Some(last)
                        if (last.offsets.end, last.count, last.next) == (offsets.start, count, next) =>
                    {
                        last.offsets.end = offsets.end;
                    }
                    _ => stored.push(OpenRun { offsets, count, next }),
                }
            }
        }
        stored
    }

    fn add(&mut self, run: Run) {
        assert!(!run.offsets.is_empty(), "a run has a record");
        assert!(run.holder().is_none() || run.count > 0, "a lock counts as a delivery");

        *self.records_in(&run.state) += len(&run.offsets);
        self.index.insert(self.key(&run));
        self.by_start.insert(run.offsets.start, run);
        assert_eq!(self.index.len(), self.by_start.len(), "each run is in one queue");
    }

    fn remove(&mut self, start: Offset) -> Run {
        let run = self.by_start.remove(&start).expect("the caller has found the run");
        *self.records_in(&run.state) -= len(&run.offsets);
        let was_indexed = self.index.remove(&self.key(&run));
        assert!(was_indexed, "each run is in one queue");
        run
    }

    const fn records_in(&mut self, state: &RecordState) -> &mut i64 {
        match state {
            RecordState::Available { .. } => &mut self.available,
            RecordState::Acquired { .. } => &mut self.acquired,
            RecordState::Archiving(_) => &mut self.archiving,
        }
    }

    const fn key(&self, run: &Run) -> (Queue, i64, Offset) {
        let (queue, rank) = match run.state {
            _ if run.sequence > self.durable => (Queue::Write, run.sequence as i64),
            RecordState::Acquired { deadline, .. } => (Queue::Acknowledgement, deadline.0),
            RecordState::Available { due: AT_ONCE } => (Queue::Fetch, run.offsets.end.raw()),
            RecordState::Available { due } => (Queue::Retry, due.raw()),
            RecordState::Archiving(_) => (Queue::Letter, run.offsets.end.raw()),
        };
        (queue, rank, run.offsets.start)
    }
}
