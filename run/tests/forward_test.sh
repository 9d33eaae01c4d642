#!/usr/bin/env bash
# 'glocal forward' between fabrics that know nothing of each other, and under a grant.
#
# tier: complete
# needs: python jq mosquitto
# options: --short
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"
# shellcheck source=run/lib/forward.sh
source "$REPO/run/lib/forward.sh"
# shellcheck source=run/lib/postgres.sh
source "$REPO/run/lib/postgres.sh"

usage() {
    cat <<'END'
usage: run/tests/forward_test.sh [--short | --only CASE[,CASE…]] [--rounds N]

Without options, it runs all cases (about 6 min).

  --short      the case 'faults', with one kill of the command, 'subjects' and 'losses'
  --rounds N   how often 'faults' repeats each of its faults; 1

Cases:
  faults     cuts and kills of the command and of both brokers: each message arrives once and in order, also at an MQTT subscriber
  twins      two copies, of which one is killed
  crossing   filters, prefixes, headers and schedules; nothing comes back; a consumer is not taken from another purpose
  refusals   missing streams, a full stream, a service in place of a stream, a revocation, and messages that are too large
  subjects   a subject that the receiver refuses stops no other, and a redrive sends it again
  bulky      more refused messages than can stay pending: the forward waits, and keeps the order
  losses     deleted messages are counted once, and fail --until-empty; expiry and time to live cross; a filter of MQTT
  lives      the source's stream is made again, and restored
  loops      both directions, and a ring of three
  grant      a request grant, its withdrawal, and a sealed receiver
  far        a site as the source, and homes behind other brokers, which are killed
  cell       a cell as the source and as the receiver, whose active broker is killed
  consumers  no two receivers share a consumer, and no second or deleted one sends all messages again
  paced      a kill while the source's tenant has a rate limit
  renewal    both certificates are renewed, through a proxy
  rekey      both fabrics replace their roots, and end the overlap before the forward has asked

FORWARD_BIN names another binary for the forwards than MESH_BIN. KEEP=1 keeps the logs.
END
}

CASES=(faults twins crossing refusals subjects bulky losses lives loops grant far cell consumers paced renewal rekey)
FAULTS=(kill_forward cut_receiver cut_source drop_receiver drop_source kill_receiver kill_source stop_forward)
ROUNDS=1
while [ $# -gt 0 ]; do
    case $1 in
        --short) CASES=(faults subjects losses) FAULTS=(kill_forward) && export CHECK_BOUNDS=0 ;;
        --only) IFS=, read -ra CASES <<<"${2:?"$1 needs a value"}" && shift ;;
        --rounds) ROUNDS=${2:?"$1 needs a value"} && shift ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
temporary_hosts forward
trap 'postgres_stop "$MESH_DIR/db" immediate; end_hosts' EXIT
RUN=$MESH_DIR/run

# ── Helpers ───────────────────────────────────────────────────────────────────

# serve NAME COMMAND…: runs until stop_subscriber NAME.
serve() {
    "${@:2}" >"$RUN/$1.out" 2>"$RUN/$1.err" </dev/null &
    say "$!" >"$RUN/$1.sub"
    disown
}

signal() { kill "-$1" "$(<"$RUN/$2.sub")"; }
kill_now() { signal KILL "$1" && wait_for 5 not_alive "$RUN/$1.sub"; }

# says NAME PATTERN: waits until the forward has said it.
says() { wait_for "${3:-30}" grep -qE -- "$2" "$RUN/$1.err" || { cat "$RUN/$1.err" && return 1; }; }

# both STREAM [OPTION…]: makes it in the fabrics a and b.
both() { on a stream create "$@" && on b stream create "$@"; }

# put HOST SUBJECT FIRST LAST [OPTION…]: stores these numbers.
put() { seq "$3" "$4" | on "$1" stream put "$2" --lines "${@:5}" >/dev/null; }

# start_writing HOST SUBJECT [OPTION…]: stores up to 500 messages per second, also through restarts, until stop_writer.
start_writing() {
    touch "$RUN/writing"
    while [ -e "$RUN/writing" ]; do
        while [ -e "$RUN/writing" ] && seq -f "$(now_ms)-%g" 10; do sleep 0.02; done |
            on "$1" stream put "$2" --lines --timeout 2s "${@:3}" || sleep 0.2
    done >/dev/null 2>&1 </dev/null &
    say "$!" >"$RUN/writer"
}

