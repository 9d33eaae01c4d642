#!/usr/bin/env bash
# Enrolment, renewal and revocation at a controller, with good and bad input. Each part is a function 'part_<name>' with a new fabric.
#
# tier: complete
# needs: openssl curl jq
# options: --short
# priority: 130
# shellcheck disable=SC2317,SC2329 # parts are called by their names
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() {
    cat <<'END'
usage: run/tests/enrolment_test.sh [--short] [PART…]

Runs the named parts, or all of them. --short leaves out 'restore' and 'growth', and kills fewer processes.

  est              curl and openssl enrol and renew; bad requests are refused and logged; 50 keys race for one token
  tokens           glocal join with tokens that are used, expired, deleted or unknown, and with a broker that poses as the controller
  administrators   a tenant's administrators make tokens and revoke, only for their own tenant
  revocation       a revoked agent learns the reason, cannot renew, and joins again at once
  schedules        the schedules of revoked and replaced clients stop, and those of their successors run
  restore          a controller from a backup undoes no revocation and no other change
  own_ca           a tenant's own CA issues agents of this tenant, and nothing else
  reach            a broker serves only its tenants; commands name a broker that lacks a change, and tokens that end with a CA
  crashes          kill -9 of the joiner or the controller wastes no token
  growth           brokers, edges and tenants come and go while a stream is written
  reuse            a removed tenant's name is refused, or returns with its data, or starts without it
  exposure         a token argument, a proxy without a login, an omitted line, a linked plan and a restore expose and lose nothing
  opaque           the name of an opaque tenant stays at the controller
  adoption         a fabric of 'fabric apply --out' gets a controller

MESH_BIN names another binary than target/release/glocal; KEEP=1 keeps the logs.
END
}

PARTS=(est tokens administrators revocation schedules restore own_ca reach crashes growth reuse exposure opaque adoption)
# Times at which a joiner is killed, in sixths of a join's duration.
KILL_SIXTHS=(2 3 4 5 6)
# Numbers of used tokens at which the controller is killed.
KILL_USES=(1 3)

# ── Requests with curl ────────────────────────────────────────────────────────

# A request has a name. Its key, request, answer and certificate are in MESH_DIR/run/NAME.{key,csr,answer,pem}.
file_of() { printf '%s/run/%s' "$MESH_DIR" "$1"; }

# request NAME [SUBJECT [EXTENSION…]]
request() { new_request "$(file_of "$1")" "${@:2}"; }

# fetch NAME URL OPTION…: prints the status, or 000 without an answer. The pin of the last read_token identifies the controller.
fetch() {
    rm -f "$(file_of "$1").answer"
    curl --disable --silent --show-error --noproxy '*' --max-time "$CLIENT_SECONDS_MAX" --insecure --pinnedpubkey "sha256//$PIN" \
        --output "$(file_of "$1").answer" --write-out '%{http_code}' "${@:2}" || true
}

# post NAME OPERATION OPTION…
post() { fetch "$1" "$EST/$2" --header 'Content-Type: application/pkcs10' --data-binary "@$(file_of "$1").csr" "${@:3}"; }

# enrol NAME TOKEN
enrol() {
    read_token "$2"
    post "$1" simpleenroll --user "anybody:$SECRET"
}

# reenrol NAME [HOLDER]: sends the request NAME with the certificate of HOLDER, by default its own.
reenrol() { post "$1" simplereenroll --cert "$(file_of "${2:-$1}").pem" --key "$(file_of "${2:-$1}").key"; }

# Prints the certificates of an answer as PEM, each after lines with its subject and issuer.
certificates_in() { base64 --decode --ignore-garbage "$(file_of "$1").answer" | openssl pkcs7 -inform DER -print_certs; }

# Gets the CAs of the token's region into run/root.pem and run/ca.pem.
fetch_cas() {
    same "$(fetch cas "$EST/cacerts")" 200 || return 1
    certificates_in cas | awk -v root="$(file_of root.pem)" -v ca="$(file_of ca.pem)" '
        /^subject=/ { subject = substr($0, 9); next }
        /^issuer=/ { file = (substr($0, 8) == subject) ? root : ca; next }
        NF { print > file }'
    openssl verify -trusted "$(file_of root.pem)" "$(file_of ca.pem)"
}

# succeeds enrol|reenrol NAME …: the answer is a certificate. It becomes NAME.pem, with the region CA behind it.
succeeds() {
    local base
    base=$(file_of "$2")
    same "$("$@")" 200 || { cat "$base.answer" && return 1; }
    certificates_in "$2" | openssl x509 | cat - "$(file_of ca.pem)" >"$base.pem"
}

# is_refused COMMAND NAME …: the answer is an error of the client, with a text and without a certificate.
is_refused() {
    local status
    status=$("$@")
    say "status $status: $(head -c 300 "$(file_of "$2").answer")"
    [[ $status == 4?? ]] && grep -q '[a-z] [a-z]' "$(file_of "$2").answer"
}

enrolment_is_refused() { logs hq 'enrolment refused' is_refused "$@"; }
renewal_is_refused() { logs hq 'renewal refused' is_refused "$@"; }

# gets_nothing COMMAND NAME …: the controller refuses the request, or already the certificate in the handshake.
gets_nothing() {
    local status
    status=$("$@")
    say "status $status"
    [[ $status == 4?? || $status == 000 ]]
}

# fetch_bundle NAME: asks for a broker's bundle with the certificate NAME.
fetch_bundle() { fetch "$1" "https://$ADDRESS/glocal/v1/node" --cert "$(file_of "$1").pem" --key "$(file_of "$1").key"; }

# with_files NAME COMMAND…: runs a command of glocal at the controller's broker, with this certificate.
with_files() {
    "${@:2}" --server "127.0.0.1:$(node_key hq broker_port)" --root "$(file_of root.pem)" \
        --cert "$(file_of "$1").pem" --key "$(file_of "$1").key"
}

serial() { certificate "$1" -serial; }
public_key() { certificate "$1" -pubkey | sha256sum; }
subject() { certificate "$(file_of "$1").pem" -subject | sed 's/^subject=//' | tr , '\n' | sort | paste -sd ' '; }

differ() {
    say "'$1' should differ from '$2'"
    [ "$1" != "$2" ]
}

# lacks PATTERN COMMAND…: the command succeeds, and no line of its output matches.
lacks() {
    local printed
    printed=$("${@:2}") && ! grep -E -- "$1" <<<"$printed"
}

