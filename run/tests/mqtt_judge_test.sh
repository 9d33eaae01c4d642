#!/usr/bin/env bash
# A hub and a site of Glocal beside two Mosquittos with a bridge. tests/mqtt/judge has the scenarios.
#
# tier: complete
# needs: python node mosquitto
# options: --short
# release: skip
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/tests/mqtt_judge_test.sh [--short] [--on glocal|mosquitto] [SCENARIO…]

Runs scenarios with paho-mqtt through delays, slow links, cuts, restarts and kills: on two Mosquittos with persistence and a bridge, and on a
hub and a site of Glocal. Each gets new brokers. Without a name, all run. Some have bounds on time, so the machine must be quiet.

tests/mqtt/judge/known.py lists the scenarios that Glocal does not pass. The test fails if one of them passes, or if another one fails.

  --short   only the scenarios 'faults' and 'queue_through_kill'
  --on      only one of the two products

MESH_BIN is the binary of Glocal. HUB_BIN and SITE_BIN give one broker another, such as that of an earlier release. KEEP=1 keeps the logs.

Example: MESH_BIN=target/debug/glocal run/tests/mqtt_judge_test.sh --on glocal retained_in_a_cut
END
}

OPTIONS=()
for option in "$@"; do
    case $option in
        --short) OPTIONS+=(faults queue_through_kill) ;;
        -h | --help) usage && exit 0 ;;
        *) OPTIONS+=("$option") ;;
    esac
done
need_binary
# Debian keeps the broker where the PATH of an ordinary user does not look.
PATH=$PATH:/usr/sbin
type -P mosquitto >/dev/null || die 'Mosquitto is missing' 'run/test.sh installs it, or: apt-get install mosquitto'
"$REPO/tests/clients/install.sh" mqtt

temporary_mesh mqtt-judge

print_plan() {
    printf 'fabric = "devices"\noperator = "operator"\n[[region]]\nname = "site"\n'
    printf '[[node]]\nname = "site/%s"\nrole = "%s"\nnats_port = 0\nmqtt_port = 0\n' hub region plant agent
    printf '[[edge]]\nname = "plant-hub"\ndial = "site/plant"\naccept = "site/hub"\ntenants = ["*"]\n'
    # The payloads are padded with spaces. Compressed, they would not fill a slow link.
    printf '[[tenant]]\nid = "acme"\nregions = ["site"]\nhome = "site/hub"\ncompress = false\n'
    printf '[[tenant.site]]\nname = "plant"\nbroker = "site/plant"\n'
    printf '[[agent]]\nname = "%s"\nregion = "site"\ntenant = "acme"\n' app press
    printf '[[tenant]]\nid = "tight"\nregions = ["site"]\nhome = "site/hub"\nstream_bytes = "4 MiB"\n'
    printf '[[agent]]\nname = "%s"\nregion = "site"\ntenant = "tight"\n' app sensor
}

print_plan >"$MESH_DIR/plan.toml"
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric

export MESH_BIN MESH_DIR GLOCAL_CONFIG_DIR=$MESH_DIR/contexts
checks "$REPO/tests/clients/mqtt/.venv/bin/python" -B "$REPO/tests/mqtt/judge" "${OPTIONS[@]}"
summary
