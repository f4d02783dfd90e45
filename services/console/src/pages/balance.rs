//! The part of the brokers' page that shows what moves and why, or why nothing can.

use loggos_inspect::model::balance::{explanations, mode_name, time_left};
use loggos_inspect::model::humanize::{self, count, joined};
use loggos_inspect::model::moves::Moves;
use loggos_planner::messages::{Progress, Status};
use loggos_protocol::ids::Timestamp;
use maud::{Html, html};

use crate::link::Link;
use crate::request::Request;
use crate::widgets::Column::{Number, Text};
use crate::widgets::{self, known, rate, size, stat};

/// The moves that the page lists.
const MOVES_MAX: usize = 50;

/// A cluster without a balancer has no `status`, and shows only the sums of its `moves`.
pub fn section(request: &Request, status: Option<&Status>, moves: Option<&Moves>, now: Timestamp) -> Html {
    html! {
        @if let Some(status) = status {
            h2 { "Balancer " small { "mode: " (mode_name(status.mode)) } }
            @if moves.is_none() { p.muted { "Nothing is moving." } }
            @for sentence in explanations(status) { .finding.info { p { (widgets::prose(&sentence)) } } }
        }
        @if let Some(moves) = moves { (sums(moves, now)) }
        @if let Some(status) = status.filter(|status| status.moving_count > 0) { (table(request, status)) }
    }
}

fn sums(moves: &Moves, now: Timestamp) -> Html {
    let copied = moves.bytes.zip(moves.missing_bytes).map(|(all, missing)| all - missing);
    html! {
        dl.stats {
            div {
                dt { "Moving " (count(moves.partitions, "partition")) }
                dd { progress aria-label="Copied" max=[moves.bytes.map(|bytes| bytes.max(1))] value=[copied] {} }
            }
            (stat("Left to copy", size(moves.missing_bytes)))
            (stat("Rate", rate(moves.bytes_per_second)))
            (stat("Done in", known(moves.done_at.map(|at| humanize::elapsed(now, at)))))
        }
    }
}

fn table(request: &Request, status: &Status) -> Html {
    let columns = [Text("Partition"), Text("Copied"), Number("Time left"), Text("Reason"), Text("Brokers")];
    let rows = html! { @for progress in status.moving.iter().take(MOVES_MAX) { (row(progress)) } };
    html! {
        (widgets::table(request, &columns, rows))
        @if status.moving_count > MOVES_MAX { p.muted { "And " (status.moving_count - MOVES_MAX) " more." } }
    }
}

fn row(copying: &Progress) -> Html {
    let moving = &copying.reassignment;
    html! {
        tr {
            td.name { a href=(Link::topic(&moving.partition.topic)) { (moving.partition) } }
            td {
                progress aria-label="Copied" max=(moving.bytes.max(1)) value=(copying.copied_bytes) {}
                " " (humanize::bytes(copying.copied_bytes as f64)) " of " (humanize::bytes(moving.bytes as f64))
            }
            td.n { (known(time_left(copying))) }
            td { (moving.reason) }
            td { (joined(&moving.from)) " → " (joined(&moving.to)) }
        }
    }
}
