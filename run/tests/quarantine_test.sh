#!/usr/bin/env bash
# A reading that a confined site may no longer write is set aside, and holds up neither its site nor a reader. One
# command delivers it later.
#
# tier: complete
# needs: jq
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

temporary_hosts quarantine
RUN=$MESH_DIR/run
KEY=(--key-file "$RUN/backup.key")

allow() { printf '[[rule]]\nregion = "plant"\neffect = "allow"\naccess = "%s"\nfilter = "%s"\n' "$1" "$2"; }
apply() { on hq tenant apply "$RUN/$1.toml" --yes --wait 20s; }
home_has() { on hq stream get readings --subject 'readings.plant.>' --raw | grep -x "$1"; }
flows() { on press pub readings.plant.press.x "$1" && eventually 30 home_has "$1"; }
held() { on hq stream info readings --json | jq '[.quarantine[]?.messages] | add // 0'; }
holds() { same "$(held)" "$1"; }
listed() { on hq stream dead readings --quarantine --json --count 100000; }
release() { on hq stream redrive readings --quarantine --json; }
warnings_are() { same "$(on hq status --json | jq '[.problems[] | select(.reason == "quarantined")] | length')" "$1"; }
says() { grep -E -- "$1" <<<"$("${@:2}" 2>&1)"; }
old_readings() { on hq stream get readings --subject readings.old --json --count 100000 "$@"; }
has_later_readings() { on hq stream info readings --json | jq -e '.state.messages > 256'; }
identities() { jq -c '[.origin.id, (.headers[] | select(.[0] == "Glocal-Sender")), .payload]' | sort; }
restore_home() { on hq stream import acme "$RUN/$1.streams" "${KEY[@]}" --replace --yes; }

# Publishes 30 readings a second until the site refuses one.
publish_old_readings() {
    local number=0
    while echo "$((number += 1))"; do sleep 0.03; done | on press stream put readings.old --lines
}

must 'the controller starts' start_controller acme
# The device reads the acknowledgements of 'stream put'.
{ on hq tenant example && allow read '_INBOX.>'; } >"$RUN/narrow.toml"
{ cat "$RUN/narrow.toml" && allow write readings.old; } >"$RUN/wide.toml"
sed '/^quarantine/d' "$RUN/wide.toml" >"$RUN/earlier.toml"
must 'a file without the setting applies' eventually 20 apply earlier
check 'the apply recommends the setting' says 'replication into readings; .* quarantine = ' apply earlier
must 'the plant joins' join_broker plant/b1 acme --site
must 'its device joins' join_agent acme/plant/press press
must 'the reader joins' join_agent acme/hq/reader reader
must 'the setting is applied' eventually 30 apply wide
must 'the reader has a consumer' on hq stream create readings --update --consumer python
must 'the home is backed up' on hq stream export acme "$RUN/empty.streams" "${KEY[@]}"

must 'a whole page of readings is stored' on press stream put readings.old --lines < <(seq 1001 1256)
publish_old_readings >"$RUN/publisher.out" 2>&1 &
publisher=$!
must 'readings arrive' eventually 20 has_later_readings
must 'their rule is removed under traffic' apply narrow
wait "$publisher" || true
check 'the other readings go on' flows after-removal
stored=$(old_readings --site plant | identities)
count=$(wc -l <<<"$stored")
check "each of $count is stored or set aside ($(held))" same "$({ old_readings && listed; } | identities)" "$stored"

must 'the home is restored from before them' restore_home empty
check 'the other readings go on' flows after-restore
check 'all forbidden ones are set aside' holds "$count"
check 'status warns' eventually 30 warnings_are 1
check 'its check passes' on hq status --check
check 'a metric counts them' eventually 20 metric_is hq "$count" glocal_stream_copy_quarantined
check 'the list has the reason' says '^plant.*readings.old.*may not write' on hq stream dead readings --quarantine
check 'the reader cannot list them' fails_with 'rules must allow' on reader stream dead readings --quarantine
check 'a release without the rule fails' fails_with "may not write the subject \\($count\\)" release
check 'a readable export names what it lacks' says 'in its quarantine' on hq export "$RUN/export"
check 'the store is sound' on hq stream check acme
must 'the quarantine is backed up' on hq stream export acme "$RUN/held.streams" "${KEY[@]}"
check 'it can be discarded' on hq stream purge readings --quarantine --from plant --yes
check 'the warning ends' eventually 30 warnings_are 0
must 'the backup is restored' restore_home held

must 'the rule returns' apply wide
check 'one command releases all' same "$(release | jq .redriven)" "$count"
check 'a second one releases nothing' same "$(release | jq .redriven)" 0
check 'each is stored once, with its identity and sender' same "$(old_readings | identities)" "$stored"

must "the site's stream gets another subject" \
    on hq stream create readings --site plant --update --no-at-sites --subject 'readings.>' --subject alarms
{ on hq tenant show && allow write alarms; } >"$RUN/alarms.toml"
must 'its devices may write that' apply alarms
must 'it stores such a message' on press stream put alarms foreign
check 'the other readings go on' flows after-foreign
check 'the home has set it aside' same "$(listed | jq -r .reason)" 'the stream does not take the subject'
check 'the reader gets all readings' \
    says 'after-foreign' on reader stream pull readings --consumer python --ack --count "$((count + 3))"

must 'the broker of the site is revoked' on hq revoke --broker plant/b1
must 'the stream gets the subject' on hq stream create readings --update --subject 'readings.>' --subject alarms
check 'the message is not released' fails_with 'revoked or replaced' release
summary
