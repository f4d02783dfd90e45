//! The seeds that have failed in a soak. The file is read at run time, so a new line rebuilds nothing.

use std::fs::{self, File};
use std::io::{self, Write};

pub const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/kept.txt");

/// Each seed, with the full name of its test.
pub fn all() -> Vec<(String, u64)> {
    let text = fs::read_to_string(PATH).unwrap_or_else(|error| panic!("{PATH}: {error}"));
    let parse = |line: &str| {
        let (test, seed) = line.split_once(' ')?;
        Some((test.to_owned(), seed.parse().ok()?))
    };
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| parse(line).unwrap_or_else(|| panic!("{PATH}: {line} is not TEST SEED"))).collect()
}

/// The seeds of the calling test, after which the test harness has named its thread.
pub(crate) fn of_current_test() -> Vec<u64> {
    let thread = std::thread::current();
    let own = all().into_iter().filter(|(test, _)| thread.name() == Some(test));
    own.map(|(_, seed)| seed).collect()
}

pub fn add(test: &str, seed: u64) -> io::Result<()> {
    File::options().append(true).open(PATH)?.write_all(format!("{test} {seed}\n").as_bytes())
}
