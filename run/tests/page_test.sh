#!/usr/bin/env bash
# The broker's web page in headless Chromium, and the alert rules and the dashboard against real metrics.
#
# tier: complete
# needs: python node node_20 chromium promtool openssl curl jq faketime postgres
# priority: 100
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/postgres.sh
source "$REPO/run/lib/postgres.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() {
    cat <<'END'
usage: run/tests/page_test.sh [--screenshots DIRECTORY]

  --screenshots DIRECTORY   instead of the test, runs 3 brokers, and then a plan of 100 brokers with 1,000 tenants, both with load and
                            faults, and saves each view in both themes (5 min). OTHERS_BIN names a binary for all clients and for the
                            brokers whose page is not shown, such as a release build.
END
}

case $#:${1:-} in
    0: | 2:--screenshots) ;;
    1:-h | 1:--help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
need_binary
for tool in curl jq faketime openssl; do need_tool $tool; done
BROWSER=$REPO/tests/clients/browser
"$BROWSER/install.sh" >/dev/null
"$REPO/tests/clients/install.sh" promtool >/dev/null
PATH=$PATH:$REPO/tests/clients/.prometheus/usr/bin
CHROMIUM=$(command -v chromium || command -v chromium-browser || command -v google-chrome)

# in_browser PROGRAM NODE ARGUMENT…: counts the checks that a program of the browser's tests prints.
in_browser() {
    checks node "$BROWSER/$1" --binary "$MESH_BIN" --state "$MESH_DIR/nodes/$2/state" --executable "$CHROMIUM" --directory "$MESH_DIR" "${@:3}"
}

