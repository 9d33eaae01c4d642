#!/usr/bin/env bash
# The hub is deleted under traffic, and restored on an empty machine. No site or client gets a command.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"

need_tool mosquitto_pub mosquitto-clients
start_fabric --tenant solo --mqtt-port 8883
for client in acme/hq/early acme/hq/late solo/hq/lone solo/hq/lost; do add_client "$client"; done
must 'a bucket at the hub' on office kv create config
must 'a value in it' on office kv put config speed 40
must 'early is revoked before the backup' on hq revoke --agent acme/hq/early --wait
OPEN_TOKEN=$(agent_token acme/hq/spare)
start_traffic
must 'traffic runs' traffic_goes_on
valve_is() { same "$(mqtt_at "$1" sub -t state/valve -C 1 -W 5)" "$2"; }
must 'a site retains a value' eventually 20 mqtt_at east pub -t state/valve -r -m open
must 'the hub has it' eventually 20 valve_is hq open

must 'the backup runs beside the traffic' back_up hq
check 'status shows the age of the backup' test "$(status_of hq .backup.age_s)" -lt 600
check 'no key and no message is readable in the backup' finds_none -rE 'PRIVATE KEY|readings\.new' "$MESH_DIR/backups"
must 'late is revoked after the backup' on hq revoke --agent acme/hq/late --wait
must 'lost is revoked after the backup' on hq revoke --agent solo/hq/lost --wait
must 'a client joins after the backup' add_client acme/east/newer
must 'the value changes after the backup' mqtt_at east pub -t state/valve -r -m closed
must 'the other site has that' eventually 20 valve_is west closed
must 'traffic runs on' traffic_goes_on

cp "$(state_of hq)/fabric/root/root.key" "$RUN/root.key"
lose hq
check 'the sites store without the hub' traffic_goes_on
restored() { restore hq --json >"$RUN/restored.json"; }
must 'the hub is restored' restored
check 'restore names the tenant whose revocations are lost' same "$(jq -c .unshared_tenants "$RUN/restored.json")" '["solo"]'
check "the root's key is back" cmp "$(state_of hq)/fabric/root/root.key" "$RUN/root.key"
cut_off hq office early
must 'the hub starts' start_broker hq
check 'the hub admits its clients before any site has called' eventually 20 connects_as acme/hq/office office
check 'a client that was revoked before the backup stays out' fails_with revoked on early whoami
reconnect

check 'both sites come back by themselves' eventually 60 at hq has_edges_up hq 2
check 'the controller settles' eventually 60 is_settled
check 'a revocation after the backup comes back from the sites' eventually 20 fails_with revoked on late whoami
check 'a token that was open is ended' fails_with expired on late join "$OPEN_TOKEN"
check 'the bucket is back' same "$(on office kv get config speed)" 40
for host in hq east west; do check "$host has the retained value from after the backup" eventually 20 valve_is "$host" closed; done
renews() { same "$(on "$1" renew --force --json | jq -r .result)" renewed; }
check 'a client renews' renews press
check 'a client that has joined after the backup renews' renews newer
check 'the tenant without another broker is served' connects_as solo/hq/lone lone
check 'the hub knows that it has missed a change of that tenant' same "$(status_of hq '.bundle.awaited | length')" 1
VERSION=$(status_of hq .bundle.version)
check 'an apply names the way on' fails_with "'--above $VERSION' to go on" on hq fabric apply --yes
check 'that way works' on hq fabric apply --yes --above "$VERSION"
check 'the lost revocation can be repeated' on hq revoke --agent solo/hq/lost --wait
check 'the other revocations have stayed' fails_with revoked on late whoami
check 'the repeated one holds' eventually 20 fails_with revoked on lost whoami
check 'a new client joins' join_agent acme/hq/spare late --name spare
check "init makes the administrator's context again" on hq init
check 'that context works' connects_as acme/hq/admin hq

check 'traffic has gone on' traffic_goes_on
stop_traffic
check 'the hub gets each reading that the sites hold, once' eventually 60 hub_has_all_readings
check 'the hub has no complaint' same "$(status_of hq '.stream_warnings + .refused_streams + .bundle.awaited + .pending | length')" 0

summary
