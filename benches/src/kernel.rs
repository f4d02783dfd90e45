//! A process's CPU time and resident memory. Read from `/proc`.

use std::time::Duration;

/// USER_HZ: the unit of CPU time in `/proc` on every current Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// CPU time that process `pid` and its threads have used so far, user and system.
pub fn cpu_time(pid: u32) -> Duration {
    cpu_time_in(&format!("/proc/{pid}/stat"))
}

/// The same for its first thread alone.
pub fn main_thread_cpu_time(pid: u32) -> Duration {
    cpu_time_in(&format!("/proc/{pid}/task/{pid}/stat"))
}

fn cpu_time_in(stat: &str) -> Duration {
    let text = std::fs::read_to_string(stat).unwrap_or_default();
    // The second field is the name in parentheses and may hold anything, so count from after it.
    let fields: Vec<&str> = text.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = |index: usize| fields.get(index).and_then(|field| field.parse::<f64>().ok()).unwrap_or(0.0);
    Duration::from_secs_f64((ticks(11) + ticks(12)) / TICKS_PER_SECOND)
}

/// Resident memory of process `pid` in MiB, and the most that it ever had.
pub fn memory_mib(pid: u32) -> (f64, f64) {
    (status_mib(pid, "VmRSS:"), status_mib(pid, "VmHWM:"))
}

/// Resident memory of process `pid` that no file backs, in MiB.
pub fn anonymous_mib(pid: u32) -> f64 {
    status_mib(pid, "RssAnon:")
}

fn status_mib(pid: u32, name: &str) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let kib = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
    kib.unwrap_or(0.0) / 1024.0
}

/// Bytes that process `pid` has written to files on a disk, through the page cache or directly.
pub fn written_bytes(pid: u32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok()).unwrap_or(0)
}