# has PATTERN COMMAND…
has() {
    local printed
    printed=$("${@:2}" 2>&1)
    say "should have '$1': $printed"
    grep -qE -- "$1" <<<"$printed"
}

# is_nowhere TEXT PATH…: neither the contents nor the names of the files have the text.
is_nowhere() {
    local status=0
    grep -rlF -D skip -- "$1" "${@:2}" || status=$?
    [ "$status" -eq 1 ] && ! find "${@:2}" | grep -F -- "$1"
}

# ── Parts ─────────────────────────────────────────────────────────────────────

part_est() {
    local token
    must 'the controller starts' start_controller acme beta
    token=$(agent_token acme/hq/curl)
    read_token "$token"
    must 'cacerts has the root and the region CA' eventually 20 fetch_cas

    request good
    check 'a request needs a Host' same "$(fetch cas "$EST/cacerts" --header 'Host:')" 400
    check 'an unknown transfer coding is refused' same "$(post good simpleenroll --header 'Transfer-Encoding: gzip, chunked')" 501
    check 'so is a content coding' same "$(post good simpleenroll --header 'Content-Encoding: gzip')" 415
    check 'curl enrols a key of openssl' succeeds enrol good "$token"
    check 'the broker admits this certificate' with_files good connects_as acme/hq/curl nobody
    check 'the certificate has the URL of the controller' has "https://$ADDRESS" certificate "$(file_of good.pem)" -ext authorityInfoAccess
    cp "$(file_of good.pem)" "$(file_of first.pem)"
    check 'the same key may ask again' succeeds enrol good "$token"
    check 'it gets the same certificate' cmp "$(file_of good.pem)" "$(file_of first.pem)"
    check 'the controller keeps no secret of a token' is_nowhere "$SECRET" "$(state_of hq)" "$(log_file hq)"

    est_renewals
    est_claims
    est_bad_requests "$token"
    est_race
}

est_renewals() {
    check 'curl renews' succeeds reenrol good
    check 'the renewal is a new certificate' differ "$(serial "$(file_of good.pem)")" "$(serial "$(file_of first.pem)")"
    check 'the broker admits it under the same names' with_files good connects_as acme/hq/curl nobody
    check 'curl verifies the controller by the root, too' curl --disable --silent --show-error --fail --noproxy '*' \
        --cacert "$(file_of root.pem)" "$EST/cacerts"
    request other
    check 'a renewal for another key is refused' renewal_is_refused reenrol other good
    check 'a renewal without a certificate is refused' renewal_is_refused post good simplereenroll
    check "an agent does not get a broker's bundle" logs hq refused gets_nothing fetch_bundle good

    openssl req -new -key "$(file_of good.key)" -subj /O=beta/OU=hq/CN=admin -outform DER | base64 >"$(file_of good.csr)"
    check 'a renewal that asks for other names is answered' succeeds reenrol good
    check 'it keeps the names' same "$(subject good)" 'CN=curl O=acme OU=hq'
}

# Only the public key of a request counts.
est_claims() {
    local claims=(/O=beta/OU=elsewhere/CN=claimed 'subjectAltName=DNS:claimed.example,URI:glocal://node/hq/claimed'
        'basicConstraints=critical,CA:TRUE' 'keyUsage=keyCertSign' 'extendedKeyUsage=serverAuth')
    request agent "${claims[@]}"
    check 'a request with names, hosts and CA flags is answered and logged' logs hq modest succeeds enrol agent "$(agent_token acme/hq/modest)"
    check 'the names are those of the token' same "$(subject agent)" 'CN=modest O=acme OU=hq'
    check 'the certificate has none of the claims' \
        lacks 'claimed|CA:TRUE|Certificate Sign|Server Authentication' certificate "$(file_of agent.pem)" -text

    request broker "${claims[@]}"
    check "the same request with a broker's token is answered" succeeds enrol broker "$(broker_token hq/second acme)"
    check "the broker's name and host are those of the token" \
        has 'glocal://node/hq/second.*127.0.0.1|127.0.0.1.*glocal://node/hq/second' certificate "$(file_of broker.pem)" -ext subjectAltName
    check "the broker's certificate has none of the claims" lacks 'claimed|CA:TRUE|Certificate Sign' certificate "$(file_of broker.pem)" -text
    check 'a broker gets its bundle' same "$(fetch_bundle broker)" 200
}

# est_bad_requests USED_TOKEN
est_bad_requests() {
    local token
    token=$(agent_token acme/hq/patient)
    read_token "$token"
    request fresh
    check 'a used token with another key is refused' enrolment_is_refused enrol fresh "$1"
    check 'a key that was certified under another token is refused' enrolment_is_refused enrol good "$token"
    check 'a request without a password is refused' enrolment_is_refused post fresh simpleenroll
    check 'a wrong password is refused' enrolment_is_refused post fresh simpleenroll --user anybody:wrong
    check "a token is refused under another region's path" enrolment_is_refused enrol fresh "${token/,hq,/,elsewhere,}"

    # The subject is signed, and the new one has the same length.
    base64 -d "$(file_of fresh.csr)" | LC_ALL=C sed s/unused/forged/ | base64 >"$(file_of forged.csr)"
    check 'a request with a wrong signature is refused' enrolment_is_refused enrol forged "$token"
    head -n 2 "$(file_of fresh.csr)" >"$(file_of cut.csr)"
    check 'a truncated request is refused' enrolment_is_refused enrol cut "$token"
    say 'not base64!' >"$(file_of text.csr)"
    check 'a body that is not base64 is refused' enrolment_is_refused enrol text "$token"
    : >"$(file_of empty.csr)"
    check 'an empty body is refused' enrolment_is_refused enrol empty "$token"
    head -c 2000000 /dev/zero | base64 >"$(file_of large.csr)"
    check 'a body of megabytes is refused' logs hq 'enrolment refused' gets_nothing enrol large "$token"
    check 'none of these has used the token' succeeds enrol fresh "$token"
}

