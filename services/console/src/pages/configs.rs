//! The configs of a topic or a broker, each with its meaning and a field to change it.

use axum::response::Response;
use loggos_client::admin::ConfigOwner;
use loggos_inspect::Severity;
use loggos_inspect::model::config::Config;
use maud::{Markup, html};
use serde_json::json;

use super::{brokers, topics};
use crate::layout;
use crate::link::Link;
use crate::request::{Request, Result};
use crate::widgets::Column::Text;
use crate::widgets::{self, Paging};

pub async fn show(request: &Request, owner: ConfigOwner) -> Result<Response> {
    let inspector = request.inspect().await?;
    let (heading, own_source) = match &owner {
        ConfigOwner::Topic(name) => {
            inspector.partitions(name).map(|_| (topics::heading(request, name), "topic"))?
        }
        ConfigOwner::Broker(id) => (brokers::heading(request, *id), "broker"),
    };
    let mut configs = inspector.all_configs(owner).await;
    let mut missing = inspector.missing();
    if configs.is_empty() {
        missing.push("configs need a broker that responds, and the permission DescribeConfigs".to_owned());
    }
    configs.retain(|config| request.selects(&config.name));
    if request.is_api {
        return Ok(layout::api(request, json!({ "configs": configs }), &missing));
    }
    let paging = Paging::new(request, "page", configs.len())?;
    let rows = html! {
        @for config in &configs[paging.rows] { (row(request, config, config.source == own_source)) }
    };
    let body = html! {
        (layout::incomplete(&missing))
        (heading)
        .actions { (widgets::filter(request)) }
        (widgets::table(request, &[Text("Config"), Text("Value"), Text("Set for")], rows))
        (paging.links)
    };
    Ok(layout::page(request, "Configs", body))
}

fn row(request: &Request, config: &Config, is_own: bool) -> Markup {
    let value = config.value.as_deref().unwrap_or_default();
    let fields = html! {
        input name="value" value=(value) aria-label=(config.name);
        button { "Set…" }
        @if is_own { button name="reset" value="true" { "Reset…" } }
    };
    html! {
        tr {
            td.name { code { (config.name) } br; small { (config.meaning) } }
            td.name {
                @if config.sensitive { i { "secret" } }
                @else if config.read_only || !request.may_write() { code { (value) } }
                @else {
                    (widgets::form(request, &Link::to(&request.link.path).with("name", &config.name), fields))
                }
            }
            td {
                @if config.is_default() { i { "default" } }
                @else { (widgets::badge(Severity::Info, config.source)) }
            }
        }
    }
}
