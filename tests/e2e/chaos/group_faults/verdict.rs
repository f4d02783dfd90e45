//! Checks the reports of one group's members: nothing is lost, nothing is handed to two members at a time,
//! and each partition is read in order.

use std::collections::BTreeMap;

/// A member's report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// It received a record, at this time in microseconds.
    Record { partition: i32, offset: i64, value: u64, at: u64 },
    /// Its partitions have changed.
    Change { at: u64 },
}

impl Report {
    /// A member's line. One that was killed may have left half of one.
    pub fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["record", partition, offset, value, at] => Some(Self::Record {
                partition: partition.parse().ok()?,
                offset: offset.parse().ok()?,
                value: value.parse().ok()?,
                at: time(at)?,
            }),
            ["change", at] => Some(Self::Change { at: time(at)? }),
            _ => None,
        }
    }
}

/// Microseconds since 1970 have sixteen digits; fewer mean a truncated line.
fn time(text: &str) -> Option<u64> {
    (text.len() == 16).then(|| text.parse().ok())?
}

/// Consecutive records that one member received from one partition, without a rebalance in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tenure {
    member: usize,
    first: i64,
    next: i64,
    began: u64,
    ended: u64,
}

/// The figures of a group that passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Different records.
    pub records: usize,
    /// Records that were handed out again, in a later tenure.
    pub again: usize,
    /// Tenures of partitions.
    pub tenures: usize,
}

/// What a group did wrong.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("{partition}: nobody had read {next} when member {member} read {first}")]
    Skipped { partition: i32, next: i64, member: usize, first: i64 },
    #[error("{partition} had two readers at a time: {before:?} {after:?}")]
    TwoReaders { partition: i32, before: Tenure, after: Tenure },
    #[error("{partition}: read up to {next} of {end}")]
    Incomplete { partition: i32, next: i64, end: i64 },
    #[error("{partition} {offset} was two different records: {before} {value}")]
    TwoRecords { partition: i32, offset: i64, before: u64, value: u64 },
    #[error("{position:?} is {read:?}, not {value}")]
    Lost { position: (i32, i64), read: Option<u64>, value: u64 },
    #[error("{partition}: {offset} came to member {member} in place of {next}")]
    OutOfOrder { partition: i32, offset: i64, member: usize, next: i64 },
}

/// Checks the members' `reports`. `ends` has each partition's end offset, and `acknowledged` the value at
/// each offset.
pub fn judge(
    reports: &[Vec<Report>],
    ends: &BTreeMap<i32, i64>,
    acknowledged: &BTreeMap<(i32, i64), u64>,
) -> Result<Summary, Violation> {
    let mut summary = Summary::default();
    let tenures = tenures(reports)?;
    for (&partition, &end) in ends {
        let none = Vec::new();
        let mut of_it: Vec<&Tenure> = tenures.get(&partition).unwrap_or(&none).iter().collect();
        of_it.sort_by_key(|tenure| tenure.began);
        summary.tenures += of_it.len();
        let (mut next, mut handed, mut latest): (i64, i64, Option<&Tenure>) = (0, 0, None);
        for tenure in of_it {
            if tenure.first > next {
                let (first, member) = (tenure.first, tenure.member);
                return Err(Violation::Skipped { partition, next, member, first });
            }
            if let Some(before) = latest.filter(|before| before.ended > tenure.began) {
                return Err(Violation::TwoReaders { partition, before: *before, after: *tenure });
            }
            handed += tenure.next - tenure.first;
            next = next.max(tenure.next);
            latest = Some(tenure);
        }
        if next != end {
            return Err(Violation::Incomplete { partition, next, end });
        }
        summary.records += usize::try_from(next).expect("offsets are positive");
        summary.again += usize::try_from(handed - next).expect("each was handed out once at least");
    }
    let mut values: BTreeMap<(i32, i64), u64> = BTreeMap::new();
    for reports in reports.iter().flatten() {
        let Report::Record { partition, offset, value, .. } = *reports else { continue };
        if let Some(before) = values.insert((partition, offset), value).filter(|before| *before != value) {
            return Err(Violation::TwoRecords { partition, offset, before, value });
        }
    }
    match acknowledged.iter().find(|(position, value)| values.get(*position) != Some(*value)) {
        Some((&position, &value)) => {
            Err(Violation::Lost { position, read: values.get(&position).copied(), value })
        }
        None => Ok(summary),
    }
}

