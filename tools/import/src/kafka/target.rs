//! Writes one broker's directories: its logs, the registry, and what its first start must check.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::FileExt;

use loggos_config::keys::topic::retention_ms;
use loggos_config::{BrokerConfig, ConfigSources, Configs, TopicConfig};
use loggos_log::import::{self, ImportedLog, KafkaBatches, KafkaPartition, LogDirImport};
use loggos_protocol::ids::{BrokerId, TopicId};
use loggos_protocol::registry::path;
use loggos_runtime::options::now;
use loggos_runtime::progress;
use loggos_storage::disk::FsDisk;

use super::error::Error;
use super::first_start::Findings;
use super::layout::{LOG_DIR, Layout};
use super::parts::{Manifest, Part};
use super::plan::{Plan, is_internal};
use super::registry::Registry;
use super::sources::Sources;
use crate::fingerprint::Fingerprint;
use crate::seed;
use crate::staging::Staging;

/// A node must fit into a frame of ZooKeeper's protocol, with its path.
const NODE_BYTES_MAX: usize = 1_000_000;
/// Generated broker ids are this plus the version of `/brokers/seqid`.
const RESERVED_BROKER_IDS: i32 = 1000;

/// What was written.
pub struct Written {
    pub layout: Layout,
    pub logs: Vec<ImportedLog>,
    pub registry: Registry,
    pub findings: Findings,
}

pub fn registry(plan: &Plan) -> Result<Registry, Error> {
    let registry = Registry::new(plan);
    if let Some((path, _)) = registry.nodes.iter().find(|(_, data)| data.len() > NODE_BYTES_MAX) {
        return Err(Error::TooLarge(path.clone()));
    }
    Ok(registry)
}

pub fn write(
    layout: Layout,
    copies: bool,
    sources: &Sources,
    plan: &Plan,
    me: BrokerId,
) -> Result<Written, Error> {
    let data_dir = &layout.data_dir;
    let mut registry = registry(plan)?;
    let fingerprint = Fingerprint::of(&sources.log_dirs).map_err(Error::io(data_dir))?;
    let staging = Staging::begin(data_dir, &sources.dirs)?;

    let import = LogDirImport {
        broker_id: me,
        cluster_id: plan.cluster_id.clone(),
        directory_id: None,
        partitions: own_partitions(sources, plan, me, &mut registry.left_behind),
        copies,
        now: now(),
    };
    let (logs, parts) = write_logs(&layout, &staging, &import)?;

    for ((_, source), log) in import.partitions.iter().zip(&logs) {
        let name = format!("{}-{}", source.topic, source.partition);
        let known = plan.metadata.topics[&source.topic].partitions[&source.partition].leader_epoch;
        if let Some(epoch) = log.last_epoch.filter(|epoch| *epoch > known) {
            return Err(Error::OldMetadata(name, epoch, known));
        }
        if log.torn_bytes > 0 {
            registry
                .left_behind
                .insert(format!("{} bytes of a torn write at the end of {name}", log.torn_bytes));
        }
    }

    let brokers = plan.brokers();
    let metadata = &plan.metadata;
    let has_password = |configs: &&Configs| configs.keys().any(|key| key.starts_with("SCRAM-"));
    let findings = Findings {
        acls: metadata.acls.values().map(BTreeSet::len).sum(),
        users: metadata.client_configs.values().filter(has_password).count(),
        first_broker: brokers.first().copied().filter(|first| *first != me),
        old_topics: old_topics(plan, &import),
        trusts_kafkas_file: true,
        restrictions: [path::ALL_BROKERS, &me.to_string()]
            .into_iter()
            .filter_map(|name| plan.restrictions.get(name).cloned())
            .flatten()
            .collect(),
    };
    findings.write(staging.path()).map_err(Error::io(data_dir))?;

    let generated = brokers.last().map_or(0, |last| last.raw().saturating_sub(RESERVED_BROKER_IDS).max(0));
    seed::write_nodes(staging.path(), std::mem::take(&mut registry.nodes), &[(path::SEQID, generated)])?;
    fingerprint.write(staging.path()).map_err(Error::io(data_dir))?;

    // Kafka may have been started while its files were being read.
    sources.check_stopped()?;

    // A commit that fails may still have taken effect, so from here on the parts must stay.
    parts.into_iter().for_each(Part::keep);
    staging.commit()?;
    Ok(Written { layout, logs, registry, findings })
}

