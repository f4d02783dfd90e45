//! The plan of an offset reset, for the command and the console.

use std::collections::BTreeMap;
use std::ops::Range;

use loggos_client::OffsetSpec;
use loggos_protocol::ids::{Offset, Timestamp, TopicPartition};
use loggos_runtime::instant::{ParseError, check_offset};

pub type Offsets = BTreeMap<TopicPartition, Offset>;

#[derive(Clone, Copy)]
pub enum ResetTarget<'a> {
    Position(OffsetSpec),
    Shift {
        committed: &'a Offsets,
        by: i64,
    },
    /// An offset of its own for each partition.
    Offsets(&'a Offsets),
}

#[derive(Default)]
pub struct ResetPlan {
    /// The nearest valid offset in each partition whose lookups have succeeded.
    pub offsets: Offsets,
    /// The partitions that end before the target, with their ends.
    pub short: Offsets,
    /// The start and the end of each partition in `offsets`.
    pub logs: BTreeMap<TopicPartition, Range<Offset>>,
}

impl ResetPlan {
    /// `look_up` leaves out the partitions that fail, since a command waits for a leader and a page doesn't.
    /// An offset that was probably meant as a time is an error.
    pub async fn new<F: Future<Output = Offsets>>(
        partitions: Vec<TopicPartition>,
        target: ResetTarget<'_>,
        now: Timestamp,
        look_up: impl Fn(Vec<TopicPartition>, OffsetSpec) -> F,
    ) -> Result<Self, ParseError> {
        let starts = look_up(partitions, OffsetSpec::Earliest).await;
        // The ends before the target: a record that arrives in between must not be skipped.
        let ends = look_up(starts.keys().cloned().collect(), OffsetSpec::Latest).await;

        let wanted = match target {
            ResetTarget::Position(OffsetSpec::Exactly(offset)) => {
                if let Some(end) = ends.values().max() {
                    check_offset(offset, *end, now)?;
                }
                ends.keys().map(|id| (id.clone(), offset)).collect()
            }
            ResetTarget::Position(spec) => look_up(ends.keys().cloned().collect(), spec).await,
            ResetTarget::Shift { committed, by } => committed
                .iter()
                .map(|(id, at)| (id.clone(), Offset::new(at.raw().saturating_add(by))))
                .collect(),
            ResetTarget::Offsets(offsets) => offsets.clone(),
        };

        let mut plan = Self::default();
        for (id, end) in ends {
            let Some(&wanted) = wanted.get(&id) else { continue };
            let Some(&start) = starts.get(&id) else { continue };
            if end < wanted {
                plan.short.insert(id.clone(), end);
            }
            plan.logs.insert(id.clone(), start..end);
            plan.offsets.insert(id, wanted.min(end).max(start));
        }
        Ok(plan)
    }
}
