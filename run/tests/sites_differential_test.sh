#!/usr/bin/env bash
# The differential test at a site: its streams against one nats-server, and its sources and mirrors against one with a leaf.
# Options are those of streams_differential_test.sh. Three seeds give a source, a mirrored bucket and a mirror.
#
# tier: complete
# needs: python openssl
set -euo pipefail
[ $# -gt 0 ] || set -- --seeds 0..3 --family copies --family push
exec "$(dirname "${BASH_SOURCE[0]}")/streams_differential_test.sh" --site "$@"
