#!/usr/bin/env bash
# Messages that are sealed end to end, with the commands, a broker and its controller.
#
# tier: complete
# needs: jq
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

temporary_hosts sealed-messages
RUN=$MESH_DIR/run
WAIT=$(patience 10)

must 'the controller starts' start_controller acme beta
for agent in acme/hq/alice acme/hq/anna acme/hq/carol beta/hq/bob; do
    must "$agent joins" join_agent "$agent" "${agent##*/}"
done
for agent in alice anna; do cp "$(joined "$agent" cert)" "$RUN/$agent.pem"; done

prints() { same "$("${@:2}")" "$1"; }

# warns NAME PATTERN
warns() { eventually 10 grep -E -- "$2" "$RUN/$1.err"; }

# ── Publishing

must 'anna subscribes' listen opened anna sub 'orders.>' --open --json
must 'carol subscribes without a key' listen watched carol sub 'orders.>'
must 'alice seals a file' on alice seal orders.new --to hq/anna <<<'one tea'
cp "$RUN/step.out" "$RUN/tea"

publishes_all() {
    on alice pub orders.new 'in clear' &&
        on alice pub orders.new 'for carol' --to hq/carol &&
        on carol pub orders.cancel --file "$RUN/tea" &&
        on carol pub orders.new --file "$RUN/tea" --count 2 &&
        on alice pub orders.new 'one coffee' --to hq/anna --to hq/carol &&
        eventually 10 received_lines opened 2 && eventually 10 received_lines watched 6
}

must 'messages are published' publishes_all
check 'the recipient gets each of its messages once, with the signer as its sender' \
    prints $'hq/alice acme/hq/alice one tea\n\nhq/alice acme/hq/alice one coffee' jq -r '"\(.sender) \(.signed_by) \(.payload)"' "$RUN/opened.out"
check 'a clear message is refused and counted' warns opened 'not sealed \(1 refused'
check 'a message for another recipient is refused' warns opened 'for other recipients'
check 'an envelope on another subject is refused' warns opened "'orders.cancel' is refused: .* another subject"
check 'a replay is refused' warns opened 'already opened \(4 refused'
check 'other subscribers see only the clear message' prints 'orders.new in clear' grep -E 'in clear|for carol|one tea|one coffee' "$RUN/watched.out"
head -c 2097152 /dev/zero >"$RUN/large"
check 'a payload without room for its seal is refused' fails_with 'with its seal of' on alice pub orders.new --file "$RUN/large" --to hq/anna

# ── Requests

# shellcheck disable=SC2016 # the responder's shell expands it
must 'anna answers alice' listen door anna reply door --open --from "$RUN/alice.pem" --command 'echo "$GLOCAL_SENDER may $(cat)"'
must 'carol answers, too' listen impostor carol reply door 'go away'
check 'only the sealed reply counts' prints 'hq/alice may enter' on alice request door enter --to hq/anna --raw --timeout "$WAIT"
check 'a clear reply is no answer' \
    eventually 20 fails_with 'reply is refused: it is not sealed' on carol request door enter --to hq/anna --timeout 1
check 'the responder has refused the other sender' warns door 'sender is not accepted'

# ── Streams

must 'a queue is made' on alice stream create jobs --queue
stores_all() {
    on alice stream put jobs.new 'the canary' --to "$RUN/anna.pem" && on alice stream put jobs.new 'in clear' &&
        on alice stream put jobs.later 'the second canary' --to hq/anna --in 1h
}
must 'messages are stored' stores_all
must 'anna renews her certificate' on anna renew --force

stores_no_canary() { on carol stream get jobs >"$RUN/stored" && grep -F 'in clear' "$RUN/stored" && ! grep -F canary "$RUN/stored"; }

pulls_only_sealed() {
    ! on anna stream pull jobs --open --ack --count 2 --wait "${WAIT}s" >"$RUN/pulled" && prints '1 jobs.new the canary' cat "$RUN/pulled"
}

check 'the stream has only envelopes' stores_no_canary
check 'a stored message opens after a renewal' prints '1 jobs.new the canary' on anna stream get jobs 1 --open --signed-by "$RUN/alice.pem"
check 'a schedule is sealed for its target' prints '3 jobs.later the second canary' on anna stream get jobs 3 --open
check 'an incomplete listing fails' fails_with '1 message could not be opened' on anna stream get jobs --open
check 'a worker gets the sealed message, and fails for the clear one' pulls_only_sealed
check 'the refused message stays in the queue' prints '2 jobs.new in clear' on anna stream get jobs --subject jobs.new

opens_with_earlier_key() {
    local earlier
    earlier=$(echo "$(dirname "$(joined anna key)")"/../.replaced/anna-*)
    prints 'one tea' on anna open --cert "$earlier/agent.pem" --key "$earlier/agent.key" <"$RUN/tea"
}
must 'anna joins again' join_agent acme/hq/anna anna
check 'her earlier key is kept, and opens its messages' opens_with_earlier_key
cp "$(joined anna cert)" "$RUN/anna.pem"

# ── Names

check 'an unknown name is refused' fails_with 'no valid certificate of hq/nobody' on alice pub orders.new secret --to hq/nobody
check 'the agents of another tenant are unknown' fails_with "no valid certificate of hq/anna in 'beta'" on bob pub orders.new secret --to hq/anna
must 'carol is revoked' on hq revoke --agent acme/hq/carol
check 'a revoked agent is no recipient' eventually 10 fails_with 'no valid certificate' on alice seal orders.new --to hq/carol </dev/null
stop_subscribers
stop_broker hq
check 'a name needs the controller' fails_with 'cannot reach the controller' on alice seal orders.new --to hq/anna </dev/null
check 'files need neither broker nor controller' prints offline on anna open < <(on alice seal notes --to "$RUN/anna.pem" <<<offline)
summary
