//! Streams a search or a live tail into a response. It goes at the reader's pace, and ends when the reader
//! leaves or may no longer read the topic.
//!
//! A page is streamed too: each report of progress is a table row that the style sheet hides once there is a
//! newer one.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use loggos_client::{Reader, SimpleConsumer};
use loggos_inspect::model::humanize::{count, duration, number};
use loggos_inspect::records::encoding;
use loggos_inspect::records::search::{Progress, Query, Search, Step};
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{PartitionId, TopicName, TopicPartition};
use maud::{Markup, html};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::layout;
use crate::link::Link;
use crate::record_query::After;
use crate::request::Request;
use crate::slots::Slot;
use crate::state::{Console, User};
use crate::widgets::{self, preview};

/// Output is sent when it reaches this size.
const CHUNK_BYTES: usize = 64 << 10;
/// Output is sent at least this often, together with the progress.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// A reader that takes nothing for this long loses its search.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// A quiet tail sends a comment this often, so that proxies keep it open.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// A page's tail shows the newest rows of each fetch, and pauses: a browser can't keep up with a busy topic.
const TAIL_ROWS: usize = 50;
const TAIL_PAUSE: Duration = Duration::from_millis(50);
/// The headers that a row shows.
const ROW_HEADERS: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Page,
    Json,
    JsonLines,
    Csv,
    /// Server-sent events, each a table row.
    RowEvents,
    /// Server-sent events, each a record.
    JsonEvents,
}

impl Format {
    pub const fn is_export(self) -> bool {
        matches!(self, Self::JsonLines | Self::Csv)
    }
}

/// The writing end of a response.
pub struct Output {
    format: Format,
    topic: TopicName,
    buffer: String,
    has_records: bool,
    chunks: mpsc::Sender<Chunk>,
    console: Arc<Console>,
    user: User,
    _slot: Slot,
}

enum Chunk {
    Text(String),
    End,
}

impl Output {
    /// An output and its body. Unless it is finished, the body ends in an error, so that a partial export
    /// can't pass for a whole one.
    pub fn new(request: &Request, format: Format, topic: TopicName, slot: Slot) -> (Self, Body) {
        let (chunks, mut received) = mpsc::channel(2);
        let body = futures::stream::poll_fn(move |context| {
            received.poll_recv(context).map(|chunk| match chunk {
                Some(Chunk::Text(text)) => Some(Ok(text)),
                Some(Chunk::End) => None,
                None => Some(Err(io::Error::other("the search was broken off"))),
            })
        });
        let (console, user) = (Arc::clone(&request.console), request.user.clone());
        (
            Self {
                format,
                topic,
                buffer: String::new(),
                has_records: false,
                chunks,
                console,
                user,
                _slot: slot,
            },
            Body::from_stream(body),
        )
    }

    pub fn push(&mut self, text: &str) {
        self.buffer.push_str(text);
    }

    fn push_record(&mut self, partition: PartitionId, record: &Record) {
        let row = || row(&TopicPartition::new(self.topic.clone(), partition), record).0;
        let json = || encoding::to_json(partition, record);
        let text = match self.format {
            Format::Page => row(),
            Format::Json => format!("{}{}", if self.has_records { "," } else { "" }, json()),
            Format::JsonLines => format!("{}\n", json()),
            Format::Csv => encoding::to_csv(partition, record),
            Format::RowEvents => format!("data: {}\n\n", json!(row())),
            Format::JsonEvents => format!("data: {}\n\n", json()),
        };
        self.push(&text);
        self.has_records = true;
    }

    /// `None` if the reader is gone, or has lost the right to read.
    async fn flush(&mut self) -> Option<()> {
        self.console.backend.may_read(&self.user, &self.topic).then_some(())?;
        self.chunks.send_timeout(Chunk::Text(std::mem::take(&mut self.buffer)), SEND_TIMEOUT).await.ok()
    }

    async fn finish(mut self) -> Option<()> {
        self.flush().await?;
        self.chunks.send_timeout(Chunk::End, SEND_TIMEOUT).await.ok()
    }
}

/// The part of a search that one response holds.
pub struct Page {
    pub link: Link,
    pub after: After,
    pub limit: usize,
    pub missing: Vec<String>,
}

