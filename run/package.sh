#!/usr/bin/env bash
# Builds one static binary, and packs it as a Debian package and as a Python wheel. The results are in target/dist.
#
# Needs Linux with glibc 2.34 or newer, a C compiler, make, Python 3 with venv, dpkg, and cargo-deb ('cargo install cargo-deb').
# The binary uses glibc, as all other builds do, so that measurements and its settings apply to it.
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
cd "$REPO"
[ $# -eq 0 ] || die 'run/package.sh takes no arguments' 'docs/INSTALL.md describes its results'
cargo deb --version >/dev/null 2>&1 || die 'cargo-deb is missing' 'cargo install cargo-deb'
unset GLOCAL_GUARDS_BUILD
umask 022

# A directory of its own keeps the static binary apart from that of 'cargo build --release'.
CARGO_TARGET_DIR=$(realpath -m "$TARGET_DIR/package")
export CARGO_TARGET_DIR
BINARY=$CARGO_TARGET_DIR/release/glocal
STAGE=$CARGO_TARGET_DIR/release/stage
VENV=$CARGO_TARGET_DIR/venv
DIST=$TARGET_DIR/dist
MACHINE=$(uname -m)
rm -rf "$STAGE" "$DIST"
mkdir -p "$STAGE" "$DIST"
[ -x "$VENV/bin/wheel" ] || { python3 -m venv "$VENV" && "$VENV/bin/pip" install --quiet wheel==0.45.1; } ||
    die "Python's wheel cannot be installed" 'apt-get install python3-venv'

# Cargo links again only if the name of the object changes.
RESOLVER=$STAGE/resolver-$(sha256sum run/package/resolver.c | cut -c 1-8).o
cc -fPIE -c run/package/resolver.c -o "$RESOLVER"
cargo rustc --release --locked --bin glocal -- -C target-feature=+crt-static -C "link-arg=$RESOLVER"
HEADERS=$(readelf --program-headers --dynamic "$BINARY")
! grep -E 'INTERP|NEEDED' <<<"$HEADERS" || die "$BINARY is not static"
VERSION=$("$BINARY" --version | cut -d ' ' -f 2)
cp "$BINARY" "$DIST/glocal-$VERSION-linux-$MACHINE"

# The Debian package. Cargo.toml lists its files.
"$BINARY" man "$STAGE/man"
gzip -9n "$STAGE"/man/*.1
for shell in bash zsh fish; do "$BINARY" completions $shell >"$STAGE/$shell"; done
cargo deb --locked --no-build --no-strip --output "$DIST/"

# Alert rules and dashboard, for those who do not use the Debian package.
tar -czf "$DIST/glocal-$VERSION-monitoring.tar.gz" --owner 0 --group 0 -C run/package monitoring

# The wheel. Installers copy its "scripts" to the path, so no Python code runs.
WHEEL=$STAGE/wheel/glocal-$VERSION
install -D "$BINARY" "$WHEEL.data/scripts/glocal"
install -D -m 644 LICENSE "$WHEEL.dist-info/LICENSE"
cat - README.md >"$WHEEL.dist-info/METADATA" <<END
Metadata-Version: 2.1
Name: glocal
Version: $VERSION
Summary: $(sed -n 's/^description = "\(.*\)"/\1/p' Cargo.toml)
License: Apache-2.0
Description-Content-Type: text/markdown

END
cat >"$WHEEL.dist-info/WHEEL" <<END
Wheel-Version: 1.0
Generator: run/package.sh
Root-Is-Purelib: false
Tag: py3-none-manylinux2014_$MACHINE
Tag: py3-none-musllinux_1_1_$MACHINE
END
"$VENV/bin/wheel" pack "$STAGE/wheel" --dest-dir "$DIST"

dpkg-deb --extract "$DIST"/*.deb "$STAGE/deb"
"$VENV/bin/pip" install --quiet --no-index --target "$STAGE/pip" "$DIST"/*.whl
check 'the Debian package has the static binary' cmp "$BINARY" "$STAGE/deb/usr/bin/glocal"
check 'the Debian package has the alert rules and the dashboard' diff -r run/package/monitoring "$STAGE/deb/usr/share/glocal/monitoring"
check 'the wheel has the static binary' cmp "$BINARY" "$STAGE/pip/bin/glocal"
check 'the binary from the wheel runs the demo' "$STAGE/pip/bin/glocal" demo
(cd "$DIST" && sha256sum glocal* | tee SHA256SUMS)
summary
