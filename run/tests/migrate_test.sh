#!/usr/bin/env bash
# 'glocal migrate' moves an account of nats-server 2.15 under traffic, although the command and the broker are killed on the way.
# nats-py then reads the same on both sides. --short leaves out the logins other than a password, unusual states, and the leaf.
#
# tier: complete
# needs: python jq
# options: --short
# priority: 60
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"
# shellcheck source=run/lib/migrate.sh
source "$REPO/run/lib/migrate.sh"

case $* in
    '') IS_SHORT=false ;;
    --short) IS_SHORT=true ;;
    *) say "usage: $0 [--short]" >&2 && exit 2 ;;
esac
need_nats
temporary_hosts migrate
RUN=$MESH_DIR/run
LEDGER=$RUN/ledger.json
{ read -r PORT && read -r GATE_PORT && read -r LOGIN_PORT; } < <(free_ports 3)
URL=nats://127.0.0.1:$PORT
OLD=nats://app:app-secret@127.0.0.1:$PORT
SMALL=nats://small:small-secret@127.0.0.1:$PORT
LOGIN=(--nats-user mover --nats-password-file "$RUN/password" --timeout "$(patience 15)")
# The streams that the traffic leaves alone.
QUIET=(ARCHIVE COUNTS EMPTIED KV_settings NOTICES ORDERS RANKED RAW TASKS UNUSED)
say mover-secret >"$RUN/password"
say wrong-secret >"$RUN/wrong"

# The user 'mover' has the permissions that the command's hint names. The server logs any attempt to acknowledge or publish.
# shellcheck disable=SC2016 # a subject
ACCOUNTS='accounts {
    shop { jetstream: enabled, users: [
        { user: app, password: app-secret }
        { user: mover, password: mover-secret, permissions: { publish: "$JS.API.>", subscribe: "_INBOX.>" } }
    ] }
    small { jetstream: enabled, users: [{ user: small, password: small-secret }] }
}'

migrate() { on hq migrate "$URL" "${LOGIN[@]}" "$@"; }

# server_of HOST: prints the argument with which the clients connect as the agent of this host.
server_of() { say "$(joined "$1" nats),$(joined "$1" root),$(joined "$1" cert),$(joined "$1" key)"; }

# save NAME ARGUMENT…: keeps the output of the clients.
save() { clients "${@:2}" >"$RUN/$1.txt"; }

# equal NAME NAME: compares two such outputs.
equal() { [ -s "$RUN/$1.txt" ] && diff "$RUN/$1.txt" "$RUN/$2.txt" | cut -c 1-300 | sed -n 1,30p; }

# save_old NAME STREAM…: keeps the contents of the NATS server's streams, with the positions of their consumers.
save_old() { save "$1" read "$OLD" "${@:2}" && clients places "$OLD" "${@:2}" >>"$RUN/$1.txt"; }

# has_more HOST COUNT: the tenant has more messages than that.
has_more() { [ "$(used "$1" messages)" -gt "$2" ]; }

has_rounds() { [ "$(wc -l <"$RUN/traffic.out")" -ge "$1" ] || { cat "$RUN/traffic.err" && return 1; }; }
traffic_goes_on() { eventually 30 has_rounds "$(($(wc -l <"$RUN/traffic.out") + 10))"; }

kill_command() { kill -KILL "$(<"$RUN/$1.sub")" && wait_for 10 not_alive "$RUN/$1.sub" && rm "$RUN/$1.sub"; }

# set_quota SIZE: changes the stream_bytes of the tenant 'tight'.
set_quota() {
    sed -i -e '/^stream_bytes/d' -e "s/^id = \"tight\"/&\nstream_bytes = \"$1\"/" "$(state_of hq)/fabric/plan.toml"
    on hq fabric apply --yes --wait
}

# prints_json CONDITION COMMAND…: the command succeeds, and its output meets this condition of jq.
prints_json() {
    local printed
    printed=$("${@:2}" --json) && say "$printed" && jq -e "$1" <<<"$printed"
}

refusals_and_forecast() {
    check 'a wrong password is named' fails_with 'refuses the login: Authorization Violation' \
        on hq migrate "$URL" --nats-user mover --nats-password-file "$RUN/wrong"
    check 'an agent that is no administrator is refused' fails_with 'only an administrator' on app migrate "$URL" "${LOGIN[@]}"
    check 'an unknown stream is named' fails_with "no stream 'NOSUCH'" migrate --stream NOSUCH
    check '--dry-run lists the streams, the one changed setting, and the quota' prints_json '.possible and (.streams | length == 16)
        and [.streams[].changed[]] == ["storage = \"memory\""] and .needs[0].needed == ([.streams[].bytes] | add)' migrate --dry-run
    check 'none of this has made a stream' same "$(used hq streams)" 0
}

