#!/usr/bin/env bash
# Helpers for fabrics that grow by 'glocal init' and 'glocal join'. Sourced after lib.sh, never run.
#
# A host stands for one machine. It has two directories, and shares no file with another host:
#   MESH_DIR/nodes/HOST   the state_dir of its broker, so that metric and log_file of lib.sh work with a host's name
#   MESH_DIR/homes/HOST   the home of its user, with the contexts
# The controller is always the host 'hq'.
# shellcheck source=run/lib/clock.sh
source "$REPO/run/lib/clock.sh"

# If true, each host runs in the network namespace of its name (lib/netns.sh).
HOSTS_HAVE_NAMESPACES=false
# Further variables for the commands of all hosts.
HOST_VARIABLES=()
# No broker then answers at the UDP port that the others know, so they fall back to the controller's tunnels.
if uses_tunnels; then HOST_VARIABLES+=(GLOCAL_BRIDGE_PORT=0); fi
# Longest wait for a controller, in seconds. After its start, it may wait a minute for a neighbour.
CONTROLLER_SECONDS_MAX=150

# shellcheck disable=SC2153 # lib.sh has MESH_DIR
state_of() { printf '%s/nodes/%s' "$MESH_DIR" "$1"; }
home_of() { printf '%s/homes/%s' "$MESH_DIR" "$1"; }

# ── The hosts of a test ───────────────────────────────────────────────────────

# temporary_hosts NAME: makes a new MESH_DIR. end_hosts removes it when the script exits.
temporary_hosts() {
    need_binary
    need_tool jq
    MESH_BIN=$(realpath "$MESH_BIN")
    temporary_mesh "$1"
    mkdir "$MESH_DIR"/{run,nodes,homes}
    trap end_hosts EXIT
}

