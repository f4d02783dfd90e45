//! The history of traffic, lag and disk use, in text files with one line per sample.
//!
//! A line is `TIME<tab>SERIES=VALUE<tab>…<tab>.`. A traffic series that is missing from a line is zero, and
//! any other missing series is unknown. Nothing is synced: a line that a crash has torn lacks the final dot
//! and is skipped. Each of the two resolutions keeps its current file and the previous file.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write as _};
use std::path::{Path, PathBuf};

use loggos_protocol::facts::{Points, Series};
use loggos_protocol::ids::Timestamp;

const HOUR_MS: i64 = 3_600_000;
/// The long-term (coarse) history stores one average for each period of this length.
const COARSE_STEP_MS: i64 = 300_000;
/// The resolution that stores every sample.
const FINE: Resolution = Resolution { name: "fine", file_ms: HOUR_MS };
/// The resolution that stores averages over `COARSE_STEP_MS`.
const COARSE: Resolution = Resolution { name: "coarse", file_ms: 48 * HOUR_MS };
/// Ends a complete line.
const END: &str = "\t.";

/// The value of each series at one point in time.
pub(super) type HistorySample = BTreeMap<Series, f64>;

/// Appends samples to the history files in a directory, and averages them for the coarse resolution.
#[derive(Debug, Default)]
pub(super) struct HistoryWriter {
    /// The start time of the `COARSE_STEP_MS` period that is being averaged in `sums` and `count`.
    step: i64,
    /// For each series, the sum of its values and the number of samples that included it.
    sums: BTreeMap<Series, (f64, u32)>,
    count: u32,
}

impl HistoryWriter {
    pub(super) fn append(&mut self, dir: &Path, at: Timestamp, sample: HistorySample) -> io::Result<()> {
        let step = at.raw() - at.raw() % COARSE_STEP_MS;
        if step != self.step {
            let ended = std::mem::replace(self, Self { step, ..Self::default() });
            if ended.count > 0 {
                let average = |(series, (sum, known)): (Series, (f64, u32))| {
                    let count = if is_traffic(&series) { ended.count } else { known };
                    (series, sum / f64::from(count))
                };
                COARSE.append(dir, ended.step, &ended.sums.into_iter().map(average).collect())?;
            }
        }

        FINE.append(dir, at.raw(), &sample)?;
        self.count += 1;
        for (series, value) in sample {
            let (sum, known) = self.sums.entry(series).or_default();
            *sum += value;
            *known += 1;
        }
        Ok(())
    }
}

const fn is_traffic(series: &Series) -> bool {
    matches!(series, Series::BytesIn(_) | Series::BytesOut(_))
}

/// The points of each series in the last `hours`.
pub(super) fn read(dir: &Path, series: &[Series], hours: u32, now: Timestamp) -> Vec<Points> {
    let resolution = if hours <= 1 { FINE } else { COARSE };
    let period = now.raw() - i64::from(hours) * HOUR_MS..=now.raw();
    let labels: Vec<String> = series.iter().map(label).collect();
    let mut found = vec![Points::new(); series.len()];

    let files = resolution.files(dir, now.raw()).into_iter().filter_map(|path| File::open(path).ok());
    for line in files.flat_map(|file| BufReader::new(file).split(b'\n').map_while(Result::ok)) {
        let Some(line) = str::from_utf8(&line).ok().filter(|line| line.ends_with(END)) else { continue };
        let Some(at) = first_field::<i64>(line).filter(|at| period.contains(at)) else { continue };
        for ((label, points), series) in labels.iter().zip(&mut found).zip(series) {
            let value = line.split_once(label).and_then(|(_, rest)| first_field::<f64>(rest));
            let value = value.filter(|value| value.is_finite()).or(is_traffic(series).then_some(0.0));
            // Skip a line that is not newer than the last point, since the clock may have been set back.
            if points.last().is_none_or(|(last, _)| last.raw() < at) {
                points.extend(value.map(|value| (Timestamp::new(at), value)));
            }
        }
    }
    found
}

