# Alerts for Prometheus. `VltavaFinding` alone covers every problem that the console shows. The other rules
# also work when no node leads the cluster's metadata.
groups:
  - name: vltava
    rules:
      - alert: VltavaDown
        expr: up{job="vltava"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          description: "Restart the node. To see what is affected: vltava cluster explain"
      - alert: VltavaFinding
        expr: max by (rule, level, kind, name) (vltava_finding{level=~"critical|warning"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.rule }}: {{ $labels.kind }} {{ $labels.name }}"
          description: "For the cause and the remedy, open the console or run: vltava doctor"
      - alert: VltavaWebhookFailing
        expr: max(vltava_webhook_failing) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Alerts do not reach the webhook"
          description: "The alerts are sent again until the webhook accepts them. For the reason: vltava doctor"
      - alert: VltavaPartitionsLeaderless
        expr: min(vltava_partitions_leaderless) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Partitions without a leader: {{ $value }}"
          description: "Clients cannot use these partitions. To see which nodes are down: vltava cluster explain"
      - alert: VltavaReplicasBehind
        expr: sum by (node) (vltava_replicas_behind) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Out-of-sync replicas on node {{ $labels.node }}: {{ $value }}"
          description: "If another node fails, their partitions may become unavailable. For details: vltava cluster explain"
      - alert: VltavaDiskFullSoon
        expr: predict_linear(vltava_disk_free_bytes[30m], 4 * 3600) < 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within 4 hours"
          description: "To see which topics fill the disk: vltava doctor"
      - alert: VltavaPartitionsRefuse
        expr: sum by (topic) (vltava_topic_partitions_refusing) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Partitions of {{ $labels.topic }} that reject writes: {{ $value }}"
          description: "For the reason, see /health on the admin port"
      - alert: VltavaGroupLate
        expr: max by (group) (vltava_group_lag_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }} is {{ $value | humanizeDuration }} behind"
          description: "vltava group explain {{ $labels.group }}"
      - alert: VltavaGroupMissesRecords
        expr: max by (group) (vltava_group_records_missed) > 0
        labels: { severity: critical }
        annotations:
          summary: "Records deleted before {{ $labels.group }} read them: {{ $value }}"
          description: "Increase the retention of the topic. For the command: vltava doctor"
      - alert: VltavaProducersRefused
        expr: sum by (error) (rate(vltava_request_errors_total{api="Produce",error!~"NOT_LEADER.*"}[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Records are rejected: {{ $labels.error }}"
          description: "The log of the producer names the topic"
      - alert: VltavaDataDamaged
        expr: max by (instance) (vltava_raft_groups_fenced_total) > 0
        labels: { severity: critical }
        annotations:
          summary: "Data on {{ $labels.instance }} is damaged"
          description: "vltava doctor names the partition and the remedy"
      - alert: VltavaBackupOverdue
        expr: max(vltava_backup_interval_seconds) > 0 unless min(vltava_backup_age_seconds) <= 3 * max(vltava_backup_interval_seconds)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The newest complete restore point is older than three intervals, missing or unknown"
          description: "For the cause: vltava doctor"
