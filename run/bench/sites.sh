#!/usr/bin/env bash
# Copies from a site to its home over 100 Mbit/s and 40 ms, beside a nats-server with a leaf on the same link. Ends with lines
# "goal <name> <measured> <bound> ok|short"; fails when one is short.
set -euo pipefail
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# A binary that is named is taken as it is.
NEEDS_BUILD=true
[ -z "${MESH_BIN:-}" ] || NEEDS_BUILD=false
# shellcheck source=run/lib.sh
source "$HERE/../lib.sh"
# shellcheck source=run/lib/netns.sh
source "$HERE/../lib/netns.sh"
# shellcheck source=run/bench/peers/brokers-lib.sh
source "$HERE/peers/brokers-lib.sh"
# shellcheck source=run/bench/fairness/link-lib.sh
source "$HERE/fairness/link-lib.sh"

usage() {
    cat <<'END'
usage: run/bench/sites.sh [--part NAME]… [--broker glocal|nats]… [--messages N] [--cut SECONDS] [--sources N] [--seconds N]

Needs root, 5 GiB in TMPDIR, and about 7 minutes.

  --part NAME     only these; by default all of:
                    idle      the home's processor time with and without idle sources
                    resume    the time from the bridge to the first copied message, after a cut
                    backlog   the share of the link that a catch-up fills, another tenant's p99 meanwhile, and the memory of both
                              ends; first for a tenth of the messages, to see if memory grows with them
                  or only, because nats-server then syncs each message:
                    writes    the commits and bytes that a site writes for lone readings; 20 minutes for each interval
  --interval N    writes: seconds between two readings; may be repeated; 1 and 10
  --broker NAME   only this one
  --messages N    messages of 1 KiB in the backlog; 1000000
  --cut SECONDS   length of the cut; 30
  --sources N     idle sources, each of a stream of its own; 100
  --seconds N     length of each measurement of an idle home or link; 10. For writes, 1210, so that it includes a checkpoint

examples:
  run/bench/sites.sh
  run/bench/sites.sh --part backlog --broker glocal --messages 200000

MESH_BIN names another binary than the one that this script builds. KEEP=1 keeps the logs.
END
}

PARTS=() BROKERS=() OPTIONS=()
while [ $# -gt 0 ]; do
    case $1:${2:-} in
        --part:idle | --part:resume | --part:backlog | --part:writes) PARTS+=("$2") && shift ;;
        --broker:glocal | --broker:nats) BROKERS+=("$2") && shift ;;
        --messages:[1-9]* | --cut:[1-9]* | --sources:[1-9]* | --seconds:[1-9]* | --interval:[1-9]*) OPTIONS+=("$1" "$2") && shift ;;
        -h:* | --help:*) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
