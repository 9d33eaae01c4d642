#!/usr/bin/env bash
# Lints the files of one language that git tracks or would add. Installs the pinned linters into folders that git ignores.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
HERE=tests/lint

usage() {
    cat <<'END'
usage: tests/lint/run.sh shell|python|javascript

  shell        shellcheck
  python       ruff, and outside tests/ also mypy --strict
  javascript   eslint, and for the broker's web page also tsc

A file belongs to a language by its extension or by its first line. The files in tests/lint/exempt.txt are left out.
END
}

# find_files EXTENSIONS INTERPRETERS: sets FILES. Both arguments are regular expressions.
find_files() {
    local extension="\\.($1)\$" interpreter="^#!.*[/ ]($2)( |\$)" listed file first
    # An assignment ends the script if git fails. An empty list would pass every linter.
    listed=$(git -c core.quotePath=false ls-files --cached --others --exclude-standard)
    FILES=()
    while IFS= read -r file; do
        [ -f "$file" ] || continue
        first=
        IFS= read -r -n 100 first <"$file" || true
        [[ $file =~ $extension || $first =~ $interpreter ]] || continue
        grep -qxF -- "$file" "$HERE/exempt.txt" || FILES+=("$file")
    done <<<"$listed"
    printf '%d files\n' "${#FILES[@]}"
}

lint_shell() {
    find_files 'sh|bash' 'sh|bash'
    shellcheck --external-sources -- "${FILES[@]}"
}

install_python() {
    cmp -s "$HERE/requirements.txt" "$HERE/.venv/installed" && return
    rm -rf "$HERE/.venv"
    python3 -m venv "$HERE/.venv"
    "$HERE/.venv/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile --requirement "$HERE/requirements.txt"
    cp "$HERE/requirements.txt" "$HERE/.venv/installed"
}

lint_python() {
    local file status=0
    find_files 'py|pyi' 'python3?'
    [ ${#FILES[@]} -gt 0 ] || return 0
    install_python
    "$HERE/.venv/bin/ruff" check --no-cache -- "${FILES[@]}" || status=1
    # One at a time, because programs in different folders may have the same name.
    for file in "${FILES[@]}"; do
        [[ $file != tests/* ]] || continue
        "$HERE/.venv/bin/mypy" --strict --ignore-missing-imports --follow-imports silent --cache-dir "$HERE/.venv/cache" "$file" || status=1
    done
    return "$status"
}

install_javascript() {
    cmp -s "$HERE/package-lock.json" "$HERE/node_modules/.installed" && return
    (cd "$HERE" && npm ci --silent --ignore-scripts)
    cp "$HERE/package-lock.json" "$HERE/node_modules/.installed"
}

lint_javascript() {
    find_files 'js|mjs|cjs' node
    install_javascript
    "$HERE/node_modules/.bin/eslint" --config "$HERE/eslint.config.js" --max-warnings 0 -- "${FILES[@]}"
    "$HERE/node_modules/.bin/tsc" --project "$HERE/tsconfig.json"
}

case $* in
    shell) lint_shell ;;
    python) lint_python ;;
    javascript) lint_javascript ;;
    -h | --help) usage ;;
    *) usage >&2 && exit 2 ;;
esac
