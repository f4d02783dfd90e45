//! The table of records: one line for each, and a second row that the style sheet shows when it is unfolded.

use loggos_client::Uncommitted;
use loggos_inspect::Severity;
use loggos_inspect::model::humanize::{self, count, duration, number};
use loggos_protocol::ids::{TopicName, TopicPartition};
use loggos_search::condition::Path;
use loggos_search::decoding::{Decoded, Decoding};
use loggos_search::search::{Found, Progress};
use loggos_search::{encoding, escapes, json_text};
use maud::{Html, html};

use crate::json_view::{self, Limit, View};
use crate::link::Link;
use crate::request::{Error, Request, Result};
use crate::widgets::{self, preview};

/// The columns that every list has.
const FIXED_COLUMNS: usize = 5;
/// The most fields that can be chosen as columns.
const COLUMNS_MAX: usize = 12;
/// What an unfolded record shows of its value and its headers. Its own page has more.
const UNFOLDED_BYTES: usize = 4 << 10;
const UNFOLDED_HEADERS: usize = 20;
/// A larger value is shown as text, so that a list doesn't scan it.
const UNFOLDED_JSON_MAX: usize = 256 << 10;
/// What follows the last row.
pub const CLOSING: &str = "</tbody></table></div>";

pub struct List {
    pub topic: TopicName,
    /// The fields of the value that have a column.
    columns: Vec<Path>,
}

impl List {
    pub fn new(request: &Request, topic: TopicName) -> Result<Self> {
        let columns =
            Path::parse_list(request.text("columns")).map_err(|why| Error::invalid("columns", why))?;
        if columns.len() > COLUMNS_MAX {
            return Err(Error::invalid("columns", format_args!("there can be at most {COLUMNS_MAX}")));
        }
        Ok(Self { topic, columns })
    }

    /// The paths of the chosen fields.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|path| path.text.as_str())
    }

    /// A record's chosen fields: the content of a string, or JSON.
    pub fn fields<'a>(
        &'a self,
        found: &'a Found,
        decoded: &'a Decoded,
    ) -> impl Iterator<Item = Option<String>> + 'a {
        self.columns.iter().map(|path| {
            let json = path.find(decoded.value.json().or(found.record.value.as_deref())?)?;
            Some(json_text::string(json).unwrap_or_else(|| escapes::legible(json)).into_owned())
        })
    }

    /// What precedes the first row.
    pub fn opening(&self) -> String {
        let head = html! {
            thead { tr {
                th { "Time" } th.n { "Partition" } th.n { "Offset" } th { "Key" }
                @for name in self.names() { th { (name) } }
                th { "Value" }
            } }
        };
        format!("<div class=\"table\"><table>{}<tbody id=\"records\">", head.into_string())
    }

    pub fn row(&self, found: &Found, decoded: &Decoded) -> Html {
        let record = &found.record;
        let id = TopicPartition::new(self.topic.clone(), found.partition);
        html! {
            tr.record {
                td { a href=(Link::record(&id, record.offset)) { (widgets::time(record.timestamp)) } }
                td.n data-name="partition" { (id.partition) }
                td.n data-name="offset" { (record.offset) }
                td.field data-name="key" { (preview(decoded.key.json().or(record.key.as_deref()))) }
                @for (name, field) in self.names().zip(self.fields(found, decoded)) {
                    td.field data-name=(name) {
                        @match field {
                            Some(text) => (preview(Some(text.as_bytes()))),
                            None => i { "–" },
                        }
                    }
                }
                td.value { details { summary {
                    (badge(found.uncommitted))
                    @if decoded.parts().iter().any(|(_, part)| matches!(part, Decoding::Failed(_))) {
                        (widgets::badge(Severity::Warning, "not decoded"))
                    } @else if decoded.parts().iter().any(|(_, part)| matches!(part, Decoding::Json { skipped: Some(_), .. })) {
                        (widgets::badge(Severity::Warning, "partly decoded"))
                    }
                    (preview(decoded.value.json().or(record.value.as_deref())))
                } } }
            }
            tr.unfolded { td colspan=(self.width()) { (unfolded(found, decoded)) } }
        }
    }

    /// A row of text across all columns.
    pub fn note(&self, text: &str) -> Html {
        html! { tr { td colspan=(self.width()) { i { (text) } } } }
    }

    pub fn progress(&self, progress: &Progress, is_running: bool) -> Html {
        let rate = progress.searched.saturating_mul(1000) / progress.elapsed_ms.max(1);
        let offsets_left = progress.total - progress.searched;
        let left_ms = if is_running { offsets_left.saturating_mul(1000).checked_div(rate) } else { None };
        html! {
            tr.progress { td colspan=(self.width()) {
                @if is_running { progress max=(progress.total) value=(progress.searched) {} " " }
                (progress.found) " found in " (number(progress.searched)) " of " (count(progress.total, "offset"))
                @if let Some(left_ms) = left_ms {
                    " · " (number(rate)) "/s · " (duration(left_ms)) " left"
                    @if let Some(at) = progress.reached { " · at " (widgets::time(at)) }
                }
            } }
        }
    }

    fn width(&self) -> usize {
        FIXED_COLUMNS + self.columns.len()
    }
}