if [ $# -gt 0 ]; then
    # shellcheck source=tests/page/screenshots-lib.sh
    source "$REPO/tests/page/screenshots-lib.sh"
    make_screenshots "$2"
    summary || exit "$FAILED"
    exit 0
fi

HOME_NODE=global-broker-g
NEAR="region-a-broker-a"
FAR="region-b-broker-b"
ALICE=tenantA/alice@region-a
BOB=tenantB/bob@region-a
# A name of a stream has no space, dot, slash or '>'. A subject has no space.
MARKUP='<img&#32;src=x&#32;onerror=injected=1'
PAYLOAD=payload-that-the-page-must-not-show

temporary_mesh page
plan_with_free_ports "$REPO/mesh-configs/two-region/fabric.toml" | sed \
    -e 's/^bundle_days = .*/bundle_days = 90/' \
    -e 's|^# memory_bytes = .*|[[tenant.site]]\nname = "plant"\nbroker = "region-a/broker-a"|' \
    -e 's/^id = "tenantB"/&\nstream_bytes = "10 KiB"\nsession_messages_per_s = 5/' >"$MESH_DIR/fabric.toml"
# Certificates and bundle are in the last third of their validity.
"$REPO/run/faketime.sh" -f -70d "$MESH_BIN" fabric apply "$MESH_DIR/fabric.toml" --out "$MESH_DIR" >"$MESH_DIR/apply.log" 2>&1 || die "$(cat "$MESH_DIR/apply.log")"
sed -i 's/^name = "global-region-a"/&\nmode = "dedicated"/' "$MESH_DIR"/nodes/{$HOME_NODE,$NEAR}/node.toml
start_node $HOME_NODE
start_node $NEAR
start_node $FAR GLOCAL_OPS_LISTEN=off
await_node $FAR
await_bridges $HOME_NODE $NEAR
OPS=$(node_key $HOME_NODE ops_listen)

say '-- the command'
page() { "$MESH_BIN" page --state-dir "$MESH_DIR/nodes/$1/state" "${@:2}"; }
says_how_to_switch_on() { ! page $FAR 2>"$MESH_DIR/error" && grep -F 'set ops_listen = "127.0.0.1:32080"' "$MESH_DIR/error"; }
check 'without ops_listen, it says how to switch the page on' says_how_to_switch_on
stop_node $FAR >/dev/null
URL=$(page $HOME_NODE 2>/dev/null)
check 'it prints only the address' grep -Ex "http://$OPS/#key=[0-9a-f]{64}" <<<"$URL"

say '-- requests'
KEY=${URL#*key=}
ask() { curl --silent --noproxy '*' --max-time "$(patience 10)" "http://$OPS$1" "${@:2}"; }
# answers STATUS PATH OPTION…
answers() { ask "${@:2}" --output /dev/null --write-out '%{http_code}\n' | tee /dev/stderr | grep -qx "$1"; }
check 'the state needs a secret' answers 401 /page/state
check 'the trace needs a secret' answers 401 '/page/trace?tenant=tenantA&subject=a'
check 'a key is no secret' answers 401 /page/state --oauth2-bearer "$KEY"
check 'a foreign Host cannot use a key' answers 403 /page/secret -X POST --oauth2-bearer "$KEY" -H 'Host: rebound.test'
SECRET=$(ask /page/secret -X POST --oauth2-bearer "$KEY" | jq -r .secret)
check 'the secret gives access' answers 200 /page/state --oauth2-bearer "$SECRET"
check 'not with a foreign Host' answers 403 /page/state --oauth2-bearer "$SECRET" -H 'Host: rebound.test'
check 'not from another origin' answers 403 /page/state --oauth2-bearer "$SECRET" -H 'Origin: http://127.0.0.1:1'
check 'not for a change' answers 405 /page/state --oauth2-bearer "$SECRET" -X POST
check 'an unknown column is refused' answers 400 '/page/state?table=tenants&sort=colour' --oauth2-bearer "$SECRET"
check 'a flood of requests is slowed' answers 429 '/page/state?table=none&n=[1-150]' --oauth2-bearer "$SECRET" --parallel --parallel-max 8
for path in /metrics /healthz /readyz; do check "$path needs no key, with any Host" answers 200 $path -H 'Host: prometheus.test'; done
for path in /metrics /healthz /readyz; do
    check "$path is not for a page under a foreign Host" answers 403 $path -H 'Host: rebound.test' -H 'Origin: http://rebound.test'
done
for mark in 'Sec-Fetch-Site: same-origin' 'Referer: http://rebound.test/' 'Accept-Language: en'; do
    check "nor is /metrics with $mark" answers 403 /metrics -H 'Host: rebound.test' -H "$mark"
done
check 'a probe in Node.js is no browser' answers 200 /readyz -H 'Host: probe.test' -H 'Sec-Fetch-Mode: cors' -H 'Accept-Language: *'
check 'a browser gets the metrics under the own Host' answers 200 /metrics -H 'Sec-Fetch-Site: none' -H 'Accept-Language: en'
check 'a request needs a Host' answers 400 /metrics -H 'Host:'
check 'an unknown transfer coding is refused' answers 501 /page/secret -d x -H 'Transfer-Encoding: gzip, chunked'
no_secret_is_logged() { finds_none -F -e "$KEY" -e "$SECRET" "$(log_file $HOME_NODE)"; }
check 'neither key nor secret is in the log' no_secret_is_logged

say '-- the page'
# An agent's name must be a label, so the broker treats this agent as one without a name.
CA=$MESH_DIR/regions/region-a/ca
"$REPO/tests/support/pki.py" leaf "$MESH_DIR/agents/tenantA" markup '/O=tenantA/OU=region-a/CN=<img src=x onerror=injected=1>' \
    --ca "$CA.pem" --ca-key "$CA.key" --chain "$CA.pem"
"$REPO/tests/support/pki.py" foreign "$MESH_DIR/agents/tenantA"
subscriber nameless tenantA/markup $HOME_NODE "nameless.$MARKUP"
subscriber orders $ALICE $NEAR 'orders.>'

client $ALICE $HOME_NODE stream create "$MARKUP" --queue --subject jobs >/dev/null
client $ALICE $HOME_NODE stream put jobs $PAYLOAD >/dev/null
wait_for 20 client $ALICE $NEAR stream create readings --site plant >/dev/null
client $ALICE $NEAR stream put readings $PAYLOAD >/dev/null
client $ALICE $HOME_NODE stream create "all$MARKUP" --source readings@plant --source absent@plant >/dev/null
publish $ALICE $HOME_NODE orders.new $PAYLOAD --count 20
client $BOB $HOME_NODE stream create files >/dev/null
head -c 9500 /dev/zero | client $BOB $HOME_NODE stream put files >/dev/null
publish $BOB $HOME_NODE flood $PAYLOAD --count 200 2>/dev/null || true
publish $ALICE $HOME_NODE T.tenantB.live.orders $PAYLOAD --ack 2>/dev/null || true
publish tenantA/foreign $HOME_NODE orders.new $PAYLOAD 2>/dev/null || true
in_browser page.js $HOME_NODE --markup "$MARKUP" --payload $PAYLOAD --agent "$MESH_DIR/agents/$ALICE" \
    --nats "$(node_key $HOME_NODE nats_port)"

names_cut_off() { "$MESH_BIN" status --state-dir "$MESH_DIR/nodes/$HOME_NODE/state" | grep 'global-region-b.*tenantA,tenantB (cut off)'; }
check 'status names the tenants of the edge that is down' names_cut_off

say '-- a broker of a cell'
DATABASE=$MESH_DIR/db
stop_database() { postgres_stop "$DATABASE" immediate >/dev/null 2>&1 || true; }
trap 'end_test stop_database' EXIT
postgres_create "$DATABASE"
CONFIG=$MESH_DIR/nodes/$FAR/node.toml
postgres_keys "$DATABASE" | cat - "$CONFIG" >"$CONFIG.new"
mv "$CONFIG.new" "$CONFIG"
"$MESH_BIN" stream init --config "$CONFIG" >"$MESH_DIR/init.log" 2>&1 || die "$(cat "$MESH_DIR/init.log")"
start_node $FAR
await_node $FAR
OPS=$(node_key $FAR ops_listen)
URL=$(page $FAR 2>/dev/null)
SECRET=$(ask /page/secret -X POST --oauth2-bearer "${URL#*key=}" | jq -r .secret)
shows() { ask /page/state --oauth2-bearer "$SECRET" | jq -e "$1"; }
check 'the page has its role' wait_for 20 shows '.broker.cell | .role != null and .problem == null'
http_get "$OPS" /metrics >"$MESH_DIR/cell.metrics"
stop_database
check 'and lists the loss of the database' wait_for 20 shows '.attention.problems[0].title | test("streams of its cell")'

say '-- metrics, alert rules and dashboard'
check "a tenant's backlog is a metric" metric_is $HOME_NODE 1 glocal_tenant_stream_backlog tenant=tenantA
check 'so is its storage' metric_at_least $HOME_NODE 9500 glocal_tenant_stream_bytes tenant=tenantB
check 'and its quota' metric_is $HOME_NODE 10240 glocal_tenant_stream_quota_bytes tenant=tenantB
check "an edge's load is a metric" metric_at_least $HOME_NODE $((20 * ${#PAYLOAD})) glocal_edge_sent_bytes_total edge=global-region-a
check 'copies are counted by state' metric_is $HOME_NODE 1 glocal_stream_copies tenant=tenantA origin=plant state=missing
grows() { client $ALICE $NEAR stream put readings $PAYLOAD && metric_at_least $NEAR 1 glocal_site_growth_bytes_per_hour site=plant; }
check "a site's growth is a metric" wait_for 30 grows
http_get "$(node_key $NEAR ops_listen)" /metrics >"$MESH_DIR/site.metrics"
http_get "$(node_key $HOME_NODE ops_listen)" /metrics >"$MESH_DIR/home.metrics"
check 'a controller starts' start_controller acme
check 'a site joins it' join_broker plant/b1 acme --site
check 'its queue of MQTT is a metric' eventually 60 metric_at_least hq 1 glocal_mqtt_peer_connected tenant=acme peer=plant
date +%s >"$(state_of b1)/last-backup"
say 'no_such_key = 1' >>"$(state_of b1)/node.toml"
check "the controller has the broker's problem" eventually 60 metric_at_least hq 1 glocal_broker_problems broker=plant/b1 kind=file
http_get "$(node_key hq ops_listen)" /metrics >"$MESH_DIR/controller.metrics" || true
for host in b1 hq; do stop_broker $host; done
check 'they use only metrics and labels that brokers have' "$REPO/tests/page/monitoring.py" "$REPO/run/package/monitoring" "$MESH_DIR"/*.metrics
# promtool also advises other units in some names, which must stay.
has_all_help() { ! { promtool check metrics <"$1" 2>&1 || true; } | grep -v 'use base unit' | grep . && grep -q '_total' "$1"; }
for page in site home; do check "promtool finds help for each metric of the $page" has_all_help "$MESH_DIR/$page.metrics"; done
check 'promtool accepts the rules' promtool test rules "$REPO/tests/page/alerts-test.yml"
"$REPO/tests/page/dashboard.py" "$REPO/run/package/monitoring/dashboard.json" >"$MESH_DIR/dashboard-test.json"
check 'the dashboard has rates with one scrape a minute, and no values without any' promtool test rules "$MESH_DIR/dashboard-test.json"

summary || exit "$FAILED"
