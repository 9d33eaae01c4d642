#!/usr/bin/env bash
# The part that upgrades from the last release in which all services shared one user. Sourced by run.sh, never run.

SHARED_USER_COMMIT=2f4f4789

# Packs the units and maintainer scripts of that release as MESH_DIR/earlier.deb.
pack_earlier() {
    local tree=$MESH_DIR/earlier/tree sources=$MESH_DIR/earlier/run/package
    mkdir -p "$tree"
    git -C "$REPO" archive "$SHARED_USER_COMMIT" run/package | tar -x -C "$MESH_DIR/earlier"
    dpkg-deb --fsys-tarfile "$PACKAGE" | tar -x -C "$tree" ./usr/bin/glocal
    [ -z "${EARLIER_BIN:-}" ] || install "$EARLIER_BIN" "$tree/usr/bin/glocal"
    install -D -m 644 -t "$tree/lib/systemd/system" "$sources"/*.service "$sources"/{renew,backup}/*
    install -D -t "$tree/DEBIAN" "$sources"/{postinst,prerm,postrm}
    dpkg-deb --field "$PACKAGE" | sed 's/^Version: .*/Version: 0.9.0-1/' >"$tree/DEBIAN/control"
    dpkg-deb --root-owner-group -Znone --build "$tree" "$MESH_DIR/earlier.deb" >/dev/null
}

# Adapts the manual's commands to that release. Its forward has no working directory.
for_earlier() {
    sed -E 's/(-[ogu]|-R) glocal-(forward|proxy)/\1 glocal/g; s#(--database-[a-z-]+) #\1 /var/lib/glocal-forward/#g'
}

set_up_earlier() {
    pack_earlier
    boot_empty spare
    install_package spare "$MESH_DIR/earlier.deb"
    start_hub spare localhost
    start_database spare
    enrol spare hq devices
    make_proxy_files spare
    must 'the old directories' at spare 'sudo install -d -o glocal -g glocal -m 700 /var/lib/glocal-{forward,proxy}'
    must 'the old forward' at spare "$(manual start/sql.md glocal-forward@sql | for_earlier)"
    must 'the old proxy' at spare "$(manual operate/passwords.md glocal-proxy@plant | for_earlier)"
}

part_upgrade() {
    local service
    set_up_earlier
    check_path spare earlier
    check "the test can see a leak: the old proxy's unit reads every secret" can_read spare proxy 'password proxy.key root.key stream-key'

    install_package spare "$PACKAGE"
    check_path spare upgraded
    for service in forward proxy; do
        check "the $service keeps its old user" is_owned_by spare "$service" glocal
        check 'the upgrade warns of that' mentions spare 'cat install.log' "warning: glocal-$service .*glocal-separate-users"
        check 'so does the journal' mentions spare 'sudo journalctl -p warning' "glocal-$service@.*glocal-separate-users"
    done
    check_proxy_status spare

    follow spare reference/upgrade-steps.md glocal-separate-users
    check_path spare separated
    check_users spare
    check_proxy_status spare
    check 'the migration can be repeated' at spare "$(manual reference/upgrade-steps.md glocal-separate-users)"
    install_package spare "$PACKAGE"
    check 'the next upgrade keeps the new users' prints spare \
        'systemctl show --value --property User glocal-forward@sql glocal-proxy@plant | grep .' 'glocal-forward glocal-proxy'
}