/// The tenures by partition. Within one, offsets follow one another.
fn tenures(reports: &[Vec<Report>]) -> Result<BTreeMap<i32, Vec<Tenure>>, Violation> {
    let mut all: BTreeMap<i32, Vec<Tenure>> = BTreeMap::new();
    for (member, reports) in reports.iter().enumerate() {
        let mut open: BTreeMap<i32, Tenure> = BTreeMap::new();
        let mut close = |open: &mut BTreeMap<i32, Tenure>| {
            for (partition, tenure) in std::mem::take(open) {
                all.entry(partition).or_default().push(tenure);
            }
        };
        for reports in reports {
            match *reports {
                Report::Change { .. } => close(&mut open),
                Report::Record { partition, offset, at, .. } => {
                    let new = Tenure { member, first: offset, next: offset, began: at, ended: at };
                    let tenure = open.entry(partition).or_insert(new);
                    if offset != tenure.next {
                        return Err(Violation::OutOfOrder { partition, offset, member, next: tenure.next });
                    }
                    (tenure.next, tenure.ended) = (offset + 1, at);
                }
            }
        }
        close(&mut open);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(offset: i64, at: u64) -> Report {
        Report::Record { partition: 0, offset, value: offset as u64, at }
    }

    fn verdict(reports: &[Vec<Report>], end: i64) -> Result<Summary, Violation> {
        let acknowledged = (0..end).map(|offset| ((0, offset), offset as u64)).collect();
        judge(reports, &BTreeMap::from([(0, end)]), &acknowledged)
    }

    #[test]
    fn the_next_owner_may_reread_uncommitted_records() {
        let reports = [vec![record(0, 1), record(1, 2)], vec![record(1, 3), record(2, 4)]];
        assert_eq!(verdict(&reports, 3), Ok(Summary { records: 3, again: 1, tenures: 2 }));
        let change = Report::Change { at: 5 };
        let back = [vec![record(0, 1), record(1, 2), change, record(1, 6)], vec![record(1, 3)]];
        assert_eq!(verdict(&back, 2), Ok(Summary { records: 2, again: 2, tenures: 3 }));
    }

    #[test]
    fn every_violation_is_found() {
        let wrong = |reports: &[Vec<Report>], end: i64, what: &str| {
            let output = verdict(reports, end).expect_err("wrong").to_string();
            assert!(output.contains(what), "{output}");
        };
        wrong(&[vec![record(0, 1)]], 2, "up to 1 of 2");
        wrong(&[vec![record(0, 1), record(2, 2)]], 3, "in place of 1");
        wrong(&[vec![record(0, 1)], vec![record(2, 2)]], 3, "nobody had read 1");
        wrong(&[vec![record(0, 1), record(1, 4)], vec![record(1, 3)]], 2, "two readers");
        let other = Report::Record { partition: 0, offset: 0, value: 9, at: 3 };
        wrong(&[vec![record(0, 1)], vec![other]], 1, "two different records");
        wrong(&[vec![other]], 1, "not 0");
    }

    #[test]
    fn a_truncated_line_is_ignored() {
        assert!(Report::parse("record 1 2 3 1764093600000000").is_some());
        assert_eq!(Report::parse("record 1 2 3 176409360"), None);
        assert_eq!(
            Report::parse("change 1764093600000000"),
            Some(Report::Change { at: 1_764_093_600_000_000 })
        );
    }
}
