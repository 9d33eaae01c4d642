#!/usr/bin/env bash
# A tenant's file moves topics between streams at every site, under traffic and in a cut.
#
# tier: complete
# needs: jq ip namespaces
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/recovery.sh"

usage() {
    cat <<'END'
usage: run/tests/tenant_file_test.sh

Needs root, for network namespaces.
END
}

case $* in
    '') ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
FILE=$RUN/acme.toml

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
add_host east
must 'east joins' start_broker east join "$(new_token hq --broker east/b1 --host "${ADDRESS_OF[east]}" --site)"
add_client "acme/east/${CLIENT_OF[east]}"
write_file '"a", "x"' '"y"'
must 'the sites get two streams' eventually 30 on hq tenant apply "$FILE" --yes --wait

say '── two streams swap subjects under traffic'
touch "$RUN/sends" "$RUN/sent"
# With --site, only the site's own streams count.
send east --site east >/dev/null &
sender=$!
must 'east sends' eventually 20 has_sent east
for round in 1 2 3; do
    if [ "$round" = 2 ]; then write_file '"a", "x"' '"y"'; else write_file '"a", "y"' '"x"'; fi
    check "swap $round reaches each site" on hq tenant apply "$FILE" --yes --wait
done
rm "$RUN/sends"
if wait "$sender"; then pass 'a stream has taken each message'; else fail 'a stream has taken each message' ''; fi
check 'east stores the subject in its new stream' stores east x two
check "the home has all $(wc -l <"$RUN/sent") messages" eventually 30 home_has_all

say '── and in a cut, with a restart of the home'
cut_off east press
write_file '"a", "x"' '"y"'
check 'the home makes the swap' on hq tenant apply "$FILE" --yes
stop_broker hq
must 'hq starts again' start_broker hq
reconnect
check 'east follows' eventually 60 stores east x one
check 'with both streams' eventually 20 stores east y two
summary
