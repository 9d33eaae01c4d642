#!/usr/bin/env bash
# A broker and a client of 0.7.0 follow a 'rekey --root' of today's controller, and accept its chains. tests/upgrade/run.sh calls it.
#
#   tests/upgrade/chain.sh EARLIER_BINARY      MESH_BIN names today's
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../run/lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

EARLIER=$(realpath "${1:?'usage: tests/upgrade/chain.sh EARLIER_BINARY'}")
temporary_hosts upgrade-chain
# shellcheck source=run/lib/rekey.sh
source "$REPO/run/lib/rekey.sh"

# earlier COMMAND…: runs a helper with the earlier release.
earlier() { MESH_BIN=$EARLIER "$@"; }

must 'the earlier release makes the fabric' earlier start_controller acme
must 'its broker joins' earlier join_broker plant/b1 acme
must 'its client joins' earlier join_agent acme/plant/old old
stop_broker hq
must 'the controller is upgraded' start_broker hq
must "a client of today's release joins" eventually 90 join_agent acme/plant/new new
must 'a responder at the hub' listen echo hq reply echo --echo
take_root_key_away

must 'the rekey begins' on hq "${REKEY_ROOT[@]}"
check 'the earlier broker takes the bundle' eventually 20 earlier has_epoch b1 2
check "today's client follows" renewal_is new renewed
check 'the earlier broker admits its new chain' eventually 30 gets_echo new
check 'the earlier client follows' earlier renewal_is old renewed
check 'and gets an answer' eventually 30 earlier gets_echo old
check 'nobody is behind' eventually 60 behind_are
check 'the overlap ends' on hq fabric rekey --finish --wait
stop_broker b1
check 'the earlier broker starts with its new chain' earlier start_broker b1
check "today's client gets an answer across the edge" eventually 30 gets_echo new
check 'and so does the earlier one' earlier gets_echo old
summary
