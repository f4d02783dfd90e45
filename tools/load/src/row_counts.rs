//! Counts the rows that a file doesn't hold as their records are. Pure.

use std::ops::AddAssign;

/// What `--decode` has made of a key or a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decoding {
    /// It is null, or a key without a schema.
    NotNeeded,
    Whole,
    /// Its id may mean another schema.
    Ambiguous,
    /// Some of it is only in its bytes.
    Partial,
    Failed,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct RowCounts {
    /// Rows whose key or value is not decoded, or only in part.
    undecoded: u64,
    /// Rows whose key or value is decoded by an ambiguous schema id.
    ambiguous: u64,
    /// Values that are decoded, also in part or by an ambiguous id.
    decoded_values: u64,
    failed_values: u64,
    /// Rows whose timestamp is clamped to the years that all readers have.
    pub clamped: u64,
}

impl RowCounts {
    pub fn count(&mut self, [key, value]: [Decoding; 2]) {
        let is_undecoded = |part| matches!(part, Decoding::Partial | Decoding::Failed);
        self.undecoded += u64::from(is_undecoded(key) || is_undecoded(value));
        self.ambiguous += u64::from([key, value].contains(&Decoding::Ambiguous));

        match value {
            Decoding::NotNeeded => {}
            Decoding::Whole | Decoding::Ambiguous | Decoding::Partial => self.decoded_values += 1,
            Decoding::Failed => self.failed_values += 1,
        }
    }

    /// Whether there were values, and none of them is decoded.
    pub const fn has_only_failed_values(&self) -> bool {
        self.failed_values > 0 && self.decoded_values == 0
    }

    /// The clauses that follow the number of records in a run's summary.
    pub fn remarks(&self) -> String {
        let remarks = [
            (self.undecoded, "could not be decoded, see value_error and key_error"),
            (
                self.ambiguous,
                "have an ambiguous schema id and may be decoded wrongly, see value_error and key_error",
            ),
            (self.clamped, "have a timestamp outside the years 1 to 9999, and got the nearest one inside"),
        ];
        let applicable = remarks.into_iter().filter(|(count, _)| *count > 0);
        Vec::from_iter(applicable.map(|(count, remark)| format!("; {count} {remark}"))).concat()
    }
}

impl AddAssign for RowCounts {
    fn add_assign(&mut self, other: Self) {
        self.undecoded += other.undecoded;
        self.ambiguous += other.ambiguous;
        self.decoded_values += other.decoded_values;
        self.failed_values += other.failed_values;
        self.clamped += other.clamped;
    }
}

#[cfg(test)]
mod tests {
    use super::Decoding::{Ambiguous, Failed, NotNeeded, Partial, Whole};
    use super::*;

    #[test]
    fn only_values_decide_whether_nothing_was_decoded() {
        let has_failed = |rows: &[[Decoding; 2]]| {
            let mut counts = RowCounts::default();
            rows.iter().for_each(|row| counts.count(*row));
            counts.has_only_failed_values()
        };

        assert!(!has_failed(&[]));
        assert!(!has_failed(&[[Failed, NotNeeded]]));
        assert!(has_failed(&[[Whole, Failed], [Whole, NotNeeded]]));
        for decoded in [Whole, Ambiguous, Partial] {
            assert!(!has_failed(&[[Failed, Failed], [NotNeeded, decoded]]));
        }
    }
}
