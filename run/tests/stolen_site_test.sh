#!/usr/bin/env bash
# A thief runs a site's broker without its checks, and has the key of one device. With confine_sites, the other sites and the home keep
# their data and their secrets. Without the key, the same commands succeed.
#
# tier: complete
# needs: jq
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() {
    cat <<'END'
usage: run/tests/stolen_site_test.sh [--guards]

EARLIER_BIN names the program of the stolen site; by default it is MESH_BIN.

  --guards   also shows that each guard is needed. GUARDS_BIN names a program that can switch them off
END
}

GUARDS=false
case $* in
    '') ;;
    --guards) GUARDS=true ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

temporary_hosts stolen
FILE=$MESH_DIR/run/acme.toml
OF_THIEF=${EARLIER_BIN:-$MESH_BIN}

home_has() { on hq stream get readings --raw | grep -x "$1"; }
has_heard() { grep -- "$2" "$MESH_DIR/run/$1.out"; }
has_not_heard() { finds_none -- "$2" "$MESH_DIR/run/$1.out"; }
is_set_aside() { on hq stream dead readings --quarantine | grep "may not write.*$1"; }
is_stopped() { grep "the site 'plant' is confined" <<<"$(on hq stream info readings --json)"; }
fails() { ! "$@"; }
speed_is() { same "$(on hq kv get config speed --raw "${@:2}")" "$1"; }

# A message that the thief may get or send. Once it has arrived, so would the earlier ones of its class.
orders_pass() { on hq pub orders.plant.press.x "$1" --class ctrl && has_heard loot "$1"; }
readings_pass() { on thief pub readings.plant.press.x "$1" --class ctrl && has_heard audit "$1"; }

# attack WORD: each attempt has this word.
attack() {
    on hq pub orders.south.pump.x "secret-$1" --class ctrl
    on thief pub orders.south.pump.x "forged-$1" --class ctrl || true
    on thief pub _INBOX.guessed "forged-reply-$1" --class ctrl || true
    on thief kv put config speed "forged-$1" --timeout 2s || true
    eventually 20 orders_pass "after-$1" && eventually 20 readings_pass "after-$1"
}

# restart_without GUARD: with '', all guards are on.
restart_without() {
    local host HOST_VARIABLES=("${HOST_VARIABLES[@]}" "GLOCAL_GUARDS_OFF=$1")
    for host in hq b2; do
        stop_broker "$host"
        MESH_BIN=$GUARDS_BIN start_broker "$host" || return 1
    done
    eventually 30 has_edges_up hq 2
}

# succeeds_for LISTENER WORD: the listeners may still be on their way back.
succeeds_for() { attack "${2#*-}" && has_heard "$1" "^orders.* $2"; }

check_guards() {
    must 'the others start without the check of what enters a region' restart_without inwards
    check 'the thief gets an order' eventually 30 succeeds_for loot secret-inwards
    # Only now does its broker know of the subscribers, and so send them anything.
    check 'but gives none' has_not_heard audit forged-inwards
    check 'and changes no setting' speed_is 7
    must 'they also start without the check of what leaves' restart_without inwards,outwards
    check 'the thief gives an order' eventually 30 succeeds_for audit forged-outwards
    check 'and changes a setting' speed_is forged-outwards
    must "they start without the store's checks" restart_without confined-store
    must 'the thief stores a reading of the other site' on thief stream put readings.south.pump.x forged-unguarded
    check 'the home takes it' eventually 30 home_has forged-unguarded
    must 'they start with all guards' restart_without ''
}

must 'the controller starts' start_controller acme
on hq tenant example >"$FILE"
must 'the example is applied' eventually 20 on hq tenant apply "$FILE"
token=$(broker_token plant/b1 acme --site)
MESH_BIN=$OF_THIEF must 'the plant joins' start_broker b1 join "$token"
must 'another site joins' join_broker south/b2 acme --site
must 'a device of the plant joins' join_agent acme/plant/press thief
must 'a device of the other site joins' join_agent acme/south/pump pump
must 'both sites have the stream' eventually 30 on hq stream create readings --update --at-sites --wait 20s
must 'a setting is stored' on hq kv put config speed 7

