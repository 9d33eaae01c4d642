#!/usr/bin/env bash
# The example's limits fit the quota, and a site on a small disk refuses nothing.
#
# tier: complete
# needs: jq own_namespaces
# options: --short
set -euo pipefail

usage() {
    cat <<'END'
usage: run/tests/room_test.sh [--short]

Sends 110,000 readings of 1,000 bytes through a site with a disk of 80 MiB. Then does so three more times, in which memory, open files
and disk space of site and hub must not grow. It needs root, or namespaces of users.

  --short   sends the same bytes once, in readings of 100,000 bytes
END
}

case $* in
    '') READING_BYTES=1000 IS_SHORT=false ;;
    --short) READING_BYTES=100000 IS_SHORT=true ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
if [ -z "${HAS_OWN_MOUNTS:-}" ]; then
    options=(--mount)
    unshare "${options[@]}" true 2>/dev/null || options+=(--map-root-user)
    HAS_OWN_MOUNTS=1 exec unshare "${options[@]}" "$0" "$@"
fi

# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"
ROUNDS=22
ROUND_READINGS=$((5000000 / READING_BYTES))
SENT=0
# The highest memory and disk space in KiB, and number of open files, of each broker.
declare -A PEAKS=()

temporary_hosts room
FILE=$MESH_DIR/acme.toml
mkdir "$(state_of b1)"
mount -t tmpfs -o size=80m,mode=700 none "$(state_of b1)"
trap 'umount --lazy "$(state_of b1)"; end_hosts' EXIT

says() { on "${@:2}" 2>&1 | tee /dev/stderr | grep -E -- "$1" >/dev/null; }
is_silent_about() { on "${@:2}" >"$MESH_DIR/run/said" 2>&1 && finds_none -E -- "$1" "$MESH_DIR/run/said"; }
home_has() { same "$(on hq stream info readings --json | jq .state.last_seq)" "$1"; }

# note_peaks: raises the figures in PEAKS.
note_peaks() {
    local host pid kind
    local -A now
    for host in hq b1; do
        pid=$(<"$(broker_file "$host")")
        now[memory]=$(process_kib "$pid" RssAnon)
        now[files]=$(find "/proc/$pid/fd" -mindepth 1 | wc -l)
        now[disk]=$(du -sk "$(state_of "$host")" 2>/dev/null | cut -f 1) || true
        for kind in "${!now[@]}"; do
            [ "${PEAKS[$kind of $host]:-0}" -ge "${now[$kind]}" ] || PEAKS[$kind of $host]=${now[$kind]}
        done
    done
}

# Each round waits for the home, so the site never needs room for a backlog.
send_rounds() {
    local round reading
    reading=$(printf "%0${READING_BYTES}d" 0)
    for ((round = 1; round <= ROUNDS; round++)); do
        { yes "$reading" || true; } | head -n "$ROUND_READINGS" | on gateway stream put readings.plant.press --lines >/dev/null || return 1
        SENT=$((SENT + ROUND_READINGS))
        eventually 60 home_has "$SENT" || return 1
        note_peaks
    done
}

must 'the controller starts' start_controller acme
must 'a site joins' join_broker plant/b1 acme --site --mqtt-port "$(free_ports 1)"

say '── limits that exceed the quota, and then the example'
on hq tenant example | sed -e 's/"400 MiB"/"800 MiB"/' -e '/^schedules/d' -e '/^unlisted/d' -e '/^sender/d' -e '/^# Each device/,$d' >"$FILE"
set_quota() { sed -i -e '/^stream_bytes/d' -e "s/^id = \"acme\"/&\nstream_bytes = \"$1\"/" "$(state_of hq)/fabric/plan.toml" && on hq fabric apply --yes; }
is_refused_for_quota() { fails_with 'max_bytes can be at most' on hq "$@"; }
check 'the apply refuses them' eventually 20 is_refused_for_quota tenant apply "$FILE" --yes --wait
check 'and creates nothing' same "$(on hq stream list --json)" ''
must 'the quota is raised' set_quota '2 GiB'
check 'then they fit' eventually 20 on hq tenant apply "$FILE" --yes --wait
must 'the quota is lowered' set_quota '1 GiB'
check "'status' names the limits" eventually 30 says 'limits at the home of acme exceed its quota.*readings 800 MiB.*MQTT' hq status
check 'the apply warns of them' says 'limits exceed the quota.*queues of MQTT' hq tenant apply "$FILE" --yes --wait
check 'a further limit is refused' is_refused_for_quota kv create further --max-bytes 1MiB
check "'stream usage' shows the limit of the queues" says '^queued_bytes.0 B of 256 MiB' hq stream usage

on hq tenant example >"$FILE"
check 'the example applies without that warning' is_silent_about 'exceed' hq tenant apply "$FILE" --yes --wait
check 'and leaves no difference' on hq tenant diff "$FILE"
check "nor a warning in 'status'" eventually 30 is_silent_about 'exceed its quota' hq status
for access in read write; do
    printf '[[rule]]\nregion = "plant"\nagent = "gateway"\neffect = "allow"\naccess = "%s"\nfilter = ">"\n' "$access" >>"$FILE"
done
must 'a program at the site gets rights' on hq tenant apply "$FILE" --yes --wait
must 'it joins' join_agent acme/plant/gateway gateway
check 'the home refuses a schedule' fails_with 'schedules is disabled' on hq stream put readings.hq.admin tick --in 1d
check 'and so does the site' fails_with 'schedules is disabled' on gateway stream put readings.plant.press tick --in 1d --site plant

say '── a disk that is smaller than half of the quota'
must "the home's limit is scaled down" on hq stream create readings --update --max-bytes 20MiB --yes
must 'the site refuses no reading' send_rounds
check 'its disk was never full' log_lacks b1 'disk of .* is full'

if ! $IS_SHORT; then
    say '── at the limits'
    must 'the site refuses no reading' send_rounds
    declare -A EARLIER=()
    for figure in "${!PEAKS[@]}"; do EARLIER[$figure]=${PEAKS[$figure]}; done
    for _ in 1 2; do must 'the site refuses no reading' send_rounds; done
    for figure in "${!PEAKS[@]}"; do
        check "$figure: ${EARLIER[$figure]}, and ${PEAKS[$figure]} after twice as many readings" test "${PEAKS[$figure]}" -le $((EARLIER[$figure] * 5 / 4))
    done
fi
summary