# The gate stops each connection after the first read of ARCHIVE, so both kills come within that stream.
kills_under_traffic() {
    local before command=(migrate "nats://127.0.0.1:$GATE_PORT" "${LOGIN[@]}" --follow)
    spawn gate python3 -m support.links tcp "$GATE_PORT" "$PORT" --hold "$RUN/hold" 900000
    touch "$RUN/rounds"
    spawn traffic "${CLIENTS[@]}" traffic "$OLD" "$LEDGER" "$RUN/rounds"
    must 'the gate listens' wait_for 20 test -e "$RUN/hold"

    in_background first hq "${command[@]}"
    must '--follow begins to copy' eventually 30 has_more hq 4095
    must 'the command is killed' kill_command first
    check 'the half-copied stream is closed to clients' clients closed "$NEW" ARCHIVE archive.1

    before=$(used hq messages)
    in_background follow hq "${command[@]}"
    must 'a new command continues' eventually 30 has_more hq "$before"
    check 'both kills come within the first stream' same "$(used hq streams)" 1
    stop_broker hq KILL
    rm "$RUN/hold"
    must 'the broker starts after a kill' start_broker hq
    must 'the command catches up' eventually 120 has_said follow 'caught up'
    must 'a subscriber waits for republished messages' listen seen app sub 'seen.>'
    must 'the traffic goes on' traffic_goes_on
    check 'all streams are still closed' clients closed "$NEW" EVENTS events.note
    check "'stream list' names them" grep 'closed until .*EVENTS' <(on hq stream list 2>&1)
    stop_subscriber follow
    check '--follow ends with a summary' grep 'the streams stay closed' "$RUN/follow.out"

    check 'a last pass under traffic is refused' fails_with 'clients still use' migrate
    check 'it has opened no stream' clients closed "$NEW" UNUSED unused.x
    must 'the traffic goes on' traffic_goes_on
    rm "$RUN/rounds"
    must 'the clients stop' wait_for 30 not_alive "$RUN/traffic.sub"
    rm "$RUN/traffic.sub"
    check 'they have seen no error' same "$(<"$RUN/traffic.err")" ''

    spawn idle "${CLIENTS[@]}" idle "$OLD" "$RUN/waits"
    must 'a forgotten worker waits for a job' wait_for 30 test -e "$RUN/waits"
    check 'it stops the last pass' fails_with 'clients still use UNUSED' migrate --stream UNUSED
    rm "$RUN/waits"
    must 'the worker stops' wait_for 30 not_alive "$RUN/idle.sub"
    rm "$RUN/idle.sub"
}

last_pass() {
    local busy=(EVENTS JOBS KV_sessions NEWS OBJ_files)
    must 'nats-py reads the changed streams' save_old busy-before "${busy[@]}"
    must 'a message gets a short time to live' clients lease "$OLD"
    must 'the last pass opens all streams' prints_json '(.streams | length == 16) and .closed == []' migrate
    check 'a repetition changes nothing' prints_json 'all(.streams[]; .was_open and .left_behind == 0)' migrate

    must 'nats-py reads the NATS server' save_old busy-after "${busy[@]}"
    must 'nats-py reads the NATS server' save_old quiet-after "${QUIET[@]}"
    check 'the streams without traffic and their consumers are unchanged on the NATS server' equal quiet-before quiet-after
    check 'the last pass has changed none of the others' equal busy-before busy-after
    check 'its queues have exactly the unfinished jobs' clients kept "$OLD" "$LEDGER"
    check 'the command has used only the API' finds_none -i violation "$RUN/old.err"

    must 'nats-py reads all of the NATS server' save old read "$OLD"
    must 'nats-py reads all of Glocal, where the short time to live ends, too' save new read "$NEW"
    check 'both have the same settings, messages, sequences, times, headers, revisions and objects' equal old new
    checks clients resume "$NEW" "$LEDGER"
    must 'the subscriber gets a message' wait_for 20 received_lines seen 1
    check 'the move has republished nothing' same "$(received seen)" 'seen.new new'
}

