#!/usr/bin/env bash
# Helpers of the scripts in run/. Sourced, never run.
#
# A mesh lives in one directory, MESH_DIR: the plan, what 'glocal fabric apply' made of it, and run/ with a pid file, a log
# and a ready file per node. A node is named as its directory, <region>-<agent>. Processes are ended by their pid files,
# never by name. Nothing waits by sleeping: wait_for polls a condition until a deadline.

REPO=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
TARGET_DIR=${CARGO_TARGET_DIR:-$REPO/target}
# The binary that nodes and clients run.
MESH_BIN=${MESH_BIN:-$TARGET_DIR/release/glocal}
# The directory of the mesh; each script sets it.
MESH_DIR=${MESH_DIR:-}
# How long a node may take to end before it is killed, in seconds.
STOP_GRACE_S=30
# How long the edges of a node may take to come up, in seconds.
BRIDGES_WAIT_S=20
# How long one command of a client may take, in seconds: a backstop, above every script's own deadlines.
CLIENT_SECONDS_MAX=120
[ "${CHECK_BOUNDS:-1}" != 0 ] || CLIENT_SECONDS_MAX=600
# Seed of all random cases of a test. run/long.sh chooses a new one for each run.
export TEST_SEED=${TEST_SEED:-0}
# Makes the package tests/support importable.
export PYTHONPATH=$REPO/tests PYTHONDONTWRITEBYTECODE=1
PASSED=0
FAILED=0

# shellcheck source=run/lib/netns.sh
source "$REPO/run/lib/netns.sh"
# shellcheck source=run/lib/line.sh
source "$REPO/run/lib/line.sh"
# shellcheck source=run/lib/flows.sh
source "$REPO/run/lib/flows.sh"

say() { printf '%s\n' "$*"; }

