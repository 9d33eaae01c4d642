#!/usr/bin/env bash
# Random sequences of stream operations, against a broker and against nats-server 2.15. tests/differential runs and compares them.
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END_OF_USAGE'
usage: run/tests/streams_differential_test.sh [--seeds SEED|FIRST..END] [--minutes N] [--steps N,N…] [--patience SECONDS]

Each seed gives a sequence of about 40 steps. Answers, states and stored messages must be equal on both servers, except for the
differences in docs/STREAMS.md. Any other difference is shrunk to a few steps, and printed with the command that repeats it.

  --seeds     the seeds to run, without END (default: 0..3)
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
cat >"$MESH_DIR/plan.toml" <<'END_OF_PLAN'
fabric = "differential"
operator = "operator"
[[region]]
name = "global"
[[node]]
name = "global/broker"
role = "global"
hosts = ["127.0.0.1"]
nats_port = 0
[[tenant]]
id = "tenantA"
regions = ["global"]
[[agent]]
name = "alice"
region = "global"
tenant = "tenantA"
END_OF_PLAN
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric

if python3 -B "$REPO/tests/differential" --glocal "$MESH_BIN" --node "$MESH_DIR/nodes/global-broker/node.toml" \
    --url "tls://127.0.0.1:$(node_key global-broker nats_port)" --agent "$MESH_DIR/agents/tenantA/alice@global" \
    --nats-server "$NATS_SERVER" --directory "$MESH_DIR" "$@"; then
    pass 'streams behave as those of nats-server'
else
    fail 'streams behave as those of nats-server'
fi
summary
