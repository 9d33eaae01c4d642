#!/usr/bin/env bash
# A cell loses its brokers and its database. The backup of a standby and the dump that it asks for bring the streams back.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"

# shellcheck source=run/lib/postgres.sh
source "$REPO/run/lib/postgres.sh"
DB=$MESH_DIR/db
trap 'postgres_stop "$DB" immediate; end_hosts' EXIT
postgres_create "$DB" 'fsync = off'

cat >"$MESH_DIR/plan.toml" <<END
fabric = "cell"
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
END
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric
must 'the tables and the master key' on r-a stream init -c "$(state_of r-a)/node.toml"
install -D -m 600 "$(state_of r-a)/state/stream-key" "$(state_of r-b)/state/stream-key"
must 'a client of r/b' planned_context alice acme/alice@r r-b
must 'r/a starts' start_broker r-a
is_active() { on r-a status --dir "$(state_of r-a)/state" | grep 'cell: active'; }
must 'r/a is active' eventually 30 is_active
must 'r/b starts' start_broker r-b
must 'a stream' eventually 30 on alice stream create events
must 'messages in it' put_numbers alice 20

backed_up() { back_up r-b --dir "$(state_of r-b)/state" >"$RUN/printed"; }
must 'the backup of the standby' backed_up
read -ra DUMP <<<"$(sed -n 's/.*Add them with: pg_dump //p' "$RUN/printed" | tr -d "'")"
dump() { (cd "$RUN" && PGPASSWORD=$(<"$DB/password") "$(postgres_bin)/pg_dump" "${DUMP[@]}"); }
must 'the command that it prints makes a dump' dump

lose r-a
lose r-b
must 'the database is lost' postgres_psql "$DB" postgres --command 'DROP DATABASE glocal WITH (FORCE)' --command 'CREATE DATABASE glocal OWNER glocal'
must 'the dump is restored' env "PGPASSWORD=$(<"$DB/password")" "$(postgres_bin)/pg_restore" --dbname "${DUMP[-1]}" "$RUN/cell.dump"
mv "$DB/password" "$DB/password.lost"
must 'r/b is restored' restore r-b
must 'r/b starts' start_broker r-b
check 'it takes over, and has the messages' eventually 60 has_numbers alice 20

summary
