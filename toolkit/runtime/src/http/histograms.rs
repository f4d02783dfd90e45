//! Histograms that count each value in its bucket at once. The Prometheus recorder's own keep every value,
//! with its time, until they are rendered, which costs a busy broker memory and a clock read per request.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use loggos_metrics::{Descriptor, Unit};
use metrics::{Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString};
use metrics_exporter_prometheus::PrometheusRecorder;
use metrics_exporter_prometheus::formatting::sanitize_label_value;
use parking_lot::Mutex;

/// Upper bounds of the latency histograms, in seconds: from a write in cache to a stalled disk.
const LATENCY_BUCKETS_SECONDS: [f64; 13] =
    [0.000_1, 0.000_25, 0.000_5, 0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0];
/// Upper bounds of histograms that count.
const COUNT_BUCKETS: [f64; 11] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 1024.0, 4096.0];

/// One series of a histogram.
struct Buckets {
    bounds: &'static [f64],
    /// For each bound, the values up to it and above the bound before it. The last count has no bound.
    counts: Box<[AtomicU64]>,
    /// The bits of an `f64`.
    sum: AtomicU64,
}

impl Buckets {
    fn new(unit: Unit) -> Self {
        let bounds: &[f64] = if unit == Unit::Seconds { &LATENCY_BUCKETS_SECONDS } else { &COUNT_BUCKETS };
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, counts, sum: AtomicU64::new(0) }
    }

    fn render(&self, key: &Key, out: &mut String) -> std::fmt::Result {
        let name = key.name();
        let pairs =
            key.labels().map(|label| format!("{}=\"{}\"", label.key(), sanitize_label_value(label.value())));
        let labels = Vec::from_iter(pairs).join(",");
        let separator = if labels.is_empty() { "" } else { "," };

        let mut total = 0;
        let bounds = self.bounds.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        for (bound, count) in bounds.zip(&self.counts) {
            total += count.load(Relaxed);
            writeln!(out, "{name}_bucket{{{labels}{separator}le=\"{bound}\"}} {total}")?;
        }

        let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
        writeln!(out, "{name}_sum{labels} {}", f64::from_bits(self.sum.load(Relaxed)))?;
        writeln!(out, "{name}_count{labels} {total}")
    }
}

impl HistogramFn for Buckets {
    fn record(&self, value: f64) {
        let mut bucket = 0;
        while bucket < self.bounds.len() && self.bounds[bucket] < value {
            bucket += 1;
        }

        self.counts[bucket].fetch_add(1, Relaxed);
        self.sum.update(Relaxed, Relaxed, |sum| (f64::from_bits(sum) + value).to_bits());
    }
}

/// A declared histogram, and the series that it has so far.
struct HistogramFamily {
    descriptor: &'static Descriptor,
    series: Mutex<BTreeMap<Key, Arc<Buckets>>>,
}

/// The declared histograms, by name.
pub(super) struct HistogramRegistry(BTreeMap<&'static str, HistogramFamily>);

impl HistogramRegistry {
    pub(super) fn new(declared: impl Iterator<Item = &'static Descriptor>) -> Self {
        let family = |descriptor| HistogramFamily { descriptor, series: Mutex::default() };
        Self(declared.map(|descriptor| (descriptor.name, family(descriptor))).collect())
    }

    fn register(&self, key: &Key) -> Histogram {
        let Some(family) = self.0.get(key.name()) else { return Histogram::noop() };
        let mut series = family.series.lock();
        let buckets =
            series.entry(key.clone()).or_insert_with(|| Arc::new(Buckets::new(family.descriptor.unit)));
        Histogram::from_arc(Arc::<Buckets>::clone(buckets))
    }

    /// Appends the histograms that have a series, in Prometheus' text format.
    pub(super) fn render(&self, out: &mut String) -> std::fmt::Result {
        for HistogramFamily { descriptor: Descriptor { name, help, .. }, series } in self.0.values() {
            let series = series.lock();
            if series.is_empty() {
                continue;
            }

            writeln!(out, "# HELP {name} {help}\n# TYPE {name} histogram")?;
            series.iter().try_for_each(|(key, buckets)| buckets.render(key, out))?;
            writeln!(out)?;
        }
        Ok(())
    }
}

/// Records histograms in `histograms`, and all else in `others`.
pub(super) struct BucketRecorder {
    pub histograms: &'static HistogramRegistry,
    pub others: PrometheusRecorder,
}

impl Recorder for BucketRecorder {
    fn describe_counter(&self, name: KeyName, unit: Option<metrics::Unit>, help: SharedString) {
        self.others.describe_counter(name, unit, help);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<metrics::Unit>, help: SharedString) {
        self.others.describe_gauge(name, unit, help);
    }

    fn describe_histogram(&self, _: KeyName, _: Option<metrics::Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.others.register_counter(key, metadata)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        self.others.register_gauge(key, metadata)
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        self.histograms.register(key)
    }
}

#[cfg(test)]
mod tests {
    use loggos_metrics::Kind;
    use metrics::Label;
    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;

    static WAIT: Descriptor =
        Descriptor { name: "wait_seconds", kind: Kind::Histogram, unit: Unit::Seconds, help: "Waits" };

    #[test]
    fn the_text_is_that_of_the_prometheus_recorder() {
        for labels in [vec![], vec![Label::new("api", "Produce"), Label::new("odd", "a\"b\n")]] {
            let key = Key::from_parts(WAIT.name, labels);
            let ours = HistogramRegistry::new([&WAIT].into_iter());
            let builder = PrometheusBuilder::new().set_buckets(&LATENCY_BUCKETS_SECONDS).expect("buckets");
            let theirs = builder.build_recorder();
            theirs.describe_histogram(WAIT.name.into(), None, WAIT.help.into());

            let metadata = Metadata::new("test", metrics::Level::INFO, None);
            for value in [0.0, 0.25, 0.5, 1.0, 5.0, 7.5] {
                ours.register(&key).record(value);
                theirs.register_histogram(&key, &metadata).record(value);
            }

            let mut text = String::new();
            ours.render(&mut text).expect("a string takes any text");
            assert_eq!(text, theirs.handle().render());
        }
    }
}
