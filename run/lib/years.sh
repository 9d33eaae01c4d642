#!/usr/bin/env bash
# The machines of the test of years. The test and the script that a failure prints both call these functions, so they do the same.
# Sourced, never run.
#
# All happens in namespaces that 'enter' makes, and ends with them. The working directory is in memory, and has for each HOST:
#   HOST/disk/glocal   the broker's directory, on a disk of its own
#   HOST/contexts      the contexts of its user
#   HOST/net           its network, with the default ports and one link to the test's own network, which is the router
#   HOST/clock         the error of its wall clock
YEARS=${BASH_SOURCE[0]%/*}/../../tests/years
declare -A NETWORK_OF=([hq]=10.85.1 [east]=10.85.2 [west]=10.85.3 [north]=10.85.4 [south]=10.85.5 [relay]=10.85.6 [sql]=10.85.7)

# enter COMMAND…: runs the command in new namespaces. A user who is not root needs one of users, too.
enter() {
    local options=(--net --mount --ipc --pid --fork --kill-child --mount-proc)
    unshare "${options[@]}" true 2>/dev/null || options+=(--map-root-user)
    # The shell stays as process 1, which collects the brokers that have ended.
    PATH=$PATH:/usr/sbin:/sbin YEARS_ENTERED=1 unshare "${options[@]}" bash -c '"$@"; exit' _ "$@"
}

# probe: succeeds if this machine allows all that the test needs.
probe() {
    enter sh -c 'ip link add one type veth peer name two && ip rule add iif one blackhole && mount -t tmpfs none /tmp &&
        unshare --map-user=nobody true'
}

# make_machines DIRECTORY: makes the machines there.
make_machines() {
    local host
    mount -t tmpfs none "$1"
    cd "$1" || return
    cc -O2 -shared -fPIC -o clock.so "$YEARS/clock.c" -ldl
    truncate -s 8 skipped epoch
    echo 1 >/proc/sys/net/ipv4/ip_forward
    for host in "${!NETWORK_OF[@]}"; do add_host "$host" "${NETWORK_OF[$host]}"; done
}

add_host() {
    mkdir -p "$1/disk"
    mount -t tmpfs -o size=256m none "$1/disk"
    truncate -s 8 "$1/clock"
    touch "$1/net"
    unshare "--net=$1/net" true
    ip -batch - <<<"link add $1 type veth peer name uplink netns $PWD/$1/net
        address add $2.1/24 dev $1
        link set $1 up" || return
    nsenter "--net=$1/net" ip -batch - <<<"link set lo up
        address add $2.2/24 dev uplink
        link set uplink up
        route add default via $2.1"
}

# ── Commands

# exec_on HOST PROGRAM ARGUMENT…: runs a program with the network and the clock of a host, in place of this shell.
exec_on() {
    use_clock_of "$1"
    export HOME=$PWD/$1 GLOCAL_DIR=$PWD/$1/disk/glocal GLOCAL_CONFIG_DIR=$PWD/$1/contexts NO_COLOR=1
    export GLOCAL_OPS_LISTEN=${NETWORK_OF[$1]}.2:32080 GLOCAL_RUNTIME_THREADS=2 GLOCAL_BRIDGE_THREADS=1 GLOCAL_BRIDGE_GRACE_MS=8000
    exec nsenter "--net=$1/net" "${@:2}"
}

use_clock_of() {
    # LD_PRELOAD cannot have a space, but LD_LIBRARY_PATH can.
    export LD_LIBRARY_PATH=$PWD LD_PRELOAD=clock.so
    export YEARS_SKIPPED=$PWD/skipped YEARS_EPOCH=$PWD/epoch YEARS_ERROR=$PWD/$1/clock
}

# on HOST ARGUMENT…: runs glocal there.
on() { (exec_on "$1" "$MESH_BIN" "${@:2}"); }

# ── The database is on the router, and has the real time. The forward runs on the host 'sql'.

# run_postgres PROGRAM ARGUMENT…: PostgreSQL refuses to run as root, and a user namespace may have no other user to switch to.
run_postgres() (
    # shellcheck source=run/lib/postgres.sh
    source "$YEARS/../../run/lib/postgres.sh"
    LC_ALL=C exec unshare --map-user=nobody "$(postgres_bin)/$1" "${@:2}"
)

create_database() {
    local address=${NETWORK_OF[sql]}.1
    ip link set lo up
    run_postgres initdb --pgdata database --username postgres --no-sync --no-locale --encoding UTF8 --auth trust || return
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 36500 -subj /CN=database \
        -addext basicConstraints=critical,CA:FALSE -addext "subjectAltName=IP:$address" \
        -keyout database/server.key -out database/server.crt || return
    printf '%s\n' "listen_addresses = '127.0.0.1,$address'" "unix_socket_directories = ''" 'ssl = on' 'shared_buffers = 8MB' \
        'dynamic_shared_memory_type = mmap' >>database/postgresql.conf
    echo "hostssl all glocal ${NETWORK_OF[sql]}.2/32 scram-sha-256" >>database/pg_hba.conf
    (umask 077 && echo right >sql/password)
    start_database && query "CREATE ROLE glocal LOGIN PASSWORD 'right'; GRANT CREATE ON SCHEMA public TO glocal"
}

start_database() { run_postgres pg_ctl start --pgdata database --log database.log --wait --timeout 120 --silent; }
crash_database() { run_postgres pg_ctl stop --pgdata database --mode immediate --wait --timeout 120 --silent; }
query() { run_postgres psql 'postgresql://postgres@127.0.0.1/postgres?sslmode=disable' -XqAt --command "$1"; }
end_database_sessions() { query "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'glocal'"; }

start_forward() {
    (exec_on sql "$MESH_BIN" forward --stream readings --to "postgresql://glocal@${NETWORK_OF[sql]}.1/postgres" \
        --database-ca database/server.crt --database-password-file sql/password) >>forward.log 2>&1 &
}

# ── Faults

# cut_off HOST: its packets to and from other hosts vanish. Its devices still reach it.
cut_off() { rules add "$1"; }
reconnect() { rules del "$1"; }

rules() {
    # Two hosts that are cut off have the same rules between them, which their priorities keep apart.
    local host priority=10${NETWORK_OF[$2]##*.}
    for host in "${!NETWORK_OF[@]}"; do
        [ "$host" != "$2" ] || continue
        echo "rule $1 priority $priority iif $2 to ${NETWORK_OF[$host]}.2 blackhole"
        echo "rule $1 priority $priority iif $host to ${NETWORK_OF[$2]}.2 blackhole"
    done | ip -batch -
}

# kill_broker HOST: kills the processes in its network, and waits until they have ended.
kill_broker() {
    local process
    for process in /proc/[0-9]*; do
        [ "$process/ns/net" -ef "$1/net" ] || continue
        kill -KILL "${process#/proc/}"
        while [ -e "$process" ]; do sleep 0.01; done
    done
}

# lose_disk HOST: the machine dies, and an empty one takes its address. The log is kept.
lose_disk() {
    kill_broker "$1"
    cat "$1/disk/glocal/broker.log" >>"$1/earlier.log"
    rm -r "$1/disk/glocal"
}

fill_disk() { fallocate --length "$(($(stat --file-system --format '%a * %S' "$1/disk")))" "$1/disk/ballast"; }
free_disk() { rm "$1/disk/ballast"; }

# ── Time and devices. The test does these itself, so only its script calls them.

# clock start DATE | jump DATE [MONOTONIC_SECONDS_MAX] | leap SECONDS | pass SECONDS | set HOST SECONDS
clock() { PYTHONPATH=$YEARS/.. python3 -B -m years.clock "$@"; }

# mqtt pub|sub FOLDER HOST OPTION…: a device dials a broker. It has the right time.
mqtt() (
    use_clock_of hq
    exec "mosquitto_$1" -h "${NETWORK_OF[$3]}.2" -p 8883 -V 5 -q 1 \
        --cafile "$2/root.pem" --cert "$2/agent.pem" --key "$2/agent.key" "${@:4}"
)

# Each device in field/TENANT/SITE/NAME keeps taking its orders and publishing readings. Its file 'log' has the results.
run_devices() {
    local folder site name
    while sleep 0.2; do
        for folder in field/*/*/*; do
            [[ -e $folder/agent.pem && ! -e $folder/asleep ]] || continue
            IFS=/ read -r _ _ site name <<<"$folder"
            {
                mqtt sub "$folder" "$site" -i "$name" -c -t "orders/$site/$name" -E
                mqtt pub "$folder" "$site" -t "readings/$site/$name" -m "$site/$name/$EPOCHREALTIME"
            } >>"$folder/log" 2>&1 &
        done
        wait
    done
}
