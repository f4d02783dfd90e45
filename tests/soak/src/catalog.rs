//! The tests of `make soak` and `make chaos`. A new simulation needs one row.

use std::time::Duration;

use Binary::{Lib, Test};

pub struct Entry {
    /// For `ONLY` and the report.
    pub name: &'static str,
    /// Its share of the time of the real servers, or of the rest.
    pub weight: u32,
    pub binary: Binary,
    /// A simulation's full name; for the other kinds, a part of their tests' names.
    pub test: &'static str,
    pub kind: Kind,
}

impl Entry {
    /// Whether it is the server simulation, which runs the server's binary.
    pub fn has_real_servers(&self) -> bool {
        self.binary == SERVERS
    }
}

/// A package's unit tests, or one of its test targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Binary {
    Lib(&'static str),
    Test(&'static str, &'static str),
}

type Variables = &'static [(&'static str, &'static str)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A test that calls `Seeds::run`, and so takes seeds for as long as its turn lasts.
    Simulation,
    /// All tests of a binary, once with a fresh `PROPTEST_RNG_SEED`.
    Properties,
    /// Real servers, once with a fresh seed. It is planned with `seconds`, and `variables` keep it short.
    Round { seconds: u64, variables: Variables },
}

impl Kind {
    /// How long a turn is planned to take.
    pub const fn turn(self) -> Duration {
        Duration::from_secs(match self {
            Self::Simulation => 2,
            Self::Properties => 1,
            Self::Round { seconds, .. } => seconds,
        })
    }
}

const fn simulation(name: &'static str, weight: u32, binary: Binary, test: &'static str) -> Entry {
    Entry { name, weight, binary, test, kind: Kind::Simulation }
}

const fn properties(package: &'static str) -> Entry {
    Entry { name: package, weight: 1, binary: Lib(package), test: "", kind: Kind::Properties }
}

const fn round(
    name: &'static str,
    weight: u32,
    seconds: u64,
    test: &'static str,
    variables: Variables,
) -> Entry {
    Entry { name, weight, binary: E2E, test, kind: Kind::Round { seconds, variables } }
}

const CLUSTER: Binary = Test("loggos-broker", "cluster_sim");
const CONTROL: Binary = Test("loggos-control", "integration");
pub const E2E: Binary = Test("loggos", "e2e");
const LOG: Binary = Test("loggos-log", "integration");
/// Its tests run the server's binary.
pub const SERVERS: Binary = Lib("loggos-server-sim");
const SHARE: Binary = Test("loggos-share", "integration");
const THREADS: Binary = Test("loggos-log", "thread_sim");

