#!/usr/bin/env bash
# A broker and a client of 0.6.0 work throughout the overlap of 'rekey --root'. tests/upgrade/run.sh calls it.
#
#   tests/upgrade/rekey.sh EARLIER_BINARY      MESH_BIN names today's
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../run/lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

EARLIER=$(realpath "${1:?'usage: tests/upgrade/rekey.sh EARLIER_BINARY'}")
temporary_hosts upgrade-rekey
# shellcheck source=run/lib/rekey.sh
source "$REPO/run/lib/rekey.sh"

# earlier COMMAND…: runs a helper with the earlier release.
earlier() { MESH_BIN=$EARLIER "$@"; }

must 'the earlier release makes the fabric' earlier start_controller acme
must 'its broker joins' earlier join_broker plant/b1 acme
must 'its client joins' earlier join_agent acme/plant/old old
cp -a "$(keys_of hq)" "$MESH_DIR/admin"
stop_broker hq
must 'the controller is upgraded' start_broker hq
must "a client of today's release joins" eventually 90 join_agent acme/plant/new new
must 'a responder at the hub' listen echo hq reply echo --echo
take_root_key_away

must 'the rekey begins' on hq "${REKEY_ROOT[@]}"
check 'the earlier broker takes the bundle' eventually 20 earlier has_epoch b1 2
check 'the earlier client gets an answer across the edge' eventually 30 earlier gets_echo old
check "today's client follows" renewal_is new renewed
check 'the earlier broker admits its new certificate' eventually 30 gets_echo new
check 'the earlier client renews' earlier renewal_is old renewed --force
check 'and gets an answer' earlier gets_echo old
check 'a client of the earlier release joins' earlier join_with "$(agent_token acme/plant/late)" late
check 'and gets an answer' earlier gets_echo late
check 'a broker of the earlier release joins' earlier start_broker b2 join "$(broker_token plant/b2 acme)"
check 'its edge comes up' eventually 30 has_edges_up b2 1
stop_broker b1
check 'the earlier broker starts again' earlier start_broker b1
check 'a revocation reaches it' on hq revoke --agent acme/plant/late --wait
check 'all that lack the new root are behind' behind_are plant/b1 plant/b2 acme/plant/old
check 'the end is refused' fails_with 'plant/b1' on hq fabric rekey --finish

for host in b1 b2; do
    stop_broker "$host"
    must "$host is upgraded" start_broker "$host"
done
check 'the upgraded client follows' renewal_is old renewed
check 'nobody is behind' eventually 30 behind_are
check 'the overlap ends' on hq fabric rekey --finish --wait
check 'the client gets an answer' eventually 30 gets_echo old
check "the administrator of the earlier release's init is not renewed" fails_with 'has lain on the controller' \
    on late whoami --server "127.0.0.1:$(node_key hq broker_port)" --root "$MESH_DIR/admin/root.pem" \
    --cert "$MESH_DIR/admin/agent.pem" --key "$MESH_DIR/admin/agent.key"
summary
