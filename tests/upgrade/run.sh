#!/usr/bin/env bash
# Checks both promises of docs/internals/formats.md against the binaries of the released commits. 'run/long.sh upgrade' calls it.
# Builds and tools stay in target/upgrade, so only the first run is slow. With --prepare, the script only makes them.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

# shellcheck source=run/lib.sh
source run/lib.sh

usage() { say 'usage: tests/upgrade/run.sh [--prepare]    --prepare only builds the releases and tools'; }

case $* in
    '' | --prepare) ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

CACHE=$TARGET_DIR/upgrade
SEMVER_CHECKS_VERSION=0.51.0
mapfile -t RELEASES <tests/samples/releases.txt
export PATH=$CACHE/tools/bin:$PATH CARGO_PROFILE_DEV_DEBUG=0 AWS_LC_SYS_NO_JITTER_ENTROPY=1

# extract: fills $CACHE/source from an archive. Files get the present time, or cargo would reuse the build of another commit.
extract() {
    rm -rf "$CACHE/source"
    mkdir "$CACHE/source"
    tar -xm -C "$CACHE/source"
}

unpack_today() { git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | extract; }

# unpack COMMIT
unpack() {
    git cat-file -e "$1^{commit}" 2>/dev/null || die "the commit $1 is not in this clone" 'git fetch --unshallow'
    git archive "$1" | extract
}

# build TARGET…: builds in $CACHE/source. All commits share the builds of their dependencies.
build() { (cd "$CACHE/source" && cargo build --locked --quiet --target-dir "$CACHE/build" "$@"); }

# With an example, the dependencies have the same features as for the saved programs, and are built only once.
build_binary() { build --bin glocal --example hop; }

# build_release COMMIT
build_release() {
    [ ! -x "$CACHE/glocal-$1" ] || return 0
    say "building $1"
    unpack "$1"
    build_binary
    cp "$CACHE/build/debug/glocal" "$CACHE/glocal-$1"
}

# describe_api NAME: writes the API of glocal-client in $CACHE/source as JSON. The lock file pins its dependencies.
describe_api() {
    (cd "$CACHE/source" && RUSTC_BOOTSTRAP=1 cargo rustdoc --locked --quiet -p glocal-client --lib --target-dir "$CACHE/api" -- \
        -Z unstable-options --output-format json --document-private-items --document-hidden-items --cap-lints allow)
    cp "$CACHE/api/doc/glocal_client.json" "$CACHE/api-$1.json"
}

# describe_release COMMIT: the form of the description depends on the compiler.
describe_release() {
    [ "$(cat "$CACHE/api-$1.compiler" 2>/dev/null)" != "$(rustc --version)" ] || return 0
    unpack "$1"
    describe_api "$1"
    rustc --version >"$CACHE/api-$1.compiler"
}

# keeps_api COMMIT
keeps_api() {
    cargo semver-checks --release-type minor --baseline-rustdoc "$CACHE/api-$1.json" --current-rustdoc "$CACHE/api-today.json"
}

# verify DESCRIPTION COMMAND…: like 'check', but shows the output, which has the figures.
verify() {
    say "-- $1"
    if "${@:2}"; then pass "$1"; else fail "$1"; fi
}

python3 -c 'import tomllib' 2>/dev/null || die 'Python 3.11 or later is missing'
mkdir -p "$CACHE"
for release in "${RELEASES[@]}"; do build_release "$release"; done
# The first release is left out. docs/reference/upgrade-steps.md lists the parts of its API that the second one changed.
for release in "${RELEASES[@]:1}"; do describe_release "$release"; done
if ! command -v cargo-semver-checks >/dev/null; then
    say 'building cargo-semver-checks'
    # Optimising the tool would take far longer than its one run.
    cargo install --debug --config 'profile.dev.package."*".opt-level=0' --locked --quiet --root "$CACHE/tools" \
        --version "$SEMVER_CHECKS_VERSION" cargo-semver-checks
fi
[ "$*" != --prepare ] || exit 0

