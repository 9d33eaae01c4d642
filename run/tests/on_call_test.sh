#!/usr/bin/env bash
# 'glocal sessions', 'top', 'disconnect' and 'trace' in a fabric of three brokers: region-a, the global broker, and region-b.
# Without --short, it also measures what an open 'top' costs a broker with 10,000 sessions.
#
# tier: complete
# needs: python jq
# options: --short
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

case ${1:-} in
    '') SHORT_RUN=false ;;
    --short) SHORT_RUN=true ;;
    *) say "usage: $0 [--short]" >&2 && exit 2 ;;
esac
need_binary
need_tool jq
temporary_mesh on-call

GLOBAL=global-broker-g
A='region-a-broker-a'
B='region-b-broker-b'
# Alice, Bob and Vera are administrators.
ALICE=tenantA/alice@region-a
CARL=tenantA/carl@region-a
ANNA=tenantA/anna@region-b
FLOODER=tenantA/flooder@region-b
BOB=tenantB/bob@region-a
BERTA=tenantB/berta@region-b
VERA=vault/vera@region-a
VIC=vault/vic@region-b
ROOT=cresco-system/admin@global

# The two-region plan. The edge to region-b lacks tenantB, and is slow for the class tele of tenantA. The tenant vault is sealed.
plan() {
    local who
    plan_with_free_ports "$REPO/mesh-configs/two-region/fabric.toml" | awk '
        /^name *=/ { here = /"global-region-b"/ }
        here && /^tenants *=/ { print "tenants = [\"tenantA\", \"vault\", \"cresco-system\"]"; next }
        { print }
        /^fabric =/ { print "resigner = \"region-a/broker-a\"" }
        /^id = "tenantA"/ { print "administrators = [\"region-a/alice\"]\nedge_class_bytes_per_s = { tele = \"8 KiB\" }" }
        /^id = "tenantB"/ { print "administrators = [\"region-a/bob\"]" }'
    printf '%s\n' '[[tenant]]' 'id = "vault"' 'regions = ["region-a", "region-b"]' 'administrators = ["region-a/vera"]' \
        'sealed_at = ["region-a/broker-a", "region-b/broker-b"]' \
        '[[grant]]' 'name = "w"' 'from = "tenantA"' 'to = "tenantB"' 'access = "read"' 'filter = "weather.>"' \
        '[[rule]]' 'tenant = "tenantA"' 'agent = "carl"' 'effect = "deny"' 'access = "write"' 'filter = "orders.secret"' \
        '[[rule]]' 'tenant = "tenantA"' 'agent = "carl"' 'effect = "deny"' 'access = "read"' 'filter = "wages.>"'
    for who in $CARL $FLOODER $VERA $VIC; do
        [[ $who =~ (.*)/(.*)@(.*) ]]
        printf '[[agent]]\ntenant = "%s"\nname = "%s"\nregion = "%s"\n' "${BASH_REMATCH[@]:1}"
    done
}
plan >"$MESH_DIR/fabric.toml"
make_fabric
for node in $GLOBAL $A $B; do start_node "$node" GLOCAL_LAME_DUCK_MS=0; done
await_bridges $GLOBAL $A $B

# asks WHO NODE COMMAND…: an agent asks over the mesh.
asks() { client "$@" --timeout "$(patience 5)"; }

# operator NODE COMMAND…: asks on the broker's socket, which the command finds without a flag.
operator() {
    GLOCAL_DIR=$MESH_DIR/nodes/$1/state GLOCAL_CONFIG_DIR=$MESH_DIR/contexts "$MESH_BIN" "${@:2}" --timeout "$(patience 5)"
}

# gives FILTER WANTED COMMAND…: jq finds this in the command's JSON. The exit code does not count.
gives() {
    local printed
    printed=$("${@:3}" --json) || true
    say "$printed"
    same "$(jq -c "$1" <<<"$printed")" "$2"
}

# prints PATTERN COMMAND…: its output matches. The exit code does not count.
prints() {
    local printed
    printed=$("${@:2}" 2>&1) || true
    say "$printed"
    grep -qE -- "$1" <<<"$printed"
}

# The binary at a terminal of 80 columns.
cat >"$MESH_DIR/at-terminal" <<END
#!/bin/sh
exec python3 -c 'import pty, sys; pty.spawn(sys.argv[1:])' sh -c 'stty cols 80 rows 24 && exec "\$@"' sh "$MESH_BIN" "\$@"
END
chmod +x "$MESH_DIR/at-terminal"

