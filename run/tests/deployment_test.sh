#!/usr/bin/env bash
# The manual's recipes for Compose and Kubernetes, with real brokers: their sites store while the hub is down, and the CronJob keeps
# an application's certificate valid after any token would have expired. The commands come from the manual and from the manifest.
# No container runs: a directory stands in for the secret, and a function for kubectl. tests/package/containers.sh tests the image.
#
# tier: complete
# needs: jq yq busybox faketime mosquitto_pub
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

temporary_hosts deployment
RUN=$MESH_DIR/run
SECRET=$RUN/secrets/glocal-worker
RENEWAL=$REPO/run/package/kubernetes-renewal.yaml
MQTT_PORT=$(free_ports 1)

# follow PAGE HOST START [OPTION…]: runs the page's glocal command that begins with START. Brokers are on this machine.
follow() {
    local line words
    line=$(grep -oP "glocal \\K$3[^)|\`]*" "$REPO/docs/operate/$1.md") || die "$1.md has no command 'glocal $3'"
    read -ra words < <(sed -E 's/--host \S+/--host 127.0.0.1/' <<<"$line")
    on "$2" "${words[@]}" "${@:4}"
}

# start_site PAGE HOST [OPTION…]
start_site() {
    local port token
    port=$(free_broker_port)
    token=$(follow "$1" hq 'token create --broker' --port "$port" --nats-port "$((port + 2))" "${@:3}") || return 1
    say "$token" >"$RUN/$2.token"
    start_broker "$2" join "$token" && eventually 20 has_edges_up "$2" 1 && eventually 20 follow "$1" hq 'stream create'
}

# The first certificate is due after 30 to 32 days, and expires after 45. The brokers keep their certificates, so the application can
# verify them by the real clock. The bundle must outlast the clock's jumps.
set_lifetimes() { sed -i -e '1i leaf_days = 45' -e '1i bundle_days = 365' "$(state_of hq)/fabric/plan.toml" && on hq fabric apply --wait; }

kubectl() {
    local file
    case $* in
        'create secret generic '*' --from-file='*) mkdir -p "$RUN/secrets" && cp -r "${5#*=}" "$RUN/secrets/$4" ;;
        'apply -f '*) test -f "$REPO/run/package/$3" ;;
        'patch secret '*' --patch-file '*)
            for file in $(jq -r '.data | keys[]' "$5"); do
                jq -r --arg file "$file" '.data[$file]' "$5" | base64 -d >"$RUN/secrets/$3/$file" || return 1
            done
            ;;
        *) die "this test does not know 'kubectl $*'" ;;
    esac
}

# Runs the indented blocks of the steps that give an application its identity.
create_identity() (
    local steps
    # shellcheck disable=SC2016 # the backticks are Markdown's
    steps=$(sed -n '/^   ```sh$/,/^   ```$/{/```/!p}' "$REPO/docs/operate/kubernetes.md")
    cd "$(home_of hq)" && eval "${steps//glocal /on hq }" && test -s "$SECRET/agent.key"
)

# run_container JSON: runs a container of the job in the directory that stands for its volume.
run_container() {
    local words
    mapfile -d '' words < <(jq -j --arg secret "$SECRET/" '(.command // .args)[] | gsub("/secret/"; $secret) + "\u0000"' <<<"$1")
    case $(jq -r .image <<<"$1") in
        */busybox:*) busybox "${words[@]}" ;;
        */glocal:*) on job "${words[@]}" ;;
        */kubectl:*) kubectl "${words[@]}" ;;
        *) die "this test does not know the image of $1" ;;
    esac
}

# Each run of the CronJob begins with an empty volume, and ends at the first container that fails.
run_job() (
    local volume container containers
    volume=$(home_of job)
    rm -rf "$volume" && mkdir "$volume" && cd "$volume" || return 1
    mapfile -t containers < <(yq -c 'select(.kind == "CronJob").spec.jobTemplate.spec.template.spec | .initContainers[], .containers[]' "$RENEWAL")
    [ ${#containers[@]} -gt 0 ] || return 1
    for container in "${containers[@]}"; do run_container "$container" || return 1; done
)

# publishes FOLDER TEXT: a new pod stores a message. Unlike a glocal command, its program cannot renew a certificate by itself.
publishes() {
    timeout "$CLIENT_SECONDS_MAX" mosquitto_pub -h 127.0.0.1 -p "$MQTT_PORT" -q 1 -t orders/new -m "$2" \
        --cafile "$1/root.pem" --cert "$1/agent.pem" --key "$1/agent.key"
}

is_refused() { ! publishes "$1" refused && eventually 10 log_has cluster 'handshake refused.*expired'; }

# hub_has STREAM TEXT
hub_has() { on hq stream get "$1" | grep -F "$2"; }

job_follows_rekey() {
    run_job && same "$(grep -c 'BEGIN CERTIFICATE' "$SECRET/root.pem")" 2 && ! cmp "$RUN/before-rekey.pem" "$SECRET/agent.pem"
}

names_this_version() {
    local version
    version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$REPO/Cargo.toml")
    same "$(grep -ho 'localhost/glocal:[0-9.]*' "$REPO"/run/package/*.yaml "$REPO/docs/operate/containers.md" | sort -u)" "localhost/glocal:$version"
}

check 'the manifests and the manual name the image of this version' names_this_version
share_clock
must 'the hub starts' start_controller acme
must "Compose's site joins" start_site containers plant
must 'its client joins' join_with "$(follow containers hq 'token create --agent' 2>/dev/null)" press
must "the cluster's site joins" start_site kubernetes cluster --mqtt-port "$MQTT_PORT"
must 'new certificates last 45 days' set_lifetimes
must "the application's identity is in its secret" create_identity
cp -r "$SECRET" "$RUN/first"
check 'the job succeeds before the certificate is due' run_job
check 'and changes nothing' diff -r "$RUN/first" "$SECRET"
must "Compose's site has its stream" eventually 20 on hq stream info readings --site plant
must "the cluster's site has its stream" eventually 20 on hq stream info orders --site cluster

stop_broker hq
check "Compose's site stores while the hub is down" follow containers press 'stream put'
check 'its health check still passes' on plant status
check "the cluster's site stores too, for a new pod" publishes "$SECRET" offline
set_clock +33d
check 'the job fails if it cannot renew' fails_with 'controller' run_job
check 'and keeps the secret' diff -r "$RUN/first" "$SECRET"
must 'the hub starts again' start_broker hq
check 'the next job renews the certificate' eventually 90 run_job
check 'the hub replicates the reading' eventually 60 hub_has readings 42
check "and the pod's message" eventually 60 hub_has orders offline

stop_broker cluster
set_clock +50d
must "the cluster's site starts with its expired token" start_broker cluster join "$(<"$RUN/cluster.token")"
check 'the first certificate is refused after 50 days' is_refused "$RUN/first"
check 'a new pod connects with the secret' eventually 20 publishes "$SECRET" late

cp "$SECRET/agent.pem" "$RUN/before-rekey.pem"
must 'a rekey begins' on hq fabric rekey --root --new-root-key "$RUN/root.key" --yes
check 'the job stores the new root and a new certificate' eventually 60 job_follows_rekey
summary
