#!/usr/bin/env bash
# 'glocal forward' into a real PostgreSQL: each message is in the table once, unchanged, and with the time of its first store.
#
# tier: complete
# needs: python jq openssl postgres
# options: --short
# shellcheck disable=SC2119 # lib/machine.sh reads, in a subshell, a file with another function reconnect
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/recovery.sh"
# shellcheck source=run/lib/postgres.sh
source "$REPO/run/lib/postgres.sh"
# shellcheck source=run/lib/machine.sh
source "$REPO/run/lib/machine.sh"
# shellcheck source=tests/forward/failures-lib.sh
source "$REPO/tests/forward/failures-lib.sh"
# shellcheck source=tests/forward/guest-lib.sh
source "$REPO/tests/forward/guest-lib.sh"

usage() {
    cat <<'END'
usage: run/tests/forward_sql_test.sh [--short | --only CASE[,CASE…]]

Without options, it runs all cases (about 10 min), and needs root. As root on Debian, it installs PostgreSQL.
--short runs the first four.

Cases:
  bytes      awkward subjects, headers and payloads arrive unchanged; a crash of the database and a seek double nothing
  failures   bad rows, a sick database, a wrong password and lost messages, and what 'status' says of each
  schemas    search_path, row security, and the view of 0.9.0
  transports a Unix socket, plain text, pinned certificates, another host name, and TLS 1.2
  stalls     wraparound protection becomes critical after two minutes, and one bad payload does not
  mistakes   wrong options, files and logins; a self-signed certificate; a second database
  tables     tables that a user has made: narrow rights, constraints, partitions, wrong keys; other encodings; a pooler
  waits      a database that is read-only, locked, full, or without its synchronous standby
  sites      the example with three sites and the largest reading, through kills, a cut, a replaced site,
             and restores of a site, the hub and the database

KEEP=1 keeps the logs.
END
}

CASES=(bytes failures schemas transports stalls mistakes tables waits sites)
case ${1:-} in
    '') ;;
    --short) CASES=(bytes failures schemas transports) ;;
    --only) IFS=, read -ra CASES <<<"${2:?"$1 needs a value"}" ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
DB=$MESH_DIR/db
SMALL_DISK=$MESH_DIR/small
end_all() {
    postgres_stop_pooler "$DB"
    postgres_stop "$DB" immediate
    postgres_stop "$MESH_DIR/wrapped" immediate
    if mountpoint -q "$SMALL_DISK"; then umount --lazy "$SMALL_DISK"; fi
    end_hosts
}
trap end_all EXIT
install_packages postgres

# ── Helpers ───────────────────────────────────────────────────────────────────

# Database, role and port of the forwards and queries, and the host on which the forwards run.
DATABASE=glocal ROLE=glocal PORT='' READER=lone

url() { say "postgresql://$ROLE@127.0.0.1:${PORT:-$(postgres_port "$DB")}/$DATABASE"; }
FILES=(--database-ca "$DB/ca.pem" --database-password-file "$DB/password")

# sql STATEMENTS: runs them as the superuser.
sql() { postgres_psql "$DB" "$DATABASE" --command "$1"; }
as_owner() { sql "SET ROLE glocal; $1"; }
has_rows() { same "$(sql 'SELECT count(*) FROM glocal_messages')" "$1"; }

# forward_all STREAM [OPTION…]: ends when no message is left.
forward_all() { on "$READER" forward --to "$(url)" "${FILES[@]}" --until-empty --stream "$@"; }

# start_forward STREAM [OPTION…]: runs until stop_subscriber forward.
start_forward() { in_background forward "$READER" forward --to "$(url)" "${FILES[@]}" --stream "$@"; }

says() { wait_for 60 grep -qE -- "$1" "$RUN/forward.err" || { cat "$RUN/forward.err" && return 1; }; }

# exits_with STATUS PATTERN COMMAND…
exits_with() {
    local printed status=0
    printed=$("${@:3}" 2>&1) || status=$?
    say "exit code $status: $printed"
    [ "$status" -eq "$1" ] && grep -qE -- "$2" <<<"$printed"
}

# put STREAM FIRST LAST: stores these numbers.
put() { seq "$2" "$3" | on lone stream put "$1.new" --lines >/dev/null; }

# fresh NAME [OPTIONS OF THE DATABASE]: makes a stream and a database of this name. The helpers then use that database.
fresh() {
    stop_subscribers
    must "the stream $1 exists" on lone stream create "$1"
    must "the database $1 exists" postgres_psql "$DB" postgres --command "CREATE DATABASE $1 OWNER glocal ${2:-}"
    DATABASE=$1
}

