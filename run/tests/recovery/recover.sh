#!/usr/bin/env bash
# 'fabric recover' repeats all changes since the backup, so that the apply after it changes nothing.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"

start_fabric --tenant old
PLAN=$(state_of hq)/fabric/plan.toml
say '# a comment of the operator' >>"$PLAN"
must 'the plan is applied' on hq fabric apply
must 'the backup' back_up hq

add_host b2
must 'a tenant is added' on hq fabric add tenant beta --regions hq,east --administrators hq/boss
must 'a broker joins' start_broker b2 join "$(new_token hq --broker east/b2 --host "${ADDRESS_OF[b2]}" --tenants beta)"
must 'a site is added' on hq fabric add site beta east/b2 --stream-bytes 2GiB
must 'an edge is added' on hq fabric add edge east/b2 east/b1 --tenants beta --metered
must 'a tenant is removed' on hq fabric remove tenant old --yes
must 'a site is removed' on hq fabric remove site acme west --yes
new_ca "$RUN/own" 'own CA'
must 'a tenant with its own CA is added' on hq fabric add tenant gamma --regions hq,west --ca "$RUN/own.pem"
sed -i -e 's/^max_payload = .*/max_payload = "3 MiB"/' -e '/^id = "acme"/a weight = 3\nbytes_per_s = "5 MiB"\nclass_weights = { bulk = 2 }\nmqtt = { backlog_messages = 7 }' \
    -e '/^id = "gamma"/a sealed_at = ["hq/broker", "west/b1"]' "$PLAN"
cat >>"$PLAN" <<'END'
[[rule]]
tenant = "acme"
agent = "press-*"
effect = "allow"
access = "write"
topic = "readings/{agent}/#"
[[grant]]
name = "prices"
from = "acme"
to = "beta"
access = "request"
filter = "prices.>"
END
must 'limits, a seal, a rule and a grant are applied' on hq fabric apply --yes --wait
add_client beta/east/thief

lose hq
must 'the hub is restored' restore hq
check 'recover waits for the start' fails_with 'start the controller first' on hq fabric recover
must 'the hub starts' start_broker hq
has_all_rules() { on hq fabric show "$(state_of hq)/bundle.glocal" --root "$(state_of hq)/fabric/root/root.pem" | grep beta; }
must 'the sites bring the newest rules' eventually 60 has_all_rules
check 'a client of a tenant that the plan lacks is revoked' on hq revoke --agent beta/east/thief
check 'other changes name the command' fails_with "'glocal fabric recover'" on hq fabric add tenant delta

recovers() { on hq fabric recover --json >"$RUN/recovered.json" && ! grep 'not arrived' "$RUN/recovered.json"; }
must 'recover has all tenants' eventually 60 recovers
check 'it names the broker to check' grep 'broker east/b2: its role' "$RUN/recovered.json"
cp "$PLAN" "$RUN/once.toml"
must 'it can be repeated' recovers
check 'with the same result' cmp "$PLAN" "$RUN/once.toml"
check 'comments stay' grep 'a comment of the operator' "$PLAN"
check 'the apply changes nothing' same "$(on hq fabric apply --yes --json | jq -c .differences)" '[]'
check 'the revocation has stayed' eventually 30 fails_with revoked on thief whoami
check 'other changes work again' on hq fabric add tenant delta --wait
check 'a further recover has no work' same "$(on hq fabric recover --json | jq -c .changes)" '[]'

summary