#[rustfmt::skip]
pub const SOAK: &[Entry] = &[
    simulation("servers", 25, SERVERS, "system_tests::real_servers_keep_their_promises"),
    simulation("servers-twice", 1, SERVERS, "system_tests::real_servers_make_the_same_calls_twice"),
    simulation("servers-mishaps", 16, SERVERS, "system_tests::real_servers_lose_no_record_in_a_mishap"),
    simulation("servers-removed-nodes", 3, SERVERS, "system_tests::real_servers_keep_the_records_of_removed_nodes"),
    simulation("servers-lost-founder", 3, SERVERS, "system_tests::real_servers_keep_the_default_of_a_lost_founder"),
    simulation("servers-copied-cluster", 2, SERVERS, "system_tests::real_servers_elect_the_longest_copy_after_a_restore"),
    simulation("servers-full-links", 3, SERVERS, "system_tests::real_servers_lose_no_record_on_a_full_link"),
    simulation("servers-networks", 7, SERVERS, "system_tests::real_servers_go_on_during_a_network_fault"),
    simulation("servers-health", 4, SERVERS, "system_tests::real_servers_are_green_only_while_they_work"),
    simulation("cluster", 60, CLUSTER, "drawn_configs_and_faults_lose_nothing_with_many_seeds"),
    simulation("cluster-twice", 4, CLUSTER, "a_seed_gives_the_same_trace_twice"),
    simulation("queues", 12, CLUSTER, "queue::every_record_of_a_queue_is_accounted_for"),
    simulation("queues-by-key", 12, CLUSTER, "queue::a_queue_keeps_the_order_of_each_key"),
    simulation("threads", 60, THREADS, "no_thread_gets_stuck_and_nothing_is_lost_with_many_seeds"),
    simulation("threads-twice", 4, THREADS, "a_seed_gives_the_same_schedule_twice"),
    simulation("ensemble", 60, Test("loggos-coordinator", "sim"), "every_invariant_holds_with_many_seeds"),
    simulation("transactions", 12, Test("loggos-broker", "transaction_sim"), "every_record_is_copied_exactly_once_with_many_seeds"),
    simulation("journal", 6, Test("loggos-storage", "journal_crash"), "a_crash_at_any_step_loses_nothing_acknowledged"),
    simulation("log", 12, LOG, "log_crash::a_crash_at_any_step_loses_nothing_flushed_with_many_seeds"),
    simulation("many-logs", 8, LOG, "log_crash::many_logs::a_crash_or_a_kill_at_any_step_loses_nothing_flushed_with_many_seeds"),
    simulation("compaction", 6, LOG, "log_crash::compaction::replicas_that_clean_by_themselves_keep_the_invariants"),
    simulation("corruption", 6, LOG, "log_crash::corruption::any_corruption_is_noticed_and_repaired"),
    simulation("producer-state", 4, Lib("loggos-log"), "transaction_tests::the_state_is_that_of_a_scan_through_truncations_and_crashes"),
    simulation("custody", 2, Lib("loggos-broker"), "lifecycle::completeness::tests::no_replica_leads_without_its_records_and_each_returns_with_its_disk"),
    simulation("balancer", 8, CONTROL, "balancer_sim::the_balancer_loses_nothing_and_converges_with_many_seeds"),
    simulation("planner", 2, Lib("loggos-planner"), "tests::properties::the_planner_ends_and_does_no_harm"),
    simulation("classic-groups", 2, CONTROL, "group_sim::classic_generations_have_one_owner_per_partition_with_many_seeds"),
    simulation("mixed-groups", 4, CONTROL, "group_sim::groups_of_mixed_protocols_stabilize_with_many_seeds"),
    simulation("paused-groups", 2, CONTROL, "group_sim::no_commit_from_before_a_reset_takes_effect_after_it"),
    simulation("streams-groups", 2, CONTROL, "streams_groups::sim::tasks_are_revoked_before_they_are_granted_and_all_get_assigned"),
    simulation("group-commits", 2, CONTROL, "group_ownership_sim::commits_that_race_with_rebalances_cause_no_other_errors"),
    simulation("group-ownership", 4, CONTROL, "group_ownership_sim::rival_brokers_and_lost_responses_lose_no_commit_and_repeat_no_generation"),
    simulation("classic-requests", 2, CONTROL, "inconsistent_requests::groups::a_classic_group_survives"),
    simulation("consumer-requests", 2, CONTROL, "inconsistent_requests::groups::a_consumer_group_survives"),
    simulation("streams-requests", 2, CONTROL, "inconsistent_requests::groups::a_streams_group_survives"),
    simulation("share-requests", 2, CONTROL, "inconsistent_requests::groups::a_share_group_survives"),
    simulation("migration-requests", 2, CONTROL, "inconsistent_requests::groups::a_group_in_migration_survives"),
    simulation("mixed-requests", 2, CONTROL, "inconsistent_requests::groups::a_group_with_clients_of_all_protocols_survives"),
    simulation("transaction-requests", 2, CONTROL, "inconsistent_requests::transactions::a_transactional_id_survives"),
    simulation("transaction-panics", 2, CONTROL, "inconsistent_requests::transactions::a_panic_in_any_step_loses_no_response_and_no_transaction"),
    simulation("delivery", 4, SHARE, "delivery_sim::no_invariant_breaks"),
    simulation("delivery-by-key", 4, SHARE, "delivery_sim::no_invariant_breaks_with_order_by_key"),
    simulation("delivery-requests", 2, SHARE, "inconsistent_requests::a_share_partition_survives"),
    simulation("tier-operator", 4, Lib("loggos-tier"), "operator_sim::what_is_promised_is_restored_and_all_that_is_missing_is_listed"),
    simulation("client", 8, Lib("loggos-client"), "simulation::storm::nothing_is_skipped_and_no_partition_has_two_owners"),
    simulation("client-rebalances", 2, Lib("loggos-client"), "consumer::streams::rebalance_sim::each_partition_has_one_owner_and_no_offset_goes_back_with_many_seeds"),
    simulation("client-cache", 2, Test("loggos-client", "lock_service"), "histories::histories_are_linearizable"),
    simulation("ledger", 4, Lib("loggos-coordinator"), "ledger::tests::what_was_acknowledged_survives_a_crash_at_every_step"),
    simulation("tls-upgrade", 1, Lib("loggos-coordinator"), "peer::exchange::simulation::an_updated_ensemble_changes_to_tls_without_disconnecting_a_server_and_takes_back_an_empty_one"),
    simulation("secret-exchange", 1, Lib("loggos-coordinator"), "peer::exchange::simulation::a_secured_ensemble_forms_with_one_secret_and_never_shares_it_afterwards"),
    simulation("agent", 4, Lib("loggos-agent"), "tail::tests::histories::every_line_arrives_once_and_in_order_whatever_rotation_does"),
    simulation("mirror", 1, Lib("loggos-mirror"), "decision::tests::histories_of_kills_expired_origins_and_reversals_keep_the_rules"),
    properties("loggos-agent"),
    properties("loggos-broker"),
    properties("loggos-budget"),
    properties("loggos-client"),
    properties("loggos-clock"),
    properties("loggos-config"),
    properties("loggos-console"),
    properties("loggos-control"),
    properties("loggos-coordinator"),
    properties("loggos-import"),
    properties("loggos-inspect"),
    properties("loggos-limits"),
    properties("loggos-load"),
    properties("loggos-log"),
    properties("loggos-mirror"),
    properties("loggos-planner"),
    properties("loggos-protocol"),
    properties("loggos-registry"),
    properties("loggos-runtime"),
    properties("loggos-scheduler"),
    properties("loggos-search"),
    properties("loggos-storage"),
    properties("loggos-tools"),
    properties("loggos-translate"),
    properties("loggos-trust"),
    Entry { name: "decoders", binary: Test("loggos-protocol", "integration"), ..properties("loggos-protocol") },
    Entry { name: "schemas", binary: Test("loggos-schema", "schemas"), ..properties("loggos-schema") },
];