est_race() {
    local number token statuses winner bases=()
    for number in {1..50}; do
        bases+=("$(file_of "racer-$number")")
        new_request "${bases[-1]}"
    done
    token=$(agent_token acme/hq/winner)
    statuses=$(enrol_all "$token" 50 "${bases[@]}") || true
    check 'of 50 keys that race for one token, one wins' same "$(grep -c '^200 ' <<<"$statuses")" 1
    check 'the other 49 are refused' same "$(grep -c '^4.. ' <<<"$statuses")" 49
    winner=$(sed -n 's|^200 .*/||p' <<<"$statuses")
    check 'the token stays with the winner' succeeds enrol "$winner" "$token"

    for number in {1..10}; do new_request "${bases[number]}"; done
    statuses=$(enrol_all "$(agent_token 'acme/hq/press-*' --uses 3)" 10 "${bases[@]:1:10}") || true
    check 'of 10 keys that race for three uses, three win' same "$(grep -c '^200 ' <<<"$statuses")" 3
    check 'they get different names' same "$(
        sed -n 's|^200 .*/||p' <<<"$statuses" | while read -r winner; do certificates_in "$winner"; done |
            grep -oE 'CN ?= ?press-[^, ]+' | sort -u | wc -l
    )" 3
}

# join_is_refused PATTERN TOKEN [HOST]
join_is_refused() { logs hq 'enrolment refused' fails_with "$1" on "${3:-late}" join "$2"; }

is_past() { [ "$(now_ms)" -gt "$1" ]; }

part_tokens() {
    local token short over made
    must 'the controller starts' start_controller acme
    short=$(agent_token acme/hq/slow --ttl 1s)
    over=$(($(now_ms) + 2000))

    token=$(agent_token acme/hq/press)
    check 'join reads a token from standard input' join_with - press <<<"$token"
    check 'a join can be repeated' join_with "$token" press
    check 'the agent connects' connects_as acme/hq/press press
    check 'a used token is refused, with the time and the address of the use' \
        join_is_refused '[0-9]:[0-9]{2}.*127\.0\.0\.1|127\.0\.0\.1.*[0-9]:[0-9]{2}' "$token"
    check 'an unknown token is refused' join_is_refused token "${token%,*},$(openssl rand -hex 16)"
    wait_for 5 is_past "$over"
    check 'an expired token is refused' join_is_refused expired "$short"
    made=$(agent_token acme/hq/gone --json)
    check 'token list shows an open token' has "$(jq -r .id <<<"$made")" on hq token list
    check 'token list shows no secret' lacks "$(jq -r .secret <<<"$made")" on hq token list --json
    check 'a token is deleted' on hq token delete "$(jq -r .id <<<"$made")"
    check 'a deleted token is refused' join_is_refused token "$(jq -r .token <<<"$made")"
    check 'refused joins leave no context' same "$(on late context list --json 2>/dev/null)" ''
    check 'no token lasts longer than 30 days' has 'error: .*30' agent_token acme/hq/lasting --ttl 31d
    check 'no token is made for an unknown tenant' has 'error: .*nobody' agent_token nobody/hq/press
    check 'a truncated token is explained' has 'error: .*token' on late join "${token%,*,*}"
    tokens_with_impostor
}

# A broker has a certificate of the fabric for the controller's host. Only the pin tells them apart.
tokens_with_impostor() {
    local token port state output=$MESH_DIR/run/impostor.out
    must 'a broker enrols' on b1 join "$(broker_token plant/b1 acme)" --no-start
    state=$(state_of b1)
    port=$(free_ports 1)
    # The server ends with its input, and a FIFO that it has open for writing never ends.
    mkfifo "$MESH_DIR/run/silence"
    openssl s_server -accept "127.0.0.1:$port" -cert "$state/node.pem" -cert_chain "$state/node.pem" -key "$state/node.key" \
        <>"$MESH_DIR/run/silence" >"$output" 2>&1 &
    say "$!" >"$MESH_DIR/run/impostor.sub"
    must 'the impostor listens' wait_for 10 grep -q ACCEPT "$output"

    token=$(agent_token acme/hq/careful)
    read_token "$token"
    check 'join refuses a broker that poses as the controller' fails_with key on careful join "${token/$ADDRESS/127.0.0.1:$port}"
    check 'the impostor has seen the handshake fail' wait_for 5 grep -q ERROR "$output"
    check 'it has seen no request' lacks 'HTTP/|[Aa]uthorization' cat "$output"
    check 'the token still works at the controller' join_with "$token" careful
}

# boss_is_refused ARGUMENT…: a command of the administrator of beta.
boss_is_refused() { logs hq refused fails_with . on boss "$@"; }

part_administrators() {
    local foreign token open
    must 'the controller starts' start_controller acme
    must 'a tenant with administrators is added' on hq fabric add tenant beta --regions hq --administrators hq/boss,hq/deputy
    must 'an administrator joins' join_agent beta/hq/boss boss
    must 'an agent of acme joins' join_agent acme/hq/press press
    foreign=$(agent_token acme/hq/foreign --json)

    token=$(new_token boss --agent beta/hq/worker) || true
    check "an agent joins with an administrator's token" join_with "$token" worker
    check 'it belongs to the tenant' connects_as beta/hq/worker worker
    check 'an administrator gets no token for another tenant' boss_is_refused token create --agent acme/hq/spy
    check 'an administrator gets no token for an administrator' boss_is_refused token create --agent beta/hq/deputy
    check 'an administrator gets no token for a broker' has 'error: ' on boss token create --broker hq/rogue --host 127.0.0.1 --tenants beta
    check 'another agent gets no token' logs hq refused fails_with administrator on worker token create --agent beta/hq/friend
    check 'none of these tokens exists' lacks 'spy|deputy|rogue|friend' on hq token list --json

    open=$(new_token boss --agent beta/hq/pending) || true
    check "an administrator sees the tenant's tokens" has pending on boss token list
    check 'an administrator sees no token of another tenant' lacks foreign on boss token list --json
    check 'an administrator deletes no token of another tenant' boss_is_refused token delete "$(jq -r .id <<<"$foreign")"
    check 'this token still works' join_with "$(jq -r .token <<<"$foreign")" foreign
    check 'an administrator revokes no agent of another tenant' fails_with only on boss revoke --agent acme/hq/press
    check 'this agent still connects' connects_as acme/hq/press press

    must 'an agent joins that will stay' join_with "$(new_token boss --agent beta/hq/planted)" planted
    check 'an administrator revokes an agent of the tenant' on boss revoke --agent beta/hq/worker
    check 'this agent is refused' eventually 10 fails_with revoked on worker whoami
    check "the revocation of an administrator lists the agents of the administrator's tokens" has planted on hq revoke --agent beta/hq/boss
    check "it deletes the administrator's open tokens" join_is_refused token "$open"
    check 'a revoked administrator gets no token' boss_is_refused token create --agent beta/hq/last
}

