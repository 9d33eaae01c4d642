# Prometheus alert rules for Glocal brokers. docs/operate/monitoring.md says how to load them.
#
# 'critical' should wake somebody: messages are lost, or clients cannot work. 'warning' can wait for the morning.
#
# The series '…_in_grace' exist while the plan's grace period covers an outage.
#
# A counter with a tenant or a reason appears with its first event, which increase() cannot see. Rules that must not miss that event
# also fire for a series that is new at a broker that is not.
groups:
  - name: glocal-brokers
    rules:
      - alert: GlocalBrokerDown
        expr: up{job="glocal"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Run 'systemctl status glocal' on its machine."
      # These two follow the list in 'glocal status'. At a controller, it covers all brokers.
      - alert: GlocalCriticalProblem
        expr: glocal_problems{level="critical"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has a critical problem ({{ $labels.kind }})"
          description: "'glocal status' on its machine names the cause and the next step."
      - alert: GlocalProblem
        # One refusal stays in the list for 15 minutes.
        expr: glocal_problems{level="warning"} > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a problem ({{ $labels.kind }})"
          description: "'glocal status' on its machine names the cause and the next step."
      - alert: GlocalMemoryNearlyFull
        expr: (glocal_memory_used_bytes + glocal_memory_reserved_bytes + glocal_memory_aside_bytes) / glocal_memory_max_bytes > 0.9
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory"
          description: "Sessions or the queues of slow subscribers take it. Run 'glocal page', or 'glocal top --sort memory'."
      - alert: GlocalSessionsNearlyFull
        # One tenant alone is refused at eight ninths.
        expr: glocal_sessions / glocal_sessions_max > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the sessions that it can have"
          description: "Run 'glocal sessions'. Raise memory_bytes or the limit of file descriptors if the sessions are wanted."
      - alert: GlocalConnectionsRefused
        expr: increase(glocal_connections_refused_total[5m]) > 0
        for: 6m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps refusing connections for lack of room"
          description: "'glocal page' names the tenant and the limit."
      - alert: GlocalFilesPending
        expr: glocal_files_pending > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses a file, or cannot store one"
          description: "'glocal status' names the file and the reason."
      - alert: GlocalBackupOld
        expr: glocal_backup_age_seconds > 2 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The last backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          description: "Run 'glocal backup' on its machine, and find out why its timer has failed."

  # Only a controller has these metrics. They cover the brokers that Prometheus cannot reach.
  - name: glocal-fabric
    rules:
      - alert: GlocalBrokerSilent
        expr: glocal_broker_silent == 1 unless glocal_broker_in_grace
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.broker }} has stopped calling its controller"
          description: "Run 'glocal status' on its machine. If it is gone for good, remove or revoke it."
      - alert: GlocalBrokerReportsFailure
        expr: glocal_broker_problems{level="critical"} > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.broker }} reports a failure ({{ $labels.kind }})"
          description: "'glocal status' at the controller has its text."
      - alert: GlocalBrokerReportsProblem
        expr: glocal_broker_problems{level="warning"} > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.broker }} reports a problem ({{ $labels.kind }})"
          description: "'glocal status' at the controller has its text."
      - alert: GlocalBrokerBackupOld
        expr: glocal_broker_backup_age_seconds > 2 * 86400 unless glocal_broker_in_grace
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The last backup of {{ $labels.broker }} is {{ $value | humanizeDuration }} old"
          description: "Run 'glocal backup' on its machine, and find out why its timer has failed."

  - name: glocal-edges
    rules:
      - alert: GlocalEdgeDown
        expr: glocal_edge_up == 0 and max_over_time(glocal_edge_up[1d]) == 1 unless glocal_edge_in_grace
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Edge {{ $labels.edge }} of {{ $labels.instance }} is down"
          description: "'glocal edges' shows the cause."
      # A token for a broker adds its edge at once, and the broker may join days later.
      - alert: GlocalEdgeUnused
        expr: max_over_time(glocal_edge_up[1d]) == 0 and glocal_edge_up == 0 unless glocal_edge_in_grace
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Edge {{ $labels.edge }} of {{ $labels.instance }} is down, and was not seen up in the last day"
          description: "Has its peer joined? 'glocal edges' shows the cause."
      - alert: GlocalTenantConnectionDown
        expr: glocal_edge_tenant_up == 0 unless on (instance, edge) glocal_edge_in_grace
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The connection of {{ $labels.tenant }} on the dedicated edge {{ $labels.edge }} is down"
          description: "Run 'glocal edges --tenant {{ $labels.tenant }}'."
      - alert: GlocalEdgeFlapping
        expr: increase(glocal_edge_ups_total[15m]) > 5
        labels: { severity: warning }
        annotations:
          summary: "Edge {{ $labels.edge }} of {{ $labels.instance }} connects again and again"
          description: "The log has the reasons in its lines with 'bridge down'."
      - alert: GlocalEdgeFull
        expr: min_over_time(glocal_edge_queued_bytes[10m]) > 131072
        labels: { severity: warning }
        annotations:
          summary: "Messages have been waiting for edge {{ $labels.edge }} of {{ $labels.instance }} for 10 minutes"
          description: "'glocal edges' shows whose they are."
      - alert: GlocalPeerMisbehaves
        expr: increase(glocal_bridge_faults_total[15m]) > 0 or increase(glocal_edge_refused_total[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "A neighbour of {{ $labels.instance }} broke the protocol, or sent messages of a forbidden tenant"
          description: "Run 'glocal edges'. If both ends have the same bundle, treat this as a security incident."

  - name: glocal-messages
    rules:
      - alert: GlocalAcknowledgedMessagesDropped
        expr: >-
          sum by (instance, tenant, reason) (
            increase(glocal_dropped_total{class=~"ctrl|bulk", reason!~"aged|late|no-route|bad-target|gone|too-large|rate-limited|interest-full|malformed|early|repeat|unsaid|congested|replayed|no-topic|not-retained|unasked|parked|revoked|confined"}[15m]) > 0
            or max_over_time(((
              glocal_dropped_total{class=~"ctrl|bulk", reason!~"aged|late|no-route|bad-target|gone|too-large|rate-limited|interest-full|malformed|early|repeat|unsaid|congested|replayed|no-topic|not-retained|unasked|parked|revoked|confined"}
              unless glocal_dropped_total offset 2m) and on (instance) glocal_sessions offset 2m)[13m:30s])
          )
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has dropped ctrl or bulk messages of {{ $labels.tenant }} ({{ $labels.reason }})"
          description: "Run 'glocal page', or 'glocal sessions --sort drops --tenant {{ $labels.tenant }}'."
      - alert: GlocalMessagesDropped
        # In ctrl and bulk, 'aged' is the expiry that the publisher has set.
        expr: >-
          sum by (instance, tenant, reason) (
            rate(glocal_dropped_total{reason!~"late|gone|interest-full|early|repeat|unsaid|no-topic|not-retained|parked|revoked"}[5m])
            unless glocal_dropped_total{class=~"ctrl|bulk", reason="aged"}
          ) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops {{ $value | humanize }} messages/s of {{ $labels.tenant }} ({{ $labels.reason }})"
          description: "'glocal page' says whether a subscriber or an edge is the cause."
      - alert: GlocalValuesOrFiltersRefused
        expr: sum by (instance, tenant, reason) (rate(glocal_dropped_total{reason=~"not-retained|interest-full"}[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps refusing retained values or subscriptions of {{ $labels.tenant }} ({{ $labels.reason }})"
          description: "'glocal sessions --tenant {{ $labels.tenant }}' at the tenant's store names the clients that hold most."
      - alert: GlocalOperationsRefused
        expr: sum by (instance, tenant, reason) (rate(glocal_denied_total[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps refusing operations of {{ $labels.tenant }} ({{ $labels.reason }})"
          description: "The log names the client in its lines with 'DENY'."
      - alert: GlocalCertificatesRefused
        expr: rate(glocal_handshakes_refused_total[5m]) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps refusing certificates ({{ $labels.reason }})"
          description: "The log has the addresses in its lines with 'handshake refused'."

  - name: glocal-trust
    rules:
      - alert: GlocalCertificateEndsSoon
        expr: glocal_certificate_expires_seconds - time() < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }}, or a CA above it, ends in {{ $value | humanizeDuration }}"
          description: "'glocal status' says what to renew."
      - alert: GlocalClientCertificatesEndSoon
        expr: glocal_ending_certificate_clients > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} clients of {{ $labels.tenant }} at {{ $labels.instance }} use a certificate that ends soon"
          description: "'glocal status --tenant {{ $labels.tenant }}' names them. 'glocal clients' shows which have renewed."
      - alert: GlocalBundleEndsSoon
        expr: glocal_bundle_expires_seconds - time() < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The bundle of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: "Start the controller, or run 'glocal fabric sign'."
      - alert: GlocalTrustEndsToday
        expr: glocal_certificate_expires_seconds - time() < 86400 or glocal_bundle_expires_seconds - time() < 86400
        labels: { severity: critical }
        annotations:
          summary: "The certificate or the bundle of {{ $labels.instance }} ends within a day, or has ended"
          description: "Nobody can connect after that. Run 'glocal status'."
      - alert: GlocalBundleNotRenewed
        expr: glocal_bundle_resign_seconds == 0 or increase(glocal_bundle_resign_failures_total[1h]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The controller {{ $labels.instance }} cannot renew the bundle"
          description: "Its log has the reason."
      - alert: GlocalBundleConflict
        expr: increase(glocal_bundle_alarms_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has seen different bundles with one version"
          description: "Two directories sign for this fabric, or its key was stolen. Compare the bundles with 'glocal fabric diff'."
      - alert: GlocalSectionAwaited
        expr: count by (instance) (glocal_bundle_awaited_section_seconds)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lacks the new rules of {{ $value }} tenants"
          description: "'glocal status' names them, and the neighbours that may have them."
      - alert: GlocalEnrolmentProblem
        expr: glocal_enrolment_warnings > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a problem with enrolment or renewal"
          description: "'glocal status' has the text."

  - name: glocal-streams
    rules:
      - alert: GlocalQueueStuck
        expr: glocal_tenant_stream_stuck > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Consumers of {{ $labels.tenant }} have a backlog and finish no message ({{ $value }})"
          description: "'glocal page' at {{ $labels.instance }} names them, with the cause."
      - alert: GlocalDeadLetters
        expr: increase(glocal_stream_dead_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Queues at {{ $labels.instance }} have given messages up"
          description: "'glocal page' names the queues, and 'glocal stream dead' lists the messages."
      - alert: GlocalStorageNearlyFull
        expr: glocal_tenant_stream_bytes / glocal_tenant_stream_quota_bytes > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.tenant }} has used {{ $value | humanizePercentage }} of its storage"
          description: "Purge or limit a stream, or raise the tenant's stream_bytes in the plan."
      - alert: GlocalDiskFull
        expr: glocal_stream_disk_full == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses to store messages, because its disk is full"
          description: "Free some space, or purge a stream."
      - alert: GlocalStreamsRefused
        expr: glocal_stream_refusals > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses the streams of a tenant"
          description: "'glocal status' names the tenant, the reason and the next step."
      - alert: GlocalCommitsFail
        expr: increase(glocal_stream_commits_failed_total[5m]) > 0
        for: 6m
        labels: { severity: critical }
        annotations:
          summary: "The store of {{ $labels.instance }} keeps failing to write"
          description: "Its log has the reason."
      - alert: GlocalStoreDamaged
        expr: increase(glocal_stream_damaged_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has met damaged rows"
          description: "Run 'glocal stream check'."
      - alert: GlocalStoredMessagesLost
        expr: increase(glocal_stream_lost_total{reason!="not-owed"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has dropped messages for streams whose publishers await no answer ({{ $labels.reason }})"
          description: "Its log names the tenants."

  - name: glocal-sites
    rules:
      - alert: GlocalCopyStalled
        expr: >-
          (sum by (instance, tenant, origin) (glocal_stream_copies{state=~"connecting|unreachable"}) > 0
          or sum by (instance, tenant, origin) (glocal_stream_copy_silence_seconds > 60
            unless on (instance, tenant, origin) glocal_stream_copies{state!~"connecting|copying|current|unreachable"}))
          unless on (instance, tenant, origin) glocal_stream_copy_in_grace
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Copies of {{ $labels.tenant }} at {{ $labels.instance }} hear nothing from {{ $labels.origin }}"
          description: "They catch up by themselves when the origin is back. 'glocal edges' and 'glocal routes' show the path."
      - alert: GlocalCopyStopped
        expr: glocal_stream_copies{state!~"connecting|copying|current|quiet|unreachable"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Copies of {{ $labels.tenant }} from {{ $labels.origin }} have stopped ({{ $labels.state }})"
          description: "'glocal page' at {{ $labels.instance }} names the streams, with the cause."
      - alert: GlocalCopyFallsBehind
        # A copy that catches up after a cut has a falling lag.
        expr: min_over_time(glocal_stream_copy_lag[15m]) > 1000 and glocal_stream_copy_lag > glocal_stream_copy_lag offset 15m
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Copies of {{ $labels.tenant }} at {{ $labels.instance }} fall further behind {{ $labels.origin }}"
          description: "The origin stores more than the path carries. 'glocal edges' shows the queues and caps."
      # The next three sums fall when a copy is deleted, which increase() would take for a restart.
      - alert: GlocalCopyMissedMessages
        expr: glocal_stream_copy_missed > min_over_time(glocal_stream_copy_missed[1h])
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.origin }} has deleted messages of {{ $labels.tenant }} before {{ $labels.instance }} had copied them"
          description: "'glocal page' names the streams. Raise their limits at the origin, so that they outlast a cut."
      - alert: GlocalCopyMayHaveMissedMessages
        expr: glocal_stream_copy_maybe_missed > min_over_time(glocal_stream_copy_maybe_missed[1h])
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.origin }} has deleted messages of {{ $labels.tenant }} that {{ $labels.instance }} may have wanted"
          description: "The origin was restored, or has lost the consumer of a copy with filters. 'glocal page' names the streams."
      - alert: GlocalCopyRestarted
        expr: glocal_stream_copy_restarts > min_over_time(glocal_stream_copy_restarts[1h])
        labels: { severity: warning }
        annotations:
          summary: "A copy of {{ $labels.tenant }} from {{ $labels.origin }} has begun again"
          description: "One end was restored, or the origin was made again. A stream at {{ $labels.instance }} may have messages twice."
      - alert: GlocalSiteQuotaEndsSoon
        expr: glocal_site_quota_lasts_seconds < 86400
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The quota of {{ $labels.tenant }} at site {{ $labels.site }} lasts {{ $value | humanizeDuration }}"
          description: "Limit or purge a stream, or raise the site's stream_bytes in the plan."
      - alert: GlocalSiteDiskEndsSoon
        expr: glocal_site_disk_lasts_seconds < 86400
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} lasts {{ $value | humanizeDuration }}"
          description: "Free some space, or limit a stream. 'glocal status' shows the growth of each site."

  - name: glocal-cells
    rules:
      - alert: GlocalCellHasNoActiveBroker
        # With several cells, give the targets of each a label 'cell'.
        expr: max by (cell) (glocal_cell_answers) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No broker of the cell serves its streams"
          description: "Is the database running? 'glocal status' at each broker has the reason."
      - alert: GlocalCellBrokerNotReady
        expr: glocal_cell_ready == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot serve the streams of its cell, or take them over"
          description: "'glocal status' has the reason."
      - alert: GlocalCellFlapping
        expr: increase(glocal_cell_takeovers_total[1h]) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes over its cell again and again"
          description: "Look at the load of the brokers, and at their connections to the database."
