#!/usr/bin/env bash
# The operator's view of a cell: 'stream init' with each mistake, 'check', 'status', /readyz, the metrics, and handovers.
#
# tier: complete
# needs: openssl curl jq postgres
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/postgres.sh
source "$REPO/run/lib/postgres.sh"

need_binary
need_tool jq
temporary_mesh cell-commands
DB=$MESH_DIR/db
trap 'end_test postgres_stop "$DB" immediate' EXIT
postgres_create "$DB" 'fsync = off'
PORT=$(postgres_port "$DB")

cat >"$MESH_DIR/plan.toml" <<END_OF_PLAN
fabric = "cell"
grace_period = "10m"
operator = "operator"
[[region]]
name = "r"
[[node]]
name = "r/a"
role = "global"
hosts = ["127.0.0.1"]
$(postgres_keys "$DB")
[[node]]
name = "r/b"
role = "region"
http_port = 0
hosts = ["127.0.0.1"]
$(postgres_keys "$DB")
[[edge]]
name = "a-b"
dial = "r/b"
accept = "r/a"
tenants = ["*"]
[[tenant]]
id = "acme"
regions = ["r"]
home = ["r/a", "r/b"]
[[agent]]
name = "alice"
region = "r"
tenant = "acme"
END_OF_PLAN
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric

# http_status PATH OPTION…: the status of alice's request at r/b.
http_status() {
    local agents=$MESH_DIR/agents/acme
    curl --silent --noproxy '*' --output /dev/null --write-out '%{http_code}' --cacert "$agents/root.pem" --cert "$agents/alice@r.pem" \
        --key "$agents/alice@r.key" "https://127.0.0.1:$(node_key r-b http_port)/v1/$1" "${@:2}"
}

# glocal ARGUMENT…: also keeps the output, for the search for the password.
glocal() { "$MESH_BIN" "$@" 2>&1 | tee -a "$MESH_DIR/printed"; }
config() { say "$MESH_DIR/nodes/$1/node.toml"; }
state() { say "$MESH_DIR/nodes/$1/state"; }
init() { glocal stream init -c "$(config "$1")" "${@:2}"; }
at() { glocal "${@:2}" --state-dir "$(state "$1")"; }
readyz() { http_get "$(node_key "$1" ops_listen)" /readyz; }
cell_is() { at "$1" status --json | jq -e ".cell | $2"; }

# says TEXT COMMAND…: the command succeeds, and prints the text.
says() {
    local printed
    printed=$("${@:2}") && [[ $printed == *"$1"* ]] && return 0
    say "$printed" && return 1
}

# refuses TEXT COMMAND…: the command fails, and prints the text.
refuses() {
    local printed
    ! printed=$("${@:2}") && [[ $printed == *"$1"* ]] && return 0
    say "$printed" && return 1
}

# mistake TEXT KEY=VALUE
mistake() { check "init says '$1'" refuses "$1" init r-a -D "$2"; }

mkdir -p "$MESH_DIR/other/data"
postgres_certificates "$MESH_DIR/other"
(umask 077 && say wrong >"$MESH_DIR/other/password" && : >"$MESH_DIR/other/empty")
install -m 644 "$DB/password" "$MESH_DIR/other/open"
# 127.0.0.2 reaches the same server, under a name that its certificate lacks.
postgres_set "$DB" listen_addresses 127.0.0.1,127.0.0.2
postgres_stop "$DB"
check 'init names a server that is down' refuses "127.0.0.1:$PORT: error connecting" init r-a
postgres_start "$DB"
mistake 'contains a password' "stream_store=postgresql://glocal:$(<"$DB/password")@127.0.0.1:$PORT/glocal"
mistake 'CREATE DATABASE' "stream_store=postgresql://glocal@127.0.0.1:$PORT/typo"
mistake 'make it the OWNER' "stream_store=postgresql://glocal@127.0.0.1:$PORT/postgres"
mistake 'not for this host' "stream_store=postgresql://glocal@127.0.0.2:$PORT/glocal"
mistake 'no CA in stream_store_ca' "stream_store_ca=$MESH_DIR/other/ca.pem"
mistake 'cannot be read' "stream_store_ca=$MESH_DIR/other/missing"
mistake 'password authentication failed' "stream_store_password_file=$MESH_DIR/other/password"
mistake 'in its first line' "stream_store_password_file=$MESH_DIR/other/empty"
mistake 'chmod 600' "stream_store_password_file=$MESH_DIR/other/open"
mistake "the URL has the parameter 'sslmode'" "stream_store=postgresql://glocal@127.0.0.1:$PORT/glocal?sslmode=disable"
postgres_set "$DB" ssl off
check 'init refuses a server without TLS' wait_for 10 refuses 'does not support TLS' init r-a
postgres_set "$DB" ssl on
check 'no mistake has left a key' test ! -e "$(state r-a)/stream-key"
check 'check misses the key' refuses 'glocal stream init' glocal check "$(config r-a)"

start_node r-a
start_node r-b
await_bridges r-a r-b
check 'a broker waits for init' wait_for 20 says "run 'glocal stream init'" readyz r-a
check 'init creates tables and key' says 'copy this file to every broker' init r-a
check 'init can be repeated' says '"created_tables":false' init r-a --json
for parameters in sslmode=require 'sslmode=verify-full&channel_binding=require'; do
    check "init accepts ?$parameters" init r-a -D "stream_store=postgresql://glocal@127.0.0.1:$PORT/glocal?$parameters"