# renew_is_refused HOST [PATTERN]
renew_is_refused() { logs hq 'renewal refused' fails_with "${2:-revoked}" on "$1" renew --force; }

part_revocation() {
    local open before stolen
    must 'the controller starts' start_controller acme
    must 'a broker joins' join_broker plant/b1 acme
    must 'an agent joins' join_agent acme/plant/press press
    must 'another agent joins' join_agent acme/plant/lathe lathe
    cp "$(state_of hq)/fabric/plan.toml" "$(file_of old-plan.toml)"
    cp "$(joined press cert)" "$(file_of stolen.pem)"
    cp "$(joined press key)" "$(file_of stolen.key)"
    stolen=(--cert "$(file_of stolen.pem)" --key "$(file_of stolen.key)")
    before=$(serial "$(joined press cert)")
    check 'a young certificate is not renewed' on press renew
    check 'it has stayed' same "$(serial "$(joined press cert)")" "$before"
    check 'renew --force renews it' on press renew --force
    check 'it has changed' differ "$(serial "$(joined press cert)")" "$before"
    open=$(agent_token acme/plant/press)
    must 'the agent subscribes' listen press press sub orders

    check 'an agent is revoked' has 'revoked acme/plant/press' on hq revoke --agent acme/plant/press
    check "the revocation deletes the name's open tokens" join_is_refused token "$open"
    check 'the name joins again at once, with a new key' join_agent acme/plant/press successor
    check 'the new certificate is valid at once' connects_as acme/plant/press successor
    check 'the running client learns the reason' eventually 10 has revoked cat "$MESH_DIR/run/press.err"
    stop_subscriber press
    check 'a new connection learns the reason, and the broker logs it' logs b1 'refused.*revoked' fails_with revoked on press whoami
    check 'the certificate from before the renewal is revoked, too' fails_with revoked on press whoami "${stolen[@]}"
    check 'a revoked certificate is not renewed' renew_is_refused press
    check 'the new certificate is renewed' on successor renew --force
    check 'its renewal is valid' connects_as acme/plant/press successor
    check 'the revoked host joins again with a new token' join_agent acme/plant/press press
    check 'it connects again' connects_as acme/plant/press press
    check 'other agents are not affected' connects_as acme/plant/lathe lathe
    check 'the plan from before the revocation is applied' on hq fabric apply "$(file_of old-plan.toml)" --yes
    check 'the revocation stays in force' fails_with revoked on press whoami "${stolen[@]}"
}

status() { on hq status --state-dir "$(state_of hq)"; }

# The whole machine is lost, so only the neighbour knows the changes after the backup.
# schedule HOST NAME [OPTION…]: publishes to ticks.NAME each second.
schedule() { on "$1" stream put "ticks.$2" tick --every 1s --schedule "ticks-scheduled.$2" "${@:3}"; }
ticks_of() { on hq stream get ticks --subject "ticks.$1" --json | jq -s length; }
has_ticks() { [ "$(ticks_of "$1")" -ge "$2" ]; }

# only_ticks RUNNING STOPPED…: two runs of one schedule show that the others have had their turn.
only_ticks() {
    local name before
    before=$(for name in "${@:2}"; do ticks_of "$name"; done)
    eventually 30 has_ticks "$1" $(($(ticks_of "$1") + 2)) || return 1
    same "$(for name in "${@:2}"; do ticks_of "$name"; done)" "$before"
}

part_schedules() {
    local device=(--root devices/lathe/root.pem --cert devices/lathe/agent.pem --key devices/lathe/agent.key)
    must 'the controller starts' start_controller acme
    device+=(--server "127.0.0.1:$(node_key hq broker_port)")
    must 'a stream is created' on hq stream create ticks
    must 'an agent joins' join_agent acme/hq/press press
    printf 'name\nlathe\n' >"$(home_of hq)/list.csv"
    must 'a device is enrolled' on hq enrol acme/hq list.csv --out devices
    must 'the agent creates a schedule' schedule press revoked
    must 'and so does the device' schedule hq replaced "${device[@]}"
    check 'they run' eventually 30 has_ticks replaced 2

    must 'the agent is revoked' on hq revoke --agent acme/hq/press
    must 'the device is replaced' on hq enrol acme/hq list.csv --out devices --replace lathe
    must 'the name of the agent joins again' join_agent acme/hq/press successor
    must 'the successor creates a schedule' schedule successor new
    check 'only this schedule runs' only_ticks new revoked replaced
    check 'the others are listed as revoked' same "$(on hq stream schedules --json | jq -sc 'map(.revoked)')" '[true,true,false]'
}

part_restore() {
    local backup=$MESH_DIR/run/backup
    must 'the controller starts' start_controller acme
    must 'a broker joins' join_broker plant/b1 acme
    must 'a tenant is added' on hq fabric add tenant gone --regions hq,plant
    must 'its agent joins' join_agent gone/plant/leaver leaver
    must 'an agent of acme joins' join_agent acme/plant/press press
    must 'another agent of acme joins' join_agent acme/plant/lathe lathe
    check 'a new controller misses no streams' lacks 'are missing' status
    cp -a "$(state_of hq)/fabric" "$backup"
    must 'an agent is revoked' on hq revoke --agent acme/plant/lathe
    must 'another tenant is added' on hq fabric add tenant late --regions hq,plant
    must 'its agent joins' join_agent late/plant/newcomer newcomer
    must 'the first tenant is removed' on hq fabric remove tenant gone --yes
    must 'the broker has these changes' eventually 20 fails_with . on leaver whoami
    cp "$(state_of hq)/fabric/plan.toml" "$(file_of newest-plan.toml)"

    stop_broker hq
    rm -r "$(state_of hq)"
    mkdir "$(state_of hq)"
    cp -a "$backup" "$(state_of hq)/fabric"
    check 'a restored directory is not changed before the controller has started' \
        fails_with restored on hq fabric add tenant other --regions hq
    must 'init starts the controller from the backup' start_broker hq "${INIT[@]}"
    check 'status names a change that the backup lacks' eventually "$CONTROLLER_SECONDS_MAX" has 'tenant late' status
    check 'status warns that the streams are missing' has 'earlier streams of acme' status
    check 'the operator confirms that' on hq stream confirm
    check 'the warning has ended' lacks 'are missing' status
    check 'other changes are refused' fails_with lacks on hq fabric add tenant other --regions hq
    check 'the agent that was revoked after the backup is not renewed' renew_is_refused lathe 'revoked|section'
    check "the removed tenant's agent is not renewed" renew_is_refused leaver 'tenant|revoked|section'

    cp "$(file_of newest-plan.toml)" "$(state_of hq)/fabric/plan.toml"
    check 'an apply with the repeated changes repairs the directory' on hq fabric apply --yes
    check 'status is content' eventually 20 lacks 'tenant late' status
    check 'the revoked agent stays out' fails_with revoked on lathe whoami
    check 'it is still not renewed' renew_is_refused lathe
    check 'the removed tenant stays out' fails_with certificate on leaver whoami
    check 'an agent from before the backup renews' on press renew --force
    check 'an agent from after the backup renews' on newcomer renew --force
    check 'it connects' connects_as late/plant/newcomer newcomer
    check 'the removed tenant is added again' on hq fabric add tenant gone --regions hq,plant --fresh
    check 'its older certificates are revoked' eventually 20 fails_with revoked on leaver whoami
}