/// Streams matches until the page is full.
pub async fn search(mut search: Search, mut page: Page, mut output: Output) -> Option<()> {
    output.push(match output.format {
        Format::Page => {
            "<div class=\"table\"><table><thead><tr><th>Time (UTC)<th class=\"n\">Partition<th class=\"n\">Offset\
             <th>Key<th>Value<th>Headers</thead><tbody id=\"records\">"
        }
        Format::Json => "{\"records\":[",
        Format::Csv => encoding::CSV_HEADER,
        _ => "",
    });
    let mut reported = Instant::now();
    while search.progress().found < page.limit {
        match search.step().await {
            None => break,
            Some(Step::Found(partition, record)) => {
                output.push_record(partition, &record);
                page.after.0.insert(partition, record.offset);
            }
            Some(Step::Failed(error)) if output.format.is_export() => {
                tracing::warn!(topic = %output.topic, %error, "an export failed; its download is broken off");
                return None;
            }
            Some(Step::Failed(error)) => page.missing.push(error.to_string()),
            Some(Step::Fetched) => {}
        }
        if output.buffer.len() >= CHUNK_BYTES || reported.elapsed() >= REPORT_INTERVAL {
            if output.format == Format::Page {
                output.push(&progress_row(&search.progress(), true).0);
            }
            output.flush().await?;
            reported = Instant::now();
        }
    }
    output.push(&ending(output.format, &search, &page));
    output.finish().await
}

fn ending(format: Format, search: &Search, page: &Page) -> String {
    let (progress, after) = (search.progress(), (!search.is_done()).then(|| page.after.to_param()));
    match format {
        Format::Page => {
            let below = html! {
                (layout::incomplete(&page.missing))
                @if let Some(after) = after {
                    p { a.button href=(page.link.with("after", after)) { "More records" } }
                }
            };
            format!(
                "{}</tbody></table></div>{}{}",
                progress_row(&progress, false).0,
                below.0,
                layout::CLOSING
            )
        }
        Format::Json => {
            format!(
                "],\"progress\":{},\"after\":{},\"missing\":{}}}",
                json!(progress),
                json!(after),
                json!(page.missing)
            )
        }
        _ => String::new(),
    }
}

/// Streams the matches that arrive from now on.
pub async fn tail(consumer: SimpleConsumer, query: Query, mut output: Output) -> Option<()> {
    let mut reader = Reader::new(consumer, query.ranges.into_iter().map(|(id, range)| (id, range.end)));
    loop {
        output.push(":\n\n");
        output.flush().await?;
        let fetched = match reader.poll(KEEP_ALIVE).await {
            Ok(fetched) => fetched,
            Err(error) => {
                output.push(&format!("event: error\ndata: {}\n\n", json!(error.to_string())));
                return output.finish().await;
            }
        };
        let records = fetched
            .iter()
            .flat_map(|(id, fetched)| fetched.records.iter().map(|record| (id.partition, record)));
        let mut matches: VecDeque<_> = records.filter(|(_, record)| query.filter.matches(record)).collect();
        if output.format == Format::RowEvents {
            matches.make_contiguous().sort_by_key(|(_, record)| record.timestamp);
            if let skipped @ 1.. = matches.drain(..matches.len().saturating_sub(TAIL_ROWS)).len() {
                let note = html! {
                    tr { td colspan="6" { i { (count(skipped, "record")) " came too fast to be shown" } } }
                };
                output.push(&format!("data: {}\n\n", json!(note.0)));
            }
            sleep(TAIL_PAUSE).await;
        }
        matches.into_iter().for_each(|(partition, record)| output.push_record(partition, record));
    }
}

fn row(id: &TopicPartition, record: &Record) -> Markup {
    html! {
        tr {
            td { a href=(Link::record(id, record.offset)) { (widgets::timestamp(record.timestamp)) } }
            td.n { (id.partition) }
            td.n { (record.offset) }
            td.name { (preview(record.key.as_deref())) }
            td.name.value { (preview(record.value.as_deref())) }
            td.name {
                @for header in record.headers.iter().take(ROW_HEADERS) {
                    div { (preview(Some(&header.key))) ": " (preview(header.value.as_deref())) }
                }
                @if record.headers.len() > ROW_HEADERS { i { (record.headers.len() - ROW_HEADERS) " more" } }
            }
        }
    }
}

fn progress_row(progress: &Progress, is_running: bool) -> Markup {
    let rate = progress.searched.saturating_mul(1000) / progress.elapsed_ms.max(1);
    let left_ms = (progress.total - progress.searched).saturating_mul(1000).checked_div(rate);
    html! {
        tr.progress { td colspan="6" {
            @if is_running { progress max=(progress.total) value=(progress.searched) {} " " }
            (progress.found) " found in " (number(progress.searched)) " of " (count(progress.total, "offset"))
            @if let Some(left_ms) = left_ms.filter(|_| is_running) {
                " · " (number(rate)) "/s · " (duration(left_ms)) " left"
                @if let Some(at) = progress.reached { " · at " (widgets::timestamp(at)) }
            }
        } }
    }
}
