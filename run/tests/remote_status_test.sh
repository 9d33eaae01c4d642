#!/usr/bin/env bash
# The hub's operator reads the status, edges, routes and log of sites that allow it. A hostile site's answer is limited, and stays text.
#
# tier: complete
# needs: jq curl
# release: parallel
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() { say 'usage: run/tests/remote_status_test.sh'; }

case $* in
    '') ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
temporary_hosts remote-status
RUN=$MESH_DIR/run
# Fields that change between two commands.
STEADY='walk(if type == "object" then with_entries(select(.key | test("_(s|us|ms|bytes)$|^outlook$|^load$") | not)) else . end)'

# join_consenting REGION/NAME [OPTION…]
join_consenting() {
    start_broker "${1#*/}" join "$(broker_token "$1" acme "${@:2}")" --remote-status && eventually 20 has_edges_up "${1#*/}" 1
}

# is_equal REGION/NAME COMMAND…: the command prints the same at the hub as at that broker.
is_equal() {
    on hq "${@:2}" --broker "$1" --json | jq "$STEADY" >"$RUN/remote.json" &&
        on "${1#*/}" "${@:2}" --json | jq "$STEADY" | diff - "$RUN/remote.json"
}

has_same_log() { diff <(on hq status --broker plant/b1 --log 3) <(tail -n 3 "$(log_file b1)"); }

set_setting() { say "$2" >>"$(state_of "$1")/node.toml" && on "$1" reload; }

# call_as HOST PATH OPTION…: calls the controller with that broker's key.
call_as() {
    local keys
    keys=$(state_of "$1")
    curl -sS --max-time 60 --cacert "$keys/root.pem" --cert "$keys/node.pem" --key "$keys/node.key" "${@:3}" "https://$ADDRESS/glocal/v1/$2"
}

take_question() {
    ID=$(call_as b1 'node?version=1&health=1' -D - -o /dev/null | sed -n 's/^glocal-question: \([0-9]*\) .*/\1/p')
    [ -n "$ID" ]
}

# ask_hostile OPTION…: starts a command for the stopped site, and takes its question in that site's place.
ask_hostile() {
    in_background asker hq status --broker plant/b1 "$@"
    eventually 30 take_question
}

# answers HOST FILE STATUS
answers() { same "$(call_as "$1" "node/answer?id=$ID" --data-binary "@$2" -o /dev/null -w '%{http_code}')" "$3"; }

# asker_prints FILE TEXT: the command has ended, with this text and without a control character.
asker_prints() {
    wait_for 30 not_alive "$RUN/asker.sub" && grep -F -- "$2" "$RUN/asker.$1" &&
        finds_none -aP '[\x00-\x08\x0b-\x1f]|^forged' "$RUN/asker.out" "$RUN/asker.err"
}

waits_for_next_call() {
    in_background waiter hq status --broker sea/far
    poll_for 8 grep 'metered and behind a relay.* at most [0-9]* min' "$RUN/waiter.err"
}

must 'hq starts' start_controller acme
must 'a site joins with --remote-status' join_consenting plant/b1 --site
must 'a relay joins without it' join_broker north/relay acme
must 'a metered site joins' join_consenting ship/ship --metered
must 'a metered site joins behind the relay' join_consenting sea/far --metered --via north/relay
must 'a broker never joins' broker_token yard/b9 acme
read_token "$(<"$RUN/relay.token")"

for command in status edges routes; do check "remote $command equals local $command" eventually 30 is_equal plant/b1 "$command"; done
check '… also for one tenant' eventually 30 is_equal plant/b1 status --tenant acme
check 'the remote log is the end of the local one' eventually 30 has_same_log
check 'the site logs each use' log_has b1 "the controller's operator reads 'routes'"
check 'without consent, the hub gets a refusal' \
    fails_with 'north/relay refuses: its configuration does not allow' on hq status --broker north/relay --log 5
check '… which the site logs' log_has relay "operator may not read 'log 5'"
must 'the relay consents' set_setting relay 'remote_status = true'
check '… and then answers' on hq status --broker north/relay
sed -i 's/^remote_status.*/http_port = 0/' "$(state_of relay)/node.toml"
check 'a withdrawal counts beside a change that needs a restart' fails_with 'does not allow' on hq status --broker north/relay
check 'only the controller can ask' fails_with 'only the controller' on relay status --broker plant/b1
check 'an unknown broker is named' fails_with 'no broker yard/b8' on hq status --broker yard/b8
check 'one that has not joined is unreachable' eventually 20 fails_with 'unreachable: it has not joined' on hq status --broker yard/b9
check 'behind a relay, the command says how long a resting site takes' eventually 60 waits_for_next_call
stop_subscriber waiter
# The site behind the relay rests, so the one that joined before it does, too.
check 'a resting neighbour is woken' on hq status --broker ship/ship --log 1
check '… and is not taken for a duplicate' log_lacks ship 'another broker with this name'
must 'the site disables its edge' set_setting b1 'edges = []'
check '… and still answers' on hq edges --broker plant/b1

# ── A hostile site
on b1 status --json | jq -c '.role = "\u001b[2J\nforged" | .version = "\u001b]0;x\u0007"' >"$RUN/status.json"
say '{"node":"plant/b1","lines":["\u001b[31mred\nforged"]}' >"$RUN/log.json"
say '{"error":"\u001b[2J\nforged","code":"no-consent"}' >"$RUN/refusal.json"
head -c $((4 * 1024 * 1024 + 1)) /dev/zero >"$RUN/large.json"
stop_broker b1
must 'the key of the site takes a question' ask_hostile
check 'another broker cannot answer it' answers relay "$RUN/status.json" 404
check 'an answer above 4 MiB is refused' answers b1 "$RUN/large.json" 413
check 'one with control characters is taken' answers b1 "$RUN/status.json" 200
check '… and printed as text' asker_prints out '\u{1b}[2J\nforged'
check '… and cannot be sent twice' answers b1 "$RUN/status.json" 404
must 'it takes a question for the log' ask_hostile --log 5
must '… and answers' answers b1 "$RUN/log.json" 200
check 'its lines stay text' asker_prints out '\u{1b}[31mred\nforged'
must 'it takes a third question' ask_hostile
must '… and refuses' answers b1 "$RUN/refusal.json" 200
check 'its refusal stays text' asker_prints err 'plant/b1 refuses: \u{1b}[2J\nforged'
summary
