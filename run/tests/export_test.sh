#!/usr/bin/env bash
# An export and an import into an empty fabric give the same messages, keys and objects, also after interruptions.
#
# tier: complete
# needs: jq
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() { say 'usage: run/tests/export_test.sh [--large]    --large adds 300 MB, kills both commands, and checks their memory'; }

case $* in
    '') IS_LARGE=false ;;
    --large) IS_LARGE=true ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
temporary_hosts export
RUN=$MESH_DIR/run
OUT=$RUN/out
PORT=$(free_broker_port)

fill() {
    on hq stream create log --at-sites &&
        on hq stream put log.text 'grüße "x"' --header Trace=a --header Trace=b &&
        on hq stream put log.gone x && on hq stream put log.binary --file "$RUN/binary" && on hq stream put log.empty '' &&
        on hq stream delete log --message 2 --yes &&
        on hq stream create jobs --queue && on hq stream put jobs first && on hq stream put jobs second && on hq stream pull jobs --count 1 --ack &&
        on hq stream create none &&
        on hq kv create config --history 3 && on hq kv put config a/b 1 && on hq kv put config a/b --file "$RUN/binary" &&
        on hq kv put config old 1 && on hq kv delete config old &&
        on hq object create files && on hq object put files "$RUN/binary" --name '../up/ü.bin' && on hq object create nothing
}
same_messages() { cmp <(on hq stream get "$1" --json) <(on new stream get "$1" --json); }

head -c 1500000 /dev/urandom >"$RUN/binary"
must 'hq starts' start_controller acme
must 'another fabric starts' start_broker new init --host 127.0.0.1 --tenant beta --port "$PORT" --nats-port $((PORT + 2)) --enroll-port $((PORT + 3))
must 'the tenant has data' fill
must 'an ordinary client joins' join_agent acme/hq/app app
check 'it exports everything' on app export "$OUT"
check 'a message is a line' same "$(head -n 1 "$OUT/streams/log.jsonl" | jq -c '[.subject, .payload, .headers]')" '["log.text","grüße \"x\"",[["Trace","a"],["Trace","b"]]]'
check 'a key is a file, and a deleted one is none' same "$(ls "$OUT/keys/config")" 'a%2Fb'
check 'with its last value' cmp "$OUT/keys/config/a%2Fb" "$RUN/binary"
check 'an object is a file in its directory' cmp "$OUT/objects/files/%2E.%2Fup%2F%C3%BC.bin" "$RUN/binary"
check 'a directory with other files is refused' fails_with 'other files' on app export "$RUN"

cp "$OUT/streams/log.jsonl" "$RUN/log.jsonl"
truncate -s -1000 "$OUT/streams/log.jsonl"
check 'a torn file is refused with its line' fails_with 'log.jsonl:2' on new import "$OUT" --stream log
head -n 1 "$RUN/log.jsonl" >"$OUT/streams/log.jsonl"
check 'so is a short one' fails_with 'has 1 messages' on new import "$OUT" --stream log
check 'clients do not see such a stream' fails_with . on new stream get log
check 'a second export does not call it exported' fails_with 'earlier export is damaged' on app export "$OUT"
sed 2d "$RUN/log.jsonl" >"$OUT/streams/log.jsonl"
check 'a file with a gap is refused' fails_with 'has 2 messages' on new import "$OUT" --stream log
check 'before its stream exists, so that a repaired file can fill it' fails_with 'not found|no stream' on new stream info log
head -c 2000 "$RUN/log.jsonl" >"$OUT/streams/log.jsonl"
sed -i 's/"count": 3/"count": null/' "$OUT/streams/log.json"
check 'an interrupted export is not imported' fails_with 'not complete' on new import "$OUT"
check 'it goes on' on app export "$OUT"
check 'and gives the same file' cmp "$OUT/streams/log.jsonl" "$RUN/log.jsonl"

# with_file PATH COMMAND…: tries an import of the log while the command has put something else in the place of one file.
with_file() {
    local status=0
    mv "$OUT/$1" "$RUN/aside" && "${@:2}" "$OUT/$1"
    (ulimit -d $((256 * 1024)) && on new import "$OUT" --stream log) || status=$?
    rm "$OUT/$1" && mv "$RUN/aside" "$OUT/$1"
    return "$status"
}
nest() { { printf '{"origin":[' && head -n "$1" < <(yes '{"":0},') | tr -d '\n' && say '0]}'; } >"$2"; }
check 'a link to a file is not followed' fails_with 'symbolic link' with_file streams/log.jsonl ln -s "$RUN/log.jsonl"
check 'nor one to a directory' fails_with 'symbolic link' with_file streams ln -s "$RUN/aside"
check 'a pipe holds nothing up' fails_with 'no plain file' with_file streams/log.json mkfifo
check 'a description of 58 MB is refused' fails_with 'larger than' with_file streams/log.json truncate -s 58M
check 'so is a smaller one that would fill the memory' fails_with 'more contents' with_file streams/log.json nest 2000000
check 'and such a line' fails_with 'log.jsonl:1: it has more contents' with_file streams/log.jsonl nest 2000000
check 'and one without an end' fails_with 'line is longer' with_file streams/log.jsonl truncate -s 100G

