# Prometheus alert rules for Glocal brokers. docs/operate/monitoring.md says how to load them.
#
# A 'critical' alert should wake somebody, because messages are being lost or clients cannot work. A 'warning' can wait
# for the morning.
#
# The series whose names end in '_in_grace' exist while the plan's grace period covers an outage.
#
# A counter with a tenant or reason label appears only with its first event, so increase() misses that event. Rules that
# must catch the first event also fire when a new series appears at a broker that was already running.
groups:
  - name: glocal-brokers
    rules:
      - alert: GlocalBrokerDown
        expr: up{job="glocal"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          description: "Run 'systemctl status glocal' on its machine."
      # The next two alerts follow the problem list of 'glocal status'. At a controller, that list covers all brokers.
      - alert: GlocalCriticalProblem
        expr: glocal_problems{level="critical"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has a critical problem ({{ $labels.kind }})"
          description: "'glocal status' on its machine names the cause and the next step."
      - alert: GlocalProblem
        # A single refusal stays in the list for 15 minutes.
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
          description: "Sessions or the queues of slow subscribers use this memory. Run 'glocal page', or 'glocal top --sort memory'."
      - alert: GlocalSessionsNearlyFull
        # The broker already refuses a single tenant at eight ninths of this limit.
        expr: glocal_sessions / glocal_sessions_max > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of its session limit"
          description: "Run 'glocal sessions'. If the sessions are legitimate, raise memory_bytes or the file descriptor limit."
      - alert: GlocalConnectionsRefused
        expr: increase(glocal_connections_refused_total[5m]) > 0
        for: 6m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps refusing connections because it has reached a limit"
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
          summary: "{{ $labels.broker }} has stopped contacting its controller"
          description: "Run 'glocal status' on its machine. If the broker is permanently gone, remove or revoke it."
      - alert: GlocalBrokerReportsFailure
        expr: glocal_broker_problems{level="critical"} > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.broker }} reports a failure ({{ $labels.kind }})"
          description: "'glocal status' at the controller describes the problem."
      - alert: GlocalBrokerReportsProblem
        expr: glocal_broker_problems{level="warning"} > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.broker }} reports a problem ({{ $labels.kind }})"
          description: "'glocal status' at the controller describes the problem."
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
      # Creating a broker's token adds its edge at once, but the broker may join days later.
      - alert: GlocalEdgeUnused
        expr: max_over_time(glocal_edge_up[1d]) == 0 and glocal_edge_up == 0 unless glocal_edge_in_grace
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Edge {{ $labels.edge }} of {{ $labels.instance }} is down, and was not seen up in the last day"
          description: "Check that the peer broker has joined. 'glocal edges' shows the cause."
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
          summary: "Edge {{ $labels.edge }} of {{ $labels.instance }} reconnects repeatedly"
          description: "The log lines with 'bridge down' give the reasons."
      - alert: GlocalEdgeFull
        expr: min_over_time(glocal_edge_queued_bytes[10m]) > 131072
        labels: { severity: warning }
        annotations:
          summary: "Messages have been waiting for edge {{ $labels.edge }} of {{ $labels.instance }} for 10 minutes"
          description: "'glocal edges' shows which tenants have queued messages."
      - alert: GlocalPeerMisbehaves
        expr: increase(glocal_bridge_faults_total[15m]) > 0 or increase(glocal_edge_refused_total[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "A neighbour of {{ $labels.instance }} violated the protocol, or sent messages of a forbidden tenant"
          description: "Run 'glocal edges'. If both ends have the same bundle, treat this as a security incident."

  - name: glocal-messages
    rules:
      - alert: GlocalAcknowledgedMessagesDropped
        expr: >-
          sum by (instance, tenant, reason) (
            increase(glocal_dropped_total{class=~"ctrl|bulk", reason!~"aged|late|no-route|bad-target|gone|too-large|rate-limited|interest-full|malformed|early|repeat|unsaid|congested|replayed|no-topic|not-retained|unasked|parked|revoked|confined|no-inbox"}[15m]) > 0
            or max_over_time(((
              glocal_dropped_total{class=~"ctrl|bulk", reason!~"aged|late|no-route|bad-target|gone|too-large|rate-limited|interest-full|malformed|early|repeat|unsaid|congested|replayed|no-topic|not-retained|unasked|parked|revoked|confined|no-inbox"}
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
            rate(glocal_dropped_total{reason!~"late|gone|interest-full|early|repeat|unsaid|no-topic|not-retained|parked|revoked|no-inbox"}[5m])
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
          description: "'glocal sessions --tenant {{ $labels.tenant }}' at the tenant's store names the clients that hold the most."
      - alert: GlocalOperationsRefused
        expr: sum by (instance, tenant, reason) (rate(glocal_denied_total[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps refusing operations of {{ $labels.tenant }} ({{ $labels.reason }})"
          description: "The log lines with 'DENY' name the client."
      - alert: GlocalCertificatesRefused
        expr: rate(glocal_handshakes_refused_total[5m]) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps refusing certificates ({{ $labels.reason }})"
          description: "The log lines with 'handshake refused' give the addresses."

  - name: glocal-trust
    rules:
      - alert: GlocalCertificateEndsSoon
        expr: glocal_certificate_expires_seconds - time() < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }}, or a CA in its chain, expires in {{ $value | humanizeDuration }}"
          description: "'glocal status' says what to renew."
      - alert: GlocalClientCertificatesEndSoon
        expr: glocal_ending_certificate_clients > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} clients of {{ $labels.tenant }} at {{ $labels.instance }} use a certificate that expires soon"
          description: "'glocal status --tenant {{ $labels.tenant }}' names them. 'glocal clients' shows which have renewed."
      - alert: GlocalBundleEndsSoon
        expr: glocal_bundle_expires_seconds - time() < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The bundle of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Start the controller, or run 'glocal fabric sign'."
      - alert: GlocalTrustEndsToday
        expr: glocal_certificate_expires_seconds - time() < 86400 or glocal_bundle_expires_seconds - time() < 86400
        labels: { severity: critical }
        annotations:
          summary: "The certificate or the bundle of {{ $labels.instance }} expires within a day, or has expired"
          description: "Nobody can connect after the expiry. Run 'glocal status'."
      - alert: GlocalBundleNotRenewed
        expr: glocal_bundle_resign_seconds == 0 or increase(glocal_bundle_resign_failures_total[1h]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The controller {{ $labels.instance }} cannot renew the bundle"
          description: "The broker's log gives the reason."
      - alert: GlocalBundleConflict
        expr: increase(glocal_bundle_alarms_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has seen different bundles with the same version"
          description: "Two fabric directories sign bundles for this fabric, or its bundle key was stolen. Compare the bundles with 'glocal fabric diff'."
      - alert: GlocalSectionAwaited
        expr: count by (instance) (glocal_bundle_awaited_section_seconds)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lacks the new rules of {{ $value }} tenants"
          description: "'glocal status' names these tenants, and the neighbours that may have their rules."
      - alert: GlocalEnrolmentProblem
        expr: glocal_enrolment_warnings > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a problem with enrolment or renewal"
          description: "'glocal status' describes the problem."

  - name: glocal-streams
    rules:
      - alert: GlocalQueueStuck
        expr: glocal_tenant_stream_stuck > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Consumers of {{ $labels.tenant }} have a backlog and make no progress ({{ $value }})"
          description: "'glocal page' at {{ $labels.instance }} names them, with the cause."
      - alert: GlocalDeadLetters
        expr: increase(glocal_stream_dead_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Queues at {{ $labels.instance }} have new dead letters"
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
          summary: "{{ $labels.instance }} refuses to serve the streams of a tenant"
          description: "'glocal status' names the tenant, the reason and the next step."
      - alert: GlocalCommitsFail
        expr: increase(glocal_stream_commits_failed_total[5m]) > 0
        for: 6m
        labels: { severity: critical }
        annotations:
          summary: "The store of {{ $labels.instance }} keeps failing to write"
          description: "The broker's log gives the reason."
      - alert: GlocalStoreDamaged
        expr: increase(glocal_stream_damaged_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found damaged rows in its store"
          description: "Run 'glocal stream check'."
      - alert: GlocalStoredMessagesLost
        expr: increase(glocal_stream_lost_total{reason!="not-owed"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has dropped messages for streams whose publishers did not ask for a response ({{ $labels.reason }})"
          description: "The broker's log names the tenants."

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
          summary: "Replication for {{ $labels.tenant }} at {{ $labels.instance }} gets no response from {{ $labels.origin }}"
          description: "Replication catches up automatically when the origin is reachable again. 'glocal edges' and 'glocal routes' show the path."
      - alert: GlocalCopyStopped
        expr: glocal_stream_copies{state!~"connecting|copying|current|quiet|unreachable"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Replication for {{ $labels.tenant }} from {{ $labels.origin }} has stopped ({{ $labels.state }})"
          description: "'glocal page' at {{ $labels.instance }} names the streams, with the cause."
      - alert: GlocalCopyFallsBehind
        # The lag must also be growing, because it falls while replication catches up after an outage.
        expr: min_over_time(glocal_stream_copy_lag[15m]) > 1000 and glocal_stream_copy_lag > glocal_stream_copy_lag offset 15m
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Replication for {{ $labels.tenant }} at {{ $labels.instance }} is falling further behind {{ $labels.origin }}"
          description: "The origin stores messages faster than the path can carry them. 'glocal edges' shows the queues and rate limits."
      # The metrics of the next three alerts fall when a source or mirror is deleted. increase() would mistake that for
      # a counter reset.
      - alert: GlocalCopyMissedMessages
        expr: glocal_stream_copy_missed > min_over_time(glocal_stream_copy_missed[1h])
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.origin }} has deleted messages of {{ $labels.tenant }} before {{ $labels.instance }} had replicated them"
          description: "'glocal page' names the streams. Raise their limits at the origin, so that they keep their messages throughout an outage."
      - alert: GlocalCopyMayHaveMissedMessages
        expr: glocal_stream_copy_maybe_missed > min_over_time(glocal_stream_copy_maybe_missed[1h])
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.origin }} has deleted messages of {{ $labels.tenant }} that {{ $labels.instance }} may have needed"
          description: "The origin was restored, or has lost the consumer of a filtered source or mirror. 'glocal page' names the streams."
      - alert: GlocalCopyRestarted
        expr: glocal_stream_copy_restarts > min_over_time(glocal_stream_copy_restarts[1h])
        labels: { severity: warning }
        annotations:
          summary: "Replication for {{ $labels.tenant }} from {{ $labels.origin }} has started over"
          description: "One of the two stores was restored, or the origin stream was recreated. A stream at {{ $labels.instance }} may contain duplicates."
      - alert: GlocalSiteQuotaEndsSoon
        expr: glocal_site_quota_lasts_seconds < 86400
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The quota of {{ $labels.tenant }} at site {{ $labels.site }} will be full in {{ $value | humanizeDuration }}"
          description: "Limit or purge a stream, or raise the site's stream_bytes in the plan."
      - alert: GlocalSiteDiskEndsSoon
        expr: glocal_site_disk_lasts_seconds < 86400
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full in {{ $value | humanizeDuration }}"
          description: "Free some space, or limit a stream. 'glocal status' shows the growth of each site."

  - name: glocal-cells
    rules:
      - alert: GlocalCellHasNoActiveBroker
        # With several cells, add a label 'cell' to the scrape targets of each cell.
        expr: max by (cell) (glocal_cell_answers) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No broker of the cell serves its streams"
          description: "Check that the database is running. 'glocal status' at each broker gives the reason."
      - alert: GlocalCellBrokerNotReady
        expr: glocal_cell_ready == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot serve the streams of its cell, or take them over"
          description: "'glocal status' gives the reason."
      - alert: GlocalCellFlapping
        expr: increase(glocal_cell_takeovers_total[1h]) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes over its cell repeatedly"
          description: "Check the load on the brokers, and their connections to the database."
