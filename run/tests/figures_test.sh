#!/usr/bin/env bash
# run/bench/figures.py writes the output of a document's commands into it, and keeps the old figures after a broken run.
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

WORK=$(mktemp -d "${TMPDIR:-/tmp}/glocal-figures.XXXXXX")
trap 'rm -rf "$WORK"' EXIT

# block COMMAND FIGURES
block() { printf '%s\n' 'Text.' '<!-- keep: ^rate -->' '```text' "\$ $1" "$2" '```'; }
figures() { "$REPO/run/bench/figures.py" --document "$WORK/page.md" --logs "$WORK/logs" "$@"; }
is_refused() { ! figures "$@"; }

SHORT_OF_GOAL='echo rate 2; echo goal rate 2 3 short; false'
BROKEN='echo rate 2; echo FAIL a message is lost'
{ block "$SHORT_OF_GOAL" 'rate 1' && block "$BROKEN" 'rate 1' && block 'echo nothing' 'rate 1'; } >"$WORK/page.md"
{ block "$SHORT_OF_GOAL" 'rate 2' && block "$BROKEN" 'rate 1' && block 'echo nothing' 'rate 1'; } >"$WORK/wanted.md"

check 'a missed goal is no fault' figures --only goal
check 'a failed check is one' is_refused --only FAIL
check 'so is an output without figures' is_refused --only nothing
check 'only the first block has new figures' diff "$WORK/page.md" "$WORK/wanted.md"
summary
