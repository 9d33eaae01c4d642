# Sums the series of one metric on a page of /metrics, for 'metric' in run/lib.sh. Variables: node, name, and labels, a
# list of LABEL=VALUE with spaces between them.
#
# A broker leaves out counters that are zero, so a misspelt name would look like a zero. But it declares all its metrics,
# and lists all its edges. This program fails for any name that the page shows to be wrong.

function refuse(what) {
    print node " has no " what >"/dev/stderr"
    exit 1
}

BEGIN {
    count = split(labels, pairs, " ")
    for (i = 1; i <= count; i++) {
        split(pairs[i], parts, "=")
        key[i] = parts[1]
        value[i] = parts[2]
    }
}

# A counter is also declared without its suffix, but has no series under that name.
$1 == "#" && $2 == "TYPE" {
    declared = $3
    if ($4 == "counter" && declared !~ /_total$/) declared = declared "_total"
    if (declared == name) is_declared = 1
}

/^#/ { next }

{
    split($0, head, /[{ ]/)
    is_of_metric = (head[1] == name)
    series += is_of_metric
    is_match = is_of_metric
    # A label begins after a brace or a comma.
    body = $0
    gsub(/[{,]/, "\n", body)
    for (i = 1; i <= count; i++) {
        if (is_of_metric && index(body, "\n" key[i] "=")) metric_has_key[i] = 1
        if (index(body, "\n" key[i] "=\"" value[i] "\"")) page_has_value[i] = 1
        else is_match = 0
    }
    if (is_match) sum += $NF
}

END {
    if (!is_declared) refuse("metric " name)
    for (i = 1; i <= count; i++) {
        # A metric without any series does not show its labels, so each label that brokers use passes.
        is_label = series ? metric_has_key[i] : key[i] ~ /^(access|broker|class|edge|from|kind|level|origin|outcome|peer|reason|result|site|state|tenant|transport)$/
        if (!is_label) refuse("label '" key[i] "' in " name)
        if (key[i] == "edge" && !page_has_value[i]) refuse("edge '" value[i] "'")
        if (key[i] == "class" && value[i] !~ /^(live|ctrl|tele|bulk)$/) refuse("class '" value[i] "'")
    }
    printf "%.0f\n", sum
}
