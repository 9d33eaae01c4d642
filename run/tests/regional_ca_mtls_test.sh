#!/usr/bin/env bash
# The ten checks of Cresco's script of this name: two regions enrol at a controller, and their bridges come up with mutual TLS.
#
# tier: default
# needs: openssl jq
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

need_tool openssl
temporary_hosts regional-ca
# The broker of region-a runs on the host broker-a, and its agent on agent-a.
REGIONS=(a b)

must 'the controller starts' start_controller acme
for region in "${REGIONS[@]}"; do
    must "the broker of region-$region joins" join_broker "region-$region/broker-$region" acme
    must "an agent of region-$region joins" join_agent "acme/region-$region/agent" "agent-$region"
done
must 'a responder starts at the controller' listen echo hq reply echo --echo --quiet

has_signed_identity() {
    local fabric leaf
    fabric=$(state_of hq)/fabric
    leaf=$(state_of "broker-$1")/node.pem
    log_has "broker-$1" 'Installed region-CA-signed identity' &&
        openssl verify -partial_chain -trusted "$fabric/regions/region-$1/ca.pem" "$leaf" &&
        certificate "$leaf" -ext subjectAltName | grep -F "URI:glocal://node/region-$1/broker-$1"
}

has_bridge() { log_has "broker-$1" 'Starting Bridge' && log_has hq "bridge up: .*region-$1/broker-$1"; }

has_no_failed_handshake() {
    local host
    for host in "broker-$1" hq; do
        # A broker that does not answer would show no failures either.
        metric_at_least "$host" 1 glocal_edge_ups_total &&
            metric_is "$host" 0 glocal_handshakes_failed_total &&
            metric_is "$host" 0 glocal_handshakes_refused_total &&
            log_lacks "$host" '(handshake|bridge|enrolment) refused' || return 1
    done
}

has_round_trips() {
    eventually 20 gets_echo "agent-$1" &&
        eventually 20 metric_at_least "broker-$1" 1 glocal_edge_rtt_microseconds &&
        on "agent-$1" request echo ping --repeat 20 --timeout "$(patience 5)" >"$MESH_DIR/run/round-trips"
}

requires_certificates() {
    local host
    for host in hq "${REGIONS[@]/#/broker-}"; do
        log_has "$host" 'mutual-TLS ENABLED' &&
            fails_with certificate on stranger whoami --server "127.0.0.1:$(node_key "$host" broker_port)" --root "$(joined agent-a root)" ||
            return 1
    done
}

check 'the region CA is established' eventually 5 log_has hq 'Region CA established'
for region in "${REGIONS[@]}"; do
    check "region-$region: the identity that its CA has signed is installed" eventually 5 has_signed_identity "$region"
    check "region-$region: the bridge has started" eventually 5 has_bridge "$region"
    check "region-$region: round trips are measured" has_round_trips "$region"
    sed 's/^/      /' "$MESH_DIR/run/round-trips" || true
    check "region-$region: no handshake has failed" has_no_failed_handshake "$region"
done
check 'mutual TLS is on' requires_certificates
summary