# publisher NAME WHO NODE ARGUMENT…: publishes in the background until stop_subscriber NAME.
publisher() {
    client_exec "$2" "$3" pub "${@:4}" --count 100000000 >/dev/null 2>"$MESH_DIR/run/$1.err" </dev/null &
    say "$!" >"$MESH_DIR/run/$1.sub"
}

STOPS='[.steps[] | "\(.node) \(.stops[].cause)"]'
TENANTS='[.tenants[], .agents[], .sessions[] | .tenant] | unique'
# The character that reverses the direction of writing is allowed in names.
REVERSE=$'\xe2\x80\xae'

subscriber anna $ANNA $B 'orders.>' 'wages.may' 'T.tenantA.bulk.images.*' "odd.$REVERSE"
subscriber twin $ANNA $B 'twin'
subscriber berta $BERTA $B 'invoices.>'
subscriber bob $BOB $A 'ledger.>'
subscriber vic $VIC $B 'gold.>'

say '# trace'
check 'the way crosses each broker and edge to the subscriber' eventually 10 gives \
    '[.has_receiver, [.steps[] | .node, .onward[].edge], .steps[2].subscribers[0].agent]' \
    '[true,["region-a/broker-a","global-region-a","global/broker-g","global-region-b","region-b/broker-b"],"region-b/anna"]' \
    asks $ALICE $A trace orders.new
check 'nothing is delivered' same "$(received anna)" ''
check 'a mistyped subject' gives "[$STOPS, .steps[0].similar]" '[["region-a/broker-a no-subscriber"],["orders.>"]]' \
    asks $CARL $A trace odrers.new
check 'no receiver is exit code 1' fails_with 'did you mean orders' asks $CARL $A trace odrers.new
check 'a wrong class' prints 'STOP wrong-class: .* in bulk, but not in live' asks $CARL $A trace images.cat
check 'a rule' gives "$STOPS" '["region-a/broker-a rule"]' asks $CARL $A trace orders.secret
check 'an administrator sees the rule of another agent' prints "rule 'deny write orders.secret by carl'" \
    asks $ALICE $A trace orders.secret --as region-a/carl
check 'an agent without a session gets a caution' prints 'CAUTION: region-a/karl has no session' \
    asks $ALICE $A trace orders.new --as region-a/karl
check 'one with a session gets none, also by its full name' gives '[.has_receiver, .steps[0].notes]' '[true,[]]' \
    asks $ALICE $A trace orders.new --as tenantA/region-a/alice
check 'the trace for an agent of another region begins at its broker' gives '.steps[0] | [.node, .notes]' '["region-b/broker-b",[]]' \
    asks $ALICE $A trace orders.new --as region-b/anna
check 'a request is not stored' prints 'global/broker-g, answers it' asks $CARL $A trace "\$JS.API.INFO"
check 'an administrator learns of its grants' prints "the grant 'w' lets tenantB read" asks $ALICE $A trace weather.now
check 'an agent does not' gives '.steps[0].notes' '[]' asks $CARL $A trace weather.now
check 'an edge without the tenant' prints "STOP edge-tenant: the edge global-region-b .* does not carry 'tenantB'" \
    asks $BOB $A trace invoices.new
check 'a stream is made' eventually 10 client $ALICE $A stream create jobs --subject 'jobs.>'
check 'a stream' gives '[.stream, .steps[1].home]' '["jobs","global/broker-g"]' asks $ALICE $A trace jobs.new
check 'the operator sees the step of its broker' gives '.steps[].onward[0].targets' '["region-b/broker-b"]' \
    operator $A trace orders.new --tenant tenantA
check 'a sealed tenant is traced past its relay' gives '[.steps[].node, .steps[0].onward[0].is_relay, .steps[1].subscribers[0].agent]' \
    '["region-a/broker-a","region-b/broker-b",true,"region-b/vic"]' asks $VERA $A trace gold.bar

publisher tele $CARL $A orders.tele "$(printf '%01000d' 0)" --class tele --rate 200
check 'a slow lane' eventually 20 prints 'QUEUE: it waits for the edge global-region-a .* lane tele' \
    asks $CARL $A trace orders.tele --class tele
check 'the cap is named' prints 'caps the tenant at 8192 bytes' asks $CARL $A trace orders.tele --class tele
check 'the other classes are not full' gives "$STOPS" '[]' asks $CARL $A trace orders.new
stop_subscriber tele

say '# who sees what'
check 'an agent gets the number of subscribers, and no names' gives '.steps[2] | [.subscriber_count, .subscribers]' '[1,[]]' \
    asks $CARL $A trace orders.new
