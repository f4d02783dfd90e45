//! `loggos tier status`.

use std::collections::BTreeMap;
use std::io::{self, Write};

use loggos_client::admin::ConfigOwner;
use loggos_inspect::model::hosts::Hosts;
use loggos_inspect::model::humanize::{self, count, elapsed, joined};
use loggos_inspect::model::tier::{TierBytes, Tiering};
use loggos_inspect::{Finding, Inspector, warn_of_hidden_topics};
use loggos_protocol::ids::{Timestamp, TopicName};
use loggos_protocol::tiering::{StoreFacts, TierQuery};
use loggos_runtime::exit::Failure;
use loggos_runtime::options::Bootstrap;
use loggos_runtime::{table, terminal};
use serde_json::{Value, json};

pub(super) const UNUSED: &str =
    "no broker reports a tier: none has --tier or a tiered topic, or you may not describe the cluster";
const ENABLE: &str = "remote.storage.enable";

struct Status {
    now: Timestamp,
    tiering: Tiering,
    /// Each tiered topic with its number of partitions.
    tiered: BTreeMap<TopicName, usize>,
    /// The topics that a restore would bring back empty.
    untiered: Vec<TopicName>,
    findings: Vec<Finding>,
}

pub(super) async fn run(bootstrap: &Bootstrap, is_json: bool) -> Result<(), Failure> {
    let collect = async |inspector: &Inspector| Ok(Status::collect(inspector).await);
    let cluster = bootstrap.cluster().await?;
    let status = Inspector::collect(&cluster, collect).await?;
    let store = status.tiering.store().ok_or_else(|| Failure::failed(UNUSED))?;

    warn_of_hidden_topics(&cluster, None, "they are left out").await;
    if is_json {
        return loggos_runtime::json::print(&status.to_json(store));
    }
    Ok(status.print(&mut terminal::stdout(), store)?)
}

impl Status {
    async fn collect(inspector: &Inspector) -> Self {
        let topics = inspector.metadata.topics.iter().filter(|(_, topic)| !topic.internal);
        let owners: Vec<_> = topics.clone().map(|(name, _)| ConfigOwner::Topic(name.clone())).collect();
        let configs = inspector.configs(&owners, &[ENABLE]).await;
        let tiering = inspector.tiering(&TierQuery::partitions_of(None)).await;

        let mut tiered = BTreeMap::new();
        let mut untiered = Vec::new();
        for (name, topic) in topics {
            // A tiered topic whose leaders are down reports nothing.
            let enable = configs.get(name.as_str()).and_then(|configs| configs.first()?.value.as_deref());
            if enable.map_or_else(|| tiering.topics.contains_key(name), |enable| enable == "true") {
                tiered.insert(name.clone(), topic.partitions.len());
            } else {
                untiered.push(name.clone());
            }
        }
        Self {
            now: inspector.now,
            findings: tiering.findings(&Hosts::default(), inspector.now),
            tiering,
            tiered,
            untiered,
        }
    }

    /// `None` unless all leaders have responded.
    fn bytes_of(&self, topic: &TopicName) -> Option<TierBytes> {
        let known =
            self.tiering.topics.get(topic).filter(|known| Some(&known.len()) == self.tiered.get(topic));
        known.map(|known| TierBytes::of(known.values()))
    }

    fn to_json(&self, store: &StoreFacts) -> Value {
        let topics = self.tiered.keys().map(|name| {
            (name, json!({ "bytes": self.bytes_of(name), "partitions": self.tiering.topics.get(name) }))
        });
        json!({
            "store": store.url,
            "last_exact_snapshot": self.tiering.last_exact_snapshot(),
            "exact_age_ms": store.exact_until.map(|until| humanize::elapsed_ms(until, self.now).max(0)),
            "brokers": self.tiering.brokers,
            "topics": topics.collect::<BTreeMap<_, _>>(),
            "restored_empty": self.untiered,
            "findings": self.findings,
        })
    }

    fn print(&self, out: &mut impl Write, store: &StoreFacts) -> io::Result<()> {
        let place = if store.is_in_data_dir { " (in the data directory, so it is no backup)" } else { "" };
        writeln!(out, "store {}{place}", store.url)?;
        match self.tiering.last_exact_snapshot() {
            Some(last) => {
                let age = elapsed(last.time, self.now);
                let until = elapsed(store.exact_until.unwrap_or(last.time), self.now);
                writeln!(out, "last exact snapshot {}: taken {age} ago, current {until} ago", last.number)?;
            }
            None => writeln!(out, "no exact snapshot yet")?,
        }
        if let Some(oldest) = store.snapshots.first() {
            let kept = count(store.snapshots.len(), "snapshot");
            let age = elapsed(oldest.time, self.now);
            writeln!(out, "{kept} kept, the oldest taken {age} ago")?;
        }
        store.snapshot_problems.iter().try_for_each(|problem| writeln!(out, "last round: {problem}"))?;

        let size = |bytes: u64| humanize::bytes(bytes as f64);
        let mut rows = vec![["broker", "ownership", "backlog"].map(str::to_owned)];
        rows.extend(self.tiering.brokers.iter().map(|(id, store)| {
            let other = if store.refusal.is_some() { "refused" } else { "unchecked" };
            [
                id.to_string(),
                if store.is_owner { "owner" } else { other }.to_owned(),
                size(store.backlog_bytes),
            ]
        }));
        writeln!(out)?;
        table::print(out, &rows)?;

        let mut rows = vec![["topic", "partitions", "tiered", "local", "backlog"].map(str::to_owned)];
        rows.extend(self.tiered.iter().map(|(name, partitions)| {
            let sizes = self
                .bytes_of(name)
                .map(|sum| [sum.tiered_bytes, sum.local_bytes, sum.backlog_bytes].map(size));
            let [tiered, local, backlog] = sizes.unwrap_or_else(|| ["?"; 3].map(str::to_owned));
            [name.to_string(), partitions.to_string(), tiered, local, backlog]
        }));
        writeln!(out)?;
        table::print(out, &rows)?;

        if !self.untiered.is_empty() {
            writeln!(out)?;
            writeln!(out, "not tiered, so a restore brings them back empty: {}", joined(&self.untiered))?;
        }
        for finding in &self.findings {
            writeln!(out)?;
            writeln!(out, "{}", finding.message)?;
            writeln!(out, "-> {}", finding.remedy)?;
        }
        Ok(())
    }
}
