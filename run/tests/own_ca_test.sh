#!/usr/bin/env bash
# For each subject that a corporate CA may write, 'pki verify --explain' and the broker's log name the right one.
# Without --short, a Vault server on loopback also runs the commands of docs/operate/own-ca.md.
#
# tier: complete
# needs: jq openssl
# options: --short
# release: skip
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() { say 'usage: run/tests/own_ca_test.sh [--short]    --short leaves out Vault'; }

case $* in
    '') IS_SHORT=false ;;
    --short) IS_SHORT=true ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
$IS_SHORT || type -P vault >/dev/null || die 'vault is missing' "'run/long.sh devices' installs it; or pass --short"
temporary_hosts own-ca
RUN=$MESH_DIR/run
FABRIC=$(state_of hq)/fabric

# issue CA SUBJECT: makes agent.pem, with the CA's certificate, and agent.key.
issue() {
    new_request "$RUN/agent" "$2"
    sign_request "$RUN/$1" "$RUN/agent"
    cat "$RUN/$1.pem" >>"$RUN/agent.pem"
}

explain() { on hq pki verify --explain "$RUN/agent.pem" --root "$FABRIC/root/root.pem" --bundle "$FABRIC/bundle/bundle.glocal"; }

# is_explained CA SUBJECT PATTERN
is_explained() {
    issue "$1" "$2"
    check "$2 from $1: --explain" fails_with "$3" explain
    check "$2 from $1: the log" logs hq "handshake refused.*$3" fails_with 'refused' on app whoami "${CONNECTION[@]}"
}

# vault_block NUMBER: runs this block of commands from the manual's section about Vault.
vault_block() {
    local commands
    commands=$(awk -v wanted="$1" '
        /^## / { in_section = ($0 == "## Vault") }
        /^```/ { in_block = ($0 == "```sh"); number += (in_section && in_block); next }
        in_section && in_block && number == wanted' "$REPO/docs/operate/own-ca.md")
    [ -n "$commands" ] && (cd "$RUN" && "${VAULT_ENV[@]}" bash -euo pipefail -c "$commands")
}

try_vault() {
    local address
    address=127.0.0.1:$(free_broker_port)
    VAULT_ENV=(env -i "PATH=$PATH" "HOME=$RUN" "VAULT_ADDR=http://$address" VAULT_TOKEN=test)
    "${VAULT_ENV[@]}" vault server -dev -dev-no-store-token -dev-root-token-id=test "-dev-listen-address=$address" >"$RUN/vault.err" 2>&1 &
    say "$!" >"$RUN/vault.sub"
    must 'Vault starts' eventually 60 has_said vault 'Development mode should NOT'
    must 'it gets a PKI engine' "${VAULT_ENV[@]}" vault secrets enable -max-lease-ttl=43800h pki
    must 'and a corporate CA' "${VAULT_ENV[@]}" vault write pki/root/generate/internal 'common_name=Acme Issuing CA' ou=Engineering ttl=43800h
    must "the manual's role is accepted" vault_block 1
    must 'the tenant gets this CA' on hq fabric add tenant acme --ca "$RUN/acme-ca.pem" --yes
    must 'Vault issues a certificate' vault_block 2
    check 'the broker admits it' eventually 20 connects_as acme/hq/press-7 app "${CONNECTION[@]}"
}

new_ca "$RUN/corporate" 'Corporate CA'
new_ca "$RUN/namesake" 'Corporate CA'
new_ca "$RUN/stranger" 'Corporate CA'
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=Intermediate -days 365 -CA "$RUN/corporate.pem" \
    -CAkey "$RUN/corporate.key" -keyout "$RUN/intermediate.key" -out "$RUN/intermediate.pem" 2>/dev/null
must 'hq starts' start_controller first
CONNECTION=(--server "127.0.0.1:$(node_key hq broker_port)" --root "$FABRIC/root/root.pem" --cert "$RUN/agent.pem" --key "$RUN/agent.key")
must 'acme has its own CA' on hq fabric add tenant acme --ca "$RUN/corporate.pem" --yes

issue stranger '/O=Acme Corp, Inc./CN=press'
check 'a stranger with the name of this CA is refused' logs hq cert-untrusted fails_with refused on app whoami "${CONNECTION[@]}"
check 'the log does not attribute it to the tenant' log_lacks hq "own CA of tenant"

is_explained corporate '/O=Acme Corp, Inc./OU=hq/CN=press' "subject 'O=acme, OU=hq, CN=<client name>'"
is_explained corporate '/O=acme/OU=Engineering/CN=press' "OU=Engineering is not a region.*subject 'O=acme, OU=hq, CN=press'"
is_explained corporate '/O=first/OU=hq/CN=press' "subject 'O=acme, OU=hq, CN=press'"
is_explained corporate '/DC=acme/CN=press' "subject 'O=acme, OU=hq, "
is_explained corporate '/O=acme/OU=hq/OU=Machines/CN=press' "more than one OU.*subject 'O=acme, OU=hq, "

must 'beta gets a CA with the same name' on hq fabric add tenant beta --ca "$RUN/namesake.pem" --yes
is_explained namesake '/O=Beta Ltd/CN=press' "subject 'O=beta, OU=hq, "

is_explained intermediate '/O=acme/OU=hq/CN=press' 'register the intermediate'
must 'the intermediate is registered' on hq fabric add tenant acme --ca "$RUN/intermediate.pem" --yes
check 'its client is admitted' eventually 20 connects_as acme/hq/press app "${CONNECTION[@]}"

issue corporate '/O=acme/OU=Research and Development/CN=press'
check '--explain says how a nameless client gets a name' grep "no name.*subject 'O=acme, OU=hq, CN=press'" <(explain)
issue corporate '/C=US/O=acme/OU=hq/CN=press'
check 'the advised subject is admitted' connects_as acme/hq/press app "${CONNECTION[@]}"

$IS_SHORT || try_vault
summary
