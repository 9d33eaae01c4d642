#!/usr/bin/env bash
# 'glocal usage' equals the clients' own counts, through restarts, cuts, kills, restores and wrong clocks.
#
# tier: complete
# needs: python node jq
# options: --short
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() {
    cat <<'END'
usage: run/tests/usage_test.sh [--short | --bench]

  --short   has two tenants in place of twelve, and only restarts
  --bench   only lists a month of 1,000 busy tenants at 100 brokers; the goal is 5 s with a release build
END
}

case $* in
    '') TENANTS=(slow full slow2 t4 t5 t6 t7 t8 t9 t10 t11 t12) ;;
    --short) TENANTS=(slow full) ;;
    --bench) TENANTS=(slow) ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
"$REPO/tests/clients/install.sh" mqtt >/dev/null
temporary_hosts usage
RUN=$MESH_DIR/run
# The range has room for a midnight during the test, and for the wrong clock.
DAYS=(--from "$(date -u -d '-2 days' +%F)" --to "$(date -u -d '+9 days' +%F)")
PORTS=("$(free_broker_port)" "$(free_broker_port)" "$(free_broker_port)")
ports_of() { say --host 127.0.0.1 --port "$1" --nats-port $(($1 + 2)) --http-port $(($1 + 4)) --mqtt-port $(($1 + 5)); }

report() { on hq usage "${DAYS[@]}" --json "$@" 2>/dev/null || true; }
is_exact() {
    # shellcheck disable=SC2016 # a variable of jq
    local counted='.rows[] | select(.tenant == $ARGS.positional[0] and (.removed | not))
        | with_entries(select(.value != 0 and (.key | test("^(accepted|delivered|fetched|refused|not_stored)"))))'
    same "$(report "${@:2}" | jq -cS "$counted" --args "$1")" "$(jq -cS . "$RUN/$1.counts")"
}
all_exact() { for tenant in "${TENANTS[@]}"; do is_exact "$tenant" || return; done; }
gaps_are() { same "$(report | jq -r '[.gaps[] | "\(.broker) \(.marked)"] | unique | join(", ")')" "$1"; }
work() {
    local tenant pids=() pid
    for tenant in "$@"; do
        "$REPO/tests/clients/mqtt/.venv/bin/python" -B -P "$REPO/tests/mqtt/usage.py" "$RUN/$tenant.counts" "$RUN/$tenant/app" "${PORTS[@]}" &
        pids+=($!)
    done
    for pid in "${pids[@]}"; do wait "$pid" || return; done
}
restart() { stop_broker "$1" "${2:-TERM}" && start_broker "$1"; }
edges_are_up() { same "$({ on hq status --json || true; } | jq '[.edges[] | select(.up)] | length')" 2; }

read -ra OPTIONS < <(ports_of "${PORTS[0]}")
must 'hq starts' start_broker hq init "${OPTIONS[@]}" --enroll-port $((PORTS[0] + 3)) "${TENANTS[@]/#/--tenant=}"

if [ "$*" = --bench ]; then
    for broker in $(seq 100); do
        mkdir -p "$(state_of hq)/usage/brokers/hq/b$broker"
        awk -v to="$(state_of hq)/usage/brokers/hq/b$broker" -v broker="$broker" 'BEGIN {
            for (day = 1; day <= 31; day++) {
                file = sprintf("%s/2026-01-%02d.00000001", to, day)
                print "glocal-usage 1" >file
                for (tenant = 0; tenant < 1000; tenant++)
                    printf "tenant%d 0 1000000 250000000 2000000 500000000 7 700 1 0 s%d=123456789 hq-b%d--hq-broker=300000000\n", tenant, broker, broker >file
                printf "= 2026-01-%02d 00000001 0 2880 midnight\n", day >file
                close(file)
            } }'
    done
    BEGAN=$(now_ms)
    on hq usage --month 2026-01 --csv >"$RUN/month.csv"
    MS=$(($(now_ms) - BEGAN))
    say "a month of 1,000 tenants at 100 brokers: $MS ms"
    check 'each tenant has the sum' same "$(grep -c '^tenant[0-9]*,3100000000,' "$RUN/month.csv")" 1000
    if checks_bounds; then check 'within 5 s' test "$MS" -le 5000; fi
    summary
    exit
fi

sed -i 's/^id = "slow2\?"/&\nmessages_per_s = 20/; s/^id = "full"/&\nstream_bytes = "24 KiB"/' "$(state_of hq)/fabric/plan.toml"
must 'some tenants get limits' on hq fabric apply --yes
for index in 1 2; do
    read -ra OPTIONS < <(ports_of "${PORTS[index]}")
    must "b$index joins" start_broker "b$index" join "$(new_token hq --broker "hq/b$index" --tenants "$(IFS=, && say "${TENANTS[*]}")" "${OPTIONS[@]}")"
