//! The body of `/metrics`: the Prometheus recorder, and the metrics of the process and its disk.

use std::path::Path;
use std::sync::{LazyLock, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

use loggos_metrics::{Descriptor, Kind};
use loggos_platform::process;
use loggos_storage::space::disk_space;
use metrics_exporter_prometheus::{BuildError, PrometheusBuilder, PrometheusHandle};

use super::histograms::{BucketRecorder, HistogramRegistry};

loggos_metrics::declare! {
    BUILD_INFO: Gauge(Number) = "loggos_build_info", "Always 1; the label is the version that runs";
    CPU_SECONDS_TOTAL: Counter(Seconds) = "process_cpu_seconds_total", "CPU time of this process";
    RESIDENT_MEMORY_BYTES: Gauge(Bytes) = "process_resident_memory_bytes",
        "Memory of this process that is in RAM";
    OPEN_FDS: Gauge(Count) = "process_open_fds", "Files and connections that this process has open";
    MAX_FDS: Gauge(Count) = "process_max_fds", "Files and connections that this process may have open";
    START_TIME_SECONDS: Gauge(Seconds) = "process_start_time_seconds",
        "When this process began, in seconds since 1970";
    LOG_LINES_DROPPED_TOTAL: Counter(Count) = "loggos_log_lines_dropped_total",
        "Lines of this process's log that were dropped, because stderr was not read in time or failed";
    DISK_BYTES: Gauge(Bytes) = "loggos_disk_bytes",
        "The file system of the data directory: its size (total), and what is free of it";
}

static HISTOGRAMS: LazyLock<HistogramRegistry> = LazyLock::new(|| {
    HistogramRegistry::new(
        loggos_metrics::declared().into_iter().filter(|metric| metric.kind == Kind::Histogram),
    )
});

/// Read once: the kernel's value moves whenever the clock is set, and the alerts take a change for a restart.
static START_TIME: LazyLock<Option<SystemTime>> = LazyLock::new(process::start_time);

/// A process has one recorder, even if its server starts several times.
static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();

/// Installs the recorder behind `/metrics`. Before anything is counted: what comes earlier is lost.
pub fn install() -> Result<PrometheusHandle, BuildError> {
    if let Some(recorder) = RECORDER.get() {
        return Ok(recorder.clone());
    }

    let others = PrometheusBuilder::new().build_recorder();
    let recorder = others.handle();
    let installed = metrics::set_global_recorder(BucketRecorder { histograms: &HISTOGRAMS, others });
    installed.map_err(|metrics::SetRecorderError(ours)| metrics::SetRecorderError(ours.others))?;

    for metric in loggos_metrics::declared() {
        debug_assert!(metric.kind != Kind::Counter || metric.name.ends_with("_total"), "{metric:?}");
        // The recorder keeps one text for a name, whatever its kind.
        metrics::describe_gauge!(metric.name, metric.help);
    }
    Ok(RECORDER.get_or_init(|| recorder).clone())
}

/// The name and HELP text of each metric, for `loggos metrics`. Those of `/metrics/kafka` are
/// kafka_exporter's.
pub fn list() -> String {
    let mut all = loggos_metrics::declared();
    all.retain(|metric| !metric.name.starts_with("kafka_"));
    let width = all.iter().map(|metric| metric.name.len()).max().unwrap_or(0);
    all.into_iter().map(|Descriptor { name, help, .. }| format!("{name:width$}  {help}\n")).collect()
}

/// All metrics in Prometheus' text format.
pub fn render(recorder: &PrometheusHandle, data_dir: Option<&Path>) -> String {
    record_process();
    LOG_LINES_DROPPED_TOTAL.set(crate::log_queue::dropped());
    if let Some(dir) = data_dir {
        record_disk(dir);
    }

    // A gauge can't be removed, so NaN stands for a value that is unknown.
    let mut known: String =
        recorder.render().split_inclusive('\n').filter(|line| !line.ends_with(" NaN\n")).collect();
    HISTOGRAMS.render(&mut known).expect("a string takes any text");
    known + &processor_time()
}

/// Memory and descriptors, as the kernel counts them.
fn record_process() {
    BUILD_INFO.with([("version", env!("CARGO_PKG_VERSION"))]).set(1.0);
    if let Some(bytes) = process::resident_bytes() {
        RESIDENT_MEMORY_BYTES.set(bytes as f64);
    }
    if let Some(open) = process::open_descriptors() {
        OPEN_FDS.set(open as f64);
    }
    if let Some(most) = process::descriptor_limit() {
        MAX_FDS.set(most as f64);
    }
    if let Some(began) = START_TIME.and_then(|time| time.duration_since(UNIX_EPOCH).ok()) {
        START_TIME_SECONDS.set(began.as_secs_f64());
    }
}

/// The file system of the data directory.
fn record_disk(dir: &Path) {
    let Ok(disk) = disk_space(dir) else { return };
    let dir = dir.display().to_string();
    for (kind, bytes) in [("total", disk.total), ("free", disk.available)] {
        DISK_BYTES.with([("dir", dir.clone()), ("kind", kind.to_owned())]).set(bytes as f64);
    }
}

/// A counter with fractions, which the recorder has none of.
fn processor_time() -> String {
    let Descriptor { name, help, .. } = CPU_SECONDS_TOTAL.descriptor;
    let Ok(used) = process::cpu_time() else { return String::new() };
    format!("# HELP {name} {help}\n# TYPE {name} counter\n{name} {:.2}\n\n", used.as_secs_f64())
}
