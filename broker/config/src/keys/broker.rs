//! The broker configs. Those that only serve a topic or group config are declared in `topic` and `group`.
//!
//! A config by which a broker deletes or forgets something unasked is declared `agreed`. Exceptions are the
//! percentages of a broker's own disks, and the intervals that only say when it does its work.

use std::sync::Arc;
use std::time::Duration;

use super::configs;
use super::group::GroupConfig;
use super::topic::TopicConfig;
use crate::sources::ConfigSources;
use crate::typed::choice;
use crate::value::Kind::{Boolean, Double, HostCounts, Int, List, Long, OneOf, OneOfIgnoreCase, Text};
use crate::value::{ANY, at_least, between};

configs! {
    /// A broker's effective configs. A change of its sources yields a new one.
    #[derive(Clone)]
    pub struct BrokerConfig in KEYS of "brokers" {
        /// Whether a resource without any ACL is open to every principal.
        allow_everyone_if_no_acl_found: bool = ("allow.everyone.if.no.acl.found", Boolean, "false")
            .read_only();
        /// Either of Kafka's classes enforces ACLs even where security is not required.
        authorizer_class_name: String = ("authorizer.class.name", OneOf(AUTHORIZERS), "").read_only();
        /// Whether requesting an unknown topic's metadata creates it.
        auto_create_topics_enable: bool = ("auto.create.topics.enable", Boolean, "true");
        /// Whether preferred replicas regain leadership automatically.
        auto_leader_rebalance_enable: bool = ("auto.leader.rebalance.enable", Boolean, "true");
        /// How long an idle connection is kept; less than 0 is unlimited.
        connections_max_idle: Duration = ("connections.max.idle.ms", Long(ANY), "600000");
        /// The log directories that get no new replicas while another works; `*` means all.
        cordoned_log_dirs: Vec<String> = ("cordoned.log.dirs", List(&[]), "");
        /// Default number of replicas of a new topic. If not set, it is the number of brokers, up to 3.
        default_replication_factor: i32 = ("default.replication.factor", Int(at_least(1)), "1");
        /// Whether topics can be deleted.
        delete_topic_enable: bool = ("delete.topic.enable", Boolean, "true");
        /// Whether a share group's dead-letter topic is created if it doesn't exist.
        errors_deadletterqueue_auto_create_topics_enable: bool =
            ("errors.deadletterqueue.auto.create.topics.enable", Boolean, "false");
        /// The prefix that the name of a dead-letter topic must have.
        errors_deadletterqueue_topic_name_prefix: String =
            ("errors.deadletterqueue.topic.name.prefix", Text, "dlq.");
        /// The largest fetch response, in bytes.
        fetch_max_bytes: usize = ("fetch.max.bytes", Int(at_least(1024)), "57671680");
        /// Bytes per second that this broker fetches for throttled replicas.
        follower_replication_throttled_rate: i64 =
            ("follower.replication.throttled.rate", Long(at_least(0)), "9223372036854775807");
        /// Maximum members of a KIP-848 group.
        group_consumer_max_size: usize = ("group.consumer.max.size", Int(at_least(1)), "2147483647");
        /// Which groups change their protocol while they are in use.
        group_consumer_migration_policy: MigrationPolicy =
            ("group.consumer.migration.policy", OneOfIgnoreCase(MigrationPolicy::NAMES), "bidirectional");
        /// Groups may use the protocols `consumer` and `streams` only if they are listed.
        group_coordinator_rebalance_protocols: Vec<String> =
            ("group.coordinator.rebalance.protocols", List(PROTOCOLS), "classic,consumer,streams").read_only();
        /// How long an empty group waits for more members.
        group_initial_rebalance_delay: Duration = ("group.initial.rebalance.delay.ms", Int(at_least(0)), "0");
        /// The longest session timeout that a member may request.
        group_max_session_timeout: Duration = ("group.max.session.timeout.ms", Int(at_least(1)), "1800000");
        /// Maximum members of a classic group.
        group_max_size: usize = ("group.max.size", Int(at_least(1)), "2147483647");
        /// The shortest session timeout that a member may request.
        group_min_session_timeout: Duration = ("group.min.session.timeout.ms", Int(at_least(1)), "6000");
        /// Maximum share sessions on this broker.
        group_share_max_share_sessions: usize = ("group.share.max.share.sessions", Int(at_least(1)), "2000");
        /// Maximum members of a share group.
        group_share_max_size: usize = ("group.share.max.size", Int(between(1, 1000)), "200");
        /// Maximum members of a streams group.
        group_streams_max_size: usize = ("group.streams.max.size", Int(at_least(1)), "2147483647");
        /// Interval of the preferred leader check.
        leader_imbalance_check_interval_seconds: u64 =
            ("leader.imbalance.check.interval.seconds", Long(at_least(1)), "300");
        /// Percentage of a broker's preferred partitions that others may lead.
        leader_imbalance_per_broker_percentage: i64 =
            ("leader.imbalance.per.broker.percentage", Int(at_least(0)), "10");
        /// Bytes per second that this broker sends for throttled replicas.
        leader_replication_throttled_rate: i64 =
            ("leader.replication.throttled.rate", Long(at_least(0)), "9223372036854775807");
        /// The pause between the cleaner's rounds.
        log_cleaner_backoff: Duration = ("log.cleaner.backoff.ms", Long(at_least(0)), "15000");
        /// The most bytes of the cleaner's offset map; more keys take more passes.
        log_cleaner_dedupe_buffer_size: usize = ("log.cleaner.dedupe.buffer.size", Long(ANY), "33554432");
        /// Whether the brokers compact their logs.
        log_cleaner_enable: bool = ("log.cleaner.enable", Boolean, "true").agreed();
        /// Bytes per second that the cleaner reads.
        log_cleaner_io_max_bytes_per_second: f64 =
            ("log.cleaner.io.max.bytes.per.second", Double, "1.7976931348623157E308");
        /// Interval of the retention check.
        log_retention_check_interval: Duration =
            ("log.retention.check.interval.ms", Long(at_least(1)), "300000");
        /// The audit log: auto is on while ACLs are enforced; all adds allowed requests.
        loggos_audit: AuditLevel = ("loggos.audit", OneOf(AuditLevel::NAMES), "auto").read_only();
        /// How long a replica may be out of sync without advancing before it is rebuilt on another broker.
        loggos_balance_broker_timeout: Duration =
            ("loggos.balance.broker.timeout.ms", Long(at_least(1000)), "1800000");
        /// How long the set of live brokers must be unchanged before replicas and leaders are evened out.
        loggos_balance_delay: Duration = ("loggos.balance.delay.ms", Long(at_least(0)), "300000");
        /// What the controller moves by itself. It is off by default in an upgraded or imported cluster.
        loggos_balance_mode: BalanceMode = ("loggos.balance.mode", OneOf(BalanceMode::NAMES), "balance");
        /// Checkpoint interval; a half-full journal also triggers one.
        loggos_checkpoint_interval: Duration = ("loggos.checkpoint.interval.ms", Long(at_least(10)), "60000")
            .read_only();
        /// Whether new connections are offered the telemetry APIs.
        loggos_client_metrics_enable: bool = ("loggos.client.metrics.enable", Boolean, "true");
        /// How long a write or sync may take before the disk counts as hung and its broker is demoted.
        loggos_disk_timeout: Duration = ("loggos.disk.timeout.ms", Int(at_least(500)), "2000");
        /// Whether the console shows who is connected, who fetches where, and who has left a group.
        loggos_facts_clients_enable: bool = ("loggos.facts.clients.enable", Boolean, "true");
        /// How often lag and traffic are sampled for metrics and charts; the same on all brokers.
        loggos_facts_interval: Duration = ("loggos.facts.interval.ms", Int(at_least(100)), "15000");
        /// Committed offsets above which new ones are refused, and as many share partitions. Unless it is
        /// set, their bytes must also fit the memory, and share partitions get 200,000.
        loggos_group_offsets_max: usize = ("loggos.group.offsets.max", Int(at_least(1)), "1000000").agreed();
        /// Whether small appends share the commit journal, or each flush syncs each segment.
        loggos_journal: Journal = ("loggos.journal", OneOf(Journal::NAMES), "direct").read_only();
        /// The size of the commit journal. Unless it is set, a journal with many replicas grows up to 1 GiB.
        loggos_journal_bytes: u64 = ("loggos.journal.bytes", Long(at_least(8 << 20)), "268435456")
            .read_only();
        /// Producer states, one for each producer and partition, above which the longest idle are evicted.
        /// Those of the last two minutes may reach four times as many.
        loggos_producer_states_max: usize = ("loggos.producer.states.max", Int(at_least(1)), "200000")
            .agreed();
        /// Rate at which flushed data is checked for corruption; 0 disables it.
        loggos_scrub_bytes_per_second: i64 = ("loggos.scrub.bytes.per.second", Long(at_least(0)), "4194304");
        /// The pause between two passes of the scrubber.
        loggos_scrub_interval: Duration = ("loggos.scrub.interval.ms", Long(at_least(100)), "21600000");
        /// From this use of the disk on, retention waits for no share group.
        loggos_share_retention_hold_disk_percent: u32 =
            ("loggos.share.retention.hold.disk.percent", Int(between(0, 100)), "90");
        /// The memory for share groups' unfinished records. Above it, the largest groups get no new ones.
        loggos_share_state_max_bytes: usize = ("loggos.share.state.max.bytes", Long(at_least(1)), "33554432");
        /// From this use of the disk on, nothing is kept locally that the tier has.
        loggos_tier_eviction_disk_percent: u32 =
            ("loggos.tier.eviction.disk.percent", Int(between(0, 100)), "80");
        /// How often the tier is listed for objects that failed uploads have left.
        loggos_tier_orphan_scan_interval: Duration =
            ("loggos.tier.orphan.scan.interval.ms", Long(at_least(100)), "86400000");
        /// How often a snapshot is written to the tier, if anything has changed.
        loggos_tier_snapshot_interval: Duration =
            ("loggos.tier.snapshot.interval.ms", Long(at_least(100)), "60000");
        /// For how many hours one snapshot per hour is kept, with the deleted records that it has.
        loggos_tier_snapshots_hours: u32 = ("loggos.tier.snapshots.hours", Int(between(0, 2400)), "24")
            .agreed();
        /// How many of the newest snapshots are kept.
        loggos_tier_snapshots_newest: usize = ("loggos.tier.snapshots.newest", Int(between(1, 1000)), "3")
            .agreed();
        /// The disk cache for reads from the tier. It also stays within a tenth of the disk.
        loggos_tier_cache_bytes: u64 = ("loggos.tier.cache.bytes", Long(at_least(1)), "4294967296");
        /// Transactional ids above which the longest idle are evicted. At twice as many, new ones are
        /// rejected.
        loggos_transaction_ids_max: usize = ("loggos.transaction.ids.max", Int(at_least(1)), "200000")
            .agreed();
        /// How long a transactional id must be idle before it may be evicted.
        loggos_transaction_ids_min_idle: Duration =
            ("loggos.transaction.ids.min.idle.ms", Long(at_least(1)), "3600000").agreed();
        /// Maximum new connections per second; more wait.
        max_connection_creation_rate: u32 = ("max.connection.creation.rate", Int(at_least(1)), "2147483647");
        /// Maximum open connections.
        max_connections: usize = ("max.connections", Int(at_least(1)), "2147483647");
        /// Maximum open connections from one address.
        max_connections_per_ip: usize = ("max.connections.per.ip", Int(at_least(0)), "2147483647");
        /// Other maxima for some hosts, as `HOST:COUNT,…`.
        max_connections_per_ip_overrides: Vec<(String, usize)> =
            ("max.connections.per.ip.overrides", HostCounts, "");
        /// Default number of partitions of a new topic.
        num_partitions: i32 = ("num.partitions", Int(at_least(1)), "1");
        /// Fetchers for each leader and log directory, up to 64. If not set, it follows the cores.
        num_replica_fetchers: usize = ("num.replica.fetchers", Int(at_least(1)), "1");
        /// Maximum metadata size of a committed offset.
        offset_metadata_max_bytes: usize = ("offset.metadata.max.bytes", Int(at_least(0)), "4096");
        /// How often expired offsets are looked for.
        offsets_retention_check_interval: Duration =
            ("offsets.retention.check.interval.ms", Long(at_least(1)), "600000");
        /// How long offsets outlive their group's last member.
        offsets_retention_minutes: i64 = ("offsets.retention.minutes", Int(at_least(1)), "10080").agreed();
        /// How often idle producers expire; at least as often as retention is checked.
        producer_id_expiration_check_interval: Duration =
            ("producer.id.expiration.check.interval.ms", Int(at_least(1)), "600000");
        /// How long an idle producer's sequence is remembered.
        producer_id_expiration_ms: i64 = ("producer.id.expiration.ms", Int(at_least(1)), "86400000").agreed();
        /// Memory for the requests of both ports; -1 is 32 to 256 MiB, at most an eighth of the memory limit.
        queued_max_request_bytes: i64 = ("queued.max.request.bytes", Long(ANY), "-1").read_only();
        /// A client may save up its quota of this many windows for a burst.
        quota_window_num: u64 = ("quota.window.num", Int(at_least(1)), "11").read_only();
        /// The length of a quota window.
        quota_window_size_seconds: u64 = ("quota.window.size.seconds", Int(at_least(1)), "1").read_only();
        /// Bytes per second that this broker uploads to the tier.
        remote_log_manager_copy_max_bytes_per_second: i64 =
            ("remote.log.manager.copy.max.bytes.per.second", Long(at_least(1)), "9223372036854775807");
        /// Bytes per second that this broker downloads from the tier for consumers.
        remote_log_manager_fetch_max_bytes_per_second: i64 =
            ("remote.log.manager.fetch.max.bytes.per.second", Long(at_least(1)), "9223372036854775807");
        /// Bytes per second that this broker copies between its log directories.
        replica_alter_log_dirs_io_max_bytes_per_second: i64 =
            ("replica.alter.log.dirs.io.max.bytes.per.second", Long(at_least(0)), "9223372036854775807");
        /// How long a follower may lag and be in sync.
        replica_lag_time_max: Duration = ("replica.lag.time.max.ms", Long(at_least(1)), "30000");
        /// Stored only; each request carries its own timeout.
        request_timeout: Duration = ("request.timeout.ms", Int(ANY), "30000");
        /// The largest request.
        socket_request_max_bytes: usize = ("socket.request.max.bytes", Int(at_least(1)), "104857600");
        /// Principals that ACLs do not apply to, as User:a;User:b.
        super_users: String = ("super.users", Text, "").read_only();
        /// The largest push of a client's metrics, uncompressed.
        telemetry_max_bytes: i32 = ("telemetry.max.bytes", Int(at_least(1)), "1048576");
        /// The longest transaction.timeout.ms that a producer may request.
        transaction_max_timeout: Duration = ("transaction.max.timeout.ms", Int(at_least(1)), "900000");
    }
    with {
        pub(crate) sources: ConfigSources = ConfigSources::default();
        /// The configs of a topic without overrides.
        pub(crate) topic_defaults: TopicConfig = TopicConfig::default();
        /// The configs of a group without overrides.
        pub group_defaults: Arc<GroupConfig> = Arc::default();
    }
}

