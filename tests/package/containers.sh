#!/usr/bin/env bash
# Tests the image, the Compose file and the Kubernetes manifest in a directory of packages. Neither Docker nor Kubernetes runs: podman
# loads the image, and the files' commands run in namespaces with their restrictions. Called by run.sh beside it.
# shellcheck disable=SC2317,SC2329 # 'check' calls the functions
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../run/lib.sh"
# shellcheck source=run/lib/netns.sh
source "$REPO/run/lib/netns.sh"
# shellcheck source=run/package/arch-lib.sh
source "$REPO/run/package/arch-lib.sh"
# shellcheck source=tests/package/engine-lib.sh
source "$REPO/tests/package/engine-lib.sh"

[ $# -eq 2 ] || die 'usage: tests/package/containers.sh PACKAGES VENV' 'tests/package/run.sh calls it'
PACKAGES=$1
VENV=$2
PYTHON=$VENV/bin/python
temporary_mesh containers
trap 'end_test end_containers' EXIT
IMAGE_CONFIG=$MESH_DIR/image.json
COMPOSED=$MESH_DIR/compose.json
MANIFEST=$PACKAGES/kubernetes.yaml
SERVICE_HOST=glocal.default.svc

# prints TEXT COMMAND…: the command succeeds, and prints this text.
prints() {
    local printed status=0
    printed=$("${@:2}" 2>&1) || status=$?
    say "$printed"
    [ "$status" -eq 0 ] && [[ $printed == *"$1"* ]]
}

# soon COMMAND…: a failure shows the output of a last attempt.
soon() { wait_for 60 "$@" || "$@"; }

store() { podman --root "$MESH_DIR/store" --runroot "$MESH_DIR/store-run" --tmpdir "$MESH_DIR/store-tmp" --storage-driver vfs \
    --cgroup-manager cgroupfs --events-backend none "$@"; }

# compose TOKEN: resolves the file, which also validates it.
compose() { env -u HUB_HOST SITE_TOKEN="$1" docker-compose --file "$PACKAGES/compose.yaml" config --format json >"$COMPOSED"; }

# is_healthy SERVICE: runs its check from the Compose file.
is_healthy() {
    local command
    mapfile -t command < <(jq -r ".services.$1.healthcheck.test[1:][]" "$COMPOSED")
    inside "$1" "${command[@]}" || { tail -n 5 "$MESH_DIR/$1/log" && return 1; }
}

# Asks as the manifest's probe does: from outside the pod.
pod_is_ready() {
    local url
    url=$("$PYTHON" -c 'import json, sys, yaml; json.dump(next(yaml.safe_load_all(sys.stdin)), sys.stdout)' <"$MANIFEST" |
        jq -r '.spec.template.spec.containers[0] | .readinessProbe.httpGet as $get |
            "\(.ports[] | select(.name == $get.port) | .containerPort)\($get.path)"')
    in_netns lan curl --noproxy '*' --fail --silent --show-error --max-time 5 "http://$LAN.12:$url" ||
        { tail -n 5 "$MESH_DIR/pod/log" && return 1; }
}

# is_confined NAME: the broker is process 1, has neither root's user nor capabilities, and cannot write to the root file system.
is_confined() {
    local process
    process=/proc/$(<"$MESH_DIR/$1/pid")
    grep -E '^(Uid|NSpid|CapBnd|NoNewPrivs):' "$process/status"
    [[ $(tr '\0' ' ' <"$process/cmdline") == '/usr/bin/glocal run '* ]] &&
        [ "$(grep -cP '^(Uid:\t[1-9].*|NSpid:.*\t1|CapBnd:\t0+|NoNewPrivs:\t1)$' "$process/status")" -eq 4 ] &&
        grep -qE '^\S+ / \S+ ro[, ]' "$process/mounts"
}

# has_edge NAME: its edge to the hub is up.
has_edge() { inside "$1" glocal status --json | jq --exit-status '.edges | length == 1 and .[0].up'; }

token() { inside hub glocal token create "$@" 2>"$MESH_DIR/token.log" || cat "$MESH_DIR/token.log" >&2; }

# stores NAME TEXT: an agent in this container writes to the stream on the hub.
stores() { inside "$1" glocal stream put orders "$2"; }

start_hub() { start_container hub compose "$COMPOSED" hub; }
start_site() { start_container site compose "$COMPOSED" site; }
start_pod() { start_container pod kubernetes "$MANIFEST" glocal-token/token "$POD_TOKEN"; }

# Kubernetes gives a volume to the pod's fsGroup, and may repeat this at each start.
apply_fs_group() {
    chgrp -R "$(sed -n 's/^ *fsGroup: //p' "$MANIFEST")" "$MESH_DIR/pod/data"
    chmod -R g+rwX "$MESH_DIR/pod/data"
    find "$MESH_DIR/pod/data" -type d -exec chmod g+s {} +
}

test_files() {
    local archive arch name
    check 'Compose accepts its file, also before there is a token' compose ''
    check 'the manifest has the schema of Kubernetes' "$VENV/bin/kubernetes-validate" --strict "$MANIFEST"
    check 'so has that of the renewal' "$VENV/bin/kubernetes-validate" --strict "$PACKAGES/kubernetes-renewal.yaml"
    name=$(jq -r .services.hub.image "$COMPOSED")
    check 'both files name the same image' grep -qx " *image: $name" "$MANIFEST"
    for archive in "$PACKAGES"/glocal-*-image-*.tar; do
        arch=${archive##*-} arch=${arch%.tar}
        check "$arch: skopeo reads the archive as an OCI image" prints "$arch" skopeo inspect --format '{{.Architecture}}' "oci-archive:$archive"
        check "$arch: skopeo copies it as an archive of Docker" skopeo copy "docker-archive:$archive:$name" "dir:$MESH_DIR/copy-$arch"
    done
    archive=$(compgen -G "$PACKAGES/glocal-*-image-$NATIVE_ARCH.tar") || die "there is no image for $NATIVE_ARCH"
    check 'podman loads it under that name' prints "Loaded image: $name" store load --input "$archive"
    IMAGE_ROOT=$(store image mount "$name")
    skopeo inspect --config "oci-archive:$archive" >"$IMAGE_CONFIG"
    check 'the image has the static binary' cmp "$IMAGE_ROOT/usr/bin/glocal" "$PACKAGES"/glocal-*-linux-"${MACHINES[$NATIVE_ARCH]}"
}

test_compose() {
    attach hub && give_address hub 10 hub && new_volume hub
    start_hub
    check "the hub runs 'init', and becomes healthy" soon is_healthy hub
    check 'it is confined' is_confined hub
    check 'its administrator makes a stream' inside hub glocal stream create orders

    compose "$(token --broker plant/site --host site --site)"
    attach site && give_address site 11 site && new_volume site
    start_site
    check "the site runs 'join', and becomes healthy" soon is_healthy site
    check 'it is confined' is_confined site
    check 'its edge comes up' soon has_edge site
    check "an agent joins in the site's container" inside site glocal join "$(token --agent acme/plant/press)"
    check 'its message is stored on the hub' soon stores site 'from the site'
}

test_kubernetes() {
    POD_TOKEN=$(token --broker cluster/site --host "$SERVICE_HOST" --site)
    attach pod && give_address pod 12 "$SERVICE_HOST" && mkdir "$MESH_DIR/pod/data" && apply_fs_group
    start_pod
    check "the pod runs 'join', and becomes ready" soon pod_is_ready
    check 'it is confined' is_confined pod
    check 'an agent joins in the pod' inside pod glocal join "$(token --agent acme/cluster/worker)"
    check 'its message is stored on the hub' soon stores pod 'from the pod'
}

test_restart() {
    local name
    for name in pod site hub; do check "SIGTERM ends the $name with code 0" stops_with "$name" 0; done
    start_site
    check 'the site starts with its used token while the hub is down' soon is_healthy site
    apply_fs_group
    start_pod
    check 'so does the pod, with files that its group may read' soon pod_is_ready
    give_address hub 20 hub
    start_hub
    check 'the hub starts with the same command, at another address' soon is_healthy hub
    check "it has the site's message" soon prints 'from the site' inside hub glocal stream get orders 1
    check 'the site finds it, and its agent still has its context' soon stores site 'after the restart'
    check 'so does the pod' soon stores pod 'after the restart'
}

test_single_containers() {
    local late_token
    late_token=$(token --broker plant/late --host late)
    check 'SIGTERM ends the hub with code 0 while its sites are connected' stops_with hub 0
    attach late && give_address late 13 late && new_volume late
    start_container late run join "$late_token"
    check "'join' waits for a controller that is down" soon grep -q 'trying for' "$MESH_DIR/late/log"
    check 'SIGTERM ends this wait' stops_with late 143

    attach other && give_address other 14 other && new_volume other
    start_container other run --user 1000650000:0 init --host other
    check "'init' runs as a user that the image does not know" soon inside other glocal pub readings 42
    check 'SIGTERM ends it with code 0' stops_with other 0
    start_container late run --writable demo
    check 'the image runs the demo' ends_with late 0 120
}

test_files
start_network
test_compose
test_kubernetes
test_restart
test_single_containers
summary