# own_table [CLAUSE]: makes the table as a user would.
own_table() { must 'the user makes the table' as_owner "$(<"$REPO/src/tools/forward/database/table.sql") ${1:-}"; }

# has_unfinished STREAM COUNT: the forward's consumer has so many messages without an acknowledgement.
has_unfinished() {
    # shellcheck disable=SC2016 # a variable of jq
    same "$(on lone stream metrics --json | jq -s --arg s "$1" 'map(select(.stream == $s and .consumer) | .pending + .open) | add')" "$2"
}

start_lone() {
    local port
    port=$(free_broker_port)
    must 'the database starts' postgres_create "$DB"
    must 'a broker starts' start_broker lone init --host 127.0.0.1 --port "$port" --nats-port "$((port + 2))" --enroll-port "$((port + 3))" --tenant acme
    must 'a program joins' join_with "$(new_token lone --agent acme/hq/program)" program
}

# ── Any message ───────────────────────────────────────────────────────────────

store_awkward() {
    python3 -B "$REPO/tests/forward/awkward.py" "$1" "$(joined program nats)" "$(joined program root)" "$(joined program cert)" \
        "$(joined program key)" >"$RUN/wanted"
}

has_awkward() {
    sql "SELECT encode(convert_to(subject, 'UTF8'), 'hex'), encode(headers, 'hex'), encode(payload, 'hex'), body IS NOT NULL
         FROM glocal_json ORDER BY seq" >"$RUN/found" && cmp "$RUN/wanted" "$RUN/found"
}

case_bytes() {
    local count
    fresh bytes
    must 'awkward messages are stored' store_awkward bytes
    count=$(wc -l <"$RUN/wanted")
    check 'all are forwarded' exits_with 0 "forwarded $count messages$" forward_all bytes
    check 'they are unchanged, and the view has JSON only where it is valid' has_awkward
    check 'a row has the identity that the stream shows' same "$(sql "SELECT concat_ws(' ', time_ns, seq, stream, subject, site)
        FROM glocal_messages WHERE seq = 1 AND floor(extract(epoch FROM time) * 1000000) = time_ns / 1000")" \
        "$(on lone stream get bytes --count 1 --json | jq -r '"\(.origin.id) \(.origin.site)"')"
    must 'the consumer goes back' on lone stream seek bytes 1 --consumer forward-sql
    check 'repeats are counted' exits_with 0 "forwarded 0 messages, $count duplicates" forward_all bytes

    start_forward bytes
    must 'a forward runs' says 'forwarding stream bytes to the database'
    postgres_stop "$DB" immediate
    put bytes 1 100
    check 'it says that the database is away' says 'cannot be written: no connection to the database'
    check 'it acknowledges nothing meanwhile' has_unfinished bytes 100
    must 'the database starts again' postgres_start "$DB"
    check 'it continues by itself' eventually 60 has_unfinished bytes 0
    check 'the table has each message once' has_rows "$((count + 100))"
}

# ── Mistakes ──────────────────────────────────────────────────────────────────

try() { on lone forward --stream mistakes --until-empty "$@"; }
keeps_secret() { exits_with 2 'URL of --to' try --to "$1" "${FILES[@]}" >"$RUN/said" && finds_none secret "$RUN/said"; }

# use_certificate BASE: the server shows BASE.crt from now on.
use_certificate() {
    postgres_own "$1.crt" "$1.key" && postgres_set "$DB" ssl_key_file "$1.key" && postgres_set "$DB" ssl_cert_file "$1.crt" &&
        postgres_restart "$DB"
}

