//! The page of a topic's or a broker's configs, those that matter first.

use axum::response::Response;
use loggos_client::admin::ConfigOwner;
use loggos_inspect::model::config::{self, Source};
use maud::html;
use serde_json::json;

use super::{brokers, config_table, topics};
use crate::layout;
use crate::request::{Request, Result};
use crate::widgets::{self, Paging};

pub async fn show(request: &Request, owner: ConfigOwner) -> Result<Response> {
    let inspector = request.inspect().await?;
    let (heading, own_source) = match &owner {
        ConfigOwner::Topic(name) => {
            // This fails for an unknown topic.
            inspector.partitions(name)?;
            (topics::heading(request, name), Source::Topic)
        }
        ConfigOwner::Broker(id) => (brokers::heading(request, *id), Source::Broker),
    };

    let mut configs = inspector.all_configs(owner).await;
    let mut missing = inspector.missing();
    if configs.is_empty() {
        missing.push("configs need a broker that responds, and the permission DescribeConfigs".to_owned());
    }

    configs.retain(|config| request.selects(&config.name));
    config::sort_by_relevance(&mut configs, own_source);
    if request.is_api {
        return Ok(layout::api(request, json!({ "configs": configs }), &missing));
    }

    let paging = Paging::new(request, "page", configs.len())?;
    let body = html! {
        (layout::incomplete(&missing))
        (heading)
        .actions { (widgets::filter(request)) }
        (config_table::table(request, &configs[paging.rows], own_source))
        (paging.links)
    };
    Ok(layout::page(request, "Configs", body))
}
