#!/usr/bin/env bash
# Applications observe the same on a random mesh as at one broker. tests/one_broker/scenes.py has what they do.
#
# tier: complete
# needs: python node
# options: --short
# priority: 30
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/tests/one_broker_test.sh [--short] [--seeds N] [--binary BROKER PATH]…

Each seed draws a mesh of four brokers, and a script for nats-py and Paho that ends with a rolling restart. The script runs on
the mesh and at one broker. A difference must be listed in docs/concepts/mesh.md.

  --short    fewer scenes, and only one restart
  --seeds    number of seeds, from TEST_SEED on (default: 1)
  --binary   another binary for one broker, such as an earlier release

KEEP=1 keeps the logs.

Example: run/tests/one_broker_test.sh --seeds 20
END
}

case ${1:-} in -h | --help) usage && exit 0 ;; esac
need_binary
"$REPO/tests/clients/install.sh" mqtt

temporary_mesh one-broker

export MESH_BIN MESH_DIR
checks "$REPO/tests/clients/mqtt/.venv/bin/python" -m one_broker "$@"
summary
