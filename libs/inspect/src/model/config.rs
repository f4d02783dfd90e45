//! A config of a topic or a broker.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use loggos_protocol::kafka::messages::describe_configs_response::DescribeConfigsResourceResult;
use regex::Regex;
use serde::Serialize;

/// Apache Kafka documents its configs in HTML.
static HTML_TAG: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("</?(a|b|br|code|i|li|ol|p|ul)( [^>]*|/)?>").expect("a valid pattern"));

/// A config in force.
#[derive(Clone, Debug, Serialize)]
pub struct Config {
    pub name: String,
    /// `None` if it is unset or secret.
    pub value: Option<String>,
    /// Where it was set: `topic`, `broker`, `cluster`, `startup` or `default`.
    pub source: &'static str,
    pub read_only: bool,
    pub sensitive: bool,
    pub meaning: String,
}

impl Config {
    /// The configs of a response, the changed ones first.
    pub fn list(results: &[DescribeConfigsResourceResult]) -> Vec<Self> {
        let config = |result: &DescribeConfigsResourceResult| Self {
            name: result.name.to_string(),
            value: result.value.as_ref().map(ToString::to_string),
            source: match result.config_source {
                1 => "topic",
                2 => "broker",
                3 => "cluster",
                4 => "startup",
                _ => "default",
            },
            read_only: result.read_only,
            sensitive: result.is_sensitive,
            meaning: HTML_TAG
                .replace_all(result.documentation.as_deref().unwrap_or_default(), "")
                .into_owned(),
        };
        let mut configs: Vec<Self> = results.iter().map(config).collect();
        configs.sort_by(|a, b| (a.is_default(), &a.name).cmp(&(b.is_default(), &b.name)));
        configs
    }

    pub fn is_default(&self) -> bool {
        self.source == "default"
    }

    /// Its value, if that is a number and not negative.
    pub fn number(&self) -> Option<usize> {
        self.value.as_ref()?.parse().ok()
    }
}

/// The values that differ from the defaults.
pub fn changed(configs: &[Config]) -> BTreeMap<String, Option<String>> {
    configs.iter().filter(|one| !one.is_default()).map(|one| (one.name.clone(), one.value.clone())).collect()
}