/// The mark of an aborted or open record.
pub fn badge(uncommitted: Option<Uncommitted>) -> Html {
    match uncommitted {
        Some(Uncommitted::Aborted) => widgets::badge(Severity::Critical, "aborted"),
        Some(Uncommitted::Open) => widgets::badge(Severity::Warning, "open transaction"),
        None => html! {},
    }
}

/// Explains the mark of an aborted or open record.
pub fn notice(uncommitted: Option<Uncommitted>) -> Html {
    html! {
        @if let Some(mark) = uncommitted {
            p.notice {
                @match mark {
                    Uncommitted::Aborted => "Its transaction was aborted: consumers with read_committed never see it.",
                    Uncommitted::Open => "Its transaction was still open when it was read, and may be aborted.",
                }
            }
        }
    }
}

/// A link to the schema of a key or a value, or why it is shown as bytes.
pub fn origin(decoding: &Decoding) -> Html {
    html! {
        @match decoding {
            Decoding::Plain => {},
            Decoding::Json { schema_id, context, skipped, .. } => {
                div { a href=(Link::schema(*schema_id, context)) { "Schema " (schema_id) } }
                @if let Some(reason) = skipped { p.notice { "Partly decoded: " (reason) } }
            },
            Decoding::Failed(reason) => p.notice { "Not decoded: " (reason) },
        }
    }
}

/// The beginning of a value as JSON, text or a hex dump.
fn value_view(bytes: &[u8]) -> View {
    if bytes.len() <= UNFOLDED_JSON_MAX
        && let Some(json) = json_text::valid(bytes)
    {
        return json_view::render(json, Limit::ROW);
    }

    let dump;
    let text = match encoding::readable(bytes) {
        Some(text) => text,
        None => {
            dump = encoding::hex_dump(&bytes[..bytes.len().min(UNFOLDED_BYTES / 4)]);
            &dump
        }
    };
    let shown = &text[..text.floor_char_boundary(UNFOLDED_BYTES)];
    View { markup: html! { pre { "\n" (shown) } }, is_truncated: shown.len() < text.len() }
}

fn unfolded(Found { record, uncommitted, .. }: &Found, decoded: &Decoded) -> Html {
    let value = decoded.value.json().or(record.value.as_deref());
    let view = value.filter(|bytes| !bytes.is_empty()).map(value_view);
    html! {
        (notice(*uncommitted))
        dl {
            dt { "Key" } dd { (origin(&decoded.key)) (preview(decoded.key.json().or(record.key.as_deref()))) }
            @if !record.headers.is_empty() {
                dt { "Headers" } dd {
                    @for header in record.headers.iter().take(UNFOLDED_HEADERS) {
                        div { (preview(Some(&header.key))) ": " (preview(header.value.as_deref())) }
                    }
                    @if record.headers.len() > UNFOLDED_HEADERS { i { (record.headers.len() - UNFOLDED_HEADERS) " more" } }
                }
            }
            dt { "Value" } dd {
                (origin(&decoded.value))
                @match view {
                    Some(view) => {
                        (view.markup)
                        @if view.is_truncated {
                            i { "… " (humanize::bytes(value.map_or(0, <[u8]>::len) as f64)) "; the time links to its page" }
                        }
                    },
                    None => (preview(value)),
                }
            }
        }
    }
}
