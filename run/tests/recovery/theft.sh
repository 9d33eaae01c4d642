#!/usr/bin/env bash
# After a break-in, an earlier backup is restored and gets new keys. Nothing that the thief has signed or enrolled remains.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"
# shellcheck source=run/lib/rekey.sh
source "$REPO/run/lib/rekey.sh"

# shellcheck disable=SC2119 # it needs no options
start_fabric
take_root_key_away
must 'a backup' back_up hq
start_traffic
must 'the thief enrols a client' add_client acme/east/spy
must 'the thief revokes a client' on hq revoke --agent acme/hq/office --wait
must 'the thief adds a tenant' on hq fabric add tenant loot --regions hq,east --wait
must 'the thief signs a high version' on hq fabric apply --yes --above 900000000 --wait
cp -a "$(keys_of hq)" "$MESH_DIR/admin"
stop_broker west
lose hq

must 'the backup is restored' restore hq
must 'the rekey begins before the start' on hq "${REKEY_ROOT[@]}"
check 'it warns of the revocations after the backup' grep 'was restored' "$RUN/step.out"
must 'it ends at once' on hq fabric rekey --finish --force
must 'the hub starts' start_broker hq
must 'it has waited its minute for a neighbour' eventually 90 is_settled
check 'a running site follows, although it has a higher version' eventually 60 has_epoch east 2
must 'the other site starts' start_broker west
check 'it follows, too' eventually 60 has_epoch west 2
check 'both edges are back' eventually 60 at hq has_edges_up hq 2
check "the thief's revocation is gone" eventually 20 connects_as acme/hq/office office
check "the thief's tenant is gone" same "$(on hq fabric tenants --json | jq -r .id)" acme
check "the thief's client is refused" fails_with 'no record of its key' on spy whoami
as_old_admin() { on spy "$@" --server "${ADDRESS_OF[hq]}:32010" --root "$MESH_DIR/admin/root.pem" --cert "$MESH_DIR/admin/agent.pem" --key "$MESH_DIR/admin/agent.key"; }
check "so is the old hub's administrator" fails_with 'has lain on the controller' as_old_admin whoami
check "init makes a new administrator's context" on hq init
check 'it works' connects_as acme/hq/admin hq
check 'the keys of the streams are replaced' on hq stream rotate acme
check 'the fabric can be changed' on hq fabric add tenant beta --regions hq,east --wait
check 'traffic has gone on' traffic_goes_on
stop_traffic
check 'the hub gets each reading that the sites hold, once' eventually 60 hub_has_all_readings
check 'nobody is behind' eventually 30 behind_are
check 'the hub has no complaint about keys or the restore' no_warning hq 'rekey|restore|root'

summary
