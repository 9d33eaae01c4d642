#!/usr/bin/env bash
# Sites behind firewalls join a fabric, and work in it. Every host and every proxy runs in a network namespace of this script.
#
#   hq, lab, far   controllers: with the single port 443, without any flag, and behind an ingress
#   gate           the proxies, the ingress and a device that inspects TLS. Only it can resolve the controllers' names
#   ward, clinic   reach only gate, so they have neither UDP nor DNS
#   plant          has no proxy. gate forwards its packets to TCP port 32020, and drops all others
#   ship           reaches gate's proxy by satellite: a round trip of 600 ms, with 2 % loss
#
# --short runs only the first case, with tinyproxy.
#
# tier: complete
# needs: jq ip namespaces tinyproxy
# options: --short
# release: skip
# shellcheck disable=SC2317 # check and must call the functions
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/netns.sh
source "$REPO/run/lib/netns.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

case ${1:-} in
    --short) SHORT_RUN=true ;;
    '') SHORT_RUN=false ;;
    *) die 'usage: run/tests/firewall_test.sh [--short]' ;;
esac
PATH=$PATH:/usr/sbin:/sbin
need_netns
need_tool tinyproxy tinyproxy-bin
$SHORT_RUN || for tool in squid haproxy openssl curl python3 faketime; do need_tool "$tool"; done
temporary_hosts firewall
HOSTS_HAVE_NAMESPACES=true
RUN=$MESH_DIR/run
# The files of the proxies, which have the password in clear. Squid reads them as a user of its own.
GATE=$MESH_DIR/gate
mkdir -m 755 "$GATE"
chmod 711 "$MESH_DIR"

# ── The network

declare -A NETWORKS=([hq]=10.80.1 [lab]=10.80.2 [far]=10.80.3 [ward]=10.80.4 [clinic]=10.80.5 [plant]=10.80.6 [ship]=10.80.7)
netns_add gate

# add_host NAME: the host is NETWORK.2, and gate is NETWORK.1.
add_host() {
    netns_add "$1"
    netns_join gate "$1" "to-$1" "${NETWORKS[$1]}"
}

# name_hq ADDRESS: sets the names that gate can resolve. The file is written in place, because it is mounted.
name_hq() { printf '%s\n' '127.0.0.1 localhost far.example' "$1 hq.example" >"$GATE/hosts"; }

listens() { [ -n "$(in_netns gate ss -Hltn "sport = $1")" ]; }

# serve NAME PORT COMMAND…: runs a program on gate until stop_subscriber NAME, and waits for its port.
serve() {
    local name=$1 port=$2
    shift 2
    # shellcheck disable=SC2016 # the inner shell expands them
    ip netns exec "$(netns gate)" sh -c 'mount --bind "$0" /etc/hosts && exec "$@"' "$GATE/hosts" "$@" >"$GATE/$name.log" 2>&1 </dev/null &
    say "$!" >"$RUN/$name.sub"
    disown
    wait_for 20 listens "$port" || { cat "$GATE/$name.log" && return 1; }
}

# start_tinyproxy PORT [PASSWORD]
start_tinyproxy() {
    printf '%s\n' "Port $1" 'Timeout 600' 'ConnectPort 443' ${2:+"BasicAuth ann $2"} >"$GATE/tinyproxy-$1.conf"
    serve "tinyproxy-$1" "$1" tinyproxy -d -c "$GATE/tinyproxy-$1.conf"
}

