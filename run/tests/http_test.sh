#!/usr/bin/env bash
# HTTP/JSON in two regions, with the home on a third broker: a work queue with curl alone, an object through curl, the checks of
# tests/clients/http/checks.py and standard.py, and schemathesis against the OpenAPI document. Installs what it needs.
# Ends with totals; the exit code is the number of failures.
#
# tier: complete
# needs: python curl jq
# options: --short
# priority: 120
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

# Size of the object, and schemathesis's phases and examples for each route.
LEFT_OUT=()
case $* in
    --short) OBJECT_MIB=8 PHASES=examples,fuzzing EXAMPLES=2 LEFT_OUT=(--exclude-method HEAD) ;;
    '') OBJECT_MIB=256 PHASES=examples,fuzzing EXAMPLES=20 ;;
    --long) OBJECT_MIB=1024 PHASES=examples,coverage,fuzzing,stateful EXAMPLES=300 ;;
    *) say "usage: $0 [--short|--long]" >&2 && exit 2 ;;
esac
need_binary
need_tool curl
need_tool jq
"$REPO/tests/clients/install.sh" http
PYTHON=$REPO/tests/clients/http/.venv/bin

temporary_mesh http
HOME_NODE=global-broker-g A=region-a-broker-a B=region-b-broker-b
ALICE=$MESH_DIR/agents/tenantA/alice@region-a ANNA=$MESH_DIR/agents/tenantA/anna@region-b
ROOT=$MESH_DIR/agents/tenantA/root.pem

# tenant ID SETTING: a further tenant, with one agent of the same name.
tenant() {
    printf '\n[[tenant]]\nid = "%s"\nregions = ["region-a"]\nhome = "global/broker-g"\n%s\n' "$1" "$2"
    printf '\n[[agent]]\nname = "%s"\nregion = "region-a"\ntenant = "%s"\n' "$1" "$1"
}

{
    plan_with_free_ports "$REPO/mesh-configs/two-region/fabric.toml" |
        sed -e 's/^nats_port = .*/&\nhttp_port = 0/' -e 's/^id = "tenantA"/&\nstream_bytes = "2 GiB"/'
    tenant slow 'messages_per_s = 20'
    tenant single 'sessions_max = 1'
    tenant fuzzed ''
    printf '\n[[rule]]\ntenant = "tenantB"\nagent = "berta"\neffect = "deny"\naccess = "read"\nfilter = "secrets.>"\n'
    # shellcheck disable=SC2016 # a subject
    printf '\n[[rule]]\ntenant = "tenantB"\nagent = "berta"\neffect = "deny"\naccess = "read"\nfilter = "$KV.blind.>"\n'
} >"$MESH_DIR/fabric.toml"
make_fabric
for node in $HOME_NODE $A $B; do start_node "$node" GLOCAL_HTTP_ALLOWED_ORIGINS=https://dashboard.example; done
await_bridges $HOME_NODE $A $B
URL_A=https://$(jq -r .http "$(ready_file $A)")
URL_B=https://$(jq -r .http "$(ready_file $B)")

# as AGENT URL OPTION…: curl, with the agent's certificate.
as() {
    curl --silent --show-error --noproxy '*' --max-time "$CLIENT_SECONDS_MAX" --cacert "$ROOT" --cert "$1.pem" --key "$1.key" "${@:2}"
}
alice() { as "$ALICE" "$URL_A/v1/$1" "${@:2}"; }
anna() { as "$ANNA" "$URL_B/v1/$1" "${@:2}"; }

# shows CONDITION COMMAND…: the command prints JSON for which this condition of jq holds.
shows() {
    local printed
    printed=$("${@:2}") || return 1
    say "$printed"
    [ -n "$printed" ] && jq -e "$1" <<<"$printed"
}

# has_status STATUS COMMAND…
has_status() { shows ". == $1" "${@:2}" --output /dev/null --write-out '%{http_code}'; }

for agent in alice anna; do wait_for 20 has_status 200 $agent usage || fail "$agent reaches the home"; done

# ── A work queue with curl alone ──────────────────────────────────────────────

WORKERS=streams/jobs/consumers/workers
WAIT=wait_ms=$(($(patience 5) * 1000))
check 'alice makes a work queue' shows '.config.subjects == ["jobs", "jobs.>"]' alice streams/jobs -X PUT -d '{"retention":"workqueue"}'
check 'a stream needs no settings' shows '.config.retention == "limits"' alice streams/results -X PUT
check 'a consumer needs none' shows '.config | .durable_name == "workers" and .ack_policy == "explicit"' alice $WORKERS -X PUT
check 'a second PUT changes nothing' has_status 200 alice $WORKERS -X PUT
check 'a PUT with other settings is refused' has_status 409 alice streams/jobs -X PUT
check 'PATCH keeps the other settings of a stream' \
    shows '.config | .max_msgs == 9 and .retention == "workqueue"' alice streams/jobs -X PATCH -d '{"max_msgs":9}'