case_mistakes() {
    local own=$DB/data/own
    fresh mistakes
    put mistakes 1 5
    check 'a password in the URL is refused, and not shown' keeps_secret postgresql://glocal:secret@127.0.0.1/db
    check 'so is one in another form' keeps_secret 'host=127.0.0.1 password=secret'
    check 'a parameter names its flag' exits_with 2 'name the file in --database-ca' try --to "$(url)?sslrootcert=ca.pem"
    check 'TLS is no option' exits_with 2 'needs --database-ca' try --to "$(url)"
    check 'names do not change' exits_with 2 'for a tenant' forward_all mistakes --prefix a=b
    check 'a missing file ends the command' exits_with 1 '--database-ca: .*cannot be read' try --to "$(url)" --database-ca missing.pem
    install -m 644 "$DB/password" "$RUN/password"
    check 'so does an open password' exits_with 1 'chmod 600' try --to "$(url)" --database-ca "$DB/ca.pem" --database-password-file "$RUN/password"

    DATABASE=typo start_forward mistakes
    check 'it waits for a missing database' says 'check --to, or run CREATE DATABASE'
    stop_subscribers
    chmod 600 "$RUN/password" && say wrong >"$RUN/password"
    in_background forward lone forward --stream mistakes --to "$(url)" --database-ca "$DB/ca.pem" --database-password-file "$RUN/password"
    check 'it names the file of a wrong password' says 'content of --database-password-file'
    cat "$DB/password" >"$RUN/password"
    check 'it reads the file again, and takes the consumer that the mistakes have reserved' eventually 60 has_rows 5
    stop_subscribers

    must 'a second database exists' sql 'CREATE DATABASE second OWNER glocal'
    DATABASE=second
    check 'it does not get the consumer of the first' exits_with 1 'its own with --consumer' forward_all mistakes
    check 'with its own, it gets all messages' exits_with 0 'forwarded 5 messages' forward_all mistakes --consumer second
    must 'its table is dropped' sql 'DROP TABLE glocal_messages CASCADE'
    check 'a new table names the way to the earlier rows' exits_with 0 'seek mistakes 1 --consumer second' forward_all mistakes --consumer second
    must 'a worker has a consumer' on lone stream create mistakes --consumer worker
    check 'one that gives messages up is refused' exits_with 1 'needs unlimited deliveries' forward_all mistakes --consumer worker

    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=own -keyout "$own.key" -out "$own.crt" \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 2>/dev/null
    in_background forward lone forward --stream mistakes --consumer own --to "$(url)" --database-ca "$own.crt" --database-password-file "$DB/password"
    check 'the certificate of another server admits nobody' says 'has neither this certificate nor a CA'
    must 'the server shows that self-signed certificate' use_certificate "$own"
    check 'then it is accepted' eventually 60 has_rows 5
    stop_subscribers
    start_forward mistakes --consumer own
    check 'but not in place of one of the CA' says 'no CA in --database-ca has issued it'
    must 'the server shows its first certificate' use_certificate "$DB/data/server"
}

# ── Tables of users ───────────────────────────────────────────────────────────

narrow_rights() {
    local ROLE=narrow
    fresh narrow
    must 'a role has no rights' sql "CREATE ROLE narrow LOGIN PASSWORD '$(<"$DB/password")'"
    put narrow 1 10
    start_forward narrow
    check 'the forward names the right to make the table' says 'needs CREATE'
    own_table '; GRANT INSERT ON glocal_messages TO narrow'
    check 'INSERT is enough for an existing one' eventually 60 has_unfinished narrow 0
    check 'it warns of the missing view' says 'the view glocal_json cannot be made'
    stop_subscribers
    must 'the consumer goes back' on lone stream seek narrow 1 --consumer forward-sql
    check 'that role doubles nothing either' exits_with 0 '0 messages, 10 duplicates' forward_all narrow
}

constraints() {
    fresh picky
    own_table "; ALTER TABLE glocal_messages ADD CHECK (payload NOT IN ('7', '500')); CREATE UNIQUE INDEX ON glocal_messages (payload)"
    put picky 1 1000
    put picky 9 9
    check 'refused rows are named, and fail the run' exits_with 1 'message 500 is left out.*check constraint' forward_all picky
    check 'they hold up no other' has_rows 998
    must 'the constraints go' sql 'ALTER TABLE glocal_messages DROP CONSTRAINT glocal_messages_payload_check; DROP INDEX glocal_messages_payload_idx'
    must 'the consumer goes back' on lone stream seek picky 7 --consumer forward-sql
    check 'a seek brings them' exits_with 0 'forwarded 3 messages' forward_all picky

    must 'a queue exists' on lone stream create jobs --queue --no-consumer
    must 'the table refuses one job' sql "ALTER TABLE glocal_messages ADD CHECK (stream <> 'jobs' OR payload <> '2')"
    put jobs 1 3
    check 'it becomes a dead letter' exits_with 1 'forwarded 2 messages, 1 dead letter' forward_all jobs
    check 'and is not deleted' same "$(on lone stream get jobs --raw)" 2

    must 'a trigger discards one row' sql "CREATE FUNCTION discard() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE TRIGGER discard BEFORE INSERT ON glocal_messages FOR EACH ROW WHEN (NEW.payload = '1003') EXECUTE FUNCTION discard()"
    put picky 1002 1004
    check 'it is no duplicate' exits_with 1 'message 1003 is left out.*trigger' forward_all picky
}

