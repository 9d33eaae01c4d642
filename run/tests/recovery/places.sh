#!/usr/bin/env bash
# Backups of brokers with copied files, of an adopted controller, and of another user start in any directory.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"

ORIGINAL_BIN=$MESH_BIN
HUB=${PLANNED[0]}
NODE=${PLANNED[1]}
must 'a fabric with copied files starts' start_planned_fabric

# The layout of the service: the configuration has a directory of its own, and -D names the state.
ETC=$MESH_DIR/etc
SECRETS=$MESH_DIR/secrets
stop_broker "$NODE"
mkdir "$SECRETS"
mv "$(state_of "$NODE")" "$ETC"
mv "$ETC/node.key" "$SECRETS"
must 'a broker runs as the service does' start_broker "$NODE" run -c "$ETC/node.toml" -D "state_dir=$(state_of "$NODE")" \
    -D "node_key_file=$SECRETS/node.key" -D lame_duck_ms=10
must 'its backup' back_up "$NODE"
stop_broker "$NODE"
rm -r "$ETC" "$SECRETS" "$(state_of "$NODE")"

restored() { restore "$@" --json >"$RUN/restored.json"; }
must 'it is restored into one directory' restored "$NODE"
check 'restore names the value that -D gave' grep 'gave to lame_duck_ms' "$RUN/restored.json"
check 'restore has written nothing elsewhere' test ! -e "$SECRETS" -a ! -e "$ETC"
must 'it starts there' start_broker "$NODE"
check 'its edges come up' eventually 30 has_edges_up "$HUB" 2
stop_broker "$NODE"
rm -r "$(state_of "$NODE")"

# Root restores for the user that owns the directory.
chmod 711 "$MESH_DIR" "$MESH_DIR/nodes"
install -d -o 65534 -g 65534 -m 700 "$(state_of "$NODE")"
install -m 755 "$MESH_BIN" "$MESH_DIR/glocal"
must 'root restores it for another user, with a configuration of its own' restore "$NODE" --config "$ETC/node.toml"
check 'all state belongs to that user' same "$(find "$(state_of "$NODE")" ! -uid 65534)" ''
check 'that user can read all files' setpriv --reuid 65534 --regid 65534 --clear-groups "$MESH_DIR/glocal" check "$ETC/node.toml"

# ── After 'fabric adopt', the controller's directory is around its state

rm -r "$(state_of "$NODE")" "$MESH_DIR/glocal"
mv "$ETC" "$(state_of "$NODE")"
must 'the re-signer becomes the controller' on "$HUB" fabric adopt "$MESH_DIR/fabric.toml" --from "$MESH_DIR" \
    --config "$(state_of "$HUB")/node.toml" --enroll-port "$(free_ports 1)"
stop_broker "$HUB"
must 'it starts again' start_broker "$HUB"
must 'its backup' back_up "$HUB" --dir "$(state_of "$HUB")/state"
stop_broker "$HUB"
must 'it is restored on another host' on new restore "$MESH_DIR/backups/$HUB" --key-file "$MESH_DIR/backup.key"
check 'the key of the root is there, but not that of backups' same "$(find "$(state_of new)" '(' -name root.key -o -name backup.key ')' -printf %f)" root.key
rm -r "${MESH_DIR:?}"/{bundle,regions,root} "$(state_of "$HUB")"
must 'it starts there' start_broker new
check 'the other broker reaches it' eventually 60 has_edges_up new 1
check 'it renews the bundle' eventually 90 on new fabric apply --yes

# ── The streams of a broker that root backs up and restores for another user

MESH_BIN=$MESH_DIR/glocal
install -m 755 "$ORIGINAL_BIN" "$MESH_BIN"
install -d -o 65534 -g 65534 -m 700 "$(state_of hq)"
start_lone_hub
ln -s "$MESH_DIR/fabric.toml" "$(state_of hq)/planted"
chmod 600 "$MESH_DIR/fabric.toml"
check "root follows no link of the broker's user to a file of its own" fails_with 'planted cannot be saved: permission denied' back_up hq
rm "$(state_of hq)/planted"

# Runs the command of the package's timer, with its variables and capabilities.
as_timer() {
    local unit=$REPO/run/package/backup/glocal-backup.service command variables capabilities
    command=$(sed -n "s|^ExecStart=/usr/bin/glocal\(.*\)/var/lib/glocal|\"\$0\"\1$(state_of hq)|p" "$unit")
    read -ra variables < <(sed -n 's/^Environment=//p' "$unit")
    capabilities=$(sed -n '/^CapabilityBoundingSet=/ { s/.*=//; s/ *CAP_/,+/g; p }' "$unit")
    env "${variables[@]}" "BACKUPS=$MESH_DIR/backups/hq" "KEY_FILE=$MESH_DIR/backup.key" \
        setpriv --no-new-privs --bounding-set "-all${capabilities,,}" sh -c "$command" "$MESH_BIN"
}
must 'the timer backs it up' as_timer
check 'the broker can read the time of its backup' same "$(stat -c %u "$(state_of hq)/last-backup")" 65534
stop_broker hq
find "$(state_of hq)" -mindepth 1 -delete
must 'root restores it' restore hq
check 'all files belong to the user' same "$(find "$(state_of hq)" ! -uid 65534)" ''
must 'it starts as that user' start_broker hq init
check 'it has its messages' has_numbers hq 300

summary