/// The usual value of `authorizer.class.name`.
pub const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
const PROTOCOLS: &[&str] = &["consumer", "classic", "share", "streams"];
const AUTHORIZERS: &[&str] = &["", "kafka.security.authorizer.AclAuthorizer", STANDARD_AUTHORIZER];

choice! {
    /// Which groups may change their protocol while they have members.
    pub enum MigrationPolicy {
        /// None.
        Disabled = "DISABLED",
        /// KIP-848 groups may become classic.
        Downgrade = "DOWNGRADE",
        /// Classic groups may become KIP-848 groups.
        Upgrade = "UPGRADE",
        /// Both kinds.
        Bidirectional = "BIDIRECTIONAL",
    }
    /// What the audit log records.
    pub enum AuditLevel {
        /// As `On` while ACLs are enforced, and otherwise nothing.
        Auto = "auto",
        /// Nothing.
        Off = "off",
        /// Everything but allowed requests.
        On = "on",
        /// Allowed requests too.
        All = "all",
    }
    /// What the controller moves by itself.
    pub enum BalanceMode {
        /// Nothing but what a command requests.
        Off = "off",
        /// Lost replicas, and those on nearly full disks.
        Repair = "repair",
        /// Also what spreads replicas over racks, and evens out replicas and leaders.
        Balance = "balance",
    }
    /// How appends become durable.
    pub enum Journal {
        /// Small appends share the commit journal.
        Direct = "direct",
        /// Each flush syncs each segment.
        None = "none",
    }
}
