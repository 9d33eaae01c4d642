#!/usr/bin/env bash
# Helpers for the cases of run/tests/recovery_test.sh that replace keys. Sourced, never run.
# shellcheck disable=SC2317 # check and must call the functions

# The roots' keys lie on no host.
OLD_ROOT_KEY=$MESH_DIR/root.key NEW_ROOT_KEY=$MESH_DIR/root-2.key
# shellcheck disable=SC2034 # the cases use it
REKEY_ROOT=(fabric rekey --root --root-key "$OLD_ROOT_KEY" --new-root-key "$NEW_ROOT_KEY")

take_root_key_away() { mv "$(state_of hq)/fabric/root/root.key" "$OLD_ROOT_KEY"; }

# keys_of HOST: the folder of its only context.
keys_of() { find "$(home_of "$1")/contexts/keys" -mindepth 1 -maxdepth 1 -name '[^.]*'; }

# has_roots HOST COUNT
has_roots() { same "$(grep -c 'BEGIN CERTIFICATE' "$(keys_of "$1")/root.pem")" "$2"; }

# behind_are NAME…: exactly these have not followed the rekey.
behind_are() { same "$(on hq fabric rekey --status --json | jq -r '[.behind[].name] | join(" ")')" "$*"; }

# has_epoch HOST NUMBER
has_epoch() { same "$(on "$1" status --json | jq .bundle.epoch)" "$2"; }

# renewal_is HOST RESULT [OPTION…]
renewal_is() { same "$(on "$1" renew --json "${@:3}" | jq -r .result)" "$2"; }

# warns HOST PATTERN: its status has such a warning.
warns() { { on "$1" status || true; } | grep -E -- "$2"; }

# no_warning HOST PATTERN: its broker answers, and has no such warning.
no_warning() { [ -n "$(on "$1" status --json | jq '.bundle // empty')" ] && ! warns "$@"; }

# forge BASE CA SUBJECT CONTROLLER: the thief of CA.key makes a key and a certificate that names the controller.
forge() {
    new_request "$1" "$3"
    sign_request "$2" "$1" extendedKeyUsage=clientAuth "authorityInfoAccess=1.3.6.1.5.5.7.48.12;URI:https://$4/.well-known/est/hq"
    cat "$2.pem" >>"$1.pem"
}
