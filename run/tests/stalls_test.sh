#!/usr/bin/env bash
# A broker that freezes, a link that is cut for seconds, and a clean stop only delay messages. tests/slow/stalls.py has the cases.
#
# tier: complete
# needs: python
# options: --short
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/tests/stalls_test.sh [--short] [--seeds FIRST..LAST] [CASE…]

Each case has brokers of its own. All cases run in parallel, for about a minute.

  CASE       freeze cut first_jobs acknowledgements subscriber stuck_member origin tele restarts home unseen_restart download tls_first
  --seeds    in place of the cases, random freezes, cuts and stops, four seeds at a time
  --short    a smaller download, and no bounds on speed

CHECK_BOUNDS=0 also leaves out the bounds on speed. KEEP=1 keeps the logs and metrics.

Example: run/tests/stalls_test.sh --seeds 1..20
END
}

case ${1:-} in -h | --help) usage && exit 0 ;; esac
need_binary
"$REPO/tests/clients/install.sh" python

temporary_mesh stalls

export MESH_BIN MESH_DIR
checks "$REPO/tests/clients/python/.venv/bin/python" -m slow.stalls "$@"
summary
