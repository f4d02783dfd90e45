//! The list of topics, and one topic with its partitions and its readers.

use std::cmp::Reverse;

use axum::response::Response;
use loggos_inspect::model::humanize::joined;
use loggos_inspect::model::topic::{Partition, Topic, TopicSummary};
use loggos_inspect::{Kind, Severity};
use loggos_protocol::facts::Series;
use loggos_protocol::ids::{Offset, TopicName};
use maud::{Html, html};
use serde_json::json;

use super::groups;
use crate::link::Link;
use crate::request::{Error, Request, Result};
use crate::widgets::Column::{Number, Sortable, Text};
use crate::widgets::{self, Paging, badge, field, folded_form, known, rate, size, stat};
use crate::{chart, layout};

pub async fn list(request: &Request) -> Result<Response> {
    let key: fn(&TopicSummary) -> Option<i64> = match request.text("sort") {
        "" | "name" => |topic| Some(i64::from(!topic.internal)),
        "partitions" => |topic| Some(topic.partitions as i64),
        "bytes" => |topic| topic.bytes,
        "in" => |topic| Some(topic.rates?.bytes_in as i64),
        "out" => |topic| Some(topic.rates?.bytes_out as i64),
        "lag" => |topic| topic.lag,
        _ => return Err(Error::invalid("sort", "it must be name, partitions, bytes, in, out or lag")),
    };

    let inspector = request.inspect().await?;
    let mut topics = inspector.topics().await;
    topics.retain(|topic| request.selects(topic.topic.as_str()));
    inspector.add_lag(&mut topics).await;
    topics.sort_by_key(|topic| Reverse(key(topic)));

    let total = topics.len();
    let paging = Paging::new(request, "page", topics.len())?;
    let topics = &mut topics[paging.rows];
    inspector.add_retention(topics).await;
    inspector.add_records(topics).await;

    if request.is_api {
        return Ok(layout::api(request, json!({ "topics": topics, "total": total }), &inspector.missing()));
    }

    let create = html! {
        (field("Name", "name", "", ""))
        (field("Partitions", "partitions", "", "default"))
        (field("Replication factor", "replication_factor", "", "default"))
        (widgets::text_area("Configs, one on each line", "configs", "", "retention.ms=7d"))
    };
    let body = html! {
        (widgets::list_heading(request, "Topics", Some(total)))
        .actions { (folded_form(request, &Link::to("topics"), "Create a topic", create)) }
        (table(request, topics))
        (paging.links)
    };
    Ok(layout::live(request, "Topics", &inspector.missing(), body))
}

fn table(request: &Request, topics: &[TopicSummary]) -> Html {
    let columns = [
        Text("Topic"),
        Sortable("Size", "bytes"),
        Sortable("Worst lag", "lag"),
        Text("Of group"),
        Number("Records"),
        Sortable("Partitions", "partitions"),
        Number("Replicas"),
        Sortable("Produced", "in"),
        Sortable("Consumed", "out"),
        Text("Retention"),
    ];
    let rows = html! {
        @for topic in topics {
            tr {
                td.name {
                    a href=(Link::topic(&topic.topic)) { (topic.topic) } " "
                    @if topic.internal { span.badge { "internal" } " " }
                    (marks(&topic.marks))
                }
                td.n { (size(topic.bytes)) }
                td.n { (widgets::number(topic.lag)) }
                td.name {
                    @if let Some(group) = &topic.lagging_group { a href=(Link::group(group)) { (group) } }
                }
                td.n { (estimate(topic.records)) }
                td.n { (topic.partitions) }
                td.n { (topic.replicas) }
                td.n { (rate(topic.rates.map(|rates| rates.bytes_in))) }
                td.n { (rate(topic.rates.map(|rates| rates.bytes_out))) }
                td { (known(topic.retention.as_ref())) }
            }
        }
    };
    widgets::table(request, &columns, rows)
}

/// A record count, which is taken from offsets.
fn estimate(records: Option<i64>) -> Html {
    html! {
        span title="An estimate from the offsets: transaction markers, and aborted and compacted records count too" {
            @if records > Some(0) { "≈ " } (widgets::number(records))
        }
    }
}

fn marks(marks: &[&str]) -> Html {
    html! {
        @for mark in marks {
            (badge(if *mark == Kind::NoLeader.name() { Severity::Critical } else { Severity::Warning }, mark))
        }
    }
}

/// A topic's name and the links to its views.
pub fn heading(request: &Request, name: &TopicName) -> Html {
    let link = Link::topic(name);
    let mut tabs = vec![("Overview", link.clone()), ("Configs", link.join("configs"))];
    if request.shows_records() {
        tabs.insert(1, ("Records", link.join("records")));
    }
    html! { h1 { small { "Topic " } (name) } (widgets::tabs(request, &tabs)) }
}

