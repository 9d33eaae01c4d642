#!/usr/bin/env bash
# The routine work of the manual, with three sites under MQTT traffic: one opens later, one is replaced, and one closes and opens again.
#
# tier: complete
# needs: jq ip namespaces mosquitto
# options: --short
# priority: 10
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/recovery.sh"

usage() {
    cat <<'END'
usage: run/tests/routine_test.sh [--short]

  --short   leaves out the closing of a site

Needs root, for network namespaces.
END
}

case $* in
    '') IS_SHORT=false ;;
    --short) IS_SHORT=true ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
need_tool mosquitto_pub
FILE=$RUN/acme.toml
DEVICES=$RUN/devices
say $'name\npress-1\npress-2\ngate-1' >"$RUN/list.csv"

# ── Helpers

# publish SITE/DEVICE BROKER TOPIC PAYLOAD: succeeds if the broker has acknowledged it. With MQTT 5, a refusal is only a warning.
publish() {
    local keys=$DEVICES/$1 said
    said=$(in_netns "$2" timeout 10 mosquitto_pub -h "${ADDRESS_OF[$2]}" -p 8883 -V 5 -q 1 \
        --cafile "$keys/root.pem" --cert "$keys/agent.pem" --key "$keys/agent.key" -t "$3" -m "$4" 2>&1) && [ -z "$said" ]
}
is_refused() { ! "$@"; }

send_readings() {
    local reading
    while [ -e "$RUN/$1.sends" ]; do
        reading=$1-$(now_ms)
        if publish "$1/press-1" "$1" "readings/$1/press-1" "$reading"; then say "$reading"; fi
        sleep 0.1
    done
}

state_at() { same "$(on hq stream info readings --json | jq -r --arg site "$1" '.sites[] | select(.site == $site) | .state')" "$2"; }
home_has() { on hq stream get readings --raw | grep -qx "$1"; }
prints() {
    local printed
    printed=$("${@:2}" 2>&1) || true
    say "$printed"
    grep -qE -- "$1" <<<"$printed"
}
enrol() { on hq enrol "acme/$1" "$RUN/list.csv" --out "$DEVICES/$1" "${@:2}"; }
join_site() { start_broker "$1" join "$(new_token hq --broker "$1/b1" --host "${ADDRESS_OF[$1]}" --site --mqtt-port 8883)"; }

open_site() {
    must "$1 joins" join_site "$1"
    must "its devices get certificates" enrol "$1"
    check "$1 gets the stream by itself" eventually 30 state_at "$1" current
    start_readings "$1"
}

# same_lines COMMAND…: a dry run shows what the command then does, and a second one finds nothing.
same_lines() {
    local shown
    shown=$(on hq "$@" --dry-run --json | jq -c .differences)
    [ "$shown" != '[]' ] && same "$(on hq "$@" --json | jq -c .differences)" "$shown" && same "$(on hq "$@" --json | jq -c .differences)" '[]'
}

# ── The tutorial

for host in hq east west south office; do add_host "$host"; done
must 'hq starts' start_broker hq init --host "${ADDRESS_OF[hq]}" --tenant acme --mqtt-port 8883
on hq tenant example >"$FILE"
grep -v 'hq"\|"admin"' "$FILE" | sed '/^# The administrator/,$d' >"$RUN/locked.toml"
check 'a file that locks the administrator out prints its rules' fails_with 'agent = "admin"' on hq tenant apply "$RUN/locked.toml"
check 'and makes no stream' same "$(on hq stream list --json)" ''
check 'the dry run equals the apply' same_lines tenant apply "$FILE"
open_site east
open_site west
check "a device cannot write another one's readings" is_refused publish east/gate-1 east readings/east/press-1 forged
must 'the home has a setting' on hq kv put config speed 40
check 'a site has it, too' eventually 20 prints '^40$' on hq kv get config speed --site west

say '── a change in a cut'
cut_off west
sed -i 's|^topics = .*|topics = ["readings/#", "alarms/#"]|' "$FILE"
printf '[[rule]]\neffect = "allow"\naccess = "write"\ntopic = "alarms/{region}"\n' >>"$FILE"
check 'the apply names the site that lacks it' same "$(on hq tenant apply "$FILE" --yes --json | jq -c '[.lacking_sites[] | .site]')" '["west"]'
check '--wait fails' fails_with 'site west lacks' on hq tenant apply "$FILE" --wait 1s
must 'the cut site still acknowledges' traffic_goes_on west
open_site south
reconnect
check 'the site gets the change after the cut' on hq tenant apply "$FILE" --yes --wait
check 'and takes the new topic' publish west/press-2 west alarms/west fire
check 'which reaches the home' eventually 30 home_has fire