# own_leaf NAME SUBJECT [EXTENSION…]: a certificate from the CA of beta.
own_leaf() {
    request "$1" "$2"
    sign_request "$(file_of beta-ca)" "$(file_of "$1")" "${@:3}"
}

leaf_is_refused() { logs hq '(handshake|connection) refused' with_files "$1" fails_with "${2:-certificate}" on nobody whoami; }

# make_crl CA NAME: writes CA.crl, which revokes the certificate NAME.
make_crl() {
    local ca options
    ca=$(file_of "$1")
    : >"$ca.index"
    say 01 >"$ca.number"
    printf '[ca]\ndefault_ca = own\n[own]\ndatabase = %s\ncrlnumber = %s\n' "$ca.index" "$ca.number" >"$ca.cnf"
    options=(-config "$ca.cnf" -cert "$ca.pem" -keyfile "$ca.key" -md sha256)
    openssl ca "${options[@]}" -revoke "$(file_of "$2").pem" && openssl ca "${options[@]}" -gencrl -crldays 1 -out "$ca.crl"
}

part_own_ca() {
    local operator as_broker=('extendedKeyUsage=clientAuth,serverAuth' 'subjectAltName=URI:glocal://node/hq/broker,IP:127.0.0.1')
    must 'the controller starts' start_controller acme
    read_token "$(agent_token acme/hq/unused)"
    must 'cacerts answers' eventually 20 fetch_cas
    new_ca "$(file_of beta-ca)" 'beta CA'
    must 'a tenant with its own CA is added' on hq fabric add tenant beta --regions hq --ca "$(file_of beta-ca.pem)"

    own_leaf honest /O=beta/OU=hq/CN=honest
    own_leaf leaver /O=beta/OU=hq/CN=leaver
    check "the tenant's CA issues its agents" with_files honest connects_as beta/hq/honest nobody
    own_leaf foreign /O=acme/OU=hq/CN=admin
    check 'it issues no agent of another tenant' leaf_is_refused foreign
    operator=$(node_key hq tenant_id)
    must "the controller's configuration names the operator" test -n "$operator"
    own_leaf broker "/O=$operator/OU=hq/CN=broker" "${as_broker[@]}"
    check "it issues no broker under the operator's name" leaf_is_refused broker
    own_leaf own-broker /O=beta/OU=hq/CN=broker "${as_broker[@]}"
    check "it issues no broker under the tenant's name" leaf_is_refused own-broker
    check 'such a broker gets no bundle' logs hq refused gets_nothing fetch_bundle broker
    check "the controller renews no certificate of the tenant's CA" logs hq refused gets_nothing reenrol honest
    check "the controller does not turn the CA's agent of another tenant into a real one" logs hq refused gets_nothing reenrol foreign
    check 'the region CA issues no agent of this tenant' has 'error: ' agent_token beta/hq/other

    new_ca "$(file_of twin-ca)" 'beta CA'
    must 'openssl makes a CRL with another key' make_crl twin-ca honest
    check 'a CRL of another CA with the same name is refused' fails_with 'CRL|sign' on hq revoke --tenant beta --crl "$(file_of twin-ca.crl)"
    must 'openssl makes a CRL' make_crl beta-ca leaver
    check 'an agent connects before its revocation' with_files leaver connects_as beta/hq/leaver nobody
    check "the CRL of the tenant's CA is accepted" on hq revoke --tenant beta --crl "$(file_of beta-ca.crl)"
    check 'the agent in the CRL is refused, and learns the reason' leaf_is_refused leaver revoked
    check 'the other agent still connects' with_files honest connects_as beta/hq/honest nobody

    check 'the tenant is removed' on hq fabric remove tenant beta --yes
    check 'it is added with another CA' on hq fabric add tenant beta --regions hq --fresh --ca "$(file_of twin-ca.pem)"
    check 'a chain of the old CA is refused, although the broker has verified it before' leaf_is_refused honest
}

# field FILTER COMMAND…: prints a part of the command's JSON, also if the command fails.
field() { { "${@:2}" --json 2>/dev/null || true; } | jq -c "$1"; }