# payloads HOST STREAM [OPTION…]: prints them in their order.
payloads() {
    local reader=reader-$RANDOM count
    count=$(stored "$@")
    on "$1" stream create "${@:2}" --consumer "$reader" >/dev/null &&
        on "$1" stream pull "${@:2}" --consumer "$reader" --count "$count" --wait 20s --ack --raw
}

# grows HOST STREAM: waits for 100 further messages.
grows() {
    local before
    eventually 60 stored "$@" && before=$(stored "$@") && eventually 60 has_more_than "$((before + 100))" "$@"
}
has_more_than() { [ "$(stored "${@:2}")" -gt "$1" ]; }

# equals FROM TO STREAM FILTER [OPTION-OF-FROM…]: the receiver gets exactly the source's payloads, after both have passed FILTER.
equals() {
    payloads "$1" "$3" "${@:5}" | $4 >"$RUN/$3.sent" || return 1
    eventually 60 has_stored "$(wc -l <"$RUN/$3.sent")" "$2" "$3" || return 1
    payloads "$2" "$3" | $4 >"$RUN/$3.arrived" && [ -s "$RUN/$3.sent" ] && cmp "$RUN/$3.sent" "$RUN/$3.arrived"
}

# is_finished HOST STREAM: no consumer of a forward has a message left.
is_finished() {
    # shellcheck disable=SC2016 # a variable of jq
    local open='map(select(.stream == $s and (.consumer // "" | startswith("forward"))) | .pending + .open) | add'
    same "$(on "$1" stream metrics --json | jq -s --arg s "$2" "$open")" 0
}

# shows TEXT COMMAND…
shows() { same "$("${@:2}")" "$1"; }

# exits_with STATUS PATTERN OPTION…: a forward ends at once.
exits_with() {
    local printed status=0
    printed=$(forward_all "${@:3}" 2>&1) || status=$?
    say "exit code $status: $printed"
    [ "$status" -eq "$1" ] && grep -qE -- "$2" <<<"$printed"
}

# ── Faults ────────────────────────────────────────────────────────────────────

declare -A RELAY_PORT=()

# relayed_context HOST: the context 'via-HOST' reaches the fabric through a relay.
relayed_context() {
    RELAY_PORT[$1]=$(free_ports 1)
    start_relay "$1"
    on gate context add "via-$1" --server "127.0.0.1:${RELAY_PORT[$1]}" --root "$(joined "$1" root)" --cert "$(joined "$1" cert)" \
        --key "$(joined "$1" key)"
}

start_relay() { serve "relay-$1" python3 -m support.links tcp "${RELAY_PORT[$1]}" "${PORT[$1]}"; }

# cut HOST PATTERN: the link passes nothing, until the forward has noticed it.
cut() {
    local status=0
    : >"$RUN/orders.err"
    signal STOP "relay-$1"
    says orders "$2" 60 || status=1
    signal CONT "relay-$1"
    return "$status"
}

forward_orders() { start_forward orders --from via-a --to via-b --stream orders; }
kill_forward() { kill_now orders && forward_orders; }
stop_forward() { stop_subscriber orders && says orders 'forwarded [0-9]+ messages' && forward_orders; }
cut_receiver() { cut b "context 'via-b' cannot connect"; }
cut_source() { cut a "context 'via-a' cannot connect"; }
drop_receiver() { kill_now relay-b && start_relay b; }
drop_source() { kill_now relay-a && start_relay a; }
kill_receiver() { stop_broker b KILL && start_broker b; }
kill_source() { stop_broker a KILL && start_broker a; }

device_has() { same "$(grep -xE '[0-9]+' "$RUN/device.out" | awk '!seen[$0]++')" "$1"; }
device_listens() { on b pub probe here && grep -qx here "$RUN/device.out"; }

case_faults() {
    local fault
    must 'both have a stream' both orders
    must 'the source has a relay' relayed_context a
    must 'the receiver has a relay' relayed_context b
    start_writing a orders.new
    forward_orders
    must 'messages arrive' grows b orders
    for _ in $(seq "$ROUNDS"); do
        for fault in "${FAULTS[@]}"; do
            must "$fault" "$fault"
            check "messages arrive after $fault" grows b orders
        done
    done
    stop_writer
    check 'each message has arrived once, and in order' equals a b orders cat
    serve device mosquitto_sub -h 127.0.0.1 -p "$((PORT[b] + 4))" --cafile "$(joined b root)" --cert "$(joined b cert)" \
        --key "$(joined b key)" -q 1 -t 'orders/#' -t probe
    must 'an MQTT subscriber listens' eventually 30 device_listens
    put a orders.new 1 100
    check 'it gets the messages' eventually 20 device_has "$(seq 100)"
    check 'the consumer has no backlog' eventually 30 is_finished a orders
    stop_subscribers
}

