//! The parts of a group's page that only a queue has: its dead-letter topic and its settings.
//!
//! A queue is a share group. A letter is the copy of a record that has failed for good, and a redrive returns
//! such records to the group.

use loggos_inspect::model::config::{Config, Source};
use loggos_inspect::model::group::Group;
use loggos_inspect::model::humanize::count;
use maud::{Html, html};

use super::config_table;
use crate::link::Link;
use crate::request::Request;
use crate::widgets::{self, stat};

/// The configs that decide what becomes of a failing record, and their titles.
const FIGURES: [(&str, &str); 3] = [
    ("share.delivery.count.limit", "Attempts"),
    ("share.record.lock.duration.ms", "Lock"),
    ("loggos.share.retry.backoff.ms", "First retry after"),
];

/// What becomes of a failing record. `settings` are empty if the user may not describe them.
pub fn figures(group: &Group, settings: &[Config]) -> Html {
    html! {
        dl.stats {
            div {
                dt { "Dead-letter topic" }
                @if let Some(topic) = &group.dead_letter_topic {
                    dd { a href=(Link::topic(topic)) { (topic) } }
                    dd {
                        @match group.dead_letters {
                            Some(0) => "No letter waits.",
                            Some(letters) if group.dead_letters_are_shared => {
                                (count(letters, "letter")) " of all groups that share it."
                            },
                            Some(letters) => { (count(letters, "letter")) " to redrive." },
                            None => "It is missing, or can't be read.",
                        }
                    }
                } @else if settings.is_empty() {
                    dd { "–" }
                } @else {
                    dd { "none" }
                    dd { "Records that fail for good are given up." }
                }
            }
            @for (name, title) in FIGURES {
                @if let Some(config) = settings.iter().find(|config| config.name == name) {
                    (stat(title, figure(config)))
                }
            }
        }
    }
}

/// The form that returns the waiting letters to the queue.
pub fn redrive_form(request: &Request, group: &Group) -> Html {
    let republish = html! {
        label.check {
            input type="checkbox" name="republish"; "Where a record is gone or about to expire, produce it again for every group"
        }
    };
    html! {
        @if group.dead_letters > Some(0) && request.shows_records() {
            (widgets::folded_form(request, &Link::group(&group.summary.group).join("redrive"), "Redrive", republish))
        }
    }
}

fn figure(config: &Config) -> String {
    let unit = if config.name.ends_with(".ms") { " ms" } else { "" };
    config.in_units().unwrap_or_else(|| widgets::known(config.value.as_ref()) + unit)
}

pub fn settings(request: &Request, settings: &[Config]) -> Html {
    html! {
        h2 { "Settings" }
        @if settings.is_empty() {
            p.card.muted { "They need a broker that responds, and the permission DescribeConfigs on the group." }
        } @else {
            p.muted { "Change them with " code { "loggos group configure GROUP KEY=VALUE" } "." }
            (config_table::table(request, settings, Source::Group))
        }
    }
}