say "building today's binary"
unpack_today
build_binary
TODAY=$CACHE/glocal-today
cp "$CACHE/build/debug/glocal" "$TODAY"

for release in "${RELEASES[@]}"; do
    verify "brokers of $release are upgraded under traffic" python3 -u tests/upgrade/rolling.py "$release" "$CACHE/glocal-$release" "$TODAY"
    verify "the saved program of $release compiles" build --example "program-$release"
done
# The third release is 0.5.0, the last one without tunnels and sites.
verify 'brokers without tunnels work beside them' env "MESH_BIN=$TODAY" tests/upgrade/tunnels.sh "$CACHE/glocal-${RELEASES[2]}"
verify 'earlier brokers refuse or pass on requests under a grant' env "MESH_BIN=$TODAY" tests/upgrade/services.sh "$CACHE/glocal-${RELEASES[2]}"
verify 'an upgraded fabric gets a site' env "MESH_BIN=$TODAY" tests/upgrade/sites.sh "$CACHE/glocal-${RELEASES[2]}"
# The fourth is 0.6.0, the first one with MQTT.
verify 'devices work while sessions become stored' env "MESH_BIN=$TODAY" tests/upgrade/devices.sh "$CACHE/glocal-${RELEASES[3]}"
verify 'earlier brokers and clients work throughout a rekey' env "MESH_BIN=$TODAY" tests/upgrade/rekey.sh "$CACHE/glocal-${RELEASES[3]}"
# The fifth is 0.7.0, the first one with stored sessions.
verify 'a home and a site of two releases keep their sessions' python3 -u tests/upgrade/mixed_stores.py "$CACHE/glocal-${RELEASES[4]}" "$TODAY"
verify "brokers and clients of 0.7.0 accept today's chains" env "MESH_BIN=$TODAY" tests/upgrade/chain.sh "$CACHE/glocal-${RELEASES[4]}"
verify 'stores of 0.8.0 and of today keep their sessions' python3 -u tests/upgrade/mixed_stores.py "$CACHE/glocal-${RELEASES[5]}" "$TODAY"
verify 'stores of 0.9.0 and of today keep their sessions' python3 -u tests/upgrade/mixed_stores.py "$CACHE/glocal-${RELEASES[6]}" "$TODAY"
verify 'stores of 0.10.0 and of today keep their sessions' python3 -u tests/upgrade/mixed_stores.py "$CACHE/glocal-${RELEASES[7]}" "$TODAY"
verify 'a relay and a target of 0.9.0 give a slow path its share' env "MESH_BIN=$TODAY" run/tests/slow_paths_test.sh --others "$CACHE/glocal-${RELEASES[6]}" share
verify 'a broker of 0.9.0 works beside the rates of the plan' env "MESH_BIN=$TODAY" "EARLIER_BIN=$CACHE/glocal-${RELEASES[6]}" run/tests/edge_traffic_test.sh
verify 'an origin of 0.9.0 delivers over a slow path' env "MESH_BIN=$TODAY" run/tests/slow_paths_test.sh --origin "$CACHE/glocal-${RELEASES[6]}" --short share large
verify 'a site of 0.9.0 outlasts a move of the hub' env "MESH_BIN=$TODAY" "EARLIER_BIN=$CACHE/glocal-${RELEASES[6]}" run/tests/hub_move_test.sh
verify 'a site of 0.9.0 is too old for remote status' env "MESH_BIN=$TODAY" "EARLIER_BIN=$CACHE/glocal-${RELEASES[6]}" run/tests/remote_status_test.sh
verify "a hub of 0.9.0 serves today's site" env "MESH_BIN=$TODAY" tests/upgrade/earlier_hub.sh "$CACHE/glocal-${RELEASES[6]}"
verify 'no flag, key, field or metric is missing' python3 -u tests/upgrade/names.py check "$TODAY" --all

describe_api today
for release in "${RELEASES[@]:1}"; do
    verify "glocal-client has the API of $release" keeps_api "$release"
done
summary
