//! The HELP texts of `/metrics`; the coordinator's are described where they are counted. Called by `metrics`.

use std::collections::BTreeSet;

/// Names and sentences.
pub const MEANINGS: &[(&str, &str)] = &[
    ("loggos_agent_brokers_away", "1 while brokers take nothing"),
    ("loggos_agent_bytes_read", "Bytes of the records that inputs gave"),
    ("loggos_agent_faults", "Current problems, which /status lists"),
    ("loggos_agent_files_lost", "Files whose rest was nowhere to be found"),
    ("loggos_agent_files_truncated", "Files that were cut while they were read"),
    ("loggos_agent_in_flight_records", "Records on their way"),
    ("loggos_agent_open_files", "Files that are open"),
    ("loggos_agent_records_acknowledged", "Records that brokers have acknowledged"),
    ("loggos_agent_records_dropped", "Records that a full spool dropped"),
    ("loggos_agent_records_read", "Records that inputs gave"),
    ("loggos_agent_records_refused", "Records that no broker takes"),
    (
        "loggos_agent_records_sent_again",
        "Records sent again because it wasn't known whether they had arrived",
    ),
    ("loggos_agent_records_spooled", "Records that went through the spool"),
    ("loggos_agent_spool_bytes", "Bytes in the spool"),
    ("loggos_agent_unclean_start", "1 when the run before this one was killed"),
    ("loggos_audit_dropped_total", "Audit events that the audit topic will not get"),
    ("loggos_authorization_denials_total", "Operations that were denied"),
    (
        "loggos_authorization_unenforced_denials_total",
        "Requests that open mode served and required mode would deny",
    ),
    (
        "loggos_broker_corrupt_partitions",
        "Partitions whose replica on this broker has corrupt or missing offsets",
    ),
    ("loggos_broker_log_bytes", "Bytes of all logs that this broker keeps"),
    (
        "loggos_broker_log_dir_offline",
        "1 when the disk has failed and nothing is written until it works again",
    ),
    ("loggos_broker_mended", "Repairs of corrupt logs"),
    ("loggos_broker_near_fetches", "Consumers that were sent to a replica in their own rack"),
    ("loggos_broker_partitions", "Partitions of which this broker keeps a replica"),
    ("loggos_broker_partitions_led", "Partitions that this broker leads"),
    ("loggos_broker_scrubbed_bytes", "Bytes of logs that were read again to find damage"),
    ("loggos_build_info", "Always 1; the label is the version that runs"),
    ("loggos_bytes_in_total", "Bytes of the batches that producers wrote to a topic"),
    ("loggos_bytes_out_total", "Bytes of the batches that consumers fetched from a topic"),
    ("loggos_certificate_expires_seconds", "Seconds until the certificate in a listener's keystore expires"),
    ("loggos_client_metric", "The latest value that clients of this id have pushed (KIP-714)"),
    ("loggos_clients", "Connections by the client library that they name"),
    ("loggos_compaction_dirty_bytes", "Bytes of compacted topics that are not compacted yet"),
    ("loggos_compaction_failed_partitions", "Replicas whose last compaction failed"),
    ("loggos_compaction_oldest_dirty_seconds", "Age of the oldest record that is not compacted yet"),
    ("loggos_compaction_passes_total", "Completed compaction passes"),
    ("loggos_compaction_read_bytes_total", "Bytes that the cleaner has read"),
    ("loggos_compaction_reclaimed_bytes_total", "Bytes that compaction has freed"),
    ("loggos_connections", "Connected Kafka clients"),
    ("loggos_connections_refused_total", "Kafka clients that were refused, by reason; the log names them"),
    ("loggos_direct_write_fallbacks_total", "Direct writes that had to go through the page cache"),
    ("loggos_disk_bytes", "The file system of the data directory: its size (total), and what is free of it"),
    ("loggos_disk_fault", "1 while the disk of this role is slow, hung, full or failed"),
    (
        "loggos_elections_total",
        "Elections of partition leaders by this controller: clean, unclean, or with none_left to lead",
    ),
    ("loggos_flushed_bytes_total", "Bytes flushed through the journal, and by syncs that bypass it"),
    ("loggos_group_commit_rounds_total", "Writes that kept committed offsets"),
    ("loggos_group_commits_refused_total", "Commits of offsets that were refused"),
    ("loggos_group_lag_records", "Offsets between a group's commits and the ends of a topic's partitions"),
    ("loggos_group_lag_records_max", "The lag of the partition in which a group lags most"),
    ("loggos_group_lag_seconds", "The age of the oldest record at which a group stands in a topic"),
    ("loggos_group_members", "Members of a group"),
    ("loggos_group_offsets", "Committed offsets of the groups that this broker runs"),
    ("loggos_group_offsets_expired_total", "Offsets that were forgotten because nobody used their group"),
    ("loggos_group_offsets_written_total", "Committed offsets that were written"),
    ("loggos_group_rebalances_total", "Rebalances of a group since this broker became its coordinator"),
    ("loggos_group_stuck", "1 while a group is stuck for this reason; `loggos group describe` explains it"),
    ("loggos_groups", "Consumer groups that this broker runs"),
    (
        "loggos_isr_changes_total",
        "Replicas that this leader removed from an ISR (shrink) or added to one (expand)",
    ),
    (
        "loggos_journal_bypass_threshold_bytes",
        "The backlog from which a log bypasses the journal, as measured",
    ),
    ("loggos_journal_entries", "Entries in one write of the commit journal"),
    (
        "loggos_journal_used_ratio",
        "The share of the commit journal that awaits a checkpoint; at 1, appends wait",
    ),
    ("loggos_journal_write_seconds", "The duration of one flushed write of the commit journal"),
    ("loggos_log_bytes", "Bytes of a topic's logs that this broker keeps"),
    ("loggos_logins_total", "Kafka clients that authenticated, by listener and mechanism"),
    ("loggos_mirror_lag_records", "Records of a partition that aren't mirrored yet"),
    ("loggos_mirror_paused_partitions", "Partitions that are not being mirrored; /status says why"),
    ("loggos_mirror_records_total", "Records that the target has acknowledged"),
    (
        "loggos_partitions",
        "Partitions by state: those that this broker leads, to be summed; no_leader are the cluster's, of which each \
         broker tells",
    ),
    ("loggos_quota_throttles_total", "Requests after which a client was over its quota"),
    ("loggos_records_in_total", "Records that were appended to partitions led here"),
    (
        "loggos_replica_lag_records",
        "Records that the slowest follower lacks, summed over the partitions led here",
    ),
    ("loggos_replication_bytes_in_total", "Bytes that this broker has copied from leaders"),
    ("loggos_replication_bytes_out_total", "Bytes of the batches that followers fetched"),
    ("loggos_request_bytes_total", "Bytes of requests of Kafka clients and other brokers"),
    (
        "loggos_request_seconds",
        "From a request's arrival to its answer; fetches, which wait for records, aren't in it",
    ),
    (
        "loggos_requests_refused_total",
        "Requests that a limit or a setting refused, by error code; the log names the clients",
    ),
    ("loggos_requests_total", "Requests of Kafka clients and other brokers that were answered"),
    ("loggos_response_bytes_total", "Bytes of answers to Kafka clients and other brokers"),
    ("loggos_segment_sync_seconds", "The duration of one write and sync that bypasses the journal"),
    ("loggos_transaction_write_rounds_total", "Batches of transaction state sent to the registry"),
    ("loggos_transaction_writes_total", "Changes of transaction state sent to the registry"),
    ("loggos_transactional_ids", "Transactional ids that this broker coordinates"),
    ("loggos_transactional_ids_evicted_total", "Idle transactional ids that were deleted to make room"),
    ("loggos_transactions_aborted_total", "Transactions aborted by their producer or its successor"),
    ("loggos_transactions_committed_total", "Transactions committed"),
    (
        "loggos_transactions_orphaned_total",
        "Transactions that a partition leader ended because no coordinator would",
    ),
    (
        "loggos_transactions_overdue",
        "Transactions open for longer than transaction.max.timeout.ms in partitions led here",
    ),
    ("loggos_transactions_timed_out_total", "Transactions aborted at their timeout"),
    ("loggos_transactions_unfinished", "Transactions at this coordinator that are ongoing or await markers"),
    (
        "loggos_transactions_unfinished_oldest_seconds",
        "Age of the oldest unfinished transaction at this coordinator",
    ),
    ("process_cpu_seconds_total", "Time that processors worked for this process"),
    ("process_max_fds", "Files and connections that this process may have open"),
    ("process_open_fds", "Files and connections that this process has open"),
    ("process_resident_memory_bytes", "Memory of this process that is in RAM"),
    ("process_start_time_seconds", "When this process began, in seconds since 1970"),
];

