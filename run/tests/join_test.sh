#!/usr/bin/env bash
# From the binary to a fabric, on three hosts in network namespaces of their own and with the default ports. Each host takes one command.
# Two organisations then exchange and store messages across two regions. One of them has its own CA from openssl.
#
#   hq      10.79.1.1   the controller, region hq
#   b1      10.79.1.2   a broker, region plant
#   press               agents in the region plant, and the CA of the tenant beta
#
# tier: complete
# needs: python openssl jq ip namespaces
# priority: 80
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/netns.sh
source "$REPO/run/lib/netns.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

need_netns
need_tool openssl
"$REPO/tests/clients/install.sh" python
temporary_hosts join
HOSTS_HAVE_NAMESPACES=true
HOSTS=(hq b1 press)
HQ=10.79.1.1
B1=10.79.1.2

for host in "${HOSTS[@]}"; do netns_add "$host"; done
netns_join hq b1 hq-b1 10.79.1
netns_join hq press hq-press 10.79.2
netns_join b1 press b1-press 10.79.3
in_netns press ip route add $HQ via 10.79.2.1
in_netns press ip route add $B1 via 10.79.3.1

# ── One command on each host, and one token for each

must 'hq: init' start_broker hq init --host $HQ --tenant acme
check 'init gives a running fabric and a context' connects_as acme/hq/admin hq

token() { TOKEN=$(on hq token create "$@"); }
must 'hq: a token for a broker' token --broker plant/b1 --host $B1 --tenants acme
must 'b1: join' start_broker b1 join "$TOKEN"
HTTP_VIA=(in_netns b1)
check 'a broker joins with one command, and its edge comes up' eventually 20 has_edges_up b1 1

must 'hq: a token for an agent' token --agent acme/plant/press-7
must 'press: join' join_with "$TOKEN" press
check 'an agent joins with one command' connects_as acme/plant/press-7 press
check 'its context leads to the broker of its region' same "$(on press whoami --json | jq -r .node)" plant/b1

# ── Messages of acme

# exchanges TENANT [OPTION…]: the agents at hq and press of this tenant talk, and share a stream.
exchanges() {
    local tenant=$1
    shift
    must "$tenant: a responder at hq" listen "$tenant-echo" hq reply echo --echo "$@"
    must "$tenant: a subscriber at press" listen "$tenant" press sub 'orders.>' "$@"
    check "$tenant: a request from plant is answered at hq" eventually 20 gets_echo press "$@"
    check "$tenant: a message from hq arrives at plant" eventually 20 arrives "$tenant" hq "$@"
    check "$tenant: hq makes a stream" eventually 20 on hq stream create events "$@"
    check "$tenant: plant stores a message" eventually 20 on press stream put events.new "from $tenant" --id first "$@"
    check "$tenant: hq reads this message, and no other" same "$(on hq stream get events --raw "$@")" "from $tenant"
}

# arrives TENANT HOST [OPTION…]
arrives() {
    on "$2" pub orders.new "for $1" "${@:3}" && poll_for 1 grep -qxF "orders.new for $1" "$MESH_DIR/run/$1.out"
}

exchanges acme

nats_client() {
    in_netns press timeout "$CLIENT_SECONDS_MAX" "$REPO/tests/clients/python/.venv/bin/python" "$REPO/tests/join/nats_agent.py" \
        "$(joined press nats)" "$(joined press root)" "$(joined press cert)" "$(joined press key)"
}
check 'nats-py gets an answer and stores a message, with the files and the address that join has printed' nats_client
check 'hq reads the message of nats-py' same "$(on hq stream get events 2 --raw)" 'from nats-py'

# ── The tenant beta has its own CA. Only certificates and requests travel between hosts.

CA=$(home_of press)/beta-ca
new_ca "$CA" 'beta CA'
cp "$CA.pem" "$(home_of hq)"
add_beta() { on hq fabric add tenant beta --regions hq,plant --ca beta-ca.pem --yes --json >"$MESH_DIR/run/beta.json"; }
must 'hq: fabric add tenant --ca' add_beta
check 'the command names both brokers' same "$(jq -c '.confirmed + .pending | sort' "$MESH_DIR/run/beta.json")" '["hq/broker","plant/b1"]'

# beta_agent HOST REGION BROKER
beta_agent() {
    local base
    base=$(home_of "$1")/beta
    new_request "$base" "/O=beta/OU=$2/CN=$1"
    sign_request "$CA" "$base"
    cp "$(joined press root)" "$base-root.pem"
    on "$1" context add beta --server "$3:32010" --root "$base-root.pem" --cert "$base.pem" --key "$base.key"
}
must 'a context of beta at hq' beta_agent hq hq $HQ
must 'a context of beta at press' beta_agent press plant $B1
check "hq admits a certificate of beta's CA" eventually 20 connects_as beta/hq/hq hq --context beta
check "b1 admits a certificate of beta's CA" eventually 20 connects_as beta/plant/press press --context beta
exchanges beta --context beta
for tenant in acme beta; do
    check "the subscriber of $tenant has got only messages of $tenant" same "$(received $tenant | sort -u)" "orders.new for $tenant"
done

# ── No edge carries the tenant gamma, so b1 gets its section only from the controller.

must 'hq: fabric add tenant in one region' on hq fabric add tenant gamma --regions plant
must 'press: join as gamma' join_agent gamma/plant/meter press --name gamma
check 'b1 admits a tenant without edges' eventually 20 connects_as gamma/plant/meter press --context gamma
must 'gamma: a subscriber' listen gamma press sub 'orders.>' --context gamma
check 'the tenant without edges exchanges messages' eventually 20 arrives gamma press --context gamma
check 'the edge carries only acme and beta' metric_is b1 2 glocal_edge_tenants

# ── Private keys

key_files() { grep -rlI -- 'PRIVATE KEY-----' "$(home_of "$1")" "$(state_of "$1")" "$(log_file "$1")" 2>/dev/null || true; }

# Prints a digest of the public key for each private key of the host. OpenSSL 3.0 cannot read the bundle key, so its file counts.
keys_of() {
    local file
    key_files "$1" | while read -r file; do { openssl pkey -in "$file" -pubout 2>/dev/null || cat "$file"; } | sha256sum; done | sort -u
}

for host in "${HOSTS[@]}"; do keys_of "$host" >"$MESH_DIR/run/$host.keys"; done
check 'hq has the keys of the root, the CAs, the bundle, its broker and its agents' test "$(wc -l <"$MESH_DIR/run/hq.keys")" -ge 7
check "b1 has one key, so it can issue nothing" same "$(wc -l <"$MESH_DIR/run/b1.keys")" 1
check "press has the keys of three agents and of beta's CA" same "$(wc -l <"$MESH_DIR/run/press.keys")" 4
check 'no private key is on two hosts' same "$(sort "$MESH_DIR"/run/*.keys | uniq -d)" ''
modes() { for host in "${HOSTS[@]}"; do key_files "$host"; done | xargs -d '\n' stat -c %a | sort -u; }
check 'only their owner can read the keys' same "$(modes)" 600

summary