# Ends all processes of the hosts, and then works as end_test.
end_hosts() {
    local file pid stopping=()
    [ -d "$MESH_DIR" ] || return 0
    stop_writer
    stop_subscribers
    # Each broker gets one signal. By the time of a second one, another process could have its number.
    for file in "$MESH_DIR"/run/*.broker; do
        [ -e "$file" ] || continue
        stop_broker "$(basename "$file" .broker)" &
        stopping+=("$!")
    done
    for pid in "${stopping[@]}"; do wait "$pid" || true; done
    if $HOSTS_HAVE_NAMESPACES; then end_test netns_clean; else end_test; fi
}

# must DESCRIPTION COMMAND…: a step without which the later checks mean nothing. Its failure ends the script.
must() {
    local what=$1
    shift
    "$@" >"$MESH_DIR/run/step.out" 2>&1 && return 0
    fail "$what" "$(tail -n 20 "$MESH_DIR/run/step.out")"
    summary || exit "$FAILED"
}

# eventually SECONDS COMMAND…: as wait_for, but a failure shows the output of a last attempt. Its pauses grow to two seconds, because
# each attempt may start several programs.
eventually() {
    local deadline=$((SECONDS + $(patience "$1"))) tenths=1
    shift
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || { "$@"; return; }
        sleep "$((tenths / 10)).$((tenths % 10))"
        [ "$tenths" -ge 20 ] || tenths=$((tenths + 1))
    done
}

# same FOUND WANTED; says both values.
same() {
    say "found '$1', should be '$2'"
    [ "$1" = "$2" ]
}

# ── Commands ──────────────────────────────────────────────────────────────────

# on HOST ARGUMENT…: runs glocal there.
on() { (TIME_LIMIT=$CLIENT_SECONDS_MAX exec_on "$@"); }

# The same in place of this shell. Without TIME_LIMIT, the process number is that of glocal.
exec_on() {
    local host=$1 home before=()
    shift
    home=$(home_of "$host")
    if $HOSTS_HAVE_NAMESPACES; then before=(ip netns exec "$(netns "$host")"); fi
    [ -z "${TIME_LIMIT:-}" ] || before+=(timeout "$TIME_LIMIT")
    mkdir -p "$home"
    cd "$home" || exit 1
    exec "${before[@]}" env -i "HOME=$home" "GLOCAL_DIR=$(state_of "$host")" "GLOCAL_CONFIG_DIR=$home/contexts" NO_COLOR=1 \
        "${HOST_VARIABLES[@]}" "$MESH_BIN" "$@"
}

# fails_with PATTERN COMMAND…: the exit code is 1, and the output matches the extended regular expression.
fails_with() {
    local pattern=$1 printed status=0
    shift
    printed=$("$@" 2>&1) || status=$?
    say "exit code $status, should be 1 with '$pattern': $printed"
    [ "$status" -eq 1 ] && grep -qiE -- "$pattern" <<<"$printed"
}

# new_token HOST OPTION…: prints a token. The remarks of the command are shown only if it fails.
new_token() {
    local remarks
    { remarks=$(on "$1" token create "${@:2}" 2>&1 >&3); } 3>&1 && return 0
    say "$remarks" >&2
    return 1
}

# identity HOST [OPTION…]: prints TENANT/REGION/AGENT, as a broker reads it from the certificate.
identity() { on "$1" whoami --json "${@:2}" | jq -r '"\(.tenant)/\(.region)/\(.agent)"'; }

# connects_as TENANT/REGION/AGENT HOST [OPTION…]
connects_as() { same "$(identity "${@:2}")" "$1"; }

# ── Brokers ───────────────────────────────────────────────────────────────────

# Prints a port N for '--port'. The ports up to N+70 are free, too, because a broker serves its metrics there.
free_broker_port() {
    local ports=(0)
    until [ "$((ports[-1] - ports[0]))" -eq 70 ]; do mapfile -t ports < <(free_ports 71); done
    say "${ports[0]}"
}

broker_file() { printf '%s/run/%s.broker' "$MESH_DIR" "$1"; }

# count_in_log HOST PATTERN
count_in_log() { grep -cE -- "$2" "$(log_file "$1")" || true; }

# log_has HOST PATTERN [COUNT]: at least so many lines match.
log_has() {
    if [ "$(count_in_log "$1" "$2")" -ge "${3:-1}" ]; then return 0; fi
    say "the log of $1 should have ${3:-1} lines with '$2'. It ends with:"
    tail -n 5 "$(log_file "$1")"
    return 1
}

# log_lacks HOST PATTERN
log_lacks() { finds_none -E -- "$2" "$(log_file "$1")"; }

# logs HOST PATTERN COMMAND…: the command succeeds, and the log gets one more line that matches.
logs() {
    local before
    before=$(count_in_log "$1" "$2")
    "${@:3}" && eventually 5 log_has "$1" "$2" "$((before + 1))"
}

has_started_or_ended() { log_has "$1" 'ready: ' "$2" || not_alive "$(broker_file "$1")"; }

# start_broker HOST [ARGUMENT…]: runs 'init', 'join' or by default 'run' in the background, and waits until the broker is ready.
start_broker() {
    local host=$1 starts
    shift
    [ $# -gt 0 ] || set -- run -c "$(state_of "$host")/node.toml"
    touch "$(log_file "$host")"
    starts=$(($(count_in_log "$host" 'ready: ') + 1))
    exec_on "$host" "$@" >>"$(log_file "$host")" 2>&1 </dev/null &
    say "$!" >"$(broker_file "$host")"
    # Otherwise the shell reports each kill.
    disown
    wait_for "$CONTROLLER_SECONDS_MAX" has_started_or_ended "$host" "$starts" || true
    log_has "$host" 'ready: ' "$starts"
}

# stop_broker HOST [SIGNAL]
stop_broker() {
    local file pid
    file=$(broker_file "$1")
    pid=$(<"$file")
    kill "-${2:-TERM}" "$pid" 2>/dev/null || true
    if ! wait_for "$STOP_GRACE_S" not_alive "$file"; then
        kill -KILL "$pid" 2>/dev/null || true
        wait_for 5 not_alive "$file" || true
    fi
    # Under libfaketime, a broker leaves two files behind, because it executes itself again.
    rm -f "$file" "/dev/shm/faketime_shm_$pid" "/dev/shm/sem.faketime_sem_$pid"
}

# start_controller TENANT…: 'glocal init' on the host hq, with free ports. Sets INIT to its arguments.
start_controller() {
    local port tenant
    port=$(free_broker_port)
    INIT=(init --host 127.0.0.1 --port "$port" --nats-port "$((port + 2))" --enroll-port "$((port + 3))")
    for tenant in "$@"; do INIT+=(--tenant "$tenant"); done
    start_broker hq "${INIT[@]}"
}

# broker_token REGION/NAME TENANTS [OPTION…]: prints a token for a broker with free ports.
broker_token() {
    local port
    port=$(free_broker_port)
    new_token hq --broker "$1" --host 127.0.0.1 --tenants "$2" --port "$port" --nats-port "$((port + 2))" "${@:3}"
}

# join_broker REGION/NAME TENANTS [OPTION…]: adds a broker on the host NAME, and waits for its edge.
join_broker() {
    local host=${1#*/} token
    token=$(broker_token "$@") || return 1
    say "$token" >"$MESH_DIR/run/$host.token"
    start_broker "$host" join "$token" && eventually 20 has_edges_up "$host" 1
}

