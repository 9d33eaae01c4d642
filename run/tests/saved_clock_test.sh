#!/usr/bin/env bash
# The package's script for the clock chooses the right time at boot. It runs in a user namespace with empty directories,
# where it cannot set the real clock. tests/machines boots real machines with it.
#
# tier: complete
# needs: user_namespaces
# shellcheck disable=SC2317,SC2329 # 'check' calls the functions
set -euo pipefail
[ "${1:-}" = --inside ] || exec unshare -Urm "$0" --inside
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

# The mounts below could hide the checkout.
SCRIPT=$(<"$REPO/run/package/clock/glocal-clock")
SAVED=/var/lib/glocal-clock/saved
CERTIFICATE=/var/lib/glocal/node.pem
RTC=/sys/class/rtc/rtc0/since_epoch
RESTORED=/run/glocal-clock/restored
NOW=$(date +%s)
DAY=86400

for directory in /etc /run /var/lib /sys/class; do mount -t tmpfs none "$directory"; done
mkdir -p /etc/glocal /run/{boot,glocal-clock} /var/lib/glocal{,-clock,-proxy} "${RTC%/*}"
install /dev/stdin /run/boot/date <<'END'
#!/bin/sh
case $1 in
    +%s) echo "$CLOCK" ;;
    --set) echo "${2#@}" >/run/set ;;
esac
END
install /dev/stdin /run/boot/systemctl <<'END'
#!/bin/sh
[ "$1" = is-system-running ] && echo "${PHASE:-initializing}"
END

save() { sh -c "$SCRIPT" glocal-clock save; }

# written SECONDS FILE
written() { touch --date "@$1" "$2"; }

# boots CLOCK WANTED: a boot with this clock steps it to WANTED, and tells the broker. WANTED is empty for no step.
boots() {
    truncate --size 0 /run/set "$RESTORED"
    CLOCK=$1 PATH=/run/boot:$PATH sh -c "$SCRIPT" glocal-clock restore || return 1
    say "set to '$(</run/set)', should be '$2'"
    [ "$(</run/set)" = "$2" ] && [ "$(cut -d ' ' -f 1 "$RESTORED")" = "$2" ]
}

save
written "$NOW" "$SAVED"
written $((NOW - DAY)) "$CERTIFICATE"
check 'a machine without a broker keeps its clock' boots 10 ''
touch /etc/glocal/node.toml
check 'a boot in 1970 restores the saved time' boots 10 $((NOW + 1))
check 'the broker gets that time and the uptime' grep -xE '[0-9]+ [0-9]+' "$RESTORED"
check 'a later clock stays' boots $((NOW + 5)) ''
PHASE=running check 'a start after the boot leaves the clock alone' boots 10 ''

written $((NOW + 600)) /var/lib/glocal-proxy/agent.pem
check "a proxy's renewal after the last save counts" boots 10 $((NOW + 601))
written $((NOW + DAY)) /var/lib/glocal-proxy/agent.pem
check 'a proxy cannot move the clock by a day' boots 10 $((NOW + 1))
written $((NOW + DAY)) "$CERTIFICATE"
check "the broker's renewal after the last save counts" boots 10 $((NOW + DAY + 1))

written $((NOW + 2 * DAY)) "$SAVED"
save
check 'a save replaces a later time' test "$(stat -c %Y "$SAVED")" -le "$(date +%s)"
check 'files from before that correction no longer count' boots 10 $(($(stat -c %Y "$SAVED") + 1))

written $((NOW - DAY)) "$CERTIFICATE"
written $((NOW + 2 * DAY)) "$SAVED"
say "$NOW" >"$RTC"
check 'a corrected hardware clock wins over a later saved time' boots "$NOW" ''
say 10 >"$RTC"
check 'a hardware clock that has lost power does not' boots 10 $((NOW + 2 * DAY + 1))
summary