done
say app >"$RUN/list"
for tenant in "${TENANTS[@]}"; do must "$tenant gets a client" on hq enrol "$tenant/hq" "$RUN/list" --out "$RUN/$tenant"; done
must 'the edges are up' eventually 30 edges_are_up

must 'the tenants work' work "${TENANTS[@]}"
check 'one was throttled' jq -e '.refused > 0' "$RUN/slow.counts"
check 'one has reached its quota' jq -e '.not_stored > 0' "$RUN/full.counts"
stop_broker hq
for host in b1 b2; do must "$host restarts without its controller" restart $host; done
must 'hq returns' start_broker hq
check "each figure equals the clients' own count" eventually 90 all_exact
check 'no day is missing or marked' eventually 30 gaps_are ''
check 'stored bytes and edges count' jq -e '.rows | all(.peak_stored_bytes > 0 and .edge_bytes > 0)' <(report)
must 'an administrator joins' join_agent slow/hq/admin boss
check 'it sees only its own tenant' same "$(on boss usage "${DAYS[@]}" --csv --by broker 2>/dev/null | cut -d, -f1,2 | xargs)" 'tenant,broker slow,hq/b1 slow,hq/b2 slow,hq/broker'
must 'another client joins' join_agent full/hq/plain plain
check 'it sees nothing' fails_with 'no administrator' on plain usage
if [ "$*" = --short ]; then
    summary
    exit
fi

say '── idle tenants, a kill, and restores'
for host in hq b1; do must "$host is saved" on $host backup "$RUN/$host.backup" --key-file "$RUN/backup.key"; done
must 'the edges are up' eventually 30 edges_are_up
must 'a tenant works again' work t4
check 'its figures arrive without a restart' eventually 120 all_exact
BEFORE=$(cat "$MESH_DIR"/nodes/*/usage/current | sha256sum)
sleep 35
check 'idle tenants cause no writes' same "$(cat "$MESH_DIR"/nodes/*/usage/current | sha256sum)" "$BEFORE"
must 'b2 is killed' restart b2 KILL
check 'its day is marked' eventually 30 gaps_are 'hq/b2 true'
check 'the command says so' fails_with 'marked: hq/b2 was killed' on hq usage
check 'it has lost nothing that is a minute old' all_exact
restore() {
    stop_broker "$1" KILL
    rm -r "$(state_of "$1")"
    on "$1" restore "$RUN/$1.backup" --key-file "$RUN/backup.key" && start_broker "$1"
}
must 'b1 is restored' restore b1
check 'its day is marked, too' eventually 30 gaps_are 'hq/b1 true, hq/b2 true'
check 'the controller keeps what it had got' all_exact
at_b2() { same "$(report --by broker | jq -c '[.rows[] | select(.broker == "hq/b2")]')" "$1"; }
AT_B2=$(report --by broker | jq -c '[.rows[] | select(.broker == "hq/b2")]')
must 'hq is restored' restore hq
check 'it gets the records of the others again' eventually 120 at_b2 "$AT_B2"
check 'nothing counts twice' is_exact t5

say '── a wrong clock, and a name that returns'
stop_broker b2
shift_clock +3d
must 'b2 starts three days ahead' start_broker b2
HOST_VARIABLES=()
must 'a client publishes there' on b2 pub a 123 --server "127.0.0.1:${PORTS[2]}" --root "$RUN/t5/app/root.pem" --cert "$RUN/t5/app/agent.pem" --key "$RUN/t5/app/agent.key"
COUNTS=$(jq '.accepted_messages += 1 | .accepted_bytes += 3' "$RUN/t5.counts") && say "$COUNTS" >"$RUN/t5.counts"
must 'b2 gets the right time' restart b2
check 'no count is lost' eventually 120 is_exact t5
must 'the controller has settled' eventually 90 on hq fabric remove tenant t6 --yes --wait
sleep 2
must 'the name is added again' on hq fabric add tenant t6 --regions hq --restore --wait
rm -r "$RUN/t6" "$RUN/t6.counts"
must 'it gets a client' on hq enrol t6/hq "$RUN/list" --out "$RUN/t6"
must 'the edges are up' eventually 60 edges_are_up
must 'which works' work t6
check 'it counts apart' eventually 120 is_exact t6
check 'the removed one keeps its row' grep '^t6 (removed),' <(on hq usage "${DAYS[@]}" --csv)
summary