fn first_field<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.split('\t').next()?.parse().ok()
}

/// The text that precedes a series' value in a line. JSON escapes any tabs and line ends in a group's name.
fn label(series: &Series) -> String {
    format!("\t{}=", serde_json::to_string(series).unwrap_or_default())
}

struct Resolution {
    name: &'static str,
    /// The time that one file covers.
    file_ms: i64,
}

impl Resolution {
    /// The paths of this resolution's two history files: that of the previous period, and that of the period
    /// that contains the time `at`.
    fn files(&self, dir: &Path, at: i64) -> [PathBuf; 2] {
        [1, 0].map(|back| dir.join(format!("{}-{}.tsv", self.name, at / self.file_ms - back)))
    }

    fn append(&self, dir: &Path, at: i64, sample: &HistorySample) -> io::Result<()> {
        let kept = self.files(dir, at);
        if !kept[1].exists() {
            if !dir.exists() {
                fs::create_dir(dir)?;
            }
            for entry in fs::read_dir(dir)?.flatten() {
                if entry.file_name().to_string_lossy().starts_with(self.name) && !kept.contains(&entry.path())
                {
                    fs::remove_file(entry.path())?;
                }
            }
        }

        // Write the newline before each line, not after it. A line that a crash has cut short then can't run
        // into the next line.
        let mut line = format!("\n{at}");
        for (series, value) in sample.iter().filter(|(series, value)| **value > 0.0 || !is_traffic(series)) {
            let _ = write!(line, "{}{}", label(series), value.ceil());
        }
        File::options().create(true).append(true).open(&kept[1])?.write_all((line + END).as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lag(group: &str) -> Series {
        Series::LagRecords(group.into())
    }

    fn values(dir: &Path, group: &str, hours: u32, now: i64) -> Vec<f64> {
        read(dir, &[lag(group)], hours, Timestamp::new(now))[0].iter().map(|(_, value)| *value).collect()
    }

    #[test]
    fn a_line_torn_anywhere_loses_only_itself() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let name = "é\t.\n=";
        let append = |at, value| FINE.append(dir, at, &HistorySample::from([(lag(name), value)])).unwrap();
        let [_, file] = FINE.files(dir, 0);
        append(1, 10.0);
        let first = fs::read(&file).unwrap().len();
        append(2, 2000.0);
        let both = fs::read(&file).unwrap();
        for length in first..both.len() {
            fs::write(&file, &both[..length]).unwrap();
            append(3, 30.0);
            assert_eq!(values(dir, name, 1, 3), [10.0, 30.0]);
        }
    }

    #[test]
    fn an_unknown_lag_is_a_gap_and_not_zero() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = HistoryWriter::default();
        for (at, value) in [(1, Some(8.0)), (2, None), (3, Some(0.0)), (COARSE_STEP_MS, None)] {
            let sample = HistorySample::from_iter(value.map(|value| (lag("g"), value)));
            writer.append(dir.path(), Timestamp::new(at), sample).unwrap();
        }
        assert_eq!(values(dir.path(), "g", 1, COARSE_STEP_MS), [8.0, 0.0]);
        assert_eq!(values(dir.path(), "g", 24, COARSE_STEP_MS), [4.0]);
    }

    #[test]
    fn old_samples_are_averaged_and_then_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = HistoryWriter::default();
        let mut append = |at, value| {
            writer.append(dir.path(), Timestamp::new(at), HistorySample::from([(lag("g"), value)])).unwrap()
        };
        append(0, 10.0);
        append(15_000, 0.0);
        append(5 * HOUR_MS, 7.0);
        assert_eq!(values(dir.path(), "g", 24, 5 * HOUR_MS), [5.0]);
        assert_eq!(values(dir.path(), "g", 1, 5 * HOUR_MS), [7.0]);
        (6..300).for_each(|hour| append(hour * HOUR_MS, 1.0));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4);
    }
}
