#!/usr/bin/env bash
# A fabric runs for years without an operator. libfaketime moves the wall clock of all processes by some days at a time, and leaves their
# monotonic clock alone. The next step waits until a message is stored, a request is answered, and nothing would expire in this step.
#
# tier: long
# needs: openssl faketime
# release: parallel
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() {
    cat <<'END'
usage: run/tests/lifetimes_test.sh [--short | --years]

Four lifetimes of certificates pass under traffic, which are twelve of the bundle. An agent, a broker and the controller are off for
months, and come back.

  --short   one lifetime, and the controller stays on
  --years   then goes on for five years, past the end of the first region CAs; also runs an adopted fabric for one lifetime

MESH_BIN names another binary than target/release/glocal. It must not be static. KEEP=1 keeps the logs.
END
}

LIFETIMES=4
YEARS=false
case $#:${1:-} in
    0:) ;;
    1:--short) LIFETIMES=1 ;;
    1:--years) YEARS=true ;;
    1:-h | 1:--help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

need_tool openssl
need_tool faketime
LEAF_DAYS=90
DAY_S=86400
STEP_DAYS=6

# ── The clock ─────────────────────────────────────────────────────────────────

start_clock() {
    share_clock
    set_day 0
}

set_day() {
    DAY=$1
    set_clock "+${DAY}d"
}

# ── Steps ─────────────────────────────────────────────────────────────────────

# Hosts of the running brokers, and certificates of the agents that are in use.
BROKERS=()
CERTIFICATES=()

