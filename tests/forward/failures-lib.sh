#!/usr/bin/env bash
# Cases of run/tests/forward_sql_test.sh: refused rows, sick databases, and the problems in 'status'. Sourced, never run.
# shellcheck disable=SC2034 # the helpers of that script read DB and READER

# problems STREAM: prints the level, reason and words of each.
problems() {
    # shellcheck disable=SC2016 # a variable of jq
    on lone status --json | jq -r --arg s "$1" '.problems[]? | select(.stream == $s) | "\(.level) \(.reason) \(.title). \(.cause)"'
}

has_problem() { exits_with 0 "$2" problems "$1"; }
has_no_problem() { local found && found=$(problems "$1") && same "$found" ''; }
has_dead() { same "$(on lone stream dead "$1" --consumer forward-sql --json | jq -r .seq | xargs)" "$2"; }

sick_database() {
    fresh sick
    own_table "; ALTER TABLE glocal_messages ADD n smallserial; SELECT setval('glocal_messages_n_seq', 32767)"
    put sick 1 20
    check 'an exhausted serial column ends the run' exits_with 1 'forwarded 0 messages, 20 refused and still pending' forward_all sick
    check 'no message is skipped' has_unfinished sick 20
    check 'status has the code' eventually 30 has_problem sick 'warning forward-stalled.*SQLSTATE 2200H'
    must 'a consumer has a small window' on lone stream create sick --consumer ordered --deliveries unlimited --ordered
    check 'its run ends, too' exits_with 1 ' 1 refused and still pending' forward_all sick --consumer ordered
    must 'the sequence starts again' sql 'ALTER SEQUENCE glocal_messages_n_seq RESTART'
    check 'then all arrive' exits_with 0 'forwarded 20 messages$' forward_all sick
    must 'the stream is deleted' on lone stream delete sick --yes
}

# The trigger of a user copies the member 'bar' into a column that needs a value.
table_with_trigger() {
    own_table "; CREATE TABLE pressures (bar numeric NOT NULL);
        CREATE FUNCTION copy_bar() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN INSERT INTO pressures VALUES ((glocal_jsonb(NEW.payload)->>''bar'')::numeric); RETURN NEW; END';
        CREATE TRIGGER copy_bar AFTER INSERT ON glocal_messages FOR EACH ROW EXECUTE FUNCTION copy_bar()"
}

odd_payload() {
    fresh odd
    table_with_trigger
    printf '%s\n' '{"bar":1}' '{"state":"boot"}' '{"bar":3}' | on lone stream put odd.new --lines >/dev/null
    check 'a payload that fails a trigger stops no other' exits_with 1 'forwarded 2 messages, 1 refusal$' forward_all odd
    check 'only that one is set aside' has_dead odd 2
    must 'the operator discards it' on lone stream delete odd --message 2 --yes
    check 'that ends the problem' eventually 30 has_no_problem odd
}

# The forward may only read, from a declared consumer.
new_device() {
    local READER=reader
    fresh devices
    on lone tenant show >"$RUN/acme.toml"
    printf '%s\n' '[[consumer]]' 'stream = "devices"' 'name = "forward-sql"' 'deliveries = "unlimited"' '[[rule]]' 'agent = "reader"' \
        'effect = "allow"' 'access = "read"' 'stream = "devices"' 'consumer = "forward-sql"' >>"$RUN/acme.toml"
    must 'the consumer is declared' on lone tenant apply "$RUN/acme.toml" --yes --wait
    must 'its reader joins' join_with "$(new_token lone --agent acme/hq/reader)" reader
    must 'the stream records senders' on lone stream create devices --sender --update
    own_table "; CREATE TABLE known (name text PRIMARY KEY); INSERT INTO known VALUES ('acme/hq/admin');
        ALTER TABLE glocal_messages ADD FOREIGN KEY (sender) REFERENCES known"
    seq 80 | on program stream put devices.new --lines >/dev/null
    start_forward devices
    check 'rows of an unknown device stay pending' eventually 60 has_problem devices 'warning forward-stalled.*23503'
    put devices 81 81
    check 'after a good row, they are set aside' eventually 60 has_problem devices 'warning forward-dead-letters.* 80 messages aside.*23503'
    check 'that does not fail the check' on lone status --check
    must 'the device becomes known' sql "INSERT INTO known VALUES ('acme/hq/program')"
    must 'one command sends them again' on lone stream redrive devices --consumer forward-sql
    check 'each arrives once' eventually 60 has_rows 81
    check 'the problem ends' eventually 30 has_no_problem devices
}

lost_messages() {
    fresh lost
    must 'the stream is short' on lone stream create lost --max-messages 23 --update --yes
    install -m 600 /dev/stdin "$RUN/wrong" <<<wrong
    in_background forward lone forward --stream lost --to "$(url)" --database-ca "$DB/ca.pem" --database-password-file "$RUN/wrong"
    check 'a wrong password is a problem from the first start' eventually 60 has_problem lost 'warning forward-stalled.*login \(SQLSTATE 28P01'
    postgres_stop "$DB"
    put lost 1 89
    check 'a loss is critical, with its cause' eventually 60 has_problem lost 'critical forward-missed.* lost 66 messages.*no working connection'
    cat "$DB/password" >"$RUN/wrong"
    must 'the database starts again' postgres_start "$DB"
    check 'the rest arrives' eventually 60 has_rows 23
    check 'the loss still fails the check' exits_with 1 'has lost' on lone status --check
    stop_subscribers
    must 'the stream is deleted' on lone stream delete lost --yes
}

case_failures() {
    sick_database
    odd_payload
    new_device
    lost_messages
}

# Moves the next transaction id beyond the limit. A replication slot keeps autovacuum from repairing that.
wrap_around() {
    local segment=$DB/data/pg_xact/07FE
    sql "SELECT pg_create_logical_replication_slot('old', 'pgoutput')" && postgres_stop "$DB" &&
        truncate -s 256K "$segment" && postgres_own "$segment" &&
        postgres_run pg_resetwal --next-transaction-id $((0x7FE << 20)) "$DB/data" && postgres_start "$DB"
}

case_stalls() {
    fresh quiet
    table_with_trigger
    on lone stream put quiet.new '{"state":"boot"}' >/dev/null
    in_background quiet lone forward --to "$(url)" "${FILES[@]}" --stream quiet
    must 'one bad payload is pending' eventually 60 has_problem quiet 23502

    local DB=$MESH_DIR/wrapped DATABASE=glocal
    local FILES=(--database-ca "$DB/ca.pem" --database-password-file "$DB/password")
    must 'a second server starts' postgres_create "$DB" 'wal_level = logical' 'autovacuum_naptime = 5s'
    must 'it gets a stream' on lone stream create wrapped
    must 'and a table' forward_all wrapped
    must 'its wraparound protection begins' wrap_around
    put wrapped 1 20
    start_forward wrapped
    check 'the stall becomes critical' eventually 240 has_problem wrapped 'critical forward-stalled.* 20 messages.*SQLSTATE 54000'
    check 'the bad payload, which has waited longer, does not' has_problem quiet '^warning forward-stalled'
    must 'autovacuum may repair the server' sql "SELECT pg_drop_replication_slot('old')"
    check 'all messages arrive' eventually 120 has_rows 20
    check 'the problem ends' eventually 30 has_no_problem wrapped
    stop_subscribers
    postgres_stop "$DB" immediate
}
