#!/usr/bin/env bash
# run/bench/figures.py writes the figures of a document's commands into its tables, and keeps the old figures after a broken run.
#
# tier: complete
# needs: python
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

WORK=$(mktemp -d "${TMPDIR:-/tmp}/glocal-figures.XXXXXX")
trap 'rm -rf "$WORK"' EXIT

# block COMMAND FIGURES
block() { printf '%s\n' 'Text.' '<!-- figures: large_flood -->' "\`$1\`" '' '| alone | beside |' '| --- | --- |' "$2" ''; }
figures() { "$REPO/run/bench/figures.py" --document "$WORK/page.md" --logs "$WORK/logs" "$@"; }
is_refused() { ! figures "$@"; }

MEASURES='echo a flood of 64 KiB stores 2689/s alone, and 2.5/s beside one small tenant'
SHORT_OF_GOAL="$MEASURES; echo goal rate 2 3 short; false"
BROKEN="$MEASURES; echo FAIL a message is lost"
OLD='| 1 | 1 |'
{ block "$SHORT_OF_GOAL" "$OLD" && block "$BROKEN" "$OLD" && block 'echo nothing' "$OLD"; } >"$WORK/page.md"
{ block "$SHORT_OF_GOAL" '| 2,689 | 2.5 |' && block "$BROKEN" "$OLD" && block 'echo nothing' "$OLD"; } >"$WORK/wanted.md"

check 'a missed goal is no fault' figures --only goal
check 'a failed check is one' is_refused --only FAIL
check 'so is an output without figures' is_refused --only nothing
check 'only the first block has new figures' diff "$WORK/page.md" "$WORK/wanted.md"
check "the README has the manual's figures" "$REPO/run/bench/headline.py" --check
summary
