#!/usr/bin/env bash
# Devices that reach only their site join and renew through its enroll_proxy_port, for years and through a move of the hub. The port
# leads to nothing else, and a flood stays within its limits.
#
# tier: complete
# needs: jq openssl curl python faketime ip namespaces
# options: --short
# release: parallel
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"
# shellcheck source=run/lib/netns.sh
source "$REPO/run/lib/netns.sh"
# shellcheck source=run/lib/own_network.sh
source "$REPO/run/lib/own_network.sh"

usage() {
    cat <<'END'
usage: run/tests/enroll_proxy_test.sh [--short]

  --short   four months pass, and not two years

MESH_BIN must not be static, because libfaketime moves its clock.
END
}

DAYS=730
case $* in
    '') ;;
    --short) DAYS=130 ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
enter_own_network "$@"
temporary_hosts enroll-proxy
trap 'netns_clean; end_hosts' EXIT
begin_own_names
share_clock
# A certificate of 90 days is due after 63 at the latest.
STEP_DAYS=65
PROXY_PORT=33021
PROXY=http://site.example:$PROXY_PORT
FOLDER=$MESH_DIR/run/devices/meter
PROBE=(python3 "$REPO/tests/join/enroll_proxy.py" "$PROXY_PORT" old.example:32020)
add_address 192.0.2.10 old.example
add_address 192.0.2.20 new.example

# The devices' network has a route to the site's address, and to nothing else.
netns_add device
ip link add devices type veth peer name site netns "$(netns device)"
ip address add 10.9.0.1/30 dev devices
ip link set devices up
in_netns device ip address add 10.9.0.2/30 dev site
in_netns device ip link set site up
in_netns device ip route add "$SITE_ADDRESS" via 10.9.0.1

device() { HOSTS_HAVE_NAMESPACES=true on device "$@"; }
connects() { device whoami --server site.example:33000 "$@"; }
folder_connects() { connects --root "$FOLDER/root.pem" --cert "$FOLDER/agent.pem" --key "$FOLDER/agent.key"; }
renews() { same "$(device renew --json "$@" | jq -r .result)" renewed; }

names_port() { certificate "$1" -ext authorityInfoAccess | grep -F ":$2/"; }

# lasts FILE DAY: the certificate is valid on this day from now.
lasts() { certificate "$1" -checkend "$(($2 * 86400))"; }

set_daily_bytes() {
    sed -i '/^enroll_proxy_daily_bytes/d' "$(state_of b1)/node.toml"
    say "enroll_proxy_daily_bytes = \"$1\"" >>"$(state_of b1)/node.toml"
    on b1 reload
}

must 'hq starts' start_broker hq init --host old.example --tenant acme
must 'a site with the port joins' join_site plant/b1 33000 --enroll-proxy-port "$PROXY_PORT"
say meter >"$MESH_DIR/run/list"
must 'a device gets its folder' on hq enrol acme/plant "$MESH_DIR/run/list" --out "$MESH_DIR/run/devices"
check 'it cannot reach the hub' fails_with 'cannot reach the controller' device renew --folder "$FOLDER" --force
must 'enrol saves the proxy' on hq enrol acme/plant "$MESH_DIR/run/list" --out "$MESH_DIR/run/devices" --device-proxy "$PROXY"
check 'it renews through the site' renews --folder "$FOLDER" --force
check 'a client joins through the site' device join "$(agent_token acme/plant/gateway)" --proxy "$PROXY"
check '… and connects to the site directly' device whoami
check 'curl reaches EST' in_netns device curl -fsS -x "$PROXY" --cacert "$FOLDER/root.pem" https://old.example:32020/.well-known/est/cacerts

# ── Other targets, and floods
checks "${PROBE[@]}" targets
checks "${PROBE[@]}" connections
"${PROBE[@]}" hold >"$MESH_DIR/run/hold.out" &
HOLDER=$!
must 'a flood holds all connections' eventually 20 grep -q holding "$MESH_DIR/run/hold.out"
check '… and the device still renews' renews --folder "$FOLDER" --force
end_children "$HOLDER"
must 'the daily limit is lowered' set_daily_bytes 1MiB
checks "${PROBE[@]}" bytes
check 'the bytes stay within it' test "$(metric b1 glocal_enroll_proxy_bytes_total)" -le 1048576
check 'the site shows that the limit is reached' status_has b1 'enroll_proxy_port refuses all devices'
check '… and so does the hub' eventually 30 status_has hq 'enroll_proxy_port refuses'
must 'the limit is raised' set_daily_bytes 64MiB
check '… and the device renews at once' renews --folder "$FOLDER" --force
check '… and the warning ends' eventually 30 status_lacks b1 'enroll_proxy_port refuses'

# ── The hub moves
set_hub_hosts typo.example old.example
must 'the hub gets a mistyped name' on hq fabric apply --yes
must 'the site has heard of it' eventually 60 status_has b1 typo.example
check 'the device renews' renews --folder "$FOLDER" --force
check '… and keeps the old address' names_controller "$FOLDER/agent.pem" old.example
set_hub_hosts new.example old.example
must 'the name is corrected' on hq fabric apply --yes
must 'the site follows' eventually 60 names_controller "$(state_of b1)/node.pem" new.example
remove_address 192.0.2.10
check 'the device renews although its address of the hub is gone' eventually 30 renews --folder "$FOLDER"
check '… and has the new one' names_controller "$FOLDER/agent.pem" new.example

# The port of a router that forwards to the hub changes twice. The plan then no longer has the one in the device's certificate.
forward_port() {
    "${PROBE[@]}" forward "$1" new.example:32020 >/dev/null 2>&1 &
    say "$!" >"$MESH_DIR/run/forward-$1.sub"
    disown
    sed -i '/^enroll_address/d; s/^enroll_port.*/&\nenroll_address = "new.example:'"$1"'"/' "$(state_of hq)/fabric/plan.toml"
    on hq fabric apply --yes && eventually 60 names_port "$(state_of b1)/node.pem" "$1"
}
for port in 444 445; do
    must "the site follows to the forwarded port $port" forward_port "$port"
    check '… and so does the device' eventually 90 renews --folder "$FOLDER"
    check '… which names that port' names_port "$FOLDER/agent.pem" "$port"
done

# ── Years
for ((day = STEP_DAYS; day - STEP_DAYS < DAYS; day += STEP_DAYS)); do
    set_clock "+${day}d"
    must "day $day: the site has renewed" eventually 90 lasts "$(state_of b1)/node.pem" "$((day + STEP_DAYS))"
    check "day $day: the folder renews" eventually 60 renews --folder "$FOLDER"
    check "day $day: the context renews" renews gateway
    check "day $day: the device connects" eventually 60 folder_connects
done
summary