die() {
    printf 'error: %s\n' "$1" >&2
    [ $# -lt 2 ] || printf 'hint: %s\n' "$2" >&2
    exit 1
}

need_binary() {
    [ -x "$MESH_BIN" ] || die "'$MESH_BIN' is not built" "cargo build --release"
}

# need_tool NAME [PACKAGE]: a command of a Debian package, by default of that name, which is installed where that can be done.
need_tool() {
    command -v "$1" >/dev/null && return 0
    { [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null; } || die "$1 is missing" "apt-get install ${2:-$1}"
    say "$1 is missing: apt-get install ${2:-$1}"
    { apt-get update -qq && apt-get install -y -qq --no-install-recommends "${2:-$1}"; } >/dev/null 2>&1 ||
        die "$1 is missing" 'apt-get failed; install it by hand'
}

# noise BYTES: prints bytes that no program can compress. They follow from TEST_SEED.
noise() { python3 -c 'import random, sys; sys.stdout.buffer.write(random.Random(sys.argv[1]).randbytes(int(sys.argv[2])))' "$TEST_SEED" "$1"; }

# ── Counting checks ───────────────────────────────────────────────────────────

pass() {
    PASSED=$((PASSED + 1))
    printf 'ok    %s\n' "$1"
}

# fail DESCRIPTION [DETAIL]
fail() {
    FAILED=$((FAILED + 1))
    printf 'FAIL  %s\n' "$1"
    [ $# -lt 2 ] || [ -z "$2" ] || printf '%s\n' "$2" | sed 's/^/      /'
}

# check DESCRIPTION COMMAND…: passes when the command succeeds; what it prints explains a failure.
check() {
    local what=$1 printed
    shift
    if printed=$("$@" 2>&1); then pass "$what"; else fail "$what" "$printed"; fi
}

# finds_none ARGUMENT…: grep reads all its files, and finds nothing. '! grep' would also pass if a file is missing.
finds_none() {
    local status=0
    grep "$@" || status=$?
    [ "$status" -eq 1 ]
}

# checks COMMAND…: counts the checks that a program prints, a line each.
checks() {
    local status=0 passed failed
    "$@" >"$MESH_DIR/checks" || status=$?
    cat "$MESH_DIR/checks"
    passed=$(grep -c '^ok ' "$MESH_DIR/checks" || true)
    failed=$(grep -c '^FAIL ' "$MESH_DIR/checks" || true)
    PASSED=$((PASSED + passed))
    FAILED=$((FAILED + failed))
    if [ "$passed" -eq 0 ] || { [ "$status" -ne 0 ] && [ "$failed" -eq 0 ]; }; then fail "${1##*/} ${2##*/} runs to its end" "exit code $status"; fi
}

# Prints the totals; succeeds only when something passed and nothing failed.
summary() {
    if uses_tunnels; then check 'bridges have used tunnels' grep -qE 'bridge up.*transport="?tcp' "$MESH_DIR"/run/*.log; fi
    printf '%d passed, %d failed\n' "$PASSED" "$FAILED"
    [ "$FAILED" -eq 0 ] && [ "$PASSED" -gt 0 ]
}

# ── Goals of measurements ─────────────────────────────────────────────────────

# Whether a goal was missed; for the scripts.
# shellcheck disable=SC2034
SHORT=0

# goal NAME MEASURED most|least BOUND: prints whether what was measured is at most, or at least, the bound.
goal() {
    local word=ok
    # shellcheck disable=SC2034
    if ! meets_bound "$2" "$3" "$4"; then word=short SHORT=1; fi
    printf 'goal %s %s %s %s\n' "$1" "${2:--}" "${4:--}" "$word"
}

# meets_bound MEASURED most|least BOUND: a measurement that is missing, or is no number, meets no bound.
meets_bound() {
    local number='^-?[0-9]*\.?[0-9]+([eE][-+]?[0-9]+)?$'
    [[ $1 =~ $number && $3 =~ $number ]] || return 1
    awk -v measured="$1" -v how="$2" -v bound="$3" '
        BEGIN { exit !((how == "most" && measured <= bound) || (how == "least" && measured >= bound)) }'
}

# The median of numbers on standard input, one a line. Prints nothing if there are none.
median() { sort -n | awk '{ v[NR] = $1 } END { if (NR) print (NR % 2) ? v[(NR + 1) / 2] : (v[NR / 2] + v[NR / 2 + 1]) / 2 }'; }

# ── Waiting ───────────────────────────────────────────────────────────────────

now_ms() { printf '%d' "$((${EPOCHREALTIME/[.,]/} / 1000))"; }

# Succeeds if bounds on latency, speed and memory are checked. A busy machine breaks them, so run/test.sh sets CHECK_BOUNDS=0.
checks_bounds() { [ "${CHECK_BOUNDS:-1}" != 0 ]; }

# patience SECONDS: prints this deadline if bounds are checked, and otherwise one that is enough on a busy machine.
patience() { if checks_bounds || [ "$1" -gt 60 ]; then say "$1"; else say 60; fi; }

# wait_for SECONDS COMMAND…: polls until the command succeeds; fails when its patience is over.
wait_for() { poll_for "$(patience "$1")" "${@:2}"; }

# poll_for SECONDS COMMAND…: the same with a fixed deadline, for a wait that may well be in vain.
poll_for() {
    local deadline=$(($(now_ms) + $1 * 1000))
    shift
    until "$@" >/dev/null 2>&1; do
        [ "$(now_ms)" -lt "$deadline" ] || return 1
        sleep 0.05
    done
}

# ── Processes, by pid file ────────────────────────────────────────────────────

# alive PIDFILE
alive() {
    local pid
    pid=$(cat "$1" 2>/dev/null) && [ -n "$pid" ] && kill -0 "$pid" 2>/dev/null && ! is_zombie "$pid"
}

# end_children PID…: what this shell has started; waits for it.
end_children() {
    local pid
    for pid in "$@"; do
        kill "$pid" 2>/dev/null || true
        wait "$pid" 2>/dev/null || true
    done
}

# The first thread of a killed process is a zombie while the others still hold its ports and locks.
is_zombie() { [ "$(grep -cE '^(State:\s+Z |Threads:\s+1$)' "/proc/$1/status" 2>/dev/null)" = 2 ]; }

not_alive() { ! alive "$1"; }

# is_node PIDFILE: whether the process is a node of this mesh, and not one that got an old number.
is_node() {
    local pid
    pid=$(cat "$1" 2>/dev/null) || return 1
    tr '\0' '\n' 2>/dev/null <"/proc/$pid/cmdline" | grep -qxF -- "ready_file=${1%.pid}.ready.json"
}

# ── A mesh ────────────────────────────────────────────────────────────────────

# Sockets in use: ports of TCP and UDP, one a line.
ports_in_use() {
    cat /proc/net/tcp /proc/net/tcp6 /proc/net/udp /proc/net/udp6 2>/dev/null |
        awk '$2 ~ /:/ { n = split($2, a, ":"); print a[n] }' | sort -u |
        while read -r hex; do printf '%d\n' "0x$hex"; done
}

# free_ports N: ports that nothing uses now, below the range that the system hands out by itself. A port is bound only some time
# after it was chosen. So all tests of one user take their ports in turn, and a file has the position of the last one.
free_ports() (
    local want=$1 file=${TMPDIR:-/tmp}/glocal-ports.$UID first=20000 count=11000 position used
    exec {lock}>>"$file"
    flock "$lock"
    position=$(<"$file")
    [[ $position =~ ^(0|[1-9][0-9]*)$ ]] || position=$((RANDOM % count))
    used=" $(ports_in_use | tr '\n' ' ')"
    while [ "$want" -gt 0 ]; do
        position=$(((position + 1) % count))
        [[ $used != *" $((first + position)) "* ]] || continue
        say "$((first + position))"
        want=$((want - 1))
    done
    say "$position" >"$file"
)

# python_with_aioquic: prints the path of a Python with the packages of tests/insider, after it has installed them if necessary.
python_with_aioquic() {
    local wanted=$REPO/tests/insider/requirements.txt venv=$REPO/tests/insider/.venv
    if ! cmp -s "$wanted" "$venv/installed"; then
        python3 -m venv --clear "$venv" >&2 &&
            "$venv/bin/python" -m pip install --quiet --disable-pip-version-check --requirement "$wanted" >&2 &&
            cp "$wanted" "$venv/installed" || return 1
    fi
    say "$venv/bin/python"
}

# plan_with_free_ports PLAN: the plan with other ports for every broker, on standard output.
plan_with_free_ports() {
    local ports
    ports=$(free_ports "$((8 * $(grep -c '^\[\[node\]\]' "$1")))" | tr '\n' ' ')
    awk -v ports="$ports" '
        BEGIN { split(ports, port, " "); next_port = 1 }
        /^\[/ { in_node = ($0 ~ /^\[\[node\]\]/) }
        in_node && /^\[\[node\]\]/ {
            print
            printf "broker_port = %d\nquic_port = %d\nbridge_port = %d\nops_listen = \"127.0.0.1:%d\"\n",
                port[next_port], port[next_port + 1], port[next_port + 2], port[next_port + 3]
            bridge = port[next_port + 2]
            nats = port[next_port + 4]
            nats_ws = port[next_port + 5]
            http = port[next_port + 6]
            mqtt = port[next_port + 7]
            next_port += 8
            next
        }
        in_node && /^bridge_port *=/ { split($0, a, "[ =#]+"); moved[a[2]] = bridge; next }
        in_node && /^(broker_port|quic_port|ops_listen) *=/ { next }
        # Listeners of NATS, HTTP and MQTT are only where the plan has them.
        in_node && /^nats_port *=/ { printf "nats_port = %d\n", nats; next }
        in_node && /^nats_ws_port *=/ { printf "nats_ws_port = %d\n", nats_ws; next }
        in_node && /^http_port *=/ { printf "http_port = %d\n", http; next }
        in_node && /^mqtt_port *=/ { printf "mqtt_port = %d\n", mqtt; next }
        !in_node && /^address *= *"/ {
            for (old in moved) { if (sub(":" old "\"", ":" moved[old] "\"")) break }
        }
        { print }' "$1"
}

# make_fabric: applies MESH_DIR/fabric.toml.
make_fabric() {
    "$MESH_BIN" fabric apply "$MESH_DIR/fabric.toml" --out "$MESH_DIR" >"$MESH_DIR/apply.log" 2>&1 || {
        cat "$MESH_DIR/apply.log" >&2
        die "the plan '$MESH_DIR/fabric.toml' was not applied"
    }
    point_to_tunnels
}

# Succeeds if the brokers of a test dial tunnels instead of UDP. 'run/long.sh tunnels' sets MESH_TRANSPORT=tcp.
uses_tunnels() { [ "${MESH_TRANSPORT:-udp}" = tcp ]; }

# tunnel_port BRIDGE_PORT: prints the single_port that replaces it. It has the same number, unless clients use that.
tunnel_port() { if grep -qx "broker_port = $1" "$MESH_DIR"/nodes/*/node.toml; then say "$(($1 + 5))"; else say "$1"; fi; }

# With MESH_TRANSPORT=tcp, replaces the address of each edge by that of a tunnel.
point_to_tunnels() {
    local config port
    uses_tunnels || return 0
    for config in "$MESH_DIR"/nodes/*/node.toml; do
        while read -r port; do
            sed -i "s|^addresses = \[\"\([^/]*\):$port\"\]|addresses = [\"tcp://\1:$(tunnel_port "$port")\"]|" "$config"
        done < <(sed -n 's|^addresses = \["[^/]*:\([0-9]*\)"\].*|\1|p' "$config")
    done
}

# The nodes of the mesh, one a line.
nodes() {
    local config
    for config in "$MESH_DIR"/nodes/*/node.toml; do
        [ -e "$config" ] && basename "$(dirname "$config")"
    done
}

# node_key NODE KEY: the value of a top-level key of its configuration.
node_key() {
    sed -n -e '/^\[/q' -e "s/^$2 *= *\"\\{0,1\\}\\([^\"#]*[^\"# ]\\).*/\\1/p" "$MESH_DIR/nodes/$1/node.toml"
}

# The edges of NODE, one a line.
node_edges() {
    sed -n '/^\[\[edges\]\]/,$s/^name *= *"\([^"]*\)".*/\1/p' "$MESH_DIR/nodes/$1/node.toml"
}

pid_file() { printf '%s/run/%s.pid' "$MESH_DIR" "$1"; }
log_file() { printf '%s/run/%s.log' "$MESH_DIR" "$1"; }
ready_file() { printf '%s/run/%s.ready.json' "$MESH_DIR" "$1"; }

# process_kib PID FIELD: prints a figure of memory from /proc/PID/status, such as RssAnon or VmHWM.
process_kib() { awk -v field="$2:" '$1 == field { print $2 }' "/proc/$1/status"; }

# start_node NODE [VARIABLE=VALUE…]: starts it in a session of its own, so that it outlives the script; its log is appended.
start_node() {
    local node=$1 binary=${NODE_BIN:-$MESH_BIN} via
    shift
    mkdir -p "$MESH_DIR/run"
    rm -f "$(ready_file "$node")"
    point_to_tunnels
    if uses_tunnels; then set -- "GLOCAL_SINGLE_PORT=$(tunnel_port "$(node_key "$node" bridge_port)")" "$@"; fi
    if has_line; then
        point_over_line "$node"
        set -- GLOCAL_LISTEN_ADDRESS=0.0.0.0 "$@"
    fi
    set_via "$node"
    "${via[@]}" env -u GLOCAL_SERVER -u GLOCAL_ROOT -u GLOCAL_CERT -u GLOCAL_KEY -u GLOCAL_CONTEXT "$@" \
        setsid "$binary" run -c "$MESH_DIR/nodes/$node/node.toml" -D "ready_file=$(ready_file "$node")" \
        >>"$(log_file "$node")" 2>&1 </dev/null &
    echo "$!" >"$(pid_file "$node")"
}

is_ready_or_dead() { [ -s "$(ready_file "$1")" ] || not_alive "$(pid_file "$1")"; }

# await_node NODE: until its ports are bound.
await_node() {
    wait_for 20 is_ready_or_dead "$1" || { tail -n 20 "$(log_file "$1")" >&2; return 1; }
    alive "$(pid_file "$1")" || { tail -n 20 "$(log_file "$1")" >&2; return 1; }
}

# stop_node NODE: SIGTERM, and SIGKILL after the grace. Says what it did.
stop_node() {
    local file pid
    file=$(pid_file "$1")
    if ! alive "$file" || ! is_node "$file"; then
        rm -f "$file"
        say "$1 was not running"
        return 0
    fi
    pid=$(cat "$file")
    kill -TERM "$pid" 2>/dev/null || true
    if wait_for "$STOP_GRACE_S" not_alive "$file"; then
        say "$1 (pid $pid) has ended"
    else
        kill -KILL "$pid" 2>/dev/null || true
        wait_for 5 not_alive "$file" || true
        say "$1 (pid $pid) did not end within $STOP_GRACE_S s and was killed"
    fi
    rm -f "$file" "$(ready_file "$1")"
}

stop_mesh() {
    local file
    for file in "$MESH_DIR"/run/*.pid; do
        [ -e "$file" ] && stop_node "$(basename "$file" .pid)"
    done
    return 0
}

# Kills all nodes at once. Unlike stop_mesh, it does not wait while they send their backlogs.
kill_mesh() {
    local file pid
    for file in "$MESH_DIR"/run/*.pid; do
        is_node "$file" || continue
        pid=$(cat "$file")
        { kill -KILL "$pid" && wait "$pid"; } 2>/dev/null || true
        wait_for 5 not_alive "$file" || true
        rm -f "$file" "${file%.pid}.ready.json"
    done
}

# ── The mesh of a test ────────────────────────────────────────────────────────

# temporary_mesh NAME: makes a new MESH_DIR. end_test removes it when the script exits.
temporary_mesh() {
    MESH_DIR=$(mktemp -d "${TMPDIR:-/tmp}/glocal-$1.XXXXXX")
    trap end_test EXIT
}

# end_test [COMMAND…]: ends subscribers, nodes and the line, runs the command, and removes MESH_DIR. A failure or KEEP=1 keeps
# MESH_DIR.
end_test() {
    stop_subscribers
    stop_mesh >/dev/null
    close_line
    "$@"
    if [ "$FAILED" -gt 0 ] || [ -n "${KEEP:-}" ]; then say "logs and certificates are kept in $MESH_DIR"; else rm -rf "$MESH_DIR"; fi
}

# await_bridges NODE…: waits until all edges of the nodes are up. Ends the script if a node fails.
await_bridges() {
    local node
    for node in "$@"; do
        await_node "$node" && wait_for "$BRIDGES_WAIT_S" bridged "$node" && continue
        fail "$node starts with its bridges" "$(tail -n 5 "$(log_file "$node")")"
        summary || exit "$FAILED"
    done
}

# ── Looking at nodes ──────────────────────────────────────────────────────────

# What http_get runs behind, such as a network namespace from which every node can be reached.
HTTP_VIA=()

# http_get HOST:PORT PATH: the body.
http_get() {
    # shellcheck disable=SC2016 # the inner shell expands them
    "${HTTP_VIA[@]}" timeout "$(patience 5)" bash -c '
        exec 3<>"/dev/tcp/$1/$2"
        printf "GET %s HTTP/1.0\r\nHost: %s\r\nConnection: close\r\n\r\n" "$3" "$1" >&3
        sed "1,/^\r*\$/d" <&3' _ "${1%:*}" "${1##*:}" "$2" 2>/dev/null
}

# metrics_page NODE: prints its metrics. Fails unless the broker sends the whole page.
metrics_page() {
    local address page via
    set_via "$1"
    local HTTP_VIA=("${HTTP_VIA[@]}" "${via[@]}")
    address=$(node_key "$1" ops_listen) || return 1
    if ! page=$(http_get "$address" /metrics) || [ "${page: -5}" != '# EOF' ]; then
        say "$1 does not answer at '$address'" >&2
        return 1
    fi
    say "$page"
}

# metric NODE NAME [LABEL=VALUE…]: prints the sum of all series with these labels. Fails if the broker does not answer, or
# does not know the metric, a label, an edge or a class.
metric() {
    local page
    page=$(metrics_page "$1") || return 1
    awk -v node="$1" -v name="$2" -v labels="${*:3}" -f "$REPO/run/lib/metric.awk" <<<"$page"
}

# metric_is NODE VALUE NAME [LABEL=VALUE…]; says both values.
metric_is() {
    local node=$1 wanted=$2 found
    shift 2
    found=$(metric "$node" "$@") || return 1
    say "$node: $* is $found, should be $wanted"
    [ "$found" = "$wanted" ] || return 1
    [ "$found" != 0 ] || plan_has_tenants "${@:2}"
}

# plan_has_tenants LABEL=VALUE…: the mesh's plan, if there is one, has each tenant among these labels. Metrics do not name
# an idle tenant, so only the plan can reveal a misspelt one.
plan_has_tenants() {
    local label plans=() plan
    for plan in "$MESH_DIR/fabric.toml" "$MESH_DIR"/nodes/*/fabric/plan.toml; do
        if [ -e "$plan" ]; then plans+=("$plan"); fi
    done
    [ ${#plans[@]} -gt 0 ] || return 0
    for label in "$@"; do
        [[ $label == tenant=* ]] || continue
        grep -qE "\bid *= *[\"']${label#tenant=}[\"']" "${plans[@]}" && continue
        say "the plan has no $label" >&2
        return 1
    done
}

# metric_at_least NODE VALUE NAME [LABEL=VALUE…]
metric_at_least() {
    local node=$1 wanted=$2 found
    shift 2
    found=$(metric "$node" "$@") || return 1
    say "$node: $* is $found, should be at least $wanted"
    [ "$found" -ge "$wanted" ]
}

# losses NODE: prints the counters of lost messages that are not zero, and fails if the broker does not answer. Some reasons
# of drops mean a duplicate, and 'gone' a subscriber that has ended (docs/reference/problems.md#drop-reasons).
losses() {
    local page
    page=$(metrics_page "$1") || return 1
    awk '/^glocal_(dropped|lost)_total/ && !/reason="(gone|early|repeat|unsaid)"/ && $NF > 0' <<<"$page"
}

# no_losses NODE [TENANT]: the broker answers, and has counted no lost message.
no_losses() {
    local counters
    counters=$(losses "$1") || return 1
    plan_has_tenants "${2:+tenant=$2}" || return 1
    [ -z "$counters" ] || finds_none -F -- "${2:+tenant=\"$2\"}" <<<"$counters"
}

# edge_is_up NODE EDGE
edge_is_up() { metric_is "$1" 1 glocal_edge_up "edge=$2"; }

# bridged NODE: the broker answers, and each of its edges is up.
bridged() {
    local edge edges page
    edges=$(node_edges "$1") || return 1
    for edge in $edges; do edge_is_up "$1" "$edge" || return 1; done
    [ -z "$edges" ] || return 0
    # A broker whose configuration lists no edges takes them from the bundle.
    page=$(metrics_page "$1") || return 1
    finds_none '^glocal_edge_up{.* 0$' <<<"$page"
}

# ── Naming modes ──────────────────────────────────────────────────────────────

# Variable of a broker for each naming mode.
declare -A NAMING=([namespaced]=GLOCAL_TENANT_NAMESPACING=true [flat]=GLOCAL_TENANT_NAMESPACING=false
    [transition]=GLOCAL_TRANSITION=true [strict]=GLOCAL_STRICT=true)
# The modes that a script tests, and the one in which its mesh runs now.
MODES=(namespaced flat transition strict)
MODE=namespaced

# choose_mode ARGUMENT…: with '--mode MODE', the script tests only this mode.
choose_mode() {
    [ $# -gt 0 ] || return 0
    if [ $# -ne 2 ] || [ "$1" != --mode ] || [ -z "${NAMING[${2:-none}]:-}" ]; then
        say "usage: $0 [--mode namespaced|flat|transition|strict]" >&2
        exit 2
    fi
    # shellcheck disable=SC2034 # the scripts use it
    MODES=("$2")
}

# restart_mesh MODE NODE…: starts the brokers in this mode, with empty logs.
restart_mesh() {
    local node
    MODE=$1
    stop_subscribers
    stop_mesh >/dev/null
    for node in "${@:2}"; do
        rm -f "$(log_file "$node")"
        start_node "$node" "${NAMING[$MODE]}"
    done
}

# named TENANT/… NAME: a name of the tenant as its clients write it in this mode. In a flat fabric it begins with the tenant.
named() { if [ "$MODE" = flat ]; then printf '%s.%s' "${1%%/*}" "$2"; else printf '%s' "$2"; fi; }

# names_of TENANT/…: the filter for all names of the tenant.
names_of() { if [ "$MODE" = flat ]; then named "$1" '>'; else printf 'T.%s.>' "${1%%/*}"; fi; }

# ── Clients ───────────────────────────────────────────────────────────────────

# client TENANT/AGENT@REGION NODE COMMAND…: the command line as that agent, connected to that node.
client() { (client_exec "$@"); }

# The same in place of this shell, so that its process number is the client's.
client_exec() {
    local who=$1 node=$2 host port via
    shift 2
    host=$(node_key "$node" listen_address)
    [ "$host" != 0.0.0.0 ] || host=127.0.0.1
    port=$(node_key "$node" broker_port)
    export GLOCAL_SERVER=$host:$port
    export GLOCAL_ROOT=$MESH_DIR/agents/${who%%/*}/root.pem
    export GLOCAL_CERT=$MESH_DIR/agents/$who.pem GLOCAL_KEY=$MESH_DIR/agents/$who.key
    export GLOCAL_CONFIG_DIR=$MESH_DIR/contexts NO_COLOR=1
    set_via "$node"
    # 'timeout' passes signals on to what it runs.
    exec "${via[@]}" timeout "$CLIENT_SECONDS_MAX" "$MESH_BIN" "$@"
}

# subscriber NAME WHO NODE FILTER…: prints in the background into MESH_DIR/run/NAME.out; returns when the broker has
# confirmed. With SUB_COMMAND=reply, it answers.
subscriber() {
    local name=$1 who=$2 node=$3 base=$MESH_DIR/run/$1
    shift 3
    rm -f "$base.ready" "$base.out"
    client_exec "$who" "$node" "${SUB_COMMAND:-sub}" "$@" --ready-file "$base.ready" >"$base.out" 2>"$base.err" </dev/null &
    echo "$!" >"$base.sub"
    wait_for 10 test -s "$base.ready" || { fail "$name subscribes to $*" "$(cat "$base.err")"; return 1; }
}

received() { cat "$MESH_DIR/run/$1.out"; }

# not_received NAME TEXT: the subscriber still runs, and has printed no line with this text.
not_received() {
    alive "$MESH_DIR/run/$1.sub" || { say "no subscriber '$1' is running" && return 1; }
    finds_none -F -- "$2" "$MESH_DIR/run/$1.out"
}

# received_lines NAME COUNT
received_lines() { [ "$(wc -l <"$MESH_DIR/run/$1.out")" -ge "$2" ]; }

stop_subscriber() {
    local file=$MESH_DIR/run/$1.sub
    kill -TERM "$(cat "$file")" 2>/dev/null || true
    wait_for 5 not_alive "$file" || true
    rm -f "$file"
}

stop_subscribers() {
    local file
    for file in "$MESH_DIR"/run/*.sub; do
        [ -e "$file" ] && stop_subscriber "$(basename "$file" .sub)"
    done
    return 0
}

# publish WHO NODE SUBJECT PAYLOAD [OPTION…]
publish() { client "$1" "$2" pub "$3" "$4" "${@:5}" >/dev/null; }

# across SUBSCRIBER WHO NODE [TEXT]: publishes once and succeeds if the subscriber to the tenant's 'orders.>' gets it. Repeat it with wait_for,
# because interest crosses the mesh some time after a subscription.
across() {
    local text=${4:-from $2}
    publish "$2" "$3" "$(named "$2" orders.probe)" "$text" 2>/dev/null
    poll_for 1 grep -qF "orders.probe $text" "$MESH_DIR/run/$1.out"
}

# ── Clients of NATS ───────────────────────────────────────────────────────────

# Succeeds if the clients that need a compiler or a browser are tested, too: Rust, Go, C and Chromium. run/test.sh sets ALL_CLIENTS=0.
tests_all_clients() { [ "${ALL_CLIENTS:-1}" != 0 ]; }

# ── Refusals ──────────────────────────────────────────────────────────────────

no_deny() { finds_none -F DENY "$(log_file "$1")"; }

# refused REASON ACCESS WHO NODE DESTINATION COMMAND…: the command fails with exit code 1 and prints the reason. The log of the
# node has the same refusal in Cresco's form.
refused() {
    local reason=$1 access=$2 who=$3 node=$4 destination=$5 name=${3##*/} printed status=0 identity line
    shift 5
    printed=$(client "$who" "$node" "$@" 2>&1) || status=$?
    say "exit code $status: $printed"
    [ "$status" -eq 1 ] && grep -qF "DENY $access '$destination' : $reason" <<<"$printed" || return 1
    identity="tenant=${who%%/*}, region=${name##*@}, agent=${name%%@*}, uid=<16 hex digits>"
    line="DENY $access '$destination' for CrescoIdentity{$identity} : $reason"
    wait_for 5 logged "$node" "$line" || { say "not in the log: $line" && grep -F DENY "$(log_file "$node")"; return 1; }
}

# logged NODE LINE
logged() { grep -qF "$2" < <(sed -E 's/uid=[0-9a-f]{16}\}/uid=<16 hex digits>}/' "$(log_file "$1")"); }

# denied REASON READ|WRITE WHO NODE NAME: subscribing or publishing is refused.
denied() {
    case $2 in
        READ) refused "$@" sub "$5" --count 1 --timeout "$(patience 5)" ;;
        WRITE) refused "$@" pub "$5" forged --ack ;;
    esac
}

# denied_read WHO NODE FILTER and denied_write WHO NODE DESTINATION: refused, because the name is another tenant's.
denied_read() { denied "$(foreign "$1" "$3")" READ "$@"; }
denied_write() { denied "$(foreign "$1" "$3")" WRITE "$@"; }

# foreign WHO NAME: the reason for refusing another tenant's name. Flat names have one of their own.
foreign() {
    case $2 in
        T.*) printf "cross-tenant namespaced dest (own tenant '%s')" "${1%%/*}" ;;
        *) printf "outside tenant '%s' namespace" "${1%%/*}" ;;
    esac
}