check 'PATCH keeps those of a consumer' \
    shows '.config | .max_deliver == 5 and .ack_policy == "explicit"' alice $WORKERS -X PATCH -d '{"max_deliver":5}'
check 'an empty queue gives 204' has_status 204 anna $WORKERS/next -X POST
check 'a job is stored' shows '.seq == 1 and (.duplicate | not)' alice publish/jobs.new -d 'one coffee' -H 'Nats-Msg-Id: 1'
check 'its repetition is not' shows '.seq == 1 and .duplicate' alice publish/jobs.new -d 'one coffee' -H 'Nats-Msg-Id: 1'
check 'a list has a result for each job' shows '[.[0].seq, .[1].error.code, .[2].seq] == [2, 404, 3]' \
    alice publish -d '[{"subject":"jobs.new","text":"one tea"},{"subject":"nowhere"},{"subject":"jobs.new","data":"AP8="}]'

jobs=$(anna "$WORKERS/next?batch=10&$WAIT" -X POST)
check 'anna gets all three in the other region' \
    shows '[.[0].data, .[2].data, .[0].headers["Nats-Msg-Id"]] == [("one coffee" | @base64), "AP8=", "1"]' say "$jobs"
first=$(jq -r '.[0].ack' <<<"$jobs" || true)
check 'she stores a result and acknowledges in one step' shows '.seq == 1' anna publish/results -d served -H "Glocal-Acks: $first"
answers=$(jq '[{ack: .[1].ack, do: "nak"}, {ack: .[2].ack}]' <<<"$jobs" || true)
check 'she gives one job back and finishes one' shows '. == ["ok", "ok"]' anna acks -d "$answers"
again=$(alice "$WORKERS/next?$WAIT" -X POST)
check 'alice gets it as its second delivery' shows 'map([.seq, .deliveries]) == [[2, 2]]' say "$again"
late=$(jq -r '.[1].ack' <<<"$jobs" || true)
check 'the first delivery is stale' shows '. == ["stale"]' anna acks -d "[{\"ack\":\"$late\"}]"
check 'it stores no result either' has_status 412 anna publish/results -d late -H "Glocal-Acks: $late"
check 'the second one finishes the job' shows '. == ["ok"]' alice acks -d "$(jq 'map({ack})' <<<"$again")"
check 'the queue is empty' shows '.state.messages == 0' anna streams/jobs
check 'there is exactly one result' shows 'map(.data | @base64d) == ["served"]' alice streams/results/messages

no_certificate() { ! curl --silent --noproxy '*' --cacert "$ROOT" "$URL_A/v1/usage"; }
check 'without a certificate there is no answer' no_certificate

# ── A large object ────────────────────────────────────────────────────────────

# memory_kib NODE FIELD
memory_kib() { process_kib "$(<"$(pid_file "$1")")" "$2"; }

contents() { head -c "${OBJECT_MIB}M" < <(yes "$(seq -s ' ' 1000)"); }
put_object() { contents | alice objects/files/large -T -; }
get_object() { anna objects/files/large --fail | sha256sum | jq -R '.[:64]'; }

declare -A BEFORE
for node in $HOME_NODE $A $B; do BEFORE[$node]=$(memory_kib "$node" VmRSS); done
digest=$(contents | sha256sum | cut -c -64)
check 'a bucket needs no settings' has_status 200 alice objects/files -X PUT
check "alice stores an object of $OBJECT_MIB MiB" shows ".size == $OBJECT_MIB * 1048576 and .sha256 == \"$digest\"" put_object
check 'anna reads the same bytes' shows ". == \"$digest\"" get_object
for node in $HOME_NODE $A $B; do
    grown=$((($(memory_kib "$node" VmHWM) - ${BEFORE[$node]}) / 1024))
    say "      the peak memory of $node has grown by $grown MiB"
    if checks_bounds; then check 'this is at most 64 MiB' test "$grown" -le 64; fi
done
resumes() {
    contents | head -c $((OBJECT_MIB * 1048576 - 1000000)) >"$MESH_DIR/large" || true
    anna objects/files/large --fail --continue-at - --output "$MESH_DIR/large" && cmp "$MESH_DIR/large" <(contents) && rm "$MESH_DIR/large"
}
check 'curl resumes a download' resumes
check 'she deletes it' has_status 200 anna objects/files/large -X DELETE

