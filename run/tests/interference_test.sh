#!/usr/bin/env bash
# Agents with narrow rules and guests send random requests to a home and a site. tests/interference compares runs with and without them.
#
# tier: complete
# needs: python
# options: --short
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/tests/interference_test.sh [--short] [--seeds SEED|FIRST..END] [--minutes N] [--rounds N] [--steps N,N…] [--verbose]

Each seed gives an actor and its steps in NATS, the native protocol, HTTP and MQTT. Seven seeds in a row have four shapes of rules, and
a guest with each kind of grant. One of the two runs of a seed has its rules in the form for fleets.
Without the actor, the others must see the same outside its names. With other secrets, the actor must
get the same answers. docs/reference/security.md lists what a store cannot hide.

  --seeds     the seeds to run, without END (default: seven, from TEST_SEED on)
  --minutes   begin no seed after this time
  --rounds    rounds of each seed, with about 35 steps each (8). A guest has half as many
  --short     two rounds
  --steps     take only these steps, to find the cause of a difference
  --verbose   print each step with its answers

Example: run/tests/interference_test.sh --seeds 100..400 --minutes 10

MESH_BIN names another binary than target/release/glocal. KEEP=1 keeps the logs.
END
}

# Each seed takes two tenants, so a fabric serves only this many.
SEEDS_OF_FABRIC=7
FIRST=$TEST_SEED
END=$((FIRST + SEEDS_OF_FABRIC))
DEADLINE=
OPTIONS=()
while [ $# -gt 0 ]; do
    case $1 in
        --short) OPTIONS+=(--rounds 2) ;;
        --verbose) OPTIONS+=("$1") ;;
        --rounds | --steps) OPTIONS+=("$1" "${2:?"$1 needs a value"}") && shift ;;
        --minutes) DEADLINE=$((SECONDS + 60 * ${2:?"$1 needs a value"})) && shift ;;
        --seeds)
            [[ ${2:-} =~ ^([0-9]+)(\.\.([0-9]+))?$ ]] || { usage >&2 && exit 2; }
            FIRST=${BASH_REMATCH[1]}
            END=${BASH_REMATCH[3]:-$((FIRST + 1))}
            shift
            ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
need_binary
export MESH_BIN MESH_DIR
PROGRAM=(python3 "$REPO/tests/interference")

# print_plan FIRST END
print_plan() {
    printf 'fabric = "twins"\noperator = "operator"\n[[region]]\nname = "site"\n'
    printf '[[node]]\nname = "site/%s"\nrole = "%s"\nnats_port = 0\nhttp_port = 0\nmqtt_port = 0\n' hub region plant agent
    printf '[[edge]]\nname = "plant-hub"\ndial = "site/plant"\naccept = "site/hub"\ntenants = ["*"]\n'
    "${PROGRAM[@]}" --plan "$@"
}

# run_seeds FIRST END
run_seeds() {
    temporary_mesh interference
    print_plan "$@" >"$MESH_DIR/plan.toml"
    plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
    make_fabric
    start_node site-hub
    start_node site-plant
    await_bridges site-hub site-plant
    checks "${PROGRAM[@]}" "$@" "${OPTIONS[@]}"
}

for ((seed = FIRST; seed < END && FAILED == 0; seed += SEEDS_OF_FABRIC)); do
    [ -z "$DEADLINE" ] || [ "$SECONDS" -lt "$DEADLINE" ] || break
    [ "$seed" -eq "$FIRST" ] || end_test true
    run_seeds "$seed" "$((seed + SEEDS_OF_FABRIC < END ? seed + SEEDS_OF_FABRIC : END))"
done
summary
