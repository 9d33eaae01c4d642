#!/usr/bin/env bash
# A home and two sites under faults. tests/sites injects the faults and checks the history.
#
# tier: default
# needs: python node
# options: --short
# priority: 40
set -euo pipefail
HERE=$(dirname "${BASH_SOURCE[0]}")
# shellcheck source=run/lib.sh
source "$HERE/../lib.sh"
# shellcheck source=run/lib/postgres.sh
source "$HERE/../lib/postgres.sh"

usage() {
    cat <<'END'
usage: run/tests/sites_test.sh [--cell] [--short | --rounds N | --only FAULT[,FAULT…]]

Publishers store at two sites, the home copies their streams, and the sites mirror a bucket of the home. Each round has one fault.
After it, every answered publish must be at the home, once and in the order of its site. Only a restore may repeat messages or lose
some, and the source must then count it. Without options, each fault has one round (about 1 min).

  --cell       the home is a cell on PostgreSQL, so each kill of it is a takeover
  --short      clients, kill-both, full-home, restore-ahead and restore-home
  --rounds N   N rounds of about 4 s, with the faults in a random order
  --only       runs these faults

Faults:
  clients         a cut, throughout which nats-py and nats.js publish, consume and read mirrors at the site
  mistakes        a wrong site, a missing origin and a loop
  kill-home, kill-both, kill-in-cut
  full-site, full-home    the quota has no room
  restore-site    a site returns to a backup, from its files or by an import
  restore-ahead   the same during a cut, in which it then stores more than it has lost
  restore-home    the home returns to a backup
  handover        only with --cell

TEST_SEED chooses the order, the sites and the moments. KEEP=1 keeps the logs.

Example: TEST_SEED=7 run/tests/sites_test.sh --cell --rounds 20
END
}

CELL=false OPTIONS=()
while [ $# -gt 0 ]; do
    case $1 in
        --cell) CELL=true ;;
        --short) OPTIONS=(--only 'clients,kill-both,full-home,restore-ahead,restore-home') && export CHECK_BOUNDS=0 ;;
        --rounds | --only) OPTIONS=("$1" "${2:?"$1 needs a value"}") && shift ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
need_binary
"$REPO/tests/clients/install.sh" python javascript

temporary_mesh sites
HUBS=(hub) HOME_IN_PLAN='"site/hub"' STORE_KEYS=
if $CELL; then
    trap 'end_test postgres_stop "$MESH_DIR/db" immediate' EXIT
    postgres_create "$MESH_DIR/db" 'shared_buffers = 16MB' || die 'PostgreSQL did not start'
    HUBS=(hub standby) HOME_IN_PLAN='["site/hub", "site/standby"]'
    STORE_KEYS=$(postgres_keys "$MESH_DIR/db" && say "stream_key_file = \"$MESH_DIR/stream-key\"")
fi

# edge DIALLER ACCEPTER
edge() { printf '[[edge]]\nname = "%s-%s"\ndial = "site/%s"\naccept = "site/%s"\ntenants = ["*"]\n' "$1" "$2" "$1" "$2"; }

# All brokers are in one region, in which NATS clients learn of other brokers. A publisher must stay at its site nevertheless.
print_plan() {
    local hub site
    printf 'fabric = "sites"\noperator = "operator"\n[[region]]\nname = "site"\n'
    for hub in "${HUBS[@]}"; do printf '[[node]]\nname = "site/%s"\nrole = "region"\nnats_port = 0\n%s\n' "$hub" "$STORE_KEYS"; done
    ! $CELL || edge standby hub
    for site in plant mill; do
        printf '[[node]]\nname = "site/%s"\nrole = "agent"\nnats_port = 0\n' "$site"
        for hub in "${HUBS[@]}"; do edge "$site" "$hub"; done
    done
    printf '[[agent]]\nname = "app"\nregion = "site"\ntenant = "acme"\n'
    printf '[[tenant]]\nid = "acme"\nregions = ["site"]\nhome = %s\nstream_bytes = "1 GiB" # home\n' "$HOME_IN_PLAN"
    for site in plant mill; do printf '[[tenant.site]]\nname = "%s"\nbroker = "site/%s"\nstream_bytes = "1 GiB" # %s\n' "$site" "$site" "$site"; done
}

print_plan >"$MESH_DIR/plan.toml"
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric

export MESH_BIN MESH_DIR
if "$REPO/tests/clients/python/.venv/bin/python" -B "$REPO/tests/sites" "${OPTIONS[@]}"; then
    pass 'the sites keep their promises'
else
    fail 'the sites keep their promises' "TEST_SEED=$TEST_SEED"
fi
summary
