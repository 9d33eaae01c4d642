#!/usr/bin/env bash
# Installs, upgrades and removes a Debian package in an overlay of this machine's root, which stays as it is. systemd does not run there,
# so a script records what the package asks of it. Called by run.sh beside it, in a mount namespace of its own.
# shellcheck disable=SC2317,SC2329 # 'check' calls the functions
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../run/lib.sh"

[ $# -eq 2 ] || die 'usage: tests/package/debian.sh PACKAGE EMPTY_DIRECTORY' 'tests/package/run.sh calls it'
ROOT=$2/merged
ENABLED=$ROOT/etc/systemd/system/multi-user.target.wants/glocal.service
mount -t tmpfs tmpfs "$2"
mkdir "$2"/{upper,scratch,merged}
mount -t overlay overlay -o "lowerdir=/,upperdir=$2/upper,workdir=$2/scratch" "$ROOT"
mount --rbind /dev "$ROOT/dev"
cp "$1" "$ROOT/glocal.deb"
mkdir -p "$ROOT/run/systemd/system"
printf '#!/bin/sh\necho "$*" >>/asked\n' >"$ROOT/usr/bin/deb-systemd-invoke"
# Container images tell dpkg to leave out documents.
rm -f "$ROOT"/etc/dpkg/dpkg.cfg.d/*

there() { chroot "$ROOT" "$@"; }

# asks ACTION ARGUMENT…: dpkg succeeds, and the package asks systemd for this.
asks() { rm -f "$ROOT/asked" && there dpkg --no-triggers "${@:2}" && grep -x "$1 glocal.service" "$ROOT/asked"; }

has_every_page() {
    local pages page status=0
    pages=$(grep -oP '\]\(\K[^)]+' "$REPO/docs/SUMMARY.md") || return 1
    for page in $pages; do cmp "$REPO/docs/$page" "$ROOT/usr/share/doc/glocal/docs/$page" || status=1; done
    return "$status"
}

is_intact() { ! there dpkg --verify glocal | grep .; }

check 'the package installs, and starts the service' asks start --install /glocal.deb
check 'its files have their checksums' is_intact
check 'it has every page of the manual' has_every_page
check 'it has the licences of its dependencies' grep -q '^rustls ' "$ROOT/usr/share/doc/glocal/THIRD-PARTY-NOTICES"
check 'it has manual pages' test -s "$ROOT/usr/share/man/man1/glocal-init.1.gz"
check 'it has the timer of backups' test -s "$ROOT/lib/systemd/system/glocal-backup.timer"
check 'the service is enabled' test -L "$ENABLED"
check 'the user glocal owns the state directory' test "$(there stat -c %U:%a /var/lib/glocal)" = glocal:700

rm -f "$ENABLED"
check 'an upgrade restarts the service' asks restart --install /glocal.deb
check 'it does not enable a service that was disabled' test ! -L "$ENABLED"

touch "$ROOT/var/lib/glocal/stream-key"
check 'a purge stops the service' asks stop --purge glocal
check 'it removes the program' test ! -e "$ROOT/usr/bin/glocal"
check 'it keeps keys' test -e "$ROOT/var/lib/glocal/stream-key"
check 'a new installation after it starts the service' asks start --install /glocal.deb
check 'and enables it again' test -L "$ENABLED"
summary