case_twins() {
    must 'both have a stream' both twins
    start_writing a twins.new
    start_forward one --from a --to b --stream twins
    start_forward two --from a --to b --stream twins
    must 'messages arrive' grows b twins
    kill_now one
    start_forward one --from a --to b --stream twins
    check 'messages arrive after a kill' grows b twins
    must 'both copies have begun' says one forwarding
    must 'many more arrive' eventually 120 has_more_than "$(($(stored b twins) + 3000))" b twins
    stop_writer
    check 'each message has arrived once' equals a b twins sort
    stop_subscribers
    check 'both copies have worked' finds_none 'forwarded 0 ' "$RUN"/{one,two}.err
}

# ── What crosses ──────────────────────────────────────────────────────────────

header_names() { on b stream get "$1" "$2" --json | jq -r '.headers | if type == "array" then map(.[0]) else keys end | sort | join(" ")'; }

case_crossing() {
    local route=(--from a --to b --stream readings --filter 'readings.beta.>' --prefix readings.beta=acme)
    must 'the source has a stream' on a stream create readings --sender
    must 'and another one' on a stream create secrets
    must 'the receiver stores all these names' on b stream create acme --subject 'acme.>' --subject 'readings.>' --subject 'secrets.>'
    must 'the receiver watches' listen watcher b sub '>'
    must 'the source watches' listen own a sub 'acme.>'
    on a stream put readings.beta.oven 210 -H Unit=C -H Nats-Expected-Stream=readings -H Glocal-Mqtt-Retain=1 --id 7 >/dev/null
    on a stream put readings.gamma.oven 'of gamma' >/dev/null
    on a stream put secrets.recipe 'of acme' >/dev/null
    on a pub readings-live.beta 'not stored' >/dev/null
    on b stream put acme.own 'of the receiver' >/dev/null
    check 'the forward ends by itself' forward_all "${route[@]}"
    check 'only the chosen message has crossed' shows $'1 acme.own of the receiver\n2 acme.oven 210' on b stream get acme
    check 'no subscriber has seen another one' finds_none -E 'of gamma|of acme|not stored|JS' "$RUN/watcher.out"
    check "only the user's headers have crossed" shows 'Glocal-Forwarded Nats-Msg-Id Unit' header_names acme 2
    check 'nothing has come back' finds_none . "$RUN/own.out"
    stop_subscribers

    check 'other filters need --update' exits_with 1 'reads readings.beta.>' --from a --to b --stream readings --prefix readings.beta=acme
    check 'so does another prefix' exits_with 1 'its purpose is' --from a --to b --stream readings --filter 'readings.beta.>'
    check 'a filter must match the stream' exits_with 1 'must match' --from a --to b --stream readings --filter 'x.>' --consumer x
    check 'the own tenant is no receiver' exits_with 2 'own tenant' --from a --to a --stream readings
    must 'a bucket exists' on a kv create config
    check 'a bucket does not cross' exits_with 1 'never cross' --from a --to b --stream KV_config

    must 'the consumer is widened' on a stream create readings --consumer forward-b --filter 'readings.>' --update
    on a stream put readings.gamma.oven 'of gamma' >/dev/null
    check 'a widened consumer is not used' exits_with 1 'reads readings.>' "${route[@]}"
    check '--update repairs it' forward_all "${route[@]}" --update
    check 'and nothing more has crossed' has_stored 2 b acme

    must 'the source has a work queue' on a stream create jobs --queue
    must 'the receiver stores its names' on b stream create jobs
    on a stream put jobs.now first >/dev/null
    on a stream put jobs.later second --in 1h >/dev/null
    check 'the workers keep their jobs' exits_with 1 'consumer workers --update' --from a --to b --stream jobs
    check 'unless the forward takes their place' forward_all --from a --to b --stream jobs --consumer workers --update
    check 'the job has crossed' shows '1 jobs.now first' on b stream get jobs
    check 'and its schedule stays' grep -F jobs.later <(on a stream schedules)
}

# ── Refusals ──────────────────────────────────────────────────────────────────

api() { on "$1" request "\$JS.API.$2" "$3" --raw | jq -e 'has("error") | not'; }
dead_sequences() { on a stream dead "$1" --consumer forward-b --json | jq -r .seq | xargs; }
has_backlog() { metric_at_least a "$1" glocal_tenant_stream_backlog tenant=acme; }

