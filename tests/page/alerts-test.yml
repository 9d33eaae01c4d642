# For 'promtool test rules': the rules that depend on the history of a series.
rule_files: [../../run/package/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'glocal_sessions{instance="old"}', values: "1x60" }
      - { series: 'glocal_dropped_total{instance="old", tenant="acme", class="ctrl", reason="target-gone"}', values: "_x20 3x40" }
      - { series: 'glocal_dropped_total{instance="old", tenant="beta", class="ctrl", reason="repeat"}', values: "0+1x60" }
      - { series: 'glocal_dropped_total{instance="old", tenant="acme", class="bulk", reason="no-route"}', values: "0+1x60" }
      # Prometheus has just begun to ask this broker, whose drops are old ones.
      - { series: 'glocal_sessions{instance="new"}', values: "_x20 1x40" }
      - { series: 'glocal_dropped_total{instance="new", tenant="acme", class="bulk", reason="memory"}', values: "_x20 7x40" }
    alert_rule_test:
      - { eval_time: 19m, alertname: GlocalAcknowledgedMessagesDropped, exp_alerts: [] }
      - eval_time: 21m
        alertname: GlocalAcknowledgedMessagesDropped
        exp_alerts:
          - exp_labels: { severity: critical, instance: old, tenant: acme, reason: target-gone }
            exp_annotations:
              summary: old has dropped ctrl or bulk messages of acme (target-gone)
              description: Run 'glocal page', or 'glocal sessions --sort drops --tenant acme'.
      - { eval_time: 40m, alertname: GlocalAcknowledgedMessagesDropped, exp_alerts: [] }
  # The first drop comes a few minutes after Prometheus has begun to ask the broker.
  - interval: 1m
    input_series:
      - { series: 'glocal_sessions{instance="young"}', values: "1x30" }
      - { series: 'glocal_dropped_total{instance="young", tenant="acme", class="ctrl", reason="lane-full"}', values: "_x5 9x25" }
    alert_rule_test:
      - eval_time: 15m
        alertname: GlocalAcknowledgedMessagesDropped
        exp_alerts: &young
          - exp_labels: { severity: critical, instance: young, tenant: acme, reason: lane-full }
            exp_annotations:
              summary: young has dropped ctrl or bulk messages of acme (lane-full)
              description: Run 'glocal page', or 'glocal sessions --sort drops --tenant acme'.
      - { eval_time: 6m, alertname: GlocalAcknowledgedMessagesDropped, exp_alerts: *young }
  # Drops for many reasons. Only the full queue of beta loses messages that were owed.
  - interval: 1m
    input_series:
      - { series: 'glocal_sessions{instance="hq"}', values: "1x30" }
      - { series: 'glocal_dropped_total{instance="hq", tenant="acme", class="live", reason="parked"}', values: "_x5 600+600x25" }
      - { series: 'glocal_dropped_total{instance="hq", tenant="acme", class="ctrl", reason="parked"}', values: "_x5 600+600x25" }
      - { series: 'glocal_dropped_total{instance="hq", tenant="acme", class="ctrl", reason="aged"}', values: "_x5 600+600x25" }
      - { series: 'glocal_dropped_total{instance="hq", tenant="acme", class="ctrl", reason="late"}', values: "_x5 600+600x25" }
      - { series: 'glocal_dropped_total{instance="hq", tenant="acme", class="ctrl", reason="gone"}', values: "_x5 600+600x25" }
      - { series: 'glocal_dropped_total{instance="hq", tenant="acme", class="ctrl", reason="revoked"}', values: "_x5 600+600x25" }
      - { series: 'glocal_dropped_total{instance="hq", tenant="acme", class="ctrl", reason="no-topic"}', values: "_x5 600+600x25" }
      - { series: 'glocal_dropped_total{instance="hq", tenant="acme", class="ctrl", reason="not-retained"}', values: "_x5 600+600x25" }
      - { series: 'glocal_stream_lost_total{instance="hq", reason="not-owed"}', values: "0+600x30" }
      - { series: 'glocal_dropped_total{instance="hq", tenant="acme", class="ctrl", reason="congested"}', values: "_x5 1+1x25" }
      - { series: 'glocal_dropped_total{instance="hq", tenant="acme", class="ctrl", reason="malformed"}', values: "_x5 1+1x25" }
      - { series: 'glocal_dropped_total{instance="hq", tenant="acme", class="live", reason="parked-full"}', values: "_x5 1+1x25" }
      - { series: 'glocal_dropped_total{instance="hq", tenant="beta", class="ctrl", reason="parked-full"}', values: "_x5 600+600x25" }
    alert_rule_test:
      - eval_time: 25m
        alertname: GlocalAcknowledgedMessagesDropped
        exp_alerts:
          - exp_labels: { severity: critical, instance: hq, tenant: beta, reason: parked-full }
            exp_annotations:
              summary: hq has dropped ctrl or bulk messages of beta (parked-full)
              description: Run 'glocal page', or 'glocal sessions --sort drops --tenant beta'.
      - eval_time: 25m
        alertname: GlocalMessagesDropped
        exp_alerts:
          - exp_labels: { severity: warning, instance: hq, tenant: beta, reason: parked-full }
            exp_annotations:
              summary: hq drops 10 messages/s of beta (parked-full)
              description: "'glocal page' says whether a subscriber or an edge is the cause."
      - eval_time: 25m
        alertname: GlocalValuesOrFiltersRefused
        exp_alerts:
          - exp_labels: { severity: warning, instance: hq, tenant: acme, reason: not-retained }
            exp_annotations:
              summary: hq keeps refusing retained values or subscriptions of acme (not-retained)
              description: "'glocal sessions --tenant acme' at the tenant's store names the clients that hold the most."
      - { eval_time: 25m, alertname: GlocalStoredMessagesLost, exp_alerts: [] }
  # One edge fails. The other one is that of a broker which has only got its token.
  - interval: 1m
    input_series:
      - { series: 'glocal_edge_up{instance="hq", edge="failed"}', values: "1x5 0x20" }
      - { series: 'glocal_edge_up{instance="hq", edge="invited"}', values: "_x5 0x20" }
    alert_rule_test:
      - eval_time: 20m
        alertname: GlocalEdgeDown
        exp_alerts:
          - exp_labels: { severity: critical, instance: hq, edge: failed }
            exp_annotations:
              summary: Edge failed of hq is down
              description: "'glocal edges' shows the cause."
      - eval_time: 20m
        alertname: GlocalEdgeUnused
        exp_alerts:
          - exp_labels: { severity: warning, instance: hq, edge: invited }
            exp_annotations:
              summary: Edge invited of hq is down, and was not seen up in the last day
              description: Check that the peer broker has joined. 'glocal edges' shows the cause.
  # A cut of 20 minutes, after which the copy of acme catches up, and has missed messages. The copy of beta is full, and is deleted.
  - interval: 1m
    input_series:
      - { series: 'glocal_stream_copies{instance="hq", tenant="acme", origin="plant", state="current"}', values: "1x4 stale _x19 1x60" }
      - { series: 'glocal_stream_copies{instance="hq", tenant="acme", origin="plant", state="unreachable"}', values: "_x5 1x19 stale" }
      - { series: 'glocal_stream_copy_silence_seconds{instance="hq", tenant="acme", origin="plant"}', values: "2x4 0+60x19 2x60" }
      - { series: 'glocal_stream_copy_lag{instance="hq", tenant="acme", origin="plant"}', values: "0x24 900000-10000x60" }
      - { series: 'glocal_stream_copy_missed{instance="hq", tenant="acme", origin="plant"}', values: "4x24 9x70" }
      - { series: 'glocal_stream_copies{instance="hq", tenant="beta", origin="plant", state="full"}', values: "1x19 stale" }
      - { series: 'glocal_stream_copy_silence_seconds{instance="hq", tenant="beta", origin="plant"}', values: "0+60x19 2x60" }
      - { series: 'glocal_stream_copy_missed{instance="hq", tenant="beta", origin="plant"}', values: "8x19 3x60" }
      - { series: 'glocal_stream_copy_maybe_missed{instance="hq", tenant="beta", origin="plant"}', values: "0x9 5x9 0x60" }
      - { series: 'glocal_stream_copy_restarts{instance="hq", tenant="beta", origin="plant"}', values: "0x9 1x9 0x60" }
      - { series: 'glocal_stream_copy_lag{instance="hq", tenant="beta", origin="plant"}', values: "2000+100x80" }
    alert_rule_test:
      - { eval_time: 14m, alertname: GlocalCopyStalled, exp_alerts: [] }
      - eval_time: 16m
        alertname: GlocalCopyStalled
        exp_alerts:
          - exp_labels: { severity: warning, instance: hq, tenant: acme, origin: plant }
            exp_annotations:
              summary: Replication for acme at hq gets no response from plant
              description: Replication catches up automatically when the origin is reachable again. 'glocal edges' and 'glocal routes' show the path.
      - { eval_time: 26m, alertname: GlocalCopyStalled, exp_alerts: [] }
      - eval_time: 16m
        alertname: GlocalCopyStopped
        exp_alerts:
          - exp_labels: { severity: warning, instance: hq, tenant: beta, origin: plant, state: full }
            exp_annotations:
              summary: Replication for beta from plant has stopped (full)
              description: "'glocal page' at hq names the streams, with the cause."
      - { eval_time: 24m, alertname: GlocalCopyMissedMessages, exp_alerts: [] }
      - eval_time: 26m
        alertname: GlocalCopyMissedMessages
        exp_alerts:
          - exp_labels: { severity: critical, instance: hq, tenant: acme, origin: plant }
            exp_annotations:
              summary: plant has deleted messages of acme before hq had replicated them
              description: "'glocal page' names the streams. Raise their limits at the origin, so that they keep their messages throughout an outage."
      - { eval_time: 90m, alertname: GlocalCopyMissedMessages, exp_alerts: [] }
      - eval_time: 11m
        alertname: GlocalCopyMayHaveMissedMessages
        exp_alerts:
          - exp_labels: { severity: warning, instance: hq, tenant: beta, origin: plant }
            exp_annotations:
              summary: plant has deleted messages of beta that hq may have needed
              description: "The origin was restored, or has lost the consumer of a filtered source or mirror. 'glocal page' names the streams."
      - eval_time: 11m
        alertname: GlocalCopyRestarted
        exp_alerts:
          - exp_labels: { severity: warning, instance: hq, tenant: beta, origin: plant }
            exp_annotations:
              summary: Replication for beta from plant has started over
              description: One of the two stores was restored, or the origin stream was recreated. A stream at hq may contain duplicates.
      - eval_time: 70m
        alertname: GlocalCopyFallsBehind
        exp_alerts:
          - exp_labels: { severity: warning, instance: hq, tenant: beta, origin: plant }
            exp_annotations:
              summary: Replication for beta at hq is falling further behind plant
              description: The origin stores messages faster than the path can carry them. 'glocal edges' shows the queues and rate limits.
  # One site has a burst of ten minutes. The other one keeps growing.
  - interval: 1m
    input_series:
      - { series: 'glocal_site_quota_lasts_seconds{instance="b1", tenant="acme", site="plant"}', values: "600x10 stale" }
      - { series: 'glocal_site_quota_lasts_seconds{instance="b1", tenant="beta", site="plant"}', values: "7200x40" }
      - { series: 'glocal_site_disk_lasts_seconds{instance="b1"}', values: "3600x40" }
    alert_rule_test:
      - eval_time: 31m
        alertname: GlocalSiteQuotaEndsSoon
        exp_alerts:
          - exp_labels: { severity: warning, instance: b1, tenant: beta, site: plant }
            exp_annotations:
              summary: The quota of beta at site plant will be full in 2h 0m 0s
              description: Limit or purge a stream, or raise the site's stream_bytes in the plan.
      - eval_time: 31m
        alertname: GlocalSiteDiskEndsSoon
        exp_alerts:
          - exp_labels: { severity: warning, instance: b1 }
            exp_annotations:
              summary: The disk of b1 will be full in 1h 0m 0s
              description: Free some space, or limit a stream. 'glocal status' shows the growth of each site.
  # A ship leaves, and its grace period ends half an hour later.
  - interval: 1m
    input_series:
      - { series: 'glocal_broker_silent{instance="hq", broker="ship/b1"}', values: "0 1x60" }
      - { series: 'glocal_broker_in_grace{instance="hq", broker="ship/b1"}', values: "_ 1x30 stale" }
      - { series: 'glocal_edge_up{instance="hq", edge="ship"}', values: "1 0x60" }
      - { series: 'glocal_edge_tenant_up{instance="hq", edge="ship", tenant="acme"}', values: "1 0x60" }
      - { series: 'glocal_edge_in_grace{instance="hq", edge="ship"}', values: "_ 1x30 stale" }
      - { series: 'glocal_stream_copies{instance="hq", tenant="acme", origin="ship", state="unreachable"}', values: "_ 1x60" }
      - { series: 'glocal_stream_copy_in_grace{instance="hq", tenant="acme", origin="ship"}', values: "_ 1x30 stale" }
    promql_expr_test:
      - { expr: count(ALERTS), eval_time: 30m, exp_samples: [] }
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 50m, exp_samples: [{ labels: "{}", value: 4 }] }
  # One broker stays silent, and one has a short break.
  - interval: 1m
    input_series:
      - { series: 'glocal_broker_silent{instance="hq", broker="plant/b1"}', values: "0x4 1x20" }
      - { series: 'glocal_broker_silent{instance="hq", broker="lab/b1"}', values: "0x7 1 1 0x20" }
    alert_rule_test:
      - eval_time: 9m
        alertname: GlocalBrokerSilent
        exp_alerts:
          - exp_labels: { severity: critical, instance: hq, broker: plant/b1 }
            exp_annotations:
              summary: plant/b1 has stopped contacting its controller
              description: Run 'glocal status' on its machine. If the broker is permanently gone, remove or revoke it.
  # A quota is full for five minutes. The warning that follows a refusal wakes nobody.
  - interval: 1m
    input_series:
      - { series: 'glocal_problems{instance="hq", kind="disk", level="critical"}', values: "_x4 1x4 stale" }
      - { series: 'glocal_problems{instance="hq", kind="disk", level="warning"}', values: "_x9 1x14 stale" }
    alert_rule_test:
      - eval_time: 6m
        alertname: GlocalCriticalProblem
        exp_alerts:
          - exp_labels: { severity: critical, instance: hq, kind: disk, level: critical }
            exp_annotations:
              summary: hq has a critical problem (disk)
              description: "'glocal status' on its machine names the cause and the next step."
      - { eval_time: 10m, alertname: GlocalCriticalProblem, exp_alerts: [] }
      - { eval_time: 23m, alertname: GlocalProblem, exp_alerts: [] }
