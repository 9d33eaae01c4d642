#!/usr/bin/env bash
# No command, flag, key, --json field, metric or route of the last release is missing without an upgrade step.
#
# tier: default
# needs: python openssl
# priority: 60
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

need_binary
python3 "$REPO/tests/upgrade/names.py" check "$MESH_BIN"