case_refusals() {
    must 'a further client joins' join_gate b partner/hq/guest guest
    start_forward waits --from a --to guest --stream bills
    check 'it waits for the stream of the source' says waits 'waiting: stream bills .* not found'
    must 'the source makes it' on a stream create bills
    put a bills.new 1 30
    check 'it waits for the stream of the receiver' says waits "waiting: .* does not store 'bills.new': no stream"
    check 'the backlog is in the metrics' eventually 20 has_backlog 30
    must 'a service answers in its place' listen liar b reply bills.new ok
    check 'an answer is no confirmation' says waits 'does not come from a stream'
    stop_subscriber liar
    must 'a subscriber stays silent' listen silent b sub bills.new
    check 'silence is none either' says waits 'no confirmation in time'
    stop_subscriber silent
    must 'the receiver makes a small queue' on b stream create bills --queue --no-consumer --max-messages 10
    check 'it waits for room' says waits 'maximum messages exceeded' 60
    must 'the receiver raises the limit' on b stream create bills --max-messages 1000 --update
    check 'all messages arrive' eventually 60 has_stored 30 b bills

    must 'the receiver revokes the client' on b revoke --agent partner/hq/guest --wait
    check 'the revocation is named' says waits "context 'guest' cannot connect: .*revoked"
    put a bills.new 31 60
    check 'nothing arrives meanwhile' has_stored 30 b bills
    must 'the old context is removed' on gate context remove guest
    must 'the client joins again' join_gate b partner/hq/guest guest
    check 'the same command goes on' eventually 60 has_stored 60 b bills
    check 'there is no dead letter' shows '' on a stream dead bills --json
    stop_subscribers

    must 'the source has a log' on a stream create files
    must 'the receiver takes small messages' api b STREAM.CREATE.files '{"name": "files", "subjects": ["files.>"], "max_msg_size": 1000}'
    on a stream put files.small 1 >/dev/null
    noise 2000 | on a stream put files.medium >/dev/null
    noise "$(on b whoami --json | jq .max_payload)" | on a stream put files.large >/dev/null
    on a stream put files.small 4 >/dev/null
    check 'large messages stop no other' ends_with '1 2 0 0 2' files
    check 'the small ones have arrived' shows $'1 files.small 1\n2 files.small 4' on b stream get files
    check 'the large ones are dead letters' shows '2 3' dead_sequences files
    must 'the receiver takes more' api b STREAM.UPDATE.files '{"name": "files", "subjects": ["files.>"], "max_msg_size": 5000}'
    must 'the source tries again' on a stream redrive files
    check 'the redrive is forwarded' ends_with '1 1 0 0 1' files
    check 'one more has arrived' has_stored 3 b files
    check 'and one is still dead' shows 3 dead_sequences files
    must 'the receiver takes any size' api b STREAM.UPDATE.files '{"name": "files", "subjects": ["files.>"]}'
    must 'the source tries once more' on a stream redrive files
    check 'the largest payload of the fabric does not make it wait' ends_with '1 0 0 0 1' files
}

case_subjects() {
    must 'the source has a stream' on a stream create mixed
    must 'the receiver stores a part of it' on b stream create mixed --subject mixed.good
    put a mixed.odd 1 3
    put a mixed.good 4 6
    put a mixed.odd 7 7
    check 'the refused subject stops no other' ends_with '1 3 0 0 3' mixed
    check 'its messages before a stored one are dead letters' shows '1 2 3' dead_sequences mixed
    check 'the last one stays pending' grep '"undecided":1' "$RUN/events"
    check 'status warns of them' eventually 30 warns_of 'Forward mixed/forward-b of acme has set'
    must 'the receiver stores the rest' on b stream create mixed --subject 'mixed.>' --update
    must 'one command sends them again' on a stream redrive mixed
    check 'they cross' ends_with '0 4 0 0 0' mixed
    check 'each is there once, in the order of its subject' shows "$(printf '%s\n' 4 5 6 1 2 3 7)" payloads b mixed
}

warns_of() { on a status --check | grep -F "$1"; }
has_returned() { [ "$(on a stream metrics --json | jq -s 'map(select(.stream == "bulky") | .open // 0) | add')" -gt "$1" ]; }

case_bulky() {
    must 'the source has a stream' on a stream create bulky
    # 42 of these exceed the 4 MiB that may stay pending.
    printf '%0100000d\n' {1..60} | on a stream put bulky.new --lines >/dev/null
    start_forward bulky --from a --to b --stream bulky
    check 'the forward looks for other subjects up to its limit' eventually 120 has_returned 42
    must 'the receiver gets the stream' on b stream create bulky
    check 'all arrive in order' equals a b bulky cat
    stop_subscribers
}