{ printf '\xef\xbb\xbf' && sed 's/$/\r/' "$RUN/log.jsonl" && say; } >"$OUT/streams/log.jsonl"
check 'the import works, also with a file from Windows' on new import "$OUT"
check 'a second one changes nothing' on new import "$OUT"
for stream in log jobs KV_config OBJ_files; do check "$stream has the same messages, sequences and times" same_messages $stream; done
check 'the key has its value' cmp <(on new kv get config a/b --raw) "$RUN/binary"
check 'the object has its contents' cmp <(on new object get files '../up/ü.bin' --output -) "$RUN/binary"
say changed >"$OUT/objects/files/%2E.%2Fup%2F%C3%BC.bin"
must 'the bucket is deleted' on new stream delete OBJ_files --yes
check 'a changed object is refused' fails_with 'remove sha256' on new import "$OUT" --bucket files
sed -i /sha256/d "$OUT"/objects/files.facts/*
check 'unless the user wants it' on new import "$OUT" --bucket files
check 'the bucket then has the change' same "$(on new object get files '../up/ü.bin' --output -)" changed
check 'the worker goes on with the next job' grep second <(on new stream pull jobs --count 1)

# origins HOST OPTION…
origins() { on "$1" stream get readings --json "${@:2}" | jq -c .origin; }
collect() {
    on hq stream create readings --at-sites --wait 60 && on hq stream put readings.home x &&
        on press stream put readings.small x --header "Glocal-Origin=$FORGED" --site plant &&
        on press stream put readings.largest --file "$RUN/largest" --site plant &&
        eventually 30 on hq stream get readings 3 --raw >/dev/null
}
FORGED='1 1 readings@mill readings.other'
head -c $((1024 * 1024)) /dev/urandom >"$RUN/largest"
must 'a site joins' join_broker plant/b1 acme --site
must 'with a client' join_agent acme/plant/press press
must 'the home collects its messages' collect
check 'they have the identity that they have at the site' same "$(origins hq --from 2)" "$(origins hq --site plant)"
check 'with its name, time and sequence' same "$(origins hq --from 2 | jq -c '[.site, .time, .seq]')" \
    "$(on hq stream get readings --json --site plant | jq -c '["plant", .time, .seq]')"
must 'they are exported' on app export "$RUN/collected" --stream readings
check 'the export shows the same' same "$(jq -c .origin "$RUN/collected/streams/readings.jsonl")" "$(origins hq)"
check 'the import takes the largest one, too' on new import "$RUN/collected"
check 'and keeps their identities' same_messages readings
must "the site's store is exported" on hq export "$RUN/of-site" --site plant
check 'an import at a site leaves out what the home has' grep 'readings is left out' <(on hq import "$RUN/of-site" --site plant 2>&1)
must 'the stream gets a consumer' on hq stream create readings --consumer worker
check 'a worker sees the same' same "$(on hq stream pull readings --count 3 --json | jq -c .origin)" "$(origins hq)"

check 'the removal of a tenant points to the export' grep "'glocal export DIR'" <(on hq fabric remove tenant acme --yes 2>&1)

if $IS_LARGE; then
    CLIENT_SECONDS_MAX=600
    # peak_mib HOST ARGUMENT…: kills the command once, repeats it, and prints its highest memory.
    peak_mib() {
        local pid peak=0
        in_background killed "$@" && sleep 1 && kill -KILL "$(<"$RUN/killed.sub")"
        exec_on "$@" >/dev/null &
        pid=$!
        while kill -0 "$pid" 2>/dev/null; do
            peak=$(awk -v peak="$peak" '/VmHWM/ { peak = int($2 / 1024) } END { print peak }' "/proc/$pid/status" 2>/dev/null || say "$peak")
            sleep 0.1
        done
        wait "$pid" && say "$peak"
    }
    must 'a tenant is added' on hq fabric add tenant large --regions hq --administrators hq/boss --wait
    must 'its administrator joins' join_agent large/hq/boss boss
    must 'it has a stream' on boss stream create big
    must 'with 300 MB' on boss stream put big --lines < <(head -c 225000000 /dev/urandom | base64 -w 3000)
    EXPORT_MIB=$(peak_mib boss export "$RUN/large")
    IMPORT_MIB=$(peak_mib new import "$RUN/large")
    say "memory: $EXPORT_MIB MiB for the export, $IMPORT_MIB MiB for the import"
    check 'both stay below 150 MiB' test "$EXPORT_MIB" -lt 150 -a "$IMPORT_MIB" -lt 150
    must 'the copy is exported' on new export "$RUN/again" --stream big
    check 'it has the same 100,000 messages' cmp "$RUN"/{large,again}/streams/big.jsonl
    check 'all of them' same "$(wc -l <"$RUN/again/streams/big.jsonl")" 100000
fi
summary
