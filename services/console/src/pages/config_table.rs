//! A table of configs with their meanings. A topic's and a broker's have a field to change them.

use loggos_inspect::Severity;
use loggos_inspect::model::config::{Config, Relevance, Source};
use maud::{Html, html};

use crate::link::Link;
use crate::request::Request;
use crate::widgets;
use crate::widgets::Column::Text;

/// Configs that are sorted by relevance, with a title above each kind.
pub fn table(request: &Request, configs: &[Config], own_source: Source) -> Html {
    let sections = configs.chunk_by(|one, next| one.relevance(own_source) == next.relevance(own_source));
    let rows = html! {
        @for section in sections {
            tr.section {
                th colspan="3" {
                    @match section[0].relevance(own_source) {
                        Relevance::Own => { "Set on this " (own_source.name()) },
                        Relevance::Main => "Main configs",
                        Relevance::Other => "Other configs",
                        Relevance::StoredOnly => "Stored only, without effect",
                    }
                }
            }
            @for config in section { (row(request, config, own_source)) }
        }
    };
    html! { .configs { (widgets::table(request, &[Text("Config"), Text("Value"), Text("Set for")], rows)) } }
}

fn row(request: &Request, config: &Config, own_source: Source) -> Html {
    let value = config.value.as_deref().unwrap_or_default();
    // The console only shows a group's configs.
    let is_editable = own_source != Source::Group && !config.read_only && request.may_write();
    let fields = html! {
        input name="value" value=(value) aria-label=(config.name);
        button { "Set…" }
        @if config.source == own_source { button name="reset" value="true" { "Reset…" } }
    };
    html! {
        tr {
            td.name { code { (config.name) } br; small { (widgets::prose(&config.meaning)) } }
            td.name {
                @if config.sensitive { i { "secret" } }
                @else if is_editable {
                    (widgets::form(request, &Link::to(&request.link.path).with("name", &config.name), fields))
                }
                @else if value.is_empty() { i { "none" } }
                @else { code { (value) } " " }
                @if let Some(amount) = config.in_units() { small { (amount) } }
            }
            td {
                @if config.is_default() { i { "default" } }
                @else { (widgets::badge(Severity::Info, config.source.name())) }
            }
        }
    }
}