check 'an agent gets no suggestion that it may not read' gives '.steps[0].similar' '[]' asks $CARL $A trace wages.mai
check 'an administrator gets it' gives '.steps[0].similar' '["wages.may"]' asks $ALICE $A trace wages.mai
check 'an agent cannot list sessions' fails_with 'administrators and superusers' asks $CARL $A sessions
check 'the refusal has its hint' fails_with 'use the --context of an administrator' asks $CARL $A sessions
check 'an agent cannot trace for another' fails_with 'administrators and superusers' asks $CARL $A trace a --as region-a/alice
check 'no suggestion is of another tenant' gives '.steps[0].similar' '[]' asks $ALICE $A trace ledgre.new
check 'an administrator cannot ask about another tenant' fails_with cross-tenant asks $BOB $A sessions --tenant tenantA
check 'nor trace its names' gives "$STOPS | first" '"region-a/broker-a refused"' asks $BOB $A trace T.tenantA.live.orders.new
check 'nobody can subscribe to questions' fails_with reserved client $CARL $A sub "\$JS.API.GLOCAL.ASK.>" --count 1
check 'an administrator sees its tenant at all brokers' gives "[($TENANTS), .counts.tenants, (.brokers | length)]" '[["tenantA"],1,3]' \
    asks $ALICE $A sessions
check 'a report crosses no edge without the tenant' gives "[($TENANTS), .silent[].node]" '[["tenantB"],"region-b/broker-b"]' \
    asks $BOB $A sessions
check 'the members of a sealed tenant answer' gives '[.brokers, .silent]' '[["region-a/broker-a","region-b/broker-b"],[]]' \
    asks $VERA $A sessions
check 'a superuser sees all tenants that are not sealed against its broker' gives "$TENANTS" '["cresco-system","tenantA","tenantB"]' \
    asks $ROOT $GLOBAL sessions
check 'the socket shows all tenants of its broker' gives "$TENANTS" '["tenantA","tenantB","vault"]' operator $B sessions
check 'names are escaped' prints 'odd.\\u\{202e\}' operator $B sessions --sort subscriptions
check 'a cut list counts what it lacks' prints 'not shown: 2 tenants' operator $B sessions --limit 1
check 'also in JSON' gives .omitted.tenants 2 operator $B sessions --limit 1
check 'top prints without a terminal' same "$(operator $B top --count 2 --interval 1 --json | jq .counts.tenants | xargs)" '3 3'

say '# proposals'
proposes_nothing() {
    local printed
    printed=$("$@") || return
    say "$printed"
    grep -q '^nothing is proposed' <<<"$printed" && ! grep -qE 'glocal (revoke|disconnect)' <<<"$printed"
}
check 'nothing is proposed in a quiet tenant' proposes_nothing asks $ALICE $A sessions
check 'nor against a subscriber without drops' proposes_nothing operator $B sessions --sort drops --tenant tenantA
check 'its questions do not put the asker first' gives '[.agents[].agent, .sessions[].agent]' '["region-b/anna","region-b/anna"]' \
    asks $ALICE $A sessions --limit 1
publisher own $ALICE $A noise x --rate 300
check 'nothing is proposed against an asker that floods' eventually 20 prints 'first client: it has your own name' asks $ALICE $A sessions
stop_subscriber own
fits_terminal() {
    local printed
    printed=$(NO_COLOR=1 MESH_BIN=$MESH_DIR/at-terminal operator $B sessions --sort drops </dev/null | tr -d '\r')
    say "$printed"
    grep -q '^SESSION .*DROPS/S' <<<"$printed" && ! grep -E '^(SESSION |region-b/broker-b:)' <<<"$printed" | grep -E '.{81}'
}
check 'rows fit a terminal of 80 columns, with the column of the order' fits_terminal
check 'a pipe gets headers' prints '^SESSION.CLIENT' operator $B sessions
check 'a directory and a context exclude each other' prints 'only one of them' operator $B sessions --dir "$MESH_DIR" --context any

