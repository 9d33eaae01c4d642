#!/usr/bin/env bash
# A fabric outlives its machines. Each case is a script in run/tests/recovery, and gets a fabric of its own.
#
# tier: complete
# needs: jq ip namespaces mosquitto faketime
# options: --only hub,revocations
# priority: 20
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

CASES_DIR=$REPO/run/tests/recovery

# Prints the name of each case, and the first line of its comment.
cases() {
    local file
    for file in "$CASES_DIR"/*.sh; do printf '  %-10s %s\n' "$(basename "$file" .sh)" "$(sed -n '2s/^# //p' "$file")"; done
}

usage() { printf 'usage: run/tests/recovery_test.sh [--only CASE,…]\n\n%s\n' "$(cases)"; }

case $#:${1:-} in
    0:) mapfile -t CHOSEN < <(cases | awk '{ print $1 }') ;;
    2:--only) IFS=, read -ra CHOSEN <<<"$2" ;;
    1:-h | 1:--help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
for name in "${CHOSEN[@]:-}"; do
    [ -f "$CASES_DIR/$name.sh" ] || die "there is no case '$name'" 'run/tests/recovery_test.sh --help lists them'
done

FAILED_CASES=()
for name in "${CHOSEN[@]}"; do
    say "── $name"
    MESH_BIN=$MESH_BIN "$CASES_DIR/$name.sh" || FAILED_CASES+=("$name")
done
say "cases: $((${#CHOSEN[@]} - ${#FAILED_CASES[@]})) passed, ${#FAILED_CASES[@]} failed ${FAILED_CASES[*]}"
exit "${#FAILED_CASES[@]}"