part_reach() {
    local plan token
    must 'the controller starts' start_controller acme beta
    plan=$(state_of hq)/fabric/plan.toml
    must 'a broker of beta joins' join_broker plant/b1 beta
    must 'a broker of acme joins in the same region' join_broker plant/x acme
    must 'an agent of beta joins' join_agent beta/plant/meter meter
    check 'it is sent only to the broker of its tenant' same "$(jq '.servers | length' "$(file_of meter.joined)")" 1
    check 'the other broker refuses it' fails_with 'certificate|tenant' on meter whoami --server "127.0.0.1:$(node_key x broker_port)"
    check "'fabric plan' lists each broker's tenants" same "$(field '[.nodes[].tenants]' on hq fabric plan "$plan")" '[["acme","beta"],["beta"],["acme"]]'
    check 'a wrong region gets the right ones' fails_with 'only hq, plant' on hq token create --agent acme/plnat/x
    check 'also for an administrator that revokes' fails_with 'only hq, plant' on hq revoke --agent acme/plnat/x --context admin

    cp "$plan" "$(file_of narrow.toml)"
    sed '/^name = "plant\/x"/,/^tenants/ s/^tenants.*//' "$plan" >"$(file_of wide.toml)"
    check 'a plan without the list is applied' on hq fabric apply "$(file_of wide.toml)" --yes --wait
    check 'the broker serves its whole region' on meter whoami --server "127.0.0.1:$(node_key x broker_port)"
    new_ca "$(file_of beta-ca)" 'own CA'
    must 'acme gets a CA of its own' on hq fabric add tenant acme --ca "$(file_of beta-ca.pem)" --administrators hq/thief --yes
    own_leaf thief /O=acme/OU=hq/CN=thief
    read_token "$(<"$MESH_DIR/run/x.token")"
    fetch thief "https://$ADDRESS/glocal/v1/tokens" --cert "$(file_of thief.pem)" --key "$(file_of thief.key)" \
        --data '{"agent": "acme/hq/planted-*", "uses": 5, "ttl_s": 3600}' >/dev/null
    token=$(jq -r .token "$(file_of thief.answer)")
    must 'an agent joins with a token of its administrator' join_with "$token" planted
    sed 's/^administrators = \["hq\/admin"/&, "hq\/thief"/' "$(file_of narrow.toml)" >"$(file_of without-ca.toml)"
    check 'the removal of the CA lists this agent' has 'enrolled.*acme/hq/planted-' on hq fabric apply "$(file_of without-ca.toml)" --yes --wait
    check 'the token has ended' fails_with 'has ended' on second join "$token"
    check 'with its list back, the broker has dropped the other tenant' \
        fails_with 'certificate|tenant' on meter whoami --server "127.0.0.1:$(node_key x broker_port)"

    stop_broker x
    check "'revoke --wait' fails, and names a broker that is out of reach" \
        fails_with 'acme/plant/a still connects at plant/x' on hq revoke --agent acme/plant/a --force --wait 1s
    check 'the same for an administrator' \
        fails_with 'acme/plant/b still connects at plant/x' on hq revoke --agent acme/plant/b --force --wait 1s --context admin
    check 'other changes fail with --wait, too' fails_with 'plant/x did not confirm' on hq fabric add tenant gamma --wait 1s
    must 'the broker starts again' start_broker x
    check "'fabric apply --wait' succeeds once it has the change" on hq fabric apply --wait
}

# Prints the number of certificates that have used a token.
uses() { compgen -G "$(state_of hq)/fabric/tokens/*/*.use" | wc -l; }
has_uses() { [ "$(uses)" -ge "$1" ]; }
has_key() { grep -rqs 'PRIVATE KEY' "$(home_of "$1")" "$(state_of "$1")"; }

# as_soon_as COMMAND…: polls without a pause, because the next step of a join follows within milliseconds.
as_soon_as() {
    local deadline=$((SECONDS + 60))
    until "$@"; do [ "$SECONDS" -lt "$deadline" ] || return 1; done
}

# kill_join HOST TOKEN COMMAND…: starts a join, and kills it when the command has ended.
kill_join() {
    local pid status=0
    exec_on "$1" join "$2" --no-start >>"$MESH_DIR/run/killed.out" 2>&1 </dev/null &
    pid=$!
    "${@:3}" || status=1
    kill -KILL "$pid" 2>/dev/null || true
    wait "$pid" 2>/dev/null || true
    return "$status"
}

# survives_kill HOST COMMAND…: the killed join of an agent is repeated with the same token.
survives_kill() {
    local token
    token=$(agent_token "acme/hq/$1") &&
        kill_join "$1" "$token" "${@:2}" &&
        join_with "$token" "$1" &&
        connects_as "acme/hq/$1" "$1"
}

part_crashes() {
    local token began took sixth pause count
    must 'the controller starts' start_controller acme
    token=$(agent_token acme/hq/timed)
    began=$(now_ms)
    must 'an agent joins' join_with "$token" timed
    took=$(($(now_ms) - began))

    check 'the joiner is killed when it has made its key, and joins with the same token' survives_kill keyed as_soon_as has_key keyed
    check 'the joiner is killed when the token is used, and joins with it' survives_kill used as_soon_as has_uses "$(($(uses) + 1))"
    for sixth in "${KILL_SIXTHS[@]}"; do
        printf -v pause '%d.%03d' "$((took * sixth / 6000))" "$((took * sixth / 6 % 1000))"
        check "the joiner is killed after $sixth/6 of a join's time, and joins with the same token" survives_kill "after-$sixth" sleep "$pause"
    done
    for count in "${KILL_USES[@]}"; do crash_controller "$count"; done

    token=$(broker_token plant/b1 acme)
    must "a broker's join is killed when the token is used" kill_join b1 "$token" as_soon_as has_uses "$(($(uses) + 1))"
    check 'the broker joins with the same token' start_broker b1 join "$token"
    check 'its edge comes up' eventually 20 has_edges_up b1 1
}

# crash_controller COUNT: five agents join at once, and the controller is killed when so many have used their tokens.
crash_controller() {
    local host before hosts=("rush-$1"-{1..5})
    local -A tokens=()
    for host in "${hosts[@]}"; do tokens[$host]=$(agent_token "acme/hq/$host"); done
    before=$(uses)
    for host in "${hosts[@]}"; do in_background "$host" "$host" join "${tokens[$host]}"; done
    must 'tokens are used' as_soon_as has_uses "$((before + $1))"
    stop_broker hq KILL
    must 'the controller starts after kill -9' start_broker hq
    for host in "${hosts[@]}"; do wait_for 90 not_alive "$MESH_DIR/run/$host.sub" || true; done
    stop_subscribers

    all_join() {
        for host in "${hosts[@]}"; do
            join_with "${tokens[$host]}" "$host" && connects_as "acme/hq/$host" "$host" || return 1
        done
    }
    check "the controller is killed after $1 of 5 simultaneous joins, and all join with their tokens" all_join
    check 'each token was used once' same "$(($(uses) - before))" 5
    check 'the restart has not made a used token valid again' join_is_refused used "${tokens[${hosts[0]}]}"
}

# changes BROKERS ARGUMENT…: a command at the controller names these brokers, as having the change or not yet.
changes() { same "$(on hq "${@:2}" --json | jq -r '.confirmed + .pending | sort | join(" ")')" "$1"; }