# start_squid PORT [PASSWORD]
start_squid() {
    local rules=('http_access allow all')
    if [ $# -gt 1 ]; then
        say "ann:$(openssl passwd -apr1 -stdin <<<"$2")" >"$GATE/users"
        chmod 644 "$GATE/users"
        rules=("auth_param basic program /usr/lib/squid/basic_ncsa_auth $GATE/users" 'acl known proxy_auth REQUIRED' 'http_access allow known')
    fi
    printf '%s\n' "http_port $1" 'pid_filename none' 'access_log none' 'cache_log /dev/null' 'netdb_filename none' 'cache_mem 0' \
        'pinger_enable off' 'dns_nameservers 127.0.0.1' 'visible_hostname gate' 'shutdown_lifetime 0 seconds' 'max_filedescriptors 1024' \
        'acl secure port 443' 'http_access deny !secure' "${rules[@]}" >"$GATE/squid-$1.conf"
    serve "squid-$1" "$1" squid -N -d 1 -n "glocal$$" -f "$GATE/squid-$1.conf"
}

# ── Steps and checks

# Runs a command, and keeps its output for the search for the password.
recorded() { "$@" 2>&1 | tee -a "$RUN/printed"; }

token() { TOKEN=$(new_token "$@"); }

edge_field() { on "$1" status --json | jq -r ".edges[0].$2"; }
uses_transport() { same "$(edge_field "$1" transport)" "$2"; }
status_says() { recorded on "$1" status | grep -E -- "$2"; }
context_field() { on "$1" context show "$2" --json | jq -r "[.$3] | flatten | join(\",\")"; }

# stores HOST HUB TEXT: the current context of the host stores a message, and the hub's administrator reads it.
stores() { on "$1" stream put events.new "$3" --id "$3" && on "$2" stream get events --raw | grep -xF "$3"; }

renews() { same "$(on "$1" renew "$2" --force --json | jq -r .result)" renewed; }

# add_host_name HUB ADDRESS: a broker renews its certificate as soon as the plan gives it another host.
add_host_name() {
    sed -i "s/^hosts = \[\"$2\"/&, \"renewed.example\"/" "$(state_of "$1")/fabric/plan.toml"
    on "$1" fabric apply --wait
}

# lacks_password PASSWORD: only private files of that name have it, in clear or as the proxy gets it.
lacks_password() {
    local found
    found=$(grep -rlF -e "$1" -e "$(printf 'ann:%s' "$1" | base64)" "$RUN" "$MESH_DIR"/{nodes,homes} | xargs -r -d '\n' stat -c '%a %n')
    say "$found"
    [ -n "$found" ] && ! grep -qv '^600 .*/proxy\.password$' <<<"$found"
}

# site_works LABEL HUB HOST REGION TRANSPORT [OPTION…]: a broker and an agent of a new region join with these options. They store a
# message at the hub, renew, and learn of a revocation.
site_works() {
    local label=$1 hub=$2 host=$3 region=$4 transport=$5 address=${NETWORKS[$3]}.2
    shift 5
    must "$label: a broker's token" token "$hub" --broker "$region/b1" --host "$address" --tenants acme
    must "$label: the broker joins" start_broker "$host" join "$TOKEN" "$@"
    check "$label: the join warns of nothing" log_lacks "$host" '^warning'
    check "$label: the edge comes up as $transport" eventually 30 uses_transport "$host" "$transport"
    must "$label: an agent's token" token "$hub" --agent "acme/$region/$region"
    must "$label: the agent joins" recorded on "$host" join "$TOKEN" "$@"
    check "$label: the agent stores a message at the hub through its own broker" eventually 20 stores "$host" "$hub" "from $region"
    check "$label: the agent renews" renews "$host" "$region"
    must "$label: a new host in the plan" add_host_name "$hub" "$address"
    check "$label: the broker renews" eventually 20 log_has "$host" 'the certificate was renewed'
    must "$label: a revocation" on "$hub" revoke --agent "acme/$region/$region" --wait
    check "$label: the broker refuses the revoked agent" fails_with revoked recorded on "$host" whoami
}

# remove_site HUB HOST REGION: makes the host new. Its files stay for the search for the password.
remove_site() {
    stop_broker "$2"
    mv "$(state_of "$2")" "$(state_of "$3")-removed"
    mv "$(log_file "$2")" "$(log_file "$3")"
    on "$1" fabric remove broker "$3/b1" --yes
}

# start_hub HOST [OPTION…]
start_hub() {
    add_host "$1"
    must "$1: init" start_broker "$1" init --tenant acme "${@:2}"
    must "$1: a stream" eventually 20 on "$1" stream create events
}

# ── Only a proxy with a password

PASSWORD=s3cret-Pw_7
PROXY=${NETWORKS[ward]}.1:3128
name_hq "${NETWORKS[hq]}.2"
start_hub hq --host hq.example --single-port 443
add_host ward
must 'tinyproxy starts' start_tinyproxy 3128 $PASSWORD

must 'a token for an agent of the hub' token hq --agent acme/hq/visitor
VISITOR=$TOKEN
check 'a join without the password names status 407' fails_with 'wants a password \(status 407\)' on ward join "$VISITOR" --proxy "$PROXY"
check 'a join with a wrong password says so' fails_with 'refuses this user or password' \
    recorded on ward join "$VISITOR" --proxy "ann:x$PASSWORD@$PROXY"
check 'a join at a forbidden port names status 403' fails_with 'forbids hq.example:32020 \(status 403\)' \
    recorded on ward join "${VISITOR/:443,/:32020,}" --proxy "ann:$PASSWORD@$PROXY"

site_works tinyproxy hq ward ward tcp-proxy --proxy "http://ann:$PASSWORD@$PROXY/"

HOST_VARIABLES=("HTTPS_PROXY=http://ann:${PASSWORD/-/%2D}@$PROXY" NO_PROXY=.internal)
must 'an agent of the hub joins with HTTPS_PROXY' recorded on ward join "$VISITOR"
HOST_VARIABLES=()
check 'the join has printed its proxy' grep -F "Using the proxy http://ann@$PROXY from HTTPS_PROXY, except for .internal" "$RUN/printed"
check 'its context has the single port' same "$(context_field ward visitor server)" tls://hq.example:443
check 'its session passes the proxy, without the variable' connects_as acme/hq/visitor ward
show_all() { on ward context list --json && on ward context show && on ward context show --json && on ward status --json && on ward edges; }
must 'the commands that show settings' recorded show_all
check 'the password is in no log, output or setting' lacks_password $PASSWORD

if $SHORT_RUN; then
    summary
    exit
fi

# ── Obstacles of a running broker and of a client

restart_ward() { stop_broker ward && start_broker ward; }
PASSWORD_FILES=("$(state_of ward)/proxy.password" "$(context_field ward visitor proxy_password_file)")

say wrong | tee "${PASSWORD_FILES[@]}" >/dev/null
must 'the broker starts with a wrong password' restart_ward
check 'status names the password' eventually 20 status_says ward 'refuses this user or password'
check 'a client names the password' fails_with 'refuses this user or password' on ward whoami
printf '\xef\xbb\xbf%s\r\n' $PASSWORD | tee "${PASSWORD_FILES[@]}" >/dev/null
check 'the edge comes up when an editor of Windows has saved the right one' eventually 60 uses_transport ward tcp-proxy

new_ca "$GATE/device" 'Ward Inspection'
must 'a device with a certificate of its own' serve device 443 openssl s_server -www -accept 443 -cert "$GATE/device.pem" -key "$GATE/device.key"
name_hq 127.0.0.1
INSPECTED="issued by 'CN=Ward Inspection'.*inspects TLS.*No secret was sent"
must 'a token for a second agent' token hq --agent acme/hq/second
check 'a join names the inspecting device' fails_with "$INSPECTED" recorded on ward join "$TOKEN" --proxy "ann:$PASSWORD@$PROXY"
check 'a client names it' fails_with "$INSPECTED" recorded on ward whoami
check 'a renewal names it' fails_with "$INSPECTED" recorded on ward renew visitor --force
must 'the broker starts behind the device' restart_ward
has_edge_detail() { edge_field "$1" detail | grep -E -- "$2"; }
check "the edge's state names it" eventually 30 has_edge_detail ward "$INSPECTED"
stop_subscriber device
name_hq "${NETWORKS[hq]}.2"
check 'after the exemption, the edge comes up' eventually 60 uses_transport ward tcp-proxy
check 'the token is still unused' recorded on ward join "$TOKEN" --proxy "ann:$PASSWORD@$PROXY"

stop_subscriber tinyproxy-3128
check 'a client names a proxy that is down' fails_with "the proxy http://ann@$PROXY is out of reach" recorded on ward whoami
must 'the broker starts without its proxy' restart_ward
check "the edge's state names it, too" eventually 30 has_edge_detail ward 'is out of reach'
check 'the password is still in no log' lacks_password $PASSWORD
must 'the ward is removed' remove_site hq ward ward

# ── Other proxies

add_host clinic
PROXY=${NETWORKS[clinic]}.1
must 'tinyproxy starts without a password' start_tinyproxy 3129
site_works 'open tinyproxy' hq clinic east tcp-proxy --proxy "$PROXY:3129"
must 'the site is removed' remove_site hq clinic east

must 'Squid starts without a password' start_squid 3130
site_works 'open Squid' hq clinic south tcp-proxy --proxy "$PROXY:3130"
must 'the site is removed' remove_site hq clinic south
stop_subscriber squid-3130

PASSWORD='p@ss: w/rd%41'
say "$PASSWORD" >"$GATE/password"
must 'Squid starts with a password' start_squid 3131 "$PASSWORD"
must 'a token for Squid' token hq --agent acme/hq/third
check 'Squid wants a password' fails_with 'wants a password \(status 407\)' on clinic join "$TOKEN" --proxy "$PROXY:3131"
check 'Squid refuses a wrong one, which comes from a pipe' fails_with 'refuses this user or password \(status 407\)' \
    on clinic join "$TOKEN" --proxy "ann@$PROXY:3131" --proxy-password-file <(say wrong)
site_works Squid hq clinic west tcp-proxy --proxy "http://ann@$PROXY:3131" --proxy-password-file "$GATE/password"
check "Squid's password is in no log" lacks_password "$PASSWORD"
must 'the site is removed' remove_site hq clinic west

# ── A proxy behind a slow link with loss

netns_add ship
mkfifo "$GATE/link.in"
ip netns exec "$(netns gate)" python3 -m support.links tun --rtt 600 --loss 2 <"$GATE/link.in" >"$GATE/link.out" &
say "$!" >"$RUN/link.sub"
disown
exec 7>"$GATE/link.in"
must 'the link starts' wait_for 20 test -s "$GATE/link.out"
in_netns gate ip link set right netns "$(netns ship)"
in_netns gate ip addr add "${NETWORKS[ship]}.1/30" dev left
in_netns ship ip addr add "${NETWORKS[ship]}.2/30" dev right
in_netns gate ip link set left up
in_netns ship ip link set right up
say up >&7
site_works satellite hq ship sea tcp-proxy --proxy "${NETWORKS[ship]}.1:3129"
must 'a token for a distant agent of the hub' token hq --agent acme/hq/distant
must 'the distant agent joins' on ship join "$TOKEN" --proxy "${NETWORKS[ship]}.1:3129"

# A command waits only briefly for the renewal of a certificate that is due, but still valid.
renews_in_passing() {
    local file before HOST_VARIABLES
    shift_clock +70d
    file=$(context_field ship distant cert)
    before=$(<"$file")
    on ship whoami || true
    [ "$(<"$file")" != "$before" ]
}
check 'its session passes the link' connects_as acme/hq/distant ship
check 'a command renews a certificate that is due' eventually 30 renews_in_passing
must 'the ship is removed' remove_site hq ship sea
stop_subscriber link

# ── No proxy and no flag, but a firewall that drops UDP

start_hub lab --host "${NETWORKS[lab]}.2"
add_host plant
for host in lab plant; do in_netns $host ip route add 10.80.0.0/16 via "${NETWORKS[$host]}.1"; done
in_netns gate sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
in_netns gate ip rule add priority 10 iif to-plant ipproto tcp dport 32020 lookup main
in_netns gate ip rule add priority 11 iif to-plant blackhole
site_works 'dropped UDP' lab plant plant tcp
check 'the join has named the tunnel and the UDP port' log_has plant 'uses a tunnel over TCP: no answer from UDP port 32010'
must 'a token for an agent of the lab' token lab --agent acme/hq/blocked
check 'a join names a blocked port' fails_with 'a firewall blocks TCP port 443' on plant join "${TOKEN/:32020,/:443,}"

# ── An ingress that routes by server name, and refuses other names

start_hub far --host far.example --single-port 8443 --single-address far.example:443
cat >"$GATE/haproxy.cfg" <<END
global
    maxconn 100
defaults
    mode tcp
    timeout connect 10s
    timeout client 5m
    timeout server 5m
frontend outside
    bind :443
    tcp-request inspect-delay 10s
    tcp-request content accept if { req.ssl_hello_type 1 }
    use_backend glocal if { req.ssl_sni -i far.example }
backend glocal
    server far ${NETWORKS[far]}.2:8443
END
must 'HAProxy starts' serve haproxy 443 haproxy -db -f "$GATE/haproxy.cfg"
site_works HAProxy far clinic north tcp-proxy --proxy "$PROXY:3129"
must 'a token for an agent behind the ingress' token far --agent acme/hq/guest
must 'the agent joins' on clinic join "$TOKEN" --proxy "$PROXY:3129"
check 'a native session passes the ingress' connects_as acme/hq/guest clinic

# enrols_with_curl NAME: curl dials the ingress with this server name.
enrols_with_curl() {
    in_netns clinic curl --disable -fsS --noproxy '*' --insecure --pinnedpubkey "sha256//$PIN" --user "agent:$SECRET" \
        --resolve "$1:443:$PROXY" -H 'Content-Type: application/pkcs10' --data-binary "@$GATE/curl.csr" "${EST/far.example/$1}/simpleenroll" |
        base64 -d | openssl pkcs7 -inform DER -print_certs -noout | grep 'CN *= *curl'
}
must 'a token for curl' token far --agent acme/hq/curl
read_token "$TOKEN"
new_request "$GATE/curl"
is_refused() { ! "$@"; }
check 'the ingress refuses another server name' is_refused enrols_with_curl other.example
check 'curl enrols on the single port' enrols_with_curl far.example

summary
