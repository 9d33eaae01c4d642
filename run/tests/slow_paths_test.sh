#!/usr/bin/env bash
# Transfers over a slow edge behind a relay arrive once and in order, at their share. tests/slow/cases.py has the cases.
#
# tier: complete
# needs: python
# options: --short
# priority: 30
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/tests/slow_paths_test.sh [--short] [CASE…]

Brokers form the chain a – relay – b, and the last edge is slow. Each case has brokers of its own, and all run in parallel,
for about two minutes.

  CASE       share large mqtt pull local get origins stall reverse backlog publishers overtake frozen status
  --short    small transfers, without bounds on speed; by default only the first six cases

CHECK_BOUNDS=0 also leaves out the bounds on speed. KEEP=1 keeps the logs and metrics.

Example: run/tests/slow_paths_test.sh --short share
END
}

case ${1:-} in -h | --help) usage && exit 0 ;; esac
need_binary
"$REPO/tests/clients/install.sh" python

temporary_mesh slow

export MESH_BIN MESH_DIR
checks "$REPO/tests/clients/python/.venv/bin/python" -m slow.cases "$@"
summary