# ── Lives of a stream ─────────────────────────────────────────────────────────

# Replaces the store of the fabric a by the directory.
restore_store() { rm -rf "$(state_of a)"/streams* && cp -a "$1"/streams* "$(state_of a)"; }

# ends_with 'CODE FORWARDED MISSED MAYBE_MISSED DEAD' STREAM [OPTION…]: the result of a forward of all messages from a to b.
ends_with() {
    local code=0
    forward_all --from a --to b --json --stream "${@:2}" >"$RUN/events" || code=$?
    same "$code $(tail -n 1 "$RUN/events" | jq -r '[.forwarded, .missed, .maybe_missed, .dead] | join(" ")')" "$1"
}

with_ttl() { on "$1" request "\$JS.API.STREAM.CREATE.$2" "{\"name\":\"$2\",\"subjects\":[\"$2.>\"],\"allow_msg_ttl\":true}"; }

case_losses() {
    must 'a short stream' on a stream create short --max-messages 10
    must 'its receiver' on b stream create short
    put a short.new 1 15
    check 'a filter of MQTT is refused' grep "write --topic 'short/#'" <(forward_all --from a --to b --stream short --filter 'short/#' 2>&1)
    check 'messages from before the first run are no loss' ends_with '0 10 0 0 0' short
    check 'it warns of the size that cannot cross' grep max_payload "$RUN/events"
    check 'the same with a topic' ends_with '0 0 0 0 0' short --topic 'short/new' --consumer some
    check 'the receiver has them already' grep '"duplicates":10' "$RUN/events"
    put a short.new 16 115
    check 'deleted messages are missed' ends_with '1 10 90 0 0' short
    check 'with a filter, they may be' ends_with '1 0 0 90 0' short --topic 'short/new' --consumer some
    put a short.new 116 118
    must 'all are purged' on a stream purge short --yes
    check 'so are the last ones' ends_with '1 0 3 0 0' short
    check 'each counts once' ends_with '0 0 0 0 0' short

    must 'a stream with a time to live' with_ttl a brief
    must 'the same at the receiver' with_ttl b brief
    must 'another one' with_ttl a lasting
    must 'its receiver allows none' on b stream create lasting
    for name in brief lasting; do must 'a message with limits' on a stream put "$name.a" x -H Nats-TTL=1h -H Glocal-Mqtt-Expiry=600; done
    must 'one that expires' on a stream put brief.b x -H Glocal-Mqtt-Expiry=1
    head -c "$(($(on b whoami --json | jq .max_payload) - 76))" /dev/zero >"$RUN/large"
    must 'a large one' on a stream put brief.c --file "$RUN/large"
    sleep 1
    check 'the expired one stays, and the large one is a dead letter' ends_with '1 1 0 0 1' brief
    check 'the dead letter names the limit' grep '"dead".*max_payload' "$RUN/events"
    check 'both limits have crossed' same "$(on b stream get brief --json | grep -oE '"(5[0-9]{2}|35[0-9]{2})"' | wc -l)" 2
    check 'a receiver without a time to live gets the message' ends_with '0 1 0 0 0' lasting
    check 'with a warning' grep 'allows no time to live' "$RUN/events"
}

case_lives() {
    must 'both have a stream' both lives
    start_forward lives --from a --to b --stream lives
    put a lives.new 1 5
    must 'the first messages arrive' eventually 30 has_stored 5 b lives
    must 'the stream is deleted' on a stream delete lives --yes
    must 'and made again' on a stream create lives
    put a lives.new 6 10
    check 'its sequences are no duplicates' eventually 30 has_stored 10 b lives

    stop_broker a
    mkdir "$RUN/backup" && cp -a "$(state_of a)"/streams* "$RUN/backup"
    must 'the source starts' start_broker a
    put a lives.new 11 15
    must 'later messages arrive' eventually 30 has_stored 15 b lives
    stop_broker a
    restore_store "$RUN/backup"
    must 'the source starts from its backup' start_broker a
    must 'and has lost them' eventually 30 has_stored 5 a lives
    put a lives.new 16 20
    check 'new messages with their sequences arrive' eventually 30 has_stored 20 b lives
    check 'all are there once' shows "$(seq 20)" payloads b lives
    stop_subscribers
}

# ── Loops ─────────────────────────────────────────────────────────────────────

