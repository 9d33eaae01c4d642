#!/usr/bin/env bash
# Stored MQTT sessions beside a greedy client, with small limits and faults. tests/mqtt/model has the clients and the oracle.
#
# tier: complete
# needs: python
# options: --short
# priority: 30
# release: skip
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/tests/mqtt_model_test.sh [--short] [--minutes N] [--faults FAULT[,FAULT…]] [--without PART[,PART…]]
       run/tests/mqtt_model_test.sh --cases | --only CASE[,CASE…]

Devices and servers at a home and a site publish, change their filters and move between connections, while one confined name takes all that
it can. Each round has a fault, such as a cut, a kill or a restore. After it, no other name may have been refused or have lost an acknowledged
message. Each publisher's messages must be in order, once with QoS 2, and none after its expiry. The retained values must be equal.

  --minutes N   goes on with the next seeds for this long. Each seed has new brokers
  --faults      these rounds. By default, each fault has one, in the order of the seed
  --short       four rounds: greed at the home and at a site in a cut, expiry, and a restore
  --without     leaves out faults, verbs of the greedy name, or greed, expiry, roaming or open-ids
  --cases       runs the fixed cases instead, which have the limits and sizes of real fleets. One needs 'unshare -Urm'
  --only        runs these cases, which are named as their functions

An unknown name prints the known ones. TEST_SEED is the first seed. It decides the steps, but not their timing. KEEP=1 keeps the logs.

Example: TEST_SEED=7 run/tests/mqtt_model_test.sh --faults siege-site,restore-home --without flood
END
}

OPTIONS=()
for option in "$@"; do
    case $option in
        --short) OPTIONS+=(--faults 'siege-home,siege-site,lapse,restore-home') ;;
        -h | --help) usage && exit 0 ;;
        *) OPTIONS+=("$option") ;;
    esac
done
need_binary
"$REPO/tests/clients/install.sh" python
ulimit -n "$(ulimit -Hn)"

temporary_mesh mqtt-model

export MESH_BIN MESH_DIR GLOCAL_CONFIG_DIR=$MESH_DIR/contexts
checks "$REPO/tests/clients/python/.venv/bin/python" -B "$REPO/tests/mqtt/model" "${OPTIONS[@]}"
summary
