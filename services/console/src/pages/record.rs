//! One record: its content in every view, its batch, the groups that have passed it, and the forms that send
//! it again.

use axum::http::header;
use axum::response::{IntoResponse, Response};
use loggos_inspect::Scope;
use loggos_inspect::model::humanize;
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{Offset, TopicPartition};
use loggos_search::decoding::{Decoded, Decoding};
use loggos_search::{encoding, json_text};
use maud::{Html, html};
use serde_json::json;

use super::record_fetch::{read, read_marked};
use super::{record_list, topics};
use crate::json_view::{self, Limit};
use crate::link::Link;
use crate::request::{Error, Request, Result};
use crate::widgets::Column::Text;
use crate::widgets::{self, field, folded_form, known, stat};
use crate::{layout, send_form};

/// The text of a key or a value that a page shows.
const TEXT_MAX: usize = 256 << 10;
/// A larger key or value is not checked for being JSON.
const JSON_MAX: usize = 4 << 20;
/// The bytes of a hex dump.
const DUMP_MAX: usize = 4 << 10;
/// The headers in which Spring, Connect and SmallRye name the topic that a dead letter came from.
const ORIGIN_HEADERS: [&str; 4] =
    ["kafka_dlt-original-topic", "x-original-topic", "__connect.errors.topic", "dead-letter-topic"];

/// The value's bytes, as a file.
pub async fn download(request: &Request, id: TopicPartition, offset: Offset) -> Result<Response> {
    let (record, _) = read(request, &request.inspect().await?, &id, offset).await?;
    let value = record.value.ok_or_else(|| Error::not_found("the record's value is null"))?;
    Ok(([(header::CONTENT_DISPOSITION, format!("attachment; filename=\"{id}-{offset}.bin\""))], value)
        .into_response())
}

pub async fn show(request: &Request, id: TopicPartition, offset: Offset) -> Result<Response> {
    let inspector = request.inspect().await?;
    let (record, batch) = read(request, &inspector, &id, offset).await?;
    let uncommitted = if batch.is_transactional() {
        read_marked(request, &id, offset).await?.and_then(|(_, uncommitted)| uncommitted)
    } else {
        None
    };

    let mut passed = Vec::new();
    let mut pending = Vec::new();
    for group in inspector.groups(Scope::Topic(&id.topic)).await {
        let has_passed = group.partitions.iter().any(|row| row.id == id && row.committed > Some(offset));
        if has_passed {
            passed.push(group.summary.group);
        } else {
            pending.push(group.summary.group);
        }
    }

    let decoded = request.decoder()?.decode(&id.topic, &record).await;
    let compression = batch.compression().map_or("unknown", |codec| codec.name());
    let producer = batch.has_producer().then_some(batch.producer_id);
    if request.is_api {
        let mut model = encoding::to_json(&id.topic, id.partition, &record, uncommitted);
        decoded.add_to(&mut model);
        model["groups"] = json!({ "passed": passed, "pending": pending });
        model["batch"] = json!({
            "records": batch.record_count, "compression": compression, "producer_id": producer,
            "transactional": batch.is_transactional(), "leader_epoch": batch.leader_epoch,
        });
        return Ok(layout::api(request, model, &inspector.missing()));
    }

    let actions = actions(request, &id, &record, &decoded, uncommitted.is_some()).await;
    let body = html! {
        (layout::incomplete(&inspector.missing()))
        (topics::heading(request, &id.topic))
        h2 {
            "Partition " (id.partition) ", offset " (offset) " " (record_list::badge(uncommitted)) small {
                (widgets::time(record.timestamp))
            }
        }
        (record_list::notice(uncommitted))
        (actions)
        (decoded_payload("Key", record.key.as_deref(), &decoded.key))
        (decoded_payload("Value", record.value.as_deref(), &decoded.value))
        h2 { "Headers" }
        (headers(request, &record))
        h2 { "Its batch" }
        dl.stats {
            (stat("Records", batch.record_count))
            (stat("Compression", compression))
            (stat(if batch.is_transactional() { "Transactional producer" } else { "Producer id" }, known(producer)))
            (stat("Leader epoch", batch.leader_epoch))
        }
        @for (title, groups) in [("Groups that have passed it", passed), ("Groups that have not", pending)] {
            @if !groups.is_empty() {
                h2 { (title) } p.row {
                    @for group in groups { a.button href=(Link::group(&group)) { (group) } }
                }
            }
        }
    };
    Ok(layout::page(request, &format!("{id} at {offset}"), body))
}