# circle STREAM HOST…: each forwards to the next, and writes ten messages.
circle() {
    local stream=$1 hosts=("${@:2}") index host
    for host in "${hosts[@]}"; do on "$host" stream create "$stream" && put "$host" "$stream.same" 1 10 || return 1; done
    for index in "${!hosts[@]}"; do
        start_forward "circle$index" --from "${hosts[index]}" --to "${hosts[(index + 1) % ${#hosts[@]}]}" --stream "$stream"
    done
    for host in "${hosts[@]}"; do eventually 30 has_stored "$((10 * ${#hosts[@]}))" "$host" "$stream" || return 1; done
    for host in "${hosts[@]}"; do eventually 30 is_finished "$host" "$stream" || return 1; done
    for host in "${hosts[@]}"; do has_stored "$((10 * ${#hosts[@]}))" "$host" "$stream" || return 1; done
}

case_loops() {
    must "a third fabric starts, with the first one's names" start_fabric c 127.0.0.1 acme
    check 'both directions cause no loop' circle pair a b
    stop_subscribers
    check 'a ring of three causes none' circle ring a b c
    stop_subscribers
    stop_broker c
}

# ── A grant ───────────────────────────────────────────────────────────────────

# set_grant [ACCESS]: replaces the grant of beta to acme.
set_grant() {
    on gate tenant show --context boss | sed '/^\[\[grant\]\]/,$d' >"$RUN/rules.toml"
    [ $# -eq 0 ] || printf '[[grant]]\nname = "meters"\nto = "acme"\naccess = "%s"\nfilter = "meters.>"\n' "$1" >>"$RUN/rules.toml"
    on gate tenant apply "$RUN/rules.toml" --context boss --yes --wait
}

case_grant() {
    must 'beta is added' on a fabric add tenant beta --administrators hq/boss --wait
    must 'its administrator joins' join_gate a beta/hq/boss boss
    must 'acme has a stream' on a stream create meters
    must 'beta has one' eventually 20 on gate stream create meters --sender --context boss
    put a meters.beta 1 10
    start_forward granted --from a --into beta --stream meters
    check 'it waits for a grant' says granted "waiting: tenant beta .*cross-tenant"
    must 'beta grants only writes' set_grant write
    check 'it asks for a request grant' says granted 'access = "request"'
    must 'beta grants requests' set_grant request
    check 'the messages arrive' eventually 30 has_stored 10 gate meters --context boss
    check 'with the forward as their sender' grep -F acme/hq/gate <(on gate stream get meters 1 --json --context boss)

    : >"$RUN/granted.err"
    must 'beta withdraws the grant' set_grant
    put a meters.beta 11 20
    check 'the forward pauses' says granted 'waiting: tenant beta .*cross-tenant'
    check 'nothing arrives meanwhile' has_stored 10 gate meters --context boss
    must 'beta grants it again' set_grant request
    must 'beta is sealed' on a fabric seal beta --at hq/broker --wait
    put a meters.beta 21 30
    check 'the rest arrives' eventually 60 has_stored 30 gate meters --context boss
    check 'nothing is lost or repeated' shows "$(seq 30)" payloads gate meters --context boss
    stop_subscribers
}

# ── Stores behind other brokers ───────────────────────────────────────────────

# add_broker FABRIC HOST TENANT [OPTION…]: a broker in the region 'far', with the context HOST.
add_broker() {
    local port token
    port=$(free_broker_port)
    token=$(new_token "$1" --broker "far/$2" --host 127.0.0.1 --tenants "$3" --port "$port" --nats-port "$((port + 2))" "${@:4}") &&
        start_broker "$2" join "$token" && eventually 20 has_edges_up "$2" 1 && join_gate "$1" "$3/far/gate" "$2"
}

case_far() {
    local host
    must 'the source gets a site' add_broker a plant acme --site --as plant
    must 'the receiver gets a second broker' add_broker b door partner
    must 'the source is sealed' on a fabric seal acme --at hq/broker,far/plant --wait
    must 'the site has a stream' eventually 30 on a stream create far --site plant
    must 'the receiver has one at its home' on b stream create far
    start_writing gate far.new --context plant
    start_forward far --from a --site plant --to door --stream far
    must 'messages arrive' grows b far
    for _ in $(seq "$ROUNDS"); do
        for host in plant b door a; do
            stop_broker "$host" KILL
            must "$host starts again" start_broker "$host"
            check "messages arrive after a kill of $host" grows b far
        done
    done
    stop_writer
    check 'each message has arrived once, and in order' equals a b far cat --site plant
    stop_subscribers
    stop_broker plant
    stop_broker door
}

# ── A cell ────────────────────────────────────────────────────────────────────

print_cell_plan() {
    local node
    printf 'fabric = "cell"\noperator = "operator"\n[[region]]\nname = "cell"\n'
    for node in one two; do
        printf '[[node]]\nname = "cell/%s"\nrole = "region"\nstream_key_file = "%s"\n' "$node" "$MESH_DIR/stream-key"
        postgres_keys "$MESH_DIR/db"
    done
    printf '[[edge]]\nname = "pair"\ndial = "cell/two"\naccept = "cell/one"\ntenants = ["*"]\n'
    printf '[[agent]]\nname = "app"\nregion = "cell"\ntenant = "acme"\n'
    printf '[[tenant]]\nid = "acme"\nregions = ["cell"]\nhome = ["cell/one", "cell/two"]\n'
}

# cell_context HOST NODE…: the context 'cell' dials these brokers.
cell_context() {
    local node servers=() files=$MESH_DIR/agents/acme
    for node in "${@:2}"; do servers+=(--server "127.0.0.1:$(node_key "$node" broker_port)"); done
    on "$1" context add cell "${servers[@]}" --root "$files/root.pem" --cert "$files/app@cell.pem" --key "$files/app@cell.key"
}

# Kills the active broker, and starts it again when the other one has taken over.
take_over() {
    local active=cell-one other=cell-two
    metric_is cell-one 1 glocal_cell_active || { active=cell-two other=cell-one; }
    stop_broker "$active" KILL
    eventually 30 metric_is "$other" 1 glocal_cell_active && start_broker "$active" && eventually 20 has_edges_up "$active" 1
}

case_cell() {
    must 'PostgreSQL starts' postgres_create "$MESH_DIR/db" 'shared_buffers = 16MB'
    print_cell_plan >"$MESH_DIR/plan.toml"
    plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
    make_fabric
    must 'the cell is set up' "$MESH_BIN" stream init -c "$MESH_DIR/nodes/cell-one/node.toml"
    must 'the first broker starts' start_broker cell-one
    must 'the second broker starts' start_broker cell-two
    must 'the forwards dial both' cell_context gate cell-one cell-two
    must 'so does the reader' cell_context cell cell-one cell-two
    must 'that is its context' on cell context use cell
    must 'the cell has a stream' eventually 30 on cell stream create chain
    must 'the ends have one' both chain
    start_writing a chain.new
    start_forward inward --from a --to cell --stream chain
    start_forward outward --from cell --to b --stream chain
    must 'messages pass the cell' grows b chain
    for _ in $(seq "$((2 * ROUNDS))"); do
        must 'the other broker takes over' take_over
        check 'messages pass after the takeover' grows b chain
    done
    stop_writer
    check 'each message has reached the cell once' equals a cell chain sort
    check "each has left it once, and in the cell's order" equals cell b chain cat
    stop_subscribers
    stop_broker cell-one
    stop_broker cell-two
    postgres_stop "$MESH_DIR/db"
}

# ── Consumers ─────────────────────────────────────────────────────────────────

case_consumers() {
    local options=(--from a --stream kept)
    must 'another fabric has a tenant of the same name' start_fabric twin 127.0.0.1 partner
    must 'the ends have a stream' both kept
    must 'the receiver gives a second context' join_gate b partner/hq/again again
    put a kept.new 1 5
    must 'the messages cross' forward_all "${options[@]}" --to b
    check 'the other fabric does not get the consumer' exits_with 1 'another root' "${options[@]}" --to twin --consumer forward-b
    check 'the second context does not begin again' exits_with 1 'consumer forward-b;' "${options[@]}" --to again
    check 'it continues with the consumer' exits_with 0 'forwarded 0' "${options[@]}" --to again --consumer forward-b
    check 'a prefix must match the stream' exits_with 1 'changes no name' "${options[@]}" --to b --prefix keeps=acme --update

    must 'the consumer is paused' on a stream pause kept --consumer forward-b
    start_forward kept "${options[@]}" --to b
    check 'the pause is named' says kept 'is paused'
    must 'the pause ends' on a stream pause kept --consumer forward-b --resume
    put a kept.new 6 6
    check 'the forward goes on' eventually 30 has_stored 6 b kept
    must 'the consumer is deleted' on a stream delete kept --consumer forward-b --yes
    check 'the forward does not make it again' says kept 'was deleted'
    stop_subscribers
    stop_broker twin
}

# ── A rate limit ──────────────────────────────────────────────────────────────

set_rate() { sed -i '/^id = "acme"/a bytes_per_s = '"$1" "$(state_of f)/fabric/plan.toml" && on f fabric apply --wait; }
has_open() { [ "$(on f stream metrics --json | jq -s 'map(.open // 0) | add')" -ge "$1" ]; }
long_lines() { seq -f %04000.0f "$@"; }
checksum_of() { payloads "$@" | cksum; }

case_paced() {
    must 'a further fabric starts' start_fabric f 127.0.0.1 acme
    must 'it has a stream' on f stream create paced
    must 'the receiver has one' on b stream create paced
    start_forward paced --from f --to b --stream paced
    long_lines 1 1500 | on f stream put paced.new --lines >/dev/null
    must 'the window has grown' eventually 60 has_stored 1500 b paced
    signal STOP paced
    long_lines 1501 3000 | on f stream put paced.new --lines >/dev/null
    kill -STOP "$(<"$(broker_file b)")"
    signal CONT paced
    check 'many messages are leased' eventually 20 has_open 500
    kill_now paced
    stop_broker b KILL
    must 'the receiver starts again' start_broker b
    must 'the source gets a rate limit' set_rate 500000
    check 'the forward ends' forward_all --from f --to b --stream paced
    check 'no new message has overtaken a repeat' shows "$(long_lines 1 3000 | cksum)" checksum_of b paced
    stop_broker f
}

# ── Renewal, through a proxy ──────────────────────────────────────────────────

serial() { certificate "$(joined "$1" cert)" -serial; }
is_renewed() { [ "$(serial "$1")" != "$2" ]; }

join_through_proxy() {
    local token
    sed -i -e '/^leaf_days *=/d' -e '1i leaf_days = 1' "$(state_of "$1")/fabric/plan.toml" && on "$1" fabric apply --wait || return 1
    token=$(new_token "$1" --agent "$2/hq/brief") && join_with "$token" gate --name "brief-$1" --proxy "http://127.0.0.1:$3" &&
        cp "$RUN/gate.joined" "$RUN/brief-$1.joined"
}

case_renewal() {
    local port first second
    need_tool faketime
    need_tool tinyproxy
    local HOST_VARIABLES
    share_clock
    port=$(free_ports 1)
    printf '%s\n' "Port $port" 'Listen 127.0.0.1' 'Timeout 600000' >"$RUN/tinyproxy.conf"
    serve proxy tinyproxy -d -c "$RUN/tinyproxy.conf"
    must 'a fabric starts under the clock' start_fabric d 127.0.0.1 acme
    must 'and another one' start_fabric e 127.0.0.1 partner
    must 'the source gives a certificate for a day' join_through_proxy d acme "$port"
    must 'so does the receiver' join_through_proxy e partner "$port"
    must 'the source has a stream' on d stream create late
    must 'the receiver has one' on e stream create late
    first=$(serial brief-d) second=$(serial brief-e)
    start_forward late --from brief-d --to brief-e --stream late
    put d late.new 1 10
    check 'messages arrive' eventually 30 has_stored 10 e late
    set_clock +20h
    check "the source's certificate is renewed" eventually 60 is_renewed brief-d "$first"
    check "the receiver's certificate is renewed" eventually 60 is_renewed brief-e "$second"
    set_clock +30h
    stop_broker d && stop_broker e
    check 'the source is dialled through the proxy' says late "'brief-d' cannot connect: .*the proxy"
    check 'so is the receiver' says late "'brief-e' cannot connect: .*the proxy"
    must 'the source starts again' start_broker d
    must 'the receiver starts again' start_broker e
    put d late.new 11 20
    check 'messages arrive after the end of the first certificates' eventually 60 has_stored 20 e late
    stop_subscribers
}

# ── New keys ──────────────────────────────────────────────────────────────────

case_rekey() {
    local host
    must 'a fabric starts' start_fabric g 127.0.0.1 acme
    must 'and another one' start_fabric h 127.0.0.1 partner
    must 'the source has a stream' on g stream create keyed
    must 'the receiver has one' on h stream create keyed
    start_forward keyed --from g --to h --stream keyed
    put g keyed.new 1 10
    check 'messages arrive' eventually 30 has_stored 10 h keyed
    for host in g h; do
        must 'a rekey begins' on "$host" fabric rekey --root
        must 'it ends by force' on "$host" fabric rekey --finish --force
    done
    check 'the forward is refused' says keyed 'cannot connect'
    put g keyed.new 11 20
    check 'it catches up with both fabrics' equals g h keyed cat
    stop_subscribers
    stop_broker g
    stop_broker h
}

must 'the first fabric starts' start_fabric a 127.0.0.1 acme
must 'the second fabric starts' start_fabric b 127.0.0.1 partner
for name in "${CASES[@]}"; do
    say "── $name"
    "case_$name"
done
summary
