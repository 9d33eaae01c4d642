#!/usr/bin/env bash
# Builds one static binary for each processor, and packs it as a Debian package, a Python wheel and a container image.
#
# The binary uses glibc, as all other builds do, so that measurements and its settings apply to it.
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
# shellcheck source=run/lib/machine.sh
source "$REPO/run/lib/machine.sh"
# shellcheck source=run/package/arch-lib.sh
source "$REPO/run/package/arch-lib.sh"
# shellcheck source=run/package/pack-lib.sh
source "$REPO/run/package/pack-lib.sh"

usage() {
    cat <<'END'
usage: run/package.sh [--arch amd64|arm64]… [--binary FILE]…

Replaces target/dist by the packages that docs/start/install.md describes. Without options, it builds for this machine's processor.

  --arch ARCH     builds for this processor. Another than the machine's needs a cross compiler, qemu-user, and Rust's standard
                  library for it, which comes from conda-forge if micromamba is installed, and otherwise from rustup
  --binary FILE   packs a static binary that this script has built before, such as target/dist/glocal-*-linux-x86_64

Needs Linux with glibc 2.34 or newer, a C compiler, make, Python 3.11 with venv, and dpkg. As root on Debian, it installs them.
END
}

# The processors to pack, each with its given binary, or with an empty text if it must be built.
declare -A GIVEN=()
while [ $# -gt 0 ]; do
    case $1:${2:-} in
        --arch:amd64 | --arch:arm64) GIVEN[$2]=${GIVEN[$2]:-} ;;
        --binary:?*)
            arch=$(arch_of "$2") || die "'$2' is no program for amd64 or arm64" 'readelf must be able to read it'
            GIVEN[$arch]=$(realpath "$2")
            ;;
        -h:* | --help:*) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift 2
done
[ ${#GIVEN[@]} -gt 0 ] || GIVEN[$NATIVE_ARCH]=

# A directory of its own keeps the static binaries apart from that of 'cargo build --release'.
WORK=$(realpath -m "$TARGET_DIR/package")
DIST=$(realpath -m "$TARGET_DIR/dist")
VENV=$WORK/venv
cd "$REPO"
unset GLOCAL_GUARDS_BUILD
umask 022
VERSION=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
SUMMARY=$(sed -n 's/^description = "\(.*\)"/\1/p' Cargo.toml)
# The date of all packed files.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}

# Installs all tools before the first build, which takes long.
set_up() {
    local arch needs=(cargo python readelf dpkg-deb)
    for arch in "${!GIVEN[@]}"; do
        [ -n "${GIVEN[$arch]}" ] || needs+=(cc make "$(compiler_for "$arch")")
        [ "$arch" = "$NATIVE_ARCH" ] || needs+=("qemu-${MACHINES[$arch]}")
    done
    set_up_machine "${needs[@]}"
    require "${needs[@]}"
    for arch in "${!GIVEN[@]}"; do
        [ -n "${GIVEN[$arch]}" ] || use_rust_for "$(target_of "$arch")" ||
            die "Rust has no standard library for $arch" "rustup target add $(target_of "$arch")"
    done
    [ -x "$VENV/bin/wheel" ] || { python3 -m venv "$VENV" && "$VENV/bin/pip" install --quiet --disable-pip-version-check wheel==0.45.1; } ||
        die "Python's wheel cannot be installed" 'apt-get install python3-venv'
}

# build ARCH DESTINATION
build() {
    local target compiler resolver variables
    target=$(target_of "$1")
    compiler=$(compiler_for "$1")
    # Cargo links again only if the name of the object changes.
    resolver=$WORK/resolver-$1-$(sha256sum run/package/resolver.c | cut -c 1-8).o
    "$compiler" -fPIE -c run/package/resolver.c -o "$resolver"
    variables=("CC_${target//-/_}=$compiler")
    # Kernels for arm64 have pages of 4, 16 or 64 KiB, and jemalloc aborts if they are larger than its own.
    [ "$1" != arm64 ] || variables+=(AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE=16)
    env "${variables[@]}" cargo rustc --release --locked --bin glocal --target "$target" --target-dir "$WORK" \
        --config "target.$target.linker='$compiler'" -- -C target-feature=+crt-static -C "link-arg=$resolver"
    cp "$WORK/$target/release/glocal" "$2"
}

# check_binary ARCH FILE: ends the script if the file would not run in the image, or if the packed manual is not its own.
check_binary() {
    local headers version
    headers=$(readelf --program-headers --dynamic "$2")
    ! grep -qE 'INTERP|NEEDED' <<<"$headers" || die "the binary for $1 is not static" "--arch $1 builds one"
    version=$(run_for "$1" "$2" --version | cut -d ' ' -f 2)
    [ "$version" = "$VERSION" ] || die "the binary for $1 has version $version, but the sources have $VERSION" "--arch $1 builds one"
}

# check_packages ARCH STAGE
check_packages() {
    local binary=$2/glocal
    dpkg-deb --extract "$DIST"/*_"$1".deb "$2/unpacked-deb"
    "$VENV/bin/pip" install --quiet --disable-pip-version-check --root-user-action ignore --no-index --no-deps \
        --platform "manylinux2014_${MACHINES[$1]}" --target "$2/unpacked-wheel" "$DIST"/*_"${MACHINES[$1]}".whl
    check "$1: the Debian package has the static binary" cmp "$binary" "$2/unpacked-deb/usr/bin/glocal"
    check "$1: the Debian package has the alert rules and the dashboard" \
        diff -r run/package/monitoring "$2/unpacked-deb/usr/share/glocal/monitoring"
    check "$1: the wheel has the static binary" cmp "$binary" "$2/unpacked-wheel/bin/glocal"
    [ "$1" != "$NATIVE_ARCH" ] || check "$1: the binary from the wheel runs the demo" "$2/unpacked-wheel/bin/glocal" demo
}

set_up
# A given binary may be in DIST, so all are copied before it is emptied.
for arch in "${!GIVEN[@]}"; do
    stage=$WORK/stage-$arch
    rm -rf "$stage"
    mkdir -p "$stage"
    if [ -n "${GIVEN[$arch]}" ]; then install "${GIVEN[$arch]}" "$stage/glocal"; else build "$arch" "$stage/glocal"; fi
    check_binary "$arch" "$stage/glocal"
done

rm -rf "$DIST"
mkdir -p "$DIST"
for arch in "${!GIVEN[@]}"; do
    stage=$WORK/stage-$arch
    cp "$stage/glocal" "$DIST/glocal-$VERSION-linux-${MACHINES[$arch]}"
    run/package/notices.py "$(target_of "$arch")" >"$stage/THIRD-PARTY-NOTICES"
    cp "$stage/THIRD-PARTY-NOTICES" "$DIST/glocal-$VERSION-linux-${MACHINES[$arch]}.notices.txt"
    pack_debian "$arch" "$stage"
    pack_wheel "$arch" "$stage"
    run/package/image.py "$stage/glocal" "$stage/THIRD-PARTY-NOTICES" "$arch" "$VERSION" "$DIST/glocal-$VERSION-image-$arch.tar"
    check_packages "$arch" "$stage"
done
# For those who do not use the Debian package.
tar -czf "$DIST/glocal-$VERSION-monitoring.tar.gz" --owner 0 --group 0 -C run/package monitoring
cp run/package/{*.yaml,clock/glocal-clock} "${UNITS[@]}" "$DIST"
(cd "$DIST" && sha256sum glocal* compose.yaml kubernetes*.yaml | tee SHA256SUMS)
summary
