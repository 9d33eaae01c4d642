#!/usr/bin/env bash
# run/mesh-up.sh starts the plan that was asked for, or says why not. The helpers of run/lib.sh and run/lib fail for a dead
# broker and for a misspelt name.
#
# tier: complete
# needs: jq
# release: parallel
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

# shellcheck source=run/lib/rekey.sh
source "$REPO/run/lib/rekey.sh"

need_binary
export MESH_BIN
temporary_mesh helpers
NODE='region-a-broker'

up() { "$REPO/run/mesh-up.sh" --dir "$MESH_DIR" "$@"; }
down() { "$REPO/run/mesh-down.sh" --dir "$MESH_DIR" "$@"; }
fails() { fails_with '' "$@"; }

clear_mesh() {
    stop_mesh >/dev/null
    find "$MESH_DIR" -mindepth 1 -delete
    mkdir "$MESH_DIR/run"
}

# region_of CONTEXT
region_of() { GLOCAL_CONFIG_DIR=$MESH_DIR/contexts "$MESH_BIN" whoami --context "$1" --json | jq -r .region; }

# printed_command_works COMMAND [ARGUMENT…]: runs this command of glocal as mesh-up.sh has printed it to up.log.
printed_command_works() {
    local arguments
    arguments=$(sed -n "s/^  glocal \($1 .*\)/\1/p" "$MESH_DIR/up.log")
    [ -n "$arguments" ] && GLOCAL_CONFIG_DIR=$MESH_DIR/contexts bash -c "\"\$MESH_BIN\" $arguments ${*:2}"
}

up_with_log() { up "$@" >"$MESH_DIR/up.log"; }

check_printed_commands() {
    check 'status works as printed' printed_command_works status
    check 'top works as printed' printed_command_works top --count 1
    check 'page works as printed' printed_command_works page
}

say '── mesh-up.sh'
clear_mesh
check 'an unknown name is refused' fails_with 'there is no plan' up three-global
check 'the cell says what it needs' fails_with PostgreSQL up cell
say 'fabric = 1' >"$MESH_DIR/wrong.toml"
check 'a wrong plan is refused' fails_with 'was not applied' up --plan "$MESH_DIR/wrong.toml"
must 'the ring then starts in the same directory' up_with_log ring --dynamic
check_printed_commands
for region in region-{a..e}; do check "ada of $region has her own context" same "$(region_of "ada-$region")" "$region"; done
check 'a unique name is its own context' same "$(region_of admin)" region-a
must 'the ring stops' down ring
check 'another plan is refused there' fails_with 'another plan' up --plan "$REPO/mesh-configs/single.fabric.toml" --dynamic
check 'so is another name' fails_with 'another plan' up two-global --dynamic

clear_mesh
sed '/^\[\[agent\]\]/,$d' "$REPO/mesh-configs/single.fabric.toml" >"$MESH_DIR/lone.toml"
must 'a plan without clients starts' up_with_log --plan "$MESH_DIR/lone.toml" --dynamic
check_printed_commands
LONE=$(nodes)
PORT=$(node_key "$LONE" broker_port)
check 'a broker without edges is bridged' bridged "$LONE"
must 'it stops' down
check 'then it is not' fails bridged "$LONE"
must 'the same plan starts again' up --plan "$MESH_DIR/lone.toml" --dynamic
check 'with the same ports' same "$(node_key "$LONE" broker_port)" "$PORT"

clear_mesh
must 'two-global starts' up two-global --dynamic

say '── misspelt names'
check 'a counter without series is zero' metric_is $NODE 0 glocal_denied_total tenant=tenantA
check 'a metric' fails_with 'no metric' metric_is $NODE 0 glocal_denyed_total
check 'a counter without its suffix' fails_with 'no metric' metric_is $NODE 0 glocal_denied
check 'in metric_at_least' fails_with 'no metric' metric_at_least $NODE 0 glocal_denyed_total
check 'a label' fails_with 'no label' metric_is $NODE 0 glocal_denied_total tennant=tenantA
check 'a label of another metric' fails_with 'no label' metric_is $NODE 0 glocal_edge_up class=live
check 'a tenant' fails_with 'no tenant' metric_is $NODE 0 glocal_denied_total tenant=tenanta
check 'in no_losses' fails_with 'no tenant' no_losses $NODE tenanta
check 'an edge' fails_with 'no edge' metric_is $NODE 0 glocal_edge_up edge=a-global
check 'a class' fails_with 'no class' metric_is $NODE 0 glocal_dropped_total class=control
check 'a broker' fails metric_is region-x 0 glocal_denied_total
check 'in bridged' fails bridged region-x
check 'in log_has' fails log_has region-x ready
check 'a subscriber' fails not_received nobody secret
check 'a writer that has not started' fails has_answered_more_than 0
check 'a missing measurement misses its goal' same "$(goal lost "$(median </dev/null)" most 0)" 'goal lost - 0 short'
check 'so does a misspelt comparison' same "$(goal lost 5 mots 0)" 'goal lost 5 0 short'
check 'numbers are compared as numbers' same "$(goal lost 9.5 most 10)" 'goal lost 9.5 10 ok'

say '── a dead broker'
check 'while it runs, it has no losses' no_losses $NODE tenantA
stop_node $NODE
check 'metric_is' fails_with 'does not answer' metric_is $NODE 0 glocal_denied_total
check 'no_losses' fails_with 'does not answer' no_losses $NODE
check 'has_edges_up' fails_with 'does not answer' has_edges_up $NODE 0
check 'no_warning' fails no_warning $NODE 'some warning'
summary