full_quota() {
    local tight
    must 'a tenant is added' on hq fabric add tenant tight --administrators hq/boss
    must 'it gets a small quota' set_quota '100 KiB'
    must 'its administrator joins' join_agent tight/hq/boss boss
    tight=$(server_of boss)
    must 'a log fits the quota' clients log "$SMALL" GROWING 100
    in_background growing boss migrate "$SMALL" --follow
    must '--follow copies it' eventually 30 has_said growing 'caught up'
    must 'the log outgrows the quota' clients log "$SMALL" GROWING 2000
    check 'the command ends' wait_for 30 not_alive "$RUN/growing.sub"
    check 'its error names the quota' has_said growing 'GROWING.*quota of 102400 bytes is used up'
    check 'its hint names the key' has_said growing "raise the tenant's stream_bytes"
    check 'a new run names the size that is needed' fails_with 'stream_bytes: .* needed, 100 ?KiB allowed' on boss migrate "$SMALL"
    check 'the half-copied stream is closed to clients' clients closed "$tight" GROWING growing.1
    must 'the quota is raised' set_quota '1 MiB'
    check 'the same command now succeeds' on boss migrate "$SMALL"
    must 'nats-py reads the NATS server' save old read "$SMALL"
    must 'nats-py reads Glocal' save new read "$tight"
    check 'both sides are equal' equal old new
}

# serve_logins CONFIGURATION: starts the second nats-server again.
serve_logins() {
    [ ! -e "$RUN/logins.sub" ] || stop_subscriber logins
    must 'the nats-server starts with another login' start_nats logins "$LOGIN_PORT" "$1"
}

with_login() { on hq migrate "nats://127.0.0.1:$LOGIN_PORT" "$@"; }

# moves STREAM OPTION…
moves() { prints_json '.streams[0] | .messages == 100 and (.was_open | not)' with_login --stream "$@"; }

logins() {
    local stream tls identity=(--nats-cert "$RUN/client.pem" --nats-key "$RUN/client.key")
    must 'a second nats-server starts' start_nats logins "$LOGIN_PORT" ''
    for stream in TOKEN TLS FIRST SELF NKEY CREDS; do must 'it gets a log' clients log "nats://127.0.0.1:$LOGIN_PORT" $stream 100; done
    check 'a server without TLS is refused for tls://' fails_with 'offers no TLS' on hq migrate "tls://127.0.0.1:$LOGIN_PORT"

    serve_logins 'authorization { token: mover-secret }'
    check 'a wrong token is refused' fails_with 'refuses the login' with_login --nats-token-file "$RUN/wrong"
    check 'a token logs in' moves TOKEN --nats-token-file "$RUN/password"

    new_ca "$RUN/ca" 'CA of the NATS server'
    new_ca "$RUN/other-ca" 'another CA'
    new_request "$RUN/server" && sign_request "$RUN/ca" "$RUN/server" extendedKeyUsage=serverAuth subjectAltName=IP:127.0.0.1
    new_request "$RUN/client" && sign_request "$RUN/ca" "$RUN/client"
    tls="cert_file: \"$RUN/server.pem\", key_file: \"$RUN/server.key\", ca_file: \"$RUN/ca.pem\", verify: true, timeout: 60"
    serve_logins "tls { $tls }"
    check 'a server of another CA is refused' fails_with 'TLS .* has failed' with_login --nats-ca "$RUN/other-ca.pem" "${identity[@]}"
    check 'a missing client certificate is named' fails_with --nats-cert with_login --nats-ca "$RUN/ca.pem"
    check 'a client certificate logs in' moves TLS --nats-ca "$RUN/ca.pem" "${identity[@]}"
    serve_logins "tls { $tls, handshake_first: true }"
    check 'so it does if TLS comes first' moves FIRST --nats-tls-first --nats-ca "$RUN/ca.pem" "${identity[@]}"
    openssl req -x509 -key "$RUN/server.key" -subj /CN=old -days 1 -addext subjectAltName=IP:127.0.0.1 -out "$RUN/self.pem"
    serve_logins "tls { cert_file: \"$RUN/self.pem\", key_file: \"$RUN/server.key\", timeout: 60 }"
    check 'a self-signed certificate that is not named is refused' fails_with 'TLS .* has failed' with_login --nats-ca "$RUN/ca.pem"
    check 'so is a named one under another name' fails_with 'TLS .* has failed' on hq migrate "tls://localhost:$LOGIN_PORT" --nats-ca "$RUN/self.pem"
    check 'a named one is accepted' moves SELF --nats-ca "$RUN/self.pem"

    must 'NKeys are made' "$PYTHON" -B "$REPO/tests/clients/python/nats_keys.py" "$RUN"
    serve_logins "$(<"$RUN/nkey.conf")"
    check 'an unknown NKey is refused' fails_with 'refuses the login' with_login --nats-creds "$RUN/stranger.nk"
    check 'an NKey logs in' moves NKEY --nats-creds "$RUN/user.nk"

    # The server keeps the streams of an account under its name.
    stop_subscriber logins
    mv "$MESH_DIR/logins/jetstream/\$G" "$MESH_DIR/logins/jetstream/$(<"$RUN/account")"
    serve_logins "$(<"$RUN/operator.conf")"
    check 'credentials with another key are refused' fails_with 'refuses the login' with_login --nats-creds "$RUN/stranger.creds"
    check 'a .creds file logs in' moves CREDS --nats-creds "$RUN/user.creds"
}

