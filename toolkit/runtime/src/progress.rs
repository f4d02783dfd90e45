//! Progress bars with a rate and the remaining time. They draw on stderr, and only if that is a terminal.

use indicatif::{ProgressBar, ProgressFinish, ProgressState, ProgressStyle};

pub fn bytes(total: u64) -> ProgressBar {
    bar(total, "{bar:30} {bytes}/{total_bytes} {bytes_per_sec}, {eta} left {msg}")
}

pub fn records(total: u64) -> ProgressBar {
    bar(total, "{bar:30} {human_pos}/{human_len} records, {rate}/s, {eta} left")
}

pub fn partitions(total: u64) -> ProgressBar {
    bar(total, "{bar:30} {human_pos}/{human_len} partitions, {eta} left")
}

fn bar(total: u64, template: &str) -> ProgressBar {
    let rate = |state: &ProgressState, line: &mut dyn std::fmt::Write| {
        // The line is in memory.
        let _ = write!(line, "{}", indicatif::HumanCount(state.per_sec() as u64));
    };
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(total).with_style(style.with_key("rate", rate)).with_finish(ProgressFinish::AndClear)
}
