#!/usr/bin/env bash
# The parts that back up the hub, delete it, and restore it. Sourced by run.sh, never run.

part_backup() {
    follow hq operate/recovery.md glocal-backup.timer
    check "the timer's unit runs" at hq 'sudo systemctl start glocal-backup.service'
    check 'it has added a backup' prints hq 'sudo ls /var/backups/glocal | grep -c ^hq-broker' 2
    must 'the backups and their key are copied' at hq 'sudo cp -r /var/backups/glocal backups; sudo cp /etc/glocal/backup.key .'
}

part_purge() {
    must 'the purge' at hq 'sudo apt purge --yes glocal >purge.log'
    check 'no unit runs' prints hq 'systemctl list-units --no-legend --state active --type service,timer "glocal*"' ''
    check 'no link stays' prints hq 'find /etc/systemd -name "glocal*"' ''
    check 'the keys stay' at hq 'sudo ls /var/lib/glocal/stream-key /var/lib/glocal-proxy/proxy.key /var/lib/glocal-forward/password'
    check 'the purge names the five directories that it has kept' prints hq 'grep -c "was kept" purge.log' 5
    follow hq operate/service.md userdel
    check "the manual's commands leave no file" prints hq 'sudo find /etc /var /root /usr -name "*glocal*"' ''
    check 'they leave no user and no group' prints hq 'sed -n /glocal/p /etc/passwd /etc/group' ''
}

part_restore() {
    check 'the site acknowledges a reading without its hub' publish without-hub
    install_package hq "$PACKAGE"
    must 'the restore' at hq 'sudo glocal restore backups --key-file backup.key'
    must 'the further steps of operate/recovery.md' at hq 'sudo glocal start; sudo glocal fabric recover; sudo glocal init'
    check 'the stream has its first reading' soon prints hq 'sudo glocal stream get readings --count 1' '1 readings.plant.press-7 71'
    check "the site's reading reaches the table" soon table_has hq without-hub
    check_path hq restored
    check_users hq
    check_proxy_status hq
    check 'backups go on' at hq 'systemctl is-active glocal-backup.timer; sudo systemctl start glocal-backup.service'
}
