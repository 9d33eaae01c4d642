#!/usr/bin/env bash
# The hub is restored from a backup of the overlap, after the rekey has finished. The old CAs stay out.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"
# shellcheck source=run/lib/rekey.sh
source "$REPO/run/lib/rekey.sh"

start_fabric --mqtt-port 8883
take_root_key_away
cp "$(joined office cert)" "$MESH_DIR/old.pem"
with_old_certificate() {
    in_netns office mosquitto_pub -h "${ADDRESS_OF[hq]}" -p 8883 -q 1 -t old -m x --cafile "$(joined office root)" \
        --cert "$MESH_DIR/old.pem" --key "$(joined office key)"
}
is_refused() { ! with_old_certificate; }

must 'the rekey begins' on hq "${REKEY_ROOT[@]}"
with_another_key() { on hq fabric rekey --root --new-root-key "$MESH_DIR/third.key" 2>&1 || say "exit code $?"; }
check 'it is not continued with another key' grep -qz 'does not have the key.*exit code 2' <(with_another_key)
for client in office press pump; do must "$client follows" eventually 30 on "$client" renew; done
must 'all have followed' eventually 60 behind_are
must 'the old certificate works in the overlap' with_old_certificate
must 'a backup' back_up hq
must 'the rekey ends' on hq fabric rekey --finish --wait
lose hq

must 'the backup is restored' restore hq
must 'the hub starts' start_broker hq
must 'the controller settles' eventually 90 is_settled
check 'the old certificate is refused' eventually 20 is_refused
check 'other changes name the next step' fails_with 'the end of the rekey' on hq fabric add tenant late
check 'an apply repairs the directory' on hq fabric apply --yes --wait
check 'the rekey has finished' same "$(on hq fabric rekey --status --json | jq -r .state)" finished
check 'the old certificate is still refused' is_refused
check 'the new one works' mqtt_at hq pub -t new -m x

summary