# has_edges_up HOST COUNT
has_edges_up() { metric_is "$1" "$2" glocal_edge_up; }

# ── Agents ────────────────────────────────────────────────────────────────────

# agent_token TENANT/REGION/AGENT [OPTION…]
agent_token() { new_token hq --agent "$@"; }

# join_with TOKEN HOST [OPTION…]: joins, and keeps the answer for 'joined'.
join_with() { on "$2" join "$1" --json "${@:3}" >"$MESH_DIR/run/$2.joined"; }

# join_agent TENANT/REGION/AGENT HOST [OPTION…]
join_agent() {
    local token
    token=$(agent_token "$1") && join_with "$token" "${@:2}"
}

# joined HOST FIELD: a field of the last join there. Of a list, it prints the first entry.
joined() { jq -r "[.$2] | flatten | first" "$MESH_DIR/run/$1.joined"; }

# in_background NAME HOST ARGUMENT…: a command that runs until stop_subscriber NAME, and prints into MESH_DIR/run/NAME.out.
in_background() {
    local base=$MESH_DIR/run/$1
    # The caller may read these files before the background shell has opened them.
    truncate -s 0 "$base.out" "$base.err"
    exec_on "${@:2}" >"$base.out" 2>"$base.err" </dev/null &
    say "$!" >"$base.sub"
    disown
}

# listen NAME HOST sub|reply ARGUMENT…: the same, and returns when the broker has confirmed the subscription.
listen() {
    local base=$MESH_DIR/run/$1
    rm -f "$base.ready"
    in_background "$@" --ready-file "$base.ready"
    wait_for 20 test -s "$base.ready" || { cat "$base.err" && return 1; }
}

# gets_echo HOST [OPTION…]: a responder on the subject 'echo' answers.
gets_echo() { same "$(on "$1" request echo ping --raw "${@:2}")" ping; }

# ── Stored messages ───────────────────────────────────────────────────────────

# start_writer HOST: stores two messages per second in the stream 'events'. A new command starts every four seconds, and renews the
# context. MESH_DIR/run/answered gets each confirmed message in the form of 'stream get', and writer.err the errors.
start_writer() {
    touch "$MESH_DIR/run/answered" "$MESH_DIR/run/writing"
    write_rounds "$1" >>"$MESH_DIR/run/answered" 2>>"$MESH_DIR/run/writer.err" </dev/null &
    say "$!" >"$MESH_DIR/run/writer"
}

write_rounds() {
    local round line
    while [ -e "$MESH_DIR/run/writing" ]; do
        round=$(now_ms)
        for line in {1..8}; do say "$round-$line" && sleep 0.5; done |
            on "$1" stream put events.new --lines |
            sed -n "s/^line \([0-9]*\) is stored in events as message \([0-9]*\)$/\2 events.new $round-\1/p" || sleep 3
    done
}

stop_writer() {
    [ -e "$MESH_DIR/run/writing" ] || return 0
    rm "$MESH_DIR/run/writing"
    wait "$(<"$MESH_DIR/run/writer")" || true
}

answered() { wc -l <"$MESH_DIR/run/answered"; }

has_answered_more_than() {
    if [ "$(answered)" -gt "$1" ]; then return 0; fi
    tail -n 5 "$MESH_DIR/run/writer.err"
    return 1
}

# writer_goes_on [SECONDS]: waits for another confirmed message.
writer_goes_on() { eventually "${1:-20}" has_answered_more_than "$(answered)"; }

# has_all_answered HOST [OPTION…]: the stream has each confirmed message, under its confirmed number.
has_all_answered() {
    # The command takes one round trip for each message.
    local missing CLIENT_SECONDS_MAX=1200
    on "$1" stream get events "${@:2}" >"$MESH_DIR/run/stored" || return 1
    missing=$(grep -cvxFf "$MESH_DIR/run/stored" "$MESH_DIR/run/answered" || true)
    say "$missing of $(answered) confirmed messages are missing"
    [ "$missing" -eq 0 ] && [ "$(answered)" -gt 0 ]
}

# ── Keys and certificates, with openssl ───────────────────────────────────────