partitions() {
    fresh parts
    own_table 'PARTITION BY RANGE (time)'
    put parts 1 3
    start_forward parts
    check 'without a partition for the present, it waits' says 'add a partition for the present time'
    check 'and gives nothing up' has_unfinished parts 3
    must 'later times get a partition' as_owner 'CREATE TABLE recent PARTITION OF glocal_messages FOR VALUES FROM (now()) TO (MAXVALUE)'
    put parts 4 8
    check 'older messages hold up no new one' eventually 60 has_unfinished parts 0
    check 'they are named' says 'message 3 is left out.*no partition'
    check 'the new ones are stored' has_rows 5
    must 'all other times get one' as_owner 'CREATE TABLE other PARTITION OF glocal_messages DEFAULT'
    must 'the consumer goes back' on lone stream seek parts 1 --consumer forward-sql
    check 'a seek brings the older ones' eventually 60 has_rows 8
}

wrong_tables() {
    fresh wrong
    own_table '; ALTER TABLE glocal_messages DROP CONSTRAINT glocal_messages_pkey, SET UNLOGGED, ADD owner text NOT NULL'
    put wrong 1 3
    start_forward wrong
    check 'an unlogged table is refused' says 'is unlogged'
    must 'it is logged' sql 'ALTER TABLE glocal_messages SET LOGGED'
    check 'so is one without a key' says 'no key that finds repeats'
    must 'it gets a key of its own kind' sql 'ALTER TABLE glocal_messages ADD PRIMARY KEY (id, time_ns)'
    check 'a column without a default gives nothing up' says 'each further column needs a default'
    must 'it gets one' sql "ALTER TABLE glocal_messages ALTER owner SET DEFAULT 'acme'"
    check 'then all rows arrive' eventually 60 has_rows 3
}

case_tables() {
    narrow_rights
    constraints
    partitions
    wrong_tables
    fresh latin "TEMPLATE template0 ENCODING 'LATIN1'"
    start_forward latin
    check 'an encoding that lacks characters is refused' says 'encoding LATIN1 cannot hold every subject'
    fresh ascii "TEMPLATE template0 ENCODING 'SQL_ASCII'"
    must 'awkward messages are stored' store_awkward ascii
    check 'SQL_ASCII takes them' forward_all ascii
    check 'and keeps them unchanged' has_awkward
    DATABASE=glocal PORT=$(postgres_start_pooler "$DB" transaction)
    check 'so does a database behind a pooler' forward_all ascii --consumer pooled
    check 'they are unchanged there, too' has_awkward
    PORT=''
}

# ── Waits ─────────────────────────────────────────────────────────────────────

# waits_for PATTERN COUNT COMMAND…: the forward says why it waits, keeps COUNT messages, and continues after the command.
waits_for() {
    check "it says: $1" says "$1"
    check 'it acknowledges nothing meanwhile' has_unfinished waits "$2"
    must 'the cause ends' "${@:3}"
    check 'it continues by itself' eventually 60 has_unfinished waits 0
    : >"$RUN/forward.err"
}

has_session() { [ "$(sql "SELECT count(*) FROM pg_stat_activity WHERE wait_event = '$1'")" -gt 0 ]; }
cancel() { sql "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = '$1'"; }
awaits_standby_again() { same "$(sql "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query !~ 'INSERT'")" 1; }
is_read_only() { same "$(sql 'SHOW transaction_read_only')" on; }
wants_standby() { same "$(sql 'SHOW synchronous_standby_names')" absent; }

