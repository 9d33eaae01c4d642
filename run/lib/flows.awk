# Computes one figure from the logs of tests/support/flows.py, for run/lib/flows.sh. Variables: figure, tenant, ignored,
# from_ms, to_ms and now_ms.

function refuse(why) {
    print why >"/dev/stderr"
    exit 1
}

function note_pause(path, until_ms,    since_ms) {
    since_ms = (path in last_ms) ? last_ms[path] : from_ms
    if (until_ms - since_ms > pause_ms) pause_ms = until_ms - since_ms
    last_ms[path] = until_ms
}

# The last line of a running process may be incomplete.
$NF != "." { next }

{
    event = $1; at_ms = $2 + 0; is_own = ($3 == tenant); origin = $4; target = $5; bytes = $8
    path = FILENAME " " $6 " " target
    message = path " " $7
    is_in_interval = (at_ms >= from_ms && at_ms < to_ms)
    if (is_own) has_flow = 1
}

origin == ignored || target == ignored { next }

event == "flow" && is_own && at_ms < to_ms { paths[path] = 1 }

event == "sent" && is_own && is_in_interval { sent_ms[message] = at_ms }

# A duplicate counts for nothing.
event == "got" && !(message in got_ms) {
    got_ms[message] = at_ms
    if (!is_in_interval) next
    all_bytes += bytes
    if (!is_own) next
    own_bytes += bytes
    note_pause(path, at_ms)
}

END {
    if (to_ms <= from_ms) refuse("no interval is measured: call measure_flows first")
    if (!has_flow) refuse("the tenant '" tenant "' has no flow")
    for (path in paths) note_pause(path, to_ms)
    for (message in sent_ms) {
        published++
        if (!(message in got_ms)) missing++
        if (figure == "latencies") printf "%.0f\n", ((message in got_ms) ? got_ms[message] : now_ms) - sent_ms[message]
    }
    if (figure == "goodput") printf "%.0f\n", own_bytes * 8000 / (to_ms - from_ms)
    if (figure == "share") printf "%.1f\n", all_bytes ? 100 * own_bytes / all_bytes : 0
    if (figure == "published") printf "%d\n", published
    if (figure == "missing") printf "%d\n", missing
    if (figure == "pause") printf "%.0f\n", pause_ms
}