states() { timeout "$CLIENT_SECONDS_MAX" "$PYTHON" -B "$REPO/tests/clients/python/migrate_states.py" "$@"; }

# add_tenant NAME: adds a tenant. Its administrator is on the host of the same name.
add_tenant() { on hq fabric add tenant "$1" --administrators hq/boss && join_agent "$1/hq/boss" "$1"; }

# has_notes STREAM COUNTS: the saved forecast has exactly these counts for the stream, apart from those that depend on the time.
has_notes() {
    # shellcheck disable=SC2016 # a program of jq
    local counts='[.streams[] | select(.stream == $stream).notes[] | select(.kind != "forgotten_ids") | "\(.kind) \(.count)"] | join(", ")'
    same "$(jq -r --arg stream "$1" "$counts" "$RUN/forecast.json")" "$2"
}

save_forecast() { "$@" --dry-run --json >"$RUN/forecast.json"; }

# arrives HOST SERVER STREAM COMMAND…: the command moves the stream, and both sides then have the same.
arrives() { "${@:4}" --stream "$3" && save old read "$2" "$3" && save new read "$(server_of "$1")" "$3" && equal old new; }

# jobs_arrive HOST SERVER STREAM COMMAND…: the same for a queue with large jobs.
jobs_arrive() {
    "${@:4}" --stream "$3" && states jobs "$2" "$3" >"$RUN/old.txt" && states jobs "$(server_of "$1")" "$3" >"$RUN/new.txt" && equal old new
}

unusual_states() {
    local port odd command
    port=$(free_ports 1)
    odd=nats://127.0.0.1:$port
    command=(on odd migrate "$odd" --timeout "$(patience 15)")
    must 'a server with low limits starts' start_nats odd "$port" 'max_pending: 2MB' 'limits { max_request_batch: 1000 }'
    must 'a tenant is added' add_tenant odd
    must 'nats-py makes unusual states' states states "$odd"

    check '--dry-run accepts all but the mirror' save_forecast "${command[@]}" --skip COPY
    check 'it counts cancelled schedules, and those that would end' has_notes TIMERS 'cancelled_schedules 2, limited_schedules 1'
    check 'postponed jobs' has_notes POSTPONED 'open 10'
    check 'the finished messages behind an open one' has_notes BEHIND 'open 1, repeated 999'
    check 'also with retention by interest' has_notes WANTED 'open 1, repeated 999'
    check 'a message that is given up, and would be deleted' has_notes DEAD 'unwanted 1'
    check 'the consumer of a mirror' has_notes QUEUE 'copy_consumers 1'
    # shellcheck disable=SC2016 # a name
    check "it names the server's own stream" jq -e '.left_out == ["$MQTT_sess"]' "$RUN/forecast.json"
    check 'its text has the numbers, too' grep 'consumer worker: 999 messages: finished' <("${command[@]}" --dry-run --stream BEHIND)

    check 'a stream with a busy schedule moves' "${command[@]}" --stream TIMERS
    check 'only the schedules that ran there run here' same "$(states schedules "$(server_of odd)" TIMERS)" 'timers.brief timers.busy timers.renewed'
    check "a queue moves without its mirror's consumer" prints_json '.streams[0] | .messages == 5 and [.consumers[].consumer] == ["worker"]' \
        "${command[@]}" --stream QUEUE
    check 'a log moves in pulls that the server allows' arrives odd "$odd" BATCHED "${command[@]}"
    check "so does one that exceeds the server's max_pending" prints_json '.streams[0].messages == 70' "${command[@]}" --stream BULKY
    check "the schedule's results on the server are not left behind" "${command[@]}" --stream TIMERS
    must 'a client publishes there' states publish "$odd" timers.late
    check 'its message is' fails_with 'has stored 1 message since' "${command[@]}" --stream TIMERS
    stop_subscriber odd
}