[ ${#PARTS[@]} -gt 0 ] || PARTS=(idle resume backlog)
NATS_SYNC=''
if [[ ${PARTS[*]} == *writes* ]]; then
    [ "${PARTS[*]}" = writes ] || die "the part 'writes' runs only alone"
    NATS_SYNC=', sync_interval: always' OPTIONS=(--seconds 1210 "${OPTIONS[@]}")
fi
[ ${#BROKERS[@]} -gt 0 ] || BROKERS=(glocal nats)
need_netns
if $NEEDS_BUILD; then (cd "$REPO" && cargo build --release --quiet --locked --bin glocal); fi
need_binary
"$REPO/tests/clients/install.sh" python >/dev/null

VIA=netns
# /tmp is often in memory, where nothing counts as written.
MESH_DIR=$(mktemp -d "${TMPDIR:-/var/tmp}/glocal-sites.XXXXXX")
WORK=$MESH_DIR NODE=$MESH_DIR/nodes/left-hub
CHILDREN=()
finish() {
    stop_brokers
    end_children "${CHILDREN[@]}"
    link_close
    if [ -n "${KEEP:-}" ]; then say "logs are kept in $MESH_DIR" >&2; else rm -rf "$MESH_DIR"; fi
}
trap finish EXIT
trap 'exit 130' INT TERM

# The home is on the left, and the site on the right. The namespaces are new, so all ports are free.
broker_in() { BROKER_IN=(exec_in "$1") BROKER_HOST=${HOST[$1]}; }

# plan_node NAME ROLE SIDE
plan_node() {
    printf '[[node]]\nname = "%s/%s"\nrole = "%s"\nlisten = "0.0.0.0"\nnats_port = 4222\nops_listen = "%s:32080"\n' "$3" "$1" "$2" "${HOST[$3]}"
    printf 'hosts = ["%s", "%s", "%s", "%s"]\n' "${HOST[@]}" "${LINK_HOST[@]}"
}

print_plan() {
    local tenant
    printf 'fabric = "sites"\noperator = "operator"\n[[region]]\nname = "left"\n[[region]]\nname = "right"\n'
    plan_node hub global left
    plan_node plant region right
    printf '[[edge]]\nname = "link"\ndial = "right/plant"\naccept = "left/hub"\naddress = "%s:32010"\ntenants = ["*"]\n' "${LINK_HOST[left]}"
    for tenant in other acme; do
        printf '[[agent]]\nname = "app"\nregion = "left"\ntenant = "%s"\n' "$tenant"
        printf '[[tenant]]\nid = "%s"\nregions = ["left", "right"]\n' "$tenant"
    done
    printf 'home = "left/hub"\nstream_bytes = "100 GiB"\n'
    [[ ${BROKERS[*]} != *glocal* ]] || printf '[[tenant.site]]\nname = "plant"\nbroker = "right/plant"\nstream_bytes = "100 GiB"\n'
}

# The functions that start a pair add NAME,PID-OF-THE-HOME,PID-OF-THE-SITE to PAIRS.
PAIRS=()
start_glocal_pair() {
    local node pair=glocal
    for node in left-hub right-plant; do
        broker_in "${node%-*}"
        broker "$WORK/$node.log" "$MESH_BIN" run -c "$MESH_DIR/nodes/$node/node.toml"
        pair+=,$BROKER_PID
    done
    wait_for 30 bridged right-plant || did_not_start glocal "$WORK/right-plant.log"
    PAIRS+=("$pair")
}

# nats_config DOMAIN LEAFNODES: each tenant is an account, with a leaf connection of its own. Without frequent pings, a leaf would
# notice a cut only after minutes.
nats_config() {
    cat <<END
http: "$BROKER_HOST:8222"
ping_interval: "2s"
jetstream { domain: $1, store_dir: "$WORK/nats-$1"$NATS_SYNC }
accounts {
    acme { jetstream: enabled, users: [{ user: acme, password: acme }] }
    other { users: [{ user: other, password: other }] }
}
leafnodes { $2 }
END
}

start_nats_pair() {
    local tenant remotes='' home
    install_peers nats-2.15
    [ ${#LEFT_OUT[@]} -eq 0 ] || die "${LEFT_OUT[0]}"
    broker_in left
    nats_broker nats home nats-2.15 4223 < <(nats_config home "compression: off, listen: \"${LINK_HOST[left]}:7422\", $(nats_tls)")
    home=$BROKER_PID
    for tenant in acme other; do
        remotes+="{ compression: off, account: $tenant, url: \"tls://$tenant:$tenant@${LINK_HOST[left]}:7422\", $(nats_tls | sed 's/, verify: true//') }"$'\n'
    done
    broker_in right
    nats_broker nats plant nats-2.15 4223 < <(nats_config plant "remotes: [ $remotes ]")
    PAIRS+=("nats,$home,$BROKER_PID")
}

link_open
spoil_link cubic --rate 100 --rtt 40
print_plan >"$MESH_DIR/fabric.toml"
make_fabric
for name in "${BROKERS[@]}"; do "start_${name}_pair"; done
in_place load "$REPO/tests/clients/python/.venv/bin/python" -B "$REPO/tests/bench/sites.py" --directory "$MESH_DIR" --home "${HOST[left]}" \
    --site "${HOST[right]}" --link-pid "${CHILDREN[0]}" --pairs "${PAIRS[@]}" --parts "${PARTS[@]}" "${OPTIONS[@]}"
touch "$MESH_DIR/goals"
while read -r name measured how bound; do goal "$name" "$measured" "$how" "$bound"; done <"$MESH_DIR/goals"
[ "$SHORT" -eq 0 ]