part_growth() {
    must 'the controller starts' start_controller acme
    must 'a stream is made' eventually 20 on hq stream create events
    start_writer hq
    must 'the stream is written' writer_goes_on

    check 'a second broker joins' join_broker plant/b1 acme
    check 'the stream goes on' writer_goes_on
    check 'a third broker joins behind the second' join_broker lab/b2 acme --via plant/b1
    check 'the controller has no edge to it' has_edges_up hq 1
    must 'an agent joins at the third broker' join_agent acme/lab/reader reader
    check 'it reaches the stream over two edges' eventually 20 on reader stream info events
    check 'an edge is added' changes 'hq/broker lab/b2 plant/b1' fabric add edge lab/b2 hq/broker --tenants acme
    check 'it comes up without a restart' eventually 20 has_edges_up b2 2

    cp "$(state_of hq)/fabric/plan.toml" "$(file_of without-beta.toml)"
    stop_broker b2
    check 'a command names a stopped broker as pending' \
        same "$(on hq fabric add tenant beta --regions hq,lab --json | jq '.pending | any(. == "lab/b2")')" true
    check "a broker's join can be repeated" start_broker b2 join "$(<"$MESH_DIR/run/b2.token")"
    must 'an agent of the new tenant joins' join_agent beta/lab/meter meter
    check 'the broker has fetched the change' eventually 20 connects_as beta/lab/meter meter
    growth_removals

    check 'the stream goes on' writer_goes_on
    stop_writer
    check 'no write has failed' same "$(<"$MESH_DIR/run/writer.err")" ''
    check 'the stream has every confirmed message' eventually 20 has_all_answered reader
}

growth_removals() {
    check 'an apply that removes a tenant needs --yes' fails_with --yes on hq fabric apply "$(file_of without-beta.toml)" </dev/null
    check 'the tenant is still there' connects_as beta/lab/meter meter
    check 'a tenant is removed' on hq fabric remove tenant beta --yes
    check 'its agent is refused' eventually 20 fails_with 'certificate|tenant' on meter whoami
    check 'the tenant is added again' on hq fabric add tenant beta --regions hq,lab --restore
    check 'its older certificates are revoked' eventually 20 fails_with revoked on meter whoami

    cp "$(state_of b1)/node.pem" "$(file_of b1.pem)"
    cp "$(state_of b1)/node.key" "$(file_of b1.key)"
    openssl req -new -key "$(file_of b1.key)" -subj /CN=unused -outform DER | base64 >"$(file_of b1.csr)"
    read_token "$(<"$MESH_DIR/run/b1.token")"
    check 'a broker gets its bundle' same "$(fetch_bundle b1)" 200
    check 'the broker is revoked' on hq revoke --broker plant/b1
    check 'its edges end' eventually 20 has_edges_up b2 1
    check 'it gets no bundle' logs hq refused gets_nothing fetch_bundle b1
    check 'it is not renewed' renewal_is_refused reenrol b1
    check 'the broker is removed' changes 'hq/broker lab/b2' fabric remove broker plant/b1 --yes
}

part_opaque() {
    local name=northwind id
    must 'the controller starts' start_controller acme
    must 'a broker joins' join_broker plant/b1 acme
    must 'an opaque tenant is added' on hq fabric add tenant $name --regions hq,plant --opaque --administrators plant/boss
    must 'its administrator joins' join_agent $name/plant/boss boss
    id=$(joined boss tenant)
    check 'its id is random' has '^t[a-z2-7]{26}$' say "$id"
    check 'fabric tenants shows the name beside the id' has "$id.*$name|$name.*$id" on hq fabric tenants
    check 'the controller accepts the id, too' join_agent "$id/hq/clerk" clerk
    check 'the administrator makes a token' join_with "$(new_token boss --agent "$id/plant/press")" press
    must 'a responder starts' listen echo clerk reply echo --echo
    check 'the agents talk across the edge' eventually 20 gets_echo press
    check 'they make a stream' eventually 20 on press stream create events
    check 'they store a message' on press stream put events.new stored
    check 'they renew' on press renew --force
    check 'the operator revokes by the name' on hq revoke --agent $name/plant/press

    # Everything that an operator of b1 or an agent can ask for.
    {
        on press whoami || true
        on press renew --force || true
        on boss token create --agent acme/plant/press || true
        on boss token list --json
        on boss tenant show
        on b1 status --state-dir "$(state_of b1)" --json
        http_get "$(node_key b1 ops_listen)" /metrics
        agent_token $name/plant/next 2>/dev/null
        certificate "$(joined boss cert)" -text
    } >"$(file_of answers)" 2>&1 || fail 'the commands answer' "$(tail "$(file_of answers)")"
    check 'the broker knows the id' has "$id" cat "$(log_file b1)"
    check "the controller's plan has the name" has $name cat "$(state_of hq)/fabric/plan.toml"
    check 'no file, log or answer outside the controller has the name' is_nowhere $name \
        "$(state_of b1)" "$(log_file b1)" "$MESH_DIR"/homes/{b1,boss,clerk,press} "$MESH_DIR"/run/{*.joined,echo.*,answers}
}

part_adoption() {
    local controller=${PLANNED[0]} leaf=$MESH_DIR/agents/tenantA/alice@region-a.pem key before
    must 'a fabric starts from a plan' start_planned_fabric
    must 'alice gets a context' planned_context alice tenantA/alice@region-a "${PLANNED[1]}"
    must 'anna gets a context' planned_context anna tenantA/anna@region-b "${PLANNED[2]}"
    must 'a stream is made' eventually 20 on alice stream create events
    must 'a message is stored' on alice stream put events.new before
    must 'a responder starts' listen echo anna reply echo --echo
    key=$(public_key "$leaf")
    before=$(serial "$leaf")
    on alice renew --force >/dev/null 2>&1 || true
    check 'a certificate without the URL of a controller is not renewed' same "$(serial "$leaf")" "$before"

    must 'the fabric is adopted' adopt_planned_fabric
    check 'its certificates have the URL of the controller' has https:// certificate "$leaf" -ext authorityInfoAccess
    check 'their keys have stayed' same "$(public_key "$leaf")" "$key"
    before=$(serial "$leaf")
    check 'an agent of the plan renews' on alice renew --force
    check 'its certificate has changed' differ "$(serial "$leaf")" "$before"
    check 'it reaches the responder that ran all the time' eventually 20 gets_echo alice
    check 'a new agent joins' join_with "$(new_token "$controller" --agent tenantA/region-a/carol)" carol
    check 'it reads the message from before' eventually 20 has '^before$' on carol stream get events --raw
    check 'the controller revokes an agent of the plan' on "$controller" revoke --agent tenantA/region-a/alice
    check "the agent's broker refuses it" eventually 20 fails_with revoked on alice whoami
}

