//! ListOffsets 0, which lists offsets before a time, the greatest first.
//!
//! Kafka lists the log's end and the starts of its segments, so a reader that begins at any of them misses no
//! later record. Here the list has the greatest such offset, and the log's start.

use std::collections::{BTreeMap, VecDeque};

use bytes::BufMut;

use super::rewriter::{Field, Rewriter};
use crate::kafka::ErrorCode;
use crate::kafka::cursor::Malformed;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const NO_OFFSET: i64 = -1;

/// The questions about each topic, in their order. A response may have its topics in another.
pub(super) type Questions = BTreeMap<Vec<u8>, VecDeque<Question>>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Question {
    time: i64,
    max_offsets: usize,
}

impl Question {
    /// The timestamps to look up in version 1, of which the last is always the log's start.
    fn lookups(self) -> Vec<i64> {
        match self.time {
            0.. => vec![self.time, LATEST, EARLIEST],
            LATEST => vec![LATEST, EARLIEST],
            _ => vec![EARLIEST],
        }
    }

    /// The list, from the offsets that the lookups have found.
    fn answer(self, found: &[i64]) -> Result<Vec<i64>, ErrorCode> {
        let mut offsets = match *found {
            _ if self.time < EARLIEST => return Err(ErrorCode::UNSUPPORTED_VERSION),
            // All records are before the time.
            [NO_OFFSET, latest, earliest] => vec![latest, earliest],
            // No record is before the time.
            [first_after, _, earliest] if first_after <= earliest => Vec::new(),
            [first_after, _, earliest] => vec![first_after, earliest],
            _ => found.to_vec(),
        };

        // Retention may have moved the start between two lookups.
        offsets.sort_unstable_by(|one, other| other.cmp(one));
        offsets.dedup();
        offsets.truncate(self.max_offsets);
        Ok(offsets)
    }
}

pub(super) fn upgrade(rewriter: &mut Rewriter<'_>) -> Result<Questions, Malformed> {
    let replica_id = Field::Fixed(4);
    rewriter.fields(&[replica_id])?;

    let mut questions = Questions::new();
    for _ in 0..rewriter.count()? {
        let of_topic = questions.entry(rewriter.text()?.to_vec()).or_default();
        rewriter.counted(|rewriter| {
            let mut lookups = 0;
            for _ in 0..rewriter.source.count()? {
                let partition = rewriter.source.i32()?;
                let time = rewriter.source.i64()?;
                let max_offsets = usize::try_from(rewriter.source.i32()?).unwrap_or(0);
                let question = Question { time, max_offsets };
                of_topic.push_back(question);

                for timestamp in question.lookups() {
                    rewriter.out.put_i32(partition);
                    rewriter.out.put_i64(timestamp);
                    lookups += 1;
                }
            }
            Ok(lookups)
        })?;
    }
    Ok(questions)
}

pub(super) fn downgrade(rewriter: &mut Rewriter<'_>, mut questions: Questions) -> Result<(), Malformed> {
    for _ in 0..rewriter.count()? {
        let of_topic = questions.get_mut(rewriter.text()?).ok_or(Malformed::TooManyElements)?;
        rewriter.counted(|rewriter| {
            let mut results_left = rewriter.source.count()?;
            let mut partitions = 0;
            while results_left > 0 {
                let question = of_topic.pop_front().ok_or(Malformed::TooManyElements)?;
                let results = put_partition(rewriter, question)?;
                results_left = results_left.checked_sub(results).ok_or(Malformed::Truncated)?;
                partitions += 1;
            }
            Ok(partitions)
        })?;
    }
    Ok(())
}

/// Joins the results of a question's lookups, and returns how many they were.
fn put_partition(rewriter: &mut Rewriter<'_>, question: Question) -> Result<usize, Malformed> {
    let mut partition = 0;
    let mut error = None;
    let mut found = Vec::new();
    for _ in question.lookups() {
        partition = rewriter.source.i32()?;
        let code = ErrorCode::new(rewriter.source.i16()?);
        let _timestamp = rewriter.source.i64()?;
        found.push(rewriter.source.i64()?);
        if !code.is_none() {
            error = Some(code);
        }
    }

    let answer = error.map_or_else(|| question.answer(&found), Err);
    rewriter.out.put_i32(partition);
    rewriter.out.put_i16(answer.as_ref().err().map_or(0, |code| code.raw()));

    let offsets = answer.unwrap_or_default();
    rewriter.out.put_i32(offsets.len() as i32);
    for offset in offsets {
        rewriter.out.put_i64(offset);
    }
    Ok(found.len())
}
