#!/usr/bin/env bash
# A tenant's share of a slow edge anywhere in a chain of four brokers, beside leaves of nats-server. Ends with lines
# "goal <name> <measured> <bound> ok|short"; fails when one is short. tests/slow has the loads. With 'star', it runs
# tiers/star.sh instead, in which all edges of a hub share one line.
set -euo pipefail
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# A binary that is named is taken as it is.
NEEDS_BUILD=true
[ -z "${MESH_BIN:-}" ] || NEEDS_BUILD=false
# shellcheck source=run/lib.sh
source "$HERE/../lib.sh"

usage() {
    cat <<'END'
usage: run/bench/tiers.sh [--rate NAME…] [--edge NAME…] [--method NAME…] [--load NAME…] [--seconds N] [--jobs N]
       run/bench/tiers.sh star [OPTION…]     a hub whose edges share one line; see 'run/bench/tiers.sh star --help'

Brokers form the chain region – global – global – region. One edge is slow, and another tenant of the same weight floods it.
Each load must get 80 % of its fair share after framing, and at most 2 % of its payload may be sent again. Each case has
brokers of its own. Needs root, a quiet machine, and about 20 minutes. Each filter has all its values by default.

  --rate      64k, 1M, 20M              bits per second of the slow edge, which has a round trip of 40 ms
  --edge      first, middle, last       its position, in the direction of the data
  --method    rate                      the brokers shape the edge with the setting 'rate'
              link                      only the link is slow
              nats                      the same link between leaves of nats-server; without goals
  --load      live, tele, ctrl, bulk    messages of 1 kB in this class
              mqtt                      QoS 1 from a site to a stored session at the home; each message counts twice
              replication               the home catches up with the backlog of a site
              pull                      'glocal stream pull --ack' at the far end
              put, get                  'glocal object put' and 'get' at the far end
              stall, drop               'bulk' after a stall of 3 s, and after the rate has dropped to a tenth
  --seconds   time that a transfer needs at its share; 50, 15 and 6 for the three rates
  --jobs      cases at a time; 38, 12 and 1

examples:
  run/bench/tiers.sh
  run/bench/tiers.sh --rate 1M --edge last --method link --load bulk get

MESH_BIN names another binary than the one that this script builds. KEEP=1 keeps the logs and metrics of each case.
END
}

case ${1:-} in
    -h | --help) usage && exit 0 ;;
    star) exec "$HERE/tiers/star.sh" "${@:2}" ;;
esac
need_netns
if $NEEDS_BUILD; then (cd "$REPO" && cargo build --release --quiet --locked --bin glocal); fi
need_binary
"$REPO/tests/clients/install.sh" python >/dev/null
if [[ $* != *--method* || $* == *nats* ]]; then
    NATS_SERVER_BIN=$("$HERE/peers/install.sh" nats-2.15 | cut -f 3)
    [ -x "$NATS_SERVER_BIN" ] || die "$NATS_SERVER_BIN" 'leave nats-server out with --method rate link'
fi

temporary_mesh tiers
# Hundreds of processes import the same modules, so they share their bytecode.
export MESH_BIN MESH_DIR NATS_SERVER_BIN PYTHONDONTWRITEBYTECODE='' PYTHONPYCACHEPREFIX=$MESH_DIR/bytecode
"$REPO/tests/clients/python/.venv/bin/python" -m slow.tiers "$@"
while read -r name measured how bound; do goal "$name" "$measured" "$how" "$bound"; done <"$MESH_DIR/goals"
[ "$SHORT" -eq 0 ]