done
# A provider's list can have entries that are no CA.
for _ in {1..110}; do cat "$MESH_DIR/other/ca.pem"; done | cat - "$DB/data/server.crt" "$DB/ca.pem" >"$MESH_DIR/other/list.pem"
check 'init accepts a long list of CAs' init r-a -D "stream_store_ca=$MESH_DIR/other/list.pem"
check 'check accepts the broker' glocal check "$(config r-a)"
check 'init makes no second key' refuses 'copy the file from another broker' init r-b
check 'the broker with the key becomes active' wait_for 20 cell_is r-a '.role == "active" and .answers and .term > 0'
check 'the other is not ready' wait_for 20 says 'stream-key is missing' readyz r-b
check 'status says why' says 'not ready: the key file' at r-b status
cp -p "$(state r-a)/stream-key" "$(state r-b)"
check 'with the key it stands by' wait_for 20 says 'cell: standby, r/a is active' readyz r-b
check 'a stream is created' wait_for 20 client acme/alice@r r-b stream create jobs --queue
check 'a message is stored' client acme/alice@r r-b stream put jobs.new 'one secret coffee'
check 'a standby names the active broker' refuses "'r/a' is active" at r-b stream check
check 'a standby cannot hand over' refuses "'r/a' is active" at r-b stream handover

check 'handover names the successor' says 'r/b has taken over' at r-a stream handover
check 'the successor answers' wait_for 20 metric_is r-b 1 glocal_cell_answers
check 'the former one does not' metric_is r-a 0 glocal_cell_active
check 'the successor has the rows' says '1 tenant: no damage' at r-b stream check

# As during the restore of a dump.
postgres_sql "$DB" 'ALTER TABLE glocal_rows DROP CONSTRAINT glocal_rows_pkey'
check 'a database that is half restored is not used' wait_for 20 says 'a restore is running' readyz r-b
check 'its lease ends' wait_for 20 metric_is r-b 0 glocal_cell_answers
check 'a pull over HTTP does not take the queue for empty' says 503 http_status streams/jobs/consumers/workers/next -X POST
check 'a publish is refused' refuses '' client acme/alice@r r-b stream put jobs.new 'one cocoa' --timeout 2s
for node in r-a r-b; do check "the outage is within the grace period at $node" at $node status --check; done
postgres_sql "$DB" 'ALTER TABLE glocal_rows ADD PRIMARY KEY (key)'
check 'afterwards the job is there' wait_for 20 says 200 http_status streams/jobs/consumers/workers/next -X POST

stop_node r-a >/dev/null
stop_node r-b >/dev/null
check 'a stop leaves the database free' says t postgres_sql "$DB" 'SELECT broker IS NULL FROM glocal_owner'
check 'the database has no clear text' refuses '' grep -rqaF -e 'secret coffee' -e jobs.new "$DB"

start_node r-a
# holds_for_other_cell: renews the lease as a broker of another cell would, and succeeds if r/a says so.
holds_for_other_cell() {
    postgres_sql "$DB" "UPDATE glocal_owner SET broker = 'other/cell', beat = beat + 1, term = term + 1"
    says 'give each cell a database of its own' readyz r-a
}
check 'a database of another cell is reported' wait_for 20 holds_for_other_cell
stop_node r-a >/dev/null

# The server demands a certificate and no password. This one has X.509 version 1 with OpenSSL 3.0, as in PostgreSQL's manual.
(umask 077 && openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=glocal -keyout "$MESH_DIR/other/client.key" |
    openssl x509 -req -days 30 -CA "$DB/ca.pem" -CAkey "$DB/ca.key" -out "$MESH_DIR/other/client.pem") 2>/dev/null
sed -i 's/scram-sha-256/cert/' "$DB/data/pg_hba.conf"
postgres_own "$DB/ca.pem"
postgres_set "$DB" ssl_ca_file "$DB/ca.pem"
check 'init names the keys for a client certificate' wait_for 10 refuses stream_store_client_certificate init r-a
sed -i "s|^stream_store_password_file.*|stream_store_client_certificate = '$MESH_DIR/other/client.pem'|" "$(config r-a)"
mistake 'does not match' "stream_store_client_key_file=$DB/ca.key"
sed -i "/^stream_store_client_certificate/a stream_store_client_key_file = '$MESH_DIR/other/client.key'" "$(config r-a)"
start_node r-a
check 'a broker logs in with a certificate' wait_for 20 cell_is r-a .answers

check 'another message is stored' wait_for 20 client acme/alice@r r-a stream put jobs.new 'one tea'
check 'a rotation moves the log into the rows' at r-a stream rotate acme
# The ninth byte of a key is the kind of its row, and 10 is that of messages.
postgres_sql "$DB" 'DELETE FROM glocal_rows WHERE get_byte(key, 8) = 10'
check 'check names a missing message' refuses 'message 2 of stream jobs is missing' at r-a stream check
check 'so does an export' says 'message 2 of stream jobs is missing' at r-a stream export acme "$MESH_DIR/acme.streams"
stop_node r-a >/dev/null

postgres_sql "$DB" 'UPDATE glocal_owner SET version = 4'
check 'a later layout is refused' refuses 'upgrade glocal' init r-a
check 'nothing has shown the password' refuses '' grep -rqF -f "$DB/password" "$MESH_DIR/printed" "$MESH_DIR/run"
summary