pub async fn show(request: &Request, name: TopicName) -> Result<Response> {
    let inspector = request.inspect().await?;
    let topic = inspector.topic(&name).await?;
    let series = [Series::BytesIn(Some(name.clone())), Series::BytesOut(Some(name.clone()))];
    let [bytes_in, bytes_out] = inspector.history(series, request.hours()?).await;

    if request.is_api {
        let mut model = json!(topic);
        model["history"] = json!({ "bytes_in": bytes_in, "bytes_out": bytes_out });
        return Ok(layout::api(request, model, &inspector.missing()));
    }

    let readers = Paging::new(request, "groups_page", topic.groups.len())?;
    let paging = Paging::new(request, "page", topic.partitions.len())?;
    let shown = &topic.partitions[paging.rows];
    let body = html! {
        (heading(request, &name))
        @if let Some(why) = topic.compaction.iter().find_map(|replica| replica.status.failure.as_ref()) {
            p.notice { "Compaction has failed: " (why) }
        }
        @if let Some(why) = topic.partitions.iter().find_map(|one| one.tier.as_ref()?.obstacle.as_ref()) {
            p.notice { "Tiered storage is stuck: " (why) }
        }
        (actions(request, &topic))
        dl.stats {
            (stat("Partitions", topic.partitions.len()))
            (stat("Size", size(topic.bytes)))
            @if let Some(tier) = topic.tier {
                (stat("Tiered", tier_size(tier.tiered_bytes)))
            }
            div { dt { "Records" } dd { (estimate(topic.records)) } }
            (stat("Records/s", widgets::number(topic.rates.map(|rates| rates.records_in.ceil() as i64))))
            (stat("Retention", known(topic.retention.as_ref())))
            (stat("Oldest record", widgets::ago(topic.oldest_record, inspector.now)))
            (stat("Newest record", widgets::ago(topic.last_write, inspector.now)))
        }
        @if inspector.has_facts() {
            (chart::section(request, "Traffic", chart::traffic(&bytes_in, &bytes_out)))
        }
        h2 { "Groups that read it" }
        (widgets::list(inspector.knows_all_groups() || !topic.groups.is_empty(), groups::table(request, &topic.groups[readers.rows])))
        (readers.links)
        h2 { "Partitions " (marks(&topic.marks)) }
        (partitions(request, &topic, shown))
        @if topic.tier.is_some() {
            h2 { "Tiered storage" }
            (tiers(request, shown))
        }
        (paging.links)
    };
    Ok(layout::live(request, name.as_str(), &inspector.missing(), body))
}

fn partitions(request: &Request, topic: &Topic, partitions: &[Partition]) -> Html {
    let columns = [
        Text("Partition"),
        Number("Size"),
        Number("Records"),
        Text("Leader"),
        Text("Replicas"),
        Text("In sync"),
        Number("First offset"),
        Number("Next offset"),
        Number("Share of writes"),
    ];
    let records = Link::topic(&topic.topic).join("records");
    let total = topic.rates.map(|rates| rates.bytes_in).filter(|total| *total > 0.0);
    let rows = html! {
        @for one in partitions {
            tr {
                td {
                    a href=[request.shows_records().then(|| records.with("partition", one.partition))] {
                        (one.partition)
                    }
                }
                td.n { (size(one.bytes)) }
                td.n { (estimate(one.records())) }
                td {
                    @if let Some(id) = one.leader { a href=(Link::broker(id)) { (id) } }
                    @else { (badge(Severity::Critical, "none")) }
                }
                td { (joined(&one.replicas)) }
                td {
                    (joined(&one.isr)) " " @if one.isr.len() < one.replicas.len() {
                        (badge(Severity::Warning, "too few"))
                    }
                }
                td.n { (known(one.first)) }
                td.n { (known(one.next)) }
                td.n {
                    @match one.rates.zip(total).map(|(rates, total)| (100.0 * rates.bytes_in / total).round() as i64) {
                        Some(percent) => {
                            (percent) " % " progress max="100" value=(percent) aria-hidden="true" {}
                        },
                        None => "–",
                    }
                }
            }
        }
    };
    widgets::table(request, &columns, rows)
}

fn tier_size(bytes: u64) -> String {
    size(i64::try_from(bytes).ok())
}

/// What the object store and the leader's disk have of each partition.
fn tiers(request: &Request, partitions: &[Partition]) -> Html {
    let columns = [
        Text("Partition"),
        Number("Tiered offsets"),
        Number("Tiered size"),
        Number("Local offsets"),
        Number("Local size"),
        Number("Due for upload"),
    ];
    let range = |start: Offset, end: Offset| {
        html! {
            @if start < end { (start) "–" (end.plus(-1)) } @else { "none" }
        }
    };
    let rows = html! {
        @for (id, one) in partitions.iter().filter_map(|one| Some((one.partition, one.tier.as_ref()?))) {
            tr {
                td {
                    (id) " "
                    @if one.obstacle.is_some() { (badge(Severity::Warning, "stuck")) }
                    @else if !one.is_serving { (badge(Severity::Info, "loading")) }
                }
                td.n { (range(one.log_start, one.tiered_end)) }
                td.n { (tier_size(one.tiered_bytes)) }
                td.n { (range(one.local_start, one.high_watermark)) }
                td.n { (tier_size(one.local_bytes)) }
                td.n { (tier_size(one.backlog_bytes)) }
            }
        }
    };
    widgets::table(request, &columns, rows)
}

fn actions(request: &Request, topic: &Topic) -> Html {
    let link = Link::topic(&topic.topic);
    let count = field("Partitions in all", "count", &(topic.partitions.len() + 1).to_string(), "");
    let reassign = html! {
        (field("Brokers", "brokers", "", "all"))
        (field("Replication factor", "replication_factor", "", "unchanged"))
    };
    let before = html! {
        (field("Partitions", "partition", "", "all")) (field("Before", "before", "", "an offset, a time, or end"))
    };
    html! {
        .actions {
            (folded_form(request, &link.join("partitions"), "Add partitions", count))
            (folded_form(request, &link.join("reassign"), "Move replicas", reassign))
            (folded_form(request, &link.join("delete-records"), "Delete records", before))
            (widgets::button(request, &link.join("delete"), "Delete the topic"))
        }
    }
}
