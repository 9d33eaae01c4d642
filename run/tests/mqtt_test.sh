#!/usr/bin/env bash
# Devices of MQTT at a hub and a site. tests/mqtt has the checks.
#
# tier: complete
# needs: python node openssl mosquitto small_tls
# options: --short
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/tests/mqtt_test.sh [--short] [--sequences N] [--devices N] [--only CHECK[,CHECK…]]

Tests mosquitto_pub, mosquitto_sub, paho-mqtt, MQTT.js and a bridge of Mosquitto; devices beside NATS, HTTP, streams and rules; bad packets,
TLS 1.2, small libraries of TLS, and other tenants. It starts its own Mosquitto on a free port. It needs a C compiler, and Debian's packages
mosquitto, mosquitto-clients, libbearssl-dev, libmbedtls-dev and libwolfssl-dev.

  --sequences N   random sequences that must give the same packets as on Mosquitto (20)
  --devices N     devices of one fleet, which connect one after the other (10)
  --short         one sequence
  --only          runs these checks, which are named as their functions

TEST_SEED is the seed of the first sequence. KEEP=1 keeps the logs.

Example: TEST_SEED=7 run/tests/mqtt_test.sh --only like_mosquitto --sequences 1
END
}

OPTIONS=()
DEVICES=10
while [ $# -gt 0 ]; do
    case $1 in
        --short) OPTIONS+=(--sequences 1) ;;
        --devices) DEVICES=${2:?"$1 needs a value"} && shift ;;
        --sequences | --only) OPTIONS+=("$1" "${2:?"$1 needs a value"}") && shift ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
need_binary
# Debian keeps the broker where the PATH of an ordinary user does not look.
PATH=$PATH:/usr/sbin
type -P mosquitto mosquitto_pub >/dev/null || die 'Mosquitto is missing' 'run/test.sh installs it, or: apt-get install mosquitto mosquitto-clients'
cc -E -include bearssl.h -include mbedtls/ssl.h -include wolfssl/options.h - </dev/null >/dev/null 2>&1 ||
    die 'a small library of TLS is missing' 'run/test.sh installs them, or: apt-get install gcc libbearssl-dev libmbedtls-dev libwolfssl-dev'
"$REPO/tests/clients/install.sh" mqtt

temporary_mesh mqtt

print_plan() {
    local ports='nats_port = 0\nnats_ws_port = 0\nhttp_port = 0\nmqtt_port = 0'
    printf 'fabric = "devices"\noperator = "operator"\nresigner = "site/hub"\n[[region]]\nname = "site"\n'
    printf '[[node]]\nname = "site/hub"\nrole = "region"\n%b\n' "$ports"
    printf '[[node]]\nname = "site/plant"\nrole = "agent"\n%b\nsingle_port = %d\n' "$ports" "$(free_ports 1)"
    printf '[[edge]]\nname = "plant-hub"\ndial = "site/plant"\naccept = "site/hub"\ntenants = ["*"]\n'
    printf '[[tenant]]\nid = "%s"\nregions = ["site"]\nhome = "site/hub"\n' beta acme
    printf '[[tenant.site]]\nname = "plant"\nbroker = "site/plant"\n'
    printf '[[agent]]\nname = "%s"\nregion = "site"\ntenant = "acme"\n' app press meter gateway guest thief
    printf '[[tenant]]\nid = "small"\nregions = ["site"]\nhome = "site/hub"\nsessions_max = 2\n'
    printf '[[tenant]]\nid = "tight"\nregions = ["site"]\nhome = "site/hub"\nstream_bytes = "100 KiB"\nmqtt = { retained_percent = 1 }\n'
    printf '[[tenant]]\nid = "late"\nregions = ["site"]\nhome = "site/hub"\n'
    printf '[[tenant.site]]\nname = "plant"\nbroker = "site/plant"\n'
    printf '[[agent]]\nname = "%s"\nregion = "site"\ntenant = "late"\n' app reader thief
    printf '[[tenant]]\nid = "held"\nregions = ["site"]\nhome = "site/hub"\nstream_bytes = "1 MiB"\n'
    printf 'administrators = ["site/admin"]\n[[tenant.site]]\nname = "plant"\nbroker = "site/plant"\n'
    printf '[[agent]]\nname = "%s"\nregion = "site"\ntenant = "held"\n' admin app press
    printf '[[tenant]]\nid = "roomy"\nregions = ["site"]\nhome = "site/hub"\n'
    printf '[[tenant]]\nid = "%s"\nregions = ["site"]\nhome = "site/hub"\nstream_bytes = "16 MiB"\n' kept plain
    printf '[[tenant]]\nid = "bare"\nregions = ["site"]\n'
    printf '[[agent]]\nname = "app"\nregion = "site"\ntenant = "%s"\n' beta small tight bare roomy kept plain
    printf '[[rule]]\ntenant = "acme"\nagent = "guest"\neffect = "deny"\naccess = "%s"\nfilter = "rules.closed"\n' read write
    printf '[[tenant]]\nid = "%s"\nregions = ["site"]\nhome = "site/hub"\n[[tenant.site]]\nname = "plant"\nbroker = "site/plant"\n' fleet wide
    printf '[[agent]]\nname = "%s"\nregion = "site"\ntenant = "%s"\n' app wide app fleet press-1 fleet press-2 fleet
    seq -f $'[[agent]]\nname = "press-n%.0f"\nregion = "site"\ntenant = "fleet"' "$DEVICES"
    printf '[[rule]]\ntenant = "fleet"\nagent = "press-*"\neffect = "allow"\naccess = "%s"\ntopic = "%s"\n' \
        write 'readings/{agent}' read 'orders/{agent}' read 'plans/+/{agent}' read 'plans/all/#'
}

print_plan >"$MESH_DIR/plan.toml"
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric

export DEVICES MESH_BIN MESH_DIR GLOCAL_CONFIG_DIR=$MESH_DIR/contexts
checks "$REPO/tests/clients/mqtt/.venv/bin/python" -B "$REPO/tests/mqtt" "${OPTIONS[@]}"
summary
