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
              description: Has its peer joined? 'glocal edges' shows the cause.
