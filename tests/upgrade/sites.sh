#!/usr/bin/env bash
# A fabric of a release without sites is upgraded, and gets one. tests/upgrade/run.sh calls it.
#
#   tests/upgrade/sites.sh EARLIER_BINARY      MESH_BIN names today's
#
#   plant/b1 (acme, beta) ─┬─ hq, the home of both ── lab/b3 (beta) ── far/b4 (beta)
#   mill/b2 (acme) ────────┘                          both keep the earlier release
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../run/lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

EARLIER=$(realpath "${1:?'usage: tests/upgrade/sites.sh EARLIER_BINARY'}")
temporary_hosts upgrade-sites
RUN=$MESH_DIR/run

# earlier COMMAND…: a helper uses the earlier release.
earlier() { MESH_BIN=$EARLIER "$@"; }

upgrade() { stop_broker "$1" && start_broker "$1"; }
add_site() { on hq fabric add site acme plant/b1 --wait; }

# prints TEXT COMMAND…
prints() { same "$("${@:2}")" "$1"; }

# has FILTER VALUE HOST ARGUMENT…: the JSON of a command has this value.
has() { same "$(on "${@:3}" --json | jq -c "$1")" "$2"; }

fill() {
    on press stream create events --duplicate-window 1h &&
        seq 300 | on press stream put events.count --lines &&
        on press stream put events.door open --id 4711 --header Trace=7 &&
        on press stream put events.large "$(seq -s , 2000)" &&
        on press stream delete events --message 2 --yes &&
        on press stream create events --consumer reader &&
        on press stream pull events --consumer reader --ack &&
        on press kv create config && on press kv put config mode day &&
        on press object create files && seq 50000 | on press object put files --name numbers &&
        on bob stream create events && on bob stream put events.door 'of beta'
}

# contents [OPTION…]: prints the messages, keys and objects of 'fill'.
contents() {
    on press stream get "${STREAM:-events}" --json "$@" | jq -c 'select(.seq <= 302) | {seq, subject, time, headers, payload}' &&
        on press kv get config mode "$@" && on press object get files numbers --output - "$@"
}

is_whole() { contents "$@" >"$RUN/after" && cmp "$RUN/before" "$RUN/after"; }

# Each run has a new responder, so the earlier brokers must also pass its subscription on.
beta_crosses() {
    earlier listen echo berta reply echo --echo && eventually 20 gets_echo bob &&
        prints '1 events.door of beta' earlier on berta stream get events
    local status=$?
    stop_subscriber echo
    return "$status"
}

must 'hq starts' earlier start_controller acme beta
must 'plant/b1 joins' earlier join_broker plant/b1 acme,beta
must 'mill/b2 joins' earlier join_broker mill/b2 acme
must 'lab/b3 joins' earlier join_broker lab/b3 beta
must 'far/b4 joins' earlier join_broker far/b4 beta --via lab/b3
for agent in acme/plant/press beta/plant/bob beta/far/berta; do must "$agent joins" earlier join_agent $agent ${agent##*/}; done
must 'the earlier release stores' earlier fill
earlier contents >"$RUN/before"
must 'it reads 301 messages' prints 301 grep -c '"subject":"events.*"payload":"' "$RUN/before"

check 'an earlier controller gets no site' fails_with 'runs .*0\.5\.0' add_site
must 'hq is upgraded' upgrade hq
check "nor does a fabric in which the site's broker is earlier" fails_with '(plant/b1|mill/b2) would get a tenant with sites' add_site
must 'plant/b1 is upgraded' upgrade b1
check 'or any other broker of the tenant' eventually 20 fails_with 'mill/b2 would get a tenant with sites.* Upgrade it' add_site
check 'the refusals leave the plan without a site' prints 0 grep -c tenant.site "$(state_of hq)/fabric/plan.toml"
must 'mill/b2 is upgraded' upgrade b2
must 'the site is added' eventually 20 add_site

check 'the earlier brokers bridge the other tenant' beta_crosses
check 'the tenant with the site cannot go to them' fails_with 'lab/b3 would get a tenant with sites' on hq fabric add tenant acme --regions lab
must 'an earlier broker starts with the new bundle' earlier upgrade b3
check 'it still bridges' beta_crosses
check 'a change of the other tenant passes it' on hq revoke --agent beta/far/berta --wait
check 'and takes effect behind it' eventually 20 fails_with revoked earlier on berta whoami

must 'the site gets a stream' eventually 20 on press stream create events --site plant
must 'an earlier command stores there' earlier on press stream put events.door 'at the site'
must 'the old stream gets a source' on press stream create events --update --source events@plant
must 'the site mirrors the old stream' on press stream create all --site plant --mirror events@home
must 'the site mirrors the old bucket' on press kv create config --site plant --mirror config@home
must 'the site mirrors the old object store' on press object create files --site plant --mirror files@home
check 'the message of the site follows the old ones' eventually 20 prints '303 events.door at the site' on press stream get events 303

must 'the home starts again' upgrade hq
must 'the site stores again' on press stream put events.door later
check 'the source goes on' eventually 20 has '[.state.messages, .sources[0].restarts, .sources[0].missed]' '[303,0,0]' press stream info events
check 'all old data is whole' is_whole
check 'also for the earlier command' earlier is_whole
STREAM=all check 'and in the mirrors' eventually 20 is_whole --site plant
check 'the old consumer goes on' prints '3 events.count 3' on press stream pull events --consumer reader --ack
must 'an agent joins at the home' join_agent acme/hq/anna anna
check 'the old id is still known' has '[.seq, .duplicate]' '[301,true]' anna stream put events.door open --id 4711
check "the other tenant's stream is whole" prints '1 events.door of beta' on bob stream get events
for host in hq b1; do check "the store of $host has no damage" on $host stream check; done
summary