const FAULTS: Variables = &[("LOGGOS_CHAOS_SECONDS", "40"), ("LOGGOS_CHAOS_FAULTS", "drawn")];

#[rustfmt::skip]
pub const CHAOS: &[Entry] = &[
    round("three-servers", 20, 120, "chaos_of_three_servers", FAULTS),
    round("five-servers", 8, 150, "chaos_of_five_servers", FAULTS),
    round("tiered", 8, 150, "chaos_of_tiered_topics", FAULTS),
    round("transactions", 4, 150, "a_transactional_copy_is_exact_under_faults", FAULTS),
    round("compacted-transactions", 3, 150, "a_transactional_copy_is_exact_on_compacted_topics", FAULTS),
    round("groups", 4, 120, "groups_of_every_kind_lose_nothing", &[("LOGGOS_GROUP_CHAOS_SECONDS", "40")]),
    round("short-pauses", 2, 120, "chaos::short_pauses::", &[]),
    round("kills", 1, 120, "chaos::kill_under_load::", &[]),
    round("power-cuts", 2, 180, "chaos::power_cut_", &[]),
    round("journal-bypass", 1, 90, "chaos::journal_bypass_as_root::", &[]),
    round("full-disks", 2, 90, "a_deletion_frees_full_disks", &[]),
    round("hung-disks", 1, 60, "chaos_of_a_write_that_hangs", &[]),
    round("cold-backlogs", 1, 90, "chaos_of_cold_backlogs", &[]),
    round("dead-letters", 1, 120, "no_letter_is_lost_in_many_kills", &[("LOGGOS_LETTER_KILLS", "15")]),
    round("agent", 2, 120, "shipping::agent_soak::", &[]),
    round("log-pipeline", 2, 240, "shipping::ledger::chaos_of_forty_hosts", &[]),
    round("registrations", 1, 120, "chaos_of_racing_registrations", &[("LOGGOS_REGISTRATIONS", "2000")]),
    round("typed-load", 1, 90, "chaos_of_polls_and_a_typed_load", &[]),
    round("restores", 1, 180, "chaos_of_restores_from_", &[("LOGGOS_RESTORES", "3")]),
    round("store-outages", 1, 150, "chaos_of_servers_and_minio", FAULTS),
    round("wide-snapshot", 1, 120, "chaos_of_a_snapshot_of_ten_thousand", &[]),
];

#[cfg(test)]
mod system_tests {
    use super::*;

    /// A wrong start is where a mistake costs records, and its seeds are short.
    #[test]
    fn wrong_starts_get_a_quarter_of_the_real_servers_time() {
        let servers = || SOAK.iter().filter(|entry| entry.has_real_servers());
        let mishaps = servers().find(|entry| entry.name == "servers-mishaps").expect("an entry");
        assert_eq!(4 * mishaps.weight, servers().map(|entry| entry.weight).sum::<u32>());
    }

    /// Otherwise a renamed test would silently lose its seeds.
    #[test]
    fn each_kept_seed_belongs_to_a_simulation() {
        for (test, seed) in loggos_seeds::kept::all() {
            assert!(SOAK.iter().any(|entry| entry.test == test), "nothing runs {test} {seed}");
        }
    }
}