say '── files'
sed 's/400 MiB/1 KiB/' "$FILE" >"$RUN/lower.toml"
check 'a lower limit needs --yes' fails_with 'lower max_bytes' on hq tenant apply "$RUN/lower.toml"
: >"$RUN/empty.toml"
check 'an empty file is refused' fails_with 'states nothing' on hq tenant apply "$RUN/empty.toml"
say 'unlisted = "allow"' >"$RUN/open.toml"
check 'a file without rules does not open the tenant' fails_with 'pass --open-tenant' on hq tenant apply "$RUN/open.toml"
on hq tenant show --streams >"$RUN/shown.toml"
check 'show prints a file without a difference' on hq tenant diff "$RUN/shown.toml"
{ printf '\xef\xbb\xbf' && sed 's/$/\r/' "$FILE"; } >"$RUN/windows.toml"
check 'a file from Windows is the same' on hq tenant diff "$RUN/windows.toml"
printf '[[stream]]\nname = "jobs"\nqueue = true\n[[consumer]]\nstream = "jobs"\nname = "w"\nlease = "1m"\n' >"$RUN/jobs.toml"
check 'a file with only streams applies' same_lines tenant apply "$RUN/jobs.toml"
check 'and leaves the rules alone' on hq tenant diff "$FILE"
PLAN=$(state_of hq)/fabric/plan.toml
sed 's/^id = "acme"/&\nweight = 3/; 1i max_payload = "3 MiB"' "$PLAN" | grep -v '^max_payload = "2' >"$RUN/plan.toml"
check "the operator's dry run equals the apply" same_lines fabric apply "$RUN/plan.toml"
check 'status names what waits for a restart' prints 'max_payload .* restarts' on hq status
printf '[[rule]]\ntenant = "acme"\neffect = "deny"\naccess = "read"\nfilter = "x"\n' >>"$RUN/plan.toml"
check 'a rule without effect fails' fails_with 'no effect' on hq fabric apply "$RUN/plan.toml"

say '── the rights of the author'
must 'a second client joins' join_agent acme/hq/office office
rule() { printf '[[rule]]\nagent = "office"\neffect = "%s"\naccess = "%s"\nfilter = "%s"\n' "$@"; }
# shellcheck disable=SC2016 # the dollar is part of the name
{ cat "$FILE" && rule allow read '>' && rule allow write '>' && rule deny write '$JS.east.API.>'; } >"$RUN/office.toml"
must 'it may not use the site east' on hq tenant apply "$RUN/office.toml" --yes --wait
must 'it changes the stream' on office stream create readings --duplicate-window 3m --update
check 'east refuses that' eventually 20 state_at east refused
check 'the others take it' eventually 20 state_at west current
check 'the next apply repairs it' on hq tenant apply "$FILE" --yes --wait

say '── stolen devices'
cp -a "$DEVICES/west/press-2" "$DEVICES/west/thief"
check 'a device is replaced' enrol west --replace press-2
check 'the new key works' eventually 20 publish west/press-2 west readings/west/press-2 replaced
check 'the old one does not' is_refused publish west/thief west readings/west/press-2 stolen
check 'a prefix revokes the known names' same "$(on hq revoke --agent 'acme/west/ga*' --yes --json | jq -c .revoked_clients)" '["acme/west/gate-1"]'
check 'such a device is refused' is_refused publish west/gate-1 west readings/west/gate-1 stolen
say $'name\nmeter-1' >"$RUN/meters.csv"
must 'an administrator enrols one' on hq enrol acme/west "$RUN/meters.csv" --out "$RUN/meters" --context admin
check 'its clients are revoked together' prints 'revoked acme/west/meter-1' on hq revoke --enrolled-by acme/hq/admin --yes
check 'a folder that has left the list is named' prints 'not in the list: meter-1' on hq enrol acme/west "$RUN/list.csv" --out "$RUN/meters" --dry-run

say '── a computer is replaced without a backup'
must 'the site has a stream of its own' on hq stream create local --site east
must 'the home collects it' on hq stream create local --source local@east --max-bytes 1MiB
stop_readings east
check 'the home has all readings of the old disk' eventually 30 home_has "$(tail -n 1 "$RUN/east.answered")"
lose east
start_readings east
must 'the old machine is revoked' on hq revoke --broker east/b1
must 'a new one joins' start_broker east join "$(new_token hq --broker east/b1)"
check 'it takes no definition before the decision' eventually 30 prints 'east\s+waiting\s.*stream confirm' on hq stream info readings
check 'readings go to the home meanwhile' traffic_goes_on east
check 'status names the stream that is still expected' eventually 30 prints 'expects the stream acme/local' on east status
check 'so does confirm' prints 'expects the stream acme/local' on east stream confirm
check 'the others come back' eventually 30 state_at east current
must 'readings go on' traffic_goes_on east

if ! $IS_SHORT; then
    say '── a site closes, and opens again'
    check 'the region of the home stays' fails_with controller on hq fabric remove region hq --yes
    cut_off south
    must 'the home notices the cut' eventually 60 prints 'readings@south\s+unreachable' on hq stream info readings
    check 'a site in a cut is not closed' fails_with 'nothing was changed' on hq fabric remove region south --yes
    must 'it still acknowledges' traffic_goes_on south
    reconnect
    must 'the link is back' eventually 60 prints 'readings@south\s+current' on hq stream info readings
    check 'it closes under traffic' on hq fabric remove region south --yes
    stop_readings south
    lose south
    mv "$DEVICES/south" "$DEVICES/closed"
    must 'it opens again' join_site south
    must 'with an empty store' on south stream confirm
    must 'and new certificates' enrol south
    check 'it gets the stream again' eventually 30 state_at south current
    for host in hq east west south; do
        check "its old devices do not connect at $host" is_refused publish closed/press-1 "$host" readings/south/press-1 ghost
    done
    start_readings south
    check 'the new ones do' traffic_goes_on south
fi

for site in east west south; do stop_readings "$site"; done
has_all() { on hq stream get readings --raw >"$RUN/stored" && same "$(cat "$RUN"/*.answered | grep -cvxFf "$RUN/stored")" 0; }
check "the home has all $(cat "$RUN"/*.answered | wc -l) acknowledged readings" eventually 30 has_all
check 'and none that was refused' is_refused grep -xE 'forged|stolen|ghost' "$RUN/stored"
summary
