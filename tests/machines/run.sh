#!/usr/bin/env bash
# Tests the Debian package and the image on virtual machines with a real systemd. 'run/long.sh machines' calls it.
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../run/lib.sh"
# shellcheck source=run/lib/machine.sh
source "$REPO/run/lib/machine.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"
# shellcheck source=run/lib/netns.sh
source "$REPO/run/lib/netns.sh"
for library in "$REPO"/tests/machines/*-lib.sh; do
    # shellcheck source=/dev/null
    source "$library"
done

usage() {
    cat <<'END'
usage: tests/machines/run.sh [--keep DIRECTORY] PACKAGES [PART…]

Tests the packages in the directory PACKAGES, such as target/dist, under qemu without KVM. Needs root on Debian for
amd64, and installs its tools. Without names, it runs all parts. These use a hub and a site behind NAT, and each
builds on those before it:

  install    a user with sudo installs the package on both machines, or installs it again
  factory    the tutorial's commands, and the advice to use sudo
  sql        the forward's unit writes the readings into PostgreSQL
  proxy      the proxy's unit serves devices, and its problems reach the status
  users      neither unit can read the broker's keys or the other's secrets
  renewal    the renewal's timer, for a user and for root
  power      both machines lose power, and no acknowledged reading; the journal has priorities
  clock      the site boots in 1970 without a network, and a corrected clock wins
  backup     the nightly backup
  purge      a purge keeps the hub's keys, and the manual's commands delete them
  restore    the hub comes back with its forward and its proxy

These need no other part:

  lint       lintian finds no error, and all units are beside the packages
  upgrade    an upgrade from the units and file owners of 0.9.0, and the migration to separate users
  bare       the static binary runs with the units from beside the packages
  image      podman runs the image

With --keep, the guests keep running, and the next call with this directory uses them again. The directory has their
disks and console logs. The part 'off' stops them, and 'shell' runs standard input on the guest that GUEST names.

EARLIER_BIN names a binary of 0.9.0 for the upgrade; by default, the old units run today's binary.
MACHINES_CACHE names the directory for qemu and Debian; the default is target/machines.
END
}

part_off() {
    end_guests
    exit
}

part_shell() {
    at "${GUEST:-hq}" bash <&3
    exit
}

clean_up() {
    end_guests
    rm -rf "$MESH_DIR"
}

KEPT=
if [ "${1:-}" = --keep ] && [ $# -ge 2 ]; then
    KEPT=$(realpath -m "$2")
    shift 2
fi
case ${1:-} in
    -h | --help) usage && exit 0 ;;
    '' | -*) usage >&2 && exit 2 ;;
esac
PACKAGES_DIR=$(realpath "$1")
shift
[ $# -gt 0 ] || set -- lint install factory sql proxy users renewal power clock backup purge restore upgrade bare image
for part in "$@"; do declare -F "part_$part" >/dev/null || { usage >&2 && exit 2; }; done
# shellcheck disable=SC2034 # the parts use it
PACKAGE=$(compgen -G "$PACKAGES_DIR/glocal_*_amd64.deb") || die "'$PACKAGES_DIR' has no Debian package for amd64" run/package.sh
CACHE=$(realpath -m "${MACHINES_CACHE:-$TARGET_DIR/machines}")
# ssh would consume the caller's input.
exec 3<&0 </dev/null

NEEDS=(git ip namespaces tun openssl dpkg-deb mmdebstrap mke2fs ssh lintian)
set_up_machine "${NEEDS[@]}"
require "${NEEDS[@]}"
MESH_DIR=${KEPT:-$(mktemp -d)}
NETNS_PREFIX=glocal$(cksum <<<"$MESH_DIR" | cut -d ' ' -f 1)
[ -n "$KEPT" ] || trap clean_up EXIT
mkdir -p "$CACHE" "$MESH_DIR/run"
provide_qemu
provide_debian
[ -e "$MESH_DIR/base.img" ] || make_base_disk
make_network

for part in "$@"; do
    printf '\n-- %s, after %d s\n' "$part" "$SECONDS"
    "part_$part"
done
summary
