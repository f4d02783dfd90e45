//! The body of `/metrics`: the Prometheus recorder, and the metrics of the process and its disk.

use std::path::Path;

use metrics::gauge;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};

use super::metrics_help;

/// Upper bounds of the latency histograms, in seconds: from a write in cache to a stalled disk.
const LATENCY_BUCKETS_SECONDS: [f64; 13] =
    [0.000_1, 0.000_25, 0.000_5, 0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0];
/// Upper bounds of histograms that count.
const COUNT_BUCKETS: [f64; 11] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 1024.0, 4096.0];

/// Installs the recorder behind `/metrics`. Before anything is counted: what comes earlier is lost.
pub fn install() -> Result<PrometheusHandle, String> {
    let recorder = PrometheusBuilder::new()
        .set_buckets(&COUNT_BUCKETS)
        .and_then(|builder| {
            builder.set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &LATENCY_BUCKETS_SECONDS)
        })
        .and_then(PrometheusBuilder::install_recorder)
        .map_err(|error| format!("can't record metrics: {error}"))?;
    metrics_help::describe();
    Ok(recorder)
}

/// All metrics in Prometheus' text format.
pub fn render(recorder: &PrometheusHandle, data_dir: Option<&Path>) -> String {
    record_process();
    if let Some(dir) = data_dir {
        record_disk(dir);
    }
    recorder.run_upkeep();
    metrics_help::complete(&(metrics_help::suffix_counters(&recorder.render()) + &processor_time()))
}

/// Memory and descriptors, as the kernel counts them.
fn record_process() {
    gauge!("loggos_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
    let page_bytes = rustix::param::page_size() as u64;
    let resident_pages = std::fs::read_to_string("/proc/self/statm")
        .ok()
        .and_then(|text| text.split_ascii_whitespace().nth(1).and_then(|pages| pages.parse::<u64>().ok()));
    if let Some(pages) = resident_pages {
        gauge!("process_resident_memory_bytes").set((pages * page_bytes) as f64);
    }
    if let Ok(descriptors) = std::fs::read_dir("/proc/self/fd") {
        gauge!("process_open_fds").set(descriptors.count() as f64);
    }
    if let Some(most) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        gauge!("process_max_fds").set(most as f64);
    }
    if let Some((_, began)) = times() {
        gauge!("process_start_time_seconds").set(began);
    }
}

/// The file system of the data directory.
fn record_disk(dir: &Path) {
    let Ok(disk) = rustix::fs::statvfs(dir) else { return };
    let dir = dir.display().to_string();
    for (kind, blocks) in [("total", disk.f_blocks), ("free", disk.f_bavail)] {
        gauge!("loggos_disk_bytes", "dir" => dir.clone(), "kind" => kind)
            .set((blocks * disk.f_frsize) as f64);
    }
}

/// A counter with fractions, which the recorder has none of.
fn processor_time() -> String {
    times().map_or_else(String::new, |(used, _)| {
        format!("# HELP process_cpu_seconds_total CPU time of this process\n# TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total {used:.2}\n\n")
    })
}

/// How long processors worked for this process, and when it began, in seconds.
fn times() -> Option<(f64, f64)> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The name before it may hold anything.
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    let ticks = |at: usize| fields.get(at)?.parse::<f64>().ok();
    let boot = std::fs::read_to_string("/proc/stat").ok()?;
    let boot: f64 = boot.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()?;
    let second = rustix::param::clock_ticks_per_second() as f64;
    Some(((ticks(11)? + ticks(12)?) / second, boot + ticks(19)? / second))
}
