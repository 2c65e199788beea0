# Prometheus rules for slotcast: what is worth waking somebody, and what can wait until morning. The annotation `runbook` names the section
# with the remedy, and `slotcast status` names the nodes. The rules are for one cluster, scraped at least every 15 s.
groups:
  - name: slotcast
    interval: 15s
    rules:
      # A node that is cut off sees an outage although the others serve, so all nodes have to agree.
      - alert: SlotcastNotServed
        expr: >-
          min(slotcast_outage{of="requests"}) > 0
          or min(slotcast_leaderless_shards and slotcast_shards > 0) > 0
          or absent(slotcast_uptime_seconds)
        for: 30s
        labels: { severity: page }
        annotations:
          summary: Some keys are neither read nor written, or no node answers at all.
          runbook: docs/operate.md#if-a-majority-is-lost
      # Leaders may come and go on bad disks, so a short gap does not end the outage.
      - alert: SlotcastWritesRefused
        expr: >-
          max(max_over_time(slotcast_outage{of="writes"}[20s])) > 0
          or sum(rate(slotcast_errors_total{code="OOM"}[5m])) > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: Writes are refused or wait, because of the disks, maxmemory, a stopped import or a CLIENT PAUSE.
          runbook: docs/reference/monitoring.md#alerts
      - alert: SlotcastClientsRefused
        expr: max(slotcast_outage{of="connections"}) > 0 or sum(rate(slotcast_connections_rejected_total[5m])) > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: A node takes no new clients, because of maxclients, its open files, its certificate or its Unix socket.
          runbook: docs/reference/monitoring.md#alerts
      - alert: SlotcastWarning
        expr: max by (of) (slotcast_warning) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "A node needs attention before it causes an outage: {{ $labels.of }}."
          runbook: docs/reference/monitoring.md#health-outages-and-warnings
      - alert: SlotcastDegraded
        expr: min(slotcast_health{state="good"}) == 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: Health has not been good for half an hour.
          runbook: docs/operate.md#check-health
      - alert: SlotcastCopyMissing
        expr: sum(slotcast_under_replicated_shards) > 0 or max(slotcast_silent_nodes) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: A copy of some shards is missing; the loss of another node may stop them.
          runbook: docs/operate.md#replace-a-dead-node
      - alert: SlotcastCopyBehind
        expr: max by (instance, shard) (slotcast_copy_age_seconds) > 30
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The replica of shard {{ $labels.shard }} on {{ $labels.instance }} cannot follow its leader."
          runbook: docs/reference/monitoring.md#alerts
      - alert: SlotcastImportStopped
        expr: max(slotcast_import_state{state=~"stalled|broken"}) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: An import gets no further, and writes are refused until it is finished or aborted.
          runbook: docs/reference/monitoring.md#imports
      - alert: SlotcastClockSkew
        expr: max by (instance) (abs(slotcast_clock_skew_seconds)) > 3
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the one by which keys expire."
          runbook: docs/reference/durability.md#wrong-clocks
