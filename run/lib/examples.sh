#!/usr/bin/env bash
# Runs the agents in docs/examples. Sourced after lib.sh, never run.

CLIENTS=$REPO/tests/clients
# shellcheck disable=SC2034 # the tests use it
LANGUAGES=(rust python javascript)
"$CLIENTS/install.sh" python javascript
if [ -z "${AGENT_BIN:-}" ]; then
    # With these settings, the tests of the workspace have already built it.
    (cd "$REPO" && GLOCAL_GUARDS_BUILD=1 cargo build --quiet --locked --profile test --workspace --example agent)
    AGENT_BIN=$TARGET_DIR/debug/examples/agent
fi

# start_example LANGUAGE ROLE BROKER_PORT NATS_PORT ROOT CERTIFICATE KEY: starts it in the background. It ends like a subscriber with the
# name LANGUAGE-ROLE. A test may empty its output while it runs.
start_example() {
    local program port=$4 base=$MESH_DIR/run/$1-$2
    case $1 in
        rust) program=("$AGENT_BIN") port=$3 ;;
        python) program=("$CLIENTS/python/.venv/bin/python" "$REPO/docs/examples/agent.py") ;;
        javascript)
            # Node.js looks for libraries beside the program.
            [ -e "$MESH_DIR/agent.mjs" ] || cp "$REPO/docs/examples/agent.mjs" "$MESH_DIR"
            [ -e "$MESH_DIR/node_modules" ] || ln -s "$CLIENTS/javascript/node_modules" "$MESH_DIR"
            program=(node "$MESH_DIR/agent.mjs")
            ;;
    esac
    "${program[@]}" "$2" "tls://localhost:$port" "${@:5}" >>"$base.out" 2>"$base.err" &
    echo "$!" >"$base.sub"
}
