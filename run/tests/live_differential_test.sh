#!/usr/bin/env bash
# Subscribers that pause, and bursts over a slow link, lose nothing that nats-server 2.15 delivers. tests/slow/stress.py has the cases.
#
# tier: complete
# needs: python
# options: --short
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/tests/live_differential_test.sh [--short] [CASE…]

Each case runs on three brokers, and on three nats-servers with leaf connections. All cases run in parallel, for about 90 s.

  CASE       pause burst mixed overflow busy clogged
  --short    by default only the first four cases, which take about 40 s

TEST_SEED chooses the pauses and bursts of 'mixed'. KEEP=1 keeps the logs.
END
}

case ${1:-} in -h | --help) usage && exit 0 ;; esac
need_binary
"$REPO/tests/clients/install.sh" python
IFS=$'\t' read -r _ version NATS_SERVER_BIN < <("$REPO/run/bench/peers/install.sh" nats-2.15)
[ "$version" != - ] || die "nats-server 2.15 is missing: $NATS_SERVER_BIN"

temporary_mesh live

# A broker that a busy machine stalls must keep its bridges. All other settings have their defaults.
export MESH_BIN MESH_DIR NATS_SERVER_BIN GLOCAL_BRIDGE_GRACE_MS=8000
checks "$REPO/tests/clients/python/.venv/bin/python" -m slow.stress "$@"
summary