/// Registers the texts with the recorder.
pub fn describe() {
    for (name, meaning) in MEANINGS {
        // The recorder keeps one sentence for a name, whatever kind it is of.
        metrics::describe_gauge!(*name, *meaning);
    }
}

/// All names with their texts, for `loggos metrics`.
pub fn list() -> String {
    let all: BTreeSet<_> = MEANINGS.iter().chain(loggos_coordinator::METRICS).collect();
    let width = all.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    all.into_iter().map(|(name, meaning)| format!("{name:width$}  {meaning}\n")).collect()
}

/// Gives counters the suffix `_total`. A released name without it stays too, as an untyped metric.
pub fn suffix_counters(exposition: &str) -> String {
    let family = |text: &str| {
        let counter = text.lines().find_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"));
        match counter.filter(|name| !name.ends_with("_total")) {
            Some(name) => {
                text.replace(&format!("{name} counter"), &format!("{name} untyped"))
                    + &text.replace(name, &format!("{name}_total"))
            }
            None => text.to_owned(),
        }
    };
    exposition.split_inclusive("\n\n").map(family).collect()
}

/// Gives each family of an exposition its HELP line: one without a text gets its name.
pub fn complete(exposition: &str) -> String {
    let described: BTreeSet<&str> = exposition
        .lines()
        .filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' ').map(|(name, _)| name))
        .collect();
    let mut whole = String::with_capacity(exposition.len() + 1024);
    for line in exposition.lines() {
        let family = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' '));
        if let Some((name, _)) = family.filter(|(name, _)| !described.contains(name)) {
            let words = name.trim_start_matches("loggos_").replace('_', " ");
            whole.extend(["# HELP ", name, " ", &words, "\n"]);
        }
        whole.extend([line, "\n"]);
    }
    whole
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_family_is_without_help() {
        let given = "# HELP a What a is\n# TYPE a gauge\na 1\n\n# TYPE loggos_new_total counter\nloggos_new_total 2\n";
        let whole = complete(given);
        assert_eq!(
            whole,
            given.replace("# TYPE loggos_new", "# HELP loggos_new_total new total\n# TYPE loggos_new")
        );
    }

    #[test]
    fn a_counter_without_the_suffix_gets_both_names() {
        let suffixed = "# TYPE ab_total counter\nab_total 2\n\n";
        assert_eq!(
            suffix_counters("# TYPE ab counter\nab 2\n\n"),
            format!("# TYPE ab untyped\nab 2\n\n{suffixed}")
        );
        assert_eq!(suffix_counters(suffixed), suffixed);
    }

    #[test]
    fn each_name_has_one_sentence() {
        assert!(MEANINGS.is_sorted_by(|one, other| one.0 < other.0), "sorted, each once");
    }
}
