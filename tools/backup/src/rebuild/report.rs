//! Shows what a rebuild brings back, and what is gone.

use std::io::Write;

use loggos_protocol::internal::SCHEMAS_TOPIC;
use loggos_runtime::exit::Failure;
use loggos_runtime::{table, terminal};

use super::nodes::NOBODY;
use super::plan::{Partition, Plan, Topic};
use crate::restore::error::some_of;

const CONSEQUENCES: [&str; 5] = [
    "A topic's last partitions are missing unnoticed if only another server has them, so check these numbers.",
    "Gone: the configs of topics, brokers and groups, users, ACLs, quotas, groups' offsets, and transactions.",
    "Open transactions will be aborted. Consumers start where their auto.offset.reset says.",
    "All topics get retention.ms=-1, retention.bytes=-1 and cleanup.policy=delete, so disks fill until you change that.",
    "No topic is tiered. An old --tier store stays untouched for `loggos restore`, and gets no new backups.",
];

pub fn print(plan: &Plan) -> Result<(), Failure> {
    let brokers = Vec::from_iter(plan.brokers.keys().map(ToString::to_string)).join(", ");
    writeln!(terminal::stdout(), "Cluster {}, brokers: {brokers}", plan.cluster_id)?;
    writeln!(terminal::stdout(), "If it had other brokers, stop here and add their summaries.")?;

    let rows = plan.topics.iter().map(|(name, topic)| {
        let factor = topic.partitions.values().map(|partition| partition.replicas.len()).max();
        let lengths = topic.partitions.values().map(|one| one.end.raw().saturating_sub(one.start.raw()));
        [
            name.to_string(),
            topic.id.to_string(),
            topic.partitions.len().to_string(),
            factor.unwrap_or(0).to_string(),
            lengths.fold(0, i64::saturating_add).to_string(),
        ]
    });
    table::show(["TOPIC", "ID", "PARTITIONS", "REPLICAS", "OFFSETS"], rows)?;

    let mut out = terminal::stdout();
    for line in CONSEQUENCES {
        writeln!(out, "{line}")?;
    }
    for note in notes(plan) {
        writeln!(out, "{note}")?;
    }
    Ok(())
}

fn notes(plan: &Plan) -> Vec<String> {
    let topics = |is_meant: fn(&Topic) -> bool| {
        some_of(plan.topics.iter().filter(|(_, topic)| is_meant(topic)).map(|(name, _)| name))
    };
    let partitions = |is_meant: fn(&Partition) -> bool| {
        let mut names = Vec::new();
        for (name, topic) in &plan.topics {
            let meant = topic.partitions.iter().filter(|(_, partition)| is_meant(partition));
            names.extend(meant.map(|(number, _)| format!("{name}-{number}")));
        }
        some_of(names)
    };

    let lists = [
        ("These have replicas that are behind, which can't lead until they catch up", partitions(is_behind)),
        ("These have no intact replica, and may lack records", partitions(|one| one.is_corrupt)),
        (
            "These begin after offset 0; earlier records were deleted or tiered",
            partitions(|one| one.start.raw() > 0),
        ),
        ("These were compacted; set cleanup.policy=compact again", topics(|topic| topic.is_compacted)),
        (
            "These were set aside, and may have been deleted; --skip-topic leaves them out",
            topics(|one| one.is_stray),
        ),
    ];
    let mut notes = Vec::new();
    for (what, names) in lists {
        if !names.is_empty() {
            notes.push(format!("{what}: {names}"));
        }
    }

    for (name, id) in &plan.displaced {
        let chosen = plan.topics[name].id;
        notes.push(format!(
            "Another topic {name}, with id {id}, stays on disk; --skip-topic {chosen} takes it instead"
        ));
    }
    if plan.topics.keys().any(|name| name.as_str() == SCHEMAS_TOPIC) {
        notes.push("The schemas are read-only until `loggos schema adopt`.".to_owned());
    }
    if plan.security.is_required {
        notes.push(
            "The cluster stays secured, and only its servers and super.users have rights. Revoked client certificates \
             are valid again."
                .to_owned(),
        );
    }
    if plan.enforces_acls {
        notes
            .push(format!("ACLs for {NOBODY} keep resources closed despite allow.everyone.if.no.acl.found."));
    }
    notes
}

fn is_behind(partition: &Partition) -> bool {
    partition.isr.len() < partition.replicas.len()
}
