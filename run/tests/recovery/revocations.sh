#!/usr/bin/env bash
# In a seeded mix of commands, restores, rekeys, absent brokers and wrong clocks, each revocation of the operator works, and all last.
#
# TEST_SEED chooses the steps, and REVOCATION_STEPS their number. One site always runs, so some broker has each revocation.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"
# shellcheck source=run/lib/rekey.sh
source "$REPO/run/lib/rekey.sh"

need_tool faketime
STEPS=${REVOCATION_STEPS:-40}
MINUTES=0
share_clock
REVOKED=()
VICTIM=
CLIENTS=0
TENANTS=0
AWAY=
IN_OVERLAP=false

# ── Steps

# Enrols the client VICTIM, which renews once, so that its certificate is of the present time.
new_victim() {
    CLIENTS=$((CLIENTS + 1))
    VICTIM=c$CLIENTS
    must "$VICTIM joins" eventually 30 join_agent "acme/hq/$VICTIM" "$VICTIM"
}

has_hubs_version() { same "$(status_of "$1" .bundle.version)" "$(status_of hq .bundle.version)"; }
sites_follow() { for site in "${SITES[@]}"; do [ "$site" = "$AWAY" ] || eventually 60 has_hubs_version "$site" || return 1; done; }

note_revoked() {
    REVOKED+=("$VICTIM")
    must 'the running sites have it' sites_follow
    new_victim
}

operator_revokes() {
    must "the operator revokes $VICTIM" on hq revoke --agent "acme/hq/$VICTIM" --force
    note_revoked
}

operator_revokes_with_a_slow_clock() {
    # shellcheck disable=SC2034 # 'on' uses it
    local -a HOST_VARIABLES
    shift_clock "$(printf '%+dm' $((MINUTES - 20)))"
    must "with a slow clock, the operator revokes $VICTIM" on hq revoke --agent "acme/hq/$VICTIM" --force
}
slow_revocation() { operator_revokes_with_a_slow_clock && note_revoked; }

# An administrator can be locked out for a while, as in a rekey. Its revocation counts only if the command has succeeded.
administrator_revokes() { if on boss revoke --agent "acme/hq/$VICTIM" --force >/dev/null 2>&1; then note_revoked; fi; }

administrator_changes_rules() {
    printf '[[rule]]\nagent = "press-*"\neffect = "allow"\naccess = "read"\nfilter = "a.{agent}"\n' >"$RUN/fleet.toml"
    say 'unlisted = "allow"' >"$RUN/empty.toml"
    for file in fleet empty; do on boss tenant apply "$RUN/$file.toml" --yes >/dev/null 2>&1 || true; done
}

repair_plan() { on hq fabric recover && on hq fabric apply --yes; }

operator_adds_a_tenant() {
    TENANTS=$((TENANTS + 1))
    must 'the plan is up to date' eventually 30 repair_plan
    must 'a tenant is added' on hq fabric add tenant "t$TENANTS" --regions hq,east,west
    must 'the running sites have it' sites_follow
}

hub_is_backed_up() { must 'a backup' back_up hq; }

hub_is_restored() {
    lose hq
    must 'the hub is restored' restore hq
    must 'it starts' start_broker hq
    must 'it settles' eventually 90 is_settled
    thieves_renew
}

thieves_renew() { for thief in "${REVOKED[@]}"; do on "$thief" renew --force >/dev/null 2>&1 || true; done; }

time_passes() {
    MINUTES=$((MINUTES + 15))
    set_clock "+${MINUTES}m"
}

site_leaves() { site_returns && AWAY=${1:-${SITES[RANDOM % 2]}} && stop_broker "$AWAY"; }

site_returns() {
    [ -n "$AWAY" ] || return 0
    must "$AWAY starts" start_broker "$AWAY"
    AWAY=
    must 'all brokers agree' sites_follow
}

# The site that is away returns while the other one leaves, so neither hears of the other's revocations.
sites_swap() {
    local other=$AWAY
    AWAY=$1
    stop_broker hq
    stop_broker "$AWAY"
    must "$other starts" start_broker "$other"
}

rekey_goes_on() {
    must 'the plan is up to date' eventually 30 repair_plan
    if $IN_OVERLAP; then
        # The end of the old keys also ends the bundles that they have signed.
        site_returns
        all_are_out
        must 'the rekey finishes' on hq fabric rekey --finish --force
        IN_OVERLAP=false
    else
        must 'a rekey begins' on hq fabric rekey --root-key "$OLD_ROOT_KEY"
        IN_OVERLAP=true
    fi
    must 'the running sites have it' sites_follow
    hub_is_backed_up
    new_victim
}

is_out() { fails_with '' on "$1" whoami && fails_with 'revoked|no record' on "$1" renew --force; }
all_are_out() { for thief in "${REVOKED[@]}"; do check "$thief neither connects nor renews" eventually 30 is_out "$thief"; done; }

# ── The fabric

must 'hq starts' start_controller acme
for site in "${SITES[@]}"; do
    must "$site joins" start_broker "$site" join "$(broker_token "$site/b1" acme)"
done
must 'both sites reach the hub' eventually 30 has_edges_up hq 2
must 'the administrator joins' join_agent acme/hq/admin boss
take_root_key_away
new_victim

say '── only the site that is away has a revocation, and the restored hub signs newer rules'
administrator_changes_rules
hub_is_backed_up
site_leaves west
operator_revokes
time_passes
sites_swap east
rm -rf "$(state_of hq)"
must 'the hub is restored' restore hq
must 'it starts' start_broker hq
must 'it settles' eventually 90 is_settled
must 'the thief renews' on "${REVOKED[0]}" renew --force
operator_revokes
operator_adds_a_tenant
site_returns
all_are_out

say "── $STEPS steps of seed ${TEST_SEED:-1}"
MIX=(operator_revokes operator_revokes slow_revocation administrator_revokes administrator_changes_rules operator_adds_a_tenant
    hub_is_backed_up hub_is_restored hub_is_restored thieves_renew time_passes site_leaves site_leaves site_returns rekey_goes_on)
RANDOM=${TEST_SEED:-1}
# Helpers draw random numbers, too, so all steps are chosen first.
CHOSEN=()
for ((step = 0; step < STEPS; step++)); do CHOSEN+=("${MIX[RANDOM % ${#MIX[@]}]}"); done
for step in "${CHOSEN[@]}"; do
    say "$step"
    "$step"
done

site_returns
time_passes
all_are_out
check 'a client that was not revoked renews' eventually 30 renewal_is "$VICTIM" renewed --force
check 'and connects' connects_as "acme/hq/$VICTIM" "$VICTIM"
summary
