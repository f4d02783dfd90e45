//! The connected clients, with their software and the metrics that they push.

use std::cmp::Reverse;

use axum::response::Response;
use loggos_inspect::model::humanize::{count, elapsed, number};
use loggos_protocol::facts::ClientFacts;
use loggos_protocol::ids::Timestamp;
use loggos_trust::principal;
use maud::{Html, html};
use serde_json::json;

use crate::layout;
use crate::request::{Error, Request, Result};
use crate::widgets::Column::{Number, Sortable, Text};
use crate::widgets::{self, Paging};

const UNAVAILABLE: &str = "listing clients needs Loggos brokers with loggos.facts.clients.enable, \
                           and the permission Describe on the cluster";

pub async fn list(request: &Request) -> Result<Response> {
    let key: fn(&ClientFacts) -> u64 = match request.text("sort") {
        "" | "requests" => |client| client.requests,
        "connections" => |client| client.connections as u64,
        _ => return Err(Error::invalid("sort", "it must be requests or connections")),
    };

    let inspector = request.inspect().await?;
    let clients = inspector.clients().await;
    let mut missing = inspector.missing();
    if clients.is_none() {
        missing.push(UNAVAILABLE.to_owned());
    }

    let is_known = clients.is_some();
    let mut clients = clients.unwrap_or_default();
    clients.retain(|one| {
        request.selects(&format!("{} {} {} {}", one.name, one.user, one.software, one.version))
    });
    clients.sort_by_key(|client| (is_the_clusters(client), Reverse(key(client))));
    let total = is_known.then_some(clients.len());
    let paging = Paging::new(request, "page", clients.len())?;
    let clients = &clients[paging.rows];

    if request.is_api {
        return Ok(layout::api(request, json!({ "clients": clients, "total": total }), &missing));
    }

    let columns = [
        Text("Client id"),
        Text("Host"),
        Text("User"),
        Text("Software"),
        Sortable("Connections", "connections"),
        Sortable("Requests", "requests"),
        Number("Connected for"),
    ];
    let rows = html! { @for client in clients { (row(client, inspector.now)) } };
    let body = html! {
        (widgets::list_heading(request, "Clients", total))
        (widgets::list(is_known, widgets::table(request, &columns, rows)))
        (paging.links)
    };
    Ok(layout::live(request, "Clients", &missing, body))
}

/// Whether it is a broker or a console, whose many requests would otherwise head the list.
fn is_the_clusters(client: &ClientFacts) -> bool {
    let id = &client.name.client_id;
    client.user == principal::SERVER
        || (client.software == "loggos" && (id.starts_with("broker-") || id == "loggos-console"))
}

fn row(client: &ClientFacts, now: Timestamp) -> Html {
    html! {
        tr {
            td.name {
                (client.name.client_id) " "
                @if is_the_clusters(client) { span.badge { "internal" } " " }
                @if client.produces > 0 { span.badge { "produces" } " " }
                @if client.fetches > 0 { span.badge { "fetches" } }
                @if !client.metrics.is_empty() {
                    details {
                        summary { (count(client.metrics.len(), "metric")) }
                        dl {
                            @for (name, value) in &client.metrics {
                                dt { (name) } dd { ((value * 1000.0).round() / 1000.0) }
                            }
                        }
                    }
                }
            }
            td { (client.name.host) }
            td { (client.user) }
            td.name {
                @if client.software.is_empty() { i { "not reported" } } (client.software) " " (client.version)
            }
            td.n { (client.connections) }
            td.n { (number(client.requests.cast_signed())) }
            td.n { (elapsed(client.since, now)) }
        }
    }
}
