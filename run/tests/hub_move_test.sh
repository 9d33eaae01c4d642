#!/usr/bin/env bash
# The hub moves to a new name and address under traffic. Connected sites need no command, a mistyped name strands nobody, and machines
# that have missed the move need one setting.
#
# tier: complete
# needs: jq openssl ip namespaces
# release: parallel
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"
# shellcheck source=run/lib/own_network.sh
source "$REPO/run/lib/own_network.sh"

usage() { say 'usage: run/tests/hub_move_test.sh'; }

case $* in
    '') ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
enter_own_network "$@"
temporary_hosts hub-move
begin_own_names
OLD=192.0.2.10
CONNECTED=(b1 relay b2 ship)
add_address "$OLD" old.example
add_address 192.0.2.20 new.example
say '192.0.2.30 typo.example' >>"$MESH_DIR/run/hosts"

sites_name() {
    local host
    for host in "${CONNECTED[@]}"; do names_controller "$(state_of "$host")/node.pem" "$1" || return 1; done
}

# A broker learns its own hosts only in a call to the controller, and then renews its certificate.
sites_get_a_new_host() {
    sed -i "s/^hosts = \[\"site.example\"/&, \"$1\"/" "$(state_of hq)/fabric/plan.toml"
    on hq fabric apply --yes && eventually 60 sites_have_host "$1"
}

sites_have_host() {
    local host
    # The metered site rests, and would call only after 20 minutes.
    for host in b1 relay b2; do
        has_host "$host" "$1" || return 1
    done
}

# has_host SITE HOST
has_host() { certificate "$(state_of "$1")/node.pem" -ext subjectAltName | grep -F "$2"; }

renews_at() { on "$1" renew "${@:3}" && names_controller "$(joined "$1" cert)" "$2"; }

must 'hq starts' start_broker hq init --host old.example --tenant acme
must 'a site joins' join_site plant/b1 33000
must 'a relay joins' join_site north/relay 33100
must 'a site joins behind it' join_site mine/b2 33200 --via north/relay
must 'a metered site joins' join_site ship/ship 33300 --metered
must 'a site joins that will miss the move' join_site yard/late 33400
for name in writer other sleeper; do must "the client $name joins" join_agent "acme/plant/$name" "$name"; done
stop_broker late
must 'the hub has a stream' on hq stream create events --subject 'events.>'
start_writer writer
must 'a client of the site stores messages at the hub' writer_goes_on

# ── A mistyped name
set_hub_hosts typo.example old.example
must 'the apply of a further first host asks nothing' on hq fabric apply
check 'the site reports that it keeps its address' eventually 60 status_has b1 "keeps the controller's earlier address.*typo.example"
check 'the hub names the dependants' eventually 30 status_has hq 'old.example:32020 is still named in the certificates of [56] brokers'
check 'renewals of sites still work' sites_get_a_new_host second.example
check '… and keep the old address' sites_name old.example
check 'so does that of a client' renews_at other old.example --force
must "the hub's own client renews" on hq renew
check '… and still connects' on hq whoami
stop_broker b1
must 'the site starts again' start_broker b1
check '… and dials the old address' eventually 20 has_edges_up b1 1

# ── Another broker answers at the announced address, with a valid certificate for its host
openssl s_server -quiet -www -accept 444 -alpn http/1.1 -cert "$(state_of relay)/node.pem" -cert_chain "$(state_of relay)/node.pem" \
    -key "$(state_of relay)/node.key" >/dev/null 2>&1 </dev/null &
say "$!" >"$MESH_DIR/run/impostor.sub"
disown
set_hub_hosts old.example site.example
sed -i 's/^enroll_port.*/&\nenroll_address = "site.example:444"/' "$(state_of hq)/fabric/plan.toml"
must 'the hub announces that address' on hq fabric apply --yes
check 'a site does not take that broker for its controller' \
    eventually 60 status_has b1 'the server at site.example:444 is not accepted as the controller'
sed -i '/^enroll_address/d' "$(state_of hq)/fabric/plan.toml"

# ── The move
set_hub_hosts new.example old.example
must 'the name is corrected' on hq fabric apply --yes
check 'all connected sites follow by themselves' eventually 60 sites_name new.example
check "a client follows with 'renew'" renews_at other new.example
must "so do the hub's own client" on hq renew
must '… and the writer' on writer renew
LEFT='1 broker \(yard/late\) and 1 client \(acme/plant/sleeper\)'
check 'the hub names only those that were off' eventually 30 status_has hq "$LEFT"

set_hub_hosts new.example
check 'an apply without the old name names them, and stops' fails_with "drops an address.*$LEFT" on hq fabric apply
must '… unless it is confirmed' on hq fabric apply --yes
remove_address "$OLD"
check 'the writer goes on without the old address' writer_goes_on 60
check 'sites call the new address' sites_get_a_new_host third.example
for host in b1 ship; do check "$host has its edge" eventually 60 has_edges_up "$host" 1; done

# ── Machines that have missed it
say 'hub_address = "new.example:32020"' >>"$(state_of late)/node.toml"
must 'the late site starts with one setting' start_broker late
check '… gets a certificate with the new address' eventually 60 names_controller "$(state_of late)/node.pem" new.example
check '… and its edge' eventually 60 has_edges_up late 1
check '… and says that the setting can go' eventually 20 status_has late 'remove hub_address'
check 'the late client is warned' grep 'a renewal would fail now' <<<"$(on sleeper renew 2>&1)"
check '… and cannot renew' fails_with 'cannot reach the controller at old.example' on sleeper renew --force
check '… except with the new address' renews_at sleeper new.example --controller new.example:32020
check 'nobody is left behind' eventually 30 status_lacks hq 'is still named'

# ── The same name gets another address
add_address 192.0.2.21 moved.example
NAMES=$(sed 's/^192.0.2.20 /192.0.2.21 /' /etc/hosts)
say "$NAMES" >"$MESH_DIR/run/hosts"
remove_address 192.0.2.20
# Its own edge stays up, so only TCP's keepalive tells this site that its long poll is dead.
sed -i '/^name = "mine\/b2"/,/^hosts/s/^hosts = \["site.example"/&, "lone.example"/' "$(state_of hq)/fabric/plan.toml"
must 'the site behind the relay gets a new host' on hq fabric apply --yes
check '… and calls the new address of the name' eventually 60 has_host b2 lone.example
check 'so do the other sites' sites_get_a_new_host fourth.example

check 'the writer goes on' writer_goes_on
stop_writer
check 'no acknowledged message is lost' has_all_answered hq
summary