/// Writes all log directories. Returns the logs in the order of the partitions, and the directories that
/// `staging` doesn't cover.
fn write_logs(
    layout: &Layout,
    staging: &Staging,
    whole: &LogDirImport,
) -> Result<(Vec<ImportedLog>, Vec<Part<'static>>), Error> {
    let Layout { data_dir, log_dirs } = layout;
    let manifest =
        Manifest { began_ms: whole.now.raw(), data_dir: data_dir.clone(), log_dirs: log_dirs.clone() };
    let homes = layout.place(whole.partitions.iter().map(|(_, source)| source));
    let staged = staging.path().join(LOG_DIR);
    let bar = progress::partitions(homes.len() as u64);

    let mut logs = BTreeMap::<usize, ImportedLog>::new();
    let mut parts = Vec::new();
    for (index, dir) in log_dirs.iter().enumerate() {
        let positions = Vec::from_iter((0..homes.len()).filter(|at| homes[*at] == index));
        let partitions = positions.iter().map(|at| whole.partitions[*at].clone()).collect();
        let directory_id = (log_dirs.len() > 1).then(|| format!("import-{}-{index}", manifest.began_ms));
        let share = LogDirImport { partitions, directory_id, cluster_id: whole.cluster_id.clone(), ..*whole };
        let done_before = logs.len();
        let advance = |done: usize| bar.set_position((done_before + done) as u64);

        let imported = if *dir == data_dir.join(LOG_DIR) {
            let imported = import::import(&FsDisk, &staged, &share, &advance)?;
            if !layout.is_default() {
                manifest.label(&FsDisk, &staged, index).map_err(Error::io(dir))?;
            }
            imported
        } else {
            let part = Part::begin(&FsDisk, &manifest, index)?;
            let imported = import::import(&FsDisk, &part.work_dir(), &share, &advance)?;
            part.publish().map_err(Error::io(dir))?;
            parts.push(part);
            imported
        };
        logs.extend(positions.into_iter().zip(imported));
    }

    if !layout.is_default() {
        fs::create_dir_all(&staged).map_err(Error::io(data_dir))?;
        manifest.write(staging.path()).map_err(Error::io(data_dir))?;
    }
    Ok((logs.into_values().collect(), parts))
}

/// The directories that the metadata assigns to this broker. It names the others in `left_behind`.
pub fn own_partitions(
    sources: &Sources,
    plan: &Plan,
    me: BrokerId,
    left_behind: &mut BTreeSet<String>,
) -> Vec<(TopicId, KafkaPartition)> {
    let local = &sources.local[&me];
    let broker = dynamic_configs(plan, me);
    let mut own = Vec::new();
    left_behind.extend(local.skipped.iter().map(|dir| format!("{}, which is no replica", dir.display())));

    for source in local.partitions.iter().filter(|source| !is_internal(source.topic.as_str())) {
        let topic = plan.metadata.topics.get(&source.topic).filter(|topic| {
            let is_assigned =
                topic.partitions.get(&source.partition).is_some_and(|one| one.replicas.contains(&me));
            is_assigned && source.topic_id.is_none_or(|id| id == topic.id())
        });
        let Some(topic) = topic else {
            let dir = source.dir.display();
            left_behind.insert(format!("{dir}, which the metadata does not assign to broker {me}"));
            continue;
        };

        let is_compacted = source.is_compacted || topic_config(plan, source, &broker).cleanup_policy.compact;
        own.push((topic.id(), KafkaPartition { is_compacted, ..source.clone() }));
    }
    own
}

fn dynamic_configs(plan: &Plan, me: BrokerId) -> BrokerConfig {
    let of = |name: &str| plan.metadata.broker_configs.get(name).cloned().unwrap_or_default();
    let broker = of(&me.to_string());
    let cluster_default = of(path::ALL_BROKERS);
    BrokerConfig::new(ConfigSources { broker, cluster_default, ..ConfigSources::default() })
}

fn topic_config(plan: &Plan, source: &KafkaPartition, broker: &BrokerConfig) -> TopicConfig {
    TopicConfig::new(
        plan.metadata.topic_configs.get(source.topic.as_str()).unwrap_or(&Configs::new()),
        broker,
    )
}

/// The topics whose oldest segment proves a static retention above the default, which would delete it.
fn old_topics(plan: &Plan, import: &LogDirImport) -> Vec<String> {
    let broker = dynamic_configs(plan, import.broker_id);
    let mut old = BTreeSet::new();
    if retention_ms.synonyms.iter().any(|key| broker.sources().is_set(key)) {
        return Vec::new();
    }

    for (_, source) in &import.partitions {
        let name = source.topic.as_str();
        let config = topic_config(plan, source, &broker);
        let has_own =
            plan.metadata.topic_configs.get(name).is_some_and(|own| own.contains_key(retention_ms.name));
        let Some(retention) = config.retention_ms else { continue };
        if has_own || !config.cleanup_policy.delete {
            continue;
        }

        let expired = 0..import.now.raw().saturating_sub(retention);
        if !old.contains(name) && oldest_segment_time(source).is_some_and(|time| expired.contains(&time)) {
            old.insert(name);
        }
    }
    old.into_iter().map(str::to_owned).collect()
}

/// The greatest timestamp in the first segment's time index, or else that of its first batch.
fn oldest_segment_time(source: &KafkaPartition) -> Option<i64> {
    /// A timestamp and a relative offset.
    const ENTRY_BYTES: u64 = 12;
    let indexed = || -> Option<i64> {
        let paths = fs::read_dir(&source.dir).ok()?.flatten().map(|entry| entry.path());
        let first =
            paths.filter(|path| path.extension().is_some_and(|extension| extension == "log")).min()?;
        let index = fs::File::open(first.with_extension("timeindex")).ok()?;
        let mut time = [0; 8];
        index.read_exact_at(&mut time, index.metadata().ok()?.len().checked_sub(ENTRY_BYTES)?).ok()?;
        // An index that was not closed ends with zeros.
        Some(i64::from_be_bytes(time)).filter(|time| *time > 0)
    };
    indexed().or_else(|| {
        let first = KafkaBatches::of_dir(&FsDisk, &source.dir, source.log_start).ok()?.next()?.ok()?;
        Some(first.header.max_timestamp.raw())
    })
}