# Each request of the command adds an advisory to these streams.
# shellcheck disable=SC2016 # subjects
streams_of_events() {
    local port name accounts='' events='"subjects": ["$JS.EVENT.ADVISORY.>"'
    local -A settings=([all]="$events]" [latest]="$events], \"max_msgs_per_subject\": 1" [mixed]="$events, \"notes\"], \"max_msgs\": 3")
    port=$(free_ports 1)
    for name in "${!settings[@]}"; do accounts+="$name { jetstream: enabled, users: [{ user: $name, password: x }] }"$'\n'; done
    must 'a server with idle accounts starts' start_nats events "$port" "accounts { $accounts }"
    for name in all latest mixed; do
        must 'a tenant is added' add_tenant $name
        must 'an account stores its advisories' states events "nats://$name:x@127.0.0.1:$port" AUDIT "{${settings[$name]}}"
        check "the advisories of the account '$name' move" on $name migrate "nats://$name:x@127.0.0.1:$port"
    done
    check 'a repetition misses none' on all migrate "nats://all:x@127.0.0.1:$port"
    stop_subscriber events
}

through_a_hub() {
    local hub_port link_port leaf_port leaf command
    { read -r hub_port && read -r link_port && read -r leaf_port; } < <(free_ports 3)
    leaf=nats://127.0.0.1:$leaf_port
    command=(on far migrate "nats://127.0.0.1:$hub_port" --nats-domain leaf --timeout "$(patience 15)")
    must 'a hub starts' start_nats hub "$hub_port" "leafnodes { listen: \"127.0.0.1:$link_port\" }" 'domain: hub'
    must 'its leaf starts, with a higher max_payload' start_nats leaf "$leaf_port" \
        "max_payload: 4MB, leafnodes { remotes: [{ url: \"nats://127.0.0.1:$link_port\" }] }" 'domain: leaf'
    must 'a tenant is added' add_tenant far
    must 'the leaf gets large messages' states large "$leaf"
    must 'the hub reaches it' eventually 30 "${command[@]}" --dry-run --stream LOG

    check 'a log moves through the hub' arrives far "$leaf" LOG "${command[@]}"
    check 'so does a queue with direct gets' jobs_arrive far "$leaf" DIRECT "${command[@]}"
    check 'and a stream with retention by interest' jobs_arrive far "$leaf" NEWS "${command[@]}"
    check 'and one whose list of consumers is larger than a message' prints_json '.streams[0].consumers | length == 60' "${command[@]}" --stream CROWD
    check 'a queue that may have too large a job is refused' fails_with 'closing their link' "${command[@]}" --dry-run --stream MANY
    check 'with a promise about its sizes, it moves' arrives far "$leaf" MANY "${command[@]}" --nats-largest-message 100KiB
    check 'a queue with such a job is refused' fails_with 'against the server that has the stream' "${command[@]}" --stream JOB
    check 'from the leaf itself, it moves' jobs_arrive far "$leaf" JOB on far migrate "$leaf"
    check "a message above the hub's max_payload is named" fails_with 'message 1 of stream HUGE has 1048577 bytes' "${command[@]}" --stream HUGE
    check 'the hub has never dropped its leaf' finds_none -iE 'maximum payload|Leafnode connection closed' "$RUN/hub.err"
}

must 'nats-server starts' start_nats old "$PORT" "$ACCOUNTS"
must 'hq starts' start_controller acme
must 'an agent joins' join_agent acme/hq/app app
NEW=$(server_of app)
must 'nats-py fills the account' clients fill "$OLD" "$LEDGER"
must 'nats-py reads it' save_old quiet-before "${QUIET[@]}"

refusals_and_forecast
kills_under_traffic
last_pass
full_quota
if ! $IS_SHORT; then
    logins
    unusual_states
    streams_of_events
    through_a_hub
fi
check 'no output has a password' finds_none -l -- -secret "$RUN"/{first,follow,growing}.{out,err} "$(log_file hq)"
summary