case_waits() {
    mkdir "$SMALL_DISK" && mount -t tmpfs -o size=1m,mode=700 none "$SMALL_DISK" && postgres_own "$SMALL_DISK"
    fresh waits
    must 'a small disk exists' sql "CREATE TABLESPACE small LOCATION '$SMALL_DISK'"
    must 'the database commits without a sync' sql 'ALTER DATABASE waits SET synchronous_commit = off'
    start_forward waits
    must 'the forward starts' says forwarding

    postgres_set "$DB" default_transaction_read_only on && wait_for 20 is_read_only >/dev/null
    put waits 1 10
    waits_for 'read-only' 10 postgres_set "$DB" default_transaction_read_only off

    sql 'LOCK glocal_messages; SELECT pg_sleep(600)' >/dev/null 2>&1 &
    wait_for 20 has_session PgSleep
    put waits 11 20
    waits_for 'does not answer' 10 cancel PgSleep

    postgres_set "$DB" synchronous_standby_names absent && wait_for 20 wants_standby >/dev/null
    put waits 21 21
    check 'its commit waits for a standby all the same' wait_for 60 has_session SyncRep
    must 'somebody cancels that wait' cancel SyncRep
    check 'the repeat, which adds no row, waits again' eventually 60 awaits_standby_again
    waits_for 'synchronous standby' 1 postgres_set "$DB" synchronous_standby_names ''

    must 'the table moves to the small disk' sql 'ALTER TABLE glocal_messages SET TABLESPACE small'
    noise 1500000 | on lone stream put waits.large >/dev/null
    waits_for "make room on the database's disk" 1 mount -o remount,size=20m "$SMALL_DISK"
    check 'the table has each message once' has_rows 22
}

# ── Three sites ───────────────────────────────────────────────────────────────

SITES=(east west south)

# publish SITE OPTION…: succeeds if the site has acknowledged it. With MQTT 5, a refusal is only a warning.
publish() {
    local keys=$RUN/devices/$1/press said
    said=$(in_netns "$1" timeout 10 mosquitto_pub -h "${ADDRESS_OF[$1]}" -p 8883 -V 5 -q 1 \
        --cafile "$keys/root.pem" --cert "$keys/agent.pem" --key "$keys/agent.key" -t "readings/$1/press" "${@:2}" 2>&1) && [ -z "$said" ]
}

# A reading has the time of its sending. Its line in SITE.answered adds that of its acknowledgement.
send_readings() {
    local reading
    while [ -e "$RUN/$1.sends" ]; do
        reading=$1-$(now_ms)
        if publish "$1" -m "$reading"; then say "$reading $(now_ms)"; fi
        sleep 0.2
    done
}

is_current() { same "$(on hq stream info readings --json | jq -r --arg site "$1" '.sites[] | select(.site == $site) | .state')" current; }

# Each reading of the file 'wanted' is in the table with its site, its sender, and a time between its sending and its acknowledgement.
# No reading is there twice. Those of 'largest_reading' are left out.
table_has_wanted() {
    sql "SELECT convert_from(payload, 'UTF8'), time_ns / 1000000, site, sender FROM glocal_messages
         WHERE length(payload) < 100" >"$RUN/found" || return 1
    awk -F '[ |]' '
        FILENAME ~ /found$/ { twice += $1 in time; time[$1] = $2; from[$1] = $3 " " $4; next }
        { all++; split($1, sent, "-") }
        !($1 in time) { missing++; next }
        time[$1] < sent[2] || time[$1] > $2 { late++ }
        from[$1] != sent[1] " acme/" sent[1] "/press" { foreign++ }
        END {
            printf "of %d readings, %d are missing, %d twice, %d have a wrong time, %d a wrong site or sender\n", all, missing, twice, late, foreign
            exit !all || missing + twice + late + foreign
        }' "$RUN/found" "$RUN/wanted"
}

