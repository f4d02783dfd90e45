//! The layout that all files of a dataset share: the time directories, and the types of Parquet's columns.
//! Readers need one schema for all files, so the first run fixes the layout. Pure.

use std::ops::RangeInclusive;

use bytes::Bytes;
use chrono::{DateTime, Timelike};
use clap::ValueEnum;
use loggos_protocol::batch::Record;
use loggos_protocol::ids::Timestamp;
use serde::{Deserialize, Serialize};

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// The years 1 to 9999, which all readers have. One time beyond them can fail a query of the whole dataset.
pub const READABLE_MS: RangeInclusive<i64> = -62_135_596_800_000..=253_402_300_799_999;

/// A dataset's layout. The default is that of manifests of version 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The directories below each partition's.
    pub partition_by: Period,
    /// Absent for other formats than Parquet, and for version 1's columns: bytes only, no `header_map`.
    pub text: Option<TextColumns>,
    /// Keys and values are decoded by their schemas, whatever `text` says of them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub decoded: bool,
}

/// The time that one directory covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Period {
    /// No directories by time
    #[default]
    None,
    /// date=2026-01-31/
    #[value(alias = "date")]
    Day,
    /// date=2026-01-31/hour=09/
    Hour,
}

impl Period {
    /// When the period of a timestamp begins. A record without one belongs to the start of 1970.
    pub fn start(self, timestamp: Timestamp) -> i64 {
        let millis = timestamp.raw().clamp(0, *READABLE_MS.end());
        match self {
            Self::None => 0,
            Self::Day => millis - millis % DAY_MS,
            Self::Hour => millis - millis % HOUR_MS,
        }
    }

    /// The directory of the period that begins at `start`, with a trailing slash; empty for none.
    pub fn dir(self, start: i64) -> String {
        let time = DateTime::from_timestamp_millis(start).unwrap_or_default();
        match self {
            Self::None => String::new(),
            Self::Day => format!("date={}/", time.date_naive()),
            Self::Hour => format!("date={}/hour={:02}/", time.date_naive(), time.hour()),
        }
    }
}

/// The user's choice of column types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ColumnType {
    /// Text for each column whose first records are all text
    Auto,
    /// Text; what isn't UTF-8 is also kept exactly, in a column beside it
    Text,
    /// Bytes
    Binary,
}

impl ColumnType {
    /// The types, unless the records decide.
    pub fn fixed(self) -> Option<TextColumns> {
        match self {
            Self::Auto => None,
            Self::Text => Some(TextColumns::ALL),
            Self::Binary => Some(TextColumns::default()),
        }
    }
}

/// Which columns are text; the others are bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TextColumns {
    pub key: bool,
    pub value: bool,
    /// The values of headers.
    pub headers: bool,
}

impl TextColumns {
    pub const ALL: Self = Self { key: true, value: true, headers: true };

    /// Keeps the columns in which `record` has text. A NUL is valid UTF-8, but indicates a number or Avro.
    pub fn narrow(&mut self, record: &Record) {
        let is_text = |cell: &Option<Bytes>| {
            cell.as_ref()
                .is_none_or(|bytes| std::str::from_utf8(bytes).is_ok_and(|text| !text.contains('\0')))
        };
        self.key &= is_text(&record.key);
        self.value &= is_text(&record.value);
        self.headers &= record.headers.iter().all(|header| is_text(&header.value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_timestamp_has_a_directory() {
        let dir = |period: Period, millis| period.dir(period.start(Timestamp::new(millis)));
        assert_eq!(dir(Period::Hour, 1_709_164_800_000), "date=2024-02-29/hour=00/");
        assert_eq!(dir(Period::Hour, 1_709_164_799_999), "date=2024-02-28/hour=23/");
        assert_eq!(dir(Period::Day, -1), "date=1970-01-01/");
        assert_eq!(dir(Period::Day, i64::MAX), "date=9999-12-31/");
        assert_eq!(dir(Period::None, 5), "");
    }
}