say '# disconnect'
session_of() { operator $B sessions --json --limit 100 | jq --arg filter "$1" '.sessions[].session | select(.filters[0] == $filter).id'; }
sessions_at_b() { operator $B sessions --json --limit 100 | jq -c '[.sessions[].session.id] | sort'; }
TWIN=$(session_of twin)
BEFORE=$(sessions_at_b)
check 'an agent cannot disconnect' fails_with 'administrators and superusers' asks $CARL $A disconnect "region-b/broker-b:$TWIN"
check 'nor can the administrator of another tenant' fails_with "no session $TWIN" asks $VERA $A disconnect "region-b/broker-b:$TWIN"
check 'a number alone ends nothing over the mesh' prints 'a number alone' asks $ALICE $A disconnect "$TWIN"
check 'a superuser is told of --tenant' fails_with 'pass --tenant' asks $ROOT $GLOBAL disconnect "region-b/broker-b:$TWIN"
check 'the socket of another broker refuses' prints 'the broker of this machine is region-a' operator $A disconnect "region-b/broker-b:$TWIN"
check 'a broker without the tenant is named' fails_with 'reaches no broker region-b' asks $BOB $A disconnect "region-b/broker-b:$TWIN"
client $BOB $A request "\$JS.API.GLOCAL.ASK.region-b.broker-b" '{}' --timeout 1 || true
no_route_lost() { metric_at_least $A 1 glocal_published_total tenant=tenantB class=ctrl && metric_is $A 0 glocal_dropped_total tenant=tenantB class=ctrl; }
check 'a question for it is no lost message' no_route_lost
RUN=$(operator $B sessions --json | jq -r '.sessions[0].session.run')
check 'the administrator disconnects it from another region' asks $ALICE $A disconnect "region-b/broker-b:$TWIN.$RUN"
check 'the client learns why' wait_for 10 grep -q 'disconnected by an administrator' "$MESH_DIR/run/twin.err"
stop_subscriber twin
check 'exactly this session has ended' eventually 10 gives '[.sessions[].session.id] | sort' "$(jq -c ". - [$TWIN]" <<<"$BEFORE")" \
    operator $B sessions --limit 100

say '# a flood'
# This agent has published more in all, and has stopped.
mkfifo "$MESH_DIR/run/lines"
exec {LINES_FD}<>"$MESH_DIR/run/lines"
client_exec $CARL $A pub calm --lines <"$MESH_DIR/run/lines" >/dev/null 2>&1 &
say "$!" >"$MESH_DIR/run/calm.sub"
seq 5000 >&"$LINES_FD"
check 'an agent has published much, and rests' eventually 20 gives '.agents[0] | [.total.messages, .per_s.messages]' '[5000,0]' \
    operator $A sessions --tenant tenantA
subscriber outcast $FLOODER $B outcast
publisher flood $FLOODER $B noise x --rate 300
check 'the flood has begun' wait_for 20 metric_at_least $B 100 glocal_published_total tenant=tenantA class=live
# The first command finds the agent, and prints the second one.
FOUND=$(asks $ALICE $A sessions) || true
read -ra REVOKE <<<"$(sed -n 's/^to revoke the first client: *glocal //p' <<<"$FOUND")"
check 'one command finds the flooder in the other region' same "${REVOKE[*]}" 'revoke --agent tenantA/region-b/flooder'
check 'a superuser is sent to the controller' prints "flooder  # on the controller's machine" asks $ROOT $GLOBAL sessions
check 'flags of the connection are repeated' prints 'revoke --agent .* --server tls://localhost:' \
    asks $ALICE $A sessions --server "localhost:$(node_key $A broker_port)"
check 'a context does not revoke a broker' prints 'without --context' client $ALICE $A revoke --broker region-b/broker-b --context any
check 'its second command revokes the flooder' client $ALICE $A "${REVOKE[@]}"
check 'the flooder is gone' eventually 20 gives '[.sessions[].agent | select(test("flooder"))]' '[]' operator $B sessions
check 'it is told why' wait_for 20 grep -q 'the broker ended the session: certificate is revoked' "$MESH_DIR/run/flood.err"
check 'its subscriber says that it stays out' wait_for 20 grep -q 'it is revoked.*trying again' "$MESH_DIR/run/outcast.err"
stop_subscriber outcast
check 'a trace for it stops' gives '[.has_receiver, .steps[0].stops[0].cause]' '[false,"revoked"]' \
    asks $ALICE $A trace orders.new --as region-b/flooder
check 'it cannot come back' fails_with revoked client $FLOODER $B pub noise x
stop_subscriber flood
stop_subscriber calm

