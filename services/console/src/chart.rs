//! Time series as inline SVG. The drawing stretches to its box, and the labels are HTML, which doesn't.

use std::fmt::Write as _;

use loggos_inspect::model::humanize::{self, elapsed_ms};
use loggos_protocol::facts::Points;
use loggos_protocol::ids::Timestamp;
use maud::{Html, html};

use crate::request::Request;
use crate::widgets::{seconds, time_as};

/// The size of the drawing's coordinate system.
const WIDTH: i64 = 600;
const HEIGHT: i64 = 100;
/// Columns that show their peak under the pointer.
const TOOLTIPS: usize = 40;
/// A pause of this many sampling intervals breaks the line.
const GAP_INTERVALS: i64 = 3;

const MINUTE: f64 = 60.0;
const HOUR: f64 = 60.0 * MINUTE;
const DAY: f64 = 24.0 * HOUR;
/// The tops of an axis of seconds. Each, and its half, is a whole number in the unit in which it is shown.
const DURATION_TOPS: [f64; 17] = [
    2.0,
    4.0,
    10.0,
    20.0,
    40.0,
    MINUTE,
    2.0 * MINUTE,
    4.0 * MINUTE,
    10.0 * MINUTE,
    20.0 * MINUTE,
    40.0 * MINUTE,
    HOUR,
    2.0 * HOUR,
    6.0 * HOUR,
    12.0 * HOUR,
    DAY,
    2.0 * DAY,
];

/// The first round number from `peak` on whose half is whole.
fn decimal_top(peak: f64) -> Option<f64> {
    let unit = 10_f64.powf(peak.log10().floor());
    [1.0, 2.0, 4.0, 6.0, 10.0].into_iter().map(|factor| factor * unit).find(|top| *top >= peak)
}

/// The first duration from `peak` seconds on that is round in the minutes, hours or days that show it.
fn duration_top(peak: f64) -> Option<f64> {
    let listed = DURATION_TOPS.into_iter().find(|top| *top >= peak);
    listed.or_else(|| Some(decimal_top(peak / DAY)? * DAY))
}

/// Maps points to coordinates.
struct Scale {
    start: Timestamp,
    end: Timestamp,
    top: f64,
}

impl Scale {
    fn new(points: &Points, round_up: fn(f64) -> Option<f64>) -> Option<Self> {
        let [(start, _), .., (end, _)] = points[..] else { return None };
        let peak = points.iter().map(|(_, value)| *value).fold(2.0, f64::max);
        Some(Self { start, end, top: round_up(peak)? })
    }

    fn x(&self, at: Timestamp) -> i64 {
        elapsed_ms(self.start, at).saturating_mul(WIDTH) / elapsed_ms(self.start, self.end).max(1)
    }

    /// The paths of the line and of the area below it.
    fn paths(&self, points: &Points) -> (String, String) {
        let mut intervals: Vec<i64> =
            points.windows(2).map(|pair| elapsed_ms(pair[0].0, pair[1].0)).collect();
        intervals.sort_unstable();
        let gap = intervals[intervals.len() / 2].saturating_mul(GAP_INTERVALS);

        let mut line = String::new();
        let mut area = String::new();
        for run in points.chunk_by(|(a, _), (b, _)| elapsed_ms(*a, *b) <= gap) {
            let y = |value: f64| HEIGHT as f64 * (1.0 - value / self.top);
            let corners: Vec<String> =
                run.iter().map(|(at, value)| format!("{},{:.0}", self.x(*at), y(*value))).collect();
            let corners = corners.join(" ");
            let _ = write!(line, "M{corners}");
            let _ = write!(area, "M{corners}V{HEIGHT}H{}Z", self.x(run[0].0));
        }
        (line, area)
    }
}

/// A chart with its newest value and its axes; `show` formats a value.
pub fn chart(title: &str, points: &Points, show: fn(f64) -> String) -> Html {
    figure(title, points, show, decimal_top)
}

/// A chart of durations in seconds.
pub fn duration_chart(title: &str, points: &Points) -> Html {
    figure(title, points, show_seconds, duration_top)
}

fn show_seconds(value: f64) -> String {
    seconds(Some(value as i64))
}

fn figure(title: &str, points: &Points, show: fn(f64) -> String, round_up: fn(f64) -> Option<f64>) -> Html {
    let Some(scale) = Scale::new(points, round_up) else {
        return html! { figure.card { figcaption { (title) } p.muted { "No history for this range yet." } } };
    };

    let (line, area) = scale.paths(points);
    let format = if elapsed_ms(scale.start, scale.end) > 3_600_000 { "%b %d %H:%M" } else { "%H:%M:%S" };
    html! {
        figure.card {
            figcaption { (title) b { (show(points[points.len() - 1].1)) } }
            .plot {
                .y { span { (show(scale.top)) } span { (show(scale.top / 2.0)) } span { "0" } }
                svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(title) {
                    path.grid d={ @for y in [0, HEIGHT / 2, HEIGHT] { "M0," (y) "H" (WIDTH) } } {}
                    path.area d=(area) {}
                    path.line d=(line) {}
                    @for column in points.chunks(points.len().div_ceil(TOOLTIPS)) {
                        @let at = column[0].0;
                        @let peak = column.iter().map(|(_, value)| *value).fold(0.0, f64::max);
                        rect x=(scale.x(at)) width=(WIDTH - scale.x(at)) height=(HEIGHT) {
                            @let format = format!("{format} UTC");
                            title data-at=(at) data-format=(format) data-suffix={ ": " (show(peak)) } {
                                (humanize::time(at, &format)) ": " (show(peak))
                            }
                        }
                    }
                }
                .x {
                    (time_as(scale.start, format)) (time_as(scale.end, &format!("{format} UTC")))
                }
            }
        }
    }
}

/// The two charts of produced and fetched bytes.
pub fn traffic(bytes_in: &Points, bytes_out: &Points) -> Html {
    html! {
        (chart("Produced", bytes_in, humanize::byte_rate)) (chart("Consumed", bytes_out, humanize::byte_rate))
    }
}

/// Charts under a heading that chooses their range.
pub fn section(request: &Request, title: &str, charts: Html) -> Html {
    let current = request.hours().ok();
    html! {
        .heading {
            h2 { (title) }
            nav.range aria-label="Time range" {
                @for hours in [1, 6, 24, 48] {
                    a href=(request.link.with("hours", hours)) aria-current=[(current == Some(hours)).then_some("true")] {
                        (hours) " h"
                    }
                }
            }
        }
        .charts { (charts) }
    }
}

/// A small line without axes, for a table's cell.
pub fn sparkline(points: &Points) -> Html {
    html! {
        @if let Some(scale) = Scale::new(points, decimal_top) {
            svg.spark viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" aria-hidden="true" {
                path.line d=(scale.paths(points).0) {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_runtime::instant;

    use super::*;

    #[test]
    fn the_labels_of_a_duration_axis_are_exact() {
        for peak in (2..60).map(|step| 1.45_f64.powi(step)) {
            let top = duration_top(peak).expect("a top");
            assert!(top >= peak && top <= 3.0 * peak, "{top} for {peak}");

            for value in [top, top / 2.0] {
                let label = show_seconds(value).replace(',', "");
                assert_eq!(instant::duration(&label).map(|span| span.as_secs()), Ok(value as u64), "{label}");
            }
        }
    }
}
