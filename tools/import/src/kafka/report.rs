//! Tells what was imported, what was left behind, and how to start.

use std::io::{self, Write};
use std::path::Path;

use loggos_log::import::ImportedLog;
use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_protocol::internal::SCHEMAS_TOPIC;
use loggos_runtime::terminal;

use super::parts::flag_value;
use super::plan::{Plan, listed};
use super::target::Written;

pub fn print(data_dir: &Path, plan: &Plan, me: BrokerId, written: &Written) -> io::Result<()> {
    let Written { logs, registry, findings, .. } = written;
    let mebibytes =
        |bytes: fn(&ImportedLog) -> u64| logs.iter().map(bytes).sum::<u64>() as f64 / f64::from(1 << 20);
    let linked = mebibytes(|log| log.linked_bytes);
    let copied = mebibytes(|log| log.copied_bytes);
    let configs = plan.metadata.client_configs.values().flat_map(|configs| configs.keys());
    let quotas = configs.filter(|key| loggos_protocol::quota::QuotaType::from_key(key).is_some()).count();
    let brokers = plan.brokers();
    let controllers = &plan.metadata.controllers;
    let is_controller = controllers.contains(&me) && !brokers.contains(&me) && !brokers.is_empty();
    let role = if is_controller { "controller" } else { "broker" };

    let mut out = terminal::stdout();
    writeln!(out, "Imported {role} {me} of cluster {} into {}:", plan.cluster_id, data_dir.display())?;
    writeln!(out, "  topics:            {}", plan.metadata.topics.len())?;
    writeln!(
        out,
        "  replicas here:     {} ({linked:.1} MiB hard-linked, {copied:.1} MiB copied)",
        logs.len()
    )?;
    writeln!(out, "  groups:            {}", registry.groups)?;
    writeln!(
        out,
        "  transactional ids: {} ({} unfinished)",
        plan.transactions.len(),
        registry.unfinished.len()
    )?;
    writeln!(out, "  ACLs:              {}", findings.acls)?;
    writeln!(out, "  SCRAM users:       {}", findings.users)?;
    writeln!(out, "  quotas:            {quotas}")?;

    if !registry.left_behind.is_empty() {
        writeln!(out, "Left behind:")?;
        registry.left_behind.iter().try_for_each(|note| writeln!(out, "  {note}"))?;
    }
    if let Some(warning) = registry.offsets_warning() {
        writeln!(out, "{warning}")?;
    }
    print_next_steps(&mut out, data_dir, plan, me, written)
}

fn print_next_steps(
    out: &mut impl Write,
    data_dir: &Path,
    plan: &Plan,
    me: BrokerId,
    written: &Written,
) -> io::Result<()> {
    let controllers = &plan.metadata.controllers;
    let findings = &written.findings;
    let is_cluster = plan.brokers().iter().chain(controllers).any(|node| *node != me);
    // KRaft's file names the ensemble's servers.
    let servers = if is_cluster && controllers.is_empty() { " --servers HOST,HOST,HOST" } else { "" };
    let layout = &written.layout;
    let log_dirs = if layout.is_default() {
        String::new()
    } else {
        format!(" --log-dirs {}", flag_value(&layout.log_dirs))
    };

    writeln!(
        out,
        "Kafka's directories don't hold its listeners, authorizer or default retention. Start with its file:"
    )?;
    writeln!(
        out,
        "  loggos serve --config server.properties --data-dir {}{log_dirs}{servers}",
        data_dir.display()
    )?;
    if is_cluster {
        writeln!(
            out,
            "Import every broker and controller before you start one. All need the same --servers or voters."
        )?;
    }

    let has_logs_in_place = layout.log_dirs.iter().any(|dir| dir.with_file_name("meta.properties").exists());
    if has_logs_in_place || data_dir.join("meta.properties").exists() {
        writeln!(out, "Kafka starts here again only after you have moved the directories of Loggos away.")?;
    }
    if findings.acls > 0 {
        writeln!(
            out,
            "The ACLs are enforced only with authorizer.class.name or --secure. Keep super.users too."
        )?;
    }
    if findings.users > 0 {
        writeln!(out, "The passwords are required only on SASL listeners or with --secure.")?;
    }
    if plan.metadata.topics.contains_key(&TopicName::from(SCHEMAS_TOPIC)) {
        writeln!(
            out,
            "The schemas in _schemas are served read-only, with their ids. To replace the old schema registry, \
             stop it and run `loggos schema adopt`."
        )?;
    }
    if !findings.old_topics.is_empty() {
        let topics = listed(&findings.old_topics);
        writeln!(
            out,
            "{topics} have records older than 7 days, which a server.properties without a retention deletes."
        )?;
    }
    Ok(())
}
