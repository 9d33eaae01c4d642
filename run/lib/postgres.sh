#!/usr/bin/env bash
# PostgreSQL clusters for tests, on the loopback address, with TLS and a password. Sourced after lib.sh, never run.
#
# A cluster lives in one directory: data/, log, port, ca.pem and password. The role and the database are both 'glocal', and the role
# is no superuser. PostgreSQL refuses to run as root, so root runs it as 'postgres', and lets that user pass the parent directory.
#
#   postgres_create "$MESH_DIR/db"                      # makes the cluster and starts it
#   postgres_keys "$MESH_DIR/db"                        # prints the keys for a broker's node.toml
#   postgres_add_standby "$MESH_DIR/db" "$MESH_DIR/db2" # a synchronous standby
#   postgres_stop "$MESH_DIR/db" immediate; postgres_promote "$MESH_DIR/db2"

# Command that runs the programs of the server elsewhere, such as in a network namespace.
POSTGRES_VIA=()

# Prints the directory with the programs of the newest installed server. POSTGRES_BIN names another one.
postgres_bin() {
    local initdb
    if [ -n "${POSTGRES_BIN:-}" ]; then say "$POSTGRES_BIN" && return 0; fi
    initdb=$(printf '%s\n' /usr/lib/postgresql/*/bin/initdb | sort --version-sort | tail -n 1)
    [ -x "$initdb" ] || initdb=$(type -P initdb) || return 1
    dirname "$initdb"
}

# postgres_run PROGRAM ARGUMENT…: runs a program of the server as the owner of the clusters.
postgres_run() (
    local bin as=()
    bin=$(postgres_bin) || die 'PostgreSQL is missing' 'apt-get install postgresql'
    [ "$(id -u)" -ne 0 ] || as=(setpriv --reuid postgres --regid postgres --clear-groups)
    cd / && LC_ALL=C exec "${POSTGRES_VIA[@]}" "${as[@]}" "$bin/$1" "${@:2}"
)

# postgres_own FILE…: gives files to the owner of the clusters.
postgres_own() { [ "$(id -u)" -ne 0 ] || chown postgres: "$@"; }

# postgres_directory DIR: makes the directory of a cluster, and chooses its port.
postgres_directory() {
    mkdir -p "$1"
    [ "$(id -u)" -ne 0 ] || chmod o+x "$(dirname "$1")"
    postgres_own "$1"
    free_ports 1 >"$1/port"
}

postgres_port() { cat "$1/port"; }

# postgres_certificates DIR: makes a CA, and the server's certificate for 'localhost' and 127.0.0.1.
postgres_certificates() {
    local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30)
    "${new[@]}" -subj '/CN=database CA' -keyout "$1/ca.key" -out "$1/ca.pem" 2>/dev/null &&
        "${new[@]}" -subj /CN=localhost -CA "$1/ca.pem" -CAkey "$1/ca.key" -keyout "$1/data/server.key" -out "$1/data/server.crt" \
            -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=DNS:localhost,IP:127.0.0.1 2>/dev/null &&
        postgres_own "$1/data/server.key" "$1/data/server.crt"
}

# postgres_create DIR [SETTING…]: makes a cluster and starts it. DIR is absolute. A setting is a line of postgresql.conf.
postgres_create() {
    local dir=$1
    postgres_directory "$dir"
    postgres_run initdb --pgdata "$dir/data" --username postgres --no-sync --no-locale --encoding UTF8 --auth trust >/dev/null || return 1
    postgres_certificates "$dir" || return 1
    (umask 077 && openssl rand -hex 16 >"$dir/password")
    printf '%s\n' "listen_addresses = '127.0.0.1'" "unix_socket_directories = ''" 'ssl = on' 'max_connections = 50' "${@:2}" \
        >>"$dir/data/postgresql.conf"
    printf '%s\n' 'host all,replication postgres 127.0.0.1/32 trust' 'hostssl all all 127.0.0.1/32 scram-sha-256' >"$dir/data/pg_hba.conf"
    postgres_start "$dir" || return 1
    postgres_psql "$dir" postgres >/dev/null <<END
CREATE ROLE glocal LOGIN PASSWORD '$(<"$dir/password")';
CREATE DATABASE glocal OWNER glocal;
END
}

# postgres_start DIR: returns when the server accepts connections.
postgres_start() {
    postgres_run pg_ctl start --pgdata "$1/data" --log "$1/log" --wait --timeout 120 --silent --options "-p $(postgres_port "$1")" \
        </dev/null || { tail -n 10 "$1/log" >&2 && return 1; }
}

# postgres_stop DIR [fast|immediate]: 'immediate' is like a crash. A cluster that does not run is no error.
postgres_stop() {
    [ -e "$1/data/postmaster.pid" ] || return 0
    postgres_run pg_ctl stop --pgdata "$1/data" --mode "${2:-fast}" --wait --timeout 120 --silent
}

# postgres_restart DIR [fast|immediate]
postgres_restart() { postgres_stop "$@" && postgres_start "$1"; }

# postgres_psql DIR DATABASE [ARGUMENT…]: runs psql as the superuser. It prints bare values.
postgres_psql() {
    postgres_run psql --no-psqlrc --quiet --tuples-only --no-align --set ON_ERROR_STOP=1 \
        --host 127.0.0.1 --port "$(postgres_port "$1")" --username postgres --dbname "$2" "${@:3}"
}

# postgres_sql DIR STATEMENT: runs a statement in the brokers' database.
postgres_sql() { postgres_psql "$1" glocal --command "$2"; }

# postgres_set DIR NAME VALUE: changes a setting of a running cluster.
postgres_set() {
    postgres_psql "$1" postgres --command "ALTER SYSTEM SET $2 = '$3'" --command 'SELECT pg_reload_conf()' >/dev/null
}

postgres_has_standby() { [ "$(postgres_sql "$1" "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'")" -gt 0 ]; }

# postgres_add_standby PRIMARY DIR: starts a standby with the same CA and password. Afterwards each commit waits for it.
# If DIR has a port already, the standby keeps it, so a former primary can return as a standby.
postgres_add_standby() {
    [ -e "$2/port" ] || postgres_directory "$2"
    rm -rf "$2/data"
    cp -p "$1/ca.pem" "$1/password" "$2"
    postgres_run pg_basebackup --host 127.0.0.1 --port "$(postgres_port "$1")" --username postgres --pgdata "$2/data" \
        --checkpoint fast --no-sync --write-recovery-conf || return 1
    postgres_start "$2" && postgres_set "$1" synchronous_standby_names '*' && wait_for 60 postgres_has_standby "$1"
}

# postgres_promote DIR: makes a standby the primary. Stop the old primary first.
postgres_promote() {
    postgres_set "$1" synchronous_standby_names '' && postgres_run pg_ctl promote --pgdata "$1/data" --wait --timeout 120 --silent
}

# postgres_start_pooler DIR MODE: starts PgBouncer in front of a cluster, with the server's certificate, and prints its port.
postgres_start_pooler() {
    local dir=$1 port bin as=()
    bin=$(PATH=$PATH:/usr/sbin type -P pgbouncer) || die 'PgBouncer is missing' 'apt-get install pgbouncer'
    port=$(free_ports 1)
    printf '"glocal" "%s"\n' "$(<"$dir/password")" >"$dir/pooler.users"
    printf '%s\n' '[databases]' "glocal = host=127.0.0.1 port=$(postgres_port "$dir")" '[pgbouncer]' 'listen_addr = 127.0.0.1' \
        "listen_port = $port" 'unix_socket_dir =' "pool_mode = $2" 'auth_type = plain' "auth_file = $dir/pooler.users" \
        'client_tls_sslmode = require' "client_tls_key_file = $dir/data/server.key" "client_tls_cert_file = $dir/data/server.crt" \
        'server_tls_sslmode = require' "logfile = $dir/pooler.log" "pidfile = $dir/pooler.pid" >"$dir/pooler.ini"
    postgres_own "$dir/pooler.users" "$dir/pooler.ini"
    [ "$(id -u)" -ne 0 ] || as=(--user postgres)
    "$bin" --daemon --quiet "${as[@]}" "$dir/pooler.ini" </dev/null >&2 && wait_for 60 grep -qs 'process up' "$dir/pooler.log" &&
        say "$port"
}

# postgres_stop_pooler DIR: a cluster without a pooler is no error.
postgres_stop_pooler() { [ ! -s "$1/pooler.pid" ] || kill "$(<"$1/pooler.pid")"; }

# postgres_url DIR…: prints the URL of one cluster, or of a primary and its standbys.
postgres_url() {
    local dir hosts=
    for dir in "$@"; do hosts+=,127.0.0.1:$(postgres_port "$dir"); done
    say "postgresql://glocal@${hosts#,}/glocal"
}

# postgres_keys DIR…: prints the keys of a broker, as TOML. The brokers of a cell also need the same stream_key_file.
postgres_keys() {
    printf 'stream_store = "%s"\nstream_store_ca = "%s"\nstream_store_password_file = "%s"\n' \
        "$(postgres_url "$@")" "$1/ca.pem" "$1/password"
}