# broker_lasts HOST DAYS: its certificate and its bundle are valid for so many more days.
broker_lasts() {
    http_get "$(node_key "$1" ops_listen)" /metrics | awk -v host="$1" -v now="$((EPOCHSECONDS + DAY * DAY_S))" -v days="$2" '
        /^glocal_(certificate|bundle)_expires_seconds[{ ]/ {
            left = ($2 - now) / 86400
            printf "%s: %s is in %.1f days\n", host, $1, left
            if (left > days) good++
        }
        END { exit good != 2 }'
}

outlasts_next_step() {
    local host file days=$((STEP_DAYS + 1))
    for host in "${BROKERS[@]}"; do broker_lasts "$host" "$days" || return 1; done
    for file in "${CERTIFICATES[@]}"; do
        say "$file"
        certificate "$file" -enddate -checkend "$(((DAY + days) * DAY_S))" || return 1
    done
}

is_healthy() {
    eventually "$CONTROLLER_SECONDS_MAX" outlasts_next_step && writer_goes_on "$CONTROLLER_SECONDS_MAX" &&
        eventually "$CONTROLLER_SECONDS_MAX" gets_echo press
}

# walk_to DAY
walk_to() {
    while [ "$DAY" -lt "$1" ]; do
        set_day "$((DAY + STEP_DAYS))"
        must "day $DAY: everything is renewed in time, and traffic goes on" is_healthy
    done
    pass "day $DAY: nothing has expired, and $(answered) messages are stored"
}

# The commands of press renew their context. The responder runs all the time, so 'renew --watch' renews for it.
start_traffic() {
    must 'a stream is made' eventually 20 on press stream create events
    must 'a responder starts' listen echo service reply echo --echo --quiet
    in_background renewal service renew --watch
    start_writer press
    must 'traffic flows' is_healthy
}

nobody_was_refused() {
    local host
    for host in "${BROKERS[@]}"; do log_lacks "$host" '(handshake|connection|bridge|renewal) refused|bundle-expired' || return 1; done
}

end_traffic() {
    stop_writer
    check "day $DAY: the stream has every confirmed message" has_all_answered service
}

# ── Lifetimes ─────────────────────────────────────────────────────────────────

keys() { grep -rlI 'PRIVATE KEY-----' "$(state_of b1)" "$(home_of press)" "$(home_of service)" | sort | xargs -d '\n' sha256sum; }

temporary_hosts lifetimes
start_clock
must 'the controller starts' start_controller acme
must 'a broker joins' join_broker plant/b1 acme
must 'a broker joins that will be off' join_broker lab/b2 acme
must 'the writer joins' join_agent acme/plant/press press
must 'the responder joins' join_agent acme/hq/service service
must 'an agent joins that will be off' join_agent acme/lab/sleeper sleeper
must 'an agent joins that will be off for too long' join_agent acme/plant/lost lost
stop_broker b2
BROKERS=(hq b1)
CERTIFICATES=("$(joined press cert)" "$(joined service cert)")
KEYS=$(keys)

joins_with_wrong_clock() {
    local token
    token=$(agent_token acme/hq/early)
    local HOST_VARIABLES
    shift_clock -400d
    on early join "$token" >"$MESH_DIR/run/early.out" 2>&1
    cat "$MESH_DIR/run/early.out"
    [ "$(grep -oE '20[0-9]{2}-[0-9]{2}-[0-9]{2}' "$MESH_DIR/run/early.out" | cut -c 1-4 | sort -u | wc -l)" -ge 2 ] &&
        grep -q clock "$MESH_DIR/run/early.out"
}
check 'a join with a wrong clock prints both times' joins_with_wrong_clock

start_traffic
walk_to "$((LEAF_DAYS + 1))"
check 'no broker has refused anybody' nobody_was_refused

# ── A broker and an agent come back

is_expired() { ! certificate "$1" -checkend "$((DAY * DAY_S))"; }

check 'the certificate of the broker that is off has expired' is_expired "$(state_of b2)/node.pem"
check 'the certificate of the agent that is off has expired' is_expired "$(joined sleeper cert)"
must 'the broker starts after three months' start_broker b2
check 'it has renewed its certificate and its bundle' broker_lasts b2 "$STEP_DAYS"
check 'its edge comes up' eventually 20 has_edges_up b2 1
check "the agent's first command works" connects_as acme/lab/sleeper sleeper
check 'it reaches another region' eventually 20 gets_echo sleeper
BROKERS+=(b2)

if [ "$LIFETIMES" -gt 1 ]; then
    walk_to "$((LIFETIMES * LEAF_DAYS + 1))"
    check 'no broker has refused anybody' nobody_was_refused
fi
check 'the controller has renewed the bundle at least three times in each lifetime' \
    metric_at_least hq "$((3 * LIFETIMES))" glocal_bundle_resigned_total
check 'renewals have kept the keys' same "$(keys)" "$KEYS"

# ── The controller comes back. Meanwhile every certificate expires, and the other brokers keep running.

if [ "$LIFETIMES" -gt 1 ]; then
    stop_broker hq
    set_day "$((DAY + LEAF_DAYS + 1))"
    check "the controller's certificate has expired" is_expired "$(state_of hq)/node.pem"
    check 'an agent cannot connect' fails_with . on press whoami
    must 'the controller starts after three months' start_broker hq
    must 'the fabric recovers by itself' is_healthy
    pass "day $DAY: the fabric has recovered after three months without the controller"
    check 'both edges are up' eventually 20 has_edges_up hq 2
    check 'a certificate is not renewed more than 90 days after its expiry' logs hq 'renewal refused' fails_with expired on lost renew
fi

# ── Years

status_names_renewal() { on hq status --state-dir "$(state_of hq)" 2>&1 | grep renew-ca; }
status_is_calm() { ! status_names_renewal; }

if $YEARS; then
    STEP_DAYS=12
    must 'the fabric is ready for longer steps' is_healthy
    walk_to "$((4 * 365 - 2 * STEP_DAYS))"
    check 'status does not warn more than a year before the CAs end' status_is_calm
    walk_to "$((4 * 365 + STEP_DAYS))"
    check 'status warns in the fifth year' status_names_renewal
    check 'one command renews the CAs and the bundle key' on hq fabric renew-ca
    check 'the warning ends' eventually 20 status_is_calm
    walk_to "$((5 * 365 + LEAF_DAYS))"
    check 'an agent joins in the sixth year' join_agent acme/lab/young young
    check 'it reaches another region' eventually 20 gets_echo young
fi
end_traffic

# ── An adopted fabric

if $YEARS; then
    end_hosts
    temporary_hosts lifetimes
    start_clock
    STEP_DAYS=6
    must 'a fabric starts from a plan' start_planned_fabric
    must 'the fabric is adopted' adopt_planned_fabric
    must 'the writer gets a context' planned_context press tenantA/alice@region-a "${PLANNED[1]}"
    must 'the responder gets a context' planned_context service tenantA/anna@region-b "${PLANNED[2]}"
    BROKERS=("${PLANNED[@]}")
    CERTIFICATES=("$MESH_DIR"/agents/tenantA/{alice@region-a,anna@region-b}.pem)
    start_traffic
    walk_to "$((LEAF_DAYS + 1))"
    end_traffic
fi
summary
