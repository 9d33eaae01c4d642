#!/usr/bin/env bash
# 'rekey --root' under traffic, while a site is cut off and a client is switched off. Afterwards, the old hub's keys open nothing.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"
# shellcheck source=run/lib/rekey.sh
source "$REPO/run/lib/rekey.sh"

# shellcheck disable=SC2119 # it needs no options
start_fabric
add_host thief
check "status warns of the root's key on the controller" eventually 20 warns hq 'root.key lies on a machine'
take_root_key_away
check 'the warning ends with the key' eventually 20 no_warning hq 'root.key lies on a machine'
add_client acme/hq/gone
must 'a client is revoked' on hq revoke --agent acme/hq/gone --wait
OPEN_TOKEN=$(agent_token acme/hq/spare)
STOLEN=$MESH_DIR/stolen
mkdir "$STOLEN"
cp -a "$(state_of hq)" "$STOLEN/state"
cp -a "$(home_of hq)" "$STOLEN/home"
cp -a "$(keys_of hq)" "$STOLEN/admin"

# Messages in ctrl cross the edge between the hub and east in both directions, until the file 'sending' goes.
send() {
    local number=0
    while [ -e "$RUN/sending" ]; do say "$((++number))" && sleep 0.01; done | tee "$RUN/$2.sent" | exec_on "$1" pub "$2" --lines --class ctrl --ack
}
got_all() { cmp "$RUN/$1.out" "$RUN/$1.sent"; }
has_all_acks() { same "$(grep -c acknowledged "$RUN/$1.acks")" "$(wc -l <"$RUN/$1.sent")"; }
must 'the hub listens' listen up hq sub up --raw
must 'east listens' listen down press sub down --raw
must 'west listens' listen local pump sub local --raw
touch "$RUN/sending"
send press up >"$RUN/up.acks" 2>&1 &
send hq down >"$RUN/down.acks" 2>&1 &
start_traffic
must 'traffic runs' traffic_goes_on

cut_off west pump
must 'the hub notices the cut' eventually 30 at hq has_edges_up hq 1
check 'a rekey needs the key of the root' fails_with 'root-key' on hq fabric rekey --root
must 'the rekey begins' on hq "${REKEY_ROOT[@]}"
check "it lists the controller's key and the context" grep -czE "nodes/hq-broker/node.key.*context 'admin'" "$RUN/step.out"
check 'no key of a root lies on the controller' test ! -e "$(state_of hq)/fabric/root/root.key"
check 'the same command changes nothing more' on hq "${REKEY_ROOT[@]}"
check 'east has the new bundle' eventually 20 has_epoch east 2
check 'a connected client follows' eventually 20 on press renew
check 'it trusts both roots' has_roots press 2
check 'status names the others' eventually 30 behind_are west/b1 acme/hq/office acme/west/pump
check 'the end is refused, and names them' fails_with 'west/b1.*office' on hq fabric rekey --finish
check 'a token from before has ended' fails_with 'another key than the token' on thief join "$OPEN_TOKEN"
must 'a client joins in the overlap' add_client acme/east/newer
check 'it is not behind' behind_are west/b1 acme/hq/office acme/west/pump

# as_thief BASE ARGUMENT…: a command with BASE.pem and BASE.key.
as_thief() {
    on thief context add "$(basename "$1")" --use --server "${ADDRESS_OF[hq]}:32010" --root "$STOLEN/admin/root.pem" \
        --cert "$1.pem" --key "$1.key" >/dev/null 2>&1 || on thief context use "$(basename "$1")" >/dev/null
    on thief "${@:2}"
}
forge "$STOLEN/forged" "$STOLEN/state/fabric/regions/hq/ca" /CN=admin/OU=hq/O=acme "${ADDRESS_OF[hq]}:32020"
check "a thief's own certificate does not cross over" fails_with 'no record of its key' as_thief "$STOLEN/forged" renew forged --force
check 'nor does it get a token' fails_with 'no record of its key' as_thief "$STOLEN/forged" token create --agent acme/hq/spy
check "the hub's administrator does not cross over" fails_with 'has lain on the controller' as_thief "$STOLEN/admin/agent" renew agent --force

check 'traffic has gone on' traffic_goes_on
rm "$RUN/sending"
check 'east has an acknowledgement of each message in ctrl' eventually 20 has_all_acks up
check 'so has the hub' eventually 20 has_all_acks down
check 'the hub has got each of them, once and in order' eventually 20 got_all up
check 'so has east' eventually 20 got_all down
say "      $(wc -l <"$RUN/up.sent") and $(wc -l <"$RUN/down.sent") messages"

must 'the overlap ends by force' on hq fabric rekey --finish --force
check 'the client that has followed goes on' eventually 20 connects_as acme/east/press press
check 'it has dropped the old root' has_roots press 1
check "the hub's context works" connects_as acme/hq/admin hq
reconnect
check 'the site catches up by itself' eventually 60 has_epoch west 2
check 'its edge is back' eventually 60 at hq has_edges_up hq 2
check 'the client that was off catches up by itself' connects_as acme/hq/office office
check 'it trusts only the new root' has_roots office 1
hears_again() { on office pub local again && grep -qx again "$RUN/local.out"; }
check 'a running client behind the cut catches up by itself' eventually 60 hears_again
check 'nobody is behind' eventually 30 behind_are
check 'the revoked client stays out' fails_with 'revoked' on gone renew --force
check 'traffic has gone on' traffic_goes_on
stop_traffic
check 'the hub has each confirmed reading, once' eventually 60 hub_has_all_readings
for host in hq east west; do
    stop_broker "$host"
    check "$host starts again" start_broker "$host"
done
check 'both edges are back' eventually 60 at hq has_edges_up hq 2
check 'an administrator changes a rule in the new epoch' eventually 60 on hq revoke --context admin --agent acme/east/newer --wait

# The old hub's keys
for name in admin/agent forged; do
    check "the hub refuses $name" fails_with 'refuse' as_thief "$STOLEN/$name" whoami
    check "a site refuses $name" fails_with 'refuse' as_thief "$STOLEN/$name" whoami --server "${ADDRESS_OF[west]}:32010"
    check "$name is not renewed" fails_with 'a rekey has retired' as_thief "$STOLEN/$name" renew "${name#*/}" --force
done
stop_broker hq
mv "$(state_of hq)" "$MESH_DIR/true-hub"
mv "$STOLEN/state" "$(state_of hq)"
must 'the thief signs a higher version' on hq fabric sign "$(state_of hq)/fabric" --above 900000000
must "the thief runs the old hub at the hub's address" start_broker hq
check 'a client refuses it as its broker' fails_with 'certificate' on office whoami
check 'a client refuses it as its controller' fails_with 'not accepted as the controller' on office renew --force
check 'that client has not taken the old root back' has_roots office 1
check 'a site refuses it as its controller' eventually 30 warns east 'not accepted as the controller'
check 'no site has an edge with it' at hq has_edges_up hq 0
cp "$(state_of hq)/fabric/bundle/bundle.glocal" "$(state_of east)/fetched.glocal"
check 'a site refuses its bundle' fails_with 'does not list' on east reload
stop_broker east
must 'the site starts with that file' start_broker east
check 'it keeps the new bundle' has_epoch east 2

summary
