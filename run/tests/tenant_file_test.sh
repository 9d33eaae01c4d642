#!/usr/bin/env bash
# A tenant's file moves topics between streams at every site, under traffic and in a cut. With release 0.8.0, also at such a site and home.
#
# tier: complete
# needs: jq ip namespaces
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/recovery.sh"

usage() {
    cat <<'END'
usage: run/tests/tenant_file_test.sh

Needs root, for network namespaces. PREVIOUS_BIN names the program of 0.8.0, and adds a site and a home of that release.
END
}

case $* in
    '') ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
FILE=$RUN/acme.toml
SITES=(east ${PREVIOUS_BIN:+west})

previous() { MESH_BIN=$PREVIOUS_BIN "$@"; }

# write_file SUBJECTS SUBJECTS: those of the streams 'one' and 'two'.
write_file() { printf '[[stream]]\nname = "%s"\nsubjects = [%s]\nat_sites = true\nmax_bytes = "9 MiB"\n' one "$1" two "$2" >"$FILE"; }

# stores SITE SUBJECT STREAM: the site itself stores the subject in this stream.
stores() { same "$(on "${CLIENT_OF[$1]}" stream put "$2" probe --site "$1" --json | jq -r .stream)" "$3"; }

# send SITE [OPTION…]: stores numbers until the file 'sends' is gone. The first one that no stream takes ends it with an error.
send() {
    local number=0
    while [ -e "$RUN/sends" ]; do
        number=$((number + 1))
        say "$1-$number" | tee -a "$RUN/sent"
        sleep 0.005
    done | on "${CLIENT_OF[$1]}" stream put x --lines "${@:2}"
}
has_sent() { grep -q "^$1-20$" "$RUN/sent"; }
home_has_all() {
    { on hq stream get one --raw && on hq stream get two --raw; } >"$RUN/stored" && same "$(grep -cvxFf "$RUN/stored" "$RUN/sent")" 0
}

add_host hq
must 'hq starts' start_broker hq init --host "${ADDRESS_OF[hq]}" --tenant acme
for site in "${SITES[@]}"; do
    add_host "$site"
    join=(start_broker "$site" join "$(new_token hq --broker "$site/b1" --host "${ADDRESS_OF[$site]}" --site)")
    [ "$site" = east ] || join=(previous "${join[@]}")
    must "$site joins" "${join[@]}"
    add_client "acme/$site/${CLIENT_OF[$site]}"
done
write_file '"a", "x"' '"y"'
must 'the sites get two streams' eventually 30 on hq tenant apply "$FILE" --wait

say '── two streams swap subjects under traffic'
touch "$RUN/sends" "$RUN/sent"
# With --site, only the site's own streams count. A site of 0.8.0 changes one stream after the other, so it gets no such traffic.
send east --site east >/dev/null &
sender=$!
must 'east sends' eventually 20 has_sent east
for round in 1 2 3; do
    if [ "$round" = 2 ]; then write_file '"a", "x"' '"y"'; else write_file '"a", "y"' '"x"'; fi
    check "swap $round reaches each site" on hq tenant apply "$FILE" --yes --wait
done
rm "$RUN/sends"
if wait "$sender"; then pass 'a stream has taken each message'; else fail 'a stream has taken each message' ''; fi
for site in "${SITES[@]}"; do check "$site stores the subject in its new stream" stores "$site" x two; done
check "the home has all $(wc -l <"$RUN/sent") messages" eventually 30 home_has_all

say '── and in a cut, with a restart of the home'
cut_off "${SITES[@]}" press ${PREVIOUS_BIN:+pump}
write_file '"a", "x"' '"y"'
check 'the home makes the swap' on hq tenant apply "$FILE" --yes
stop_broker hq
must 'hq starts again' start_broker hq
reconnect
for site in "${SITES[@]}"; do
    check "$site follows" eventually 60 stores "$site" x one
    check 'with both streams' eventually 20 stores "$site" y two
done

if [ -n "${PREVIOUS_BIN:-}" ]; then
    say '── a home of 0.8.0'
    add_host old
    must 'it starts' previous start_broker old init --host "${ADDRESS_OF[old]}" --tenant acme
    write_file '"a"' '"x", "y"'
    sed -i '1i owner_only_replies = true' "$FILE"
    must 'it takes a file with rules' eventually 20 on old tenant apply "$FILE"
    write_file '"a", "x"' '"y"'
    check 'a subject moves to an earlier stream of the file' on old tenant apply "$FILE" --yes
    cp "$FILE" "$RUN/in-force.toml"
    for flag in --dry-run --yes; do
        write_file '"a", "y"' '"x"'
        check "$flag refuses a swap" fails_with 'two applies' on old tenant apply "$FILE" "$flag"
        printf '[[stream]]\nname = "new"\n[[stream]]\nname = "far"\nmirror = "one@nowhere"\n' >"$FILE"
        check "$flag refuses an unknown site" fails_with nowhere on old tenant apply "$FILE" "$flag"
    done
    check 'nothing is made' same "$(on old stream list --json | wc -l)" 2
    check 'or changed' on old tenant diff "$RUN/in-force.toml"
fi
summary
