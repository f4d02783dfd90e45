//! Now: whether anything is wrong, and what to do about it.

use axum::response::Response;
use loggos_inspect::Severity;
use loggos_inspect::model::health::Overview;
use loggos_inspect::model::humanize::{count, number};
use loggos_protocol::facts::Series;
use loggos_protocol::ids::Timestamp;
use maud::{Html, html};
use serde_json::json;

use super::{brokers, groups};
use crate::link::Link;
use crate::request::{Request, Result};
use crate::widgets::{self, stat};
use crate::{chart, layout};

/// The findings that the page shows.
const FINDINGS_MAX: usize = 10;
/// How many groups that may be stuck the page shows after the findings.
const UNSURE_MAX: usize = 3;

pub async fn show(request: &Request) -> Result<Response> {
    let inspector = request.inspect().await?;
    let history = inspector.history([Series::BytesIn(None), Series::BytesOut(None)], request.hours()?);
    let (mut overview, [bytes_in, bytes_out]) = tokio::join!(inspector.overview(), history);
    // Other pages show what the user may see. This one judges the cluster, so a denial counts too.
    let missing = Vec::from_iter(inspector.blind_spots().await.iter().map(ToString::to_string));

    if request.is_api {
        let mut model = json!(overview);
        model["history"] = json!({ "bytes_in": bytes_in, "bytes_out": bytes_out });
        return Ok(layout::api(request, model, &missing));
    }

    overview.findings.retain(|finding| finding.cause.is_none());
    let findings = overview.findings.len();
    let problems = overview.findings.iter().filter(|finding| finding.severity != Severity::Info).count();
    let is_partial = overview.brokers.iter().any(|broker| broker.address.is_some() && !broker.responds);
    let traffic = if is_partial { "Traffic of the brokers that respond" } else { "Traffic" };
    let body = html! {
        .heading {
            @if inspector.lacks_quorum() { h1 { "The cluster has no quorum" } }
            @else if problems > 0 { h1 { (count(problems, "problem")) } }
            @else if missing.is_empty() && overview.unsure.is_empty() { h1.fine { "Nothing is wrong" } }
            @else { h1 { "No problem found so far" } }
            span.muted { "Cluster " code { (widgets::known(overview.cluster_id.as_ref())) } }
        }
        @for finding in overview.findings.iter().take(FINDINGS_MAX) {
            (widgets::finding(request, finding, html! {}))
        }
        @if findings > FINDINGS_MAX {
            p { "And " (findings - FINDINGS_MAX) " more: see " a href=(Link::to("groups")) { "Groups" } "." }
        }
        @for finding in overview.unsure.iter().take(UNSURE_MAX) { (widgets::finding(request, finding, html! {})) }
        (figures(&overview, inspector.now))
        @if !inspector.has_facts() {
            p.muted { "These brokers keep no facts as Loggos' do, so there are no rates, charts or clients." }
        } @else if request.user.may_describe_cluster {
            (chart::section(request, traffic, chart::traffic(&bytes_in, &bytes_out)))
        }
        h2 { "Groups that lag most" }
        (widgets::list(overview.groups.is_some() || !overview.lagging.is_empty(), groups::table(request, &overview.lagging)))
    };
    Ok(layout::live(request, "Now", &missing, body))
}

fn figures(overview: &Overview, now: Timestamp) -> Html {
    let up = overview.brokers.iter().filter(|broker| broker.responds).count();
    let fullest = overview.brokers.iter().filter_map(|broker| broker.disk).max_by_key(|disk| disk.percent());
    html! {
        dl.stats {
            (stat("Brokers up", format!("{up} of {}", overview.brokers.len())))
            (stat("Topics", number(overview.topics as i64)))
            (stat("Partitions", number(overview.partitions as i64)))
            (stat("Groups", widgets::number(overview.groups.map(|groups| groups as i64))))
            (stat("Records/s", widgets::number(overview.rates.map(|rates| rates.records_in.ceil() as i64))))
            div { dt { "Fullest disk" } dd { (brokers::disk(fullest, now)) } }
        }
    }
}
