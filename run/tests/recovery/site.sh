#!/usr/bin/env bash
# A site is deleted, and restored from a pipe. It has the state of its backup, and the hub counts what was lost.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"

need_tool mosquitto_pub mosquitto-clients
# shellcheck disable=SC2119 # it needs no options
start_fabric

device() { mqtt_at east "$@"; }
readings_at_east() { on press stream get readings --site east --raw; }
copy_field() { on office stream info readings --json | jq -r "[.. | objects | select(has(\"missed\")) | .$1] | add"; }
copy_has() { same "$(copy_field "$1")" "$2"; }

# limit_hub MESSAGES: the hub's stream refuses further ones.
limit_hub() {
    local config
    config=$(on office stream info readings --json | jq -c "[.. | .config? | objects] | first | .max_msgs = $1 | .discard = \"new\"")
    on office request "\$JS.API.STREAM.UPDATE.readings" "$config" --raw | jq -e ".config.max_msgs == $1"
}

start_traffic
must 'traffic runs' traffic_goes_on
must 'a retained value' eventually 20 device pub -t state/press -r -m before
must 'a stored session' device sub -i worker -c -x 3600 -t orders/press -E
must 'a message waits in it' device pub -t orders/press -m first
piped_backup() { on east backup - --key-file "$MESH_DIR/backup.key" | cat >"$MESH_DIR/east.backup"; }
BEFORE=$(confirmed_at east)
must 'the site is backed up into a pipe' piped_backup
must 'traffic runs on' traffic_goes_on
stop_traffic
must 'the hub has all readings' eventually 30 hub_has_all_readings
readings_at_east >"$RUN/east.all"

# The hub hears of five more readings, but has no room for them.
STORED=$(wc -l <"$RUN/stored")
must 'the hub has no more room' limit_hub "$STORED"
put_five() { seq -f 'lost-%g' 5 | on press stream put readings.new --lines; }
must 'the site stores five more' put_five
must 'the hub knows that it lacks them' eventually 30 copy_has lag 5
cut_off east press
must 'the retained value changes after the backup' device pub -t state/press -r -m after
must 'the session gets a message after the backup' device pub -t orders/press -m second

lose east
piped_restore() { on east restore - --key-file "$MESH_DIR/backup.key" <"$MESH_DIR/east.backup"; }
must 'the site is restored from standard input' piped_restore
must 'the site starts without its link' start_broker east
save_readings() { readings_at_east >"$RUN/east.restored"; }
must 'the site serves its stream' eventually 20 save_readings
KEPT=$(wc -l <"$RUN/east.restored")
check 'the stream has all that was confirmed before the backup' test "$KEPT" -ge "$BEFORE" -a "$KEPT" -lt "$(wc -l <"$RUN/east.all")"
check 'these are its first readings, in their order' cmp "$RUN/east.restored" <(head -n "$KEPT" "$RUN/east.all")
check 'the retained value is that of the backup' same "$(device sub -t state/press -C 1)" before
must 'a further message for the session' device pub -t orders/press -m third
check 'the session has its subscription and its message' same "$(device sub -i worker -c -x 3600 -t unrelated -C 2 | xargs)" 'first third'
check 'the site misses no store' same "$(status_of east '.stream_warnings + .refused_streams | length')" 0

reconnect
must 'the hub has room again' limit_hub -1
start_traffic
check 'the site stores again' traffic_goes_on
check 'its link comes back' eventually 60 at east has_edges_up east 1
stop_traffic
check 'the hub keeps what it had copied, and gets the new readings, once' eventually 60 hub_has_all_readings
check 'the hub counts the five that were lost' eventually 30 copy_has missed 5
check 'the hub counts the restore' copy_has restarts 1

summary
