#!/usr/bin/env bash
# Cases of run/tests/forward_sql_test.sh: the schemas, policies and connections of somebody else's database. Sourced, never run.
# shellcheck disable=SC2034 # the helpers of that script read ROLE

rows_in() { same "$(sql "SELECT count(*) FROM $1.glocal_messages")" "$2"; }
analyst_sees() { same "$(sql 'SET ROLE analyst; SELECT count(*) FROM glocal_json')" "$1"; }

search_path() {
    local ROLE=team
    must 'a second role may write the table' sql "CREATE ROLE team LOGIN PASSWORD '$(<"$DB/password")'; GRANT ALL ON glocal_messages TO team;
        CREATE POLICY writes ON glocal_messages FOR INSERT TO team WITH CHECK (payload <> '4')"
    put shared 4 5
    check 'a policy for INSERT is enough, and refuses only its row' exits_with 1 'forwarded 1 message, 1 refusal' forward_all shared
    must 'the role gets its own schema' sql 'CREATE SCHEMA team AUTHORIZATION team'
    check 'a new forward names its table there' exits_with 0 'table team.glocal_messages;' forward_all shared --consumer new
    check 'and fills it' rows_in team 5
    put shared 6 6
    check 'the existing one keeps its table' exits_with 0 'table public.glocal_messages;' forward_all shared
    check 'and goes on there' rows_in public 5
    must 'a schema has an odd name' sql 'CREATE SCHEMA "A;b" AUTHORIZATION team'
    check 'the URL can choose it' on lone forward --stream shared --consumer odd --until-empty "${FILES[@]}" \
        --to "$(url)?options=-csearch_path%3D%22A%3Bb%22"
    check 'the rows are there' rows_in '"A;b"' 6
    check 'a second schema cannot share a consumer' exits_with 1 'fills the table in the schema team' \
        on lone forward --stream shared --consumer new --until-empty "${FILES[@]}" --to "$(url)?options=-csearch_path%3D%22A%3Bb%22"
}

# The function and the view as 0.9.0 has made them.
earlier_view() {
    as_owner "DROP FUNCTION glocal_jsonb CASCADE;
        $(zcat "$REPO/tests/samples/2f4f4789/factory.sql.gz" | sed -n '/^CREATE FUNCTION/,/^\$\$;/p; /^CREATE VIEW/,/;/p')"
}

run_advice() { forward_all shared --json | jq -r 'select(.event == "warning") | .cause | sub(".* run: "; "") + ";"' | postgres_psql "$DB" shared; }

case_schemas() {
    fresh shared
    must 'an analyst has default grants' sql 'CREATE ROLE analyst; ALTER DEFAULT PRIVILEGES FOR ROLE glocal GRANT ALL ON TABLES TO analyst'
    put shared 1 3
    must 'the forward makes the table' forward_all shared
    must 'it gets row security' sql 'ALTER TABLE glocal_messages ENABLE ROW LEVEL SECURITY'
    check 'the view respects that' analyst_sees 0
    must 'the view is that of 0.9.0' earlier_view
    check 'the forward warns of it' exits_with 0 'ALTER VIEW public.glocal_json SET' forward_all shared
    check 'and leaves it unchanged' analyst_sees 3
    check 'the statements of the warnings run' run_advice
    check 'they protect the rows' analyst_sees 0
    check 'and parse more payloads' same "$(sql "SELECT glocal_jsonb('\xefbbbf3100')")" 1
    search_path
}

# connects URL [OPTION…]
connects() { on lone forward --stream transports --until-empty --update --database-password-file "$DB/password" --to "$@"; }

# is_refused PATTERN URL [OPTION…]
is_refused() {
    local status=0
    in_background forward lone forward --stream transports --database-password-file "$DB/password" --to "${@:2}"
    says "$1" || status=1
    stop_subscriber forward
    return "$status"
}

without_tls() {
    printf '%s\n' 'local all glocal scram-sha-256' 'hostnossl transports glocal 127.0.0.1/32 scram-sha-256' >>"$DB/data/pg_hba.conf"
    postgres_set "$DB" unix_socket_directories "$DB"
    must 'the server gets a socket' postgres_restart "$DB"
    put transports 1 3
    check 'a Unix socket works' connects "postgresql://glocal@/transports?host=$DB&port=$(postgres_port "$DB")"
    put transports 4 5
    check 'plain text works on loopback' connects "$(url)?sslmode=disable"
    check 'the rows have arrived' has_rows 5
    check 'a later ssl=true demands TLS, as in psql' exits_with 2 'needs --database-ca' connects "$(url)?sslmode=disable&ssl=true"
    check 'a CA is not ignored in silence' exits_with 2 'use no TLS' connects "$(url)?sslmode=disable" --database-ca "$DB/ca.pem"
}

case_transports() {
    local own=$DB/data/pinned new=(openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
    fresh transports
    without_tls
    check "the system's CAs do not admit this server" is_refused 'no CA in|has no list of CAs' "$(url)?sslrootcert=system"
    check 'they always need the host check' exits_with 2 contradicts connects "$(url)?sslrootcert=system" --database-skip-host-check

    "${new[@]}" -x509 -subj /CN=127.0.0.1 -keyout "$own.key" -out "$own.crt" 2>/dev/null
    must "the server shows a certificate of plain 'openssl req -x509'" use_certificate "$own"
    check 'it can be pinned' connects "$(url)" --database-ca "$own.crt"
    check 'the flag does not admit it under another CA' is_refused 'certificate is refused' "$(url)" --database-ca "$DB/ca.pem" --database-skip-host-check

    "${new[@]}" -subj /CN=127.0.0.1 -keyout "$own.key" 2>/dev/null | openssl x509 -req -CA "$DB/ca.pem" -CAkey "$DB/ca.key" -out "$own.crt" 2>/dev/null
    must "the server shows one of plain 'openssl x509 -req'" use_certificate "$own"
    check 'that can be pinned, too' connects "$(url)" --database-ca "$own.crt"

    "${new[@]}" -x509 -subj /CN=other -CA "$DB/ca.pem" -CAkey "$DB/ca.key" -keyout "$own.key" -out "$own.crt" \
        -addext basicConstraints=CA:FALSE 2>/dev/null
    must 'the server shows one for another host' use_certificate "$own"
    check 'verify-ca still checks the host, and names the flag' is_refused 'add --database-skip-host-check' "$(url)?sslmode=verify-ca" --database-ca "$DB/ca.pem"
    check 'the flag admits it' connects "$(url)?sslmode=verify-ca" --database-ca "$DB/ca.pem" --database-skip-host-check

    postgres_set "$DB" ssl_max_protocol_version TLSv1.2
    must 'the server has its first certificate, and only TLS 1.2' use_certificate "$DB/data/server"
    check 'the error names the flag' is_refused 'needs --database-tls12' "$(url)" --database-ca "$DB/ca.pem"
    check 'the flag allows it' connects "$(url)" --database-ca "$DB/ca.pem" --database-tls12
    postgres_set "$DB" ssl_max_protocol_version ''
    must 'the server has TLS 1.3 again' postgres_restart "$DB"
}
