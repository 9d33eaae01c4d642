#!/usr/bin/env bash
# Runs the Debian package under a real systemd: an upgrade, the backup's timer, a forward, a removal, and a restore on an empty machine.
# Each machine is an overlay of this one's root, with a network of its own. Called by run.sh beside it, in a mount namespace of its own.
# shellcheck disable=SC2317,SC2329 # 'check' calls the functions
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../run/lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

[ $# -eq 3 ] || die 'usage: tests/package/systemd.sh PACKAGE EARLIER_PACKAGE EMPTY_DIRECTORY' 'tests/package/run.sh calls it'
PACKAGE=$1 EARLIER=$2 WORK=$3
SHARED=$WORK/shared
SPAWNER='' INIT_PID='' ROOT=''
mount -t tmpfs tmpfs "$WORK"
mkdir "$SHARED"
cp "$PACKAGE" "$SHARED/new.deb"
cp "$EARLIER" "$SHARED/earlier.deb"

there() { timeout 150 nsenter --target "$INIT_PID" --all env -i HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"; }

has_booted() {
    INIT_PID=$(pgrep --parent "$SPAWNER" --exact systemd) || return 1
    [[ $(there systemctl is-system-running) == @(running|degraded) ]]
}

# new_machine NAME: its root has none of this machine's services and settings.
new_machine() {
    ROOT=$WORK/$1/root
    mkdir -p "$WORK/$1"/{upper,scratch,root}
    mount -t overlay overlay -o "lowerdir=/,upperdir=$WORK/$1/upper,workdir=$WORK/$1/scratch" "$ROOT"
    rm -rf "$ROOT"/etc/{systemd/system/*,rc?.d/*,dpkg/dpkg.cfg.d/*,fstab,glocal} "$ROOT"/var/lib/glocal* "$ROOT/usr/sbin/policy-rc.d" \
        "$ROOT$HOME/.config/glocal"
}

boot() {
    systemd-nspawn --quiet --boot --register=no --keep-unit --private-network --console=passive --link-journal=no \
        --directory "$ROOT" --bind "$SHARED:/mnt/shared" systemd.unit=multi-user.target >"$WORK/nspawn.log" 2>&1 </dev/null &
    SPAWNER=$!
    poll_for 100 has_booted || { cat "$WORK/nspawn.log" && return 1; }
}

power_off() {
    [ -n "$SPAWNER" ] || return 0
    kill "$SPAWNER" 2>/dev/null || true
    wait "$SPAWNER" || true
    SPAWNER=''
}
trap power_off EXIT

is_active() { there systemctl is-active "$@" | grep -cx active | grep -qx "$#"; }
all_run() { is_active glocal glocal-backup.timer glocal-forward@beta; }
partner() { there env GLOCAL_DIR=/mnt/shared/partner GLOCAL_CONFIG_DIR=/mnt/shared/partner-contexts glocal "$@"; }
forward_joins() { there setpriv --reuid glocal-forward --regid glocal-forward --clear-groups env GLOCAL_CONFIG_DIR=/var/lib/glocal-forward glocal join "$@"; }
partner_has() { same "$(partner stream get orders --raw | paste -s -d ' ')" "$*"; }

# crosses WORD…: the last word is stored, and the partner then has all of them once.
crosses() { eventually 60 there glocal stream put orders.new "${*: -1}" --id "${*: -1}" && eventually 60 partner_has "$@"; }

backs_up() { there systemctl start glocal-backup.service && there glocal restore /var/backups/glocal --key-file /etc/glocal/backup.key --dry-run; }

set_up_forward() {
    partner init --tenant beta --port 32110 --nats-port 4223 --enroll-port 32120 --detach && partner stream create orders &&
        there install -d -o glocal-forward -g glocal-forward -m 700 /var/lib/glocal-forward &&
        forward_joins "$(there glocal token create --agent acme/hq/forward --json | jq -r .token)" --name own &&
        forward_joins "$(partner token create --agent beta/hq/acme --json | jq -r .token)" --name partner &&
        install -D -m 644 /dev/stdin "$ROOT/etc/glocal/forward/beta.conf" <<<'OPTIONS=--from own --to partner --stream orders' &&
        there systemctl enable --now glocal-forward@beta
}

new_machine first
boot || die 'the machine does not boot' 'systemd-nspawn needs root, and cgroups that it may write'
must 'the earlier release installs' there dpkg --install /mnt/shared/earlier.deb
must 'init starts the service' there glocal init --tenant acme
must 'a stream' there glocal stream create orders
must 'a forward to another fabric' set_up_forward
must 'the first backup makes the key' there glocal backup /var/backups/glocal --key-file /etc/glocal/backup.key
must 'the timer is enabled' there systemctl enable --now glocal-backup.timer
check 'a message crosses' crosses one

must 'the upgrade' there dpkg --install /mnt/shared/new.deb
check 'the broker runs the new release' same "$(there glocal status --json | jq -r .version)" "$(dpkg-deb --field "$PACKAGE" Version | cut -d - -f 1)"
check 'all units run' eventually 30 all_run
check 'the earlier partner gets the next message, and no repeat' crosses one two
check 'the backup unit works' backs_up

must 'a removal' there dpkg --remove glocal
check 'it has stopped all units' same "$(there systemctl is-active glocal glocal-backup.timer glocal-forward@beta | grep -cx active)" 0
must 'a new installation' there dpkg --install /mnt/shared/new.deb
check 'all units run again' eventually 30 all_run
check 'a message crosses again' crosses one two three

mkdir -p "$ROOT/etc/systemd/system/glocal-backup.service.d"
printf '[Service]\nEnvironment=BACKUPS=/mnt/vault/glocal\n' >"$ROOT/etc/systemd/system/glocal-backup.service.d/override.conf"
say '/dev/sdz1 /mnt/vault ext4 nofail,noauto 0 0' >"$ROOT/etc/fstab"
there systemctl daemon-reload
check 'a backup to a disk that is not mounted fails' fails_with 'failed' there systemctl start glocal-backup.service
check 'and writes nothing' test ! -e "$ROOT/mnt/vault/glocal"
must 'the last backup' there glocal backup /mnt/shared/backups --key-file /etc/glocal/backup.key
cp "$ROOT/etc/glocal/backup.key" "$SHARED"
power_off

new_machine second
boot || die 'the second machine does not boot' 'see its log above'
must 'the package installs on an empty machine' there dpkg --install /mnt/shared/new.deb
must 'the partner starts' partner start
must 'the restore' there glocal restore /mnt/shared/backups --key-file /mnt/shared/backup.key
must 'the start' there glocal start
must 'the plan needs nothing' there glocal fabric recover
must "the administrator's context" there glocal init
check 'all units run after the restore' eventually 30 all_run
check 'the forward goes on without a new token' crosses one two three four
check 'backups go on' backs_up

summary
