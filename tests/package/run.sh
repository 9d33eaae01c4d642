#!/usr/bin/env bash
# Tests the packages that run/package.sh has made. 'run/long.sh package' calls both.
# shellcheck disable=SC2317,SC2329 # parts are called by their names
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../run/lib.sh"
# shellcheck source=run/lib/machine.sh
source "$REPO/run/lib/machine.sh"
# shellcheck source=run/package/arch-lib.sh
source "$REPO/run/package/arch-lib.sh"

usage() {
    cat <<'END'
usage: tests/package/run.sh DIRECTORY [PART…]

Tests the packages for both processors in this directory, such as target/dist. Needs root on Debian. Without names, it runs all parts:

  debian       the Debian package installs, upgrades and purges, and has every page of the manual
  systemd      under a real systemd: an upgrade from the last release, the backup's timer, a forward, a removal with a new installation,
               and a restore on an empty machine. It builds that release, unless EARLIER_PACKAGE names its Debian package
  containers   podman and skopeo read the images. The commands of the Compose file and of the Kubernetes manifest run without root on
               a read-only file system, stop on SIGTERM, and keep their data over a restart
  arm64        the binary for arm64 suits kernels with pages of 64 KiB, and passes the demo. On amd64 it runs under qemu, which needs
               Linux 6.7 or a registered qemu
  documents    the README and the tutorials in the Debian package run with its binary, outside the checkout
END
}

case ${1:-} in
    -h | --help) usage && exit 0 ;;
    '' | -*) usage >&2 && exit 2 ;;
esac
PACKAGES_DIR=$(realpath "$1")
shift
[ $# -gt 0 ] || set -- debian systemd containers arm64 documents
VENV=$TOOLS_DIR/package-tests
HERE=$REPO/tests/package
EARLIER_COMMIT=$(tail -n 1 "$REPO/tests/samples/releases.txt")
cd "$REPO"

needs() { set_up_machine "$@" && require "$@"; }

# packaged PATTERN: prints the path of one file.
packaged() { compgen -G "$PACKAGES_DIR/$1" || die "'$PACKAGES_DIR' has no $1" 'run/package.sh --arch amd64 --arch arm64'; }

part_debian() {
    local package directory status=0
    needs dpkg-deb ip namespaces
    package=$(packaged "glocal_*_$NATIVE_ARCH.deb") || return 1
    directory=$(mktemp -d)
    unshare --mount "$HERE/debian.sh" "$package" "$directory" || status=1
    rmdir "$directory"
    return "$status"
}

# Prints the path of the last release's Debian package.
earlier_package() {
    local tree=$TARGET_DIR/package/earlier
    [ -z "${EARLIER_PACKAGE:-}" ] || { realpath "$EARLIER_PACKAGE" && return; }
    mkdir -p "$tree"
    git archive "$EARLIER_COMMIT" | tar -x -C "$tree" && (unset CARGO_TARGET_DIR && "$tree/run/package.sh") >&2 &&
        compgen -G "$tree/target/dist/glocal_*_$NATIVE_ARCH.deb"
}

part_systemd() {
    local package earlier directory status=0
    needs dpkg-deb jq git systemd-nspawn
    package=$(packaged "glocal_*_$NATIVE_ARCH.deb") && earlier=$(earlier_package) || return 1
    directory=$(mktemp -d)
    unshare --mount "$HERE/systemd.sh" "$package" "$earlier" "$directory" || status=1
    rmdir "$directory"
    return "$status"
}

part_containers() {
    needs python curl jq ip namespaces podman skopeo dnsmasq docker-compose
    if ! cmp -s "$HERE/requirements.txt" "$VENV/installed"; then
        python3 -m venv --clear "$VENV" &&
            "$VENV/bin/pip" install --quiet --disable-pip-version-check --requirement "$HERE/requirements.txt" &&
            cp "$HERE/requirements.txt" "$VENV/installed" || return 1
    fi
    unshare --mount "$HERE/containers.sh" "$PACKAGES_DIR" "$VENV"
}

# with_qemu PROGRAM [ARGUMENT…]: the demo starts further processes, so the kernel itself must pass programs for arm64 to qemu. The rule
# holds only in a new user namespace.
with_qemu() {
    # The header of ELF up to the machine, 183. The mask leaves out the ABI, and the difference between a program and a library.
    local magic='\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00'
    local mask='\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff'
    # shellcheck disable=SC2016 # the inner shell expands them
    unshare --user --map-root-user --mount bash -c '
        mount -t binfmt_misc none /proc/sys/fs/binfmt_misc && printf %s "$0" >/proc/sys/fs/binfmt_misc/register && exec "$@"' \
        ":glocal-arm64:M::$magic:$mask:$(type -P qemu-aarch64):" "$@"
}

part_arm64() {
    local binary
    [ "$NATIVE_ARCH" = arm64 ] || needs qemu-aarch64
    binary=$(packaged 'glocal-*-linux-aarch64') || return 1
    _RJEM_MALLOC_CONF=stats_print:true run_for arm64 "$binary" --version 2>&1 | grep -x 'Page size: 65536' || return 1
    if "$binary" --version >/dev/null 2>&1; then "$binary" demo; else with_qemu "$binary" demo; fi
}

part_documents() {
    local package
    needs cargo cc make dpkg-deb python curl jq openssl
    package=$(packaged "glocal_*_$NATIVE_ARCH.deb") || return 1
    GLOCAL_DEB=$package cargo test --locked --test it -- --nocapture docs::documents_show_the_real_output
}

for part in "$@"; do declare -F "part_$part" >/dev/null || { usage >&2 && exit 2; }; done
for part in "$@"; do
    printf '\n-- %s\n' "$part"
    # A subshell, so that a missing tool ends only its part.
    if ("part_$part"); then pass "$part"; else fail "$part"; fi
done
summary
