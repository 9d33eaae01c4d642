#!/usr/bin/env bash
# The controller's status and page name each site that is cut off or full on their first screens, and 'status --check' follows.
#
# tier: complete
# needs: node node_20 chromium jq
# options: --short
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() {
    cat <<'END'
usage: run/tests/status_test.sh [--short]

Runs 100 sites, of which seven are cut off, and one with a metered edge is full (10 min).

  --short   runs three sites, of which one is cut off, and does not wait until it is silent
END
}

case $* in
    '') SITES=100 CUT=7 ;;
    --short) SITES=3 CUT=1 ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
# A refused client must show at the controller within this time.
REPORT_SECONDS_MAX=120

temporary_hosts status
BROWSER=$REPO/tests/clients/browser
"$BROWSER/install.sh" >/dev/null
CHROMIUM=$(command -v chromium || command -v chromium-browser || command -v google-chrome)
FULL=full/full
LOST=()
for ((site = 1; site <= CUT; site++)); do LOST+=("s$site/b$site"); done

# A frozen broker sends nothing and answers nothing, as one behind a cut.
signal_lost() {
    local broker
    for broker in "${LOST[@]}"; do kill "-$1" "$(<"$(broker_file "${broker#*/}")")" || true; done
}

# begins_with LINE: the first line of the controller's status.
begins_with() { same "$(on hq status | sed -n 1p)" "$1"; }

# first_screen_names BROKER…: each is in a critical line among the first 25.
first_screen_names() {
    local broker lines
    lines=$(on hq status | sed -n '1,25{/^critical: /p}')
    say "$lines"
    for broker in "$@"; do grep -qE -- "$broker([ ,;.]|$)" <<<"$lines" || return 1; done
}

# put_at_full STREAM BYTES: a client of that site stores a message there.
put_at_full() { head -c "$2" /dev/zero | on press stream put "$1" --server "127.0.0.1:$(node_key full broker_port)"; }

# Only 'readings' may get a refusal. The site can report its problem at once, with the streams that it has refused so far.
fill() {
    for _ in 1 2 3; do put_at_full files 30000 || return 1; done
    ! put_at_full readings 30000
}

must 'the controller starts' start_controller acme
must 'it reports outages at once' on hq fabric away --grace-period 0
must 'it gets a stream for all sites' eventually 20 on hq stream create readings --at-sites
must 'a metered site joins' join_broker $FULL acme --site --metered --stream-bytes 100KiB
for ((site = 1; site < SITES; site++)); do must "site $site joins" join_broker "s$site/b$site" acme --site; done
must 'a client joins' join_agent acme/full/press press
must 'all sites have the stream' on hq stream create readings --at-sites --update --wait 5m
must 'the metered site gets a second one' on hq stream create files --site full
ALL=$((SITES + 1))
check 'all brokers are ok' eventually 120 begins_with "$ALL brokers: $ALL ok"
check 'the check passes' eventually 20 on hq status --check

must 'the second stream fills the quota of that site' fill
began=$SECONDS
check 'the controller names the site' eventually $REPORT_SECONDS_MAX first_screen_names $FULL
say "      after $((SECONDS - began)) s"
check 'the check fails, and names the client' fails_with "$FULL reports: site full of acme refuses messages of readings, for full/press" on hq status --check
check "the tenant's status has the site's problem, too" grep "^critical: $FULL reports: " <<<"$(on hq status --tenant acme)"

trap 'signal_lost CONT; end_hosts' EXIT
signal_lost STOP
check 'the first 25 lines name the lost sites and the full one' eventually $REPORT_SECONDS_MAX first_screen_names "${LOST[@]}" $FULL
if [ "$SITES" -gt 3 ]; then
    check 'the lost sites become silent, and no other site suffers' eventually 180 begins_with "$ALL brokers: $((ALL - CUT - 1)) ok, $CUT silent, 1 critical"
    check 'the first 25 lines still name all' first_screen_names "${LOST[@]}" $FULL
    check 'healthy brokers are only counted' same "$(on hq status | grep -c 's50/b50')" 0
    check '--all lists them' same "$(on hq status --all | grep -c '^s50/b50.ok')" 1
    on hq status | sed -n '1,25s/^/      /p'
else
    check 'a site without a bridge is not ok' fails_with "^${LOST[0]}.(cut-off|silent)" on hq status --check
fi
checks node "$BROWSER/page-first-screen.js" --binary "$MESH_BIN" --state "$(state_of hq)" --executable "$CHROMIUM" --directory "$MESH_DIR" \
    --lost "${LOST[*]}" --full $FULL

signal_lost CONT
must 'the second stream is purged' eventually 20 on hq stream purge files --site full --yes
check 'the check passes again' eventually 180 on hq status --check

summary
