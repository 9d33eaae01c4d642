#!/usr/bin/env bash
# Floods of a controller by the tenant 'flood' and by a stranger. During each, the tenant 'honest' renews, joins and revokes.
# run/tests/insider_test.sh calls this script with the names of the floods, c1 to c6. It starts a controller of its own.
# shellcheck disable=SC2317,SC2329 # floods are called by their names
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../run/lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

# Bounds for whole commands. A revocation waits for the re-signer, which signs once in two seconds.
COMMAND_MS_MAX=2000
REVOCATION_MS_MAX=8000
# Uses of the large token. A busy machine needs a minute to list 10,000.
USES=100
if checks_bounds; then USES=10000; fi
ENROL=/.well-known/est/hq/simpleenroll

need_tool openssl
need_tool curl
temporary_hosts controller
# No request of a healthy controller takes as long, even on a busy machine.
CLIENT_SECONDS_MAX=45
RUN=$MESH_DIR/run
FABRIC=$(state_of hq)/fabric
ROOT_DIR=$FABRIC/root

# flood NAME MODE CONNECTIONS METHOD PATH [OPTION…]: runs requests_flood.py until stop_subscribers.
flood() {
    python3 "$REPO/tests/insider/requests_flood.py" "${@:2}" --port "${ADDRESS##*:}" --root "$ROOT_DIR/root.pem" >"$RUN/$1.out" 2>&1 &
    say "$!" >"$RUN/$1.sub"
    disown
    must "$1 begins" eventually 20 grep -x ready "$RUN/$1.out"
}

# has_status FLOOD STATUS
has_status() { eventually 20 grep -x "$2" "$RUN/$1.out"; }

# within MILLISECONDS COMMAND…
within() {
    local began took
    began=$(now_ms)
    "${@:2}" || return 1
    took=$(($(now_ms) - began))
    say "it took $took ms"
    ! checks_bounds || [ "$took" -le "$1" ]
}

# The checks below take the name of the flood.
renews() { check "$1   another tenant renews" within $COMMAND_MS_MAX on chief renew --force; }

joins() {
    local token
    token=$(new_token chief --agent "honest/hq/$1") || true
    check "$1   another tenant joins" within $COMMAND_MS_MAX join_with "$token" "$1"
}

revokes() { check "$1   another tenant revokes" within $REVOCATION_MS_MAX on chief revoke --agent "honest/hq/$1" --force; }

others_work() {
    renews "$1"
    joins "$1"
    revokes "$1"
}

# use_up TOKEN: enrols one key, and gives its record further names. Real enrolments would take minutes.
use_up() {
    new_request "$RUN/first"
    same "$(enrol_all "$1" 1 "$RUN/first")" "200 $RUN/first" || return 1
    python3 -c 'import os, sys; [os.link(sys.argv[1], f"{sys.argv[1]}.{n}.use") for n in range(1, int(sys.argv[2]))]' \
        "$(grep -l '"flood/hq/many-' "$FABRIC"/tokens/*/*.use)" $USES
}

used_up_is_refused() { same "$(enrol_all "$USED_UP" 1 "$RUN/late")" "403 $RUN/late"; }

must 'the controller starts' start_controller acme
must 'the tenant flood is added' on hq fabric add tenant flood --administrators hq/boss,hq/deputy
must 'the tenant honest is added' on hq fabric add tenant honest --administrators hq/chief
for agent in flood/hq/boss flood/hq/deputy honest/hq/chief; do must "$agent joins" join_agent "$agent" "${agent##*/}"; done
BOSS=(--identity "$(joined boss cert)" "$(joined boss key)")
USED_UP=$(agent_token 'flood/hq/many-*' --uses $USES)
must "a token of $USES uses is used up" use_up "$USED_UP"
new_request "$RUN/late"
must 'it is refused' used_up_is_refused
read_token "$USED_UP"

# A lock stands for a slow disk, so the result does not depend on the speed of the machine.
c1() {
    local lock
    read_token "$(agent_token 'flood/hq/open-*' --uses 2)"
    new_request "$RUN/open"
    exec {lock}>>"$FABRIC/tokens/.lock"
    flock "$lock"
    flood c1 once 70 POST $ENROL --secret "$SECRET" --body "$RUN/open.csr"
    check 'c1   enrolments that wait for the disk fill the queue of their tenant' has_status c1 503
    check 'c1   a used-up token is refused at once' used_up_is_refused
    renews c1
    stop_subscribers
    flock --unlock "$lock"

    flood c1-body bodiless 2 POST /glocal/v1/tenant "${BOSS[@]}"
    joins c1
    check 'c1   an administrator that sends no body does not hold up the other one' on deputy revoke --agent flood/hq/somebody --force
}

c2() {
    read_token "$USED_UP"
    flood c2 leave 11 POST $ENROL --secret "$SECRET" --body "$RUN/late.csr"
    others_work c2
    check 'c2   the flood has used a used-up token' has_status c2 403
}

c3() {
    flood c3 repeat 20 POST $ENROL --secret "$(printf '%032d' 0)" --body "$RUN/late.csr"
    flood c3-cas leave 10 GET /.well-known/est/hq/cacerts
    flood c3-silent headless 200 GET /
    others_work c3
    check "c3   the flood has used a stranger's token" has_status c3 401
}

c4() {
    openssl req -new -key "$(joined boss key)" -subj /CN=unused -outform DER | base64 >"$RUN/boss.csr"
    flood c4 repeat 20 POST /.well-known/est/hq/simplereenroll "${BOSS[@]}" --body "$RUN/boss.csr"
    flood c4-lookups leave 20 GET /glocal/v1/agents/hq/deputy "${BOSS[@]}"
    others_work c4
    check 'c4   the flood has renewed' has_status c4 200
}

c5() {
    read_token "$USED_UP"
    flood c5 repeat 20 POST $ENROL --secret "$SECRET" --body "$RUN/first.csr"
    others_work c5
    check 'c5   the flood has repeated an enrolment' has_status c5 200
}

# This flood is the last one, because it costs its administrator the certificate.
c6() {
    flood c6 repeat 100 GET /glocal/v1/tokens "${BOSS[@]}"
    others_work c6
    check 'c6   the flood has listed all uses' has_status c6 200
    check 'c6   the other administrator revokes the one that floods' on deputy revoke --agent flood/hq/boss --force
    check 'c6   its requests are refused' has_status c6 403
}

for name in "$@"; do
    "$name"
    stop_subscribers
done
[ "$FAILED" -eq 0 ]
