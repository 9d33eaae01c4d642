#!/usr/bin/env bash
# Today's site and client work with a hub of 0.9.0: they join, store, renew, and use the site's enroll_proxy_port.
#
#   tests/upgrade/earlier_hub.sh EARLIER_BINARY      MESH_BIN names today's
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../run/lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

EARLIER=$(realpath "${1:?'usage: tests/upgrade/earlier_hub.sh EARLIER_BINARY'}")
temporary_hosts earlier-hub
PROXY_PORT=$(free_ports 1)

earlier() { MESH_BIN=$EARLIER "$@"; }

must 'a hub of 0.9.0 starts' earlier start_controller acme
must 'a site joins' on b1 join "$(earlier broker_token plant/b1 acme --site)" --remote-status --no-start
say "enroll_proxy_port = $PROXY_PORT" >>"$(state_of b1)/node.toml"
must '… and starts' start_broker b1
check '… and has its edge' eventually 20 has_edges_up b1 1
check 'a client joins through the site' join_with "$(earlier agent_token acme/plant/gateway)" gateway --proxy "http://127.0.0.1:$PROXY_PORT"
check '… and renews' on gateway renew --force
check '… through the site' metric_at_least b1 2 glocal_enroll_proxy_connections_total result=relayed
must 'the hub has a stream' earlier on hq stream create events --subject 'events.>'
check 'the client stores a message' eventually 20 on gateway stream put events.new one
check "today's command names the hub's release" fails_with 'runs an earlier release' on hq status --broker plant/b1
summary
