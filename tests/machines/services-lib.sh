#!/usr/bin/env bash
# The parts that set up the hub, the site and their services as the manual says. Sourced by run.sh, never run.
# shellcheck disable=SC2016 # the guest's shell expands the variables

part_install() {
    local guest
    for guest in hq plant; do
        boot "$guest"
        install_package "$guest" "$PACKAGE"
        check "$guest: the installation has no warning" at "$guest" '! grep "glocal: warning" install.log'
        check "$guest: the time is saved regularly" at "$guest" 'systemctl is-active glocal-clock-save.timer'
    done
}

join_site() {
    at hq 'sudo glocal token create --broker plant/b1 --host plant.example --site --mqtt-port 8883' |
        at plant 'sudo glocal join - --detach'
}

part_factory() {
    start_hub hq hq.example
    check 'without sudo, the status says to use it' mentions hq 'glocal status' 'hint: use sudo'
    must 'the site joins from behind NAT' join_site
    must 'it gets the stream' soon at hq 'sudo glocal stream info readings --site plant'
    enrol hq plant for-plant
    at hq 'tar -c presses.csv for-plant' | at plant 'tar -xm; mv for-plant devices'
    check 'the site acknowledges a reading' publish 71
    check 'the hub collects it' soon prints hq 'sudo glocal stream get readings' '1 readings.plant.press-7 71'
}

part_sql() {
    start_database hq
    follow hq start/sql.md glocal-forward@sql
    check 'the reading is in the table' soon table_has hq 71
    check 'the unit has never failed' prints hq 'systemctl show --value --property NRestarts glocal-forward@sql' 0
}

part_proxy() {
    local guest
    enrol hq hq devices
    for guest in plant hq; do
        make_proxy_files "$guest"
        follow "$guest" operate/passwords.md glocal-proxy@plant
        check "$guest: a device publishes with its password" soon publish_by_proxy "$guest" "$guest" "password-$guest"
        check_proxy_status "$guest"
    done
    check 'both readings are in the table' soon table_has hq 'password-%' 2
}

part_users() { check_users hq; }

# renews USER FILE: the user's unit replaces this certificate, and keeps its owner and mode.
renews() {
    at hq "before=\$(sudo sha256sum $2); owner=\$(sudo stat -c %U:%a $2)
        sudo systemctl start glocal-renew@$1.service
        test \"\$(sudo sha256sum $2)\" != \"\$before\"
        test \$(sudo stat -c %U:%a $2) = \$owner"
}

part_renewal() {
    local certificate
    must 'the user joins' at hq 'sudo glocal token create --agent acme/hq/anna | glocal join -'
    must 'the timer is enabled' at hq 'sudo systemctl enable --now glocal-renew@anna.timer'
    check 'it looks at the certificate' soon mentions hq 'sudo journalctl -u glocal-renew@anna' 'anna: not due'

    must 'the unit is told to renew early' at hq '
        printf "[Service]\nExecStart=\nExecStart=/usr/bin/glocal renew --force\n" |
            sudo install -D -m 644 /dev/stdin /run/systemd/system/glocal-renew@.service.d/force.conf
        sudo systemctl daemon-reload'
    certificate=$(at hq 'find ~/.config/glocal -name agent.pem')
    check "it renews a certificate in the user's home" renews anna "$certificate"
    check 'the new certificate works' at hq 'glocal whoami'

    must "root has a context for an application's files" at hq "sudo cp -a ${certificate%/*} /etc/app
        sudo glocal context add app --server hq.example:32010 --root /etc/app/root.pem --cert /etc/app/agent.pem --key /etc/app/agent.key"
    check "root's unit renews another user's certificate in /etc" renews root /etc/app/agent.pem
    must 'the application is removed' at hq 'sudo glocal context remove app
        sudo rm -r /etc/app /run/systemd/system/glocal-renew@.service.d'
}
