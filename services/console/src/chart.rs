//! Time series as inline SVG. The drawing stretches to its box, and the labels are HTML, which doesn't.

use std::fmt::Write as _;

use loggos_inspect::model::humanize::{self, elapsed_ms};
use loggos_protocol::facts::Points;
use loggos_protocol::ids::Timestamp;
use maud::{Markup, html};

use crate::request::Request;
use crate::widgets::time_as;

/// The size of the drawing's coordinate system.
const WIDTH: i64 = 600;
const HEIGHT: i64 = 100;
/// Columns that show their peak under the pointer.
const TOOLTIPS: usize = 40;
/// A pause of this many sampling intervals breaks the line.
const GAP_INTERVALS: i64 = 3;

/// Maps points to coordinates.
struct Scale {
    start: Timestamp,
    end: Timestamp,
    top: f64,
}

impl Scale {
    fn new(points: &Points) -> Option<Self> {
        let [(start, _), .., (end, _)] = points[..] else { return None };
        let peak = points.iter().map(|(_, value)| *value).fold(2.0, f64::max);
        let unit = 10_f64.powf(peak.log10().floor());
        let top =
            [1.0, 2.0, 4.0, 6.0, 10.0].into_iter().map(|factor| factor * unit).find(|top| *top >= peak)?;
        Some(Self { start, end, top })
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
pub fn chart(title: &str, points: &Points, show: fn(f64) -> String) -> Markup {
    let Some(scale) = Scale::new(points) else {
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
pub fn traffic(bytes_in: &Points, bytes_out: &Points) -> Markup {
    html! {
        (chart("Produced", bytes_in, humanize::byte_rate)) (chart("Consumed", bytes_out, humanize::byte_rate))
    }
}

/// Charts under a heading that chooses their range.
pub fn section(request: &Request, title: &str, charts: Markup) -> Markup {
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
pub fn sparkline(points: &Points) -> Markup {
    html! {
        @if let Some(scale) = Scale::new(points) {
            svg.spark viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" aria-hidden="true" {
                path.line d=(scale.paths(points).0) {}
            }
        }
    }
}