say '# an edge is down'
"$MESH_BIN" top --state-dir "$MESH_DIR/nodes/$B/state" --json --interval 1 >"$MESH_DIR/run/record.out" 2>&1 &
say "$!" >"$MESH_DIR/run/record.sub"
wait_for 10 grep -q counts "$MESH_DIR/run/record.out"
kill -KILL "$(<"$(pid_file $B)")"
# The classes ctrl and bulk wait for a lost broker's subscribers for some seconds, which must not look like a wrong class.
has_no_route() {
    asks $CARL $A trace orders.new >>"$MESH_DIR/run/traces.out" 2>&1 || true
    grep -q 'no subscription and no stream within reach' "$MESH_DIR/run/traces.out"
}
check 'trace finds no subscriber' eventually 40 has_no_route
check 'and has never blamed the class' same "$(grep -c wrong-class "$MESH_DIR/run/traces.out")" 0
check 'a recording notes the gap' wait_for 20 grep -q 'no report this time' "$MESH_DIR/run/record.out"
check 'trace names the edge' eventually 20 prints 'STOP edge-down: the edge global-region-b .* is down' asks $CARL $A trace orders.new
check 'a trace for an agent behind it says where it begins' prints 'no broker of region-b answers' asks $ALICE $A trace orders.new --as region-b/anna
check 'disconnect names the edge' fails_with 'the edge global-region-b' asks $ALICE $A disconnect region-b/broker-b:1
check 'sessions names the broker' fails_with 'no answer from region-b/broker-b: the edge global-region-b' asks $ALICE $A sessions
AS_ALICE=(--root "$MESH_DIR/agents/tenantA/root.pem" --cert "$MESH_DIR/agents/$ALICE.pem" --key "$MESH_DIR/agents/$ALICE.key")
with_context() { GLOCAL_DIR=$MESH_DIR/nodes/$B/state GLOCAL_CONFIG_DIR=$MESH_DIR/own-contexts "$MESH_BIN" "$@"; }
with_context context add alice --server "localhost:$(node_key $A broker_port)" "${AS_ALICE[@]}" --use >/dev/null
check 'on the machine of the dead broker, the context asks' prints 'at 2 brokers' with_context sessions --timeout "$(patience 5)"

say '# a restart'
stop_node $B >/dev/null
start_node $B GLOCAL_LAME_DUCK_MS=0
await_node $B
subscriber later $ANNA $B later
check 'a recording outlasts it' wait_for 20 grep -q '"filters":\["later"' "$MESH_DIR/run/record.out"
stop_subscriber record
check 'a name from before the restart ends no session' fails_with 'another run' operator $B disconnect "region-b/broker-b:$(session_of later).$RUN"

say '# an administrator revokes itself'
says_no() { MESH_BIN=$MESH_DIR/at-terminal client "$@" <<<n; }
check 'at a terminal, it is asked' prints 'nothing was revoked' says_no $ALICE $A revoke --agent tenantA/region-a/alice
check 'a script is warned' prints 'your own name' client $ALICE $A revoke --agent tenantA/region-a/alice

# Prints the processor time of a broker in a minute, in percent of a core. A minute has a whole number of the sessions' pings.
load_of() {
    local stat before
    stat=/proc/$(<"$(pid_file "$1")")/stat
    before=$(awk '{ print $14 + $15 }' "$stat")
    sleep 60
    awk -v before="$before" -v hertz="$(getconf CLK_TCK)" '{ printf "%.2f", ($14 + $15 - before) / hertz / 60 * 100 }' "$stat"
}

if ! $SHORT_RUN; then
    say '# the cost of top'
    stop_subscribers
    stop_mesh >/dev/null
    ulimit -n "$(ulimit -Hn)"
    start_node $A GLOCAL_MEMORY_BYTES=4GiB GLOCAL_LAME_DUCK_MS=0
    await_node $A
    CLIENT_SECONDS_MAX=1200
    client_exec $CARL $A bench idle --sessions 10000 --hold 1000 >/dev/null 2>"$MESH_DIR/run/idle.err" </dev/null &
    say "$!" >"$MESH_DIR/run/idle.sub"
    check '10,000 sessions are open' eventually 300 metric_at_least $A 10000 glocal_sessions
    WITHOUT=$(load_of $A)
    "$MESH_BIN" top --state-dir "$MESH_DIR/nodes/$A/state" --limit 50 --json >"$MESH_DIR/run/top.out" &
    say "$!" >"$MESH_DIR/run/top.sub"
    WITH=$(load_of $A)
    check 'top has seen them' same "$(tail -n 1 "$MESH_DIR/run/top.out" | jq '.counts.sessions >= 10000')" true
    say "the broker takes $WITHOUT % of a core without top, and $WITH % with it"
    if checks_bounds; then check 'top costs at most 2 % of a core' awk "BEGIN { exit !($WITH - $WITHOUT <= 2) }"; fi
fi

summary
