#!/usr/bin/env bash
# Moves the wall clock of the hosts of lib/join.sh, with libfaketime. Their monotonic clocks stay right. Sourced, never run.
#
# An OFFSET counts from the real time, such as +15m or -400d. The functions replace HOST_VARIABLES, so a caller that declares it as local
# moves only the clock of its own commands.

# shift_clock OFFSET: processes that start from now on keep this offset.
shift_clock() { preload_faketime "FAKETIME=$1"; }

# Processes that start from now on follow set_clock. Without a cache, they all see each step at once.
share_clock() {
    set_clock +0
    preload_faketime "FAKETIME_TIMESTAMP_FILE=$MESH_DIR/run/clock" FAKETIME_NO_CACHE=1
}

# set_clock OFFSET: replaces the clock file atomically, because libfaketime cannot parse an empty file.
set_clock() {
    say "$1" >"$MESH_DIR/run/clock.new"
    mv "$MESH_DIR/run/clock.new" "$MESH_DIR/run/clock"
}

# preload_faketime VARIABLE=VALUE…
preload_faketime() {
    local library
    # The library's path depends on the machine, so faketime is asked for it. The option -m chooses the thread-safe library.
    library=$("$REPO/run/faketime.sh" -m -f +0 printenv LD_PRELOAD) || die 'libfaketime was not found' 'apt-get install faketime'
    # shellcheck disable=SC2034 # lib/join.sh uses it
    HOST_VARIABLES=("LD_PRELOAD=$library" FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 "$@")
}