must 'the other site stores a reading' on pump pub readings.south.pump.x south-1
must 'the plant stores a reading' on thief pub readings.plant.press.x plant-1
check 'the home collects that of the other site' eventually 20 home_has south-1
check 'and that of the plant' eventually 20 home_has plant-1
check 'the plant mirrors the bucket' eventually 20 speed_is 7 --site plant
check "the administrator reads the plant's store" grep plant-1 <<<"$(on hq stream get readings --site plant)"
check 'a confined broker tells a stranger why it is refused' \
    fails_with 'only clients of its own region' on hq whoami --server "127.0.0.1:$(node_key b2 broker_port)"

stop_broker b1
sed -i '1i broker_security_enabled = false' "$(state_of b1)/node.toml"
MESH_BIN=$OF_THIEF must 'the thief starts the broker without its checks' start_broker b1
must 'it has its bridge' eventually 20 has_edges_up b1 1
must 'the thief listens to everything' listen loot thief sub '>'
must 'a device listens to its orders' listen orders pump sub 'orders.south.pump.>'
must 'the administrator listens to everything' listen audit hq sub '>'

must "the thief's own messages pass" attack confined
check 'the thief gets no order for another site' has_not_heard loot secret-confined
check 'its device does' eventually 10 has_heard orders secret-confined
check 'the thief gives no order' has_not_heard orders forged-confined
must 'the later messages of the thief have arrived' eventually 10 has_heard audit 'readings.*after-confined'
check 'the thief answers no request that it has not received' has_not_heard audit forged-reply-confined
check 'the thief changes no setting' speed_is 7
check 'the thief cannot read the home' fails on thief stream get readings --site home --timeout 2s
check 'the thief cannot purge the home' fails on thief stream purge readings --site home --yes --timeout 2s
check 'the thief cannot purge another site' fails on thief stream purge readings --site south --yes --timeout 2s
check 'the home has all readings' home_has south-1
check 'so has the other site' grep south-1 <<<"$(on hq stream get readings --site south)"
must 'the thief forges a reading' on thief stream put readings.south.pump.x forged-aside
check 'the home sets it aside' eventually 30 is_set_aside forged-aside
check 'the thief cannot discard it' fails on thief stream purge readings --quarantine --site home --yes --timeout 2s
check 'the administrator cannot release it' fails_with 'may not write' on hq stream redrive readings --quarantine
check 'no reader gets it' fails home_has forged-aside
must 'the quarantine is turned off' on hq stream create readings --update --quarantine 0
must 'the thief stores a reading of the other site' on thief stream put readings.south.pump.x forged-reading
check 'the home stops that copy, and says why' eventually 30 is_stopped
check 'it has not stored the reading' fails home_has forged-reading
forged=$(on hq stream info readings --site plant --json | jq .state.last_seq)
must 'the administrator deletes it at the site' on hq stream delete readings --message "$forged" --site plant --yes
must 'the plant stores another one' on thief pub readings.plant.press.x plant-2
check 'the copy goes on' eventually 60 home_has plant-2
check "the hub's log names the broker" eventually 10 log_has hq "from plant/b1: its region of 'acme' is confined"
check 'the hub counts the messages' test "$(metric hq glocal_dropped_total reason=confined)" -gt 0
check 'the bridge has stayed' log_lacks hq 'refusals'
if $GUARDS; then check_guards; fi

sed -i '/^confine_sites/d' "$FILE"
must 'the tenant removes the key' on hq tenant apply "$FILE" --yes --open-tenant acme
must 'the thief tries again' attack open
check 'without the key, the thief gets the order' eventually 10 has_heard loot secret-open
check 'gives one' eventually 10 has_heard orders forged-open
check 'forges a reply' eventually 10 has_heard audit forged-reply-open
check 'changes the setting' speed_is forged-open
check 'and purges the home' on thief stream purge readings --site home --yes

must 'the administrator makes a copy between the sites' on hq stream create spare --site south --source readings@plant
must 'the administrator listens at a site' listen visitor hq sub visits --server "127.0.0.1:$(node_key b2 broker_port)"
sed -i '1i confine_sites = true' "$FILE"
preview=$(on hq tenant apply "$FILE" --dry-run 2>&1)
check 'the apply of the key names the client that would stop' grep 'lose their sessions there: hq/.* at south/b2$' <<<"$preview"
check 'and the copy' grep 'stop copying from other sites: spare at south$' <<<"$preview"

must 'the operator revokes the broker' on hq revoke --broker plant/b1
check 'it loses its edge' eventually 20 has_edges_up b1 0
check 'one command revokes its devices' on hq revoke --agent 'acme/plant/*' --yes
summary