fn headers(request: &Request, record: &Record) -> Html {
    let rows = html! {
        @for header in &record.headers {
            tr {
                td.name { code { (header.key_text()) } }
                td.name {
                    // In full: a dead letter's header holds its stack trace.
                    @match header.value.as_deref().and_then(encoding::readable).filter(|text| !text.is_empty()) {
                        Some(text) => code.lines { (text) },
                        None => (widgets::preview(header.value.as_deref())),
                    }
                }
            }
        }
    };
    widgets::table(request, &[Text("Name"), Text("Value")], rows)
}

async fn actions(
    request: &Request,
    id: &TopicPartition,
    record: &Record,
    decoded: &Decoded,
    is_uncommitted: bool,
) -> Html {
    let origin = record.headers.iter().find(|header| ORIGIN_HEADERS.contains(&&*header.key_text()));
    let target =
        origin.and_then(|header| encoding::readable(header.value.as_deref()?)).unwrap_or(id.topic.as_str());
    let edit = send_form::copy(request, id, target, record, decoded).await;

    let at = |view| {
        Link::topic(&id.topic).join(view).with("partition", id.partition).with("offset", record.offset)
    };
    let resend =
        html! { (field("To topic", "to", target, "")) @if is_uncommitted { (uncommitted_choice()) } };
    html! {
        .actions {
            a.button href=(at("records").with("from", "oldest")) { "Read on from here" }
            a.button href=(Link::record(id, record.offset).join("value")) { "Download the value" }
            (folded_form(request, &at("resend").with("limit", 1), "Send again", resend))
            (edit)
        }
    }
}

/// The field that asks for aborted and open records.
pub fn uncommitted_choice() -> Html {
    html! { label.check { input type="checkbox" name="committed" value="false"; "Include aborted and open records" } }
}

/// Bytes as JSON, an integer, text or hex, whichever fits first; the other views are folded.
pub fn payload(title: &str, bytes: Option<&[u8]>) -> Html {
    decoded_payload(title, bytes, &Decoding::Plain)
}

/// Shows a payload's bytes, after the JSON that a schema has made of them.
pub fn decoded_payload(title: &str, bytes: Option<&[u8]>, decoding: &Decoding) -> Html {
    let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty() || !matches!(decoding, Decoding::Plain)) else {
        return html! { h2 { (title) } p.card { (widgets::preview(bytes)) } };
    };

    let as_text = |text: &str, is_truncated: bool| {
        html! { pre { "\n" (text) @if is_truncated { "\n… (truncated)" } } }
    };
    let as_json = |json: &str| json_view::render(json, Limit::PAGE).markup;

    let json = if bytes.len() <= JSON_MAX { json_text::valid(bytes) } else { None };
    let dump = encoding::hex_dump(&bytes[..bytes.len().min(DUMP_MAX)]);
    let views = [
        decoding.json().and_then(json_text::valid).map(|json| ("Decoded", as_json(json))),
        json.filter(|json| json.contains(['{', '['])).map(|json| ("JSON", as_json(json))),
        encoding::integer(bytes).map(|integer| ("Integer", as_text(&integer.to_string(), false))),
        encoding::readable(bytes).map(|text| {
            ("Text", as_text(&text[..text.floor_char_boundary(TEXT_MAX)], text.len() > TEXT_MAX))
        }),
        Some(("Hex", as_text(&dump, bytes.len() > DUMP_MAX))),
    ];
    html! {
        h2 { (title) " " small { (humanize::bytes(bytes.len() as f64)) } }
        .card {
            (record_list::origin(decoding))
            @for (index, (name, view)) in views.iter().flatten().enumerate() {
                details open[index == 0] { summary { (name) } (view) }
            }
        }
    }
}
