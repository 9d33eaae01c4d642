#!/usr/bin/env bash
# A kill at each step of a rekey; machines that sleep through several rekeys, or through the end of the root.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"
# shellcheck source=run/lib/rekey.sh
source "$REPO/run/lib/rekey.sh"

need_tool strace
must 'hq starts' start_controller acme
must 'a broker joins' join_broker plant/b1 acme
must 'a tenant is sealed' on hq fabric seal acme --at hq/broker,plant/b1 --wait
must 'a client joins' join_agent acme/plant/sleeper sleeper
take_root_key_away
stop_broker b1
stop_broker hq

# killed_at CALL NUMBER ARGUMENT…: runs glocal on hq, and succeeds if it has come to that call.
killed_at() {
    local status=0
    GLOCAL_DIR=$(state_of hq) GLOCAL_CONFIG_DIR=$(home_of hq)/contexts \
        strace -f -qq -o /dev/null -e "trace=?$1" -e "inject=?$1:signal=KILL:when=$2" "$MESH_BIN" "${@:3}" || status=$?
    [ "$status" -eq 137 ]
} >/dev/null 2>&1

save() { rm -rf "$MESH_DIR/saved" && mkdir "$MESH_DIR/saved" && cp -a "$(state_of hq)" "$MESH_DIR/saved/state" && cp -a "$(home_of hq)" "$MESH_DIR/saved/home"; }
load() { rm -rf "$(state_of hq)" "$(home_of hq)" && cp -a "$MESH_DIR/saved/state" "$(state_of hq)" && cp -a "$MESH_DIR/saved/home" "$(home_of hq)"; }

# continues STATE ARGUMENT…: the hub starts after the kill, and the same command then reaches this state of epoch 2.
continues() {
    start_broker hq && stop_broker hq && on hq "${@:2}" || return 1
    same "$(on hq fabric rekey --status --json | jq -r '"\(.state) \(.epoch)"')" "$1 2" || return 1
    start_broker hq && has_epoch hq 2 && connects_as acme/hq/admin hq && stop_broker hq || return 1
    same "$(certificate "$(keys_of hq)/agent.pem" -issuer)" 'issuer=OU=epoch 2,CN=hq CA' &&
        ! cmp -s "$(state_of hq)/fabric/nodes/hq-broker/node.key" "$MESH_DIR/node.key"
}

# at_each_step STATE ARGUMENT…: every change of a file ends with one of these calls.
at_each_step() {
    local call number kills=0
    save
    for call in rename renameat renameat2 linkat unlink; do
        for ((number = 1; ; number++)); do
            load
            killed_at "$call" "$number" "${@:2}" || break
            kills=$((kills + 1))
            continues "$@" >"$RUN/step.out" 2>&1 || { say "after a kill at $call $number:" && cat "$RUN/step.out" && return 1; }
        done
    done
    say "$kills" >"$RUN/kills"
    [ "$kills" -ge 10 ]
}

cp "$(state_of hq)/fabric/nodes/hq-broker/node.key" "$MESH_DIR/node.key"
must 'rekey --root continues after each kill' at_each_step overlap "${REKEY_ROOT[@]}"
say "      $(<"$RUN/kills") kills"
must 'rekey --finish continues after each kill' at_each_step finished fabric rekey --finish --force
say "      $(<"$RUN/kills") kills"

must 'a rekey without the root' on hq fabric rekey --root-key "$NEW_ROOT_KEY"
check '--root waits for its end' same "$(on hq fabric rekey --root --root-key "$NEW_ROOT_KEY" 2>&1 | grep -c 'has not finished')" 1
must 'its end' on hq fabric rekey --finish --force
check "the first root's key is refused" fails_with 'does not belong' on hq fabric rekey --root --root-key "$OLD_ROOT_KEY"
must 'a third root' on hq fabric rekey --root --root-key "$NEW_ROOT_KEY"
check 'a new region waits for the end' fails_with 'rekey --finish' broker_token lab/b2 acme
must 'its end' on hq fabric rekey --finish --force
must 'hq starts' start_broker hq
must 'the broker that has slept starts' start_broker b1
check 'it catches up over two roots' eventually 120 has_epoch b1 4
check 'its edge is back' eventually 60 has_edges_up b1 1
check 'so does the client' eventually 20 connects_as acme/plant/sleeper sleeper
check 'it trusts only the third root' has_roots sleeper 1
must 'a responder at the hub' listen echo hq reply echo --echo
check 'the sealed tenant has its keys at both brokers' eventually 30 gets_echo sleeper
check 'the CAs can be renewed' on hq fabric renew-ca --wait
check 'a new region needs only the newest root' broker_token lab/b2 acme
check 'the client still renews' renewal_is sleeper renewed --force
check 'and connects' connects_as acme/plant/sleeper sleeper

summary
