#!/usr/bin/env bash
# 'glocal dev' starts, stops and refuses as documented, unmodified clients work at its ports, and the pytest fixture and the
# Node.js test of docs/develop/testing.md pass.
#
# tier: complete
# needs: python node mosquitto_pub faketime
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
need_binary

"$REPO/tests/clients/install.sh" python javascript >/dev/null
temporary_mesh dev
export MESH_BIN MESH_DIR
for module in command clients; do checks "$REPO/tests/clients/python/.venv/bin/python" -m "dev.$module"; done
summary