# new_request BASE [SUBJECT [EXTENSION…]]: makes BASE.key, and BASE.csr in base64 as EST wants it.
new_request() {
    local base=$1 subject=${2:-/CN=unused} extension options=()
    for extension in "${@:3}"; do options+=(-addext "$extension"); done
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$base.key" -subj "$subject" "${options[@]}" \
        -outform DER 2>/dev/null | base64 >"$base.csr"
}

# new_ca BASE NAME: makes an organisation's own CA, BASE.pem and BASE.key.
new_ca() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -subj "/CN=$2" -days 365 \
        -addext keyUsage=critical,keyCertSign,cRLSign -out "$1.pem" 2>/dev/null
}

# sign_request CA BASE [EXTENSION…]: this CA makes BASE.pem from BASE.csr; by default for a client.
sign_request() {
    local ca=$1 base=$2
    shift 2
    [ $# -gt 0 ] || set -- extendedKeyUsage=clientAuth
    base64 -d "$base.csr" | openssl x509 -req -inform DER -CA "$ca.pem" -CAkey "$ca.key" -days 30 \
        -extfile <(printf '%s\n' basicConstraints=CA:FALSE keyUsage=digitalSignature "$@") -out "$base.pem" 2>/dev/null
}

# certificate FILE OPTION…: parts of the first certificate, as 'openssl x509' prints them.
certificate() { openssl x509 -in "$1" -noout -nameopt RFC2253 "${@:2}"; }

# ── Enrolment, with curl ──────────────────────────────────────────────────────

# read_token TOKEN: sets ADDRESS, EST, PIN and SECRET.
read_token() {
    local region
    IFS=, read -r _ ADDRESS region PIN SECRET <<<"$1"
    EST=https://$ADDRESS/.well-known/est/$region
}

# enrol_all TOKEN AT_ONCE BASE…: sends each BASE.csr over a connection of its own, and prints 'STATUS BASE' for each.
# The answers are in BASE.answer. The pin takes the place of the root, so curl is told to need no CA.
enrol_all() {
    local at_once=$2 base next=
    read_token "$1"
    for base in "${@:3}"; do
        printf '%s\n' "$next" "url = $EST/simpleenroll" insecure "pinnedpubkey = sha256//$PIN" "user = \"agent:$SECRET\"" \
            'noproxy = *' no-sessionid http1.1 'header = "Connection: close"' 'header = "Content-Type: application/pkcs10"' \
            "max-time = $CLIENT_SECONDS_MAX" "data-binary = \"@$base.csr\"" "output = \"$base.answer\"" \
            "write-out = \"%{http_code} $base\\n\""
        next=next
    done | curl --disable --no-progress-meter --parallel --parallel-immediate --parallel-max "$at_once" --config -
}

# ── An existing fabric ────────────────────────────────────────────────────────

# Brokers of the plan mesh-configs/two-region. The first is the re-signer.
PLANNED=(global-broker-g region-a-broker-a region-b-broker-b)

# Starts these brokers from the files of 'fabric apply --out', without a controller.
start_planned_fabric() {
    local node
    plan_with_free_ports "$REPO/mesh-configs/two-region/fabric.toml" >"$MESH_DIR/fabric.toml"
    make_fabric
    for node in "${PLANNED[@]}"; do start_broker "$node" || return 1; done
    eventually 20 has_edges_up "${PLANNED[0]}" 2
}

# planned_context HOST TENANT/AGENT@REGION NODE: gives the host a context with the files of an agent of the plan.
planned_context() {
    local agents=$MESH_DIR/agents
    on "$1" context add planned --use --server "127.0.0.1:$(node_key "$3" broker_port)" \
        --root "$agents/${2%%/*}/root.pem" --cert "$agents/$2.pem" --key "$agents/$2.key"
}

# Makes the re-signer the controller, and starts it again.
adopt_planned_fabric() {
    local node=${PLANNED[0]}
    on "$node" fabric adopt "$MESH_DIR/fabric.toml" --from "$MESH_DIR" --config "$(state_of "$node")/node.toml" \
        --enroll-port "$(free_ports 1)" || return 1
    stop_broker "$node"
    start_broker "$node" && eventually 20 has_edges_up "$node" 2
}

# has_said NAME PATTERN: a line on the standard error of this background command matches.
has_said() { grep -E -- "$2" "$MESH_DIR/run/$1.err" || { tail -n 20 "$MESH_DIR/run/$1.err" && return 1; }; }
