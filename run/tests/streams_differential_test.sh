#!/usr/bin/env bash
# Random sequences of stream operations, against a broker and against nats-server 2.15. tests/differential runs and compares them.
#
# tier: complete
# needs: python openssl
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/postgres.sh
source "$REPO/run/lib/postgres.sh"

usage() {
    cat <<'END_OF_USAGE'
usage: run/tests/streams_differential_test.sh [--cell] [--lone] [--site] [--seeds SEED|FIRST..END] [--family pull|push|settings|copies]…
                                              [--minutes N] [--steps N,N…] [--patience SECONDS]

Each seed gives a sequence of about 40 steps for each family. Answers, states, deliveries and stored messages must be equal on both
servers, except for the differences in docs/reference/jetstream.md. Any other difference is shrunk to a few steps, and printed with the command
that repeats it.

  --cell      the home is a cell on PostgreSQL, so each restart is a takeover
  --lone      the home is the only running broker, and all clients connect to it
  --site      the store is a site, which clients name as their domain. Not with --cell or --lone
  --seeds     the seeds to run, without END (default: 0..3)
  --family    pull: limits, schedules, pulls and acknowledgements, with the client at the home
              push: push consumers, buckets, time to live and batched gets, with the client in another region
              settings: republish, transforms, batches, counters, priority groups, cron and advisories
              copies: with --site; sources, mirrors and domains, against a nats-server with a leaf (default: all)
  --minutes   begin no seed after this time
  --steps     run only these steps of each seed, and do not shrink
  --patience  time for a missing answer or an unequal state, until it counts as a difference (default: 20)

Example: run/tests/streams_differential_test.sh --seeds 100..400 --minutes 10

MESH_BIN names another binary than target/release/glocal.
END_OF_USAGE
}

case ${1:-} in -h | --help) usage && exit 0 ;; esac
need_binary
need_tool openssl
IFS=$'\t' read -r _ version NATS_SERVER < <("$REPO/run/bench/peers/install.sh" nats-2.15)
[ "$version" != - ] || die "nats-server 2.15 is missing: $NATS_SERVER"

temporary_mesh differential
HOME_IN_PLAN='"global/broker"'
STORE_KEYS=
if [[ " $* " == *' --cell '* ]]; then
    trap 'end_test postgres_stop "$MESH_DIR/db" immediate' EXIT
    postgres_create "$MESH_DIR/db" 'fsync = off'
    HOME_IN_PLAN="[$HOME_IN_PLAN]"
    STORE_KEYS=$(postgres_keys "$MESH_DIR/db")
fi
SITES=
if [[ " $* " == *' --site '* ]]; then
    [[ " $* " != *' --'@(cell|lone)' '* ]] || { usage >&2 && exit 2; }
    HOME_IN_PLAN='"far/broker"'
    SITES=$'[[tenant.site]]\nname = "plant"\nbroker = "global/broker"'
fi
cat >"$MESH_DIR/plan.toml" <<END_OF_PLAN
fabric = "differential"
operator = "operator"
[[region]]
name = "global"
[[region]]
name = "far"
[[node]]
name = "global/broker"
role = "global"
hosts = ["127.0.0.1"]
nats_port = 0
$STORE_KEYS
[[node]]
name = "far/broker"
role = "region"
hosts = ["127.0.0.1"]
nats_port = 0
[[edge]]
name = "global-far"
dial = "far/broker"
accept = "global/broker"
tenants = ["*"]
[[tenant]]
id = "tenantA"
regions = ["global", "far"]
home = $HOME_IN_PLAN
$SITES
[[agent]]
name = "alice"
region = "global"
tenant = "tenantA"
END_OF_PLAN
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric
if [ -n "$STORE_KEYS" ]; then check 'the cell is set up' "$MESH_BIN" stream init -c "$MESH_DIR/nodes/global-broker/node.toml"; fi
FAR=far-broker
ARGUMENTS=()
for argument in "$@"; do
    if [ "$argument" = --lone ]; then FAR=global-broker; else ARGUMENTS+=("$argument"); fi
done
[ $FAR = global-broker ] || { start_node $FAR && await_node $FAR; }

if python3 -B "$REPO/tests/differential" --glocal "$MESH_BIN" --node "$MESH_DIR/nodes/global-broker/node.toml" \
    --url "tls://127.0.0.1:$(node_key global-broker nats_port)" --agent "$MESH_DIR/agents/tenantA/alice@global" \
    --far-url "tls://127.0.0.1:$(node_key $FAR nats_port)" --nats-server "$NATS_SERVER" --directory "$MESH_DIR" "${ARGUMENTS[@]}"; then
    pass 'streams behave as those of nats-server'
else
    fail 'streams behave as those of nats-server'
fi
summary
