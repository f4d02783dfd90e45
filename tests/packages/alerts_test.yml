# For `promtool test rules`: a cluster is healthy for nine minutes, and then everything goes wrong.
rule_files: [../../packaging/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'loggos_partitions{state="no_leader",job="loggos",instance="a"}', values: 0x9 2x120}
      - {series: 'loggos_partitions{state="under_min_isr",job="loggos",instance="a"}', values: 0x9 2x120}
      - {series: 'loggos_partitions{state="under_replicated",job="loggos",instance="a"}', values: 0x9 2x120}
      - {series: 'loggos_group_stuck{group="billing",reason="not_committing",job="loggos",instance="a"}', values: _x10 1x120}
      - {series: 'loggos_group_lag_seconds{group="billing",topic="orders",job="loggos",instance="a"}', values: 0+60x120}
      - {series: 'loggos_group_offsets{job="loggos",instance="a"}', values: 70x9 90x120}
      - {series: 'loggos_group_offsets_max{job="loggos",instance="a"}', values: 100x130}
      - {series: 'loggos_group_commits_refused_total{job="loggos",instance="a"}', values: 0x9 1+1x120}
      - {series: 'loggos_coordinator_registry_bytes{job="loggos",instance="a"}', values: 20x9 30x120}
      - {series: 'loggos_coordinator_memory_bytes{job="loggos",instance="a"}', values: 100x130}
      - {series: 'loggos_disk_bytes{kind="free",job="loggos",instance="a"}', values: 1000x9 1000-5x120}
      - {series: 'loggos_disk_full_seconds{job="loggos",instance="a"}', values: _x10 7200x120}
      - {series: 'loggos_disk_full_seconds{job="loggos",instance="b"}', values: 900000x130}
      - {series: 'loggos_disk_growth_bytes{topic="audit",job="loggos",instance="a"}', values: _x10 100x120}
      - {series: 'loggos_disk_growth_bytes{topic="clicks",job="loggos",instance="a"}', values: _x10 900x120}
      - {series: 'loggos_disk_growth_bytes{topic="orders",job="loggos",instance="b"}', values: 900x130}
      - {series: 'loggos_balance_stalled_seconds{job="loggos",instance="a"}', values: 0+60x130}
      - {series: 'loggos_balance_stalled_seconds{job="loggos",instance="b"}', values: 0x130}
      - {series: 'loggos_broker_log_dir_offline{job="loggos",instance="a"}', values: 0x9 1x120}
      - {series: 'loggos_disk_fault{role="broker",cause="failed",job="loggos",instance="a"}', values: 0x9 1x120}
      - {series: 'loggos_disk_fault{role="coordinator",cause="failed",job="loggos",instance="a"}', values: 0x9 1x120}
      - {series: 'loggos_disk_fault{role="broker",cause="hung",job="loggos",instance="b"}', values: 0x9 1x120}
      - {series: 'loggos_disk_fault{role="broker",cause="slow",job="loggos",instance="c"}', values: 0x9 1x120}
      - {series: 'loggos_broker_corrupt_partitions{job="loggos",instance="b"}', values: 0x9 1x120}
      - {series: 'loggos_coordinator_leading{job="loggos",instance="a"}', values: 1x9 0x120}
      - {series: 'loggos_request_seconds_bucket{api="Produce",le="0.1",job="loggos",instance="a"}', values: 0+100x9 990+90x120}
      - {series: 'loggos_request_seconds_bucket{api="Produce",le="1",job="loggos",instance="a"}', values: 0+100x130}
      - {series: 'loggos_request_seconds_bucket{api="Produce",le="+Inf",job="loggos",instance="a"}', values: 0+100x130}
      - {series: 'up{job="loggos",instance="a"}', values: 1x9 0x120}
      - {series: 'loggos_compaction_failed_partitions{job="loggos",instance="a"}', values: 0x9 1x120}
      - {series: 'loggos_certificate_expires_seconds{job="loggos",instance="a"}', values: 606000-60x120}
      - {series: 'loggos_certificate_warning_seconds{job="loggos",instance="a"}', values: 604800x120}
      # A new certificate of six days, and one of a year that has 30 days left.
      - {series: 'loggos_certificate_expires_seconds{job="loggos",instance="b"}', values: 518400-60x120}
      - {series: 'loggos_certificate_warning_seconds{job="loggos",instance="b"}', values: 103680x120}
      - {series: 'loggos_certificate_expires_seconds{job="loggos",instance="c"}', values: 2593200-60x120}
      - {series: 'loggos_certificate_warning_seconds{job="loggos",instance="c"}', values: 2592000x120}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 9m, exp_samples: []}
    alert_rule_test:
      - alertname: LoggosNoLeader
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page}
            exp_annotations:
              summary: 2 partitions have no leader. Start the brokers that hold them.
              console: http://127.0.0.1:9644/ui/
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#a-partition-has-no-leader
      - alertname: LoggosUnderMinIsr
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page}
            exp_annotations:
              summary: 2 partitions have too few in-sync replicas to accept acks=all.
              console: http://127.0.0.1:9644/ui/topics
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#too-few-replicas-in-sync
      - alertname: LoggosUnderReplicated
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket}
            exp_annotations:
              summary: 2 partitions have a replica that is out of sync.
              console: http://127.0.0.1:9644/ui/topics
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#too-few-replicas-in-sync
      - alertname: LoggosGroupStuck
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, group: billing, reason: not_committing}
            exp_annotations:
              summary: Group billing is stuck (not_committing).
              console: http://127.0.0.1:9644/ui/groups/billing
              runbook_url: file:///usr/share/doc/loggos/guides/console.md#why-a-group-is-stuck
      - alertname: LoggosGroupOffsetsNearLimit
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket}
            exp_annotations:
              summary: A broker has over 80 % of its share of loggos.group.offsets.max. At the limit new groups cannot commit.
              console: http://127.0.0.1:9644/ui/groups
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#groups-near-their-limit
      - alertname: LoggosGroupCommitsRefused
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket}
            exp_annotations:
              summary: A broker refuses commits at loggos.group.offsets.max, which consumers may not notice. Run loggos doctor.
              console: http://127.0.0.1:9644/ui/groups
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#groups-near-their-limit
      - alertname: LoggosRegistryFillsMemory
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket}
            exp_annotations:
              summary: The registry takes over a quarter of the memory of a coordination server, which needs over twice its size.
              console: http://127.0.0.1:9644/ui/cell
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#the-registry-fills-the-memory
      - alertname: LoggosGroupBehind
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, group: billing, topic: orders}
            exp_annotations:
              summary: Group billing is more than 10 minutes behind on orders.
              console: http://127.0.0.1:9644/ui/groups/billing
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#a-group-is-behind
      - alertname: LoggosDiskFull
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page, instance: a}
            exp_annotations:
              summary: 'The disk of a will be full in 2h 0m 0s. Add space, or lower the retention of: clicks audit.'
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#a-disk-runs-out-of-space
      - alertname: LoggosBalanceStalled
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket}
            exp_annotations:
              summary: Replicas are due to move, and none has for over 10 minutes. loggos balance status has the reason.
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/balancing.md#when-it-waits
      - alertname: LoggosLogDirOffline
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page, instance: a}
            exp_annotations:
              summary: A write or sync failed on a. Check its disk; the broker recovers when it works.
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#sick-disks
      - alertname: LoggosDiskSick
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page, instance: a, role: coordinator, cause: failed}
            exp_annotations:
              summary: The coordinator on a has stepped aside for a failed disk.
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#sick-disks
          - exp_labels: {job: loggos, severity: page, instance: b, role: broker, cause: hung}
            exp_annotations:
              summary: The broker on b has stepped aside for a hung disk.
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#sick-disks
      - alertname: LoggosDiskSlow
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, instance: c, role: broker, cause: slow}
            exp_annotations:
              summary: The disk of c is slow.
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#sick-disks
      - alertname: LoggosLogCorrupt
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page, instance: b}
            exp_annotations:
              summary: b has corrupt replicas that no other replica has repaired. loggos doctor names the offsets.
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#corruption
      - alertname: LoggosCellWithoutLeader
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page}
            exp_annotations:
              summary: The coordination servers have no leader. Start a majority of them.
              console: http://127.0.0.1:9644/ui/cell
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#no-quorum
      - alertname: LoggosAckSlow
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket}
            exp_annotations:
              summary: More than 1% of produce requests take over 100 ms. Run loggos doctor on the brokers.
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#acknowledgements-are-slow
      - alertname: LoggosBrokerAway
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page, instance: a}
            exp_annotations:
              summary: Server a does not answer.
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#a-server-is-away
      - alertname: LoggosCompactionFailed
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket}
            exp_annotations:
              summary: 1 replicas cannot be compacted. The log and loggos topic describe have the reason.
              console: http://127.0.0.1:9644/ui/topics
              runbook_url: file:///usr/share/doc/loggos/guides/compaction.md#monitoring
      - alertname: LoggosCertificateExpires
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, instance: a}
            exp_annotations:
              summary: A certificate of a expires soon, or has expired. Replace its files.
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/security.md#your-own-certificates
          - exp_labels: {job: loggos, severity: ticket, instance: c}
            exp_annotations:
              summary: A certificate of c expires soon, or has expired. Replace its files.
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/security.md#your-own-certificates
  # What shows in no trend and no failed scrape: a pod that is no target, and a disk that has stopped filling.
  - interval: 1m
    input_series:
      - {series: 'up{job="loggos",instance="a"}', values: 1x59 stale}
      - {series: 'up{job="loggos",instance="c"}', values: 1x9 stale}
      - {series: 'loggos_brokers_expected{job="loggos",instance="a"}', values: 3x39 stale}
      - {series: 'loggos_brokers_live{job="loggos",instance="a"}', values: 3x9 2x29 stale}
      - {series: 'loggos_coordinator_voters_out_of_sync{job="loggos",instance="a"}', values: 0x9 1x29 stale}
      - {series: 'loggos_broker_quorum{job="loggos",instance="a"}', values: 1x39 0x19 stale}
      - {series: 'loggos_broker_quorum{job="loggos",instance="b"}', values: 1x19 0x39 stale}
      - {series: 'loggos_disk_bytes{kind="total",job="loggos",instance="a"}', values: 1000x60}
      - {series: 'loggos_disk_bytes{kind="free",job="loggos",instance="a"}', values: _x10 10x50}
      - {series: 'loggos_disk_bytes{kind="total",job="loggos",instance="b"}', values: 1000x60}
      - {series: 'loggos_disk_bytes{kind="free",job="loggos",instance="b"}', values: 110x60}
      - {series: 'loggos_log_dir_capacity_bytes{dir="/logs",job="loggos",instance="a"}', values: 1000x60}
      - {series: 'loggos_log_dir_available_bytes{dir="/logs",job="loggos",instance="a"}', values: _x10 10x50}
      - {series: 'loggos_log_dir_capacity_bytes{dir="/logs",job="loggos",instance="b"}', values: 1000x60}
      - {series: 'loggos_log_dir_available_bytes{dir="/logs",job="loggos",instance="b"}', values: _x10 50x50}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 9m, exp_samples: []}
    alert_rule_test:
      - {alertname: LoggosNoQuorum, eval_time: 30m}
      - {alertname: LoggosBrokerAway, eval_time: 30m}
      - {alertname: LoggosNoServers, eval_time: 30m}
      - {alertname: LoggosBrokerCutOff, eval_time: 50m}
      - alertname: LoggosBrokerMissing
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page}
            exp_annotations:
              summary: '1 brokers that hold replicas are not in the cluster. Start them, or retire them.'
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#a-server-is-away
      - alertname: LoggosVoterOutOfSync
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page}
            exp_annotations:
              summary: '1 voters of the coordinator are silent or behind. See loggos coordinator members, and start or replace them.'
              console: http://127.0.0.1:9644/ui/cell
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#a-server-is-away
      - alertname: LoggosBrokerCutOff
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, instance: b}
            exp_annotations:
              summary: 'b cannot reach the coordination servers, although other brokers can.'
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#a-broker-is-cut-off
      - alertname: LoggosDiskAlmostFull
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page, instance: a}
            exp_annotations:
              summary: 'The disk of a is at least 98% full. Lower the retention or add space.'
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#a-disk-runs-out-of-space
      - alertname: LoggosDiskLow
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, instance: b, dir: /logs}
            exp_annotations:
              summary: 'The disk of b is at least 90% full. Lower the retention or add space.'
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#a-disk-runs-out-of-space
          - exp_labels: {job: loggos, severity: ticket, instance: a}
            exp_annotations:
              summary: 'The disk of a is at least 90% full. Lower the retention or add space.'
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#a-disk-runs-out-of-space
      - alertname: LoggosNoQuorum
        eval_time: 42m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page}
            exp_annotations:
              summary: 'No broker reaches a quorum of the coordination servers: writes stop, and groups cannot commit. Start a majority of them.'
              console: http://127.0.0.1:9644/ui/
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#no-quorum
      - alertname: LoggosNoServers
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page}
            exp_annotations:
              summary: 'No server of loggos is a target any more, so no other alert can fire.'
              console: http://127.0.0.1:9644/ui/
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#prometheus-has-no-targets
  # Tiered storage. Broker b is cut off and so knows no newer snapshot, and works off years of records.
  - interval: 1m
    input_series:
      - {series: 'loggos_tier_exact_snapshot_age_seconds{job="loggos",instance="a"}', values: 30x19 60+60x60}
      - {series: 'loggos_tier_exact_snapshot_age_seconds{job="loggos",instance="b"}', values: 0+60x80}
      - {series: 'loggos_tier_backlog_bytes{job="loggos",instance="a"}', values: 0x19 0+100000000x60}
      - {series: 'loggos_tier_backlog_bytes{job="loggos",instance="b"}', values: 0x4 900000000000-1000000000x75}
      - {series: 'loggos_tier_backlog_bytes{job="loggos",instance="c"}', values: 0x19 0+100000000x60}
      - {series: 'loggos_tier_store_behind{job="loggos",instance="a"}', values: 0x19 1x60}
      - {series: 'loggos_tier_store_behind{job="loggos",instance="b"}', values: 1x80}
      - {series: 'loggos_tier_store_behind{job="loggos",instance="c"}', values: 0x57 1x22}
      - {series: 'loggos_tier_missing_objects{job="loggos",instance="a"}', values: 0x19 2x60}
      - {series: 'loggos_tier_corrupt_reads_total{job="loggos",instance="a"}', values: 0x19 1+1x60}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 19m, exp_samples: []}
    alert_rule_test:
      - alertname: LoggosTierSnapshotStale
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page}
            exp_annotations:
              summary: A restore would lose the last 41m 0s. loggos tier status has the reason.
              console: http://127.0.0.1:9644/ui/
              runbook_url: file:///usr/share/doc/loggos/guides/tiered-storage.md#watch-it
      - alertname: LoggosTierObjectsMissing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket}
            exp_annotations:
              summary: The backup lacks objects. loggos tier verify --all names them.
              console: http://127.0.0.1:9644/ui/
              runbook_url: file:///usr/share/doc/loggos/guides/tiered-storage.md#watch-it
      - alertname: LoggosTierBacklogGrows
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, instance: a}
            exp_annotations:
              summary: 'a uploads less than it receives, and keeps the rest on its disk. The store is behind: uploads fail or are slow.'
              console: http://127.0.0.1:9644/ui/
              runbook_url: file:///usr/share/doc/loggos/guides/tiered-storage.md#watch-it
          - exp_labels: {job: loggos, severity: ticket, instance: c}
            exp_annotations:
              summary: 'c uploads less than it receives, and keeps the rest on its disk. The store keeps up, so the broker is behind.'
              console: http://127.0.0.1:9644/ui/
              runbook_url: file:///usr/share/doc/loggos/guides/tiered-storage.md#watch-it
      - alertname: LoggosTierObjectLost
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page, instance: a}
            exp_annotations:
              summary: Consumers of a need a missing or corrupt object. loggos tier verify names it.
              console: http://127.0.0.1:9644/ui/
              runbook_url: file:///usr/share/doc/loggos/guides/tiered-storage.md#watch-it
  # A combined server with a wrong clock raises one alert.
  - interval: 1m
    input_series:
      - {series: 'loggos_clock_unconfirmed{job="loggos",instance="a"}', values: 1x20}
      - {series: 'loggos_coordinator_clock_unconfirmed{job="loggos",instance="a"}', values: 1x20}
    alert_rule_test:
      - alertname: LoggosClockUnconfirmed
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, instance: a}
            exp_annotations:
              summary: No majority confirms the clock of a. A broker there expires nothing by time. Check NTP.
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#wrong-clocks
  # One link fails for good, and another for a minute.
  - interval: 1m
    input_series:
      - {series: 'loggos_broker_link_bad{job="loggos",instance="a",peer="2",peer_host="b"}', values: 1x20}
      - {series: 'loggos_broker_link_bad{job="loggos",instance="a",peer="3",peer_host="c"}', values: 0x3 1 0x15}
    alert_rule_test:
      - alertname: LoggosBadLink
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, instance: a, peer: '2', peer_host: b}
            exp_annotations:
              summary: The link between a and broker 2 on b fails. Check its route, firewall and MTU.
              console: http://127.0.0.1:9644/ui/
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#a-bad-link
  # One broker keeps its strays, and another deletes its own after two minutes.
  - interval: 1m
    input_series:
      - {series: 'loggos_broker_stray_bytes{job="loggos",instance="a"}', values: 0x9 4096x60}
      - {series: 'loggos_broker_stray_bytes{job="loggos",instance="b"}', values: 0x14 4096x2 0x60}
    alert_rule_test:
      - alertname: LoggosRecordsSetAside
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, instance: a}
            exp_annotations:
              summary: a has set aside records that may be the only copy. loggos doctor says how to get them back; loggos broker drop-strays deletes them.
              console: http://127.0.0.1:9644/ui/brokers
              runbook_url: file:///usr/share/doc/loggos/guides/monitoring.md#records-that-are-set-aside
  # Locks expire in a group with order, and in one without, where that breaks no promise.
  - interval: 1m
    input_series:
      - {series: 'loggos_share_ordered_locks_expired_total{group="mail",topic="jobs",job="loggos",instance="a"}', values: 0x19 3x60}
      - {series: 'loggos_share_ordered_locks_expired_total{group="any",topic="jobs",job="loggos",instance="a"}', values: 0x80}
      - {series: 'loggos_share_records_timed_out_total{group="any",topic="jobs",job="loggos",instance="a"}', values: 0+1x80}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 15m, exp_samples: []}
      - {expr: ALERTS, eval_time: 60m, exp_samples: []}
    alert_rule_test:
      - alertname: LoggosQueueLocksExpired
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, group: mail, topic: jobs}
            exp_annotations:
              summary: Locks of group mail expired, so jobs of jobs may have run out of order.
              console: http://127.0.0.1:9644/ui/groups/mail
              runbook_url: file:///usr/share/doc/loggos/guides/queues.md#keep-jobs-within-their-lock
  # Records of a queue are lost: one counter grows, and the other is above 0 in its first sample.
  - interval: 1m
    input_series:
      - {series: 'loggos_share_records_dropped_total{group="mail",topic="jobs",job="loggos",instance="a"}', values: 0x19 3x60}
      - {series: 'loggos_share_records_expired_total{group="mail",topic="jobs",job="loggos",instance="a"}', values: _x20 5x60}
      - {series: 'loggos_share_dead_letters{group="mail",job="loggos",instance="a"}', values: 0x19 2x20 0x40}
      - {series: 'loggos_share_partitions{job="loggos",instance="a"}', values: 0x19 90x20 0x40}
      - {series: 'loggos_share_partitions_max{job="loggos",instance="a"}', values: 100x80}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 15m, exp_samples: []}
      - {expr: ALERTS, eval_time: 60m, exp_samples: []}
    alert_rule_test:
      - alertname: LoggosQueueRecordsDropped
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, group: mail, topic: jobs}
            exp_annotations:
              summary: Group mail gave up on records of jobs. No dead letter keeps them.
              console: http://127.0.0.1:9644/ui/groups/mail
              runbook_url: file:///usr/share/doc/loggos/guides/queues.md#dead-letters
      - alertname: LoggosQueueHasDeadLetters
        eval_time: 38m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, group: mail}
            exp_annotations:
              summary: Group mail has dead letters, or shares their topic. Redrive them before they expire, or give them up.
              console: http://127.0.0.1:9644/ui/groups/mail
              runbook_url: file:///usr/share/doc/loggos/guides/queues.md#redrive
      - alertname: LoggosSharePartitionsNearLimit
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket}
            exp_annotations:
              summary: A broker has over 80 % of its share partitions. Delete unused share groups, or raise loggos.group.offsets.max.
              console: http://127.0.0.1:9644/ui/groups
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#groups-near-their-limit
      - alertname: LoggosQueueRecordsExpired
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, group: mail, topic: jobs}
            exp_annotations:
              summary: Records of jobs were deleted before group mail had finished them.
              console: http://127.0.0.1:9644/ui/groups/mail
              runbook_url: file:///usr/share/doc/loggos/guides/queues.md#hold-the-retention
  # A combined server reports slow lookups twice, and raises one alert.
  - interval: 1m
    input_series:
      - {series: 'loggos_coordinator_closed_ports{job="loggos",instance="a"}', values: 0x9 1x20}
      - {series: 'loggos_coordinator_slow_lookups{job="loggos",instance="a"}', values: 0x9 2x20}
      - {series: 'loggos_broker_slow_lookups{job="loggos",instance="a"}', values: 0x9 2x20}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 9m, exp_samples: []}
    alert_rule_test:
      - alertname: LoggosPeerPortClosed
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, instance: a}
            exp_annotations:
              summary: 'a cannot connect to a peer port of a running server. loggos doctor names the port. Open it.'
              console: http://127.0.0.1:9644/ui/
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#a-closed-peer-port
      - alertname: LoggosSlowLookups
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: loggos, severity: ticket, instance: a}
            exp_annotations:
              summary: 'The DNS lookups of a are slow or fail. Check its name servers.'
              console: http://127.0.0.1:9644/ui/
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#slow-dns-lookups
  # Old counts raise nothing after a failed scrape, or after half an hour without any.
  - interval: 1m
    input_series:
      - {series: 'loggos_tier_corrupt_reads_total{job="loggos",instance="a"}', values: 2x29 stale 2x60}
      - {series: 'loggos_share_records_dropped_total{group="mail",topic="jobs",job="loggos",instance="a"}', values: 3x29 stale 3x60}
      - {series: 'loggos_share_records_expired_total{group="mail",topic="jobs",job="loggos",instance="a"}', values: 5x29 stale _x29 5x30}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 40m, exp_samples: []}
      - {expr: ALERTS, eval_time: 65m, exp_samples: []}
  # A count that has grown while the scrapes failed raises its alert.
  - interval: 1m
    input_series:
      - {series: 'loggos_tier_corrupt_reads_total{job="loggos",instance="a"}', values: 2x29 stale _x29 3x30}
    alert_rule_test:
      - alertname: LoggosTierObjectLost
        eval_time: 65m
        exp_alerts:
          - exp_labels: {job: loggos, severity: page, instance: a}
            exp_annotations:
              summary: Consumers of a need a missing or corrupt object. loggos tier verify names it.
              console: http://127.0.0.1:9644/ui/
              runbook_url: file:///usr/share/doc/loggos/guides/tiered-storage.md#watch-it
  # Agents are healthy for nine minutes. None of them counts as a server, and a loss raises its alert for a while.
  - interval: 1m
    input_series:
      - {series: 'loggos_agent_files_lost_total{job="loggos-agent",instance="a"}', values: 0x9 1x60}
      - {series: 'loggos_agent_records_dropped_total{job="loggos-agent",instance="a"}', values: 0x9 7x60}
      - {series: 'loggos_agent_records_dropped_total{job="loggos-agent",instance="b"}', values: _x10 7x60}
      - {series: 'loggos_agent_records_refused_total{job="loggos-agent",instance="c"}', values: 0x9 1x60}
      - {series: 'loggos_agent_spool_used_percent{job="loggos-agent",instance="a"}', values: 10x9 80x60}
      - {series: 'loggos_agent_spool_full{job="loggos-agent",instance="b"}', values: 0x9 1x60}
      - {series: 'loggos_agent_spool_used_percent{job="loggos-agent",instance="c"}', values: 50x70}
      - {series: 'up{job="loggos-agent",instance="a"}', values: 1x70}
      - {series: 'loggos_agent_files_failing{job="loggos-agent",instance="e"}', values: 0x9 1x60}
      - {series: 'up{job="loggos-agent",instance="d"}', values: 1x9 0x60}
      - {series: 'loggos_agent_brokers_away{job="loggos-agent",instance="b"}', values: 0x9 1x60}
      - {series: 'up{job="apps",instance="other"}', values: 1x9 0x60}
      - {series: 'loggos_agent_faults{job="apps",instance="other"}', values: 0x9 stale}
      - {series: 'up{job="apps",instance="stranger"}', values: 1x9 0x60}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 9m, exp_samples: []}
      - {expr: 'ALERTS{alertname!~"LoggosAgent.*"}', eval_time: 18m, exp_samples: []}
      - {expr: 'ALERTS{alertname="LoggosAgentLosesRecords"}', eval_time: 40m, exp_samples: []}
    alert_rule_test:
      - alertname: LoggosAgentLosesRecords
        eval_time: 18m
        exp_alerts:
          - exp_labels: {job: loggos-agent, severity: page, instance: a}
            exp_annotations:
              summary: The agent a has lost lines. Its /status and its log say which.
              console: http://127.0.0.1:9644/ui/topics
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#an-agent-has-lost-lines
          - exp_labels: {job: loggos-agent, severity: page, instance: b}
            exp_annotations:
              summary: The agent b has lost lines. Its /status and its log say which.
              console: http://127.0.0.1:9644/ui/topics
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#an-agent-has-lost-lines
          - exp_labels: {job: loggos-agent, severity: page, instance: c}
            exp_annotations:
              summary: The agent c has lost lines. Its /status and its log say which.
              console: http://127.0.0.1:9644/ui/topics
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#an-agent-has-lost-lines
      - alertname: LoggosAgentSpoolFilling
        eval_time: 18m
        exp_alerts:
          - exp_labels: {job: loggos-agent, severity: ticket, instance: a}
            exp_annotations:
              summary: The spool of the agent a is filling. Once it is full, lines can be lost.
              console: http://127.0.0.1:9644/ui/topics
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#an-agents-spool-fills
          - exp_labels: {job: loggos-agent, severity: ticket, instance: b}
            exp_annotations:
              summary: The spool of the agent b is filling. Once it is full, lines can be lost.
              console: http://127.0.0.1:9644/ui/topics
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#an-agents-spool-fills
      - alertname: LoggosAgentSilent
        eval_time: 18m
        exp_alerts:
          - exp_labels: {job: apps, severity: ticket, instance: other}
            exp_annotations:
              summary: The agent other does not respond, keeps restarting, cannot read its files, or no broker acknowledges its records.
              console: http://127.0.0.1:9644/ui/topics
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#an-agent-is-silent
          - exp_labels: {job: loggos-agent, severity: ticket, instance: b}
            exp_annotations:
              summary: The agent b does not respond, keeps restarting, cannot read its files, or no broker acknowledges its records.
              console: http://127.0.0.1:9644/ui/topics
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#an-agent-is-silent
          - exp_labels: {job: loggos-agent, severity: ticket, instance: d}
            exp_annotations:
              summary: The agent d does not respond, keeps restarting, cannot read its files, or no broker acknowledges its records.
              console: http://127.0.0.1:9644/ui/topics
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#an-agent-is-silent
          - exp_labels: {job: loggos-agent, severity: ticket, instance: e}
            exp_annotations:
              summary: The agent e does not respond, keeps restarting, cannot read its files, or no broker acknowledges its records.
              console: http://127.0.0.1:9644/ui/topics
              runbook_url: file:///usr/share/doc/loggos/guides/troubleshooting.md#an-agent-is-silent

  # Mirrors and loaders that are gone, cut off from their source, or behind. None counts as a server.
  - interval: 1m
    input_series:
      - {series: 'up{job="loggos-mirror",instance="gone"}', values: 1x9 0x20}
      - {series: 'up{job="loggos-mirror",instance="healthy"}', values: 1x30}
      - {series: 'loggos_mirror_problems{job="loggos-mirror",instance="healthy"}', values: 0x9 1x2 0x20}
      - {series: 'loggos_mirror_lag_seconds{job="loggos-mirror",instance="healthy"}', values: 30x30}
      - {series: 'loggos_mirror_problems{job="loggos-mirror",instance="cut-off"}', values: 0x9 1x20}
      - {series: 'loggos_mirror_lag_seconds{job="loggos-mirror",instance="behind"}', values: 0+60x30}
      - {series: 'up{job="loggos-load",instance="gone"}', values: 1x9 0x20}
      - {series: 'up{job="loggos-load",instance="healthy"}', values: 1x30}
      - {series: 'loggos_load_problems{job="loggos-load",instance="healthy"}', values: 0x9 1x2 0x20}
      - {series: 'loggos_load_lag_seconds{job="loggos-load",instance="healthy"}', values: 30x30}
      - {series: 'loggos_load_problems{job="loggos-load",instance="cut-off"}', values: 0x9 1x20}
      - {series: 'loggos_load_lag_seconds{job="loggos-load",instance="behind"}', values: 0+60x30}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 9m, exp_samples: []}
      - expr: max by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="LoggosMirrorSilentOrBehind",instance="behind"}', value: 1}
          - {labels: '{alertname="LoggosMirrorSilentOrBehind",instance="cut-off"}', value: 1}
          - {labels: '{alertname="LoggosMirrorSilentOrBehind",instance="gone"}', value: 1}
          - {labels: '{alertname="LoggosLoadSilentOrBehind",instance="behind"}', value: 1}
          - {labels: '{alertname="LoggosLoadSilentOrBehind",instance="cut-off"}', value: 1}
          - {labels: '{alertname="LoggosLoadSilentOrBehind",instance="gone"}', value: 1}

  # Tools that keep restarting for half an hour, and tools that are deployed and restarted three times.
  - interval: 1m
    input_series:
      - {series: 'up{job="loggos-agent",instance="restarting"}', values: 1x60}
      - {series: 'process_start_time_seconds{job="loggos-agent",instance="restarting"}', values: 0+60x30 1800x30}
      - {series: 'up{job="loggos-agent",instance="backing-off"}', values: 0x9 1 0x9 1 0x9 1x30}
      - {series: 'up{job="loggos-agent",instance="deployed"}', values: 0x2 1x5 0 1 0 1 0x2 1x45}
      - {series: 'process_start_time_seconds{job="loggos-agent",instance="deployed"}', values: _x3 1x5 _ 2 _ 3 _x3 4x45}
      - {series: 'up{job="loggos-mirror",instance="restarting"}', values: 1x60}
      - {series: 'process_start_time_seconds{job="loggos-mirror",instance="restarting"}', values: 0+60x30 1800x30}
      - {series: 'up{job="loggos-mirror",instance="backing-off"}', values: 0x9 1 0x9 1 0x9 1x30}
      - {series: 'up{job="loggos-mirror",instance="deployed"}', values: 0x2 1x5 0 1 0 1 0x2 1x45}
      - {series: 'process_start_time_seconds{job="loggos-mirror",instance="deployed"}', values: _x3 1x5 _ 2 _ 3 _x3 4x45}
      - {series: 'up{job="loggos-load",instance="restarting"}', values: 1x60}
      - {series: 'process_start_time_seconds{job="loggos-load",instance="restarting"}', values: 0+60x30 1800x30}
      - {series: 'up{job="loggos-load",instance="backing-off"}', values: 0x9 1 0x9 1 0x9 1x30}
      - {series: 'up{job="loggos-load",instance="deployed"}', values: 0x2 1x5 0 1 0 1 0x2 1x45}
      - {series: 'process_start_time_seconds{job="loggos-load",instance="deployed"}', values: _x3 1x5 _ 2 _ 3 _x3 4x45}
      - {series: 'up{job="apps",instance="stranger"}', values: 1x60}
      - {series: 'process_start_time_seconds{job="apps",instance="stranger"}', values: 0+60x60}
    promql_expr_test:
      - expr: max by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples:
          - {labels: '{alertname="LoggosAgentSilent",instance="restarting"}', value: 1}
          - {labels: '{alertname="LoggosAgentSilent",instance="backing-off"}', value: 1}
          - {labels: '{alertname="LoggosMirrorSilentOrBehind",instance="restarting"}', value: 1}
          - {labels: '{alertname="LoggosMirrorSilentOrBehind",instance="backing-off"}', value: 1}
          - {labels: '{alertname="LoggosLoadSilentOrBehind",instance="restarting"}', value: 1}
          - {labels: '{alertname="LoggosLoadSilentOrBehind",instance="backing-off"}', value: 1}
      - {expr: 'count_over_time(ALERTS{alertstate="firing",instance="deployed"}[1h])', eval_time: 55m, exp_samples: []}
      - {expr: ALERTS, eval_time: 45m, exp_samples: []}