# ── Programs ──────────────────────────────────────────────────────────────────

# python_check DESCRIPTION FUNCTION [PROGRAM]
python_check() {
    check "$1" env MESH_BIN="$MESH_BIN" timeout "$CLIENT_SECONDS_MAX" "$PYTHON/python" -B "$REPO/tests/clients/http/${3:-checks}.py" "$MESH_DIR" "$2"
}

python_check "on every route, another tenant's names get the same bytes as missing ones" foreign_names
python_check 'names and headers reach nothing but their own place, and mistakes are explained' bad_input
python_check 'bodies above the limits get 413 before their first byte' large_bodies
python_check 'streams and consumers can be read, paused, moved, purged and deleted' management
python_check "the tenant's rules apply" rules
python_check 'a client that obeys Retry-After loses nothing, and acknowledgements are never refused' rates
python_check 'a pull ends with its client' abandoned_pull
python_check 'an upload that fails or is cut leaves the old object and no chunks' failed_uploads
python_check 'keys have revisions and conditions' keys
python_check 'nats-py reads the same keys and objects, and the other way round' exchange
python_check 'sends, requests and subscriptions cross the mesh' plain_messages
python_check 'the losses of a slow subscriber are counted, and it is told' slow_subscriber
python_check 'JSON with too many values is refused' large_json
python_check 'only listed web pages get answers' origins
python_check 'a connection counts as a session' session_limit
python_check 'a fragment never replaces a whole' fragments standard
python_check 'no route ignores a header of a message' ignored_headers standard
python_check 'a body with a wrong digest changes nothing' digests standard
python_check 'conditions work on every route' conditions standard
python_check 'the condition of an upload still holds at its end' overtaken_upload standard
python_check 'compressed bytes keep their mark, or are refused' codings standard
python_check 'HEAD answers as GET does' heads standard
python_check 'keys and objects have ranges, and a damaged object has none' ranges standard
python_check 'a null never widens a request' nulls standard
python_check 'a request has one Host' hosts standard
if [ "$*" = --long ]; then
    python_check 'clients that stall lose their connections' stalls
    check 'the log has the reason' wait_for 10 grep -rq 'session ended: the client does not read its answers' "$MESH_DIR/run" --include '*.log'
fi

# ── The OpenAPI document ──────────────────────────────────────────────────────

FUZZED=$MESH_DIR/agents/fuzzed/fuzzed@region-a
fuzzed() { as "$FUZZED" "$URL_A/v1/$1" "${@:2}"; }

# schemathesis OPTION…: it waits for no pull, and reads no endless subscription.
schemathesis() (
    local path
    cd "$MESH_DIR"
    # The examples of the document name these, so that successes are checked, too.
    for path in streams/jobs $WORKERS kv/files kv/files/log.level objects/files objects/files/report.pdf; do
        fuzzed "$path" -X PUT --data '' --output /dev/null
    done
    fuzzed publish/jobs.new --data job --output /dev/null
    fuzzed openapi.json --output openapi.json
    printf '[parameters]\nwait_ms = 1\n' >schemathesis.toml
    printf '[checks.not_a_server_error]\nexpected-statuses = ["2xx", "3xx", "4xx", 503, 504, 507]\n' >>schemathesis.toml
    NO_PROXY='*' "$PYTHON/st" run openapi.json --url "$URL_A" --tls-verify "$ROOT" --request-cert "$FUZZED.pem" \
        --request-cert-key "$FUZZED.key" --request-timeout "$(patience 20)" --phases "$PHASES" --max-examples "$EXAMPLES" \
        --checks not_a_server_error,status_code_conformance,content_type_conformance,response_headers_conformance,response_schema_conformance \
        --exclude-operation-id subscribe --suppress-health-check all --generation-database none --seed "$TEST_SEED" --no-color \
        "$@" >schemathesis.log 2>&1 ||
        { tail -n 100 schemathesis.log && return 1; }
    grep -E '^ +[0-9]+ generated' schemathesis.log >>schemathesis.totals
)

check 'schemathesis finds no answer outside the OpenAPI document' schemathesis --exclude-method DELETE "${LEFT_OUT[@]}"
check 'nor for the deletions, which would have taken the examples away' schemathesis --include-method DELETE
cat "$MESH_DIR/schemathesis.totals" || true

# ── The ends of connections ───────────────────────────────────────────────────

python_check 'a revocation ends an open connection' revocation
python_check 'a shutdown answers a waiting pull, ends a subscription, and takes an upload back' shutdown
no_panic() { finds_none -i 'panicked\|has failed' "$MESH_DIR"/run/*.log; }
check 'no broker has logged a failure' no_panic

summary || exit "$FAILED"
