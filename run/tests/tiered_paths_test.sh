#!/usr/bin/env bash
# A confined site behind a relay, on real brokers. A message arrives exactly when the dry run and the trace say so, no
# addition cuts the site off by accident, and what another tenant does at the site either works or is refused at once.
# src/sim/tests/tiers.rs checks the same for random plans.
#
# tier: complete
# needs: jq
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() { say 'usage: run/tests/tiered_paths_test.sh'; }

case $* in
    '') ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

temporary_hosts paths
FILE=$MESH_DIR/run/acme.toml
OPEN=$MESH_DIR/run/unconfined.toml
PLAN=$(state_of hq)/fabric/plan.toml
ORDER=orders.plant.press.x
LOST="plant/b1 from hq/broker for 'acme'"
REFUSAL="would cut off $LOST, because the confined region north"

# says PATTERN COMMAND…: the command succeeds, and its output matches.
says() {
    local printed status=0
    printed=$("${@:2}" 2>&1) || status=$?
    say "exit code $status, should be 0 with '$1': $printed"
    [ "$status" -eq 0 ] && grep -qE -- "$1" <<<"$printed"
}

has_heard() { grep -- "$2" "$MESH_DIR/run/$1.out"; }
home_has() { grep -x "$1" <<<"$(on hq stream get readings --raw)"; }
order_arrives() { on hq trace "$ORDER" && on hq pub "$ORDER" "$1" && has_heard orders "$1"; }
is_refused() { fails_with confined-tenant on "$@"; }

# grant ACCESS FILTER
grant() { printf '[[grant]]\nname = "%s"\nto = "beta"\naccess = "%s"\nfilter = "%s"\n' "$1" "$1" "$2"; }

check_other_tenants() {
    check "a partner's publish beyond the site's permissions is refused" is_refused partner pub T.acme.ctrl.readings.beta.x no
    check 'so is its subscription' is_refused partner sub 'T.acme.*.orders.>'
    check 'and its request' is_refused partner request T.acme.ctrl.prices.south ping
    check 'its trace says so' is_refused partner trace T.acme.ctrl.readings.beta.x
    check "a superuser's publish is refused" is_refused root pub T.acme.ctrl.readings.plant.root.x no
    check 'so is its subscription' is_refused root sub 'T.acme.>'
    check 'it still lists the sessions of other tenants' says partner on root sessions

    check "a publish within the site's permissions is accepted" on partner pub T.acme.ctrl.readings.plant.partner.x granted
    check 'and reaches the home' eventually 20 home_has granted
    check 'such a subscription gets its messages' eventually 20 has_heard granted first
    must 'a service listens at the hub' listen service hq reply 'prices.*' cheap
    check 'such a request gets its response' eventually 20 says cheap on partner request T.acme.ctrl.prices.plant ping
}

check_unconfined_brokers() {
    local advice="does not confine plant/b1.*add site beta plant/b1"
    on hq tenant example >"$MESH_DIR/run/beta.toml"
    check "the apply names acme's site as unconfined for beta" says "$advice" on boss tenant apply "$MESH_DIR/run/beta.toml" --yes
    check "so does a client's token" says "$advice" on hq token create --agent beta/plant/meter
    check "a broker's token names that broker" \
        says 'does not confine west/b2' on hq token create --broker west/b2 --host 127.0.0.2 --tenants beta
    check 'the advice confines it' on hq fabric add site beta plant/b1
    check 'and ends the warning' finds_none 'does not confine' <<<"$(on hq token create --agent beta/plant/meter 2>&1)"
}

