#!/usr/bin/env bash
# The README's Python program works at 'glocal dev'. tests/it/docs.rs runs only the README's console blocks, whose prompts
# would keep a reader from pasting the program.
#
# tier: complete
# needs: python jq
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
need_binary

"$REPO/tests/clients/install.sh" python >/dev/null
temporary_mesh readme
"$MESH_BIN" dev --port 0 --json >"$MESH_DIR/urls.json" &
DEV_PID=$!
stop_dev() { kill "$DEV_PID" && wait "$DEV_PID"; }
trap 'end_test stop_dev' EXIT
wait_for 20 grep -q '}$' "$MESH_DIR/urls.json" || die 'glocal dev did not start'

PROGRAM=$MESH_DIR/hello.py
URL=$(jq -r .tenants.main.nats "$MESH_DIR/urls.json")
sed -e '1,/^```python$/d' -e '/^```$/,$d' -e "s|nats://127.0.0.1:4222|$URL|" "$REPO/README.md" >"$PROGRAM"
grep -qF "$URL" "$PROGRAM" || die "the README's program does not use the default address of glocal dev"
PRINTED=$("$REPO/tests/clients/python/.venv/bin/python" "$PROGRAM")
check 'the program prints its message' test "$PRINTED" = 'one coffee'
summary