has_all() { cat "$RUN"/*.answered >"$RUN/wanted" && eventually 120 table_has_wanted; }
all_go_on() { traffic_goes_on "${SITES[@]}" && has_all; }

start_sites() {
    local site token
    need_tool mosquitto_pub mosquitto-clients
    for site in hq office "${SITES[@]}"; do add_host "$site"; done
    POSTGRES_VIA=(ip netns exec "$(netns office)")
    DB=$MESH_DIR/office-db DATABASE=glocal READER=office
    FILES=(--database-ca "$DB/ca.pem" --database-password-file "$DB/password")
    must 'the database starts' postgres_create "$DB"
    must 'hq starts' start_broker hq init --host "${ADDRESS_OF[hq]}" --tenant acme
    on hq tenant example >"$RUN/acme.toml"
    must 'the example applies' on hq tenant apply "$RUN/acme.toml"
    must 'its reader joins' join_agent acme/hq/reader office
    say $'name\npress' >"$RUN/presses.csv"
    for site in "${SITES[@]}"; do
        token=$(new_token hq --broker "$site/b1" --host "${ADDRESS_OF[$site]}" --site --mqtt-port 8883)
        must "$site joins" start_broker "$site" join "$token"
        must 'its press gets a certificate' on hq enrol "acme/$site" "$RUN/presses.csv" --out "$RUN/devices/$site"
        must 'it gets the stream' eventually 60 is_current "$site"
        start_readings "$site"
    done
}

# lose_disk SITE: its last reading is only on that disk.
lose_disk() {
    stop_readings "$1"
    must 'the table has what the site has stored until now' has_all
    cut_off "$1"
    must 'the site stores one more' publish "$1" -m "$1-lost-$(now_ms)"
    lose "$1"
    reconnect
}

# The home adds headers to each reading. The largest one that a site takes must still reach the table.
largest_reading() {
    local limit taken refused size
    limit=$(on office whoami --json | jq .max_payload)
    taken=$((limit - 1000)) refused=$((limit + 2))
    while [ $((refused - taken)) -gt 1 ]; do
        size=$(((taken + refused) / 2))
        head -c "$size" /dev/zero | tr '\0' x >"$RUN/large"
        if publish east -f "$RUN/large"; then taken=$size; else refused=$size; fi
    done
    must 'the search has found the limit' test "$taken" -gt $((limit - 1000)) -a "$taken" -le "$limit"
    check "the largest reading, of $taken B, arrives" eventually 60 has_payload_of "$taken"
}

has_payload_of() { same "$(sql 'SELECT max(length(payload)) FROM glocal_messages')" "$1"; }

kills() {
    local host
    kill -KILL "$(<"$RUN/forward.sub")" && wait_for 20 not_alive "$RUN/forward.sub"
    start_forward readings
    check 'a kill of the forward' all_go_on
    postgres_stop "$DB" immediate
    must 'readings go on' traffic_goes_on east
    must 'the database starts again' postgres_start "$DB"
    check 'a crash of the database' all_go_on
    for host in hq east; do
        stop_broker "$host" KILL
        must "$host starts again" start_broker "$host"
        check "a kill of $host" all_go_on
    done
}

lost_sites() {
    must 'west is saved' back_up west
    must 'it stores further readings' traffic_goes_on west
    lose_disk west
    must 'west is restored' restore west
    must 'it starts' start_broker west
    start_readings west
    check 'a restored site, which uses its sequences again' all_go_on

    lose_disk south
    must 'the old machine is revoked' on hq revoke --broker south/b1
    must 'a new one joins' start_broker south join "$(new_token hq --broker south/b1)"
    must 'it goes on without the old disk' eventually 60 on south stream confirm
    must 'it gets the stream' eventually 60 on hq stream info readings --site south
    start_readings south
    check 'a replaced site' all_go_on
}

case_sites() {
    local site
    start_sites
    start_forward readings
    check 'the readings of three sites arrive' all_go_on
    postgres_run pg_dump --host 127.0.0.1 --port "$(postgres_port "$DB")" --username postgres glocal >"$RUN/dump.sql"
    largest_reading
    kills
    cut_off west
    for _ in {1..10}; do traffic_goes_on west; done
    reconnect
    check "a cut, after which readings have the site's time" all_go_on
    lost_sites

    must 'the hub is saved' back_up hq
    for _ in {1..5}; do traffic_goes_on; done
    must 'later readings are in the table' has_all
    lose hq
    must 'the sites go on' traffic_goes_on
    must 'the hub is restored' restore hq
    must 'it starts' start_broker hq
    check 'a restored hub, which collects readings again' all_go_on

    must 'the database is lost' sql 'DROP VIEW glocal_json; DROP FUNCTION glocal_jsonb; DROP TABLE glocal_messages'
    check 'the forward does not disturb its restore' says 'its table glocal_messages is gone'
    must 'an old dump is restored' postgres_psql "$DB" glocal --single-transaction --file - <"$RUN/dump.sql"
    for site in "${SITES[@]}"; do stop_readings "$site"; done
    check 'the table lacks readings' exits_with 1 ' [1-9][0-9]* are missing' table_has_wanted
    must 'the reader seeks back' on office stream seek readings 1 --consumer forward-sql
    check 'that fills the gap without doubles' has_all
    table_has_wanted || true
    stop_subscriber forward
    check 'the forward has dropped repeats, and given nothing up' has_said forward 'forwarded [0-9]+ messages, [0-9]+ duplicates$'
}

[ "${CASES[*]}" = sites ] || start_lone
for name in "${CASES[@]}"; do
    say "── $name"
    if [ "$name" = sites ] && [ -e "$DB" ]; then
        stop_subscribers
        stop_broker lone
        postgres_stop_pooler "$DB"
        postgres_stop "$DB"
    fi
    "case_$name"
done
summary
