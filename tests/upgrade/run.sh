#!/usr/bin/env bash
# Checks the upgrade from the last release, and the refusal of the release before it. 'run/long.sh upgrade' calls it.
# Builds stay in target/upgrade, so only the first run is slow. With --prepare, the script only makes them.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

# shellcheck source=run/lib.sh
source run/lib.sh

usage() { say 'usage: tests/upgrade/run.sh [--prepare]    --prepare only builds the releases'; }

case $* in
    '' | --prepare) ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

CACHE=$TARGET_DIR/upgrade
mapfile -t RELEASES <tests/samples/releases.txt
LAST=$CACHE/glocal-${RELEASES[-1]}
TOO_OLD=$CACHE/glocal-${RELEASES[-2]}
TODAY=$CACHE/glocal-today
export CARGO_PROFILE_DEV_DEBUG=0 AWS_LC_SYS_NO_JITTER_ENTROPY=1

# extract: fills $CACHE/source from an archive. Files get the present time, or cargo would reuse the build of another commit.
extract() {
    rm -rf "$CACHE/source"
    mkdir "$CACHE/source"
    tar -xm -C "$CACHE/source"
}

# build TARGET…: builds in $CACHE/source. All commits share the builds of their dependencies.
build() { (cd "$CACHE/source" && cargo build --locked --quiet --target-dir "$CACHE/build" "$@"); }

# build_binary FILE: with an example, the dependencies have the same features as for the saved program, and are built only once.
build_binary() { build --bin glocal --example hop && cp "$CACHE/build/debug/glocal" "$1"; }

# build_release COMMIT
build_release() {
    [ ! -x "$CACHE/glocal-$1" ] || return 0
    say "building $1"
    git cat-file -e "$1^{commit}" 2>/dev/null || die "the commit $1 is not in this clone" 'git fetch --unshallow'
    git archive "$1" | extract
    build_binary "$CACHE/glocal-$1"
}

# verify DESCRIPTION COMMAND…: like 'check', but shows the output, which has the figures.
verify() {
    say "-- $1"
    if "${@:2}"; then pass "$1"; else fail "$1"; fi
}

python3 -c 'import tomllib' 2>/dev/null || die 'Python 3.11 or later is missing'
mkdir -p "$CACHE"
for release in "${RELEASES[@]: -2}"; do build_release "$release"; done
[ "$*" != --prepare ] || exit 0

say "building today's binary"
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | extract
build_binary "$TODAY"

verify 'brokers are upgraded under traffic' python3 -u tests/upgrade/rolling.py "$LAST" "$TODAY"
verify 'a home and a site of two releases keep their sessions' python3 -u tests/upgrade/mixed_stores.py "$LAST" "$TODAY"
verify 'a broker that is no site gets a session store' python3 -u tests/upgrade/session_store.py "$LAST" "$TODAY"
verify 'an older broker is refused by name' python3 -u tests/upgrade/too_old.py "$TOO_OLD" "$LAST" "$TODAY"
verify 'the saved program compiles' build --example saved-program
verify 'no flag, key, field or metric is missing' python3 -u tests/upgrade/names.py check "$TODAY" --all
summary