part_reuse() {
    local plan
    add_beta() { on hq fabric add tenant beta --regions hq,plant --wait "$@" && join_agent "beta/hq/c$((++clients))" client; }
    reads() { same "$(on client kv get "$@")" old; }
    local clients=0
    must 'the controller starts' start_controller acme
    plan=$(state_of hq)/fabric/plan.toml
    must 'a broker joins' join_broker plant/b1 acme
    must 'a tenant is added' eventually 60 add_beta
    must 'it gets a site' on hq fabric add site beta plant/b1 --wait
    for site in home plant; do
        must "it has a bucket at $site" eventually 20 on client kv create secrets --site $site
        must 'with a value' on client kv put secrets key old --site $site
    done
    cp "$plan" "$(file_of with-beta.toml)"
    must 'it is removed' on hq fabric remove tenant beta --yes --wait
    check 'its name is refused, with both remedies' fails_with 'pass --restore.*--fresh' on hq fabric add tenant beta
    check 'also in a plan' fails_with 'restore beta or --fresh beta' on hq fabric apply "$(file_of with-beta.toml)" --yes
    check 'a token does not bring it back' fails_with 'no tenant' on hq token create --broker plant/b1 --tenants beta
    must 'a plan restores it' on hq fabric apply "$(file_of with-beta.toml)" --restore beta --wait
    must 'a client joins' join_agent beta/hq/returned client
    check 'its data is back at the home' eventually 20 reads secrets key
    check 'and at the site' eventually 20 reads secrets key --site plant

    must 'it is removed again' on hq fabric remove tenant beta --yes --wait
    must 'another organisation gets the name' add_beta --fresh
    must 'and later the same site' on hq fabric add site beta plant/b1 --wait
    for store in hq:home b1:plant; do
        check "${store#*:} waits" fails_with . on client kv get secrets key --site "${store#*:}" --timeout 2
        must 'the operator erases it' on "${store%:*}" stream erase beta --yes
        check 'it then serves the new tenant' eventually 20 on client kv create secrets --site "${store#*:}"
        check 'without the old value' fails_with . on client kv get secrets key --site "${store#*:}"
    done
}

# hides_token PID: the process runs, and its arguments have no token.
hides_token() { grep -aF '(hidden)' "/proc/$1/cmdline" | grep -av glocal1,; }

# nats_session HOST:PORT: prints the answer to a client's PING.
nats_session() {
    local socket
    exec {socket}<>"/dev/tcp/${1%:*}/${1##*:}"
    printf 'CONNECT {"verbose":false,"glocal_no_login":false}\r\nPING\r\n' >&"$socket"
    timeout "$CLIENT_SECONDS_MAX" head -n 2 <&"$socket" | tail -n 1 | tr -d '\r'
    exec {socket}>&-
}

part_exposure() {
    local plan kept token proxy
    must 'the controller starts' start_controller acme
    plan=$(state_of hq)/fabric/plan.toml kept=$(file_of kept.toml)

    mv "$plan" "$kept" && chmod 644 "$kept" && ln -s "$kept" "$plan"
    must 'a tenant is added to a linked plan' on hq fabric add tenant beta
    check 'the link stays' test -L "$plan"
    check 'its target has the tenant' grep beta "$kept"
    check 'and keeps its mode' same "$(stat -c %a "$kept")" 644

    token=$(agent_token acme/hq/app)
    stop_broker hq
    in_background waiting app join "$token"
    check 'a token leaves the list of processes' eventually 5 hides_token "$(<"$(file_of waiting.sub)")"
    must 'the controller starts again' start_broker hq
    must 'the client joins with that token' on app join "$token"
    check 'join reads a token without an argument' on pasted join <<<"$(agent_token acme/hq/pasted)"

    check "a proxy without a login refuses the administrator's context" fails_with 'is an administrator' on hq proxy --listen 0
    must 'it takes an ordinary client' listen open app proxy --listen 0
    proxy=$(sed 's,nats://,,' "$(file_of open.ready)")
    check 'whose port works' same "$(nats_session "$proxy")" PONG
    must 'that client becomes an administrator' on hq fabric add tenant acme --administrators hq/app --yes --wait
    check 'the port then admits nobody' same "$(nats_session "$proxy")" "-ERR 'Authorization Violation'"

    for key in confine_sites owner_only_replies; do
        say "$key = true" >"$(file_of with.toml)"
        say 'unlisted = "allow"' >"$(file_of without.toml)"
        must "a tenant file sets $key" eventually 20 on hq tenant apply "$(file_of with.toml)" --yes
        check 'a file without that line is refused' fails_with "end $key" on hq tenant apply "$(file_of without.toml)" --yes
        check 'unless the flag is given' on hq tenant apply "$(file_of without.toml)" --yes --open-tenant acme
    done

    must 'the hub is backed up' on hq backup "$(file_of backups)" --key-file "$(file_of backup.key)"
    stop_broker hq
    rm -r "$(state_of hq)"
    must 'it is restored' on hq restore "$(file_of backups)" --key-file "$(file_of backup.key)"
    must 'it starts' start_broker hq
    check 'it can add a region' eventually 60 on hq token create --broker plant/b1 --tenants acme --port 4000 --nats-port 4002
}

WANTED=()
for argument in "$@"; do
    case $argument in
        --short)
            PARTS=(est tokens administrators revocation schedules own_ca reach crashes reuse exposure opaque adoption)
            KILL_SIXTHS=()
            KILL_USES=(1)
            ;;
        -h | --help) usage && exit 0 ;;
        *)
            declare -F "part_$argument" >/dev/null || { usage >&2 && exit 2; }
            WANTED+=("$argument")
            ;;
    esac
done
[ ${#WANTED[@]} -gt 0 ] || WANTED=("${PARTS[@]}")

need_tool openssl
need_tool curl
for part in "${WANTED[@]}"; do
    printf '\n-- %s\n' "$part"
    temporary_hosts enrolment
    "part_$part"
    end_hosts
done
trap - EXIT
summary
