//! Reads the gauges and sums of an OTLP `MetricsData` message. Attributes are dropped: the points of one
//! metric, such as one per broker or topic, are combined into one value. Pure.

use std::collections::BTreeMap;

use prost::{DecodeError, Message};

/// The most metrics that are kept from one push.
const METRICS_MAX: usize = 512;
/// Metrics with longer names are dropped.
const NAME_BYTES_MAX: usize = 160;

/// One value for each metric name that a client has pushed.
pub type ClientMetricValues = BTreeMap<String, f64>;

#[derive(Message)]
struct MetricsData {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<ResourceMetrics>,
}

#[derive(Message)]
struct ResourceMetrics {
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeMetrics>,
}

#[derive(Message)]
struct ScopeMetrics {
    #[prost(message, repeated, tag = "2")]
    metrics: Vec<Metric>,
}

#[derive(Message)]
struct Metric {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "5")]
    gauge: Option<Points>,
    #[prost(message, optional, tag = "7")]
    sum: Option<Points>,
}

#[derive(Message)]
struct Points {
    #[prost(message, repeated, tag = "1")]
    points: Vec<Point>,
}

#[derive(Message)]
struct Point {
    #[prost(double, optional, tag = "4")]
    double: Option<f64>,
    #[prost(sfixed64, optional, tag = "6")]
    integer: Option<i64>,
}

/// Decodes an OTLP payload into one value for each metric that `is_subscribed` accepts.
pub fn decode(
    payload: &[u8],
    is_subscribed: impl Fn(&str) -> bool,
) -> Result<ClientMetricValues, DecodeError> {
    let scopes = MetricsData::decode(payload)?.resources.into_iter().flat_map(|resource| resource.scopes);
    let mut values = BTreeMap::<String, Vec<f64>>::new();
    for Metric { name, gauge, sum } in scopes.flat_map(|scope| scope.metrics) {
        if name.len() <= NAME_BYTES_MAX && is_subscribed(&name) {
            let points = gauge.or(sum).into_iter().flat_map(|points| points.points);
            let numbers =
                points.filter_map(|point| point.double.or(point.integer.map(|integer| integer as f64)));
            // Java reports an average without samples as NaN.
            values.entry(name).or_default().extend(numbers.filter(|number| number.is_finite()));
        }
    }
    Ok(combine_all(values))
}

/// Combines each metric's samples into one value. Metrics without samples are left out.
pub(super) fn combine_all(samples: BTreeMap<String, Vec<f64>>) -> ClientMetricValues {
    let combined =
        samples.into_iter().filter_map(|(name, values)| combine(&name, &values).map(|value| (name, value)));
    combined.take(METRICS_MAX).collect()
}

/// Combines several values of one metric by maximum, minimum, average or sum, as the suffix of its name
/// suggests.
fn combine(name: &str, values: &[f64]) -> Option<f64> {
    let sum = values.iter().copied().reduce(|sum, value| sum + value);
    let combined = match name.rsplit('.').next() {
        Some("max") => values.iter().copied().reduce(f64::max),
        Some("min") => values.iter().copied().reduce(f64::min),
        Some("avg" | "ratio") => sum.map(|sum| sum / values.len() as f64),
        _ => sum,
    };
    combined.filter(|value| value.is_finite())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn payload() -> Vec<u8> {
        let metric = |name: &str| {
            let points = [(Some(1.0), None), (None, Some(3)), (Some(f64::NAN), None)];
            let points = points.map(|(double, integer)| Point { double, integer }).into();
            Metric { name: name.to_owned(), gauge: Some(Points { points }), sum: None }
        };
        let metrics = ["a.avg", "a.max", "a.total", "b.total"].map(metric).into();
        MetricsData { resources: vec![ResourceMetrics { scopes: vec![ScopeMetrics { metrics }] }] }
            .encode_to_vec()
    }

    #[test]
    fn the_points_of_each_subscribed_metric_are_combined() {
        let values = decode(&payload(), |name| name.starts_with("a.")).expect("valid");
        assert_eq!(values.into_values().collect::<Vec<_>>(), [2.0, 3.0, 4.0]);
    }

    proptest! {
        #[test]
        fn a_corrupt_payload_gives_an_error_or_finite_values(at: prop::sample::Index, byte: u8) {
            let mut payload = payload();
            *at.get_mut(&mut payload) = byte;
            prop_assert!(decode(&payload, |_| true).unwrap_or_default().values().all(|value| value.is_finite()));
        }
    }
}
