# Prometheus rules for slotcast: what is worth waking somebody, and what can wait until morning. docs/monitoring.md says what to
# do about each; CLUSTER HEALTH names the nodes.
groups:
  - name: slotcast
    rules:
      - alert: SlotcastNotServed
        expr: min(slotcast_leaderless_shards and slotcast_shards > 0) > 0 or absent(slotcast_uptime_seconds)
        for: 30s
        labels: { severity: page }
        annotations:
          summary: Shards have no leader, or no node answers at all; their keys are neither read nor written.
      - alert: SlotcastWritesRefused
        expr: sum(rate(slotcast_errors_total{code="OOM"}[5m])) > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: Writes are refused, since maxmemory is reached and nothing is evicted.
      - alert: SlotcastClientsRefused
        expr: sum(rate(slotcast_connections_rejected_total[5m])) > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: Clients are refused at maxclients.
      - alert: SlotcastCopyMissing
        expr: sum(slotcast_under_replicated_shards) > 0 or max(slotcast_silent_nodes) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: A copy of some shards is missing; the loss of another node may stop them.
      - alert: SlotcastCopyBehind
        expr: max by (instance, shard) (slotcast_copy_age_seconds) > 30
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The copy of shard {{ $labels.shard }} on {{ $labels.instance }} cannot follow its leader."
      - alert: SlotcastImportStopped
        expr: max(slotcast_import_state{state=~"stalled|broken"}) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: An import gets no further, and writes are refused until it is finished or aborted.
      - alert: SlotcastClockSkew
        expr: max by (instance) (abs(slotcast_clock_skew_seconds)) > 3
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the one by which keys expire."
