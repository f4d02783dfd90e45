//! Metrics that are declared once, beside their use.
//!
//! The linker collects every declaration, so [`declared`] also lists the metrics that were never recorded.

use std::marker::PhantomData;

#[doc(hidden)]
pub use inventory::submit;
pub use metrics::{Counter, Gauge, Histogram, SharedString as LabelValue};
use metrics::{Key, Label, Level, Metadata};

/// Declares metrics as statics, each with its kind, unit, name and HELP text.
///
/// ```
/// loggos_metrics::declare! {
///     READ_BYTES: Counter(Bytes) = "example_read_bytes_total", "Bytes that were read";
/// }
/// READ_BYTES.increment(512);
/// READ_BYTES.with([("source", "disk")]).increment(512);
/// assert!(loggos_metrics::declared().iter().any(|metric| metric.name == "example_read_bytes_total"));
/// ```
#[macro_export]
macro_rules! declare {
    ($($visibility:vis $id:ident: $kind:ident($unit:ident) = $name:expr, $help:expr;)*) => {$(
        #[doc = $help]
        $visibility static $id: $crate::Metric<$crate::$kind> = {
            const DESCRIPTOR: $crate::Descriptor = $crate::Descriptor {
                name: $name,
                kind: $crate::Kind::$kind,
                unit: $crate::Unit::$unit,
                help: $help,
            };
            $crate::submit!(DESCRIPTOR);
            $crate::Metric::new(DESCRIPTOR)
        };
    )*};
}

/// A metric's type in Prometheus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A total that only grows.
    Counter,
    /// A current value.
    Gauge,
    /// A distribution, whose buckets depend on its unit.
    Histogram,
}

/// What a metric's values measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A number of things or events.
    Count,
    /// A size.
    Bytes,
    /// A duration, or a Unix time.
    Seconds,
    /// No dimension: a ratio, a flag, an id or an offset.
    Number,
}

/// The declaration of a metric.
#[derive(Clone, Copy, Debug)]
pub struct Descriptor {
    /// The name of the metric's family.
    pub name: &'static str,
    /// The metric's type in Prometheus.
    pub kind: Kind,
    /// What the metric's values measure.
    pub unit: Unit,
    /// The metric's HELP text.
    pub help: &'static str,
}

inventory::collect!(Descriptor);

/// All metrics of this executable, sorted by name.
pub fn declared() -> Vec<&'static Descriptor> {
    let mut all: Vec<_> = inventory::iter::<Descriptor>.into_iter().collect();
    all.sort_by_key(|metric| metric.name);
    all
}

/// A declared metric, whose series are recorded through handles of type `H`.
#[derive(Debug)]
pub struct Metric<H> {
    /// The metric's declaration.
    pub descriptor: Descriptor,
    /// The key of the series without labels, hashed at compile time.
    key: Key,
    handle: PhantomData<fn() -> H>,
}

impl<H: Handle> Metric<H> {
    #[doc(hidden)]
    pub const fn new(descriptor: Descriptor) -> Self {
        Self { descriptor, key: Key::from_static_name(descriptor.name), handle: PhantomData }
    }

    /// Looks up the series without labels. A lookup costs more than an update, so hot paths keep the handle.
    pub fn handle(&self) -> H {
        H::register(&self.key)
    }

    /// Looks up the series with these labels.
    pub fn with<const N: usize>(&self, labels: [(&'static str, impl Into<LabelValue>); N]) -> H {
        let labels = Vec::from(labels.map(|(name, value)| Label::new(name, value)));
        H::register(&Key::from_parts(self.descriptor.name, labels))
    }
}

impl Metric<Counter> {
    /// Adds to the series without labels.
    pub fn increment(&self, count: u64) {
        self.handle().increment(count);
    }

    /// Publishes a total that is counted elsewhere.
    pub fn set(&self, total: u64) {
        self.handle().absolute(total);
    }
}

impl Metric<Gauge> {
    /// Sets the series without labels.
    pub fn set(&self, value: f64) {
        self.handle().set(value);
    }
}

/// A [`Counter`], [`Gauge`] or [`Histogram`].
pub trait Handle {
    /// Finds or creates a series in the installed recorder.
    fn register(key: &Key) -> Self;
}

/// The Prometheus recorder ignores it.
static METADATA: Metadata<'static> = Metadata::new("loggos", Level::INFO, None);

impl Handle for Counter {
    fn register(key: &Key) -> Self {
        metrics::with_recorder(|recorder| recorder.register_counter(key, &METADATA))
    }
}

impl Handle for Gauge {
    fn register(key: &Key) -> Self {
        metrics::with_recorder(|recorder| recorder.register_gauge(key, &METADATA))
    }
}

impl Handle for Histogram {
    fn register(key: &Key) -> Self {
        metrics::with_recorder(|recorder| recorder.register_histogram(key, &METADATA))
    }
}
