#!/usr/bin/env bash
# A site on a metered edge rests between its calls to the controller, and misses nothing.
#
# tier: complete
# needs: jq
set -euo pipefail
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=run/lib.sh
source "$HERE/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$HERE/../lib/join.sh"

temporary_hosts metered

# is_metered HOST true|false
is_metered() { same "$(on "$1" edges --json | jq -r '.edges[0] | "\(.state) \(.metered // false)"')" "up $2"; }

at_controller() { on hq status --json | jq -r ".brokers[] | select(.broker == \"ship/b1\") | .$1"; }

is_ok() { same "$(at_controller state)" ok; }

# The controller's port is the last argument of INIT before the tenants.
has_no_call() { finds_none -E ":$(printf '%04X' "${INIT[8]}") 01 " /proc/net/tcp*; }

rests() { is_ok && [ "$(at_controller last_call_s)" -ge 2 ] && has_no_call; }

set_metered() {
    sed -i "s/^metered = .*/metered = $1/" "$(state_of hq)/fabric/plan.toml" && on hq fabric apply --wait
}

must 'the controller starts' start_controller acme
must 'a metered site joins' join_broker ship/b1 acme --site --metered
check 'both ends agree' eventually 20 is_metered b1 true
check 'the site rests, and is not silent' eventually 30 rests
check 'a change of the fabric wakes it' on hq fabric add tenant beta --region hq --wait
check 'it rests again' eventually 30 rests

stop_broker hq KILL
must 'the controller starts again' start_broker hq
check 'the site reports to the new controller, and rests' eventually 60 rests

check 'the plan ends the metering' set_metered false
check 'the edge has its usual timing' eventually 20 is_metered b1 false
check 'a command begins it again' on hq fabric add edge ship/b1 hq/broker --tenants acme --metered --wait
check 'the edge is metered' eventually 20 is_metered b1 true

summary
