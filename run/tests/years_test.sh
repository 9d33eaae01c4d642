#!/usr/bin/env bash
# A hub, a relay, four sites and two tenants live through years of routine work and faults. After each step, the answers of status, dry runs,
# exit codes, usage and a table in PostgreSQL must agree with the test's own books. tests/years has the parts.
#
# tier: complete
# needs: python ip openssl postgres own_namespaces
# options: --short
# priority: 140
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/years.sh
source "$REPO/run/lib/years.sh"

usage() {
    cat <<'END'
usage: run/tests/years_test.sh [--short] [--seeds FIRST..LAST] [--jobs N] [--years N] [--actions NAME,…] [--checks NAME,…] [--story]

  --short     one fixed story of some months, which needs each check
  --seeds     TEST_SEED by default. A seed decides the actions, but not the timing of the brokers
  --jobs      seeds that run side by side; five for each core by default
  --years     length of each story; 1 by default
  --actions   these functions of tests/years/actions in place of a drawn story, such as jump or cut:west. The seed draws the rest
  --checks    only some of: effects, messages, previews, problems, table, usage
  --story     prints each step

A failure prints its seed, and its commands as a script. The test needs a C compiler, 'ip', PostgreSQL, and user namespaces.
MESH_BIN names another binary than target/release/glocal. It must not be static. KEEP=1 keeps the logs and scripts.
END
}

SHORT_STORY=ask_nobody,delete_after_wrong_clock:east,change_file,cut:west,jump,order:west,repair,fill_quota:north,repair,remove_store:south
SHORT_STORY+=,remove_rule_in_cut:west,send_bad_rows,repair,repair,break_database:sequence,repair
SHORT_STORY+=,flood,allow_long_cuts,jump,renew_devices,revoke_device
SEEDS=$TEST_SEED..$TEST_SEED
# A seed mostly waits.
JOBS=$((5 * $(nproc)))
OPTIONS=()
while [ $# -gt 0 ]; do
    case $1 in
        --short) OPTIONS+=(--actions "$SHORT_STORY") SEEDS=1..1 ;;
        --story) OPTIONS+=("$1") ;;
        --seeds) SEEDS=${2:?} && shift ;;
        --jobs) JOBS=${2:?} && shift ;;
        --years | --actions | --checks) OPTIONS+=("$1" "${2:?}") && shift ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
[[ $SEEDS =~ ^[0-9]+\.\.[0-9]+$ ]] || { usage >&2 && exit 2; }

need_binary
need_tool ip iproute2
probe || die 'this machine does not allow the namespaces of this test' 'run it as root, or allow namespaces of users'
MESH_BIN=$(realpath "$MESH_BIN")
export MESH_BIN YEARS_SLOWDOWN=20
temporary_mesh years
mkdir "$MESH_DIR/machines"

# live SEED: each seed mounts a file system of its own on the same directory.
live() {
    # shellcheck disable=SC2016 # the inner shell expands them
    enter bash -ec 'source "$0" && make_machines "$1" && python3 -P -m years "${@:2}"' "$REPO/run/lib/years.sh" "$MESH_DIR/machines" \
        --seed "$1" --keep "$MESH_DIR/$1" "${OPTIONS[@]}" >"$MESH_DIR/$1.out" 2>&1
}

mapfile -t ALL < <(seq "${SEEDS%..*}" "${SEEDS#*..}")
for seed in "${ALL[@]}"; do
    while [ "$(jobs -rp | wc -l)" -ge "$JOBS" ]; do wait -n || true; done
    live "$seed" &
done
wait
for seed in "${ALL[@]}"; do
    cat "$MESH_DIR/$seed.out"
    if grep -q "^ok    seed $seed:" "$MESH_DIR/$seed.out"; then PASSED=$((PASSED + 1)); else FAILED=$((FAILED + 1)); fi
done
summary
