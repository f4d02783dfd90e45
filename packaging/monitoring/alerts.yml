# Alerts for Loggos. `loggos generate alerts --console URL --manual URL` prints them with links to your console and your
# copy of the manual.
groups:
  - name: loggos
    rules:
      - alert: LoggosNoQuorum
        expr: max by (job) (loggos_broker_quorum) == 0
        for: 15s
        labels: {severity: page}
        annotations:
          summary: 'No broker reaches a quorum of the coordination servers: writes stop, and groups cannot commit. Start a majority of them.'
          console: 'http://127.0.0.1:9644/ui/'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#no-quorum'
      - alert: LoggosNoServers
        expr: count by (job) (last_over_time(up{job=~".*loggos.*",job!~".*loggos.*-(agent|mirror|load)s?"}[1d])) unless count by (job) (up)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: 'No server of {{ $labels.job }} is a target any more, so no other alert can fire.'
          console: 'http://127.0.0.1:9644/ui/'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#prometheus-has-no-targets'
      - alert: LoggosNoLeader
        expr: max by (job) (loggos_partitions{state="no_leader"}) > 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: '{{ $value }} partitions have no leader. Start the brokers that hold them.'
          console: 'http://127.0.0.1:9644/ui/'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#a-partition-has-no-leader'
      - alert: LoggosUnderMinIsr
        expr: sum by (job) (loggos_partitions{state="under_min_isr"}) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: '{{ $value }} partitions have too few in-sync replicas to accept acks=all.'
          console: 'http://127.0.0.1:9644/ui/topics'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#too-few-replicas-in-sync'
      - alert: LoggosUnderReplicated
        expr: sum by (job) (loggos_partitions{state="under_replicated"}) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: '{{ $value }} partitions have a replica that is out of sync.'
          console: 'http://127.0.0.1:9644/ui/topics'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#too-few-replicas-in-sync'
      - alert: LoggosQuarantined
        expr: sum by (job) (max_over_time(loggos_quarantined[5m])) > 0
        labels: {severity: page}
        annotations:
          summary: '{{ $value }} groups, transactional ids or share partitions are not served after repeated panics. Run loggos doctor.'
          console: 'http://127.0.0.1:9644/ui/'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#panics'
      - alert: LoggosGroupStuck
        expr: max by (job, group, reason) (loggos_group_stuck) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: 'Group {{ $labels.group }} is stuck ({{ $labels.reason }}).'
          console: 'http://127.0.0.1:9644/ui/groups/{{ $labels.group | urlquery | reReplaceAll "[+]" "%20" }}'
          runbook_url: 'file:///usr/share/doc/loggos/guides/console.md#why-a-group-is-stuck'
      - alert: LoggosQueueRecordsDropped
        expr: sum by (job, group, topic) (increase(loggos_share_records_dropped_total[10m]) > 0 or (loggos_share_records_dropped_total > 0 unless loggos_share_records_dropped_total == last_over_time(loggos_share_records_dropped_total[1h] offset 10m)))
        labels: {severity: ticket}
        annotations:
          summary: 'Group {{ $labels.group }} gave up on records of {{ $labels.topic }}. No dead letter keeps them.'
          console: 'http://127.0.0.1:9644/ui/groups/{{ $labels.group | urlquery | reReplaceAll "[+]" "%20" }}'
          runbook_url: 'file:///usr/share/doc/loggos/guides/queues.md#dead-letters'
      - alert: LoggosQueueRecordsExpired
        expr: sum by (job, group, topic) (increase(loggos_share_records_expired_total[10m]) > 0 or (loggos_share_records_expired_total > 0 unless loggos_share_records_expired_total == last_over_time(loggos_share_records_expired_total[1h] offset 10m)))
        labels: {severity: ticket}
        annotations:
          summary: 'Records of {{ $labels.topic }} were deleted before group {{ $labels.group }} had finished them.'
          console: 'http://127.0.0.1:9644/ui/groups/{{ $labels.group | urlquery | reReplaceAll "[+]" "%20" }}'
          runbook_url: 'file:///usr/share/doc/loggos/guides/queues.md#hold-the-retention'
      - alert: LoggosQueueLocksExpired
        expr: sum by (job, group, topic) (increase(loggos_share_ordered_locks_expired_total[10m]) > 0 or (loggos_share_ordered_locks_expired_total > 0 unless loggos_share_ordered_locks_expired_total == last_over_time(loggos_share_ordered_locks_expired_total[1h] offset 10m)))
        labels: {severity: ticket}
        annotations:
          summary: 'Locks of group {{ $labels.group }} expired, so jobs of {{ $labels.topic }} may have run out of order.'
          console: 'http://127.0.0.1:9644/ui/groups/{{ $labels.group | urlquery | reReplaceAll "[+]" "%20" }}'
          runbook_url: 'file:///usr/share/doc/loggos/guides/queues.md#keep-jobs-within-their-lock'
      - alert: LoggosQueueHasDeadLetters
        expr: max by (job, group) (loggos_share_dead_letters) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: 'Group {{ $labels.group }} has dead letters, or shares their topic. Redrive them before they expire, or give them up.'
          console: 'http://127.0.0.1:9644/ui/groups/{{ $labels.group | urlquery | reReplaceAll "[+]" "%20" }}'
          runbook_url: 'file:///usr/share/doc/loggos/guides/queues.md#redrive'
      - alert: LoggosSharePartitionsNearLimit
        expr: max by (job) (loggos_share_partitions / loggos_share_partitions_max) > 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: 'A broker has over 80 % of its share partitions. Delete unused share groups, or raise loggos.group.offsets.max.'
          console: 'http://127.0.0.1:9644/ui/groups'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#groups-near-their-limit'
      - alert: LoggosGroupBehind
        expr: max by (job, group, topic) (loggos_group_lag_seconds) > 600
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: 'Group {{ $labels.group }} is more than 10 minutes behind on {{ $labels.topic }}.'
          console: 'http://127.0.0.1:9644/ui/groups/{{ $labels.group | urlquery | reReplaceAll "[+]" "%20" }}'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#a-group-is-behind'
      - alert: LoggosGroupOffsetsNearLimit
        expr: max by (job) (loggos_group_offsets / loggos_group_offsets_max) > 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: 'A broker has over 80 % of its share of loggos.group.offsets.max. At the limit new groups cannot commit.'
          console: 'http://127.0.0.1:9644/ui/groups'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#groups-near-their-limit'
      - alert: LoggosGroupCommitsRefused
        expr: sum by (job) (increase(loggos_group_commits_refused_total[10m])) > 0
        labels: {severity: ticket}
        annotations:
          summary: 'A broker refuses commits at loggos.group.offsets.max, which consumers may not notice. Run loggos doctor.'
          console: 'http://127.0.0.1:9644/ui/groups'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#groups-near-their-limit'
      - alert: LoggosRegistryFillsMemory
        expr: max by (job) (loggos_coordinator_registry_bytes / (loggos_coordinator_memory_bytes > 0)) > 0.25
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: 'The registry takes over a quarter of the memory of a coordination server, which needs over twice its size.'
          console: 'http://127.0.0.1:9644/ui/cell'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#the-registry-fills-the-memory'
      - alert: LoggosDiskFull
        expr: loggos_disk_full_seconds < 86400
        for: 15m
        labels: {severity: page}
        annotations:
          summary: >-
            The disk of {{ $labels.instance }} will be full in {{ $value | humanizeDuration }}. Add space, or lower the retention of:
            {{- range printf "sort_desc(loggos_disk_growth_bytes{job=%q,instance=%q})" $labels.job $labels.instance | query }} {{ .Labels.topic }}{{ end }}.
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#a-disk-runs-out-of-space'
      - alert: LoggosDiskAlmostFull
        expr: >-
          loggos_disk_bytes{kind="free"} / ignoring (kind) loggos_disk_bytes{kind="total"} <= 0.02
          or ignoring (dir) loggos_log_dir_available_bytes / loggos_log_dir_capacity_bytes <= 0.02
        for: 1m
        labels: {severity: page}
        annotations:
          summary: 'The disk of {{ $labels.instance }} is at least 98% full. Lower the retention or add space.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#a-disk-runs-out-of-space'
      - alert: LoggosDiskLow
        expr: >-
          loggos_disk_bytes{kind="free"} / ignoring (kind) loggos_disk_bytes{kind="total"} <= 0.1
          or ignoring (dir) loggos_log_dir_available_bytes / loggos_log_dir_capacity_bytes <= 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: 'The disk of {{ $labels.instance }} is at least 90% full. Lower the retention or add space.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#a-disk-runs-out-of-space'
      - alert: LoggosLogDirOffline
        expr: loggos_broker_log_dir_offline > 0
        labels: {severity: page}
        annotations:
          summary: 'A write or sync failed on {{ $labels.instance }}. Check its disk; the broker recovers when it works.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#sick-disks'
      - alert: LoggosDiskSick
        expr: loggos_disk_fault{cause=~"full|hung"} > 0 or loggos_disk_fault{role="coordinator"} > 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: 'The {{ $labels.role }} on {{ $labels.instance }} has stepped aside for a {{ $labels.cause }} disk.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#sick-disks'
      - alert: LoggosDiskSlow
        expr: loggos_disk_fault{cause="slow"} > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: 'The disk of {{ $labels.instance }} is slow.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#sick-disks'
      - alert: LoggosLogCorrupt
        expr: loggos_broker_corrupt_partitions > 0
        for: 10m
        labels: {severity: page}
        annotations:
          summary: '{{ $labels.instance }} has corrupt replicas that no other replica has repaired. loggos doctor names the offsets.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#corruption'
      - alert: LoggosRecordsSetAside
        expr: loggos_broker_stray_bytes > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: '{{ $labels.instance }} has set aside records that may be the only copy. loggos doctor says how to get them back; loggos broker drop-strays deletes them.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/monitoring.md#records-that-are-set-aside'
      - alert: LoggosCellWithoutLeader
        expr: sum by (job) (loggos_coordinator_leading) != 1
        for: 15s
        labels: {severity: page}
        annotations:
          summary: 'The coordination servers have no leader. Start a majority of them.'
          console: 'http://127.0.0.1:9644/ui/cell'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#no-quorum'
      - alert: LoggosAckSlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(loggos_request_seconds_bucket{api="Produce"}[5m]))) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: 'More than 1% of produce requests take over 100 ms. Run loggos doctor on the brokers.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#acknowledgements-are-slow'
      - alert: LoggosBrokerAway
        expr: up{job=~".*loggos.*",job!~".*loggos.*-(agent|mirror|load)s?"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: 'Server {{ $labels.instance }} does not answer.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#a-server-is-away'
      - alert: LoggosBrokerMissing
        expr: max by (job) (loggos_brokers_expected - loggos_brokers_live) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: '{{ $value }} brokers that hold replicas are not in the cluster. Start them, or retire them.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#a-server-is-away'
      - alert: LoggosBalanceStalled
        expr: max by (job) (loggos_balance_stalled_seconds) > 600
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: 'Replicas are due to move, and none has for over 10 minutes. loggos balance status has the reason.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/balancing.md#when-it-waits'
      - alert: LoggosVoterOutOfSync
        expr: max by (job) (loggos_coordinator_voters_out_of_sync) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: '{{ $value }} voters of the coordinator are silent or behind. See loggos coordinator members, and start or replace them.'
          console: 'http://127.0.0.1:9644/ui/cell'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#a-server-is-away'
      - alert: LoggosPeerPortClosed
        expr: loggos_coordinator_closed_ports > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: '{{ $labels.instance }} cannot connect to a peer port of a running server. loggos doctor names the port. Open it.'
          console: 'http://127.0.0.1:9644/ui/'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#a-closed-peer-port'
      - alert: LoggosSlowLookups
        expr: loggos_coordinator_slow_lookups > 0 or loggos_broker_slow_lookups > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: 'The DNS lookups of {{ $labels.instance }} are slow or fail. Check its name servers.'
          console: 'http://127.0.0.1:9644/ui/'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#slow-dns-lookups'
      - alert: LoggosBadLink
        expr: loggos_broker_link_bad > 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: 'The link between {{ $labels.instance }} and broker {{ $labels.peer }} on {{ $labels.peer_host }} fails. Check its route, firewall and MTU.'
          console: 'http://127.0.0.1:9644/ui/'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#a-bad-link'
      - alert: LoggosBrokerCutOff
        expr: loggos_broker_quorum == 0 and on (job) max by (job) (loggos_broker_quorum) == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: '{{ $labels.instance }} cannot reach the coordination servers, although other brokers can.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#a-broker-is-cut-off'
      - alert: LoggosCompactionFailed
        expr: sum by (job) (loggos_compaction_failed_partitions) > 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: '{{ $value }} replicas cannot be compacted. The log and loggos topic describe have the reason.'
          console: 'http://127.0.0.1:9644/ui/topics'
          runbook_url: 'file:///usr/share/doc/loggos/guides/compaction.md#monitoring'
      - alert: LoggosClockUnconfirmed
        expr: loggos_clock_unconfirmed > 0 or loggos_coordinator_clock_unconfirmed > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: 'No majority confirms the clock of {{ $labels.instance }}. A broker there expires nothing by time. Check NTP.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#wrong-clocks'
      - alert: LoggosTierSnapshotStale
        expr: min by (job) (loggos_tier_exact_snapshot_age_seconds) > 600
        for: 5m
        labels: {severity: page}
        annotations:
          summary: 'A restore would lose the last {{ $value | humanizeDuration }}. loggos tier status has the reason.'
          console: 'http://127.0.0.1:9644/ui/'
          runbook_url: 'file:///usr/share/doc/loggos/guides/tiered-storage.md#watch-it'
      - alert: LoggosTierBacklogGrows
        # The value is the share of the time in which the store was behind.
        expr: >-
          avg_over_time(loggos_tier_store_behind[20m])
          and loggos_tier_backlog_bytes > 2^30
          and min_over_time(loggos_tier_backlog_bytes[10m]) > max_over_time(loggos_tier_backlog_bytes[10m] offset 20m)
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: '{{ $labels.instance }} uploads less than it receives, and keeps the rest on its disk. {{ if ge $value 0.5 }}The store is behind: uploads fail or are slow.{{ else }}The store keeps up, so the broker is behind.{{ end }}'
          console: 'http://127.0.0.1:9644/ui/'
          runbook_url: 'file:///usr/share/doc/loggos/guides/tiered-storage.md#watch-it'
      - alert: LoggosTierObjectsMissing
        expr: max by (job) (loggos_tier_missing_objects) > 0
        labels: {severity: ticket}
        annotations:
          summary: 'The backup lacks objects. loggos tier verify --all names them.'
          console: 'http://127.0.0.1:9644/ui/'
          runbook_url: 'file:///usr/share/doc/loggos/guides/tiered-storage.md#watch-it'
      - alert: LoggosTierObjectLost
        expr: increase(loggos_tier_corrupt_reads_total[10m]) > 0 or (loggos_tier_corrupt_reads_total > 0 unless loggos_tier_corrupt_reads_total == last_over_time(loggos_tier_corrupt_reads_total[1h] offset 10m))
        labels: {severity: page}
        annotations:
          summary: 'Consumers of {{ $labels.instance }} need a missing or corrupt object. loggos tier verify names it.'
          console: 'http://127.0.0.1:9644/ui/'
          runbook_url: 'file:///usr/share/doc/loggos/guides/tiered-storage.md#watch-it'
      - alert: LoggosCertificateExpires
        expr: loggos_certificate_expires_seconds <= loggos_certificate_warning_seconds
        labels: {severity: ticket}
        annotations:
          summary: 'A certificate of {{ $labels.instance }} expires soon, or has expired. Replace its files.'
          console: 'http://127.0.0.1:9644/ui/brokers'
          runbook_url: 'file:///usr/share/doc/loggos/guides/security.md#your-own-certificates'
      - alert: LoggosAgentLosesRecords
        expr: >-
          sum by (job, instance) (
            increase(loggos_agent_files_lost_total[10m]) > 0
            or (loggos_agent_files_lost_total > 0 unless loggos_agent_files_lost_total == last_over_time(loggos_agent_files_lost_total[1h] offset 10m))
            or increase(loggos_agent_records_dropped_total[10m]) > 0
            or (loggos_agent_records_dropped_total > 0 unless loggos_agent_records_dropped_total == last_over_time(loggos_agent_records_dropped_total[1h] offset 10m))
            or increase(loggos_agent_records_refused_total[10m]) > 0
            or (loggos_agent_records_refused_total > 0 unless loggos_agent_records_refused_total == last_over_time(loggos_agent_records_refused_total[1h] offset 10m))
          )
        labels: {severity: page}
        annotations:
          summary: 'The agent {{ $labels.instance }} has lost lines. Its /status and its log say which.'
          console: 'http://127.0.0.1:9644/ui/topics'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#an-agent-has-lost-lines'
      - alert: LoggosAgentSpoolFilling
        expr: >-
          max by (job, instance) (
            loggos_agent_spool_used_percent > 75
            or loggos_agent_spool_full > 0
            or loggos_agent_disk_full > 0
          )
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: 'The spool of the agent {{ $labels.instance }} is filling. Once it is full, lines can be lost.'
          console: 'http://127.0.0.1:9644/ui/topics'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#an-agents-spool-fills'
      - alert: LoggosAgentSilent
        # As for mirrors and loaders: the process is down, is down but for moments, or keeps restarting.
        expr: >-
          max by (job, instance) (
            (
              up == 0
              or (avg_over_time(up[15m]) < 0.2 and up offset 15m)
              or (changes(process_start_time_seconds[30m]) > 3 and changes(process_start_time_seconds[10m]) > 0)
            ) and on (job, instance) (up{job=~".*loggos.*-agents?"} or last_over_time(loggos_agent_faults[1d]))
            or loggos_agent_brokers_away > 0
            or loggos_agent_files_failing > 0
          )
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: 'The agent {{ $labels.instance }} does not respond, keeps restarting, cannot read its files, or no broker acknowledges its records.'
          console: 'http://127.0.0.1:9644/ui/topics'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#an-agent-is-silent'
      - alert: LoggosMirrorSilentOrBehind
        expr: >-
          max by (job, instance) (
            (
              up == 0
              or (avg_over_time(up[15m]) < 0.2 and up offset 15m)
              or (changes(process_start_time_seconds[30m]) > 3 and changes(process_start_time_seconds[10m]) > 0)
            ) and on (job, instance) (up{job=~".*loggos.*-mirrors?"} or last_over_time(loggos_mirror_problems[1d]))
            or loggos_mirror_problems > 0
            or loggos_mirror_lag_seconds > 600
          )
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: 'The mirror {{ $labels.instance }} does not respond, keeps restarting, has a problem, or is over ten minutes behind.'
          console: 'http://127.0.0.1:9644/ui/topics'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#a-mirror-or-a-loader-is-silent-or-behind'
      - alert: LoggosLoadSilentOrBehind
        expr: >-
          max by (job, instance) (
            (
              up == 0
              or (avg_over_time(up[15m]) < 0.2 and up offset 15m)
              or (changes(process_start_time_seconds[30m]) > 3 and changes(process_start_time_seconds[10m]) > 0)
            ) and on (job, instance) (up{job=~".*loggos.*-loads?"} or last_over_time(loggos_load_problems[1d]))
            or loggos_load_problems > 0
            or loggos_load_lag_seconds > 600
          )
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: 'The loader {{ $labels.instance }} does not respond, keeps restarting, has a problem, or is over ten minutes behind.'
          console: 'http://127.0.0.1:9644/ui/topics'
          runbook_url: 'file:///usr/share/doc/loggos/guides/troubleshooting.md#a-mirror-or-a-loader-is-silent-or-behind'
