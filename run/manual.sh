#!/usr/bin/env bash
# Builds the manual as a book with search. Fails on a warning of mdBook, and on a dead link or anchor in the result.
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

usage() {
    cat <<'END'
usage: run/manual.sh

Writes the book to manual/ in Cargo's target directory. It needs Cargo, python3 and mdBook 0.5; MDBOOK names another program than 'mdbook'.
END
}

case $* in
    '') ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

MDBOOK=${MDBOOK:-mdbook}
INSTALL="install mdBook 0.5, for example with: cargo install --locked mdbook --version '^0.5'"
version=$("$MDBOOK" --version 2>/dev/null) || die "'$MDBOOK' is missing" "$INSTALL"
[[ $version == *' v0.5.'* ]] || die "the manual needs mdBook 0.5, and '$MDBOOK' is $version" "$INSTALL"

BOOK=$(realpath --canonicalize-missing "$TARGET_DIR/manual")

# In the book, the help of all commands replaces their index.
COMMANDS_PAGE=$(mktemp)
export COMMANDS_PAGE
trap 'rm -f "$COMMANDS_PAGE"' EXIT
cargo test --quiet --locked --manifest-path "$REPO/Cargo.toml" --workspace --lib the_reference_has_each_command >&2
[ -s "$COMMANDS_PAGE" ] || die 'the reference of commands was not written' 'see src/cli/help/reference.rs'

# mdBook only warns of a text such as <name>, which it takes for a tag and leaves out of the page.
if ! problems=$(MDBOOK_LOG=warn "$MDBOOK" build "$REPO/docs" --dest-dir "$BOOK" 2>&1) || [ -n "$problems" ]; then
    printf '%s\n' "$problems" >&2
    die 'mdBook has found mistakes in the manual'
fi
python3 "$REPO/run/manual/check_links.py" "$BOOK"
say "the manual begins at $BOOK/index.html"
