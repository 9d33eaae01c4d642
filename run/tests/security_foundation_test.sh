#!/usr/bin/env bash
# The fifteen checks of Cresco's script of this name: identity, signatures and trust. No broker runs.
#
# tier: default
# needs: openssl jq
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

need_tool openssl
temporary_hosts foundation
cd "$MESH_DIR"
# The intruder has a fabric of its own with the same names, so only the keys differ.
for fabric in trusted intruder; do
    must "the fabric '$fabric' is made" "$MESH_BIN" fabric apply "$REPO/mesh-configs/two-region/fabric.toml" --out "$fabric"
done
ROOT=$MESH_DIR/trusted/agents/tenantA/root.pem
ALICE=$MESH_DIR/trusted/agents/tenantA/alice@region-a
ANNA=$MESH_DIR/trusted/agents/tenantA/anna@region-b
INTRUDER=$MESH_DIR/intruder/agents/tenantA/alice@region-a
MESSAGE='open valve 7'

# as AGENT COMMAND…
as() { on user "${@:2}" --root "$ROOT" --cert "$1.pem" --key "$1.key"; }

# verify AGENT [OPTION…]: the decision of a broker of the trusted fabric.
verify() { on user pki verify "$1.pem" --root "$ROOT" --bundle "$MESH_DIR/trusted/bundle/bundle.glocal" "${@:2}"; }

principal() { verify "$1" --json | jq -r ".principal | $2"; }

# ── Identity

has() { same "$(principal "$ALICE" "$1")" "$2"; }

has_uid() { has .uid "$(openssl x509 -in "$ALICE.pem" -outform DER | sha256sum | cut -c 1-16)"; }

has_path() { same "$(as "$ALICE" seal valves.open --to "$ALICE.pem" </dev/null | as "$ALICE" open --json | jq -r .signed_by)" "$1"; }

# The names of an identity make a certificate with the same distinguished name, as OpenSSL reads it.
keeps_its_name() {
    local tenant region agent
    read -r tenant region agent < <(principal "$ALICE" '"\(.tenant) \(.region) \(.agent)"')
    on user pki issue --region-ca "$MESH_DIR/trusted/regions/$region" --tenant "$tenant" --agent "$agent" --out "$MESH_DIR/again" &&
        same "$(certificate "again/$agent@$region.pem" -subject)" "$(certificate "$ALICE.pem" -subject)" &&
        same "$(certificate "$ALICE.pem" -subject)" subject=O=tenantA,OU=region-a,CN=alice
}

check 'identity: the tenant' has .tenant tenantA
check 'identity: the region' has .region region-a
check 'identity: the agent' has .agent alice
check 'identity: the uid' has_uid
check 'identity: the agent path' has_path tenantA/region-a/alice
check 'identity: the distinguished name makes a round trip' keeps_its_name

# ── Signatures

# sign AGENT: prints the message, sealed for anna.
sign() { printf '%s' "$MESSAGE" | as "$1" seal valves.open --to "$ANNA.pem"; }

signs() { sign "$ALICE" >signed && same "$(head -c 8 signed)" GLOCALE1 && ! grep -aF "$MESSAGE" signed; }

verifies() { same "$(as "$ANNA" open valves.open --from "$ALICE.pem")" "$MESSAGE"; }

# The byte before the cipher's tag is the last one of the message.
changed() {
    head -c -17 signed
    tail -c 17 signed | head -c 1 | LC_ALL=C tr '\000-\377' '\001-\377\000'
    tail -c 16 signed
}

# The key of the intruder signs under the name of alice.
refuses_another_signer() { sign "$INTRUDER" | fails_with 'sender is not accepted' as "$ANNA" open --from "$ALICE.pem"; }

survives_base64() { base64 signed | base64 -d | verifies; }

check 'signature: a message is signed' signs
check 'signature: it is verified' verifies <signed
check 'signature: a changed message is refused' fails_with 'was changed' as "$ANNA" open < <(changed)
check 'signature: a wrong signer is refused' refuses_another_signer
check 'signature: it makes a round trip through base64' survives_base64

# ── Trust

chains() { verify "$ALICE" && openssl verify -CAfile "$ROOT" -untrusted "$ALICE.pem" "$ALICE.pem"; }

gives_its_identity() { same "$(as "$ANNA" open --json <signed | jq -r .signed_by)" tenantA/region-a/alice; }

gives_no_identity() {
    same "$(principal "$INTRUDER" .)" null && sign "$INTRUDER" >intruded &&
        fails_with 'no accepted CA' as "$ANNA" open --json <intruded &&
        same "$(as "$ANNA" open --json <intruded 2>/dev/null)" ''
}

check 'trust: a leaf chains to a trusted CA' chains
check 'trust: an intruder is refused' fails_with cert-untrusted verify "$INTRUDER"
check 'trust: a trusted leaf gives its identity' gives_its_identity
check 'trust: an untrusted leaf gives none' gives_no_identity
summary