check_additions() {
    cp "$PLAN" "$MESH_DIR/run/plan.before"
    check "a token for a site in the relay's region is refused" \
        fails_with "$REFUSAL" on hq token create --broker north/b3 --host 127.0.0.3 --tenants acme --site
    check 'so is a site on the relay' fails_with "$REFUSAL" on hq fabric add site acme north/relay
    check 'and a site behind a site' fails_with 'no path would lead from the site far/b4' \
        on hq token create --broker far/b4 --host 127.0.0.4 --tenants acme --site --via plant/b1
    check 'the plan is unchanged' cmp "$PLAN" "$MESH_DIR/run/plan.before"
    check 'orders still arrive' eventually 20 order_arrives second

    must 'the flag allows the site' says "cuts off $LOST" on hq fabric add site acme north/relay --cut-off acme --wait
    check 'the trace names the region' fails_with 'STOP confined: .*region north.*plant/b1' on hq trace "$ORDER"
    check 'so does the list of edges' says 'acme has no path to plant/b1.*region north' on hq edges
    check 'and each dry run' says "confine_sites cuts off $LOST" on hq fabric apply --dry-run
    on hq pub "$ORDER" lost >/dev/null 2>&1 || true
    must 'the tenant ends the confinement' on hq tenant apply "$OPEN" --yes --open-tenant acme
    check 'orders arrive again' eventually 20 order_arrives third
    check 'the one without a path did not' finds_none lost "$MESH_DIR/run/orders.out"

    check "the dry run of the tenant's file refuses the confinement" fails_with "$REFUSAL" on hq tenant apply "$FILE" --dry-run
    check 'so does its apply' fails_with "$REFUSAL" on hq tenant apply "$FILE"
    check 'the flag allows it' says "cuts off $LOST" on hq tenant apply "$FILE" --dry-run --cut-off acme
    printf '[[revocation]]\nregion = "plant"\nagent = "old"\nbefore = "2020-01-01T00:00:00Z"\n' >>"$FILE"
    check 'with a revocation, the file only warns' says "cuts off $LOST" on hq tenant apply "$FILE" --dry-run
}

must 'the controller starts' start_controller acme
must 'it gets a partner' on hq fabric add tenant beta --administrators hq/admin
must 'and a third tenant' on hq fabric add tenant root
sed -i '1i superusers = ["root"]' "$PLAN"
must 'whose clients are superusers' on hq fabric apply --yes
{
    on hq tenant example
    grant write 'readings.>'
    grant read 'orders.>'
    grant request 'prices.*'
    printf '[[rule]]\neffect = "allow"\naccess = "write"\nfilter = "prices.{region}"\n'
} >"$FILE"
sed '/^confine_sites/d' "$FILE" >"$OPEN"
must 'the example is applied' eventually 20 on hq tenant apply "$FILE" --yes
must 'the relay joins' join_broker north/relay acme,beta,root
must 'the plant joins behind it' join_broker plant/b1 acme,beta,root --via north/relay
must 'it becomes a site of acme' on hq fabric add site acme plant/b1 --wait
must 'a device joins' join_agent acme/plant/press press
must "the partner's client joins" join_agent beta/plant/partner partner
must "the partner's administrator joins" join_agent beta/hq/admin boss
must 'a superuser joins' join_agent root/plant/root root
must 'the site has the stream' eventually 30 on hq stream create readings --update --at-sites --wait 20s
must 'the partner listens to the orders of the plant' listen granted partner sub 'T.acme.*.orders.plant.press.>'
must 'so does the device' listen orders press sub 'orders.plant.press.>'
must 'an order arrives, as its trace says' eventually 20 order_arrives first

check_other_tenants
check_unconfined_brokers
check_additions
check 'the revocation of the relay only warns' says "cuts off $LOST" on hq revoke --broker north/relay
check "so does the removal of a site's last edge" says "cuts off $LOST" on hq fabric remove edge plant/b1 north/relay --yes
check 'the trace then names the missing edge' eventually 20 fails_with 'STOP no-edge: .*plant/b1' on hq trace "$ORDER"
check 'and so does the list of edges' says 'acme has no path to plant/b1: the plan has no edge' on hq edges --tenant acme
summary
