#!/usr/bin/env bash
# Routes avoid slow, lossy and flapping links, ignore load, and leave a drained relay. tests/routes/cases.py has the cases.
#
# tier: complete
# needs: python node
# priority: 30
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/tests/routes_test.sh [--long] [--binary BROKER PATH]… [CASE…]

Each case starts a diamond of four brokers, a-b-d and a-c-d, whose edges lead over emulated links.

  --long     watches for ten minutes, and also checks the bounds on time and loss
  --binary   another binary for one of the brokers a, b, c and d, such as an earlier release

KEEP=1 keeps the logs.

Example: run/tests/routes_test.sh flapping
END
}

case ${1:-} in -h | --help) usage && exit 0 ;; esac
need_binary
"$REPO/tests/clients/install.sh" mqtt

temporary_mesh routes

export MESH_BIN MESH_DIR
checks "$REPO/tests/clients/mqtt/.venv/bin/python" -m routes "$@"
summary
