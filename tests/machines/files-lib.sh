#!/usr/bin/env bash
# The parts that test the other files of a release, and the form of the Debian package. Sourced by run.sh, never run.
# shellcheck disable=SC2016 # the guest's shell expands the variables

unit_names() { grep -oE 'glocal[a-z@-]*\.(service|timer)$' | sort; }

part_lint() {
    local packed
    check 'lintian finds no error' lintian --allow-root --fail-on error "$PACKAGE"
    packed=$(dpkg-deb --contents "$PACKAGE" | unit_names)
    check 'each unit is also beside the packages' same "$(unit_names <"$PACKAGES_DIR/SHA256SUMS")" "$packed"
}

part_bare() {
    boot_empty spare
    must 'the files are copied' send spare "$PACKAGES_DIR"/{glocal-*-linux-x86_64,glocal-clock,*.service,*.timer}
    must 'the binary is installed' at spare 'sudo install glocal-*-linux-x86_64 /usr/local/bin/glocal'
    follow spare operate/service.md useradd
    start_hub spare localhost
    enrol spare hq devices
    make_proxy_files spare
    follow spare operate/passwords.md glocal-proxy@plant
    check 'a device publishes through the proxy' soon publish_by_proxy spare hq bare
    check_proxy_status spare
    check 'the time is saved' soon at spare 'systemctl is-active glocal-clock-save.timer; test -e /var/lib/glocal-clock/saved'
}

part_image() {
    local inside='sudo podman exec hub glocal' run
    run=$(manual operate/containers.md 'docker run' | sed '/^docker exec/d; s/^docker/sudo podman/; s/hq.example/10.0.2.15/')
    boot_empty spare
    must 'the files are copied' send spare "$PACKAGES_DIR"/glocal-*-{image-amd64.tar,linux-x86_64}
    must 'podman loads the image' at spare 'sudo podman load -i glocal-*-image-amd64.tar; install glocal-*-linux-x86_64 glocal'
    must "the manual's command starts it" at spare "$run"
    check 'the broker answers' soon at spare "$inside status"
    must 'a stream' soon at spare "$inside stream create orders"
    check 'a client joins through the published ports' at spare "$inside token create --agent acme/hq/laptop | ./glocal join -"
    check 'it stores a message' at spare './glocal stream put orders.new coffee'
    check 'the container stops in order' prints spare 'sudo podman stop --time 60 hub; sudo podman wait hub' 'hub 0'
    must 'a new container gets the volume' at spare "sudo podman rm hub; $run"
    check 'it has the message' soon prints spare "$inside stream get orders" '1 orders.new coffee'
}
